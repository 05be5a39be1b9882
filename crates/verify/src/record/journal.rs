//! Appends the `Recorder`'s samples to the samples file. It never changes existing lines.

use std::{
    fs::{File, Permissions},
    io::Write as _,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};

use crate::samples::file::{Line, MAX_FILE_BYTES, MAX_LINES, read_lines};

/// The file's mode. Only its owner may read it, since recorded messages hold users' data.
const OWNER_ONLY: u32 = 0o600;

pub(crate) struct Journal {
    path: PathBuf,
    /// The lines that the file had when it was opened.
    pub(crate) earlier: Vec<Line>,
    /// A number above that of every existing line, and above the N of every sample named `rN`. It
    /// makes the names and keys of new samples unique.
    pub(crate) next_number: usize,
}

impl Journal {
    /// Opens the file, and creates it if necessary. A line that is only a request belongs to the
    /// `default` method.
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

    /// Appends all `lines`, or none. Opens the file again, since an editor may have replaced it.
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
