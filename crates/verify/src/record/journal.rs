//! Appends lines to a file of samples, and never changes those that it has.

use std::{
    fs::{File, Permissions},
    io::Write as _,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};

use crate::samples::file::{Line, MAX_FILE_BYTES, MAX_LINES, read_lines};

/// Messages are users' data.
const OWNER_ONLY: u32 = 0o600;

pub(crate) struct Journal {
    path: PathBuf,
    /// The lines that the file had at first.
    pub(crate) earlier: Vec<Line>,
    /// No line has this number or a later one, in its place or in its name.
    pub(crate) next_number: usize,
}

impl Journal {
    /// Creates the file if there is none. A bare request in it is for the `default` method.
    pub(crate) fn open(path: &Path, default: Option<&str>) -> Result<Self> {
        ensure!(
            path != "-" && (path.is_file() || !path.exists()),
            "{}: must be a regular file",
            path.display()
        );
        private_file(path).with_context(|| format!("cannot write {}", path.display()))?;
        let (numbers, earlier): (Vec<_>, Vec<_>) =
            read_lines(path, default.or(Some("")))?.into_iter().unzip();
        let named = earlier
            .iter()
            .filter_map(|line| line.name.as_ref()?.strip_prefix('r')?.parse::<u16>().ok());
        let last = numbers.into_iter().chain(named.map(usize::from)).max();
        Ok(Self {
            path: path.to_owned(),
            next_number: last.unwrap_or(0) + 1,
            earlier,
        })
    }

    /// Adds all `lines` or none. The file is opened anew, since an editor may have replaced it.
    pub(crate) fn append(&mut self, lines: &[Line]) -> Result<()> {
        let append = || {
            let mut file = private_file(&self.path)?;
            let size = file.metadata()?.len();
            let mut last = *b"\n";
            file.read_at(&mut last, size.saturating_sub(1))?;
            let mut text = if last == *b"\n" {
                String::new()
            } else {
                "\n".into()
            };
            for line in lines {
                text += &serde_json::to_string(line)?;
                text.push('\n');
            }
            ensure!(
                size + text.len() as u64 <= MAX_FILE_BYTES
                    && self.next_number + lines.len() <= MAX_LINES,
                "it is as large as `ferry verify` takes; remove some lines"
            );
            file.write_all(text.as_bytes())
                .inspect_err(|_| _ = file.set_len(size))?;
            Ok(())
        };
        append().with_context(|| format!("cannot write {}", self.path.display()))?;
        self.next_number += lines.len();
        Ok(())
    }
}

fn private_file(path: &Path) -> Result<File> {
    let file = File::options()
        .read(true)
        .append(true)
        .create(true)
        .mode(OWNER_ONLY)
        .open(path)?;
    file.set_permissions(Permissions::from_mode(OWNER_ONLY))?;
    Ok(file)
}
