//! Stands in for the store's commands in a build without the `store` feature. Each fails with a
//! message that says which build has the store.

use std::{ffi::OsString, process::ExitCode};

use anyhow::{Result, bail};

use crate::stack::error::NO_STORE;

#[derive(Debug, clap::Args)]
#[command(after_help = NO_STORE)]
pub(super) struct Absent {
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    ignored: Vec<OsString>,
}

impl Absent {
    pub(super) async fn run(self) -> Result<ExitCode> {
        bail!(NO_STORE)
    }
}
