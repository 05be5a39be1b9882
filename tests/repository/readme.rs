//! Tests the commands in the README, and those that start ferry in docs/services/etcd.md.
//!
//! `ferry check` runs as printed. `ferry proxy` runs on free ports in front of a mock upstream,
//! until it has served its admin pages. The `make` commands and `cargo install` take minutes, so
//! they run elsewhere, and `tests/real/test_first_session.py` runs the section "A first session".
//! Any other README command fails the test, so that none is added untested.

use std::{fs, process::Stdio};

use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
};

use crate::support::{admin, process::announced, root, signal, soon, upstream::Upstream};

const FERRY: &str = env!("CARGO_BIN_EXE_ferry");

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).expect("it ships with ferry")
}

/// The lines after `$ ` in the README's console blocks.
fn commands() -> Vec<String> {
    let readme = fs::read_to_string(root().join("README.md")).expect("it ships with ferry");
    let lines = readme.lines().filter_map(|line| line.strip_prefix("$ "));
    lines.map(str::to_owned).collect()
}

/// A command that runs at the top of the checkout, as the README assumes.
fn command(program: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).current_dir(root());
    command
}

async fn run(program: &str, arguments: &[&str]) {
    succeeds(&mut command(program, arguments)).await;
}

async fn succeeds(command: &mut Command) {
    let output = command.output().await;
    let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {told}");
}

/// Runs `ferry proxy` with the policy for etcd. It must log its addresses, serve the live page, the
/// policy and the metrics, and exit successfully on SIGTERM.
async fn serve(flags: &[&str]) {
    // Use an edited copy of the policy at the same relative path, so that no real service is
    // called.
    let (upstream, home) = (Upstream::answering().await, tempfile::tempdir());
    let home = home.expect("a temporary directory can be made");
    let name = flags.last().expect("the command names a policy");
    let policy = fs::read_to_string(root().join(name)).expect("it ships with ferry");
    let endpoints = regex::Regex::new(r"endpoints: \[.*\]").expect("a valid pattern");
    assert!(endpoints.is_match(&policy), "{name}");
    let policy = endpoints.replace(&policy, format!("endpoints: [http://{}]", upstream.address));
    fs::create_dir(home.path().join("policies")).expect("it is writable");
    fs::write(home.path().join(name), &*policy).expect("it is writable");
    let mut process = command(FERRY, flags)
        .current_dir(home.path())
        .env("FERRY_PROXY_LISTEN", "127.0.0.1:0")
        .env("FERRY_PROXY_ADMIN", "127.0.0.1:0")
        .stdin(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("cargo built the binary");
    let told = process.stderr.take().expect("it is piped");
    let mut told = BufReader::new(told).lines();
    let places = soon("it says where it listens", announced(&mut told)).await;
    let (_, at) = places.expect("it runs until it is told to end");
    for (path, part) in [
        ("/", "<title>ferry</title>"),
        ("/policy", "etcdserverpb.KV/Put"),
        ("/metrics", "ferry_limit"),
    ] {
        let (code, body) = admin::fetch(at, path).await.expect("it answers");
        assert!(code == 200 && body.contains(part), "{path}: {code} {body}");
    }
    signal(&process, "TERM").await;
    let ended = soon("ferry ends", process.wait()).await;
    let ended = ended.expect("it is our child");
    assert!(ended.success(), "{ended}");
}

#[tokio::test]
async fn the_etcd_page_starts_ferry() {
    let check = ["check", "policies/etcd.yaml"];
    let proxy = ["proxy", "--policy", "policies/etcd.yaml"];
    let printed = format!("$ ferry {}\n$ ferry {}\n", check.join(" "), proxy.join(" "));
    assert!(read("docs/services/etcd.md").contains(&printed));
    run(FERRY, &check).await;
    serve(&proxy).await;
}

#[tokio::test]
async fn every_command_of_the_readme_is_one_that_works() {
    let commands = commands();
    assert!(commands.len() >= 4, "{commands:?}");
    let readme = read("README.md");
    let (_, section) = readme.split_once("A first session\n").unwrap();
    let first_session = section.split("\n## ").next().unwrap();
    for command in commands {
        let words: Vec<_> = command.split_whitespace().collect();
        match words.as_slice() {
            // tests/real/test_first_session.py runs that section, since it needs curl.
            _ if first_session.contains(&format!("$ {command}\n")) => {}
            ["ferry", "proxy", ..] => serve(&words[1..]).await,
            ["ferry", "check", ..] => run(FERRY, &words[1..]).await,
            ["make", "test"] => assert!(read(".ci/run").contains("\nmake test\n")),
            ["make", "demo"] => {
                let makefile = read("Makefile");
                let (_, rule) = makefile.split_once("\ntest-all: ").unwrap();
                let (recipe, _) = rule.split_once("\n\n").unwrap();
                assert!(recipe.contains("/debug/ferry\" demo "));
            }
            // `make test-install` tries it.
            ["cargo", "install", "--path", ".", "--locked", ..] => {}
            _ => panic!("{command}: say in this test how it is tried"),
        }
    }
}
