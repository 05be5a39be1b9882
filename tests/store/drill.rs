//! Runs the drill from docs/store/cluster.md in an empty folder, and compares its output with the
//! page.

use std::{env, fs, net::Ipv4Addr, path::Path, process::Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::{process::Command, time::timeout};

use crate::support::{WITHIN, root};

const END_OF_STEP: &str = "end-of-step";

/// A command, and the lines that the page shows below it.
struct Step<'a> {
    command: &'a str,
    shown: Vec<&'a str>,
}

fn steps(section: &str) -> Vec<Step<'_>> {
    let mut steps = Vec::new();
    let step = |command| Step {
        command,
        shown: Vec::new(),
    };
    for block in section.split("```").skip(1).step_by(2) {
        if let Some(script) = block.strip_prefix("sh\n") {
            steps.push(step(script));
            continue;
        }
        for line in block.strip_prefix("console\n").expect(block).lines() {
            match line.strip_prefix("$ ") {
                Some(command) => steps.push(step(command)),
                None => steps.last_mut().expect(line).shown.push(line),
            }
        }
    }
    steps
}

/// A line's words, without the numbers, ids, paths and borders that differ between runs.
fn words(line: &str) -> Vec<&str> {
    line.split_whitespace()
        .filter(|word| word.contains(char::is_alphabetic))
        .filter(|word| !word.contains(char::is_numeric) && !word.contains('/'))
        .collect()
}

/// Kills the shell and its background jobs when dropped.
struct Jobs(Pid);

impl Drop for Jobs {
    fn drop(&mut self) {
        kill_process_group(self.0, Signal::KILL).ok();
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_drill_runs_as_written() {
    let page = fs::read_to_string(root().join("docs/store/cluster.md")).unwrap();
    let section = page
        .split("\n## ")
        .find(|section| section.starts_with("A drill"));
    let steps = steps(section.expect("the page has a drill"));
    // The page's ports are free on a loopback address that only this process uses.
    let host = Ipv4Addr::from(0x7f80_0000 | std::process::id()).to_string();
    let commands: Vec<_> = steps.iter().map(|step| step.command).collect();
    let script = commands
        .join(&format!("\necho {END_OF_STEP}\n"))
        .replace("127.0.0.1", &host)
        .replace(
            "> policy.yaml",
            &format!("| sed s/127.0.0.1/{host}/ > policy.yaml"),
        );

    let home = tempfile::tempdir().unwrap();
    let binaries = Path::new(env!("CARGO_BIN_EXE_ferry")).parent().unwrap();
    let mut shell = Command::new("bash")
        .args(["-ec", &format!("exec > printed 2>&1\n{script}")])
        .env_clear()
        .envs(env::vars().filter(|(name, _)| !name.starts_with("FERRY_")))
        .env(
            "PATH",
            format!("{}:{}", binaries.display(), env::var("PATH").unwrap()),
        )
        .current_dir(home.path())
        .stdin(Stdio::null())
        .process_group(0)
        .spawn()
        .expect("there is a bash");
    let _jobs = Jobs(Pid::from_raw(shell.id().unwrap().try_into().unwrap()).unwrap());
    let ended = timeout(3 * WITHIN, shell.wait()).await;
    let printed = fs::read_to_string(home.path().join("printed")).unwrap();
    assert!(
        matches!(ended, Ok(Ok(status)) if status.success()),
        "{printed}"
    );

    for (step, output) in steps.iter().zip(printed.split(END_OF_STEP)) {
        for shown in &step.shown {
            let is_printed = output.lines().any(|line| words(line) == words(shown));
            assert!(is_printed, "{}: no `{shown}` in {output}", step.command);
        }
    }
    // Half of them were written before the leader was killed, and half after.
    for proof in [
        "saved 2000 records",
        "restored 2000 records",
        "all replicas are equal",
    ] {
        assert!(printed.contains(proof), "no `{proof}` in {printed}");
    }
}
