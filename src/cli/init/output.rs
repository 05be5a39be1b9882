//! Prints a drafted policy or writes it, drafts its samples, and names the next command. No file is overwritten.

use std::{fs::File, io::Write as _, path::Path, process::ExitCode, sync::Arc};

use anyhow::{Context as _, Result, ensure};
use ferry_policy::{AddressOverrides, Descriptors, Drafts, Method, Policy, Source};
use ferry_verify::address_line;

use super::{Init, presets::Preset};
use crate::cli::{
    files::{Files, POLICY, add_headers},
    print_line, print_result, service,
    stderr::say,
};

pub(super) struct Drafted {
    pub(super) text: String,
    pub(super) reflected: Option<Arc<[u8]>>,
    pub(super) inferred: Drafts,
    /// What the user should know about it.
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

    /// The policy as it loads, and the text of its samples.
    fn with_samples(&self) -> Result<(Policy, String)> {
        let policy = self.policy()?;
        let descriptors = Descriptors::of(policy.descriptor_files(), self.reflected.as_deref())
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

    /// Fails before any work is done, if `--write` would overwrite a policy.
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

    /// The policy comes first, since a shell has already emptied the file that it goes to.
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
        if let Some(preset) = drafted
            .preset
            .filter(|preset| preset.tested_with().is_some())
        {
            let enforcing = self.enforcing(preset);
            return NextCommand {
                listens: enforcing.is_none(),
                line: enforcing.unwrap_or_else(|| files.proxy_command()),
            };
        }
        // No draft can name the model or the collection of such a service.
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
    /// Whether clients have to call it.
    listens: bool,
}

fn found(rule: &Method) -> String {
    let how = if rule.plan.rules().merges_equal {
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

fn create(file: &Path, text: &str) -> Result<()> {
    File::create_new(file)
        .and_then(|mut new| new.write_all(text.as_bytes()))
        .with_context(|| format!("cannot write {}", file.display()))
}

fn todos(samples: &str) -> usize {
    samples.matches(r#", "todo": "#).count()
}

fn is_runnable(samples: &str) -> bool {
    todos(samples) < samples.lines().count()
}

/// Returns a sentence about what was written.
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
