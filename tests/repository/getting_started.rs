//! Runs the commands in docs/getting-started.md, and checks that each prints the lines that the
//! page shows, in order. Addresses, numbers and the lines that depend on the timing of `verify` may
//! differ.

use std::{env, fs, path::Path, process::Stdio, sync::LazyLock};

use regex::Regex;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
};

use crate::support::{admin, ports::Kept, root, signal, soon, until};

/// A command of the page, and the lines below it.
struct Step {
    command: String,
    output: Vec<String>,
}

fn steps(page: &str) -> Vec<Step> {
    let blocks = page.split("```console\n").skip(1);
    let lines = blocks.flat_map(|block| block.split("```").next().unwrap().lines());
    let mut steps: Vec<Step> = Vec::new();
    for line in lines {
        match (line.strip_prefix("$ "), steps.last_mut()) {
            (Some(command), _) => steps.push(Step {
                command: command.into(),
                output: Vec::new(),
            }),
            (None, Some(step)) if step.command.ends_with('\\') => {
                step.command += &format!("\n{line}")
            }
            (None, step) => step.unwrap().output.push(line.into()),
        }
    }
    steps
}

/// Removes what varies between runs from `line`: numbers, time units, spaces and table rules.
fn wording(line: &str) -> String {
    static VARYING: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\d[\d.,]*( ?(µs|ms|s)\b)?|[\s─═]+").unwrap());
    VARYING.replace_all(line, "").into_owned()
}

/// Whether a busy machine can change the words of this line, or remove it.
fn is_timed(line: &str) -> bool {
    [
        "1 call:",
        "cheap_entries:",
        "# verify: Measured",
        "profile:",
    ]
    .iter()
    .any(|start| line.trim_start().starts_with(start))
}

#[track_caller]
fn assert_says(step: &Step, said: &str) {
    let mut lines = said.lines().map(wording);
    for line in step.output.iter().filter(|line| !is_timed(line)) {
        let expected = wording(line);
        assert!(
            lines.any(|it| it == expected),
            "{}: no\n{line}\nin\n{said}",
            step.command
        );
    }
}

/// Builds a shell command that runs `line` in `home`, with the binary under test as `ferry`.
fn shell(line: &str, home: &Path, [service, listen, admin]: &[String; 3]) -> Command {
    let binaries = Path::new(env!("CARGO_BIN_EXE_ferry")).parent().unwrap();
    let path = format!("{}:{}", binaries.display(), env::var("PATH").unwrap());
    let mut shell = Command::new("sh");
    shell
        .args(["-c", &format!("exec 2>&1; exec {line}")])
        .current_dir(home)
        .env("PATH", path)
        .env("FERRY_EXAMPLE_LISTEN", service)
        .env("FERRY_PROXY_LISTEN", listen)
        .env("FERRY_PROXY_ADMIN", admin)
        .env("FERRY_LOG", "error")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    shell
}

/// Starts a server, and waits until it has printed the lines that the page shows.
async fn serving(step: &Step, mut command: Command) -> Child {
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut said = String::new();
    for _ in &step.output {
        said += &soon("it speaks", lines.next_line()).await.unwrap().unwrap();
        said += "\n";
    }
    assert_says(step, &said);
    tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
    child
}

#[tokio::test]
#[ignore = "slow"]
async fn the_getting_started_page_runs_as_printed() {
    let home = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| Kept::port());
    let addresses = ports.each_ref().map(|port| port.address.to_string());
    let mut page = fs::read_to_string(root().join("docs/getting-started.md")).unwrap();
    for (printed, own) in ["50051", "1229", "9901"].iter().zip(&addresses) {
        page = page.replace(&format!("127.0.0.1:{printed}"), own);
    }
    let mut servers = Vec::new();
    for step in steps(&page) {
        let mut command = shell(&step.command, home.path(), &addresses);
        if step.command.starts_with("ferry example") {
            servers.push(serving(&step, command).await);
        } else if step.command.starts_with("ferry proxy") {
            servers.push(serving(&step, command).await);
            until("it has the descriptors", async || {
                let plan = admin::fetch(ports[2].address, "/plan").await;
                plan.is_ok_and(|(_, plan)| plan.contains("\"pending\":[]"))
            })
            .await;
        } else {
            let output = soon(&step.command, command.output()).await.unwrap();
            let said = String::from_utf8(output.stdout).unwrap();
            assert_says(&step, &said);
            assert!(output.status.success(), "{said}");
        }
    }
    let count = async |name| admin::metric(ports[2].address, name, "").await;
    let entries = count("ferry_batch_entries_sum").await;
    assert!(
        entries > 2.0 * count("ferry_batch_entries_count").await,
        "calls merge"
    );
    assert_eq!(servers.len(), 2);
    for mut server in servers.into_iter().rev() {
        signal(&server, "TERM").await;
        assert!(soon("it ends", server.wait()).await.unwrap().success());
    }
}
