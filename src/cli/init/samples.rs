//! `ferry init --samples`: writes drafted samples to a new file.

use std::{fs::File, io::Write as _, path::Path, sync::Arc};

use anyhow::{Context as _, Result, ensure};
use ferry_policy::{AddressOverrides, Descriptors, Inferred, Source};

use crate::cli::stderr::say;

/// Fails before any work is done, if `file` would be overwritten.
pub(super) fn ensure_absent(file: &Path) -> Result<()> {
    ensure!(
        file.symlink_metadata().is_err(),
        "--samples: {} exists; name another file, or leave the flag out to keep those samples",
        file.display()
    );
    Ok(())
}

/// Drafts samples for the `policy` that `init` is about to print.
pub(super) fn write(
    file: &Path,
    policy: &str,
    reflected: Option<Arc<[u8]>>,
    inferred: &Inferred,
) -> Result<()> {
    let source = Source::new("the policy".into(), AddressOverrides::default());
    let policy = source.with_reflected(reflected.clone()).load(policy)?;
    let descriptors = Descriptors::of(policy.descriptor_files(), reflected.as_deref());
    let descriptors = descriptors.map_err(anyhow::Error::msg)?;
    let text = ferry_policy::draft_samples_with(&policy, &descriptors, inferred);
    let name = file.display();
    if text.is_empty() {
        say(format_args!(
            "No method can batch, so {name} was not written."
        ));
        return Ok(());
    }
    File::create_new(file)
        .and_then(|mut new| new.write_all(text.as_bytes()))
        .with_context(|| format!("cannot write {name}"))?;
    let all = text.lines().count();
    let open = match text.matches(r#", "todo": "#).count() {
        0 => String::new(),
        open => format!(" Fill in the {open} that are marked \"todo\"."),
    };
    say(format_args!("Drafted {all} samples in {name}.{open}"));
    Ok(())
}
