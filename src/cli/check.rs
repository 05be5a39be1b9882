//! `ferry check`: validates policy files with the loader that the sidecar uses.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::FileTypeExt as _,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::Result;
use ferry_policy as policy;
use ferry_policy::{Fault, Faults, Policy, Upstream};

use super::stderr::say;
use crate::stack::StackError;

/// The most bytes read from a pipe. It is more than a policy may have, so that a larger
/// one is refused with the usual message.
const PIPED_MAX: u64 = 2 << 20;

/// The flags of `ferry check`.
#[derive(Debug, clap::Args)]
pub(super) struct Check {
    /// The policy files to check
    #[arg(required_unless_present = "schema", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Print the JSON Schema of policy files, for editors, instead of checking any
    #[arg(long, conflicts_with = "files")]
    schema: bool,
    /// Fail if a policy has warnings
    #[arg(long)]
    strict: bool,
    /// How to print the result
    #[arg(long, value_enum, default_value = "text")]
    format: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    /// Plans on stdout, errors on stderr.
    Text,
    /// One list to stdout, for editors and CI.
    Json,
}

/// The result for one file.
#[derive(Debug, serde::Serialize)]
struct Checked {
    file: String,
    ok: bool,
    /// The policy in words; `None` if it was refused.
    plan: Option<String>,
    faults: Vec<FoundFault>,
    warnings: Vec<String>,
}

/// A fault and its place; a fault of the file as a whole has none.
#[derive(Debug, serde::Serialize)]
struct FoundFault {
    line: Option<u64>,
    column: Option<u64>,
    message: String,
}

impl Checked {
    fn of(path: &Path, strict: bool) -> Self {
        let read = read(path);
        let warnings = read.as_ref().map(policy::warnings).unwrap_or_default();
        let faults = read.as_ref().err().map(|faults| &faults.faults[..]);
        let faults = faults.unwrap_or_default().iter();
        Self {
            file: path.display().to_string(),
            ok: read.is_ok() && (warnings.is_empty() || !strict),
            warnings,
            faults: faults
                .map(|fault| FoundFault {
                    line: fault.at.map(|at| at.line),
                    column: fault.at.map(|at| at.column),
                    message: fault.what.clone(),
                })
                .collect(),
            plan: read.ok().map(|policy| policy::describe(&policy)),
        }
    }
}

/// The policy at `path`, with files with which its TLS can be spoken.
fn read(path: &Path) -> Result<Policy, Faults> {
    let refused = |faults| Faults {
        origin: path.display().to_string(),
        faults,
    };
    let policy = match piped(path) {
        None => Policy::read(path)?,
        Some(Ok(yaml)) => Policy::load(&yaml, path)?,
        Some(Err(error)) => {
            let what = format!("cannot be read: {error}");
            return Err(refused(vec![Fault { at: None, what }]));
        }
    };
    if !cfg!(feature = "store") && matches!(policy.upstream, Upstream::Embedded { .. }) {
        let what = StackError::NoGroup.to_string();
        return Err(refused(vec![Fault { at: None, what }]));
    }
    match policy.tls_faults() {
        faults if faults.is_empty() => Ok(policy),
        faults => Err(refused(faults)),
    }
}

/// What stands in a pipe, `ferry check /dev/stdin` for one; `None` of any other
/// file. It is read once, which is enough here and not where a policy is watched.
fn piped(path: &Path) -> Option<io::Result<String>> {
    // What cannot even be looked at, the policy's own reader tells of.
    let is_pipe = fs::metadata(path).is_ok_and(|file| file.file_type().is_fifo());
    is_pipe.then(|| io::read_to_string(File::open(path)?.take(PIPED_MAX)))
}

impl Check {
    /// Prints each method's plan, or every fault with its line and column.
    ///
    /// # Errors
    /// If stdout cannot be written to.
    pub(super) fn run(self) -> Result<ExitCode> {
        if self.schema {
            super::print_json(&policy::schema())?;
            return Ok(ExitCode::SUCCESS);
        }
        if self.format == Format::Json {
            let checked: Vec<_> = self
                .files
                .iter()
                .map(|path| Checked::of(path, self.strict))
                .collect();
            super::print_json(&checked)?;
            let ok = checked.iter().all(|checked| checked.ok);
            return Ok(if ok {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            });
        }
        let mut code = ExitCode::SUCCESS;
        for path in &self.files {
            match read(path) {
                Ok(policy) => {
                    let plan = policy::describe(&policy);
                    let warnings = policy::warnings(&policy);
                    let fails = self.strict && !warnings.is_empty();
                    let verdict = if fails { "has warnings" } else { "ok" };
                    let told = format!("{}: {verdict}\n{plan}", path.display());
                    super::print_result(told.as_bytes())?;
                    for warning in warnings {
                        say(format_args!("{}: warning: {warning}", path.display()));
                    }
                    if fails {
                        code = ExitCode::FAILURE;
                    }
                }
                Err(faults) => {
                    say(faults);
                    code = ExitCode::FAILURE;
                }
            }
        }
        Ok(code)
    }
}
