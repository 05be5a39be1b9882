//! The output of `ferry init`: prints or writes the drafted policy, drafts its samples, and
//! suggests the next command. It never overwrites a file.

use std::{
    fs::{self, File},
    io::Write as _,
    path::Path,
    process::ExitCode,
    sync::Arc,
};

use anyhow::{Context as _, Result, ensure};
use ferry_draft::Drafts;
use ferry_policy::{AddressOverrides, Descriptors, Method, Policy, Source};
use ferry_verify::address_line;

use super::{Init, presets::Preset};
use crate::cli::{
    files::{Files, POLICY, add_headers},
    print_line, print_result, service,
    stderr::say,
};

/// A drafted policy that is ready to be printed or written.
pub(super) struct Drafted {
    pub(super) text: String,
    pub(super) reflected: Option<Arc<[u8]>>,
    pub(super) inferred: Drafts,
    /// The lines that tell the user about the policy.
    pub(super) report: Vec<String>,
    pub(super) preset: Option<&'static Preset>,
}

impl Drafted {
    fn policy(&self) -> Result<Policy> {
        let source = Source::new("the policy".into(), AddressOverrides::default());
        Ok(source
            .with_reflected(self.reflected.clone())
            .load(&self.text)?)
    }

    /// Loads the policy, and returns it with the text of its drafted samples.
    fn with_samples(&self) -> Result<(Policy, String)> {
        let policy = self.policy()?;
        let descriptors = Descriptors::of(&policy.descriptor_files, self.reflected.as_deref())
            .map_err(anyhow::Error::msg)?;
        let samples = self.inferred.samples(&policy, &descriptors);
        Ok((policy, samples))
    }
}

impl Init {
    pub(super) fn files(&self) -> Files {
        Files {
            samples: self.samples.clone(),
            ..Files::of(self.policy.as_deref().unwrap_or(POLICY.as_ref()))
        }
    }

    /// Fails if `--write` would overwrite an existing policy. Called before any other work.
    pub(super) fn ensure_no_policy(&self) -> Result<()> {
        let policy = self.files().policy().to_owned();
        ensure!(
            !self.write || !exists(&policy),
            "{} exists, and is kept; remove it, or draft another with --policy FILE",
            policy.display()
        );
        Ok(())
    }

    pub(super) fn deliver(&self, drafted: Drafted) -> Result<ExitCode> {
        if self.write {
            self.write_files(&drafted)?;
        } else {
            self.print(&drafted)?;
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Prints the policy to stdout, and the report to stderr. The policy is printed before the
    /// samples can fail, because a shell redirection has already truncated the user's policy file.
    fn print(&self, drafted: &Drafted) -> Result<()> {
        print_result(drafted.text.as_bytes())?;
        let mut samples = String::new();
        if let Some(file) = &self.samples {
            ensure!(
                !exists(file),
                "--samples: {} exists, and is kept; name another file, or leave the flag out",
                file.display()
            );
            samples = drafted.with_samples()?.1;
            say(save_samples(file, &samples)?);
        }
        drafted.report.iter().for_each(say);
        let next = self.next_command(drafted, is_runnable(&samples));
        if next.listens
            && let Ok(policy) = drafted.policy()
        {
            say(address_line(&policy));
        }
        say(format_args!(
            "Next, with the policy saved as {POLICY}: {}",
            next.line
        ));
        Ok(())
    }

    fn write_files(&self, drafted: &Drafted) -> Result<()> {
        let files = self.files();
        let (policy, samples) = drafted.with_samples()?;
        create(files.policy(), &drafted.text)?;
        policy
            .methods
            .iter()
            .map(found)
            .chain(drafted.report.clone())
            .try_for_each(print_line)?;
        let is_kept = exists(files.samples());
        let saved = if is_kept {
            format!("{} exists, and is kept.", files.samples().display())
        } else {
            save_samples(files.samples(), &samples)?
        };
        print_line(format_args!("Wrote {}. {saved}", files.policy().display()))?;
        if policy.methods.is_empty() {
            return print_line(format_args!(
                "Add a rule to it, then: {}",
                Files::of(files.policy()).command("check")
            ));
        }
        let next = self.next_command(drafted, is_kept || is_runnable(&samples));
        if next.listens {
            print_line(address_line(&policy))?;
        }
        print_line(format_args!("Next: {}", next.line))
    }

    fn next_command(&self, drafted: &Drafted, has_samples: bool) -> NextCommand {
        let files = self.files();
        if let Some(preset) = drafted.preset.filter(|preset| preset.tested_with.is_some()) {
            let enforcing = self.enforcing(preset);
            return NextCommand {
                listens: enforcing.is_none(),
                line: enforcing.unwrap_or_else(|| files.proxy_command()),
            };
        }
        // For a preset's service, suggest recording samples. Its requests may have to name a real
        // model or collection, which a drafted sample cannot know.
        let can_verify = has_samples && drafted.preset.is_none();
        let mut line = if can_verify {
            files.command("verify") + " --allow-writes --write"
        } else {
            files.command("record")
        };
        add_headers(&mut line, service::headers(&self.header).keys());
        NextCommand {
            line,
            listens: !can_verify,
        }
    }
}

struct NextCommand {
    line: String,
    /// Whether the command listens for clients, so that the user needs its address.
    listens: bool,
}

fn found(rule: &Method) -> String {
    let how = if rule.plan.shape().merges_equal {
        ": equal calls can merge".to_owned()
    } else if rule.path == rule.target {
        format!(": its {} can merge", rule.plan.batched_name())
    } else {
        format!(" → {}", rule.target.rsplit('/').next().unwrap_or_default())
    };
    format!("✓ {}{how}", &rule.path[1..])
}

fn exists(file: &Path) -> bool {
    file.symlink_metadata().is_ok()
}

fn create(file: &Path, content: impl AsRef<[u8]>) -> Result<()> {
    File::create_new(file)
        .and_then(|mut new| new.write_all(content.as_ref()))
        .with_context(|| format!("cannot write {}", file.display()))
}

/// Writes the descriptor `set` to `file`. Fails if the file exists with any other content.
pub(super) fn save_descriptors(file: &Path, set: &[u8]) -> Result<()> {
    if !exists(file) {
        return create(file, set);
    }
    ensure!(
        file.is_file() && fs::read(file).is_ok_and(|saved| saved == set),
        "--save-descriptors: {} exists, and is kept; remove it, or name another file",
        file.display()
    );
    Ok(())
}

fn todos(samples: &str) -> usize {
    samples.matches(r#", "todo": "#).count()
}

/// Returns whether some sample is not marked `todo`, so that `ferry verify` has one to send.
fn is_runnable(samples: &str) -> bool {
    todos(samples) < samples.lines().count()
}

/// Writes `samples` to `file` unless they are empty, and returns a sentence that reports the
/// result.
fn save_samples(file: &Path, samples: &str) -> Result<String> {
    let name = file.display();
    if samples.is_empty() {
        return Ok(format!("No method can batch, so {name} was not written."));
    }
    create(file, samples)?;
    let open = match todos(samples) {
        0 => String::new(),
        open => format!(" verify skips the {open} that are marked \"todo\"."),
    };
    Ok(format!(
        "Drafted {} samples in {name}.{open}",
        samples.lines().count()
    ))
}
