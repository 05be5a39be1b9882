//! A test fixture that runs ferry's commands in a temporary directory.

use std::{fs, process::Stdio};

use tempfile::TempDir;
use tokio::process::Command;

use crate::support::WITHIN;

/// A temporary working directory for ferry's commands.
pub(crate) struct Desk(pub(crate) TempDir);

pub(crate) struct Ran {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) told: String,
}

impl Desk {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join(name)).unwrap()
    }

    pub(crate) async fn run(&self, line: &str, variables: &[(&str, &str)]) -> Ran {
        let mut ferry = Command::new(env!("CARGO_BIN_EXE_ferry"));
        ferry
            .args(line.split_whitespace())
            .envs(variables.iter().copied());
        ferry.current_dir(self.0.path()).stdin(Stdio::null());
        // An unoptimised `verify` makes thousands of calls, beside other tests that do the same.
        let ran = tokio::time::timeout(5 * WITHIN, ferry.kill_on_drop(true).output());
        let ran = ran.await.expect(line).unwrap();
        Ran {
            code: ran.status.code().unwrap(),
            out: String::from_utf8(ran.stdout).unwrap(),
            told: String::from_utf8(ran.stderr).unwrap(),
        }
    }

    pub(crate) async fn succeeds(&self, line: &str) -> Ran {
        let ran = self.run(line, &[]).await;
        assert_eq!(ran.code, 0, "{line}: {}{}", ran.out, ran.told);
        ran
    }

    /// Runs `ferry init`, and saves the policy as `policy.yaml`.
    pub(crate) async fn init(&self, flags: &str) -> Ran {
        let ran = self.succeeds(&format!("init {flags}")).await;
        self.write("policy.yaml", &ran.out);
        ran
    }
}
