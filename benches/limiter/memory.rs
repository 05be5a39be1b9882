//! Keeps the results of fixed limits from one command to the next. The oracle's sweep takes
//! ten times as long as the rule that is compared with it, and does not change when that rule
//! does.
//!
//! A result is used again only if everything that determines it is the same, character for
//! character (plant, load, batch, length, segments, seed), *and* this very executable made
//! it. With `--keep-oracle` it is enough that the sources that such a run uses are the same,
//! so a change to the default rule needs no new sweep. Whatever cannot be read is run again.

use std::{
    collections::{BTreeMap, hash_map::DefaultHasher},
    fmt::Write as _,
    fs,
    hash::{Hash, Hasher},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use super::oracle::Part;

/// The version of the files' format. Raise it when the meaning of a line changes.
const FORMAT: u32 = 1;

/// The sources that a run with a fixed limit uses: the queue, the window, the limiter's count,
/// and the simulator.
const SOURCES: &[&str] = &[
    include_str!("../../crates/core/src/batch/admit/queue.rs"),
    include_str!("../../crates/core/src/batch/schedule/scheduler.rs"),
    include_str!("../../crates/core/src/batch/schedule/scheduler/poll.rs"),
    include_str!("../../crates/core/src/batch/model/standalone.rs"),
    include_str!("../../crates/core/src/batch/admit/flows.rs"),
    include_str!("../../crates/core/src/batch/settings.rs"),
    include_str!("../../crates/core/src/batch/weight.rs"),
    include_str!("../../crates/core/src/batch/schedule/discipline.rs"),
    include_str!("../../crates/core/src/batch/schedule/lingering.rs"),
    include_str!("../../crates/core/src/batch/window.rs"),
    include_str!("../../crates/core/src/batch/window/bounds.rs"),
    include_str!("../../crates/core/src/batch/window/line.rs"),
    include_str!("../../crates/core/src/batch/schedule/throughput.rs"),
    include_str!("../../crates/core/src/batch/window/latency.rs"),
    include_str!("../../crates/core/src/batch/window/unique_keys.rs"),
    include_str!("../../crates/core/src/limit/limiter.rs"),
    include_str!("../../crates/core/src/limit/class.rs"),
    include_str!("../../crates/core/src/limit/rule.rs"),
    include_str!("../../crates/core/src/limit/fixed.rs"),
    include_str!("sim.rs"),
    include_str!("plant.rs"),
    include_str!("load.rs"),
    include_str!("scenario.rs"),
    include_str!("trace.rs"),
    include_str!("oracle.rs"),
    include_str!("../../Cargo.lock"),
];

/// A folder of kept results.
#[derive(Debug)]
pub(crate) struct Memory {
    /// `None` if nothing is kept.
    folder: Option<PathBuf>,
    executable: u64,
    sources: u64,
    keep: bool,
    written: AtomicU64,
}

impl Memory {
    /// `asked` is the value of `--oracle-cache`: a folder, `off`, or nothing.
    pub(crate) fn new(asked: Option<&Path>, keep: bool) -> Self {
        let executable = std::env::current_exe().ok();
        let own = executable.as_deref().and_then(|path| fs::read(path).ok());
        // The executable is …/target/release/deps/limiter-….
        let usual = executable
            .as_deref()
            .and_then(|path| path.ancestors().nth(3));
        let folder = match asked {
            Some(path) if path == Path::new("off") => None,
            Some(path) => Some(path.to_owned()),
            None => usual.map(|target| target.join("limiter-oracle")),
        };
        Self::at(
            folder.filter(|_| own.is_some()),
            hash_of(&own.unwrap_or_default()),
            hash_of(SOURCES),
            keep,
        )
    }

    fn at(folder: Option<PathBuf>, executable: u64, sources: u64, keep: bool) -> Self {
        Self {
            folder,
            executable,
            sources,
            keep,
            written: AtomicU64::new(0),
        }
    }

    /// Opens the results of fixed limits for `key`, which determines them.
    pub(crate) fn open(&self, key: String) -> Fixed<'_> {
        let file = self.folder.as_ref();
        let file = file.map(|folder| folder.join(format!("{:016x}", hash_of(&key))));
        let text = file.as_ref().and_then(|file| fs::read_to_string(file).ok());
        let runs = text.and_then(|text| self.read(&text, &key));
        Fixed {
            memory: self,
            key,
            file,
            runs: runs.unwrap_or_default(),
            made: 0,
        }
    }

    fn made_by(&self) -> String {
        format!("{FORMAT} {:016x} {:016x}", self.executable, self.sources)
    }

    fn read(&self, text: &str, key: &str) -> Option<BTreeMap<u32, Vec<Part>>> {
        let mut lines = text.lines();
        let own = self.made_by();
        let made_by = lines.next()?;
        // With `keep`, format and sources must be the same, but not the executable.
        let ends = |text: &str| {
            Some((
                text.split_once(' ')?.0.to_owned(),
                text.rsplit_once(' ')?.1.to_owned(),
            ))
        };
        let trusted = made_by == own || self.keep && ends(made_by)? == ends(&own)?;
        if !trusted || lines.next()? != key {
            return None;
        }
        let mut runs: BTreeMap<u32, Vec<Part>> = BTreeMap::new();
        for line in lines {
            let (limit, part) = part(line)?;
            runs.entry(limit).or_default().push(part);
        }
        Some(runs)
    }

    /// Writes a file. If that fails, the next command takes longer, and nothing else happens.
    fn write(&self, folder: &Path, file: &Path, text: &str) {
        let turn = self.written.fetch_add(1, Ordering::Relaxed);
        let fresh = folder.join(format!("fresh-{}-{turn}", std::process::id()));
        let written = fs::create_dir_all(folder)
            .and_then(|()| fs::write(&fresh, text))
            // A rename replaces the file as a whole, because another run may be reading it.
            .and_then(|()| fs::rename(&fresh, file));
        if let Err(error) = written {
            eprintln!("{}: not remembered: {error}", file.display());
        }
    }
}

/// Results of fixed limits under one load with one seed, from the file or from runs made now.
#[derive(Debug)]
pub(crate) struct Fixed<'a> {
    memory: &'a Memory,
    key: String,
    file: Option<PathBuf>,
    runs: BTreeMap<u32, Vec<Part>>,
    made: usize,
}

impl Fixed<'_> {
    /// The figures of `limit` in each segment.
    pub(crate) fn parts(&mut self, limit: u32, run: impl FnOnce() -> Vec<Part>) -> &[Part] {
        self.runs.entry(limit).or_insert_with(|| {
            self.made += 1;
            run()
        })
    }

    /// Writes the results of the runs made now. Returns whether there were none.
    pub(crate) fn close(self) -> bool {
        if self.made > 0
            && let (Some(folder), Some(file)) = (&self.memory.folder, &self.file)
        {
            self.memory.write(folder, file, &self.text());
        }
        self.made == 0
    }

    fn text(&self) -> String {
        let mut text = format!("{}\n{}\n", self.memory.made_by(), self.key);
        for (limit, parts) in &self.runs {
            for part in parts {
                let figures = [part.throughput, part.latency, part.p99, part.mean_limit];
                let _ = write!(text, "{limit}");
                for figure in figures.iter().chain(&part.bins) {
                    // `{:?}` prints a float so that parsing gives the same bits.
                    let _ = write!(text, " {figure:?}");
                }
                text.push('\n');
            }
        }
        text
    }
}

fn part(line: &str) -> Option<(u32, Part)> {
    let mut words = line.split(' ');
    let limit = words.next()?.parse().ok()?;
    let figures: Result<Vec<f64>, _> = words.map(str::parse).collect();
    let figures = figures.ok()?;
    let [throughput, latency, p99, mean_limit, bins @ ..] = figures.as_slice() else {
        return None;
    };
    let part = Part {
        throughput: *throughput,
        latency: *latency,
        p99: *p99,
        mean_limit: *mean_limit,
        bins: bins.to_vec(),
    };
    Some((limit, part))
}

/// A weak hash is enough: a key is also compared itself, and nobody forges an executable here.
fn hash_of(value: &(impl Hash + ?Sized)) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(throughput: f64) -> Vec<Part> {
        let part = Part {
            throughput,
            latency: 0.1 + 0.2,
            bins: vec![1.0 / 3.0, 0.0],
            ..Part::default()
        };
        vec![part.clone(), part]
    }

    /// The throughput that is kept for a limit of 7, or `otherwise` if there is none, and
    /// whether it was kept.
    fn throughput(memory: &Memory, key: &str, otherwise: f64) -> (f64, bool) {
        let mut fixed = memory.open(key.into());
        let throughput = fixed.parts(7, || found(otherwise))[1].throughput;
        (throughput, fixed.close())
    }

    #[test]
    fn a_run_is_remembered_to_the_last_bit() {
        let folder = tempfile::tempdir().expect("a folder");
        let memory = Memory::at(Some(folder.path().into()), 1, 1, false);
        let mut fixed = memory.open("a key".into());
        fixed.parts(7, || found(1e5 / 7.0));
        fixed.parts(9, || found(0.1));
        assert!(!fixed.close());
        let mut fixed = memory.open("a key".into());
        let parts = fixed.parts(7, || unreachable!("it is remembered"));
        assert_eq!(format!("{parts:?}"), format!("{:?}", found(1e5 / 7.0)));
        let parts = fixed.parts(9, || unreachable!("it is remembered"));
        assert_eq!(format!("{parts:?}"), format!("{:?}", found(0.1)));
        assert!(fixed.close());
    }

    #[test]
    fn a_run_of_another_executable_or_of_something_else_is_made_anew() {
        let folder = tempfile::tempdir().expect("a folder");
        let at = |executable, sources, keep| {
            Memory::at(Some(folder.path().into()), executable, sources, keep)
        };
        assert_eq!(throughput(&at(1, 1, false), "key", 1.0), (1.0, false));
        assert_eq!(throughput(&at(1, 1, false), "key", 2.0), (1.0, true));
        assert_eq!(throughput(&at(1, 1, false), "other key", 2.0), (2.0, false));
        // Another executable's results are used only with `keep`, and only if the sources are
        // the same.
        assert_eq!(throughput(&at(2, 1, true), "key", 3.0), (1.0, true));
        assert_eq!(throughput(&at(2, 2, true), "key", 4.0), (4.0, false));
        assert_eq!(throughput(&at(3, 2, false), "key", 5.0), (5.0, false));
    }

    #[test]
    fn a_key_is_compared_and_not_only_its_hash() {
        let folder = tempfile::tempdir().expect("a folder");
        let memory = Memory::at(Some(folder.path().into()), 1, 1, false);
        throughput(&memory, "key", 1.0);
        for entry in fs::read_dir(folder.path()).expect("the folder") {
            let path = entry.expect("its file").path();
            let text = fs::read_to_string(&path).expect("its text");
            fs::write(&path, text.replace("\nkey\n", "\nyek\n")).expect("another key");
        }
        assert_eq!(throughput(&memory, "key", 2.0), (2.0, false));
    }

    #[test]
    fn what_cannot_be_read_is_run_again() {
        let folder = tempfile::tempdir().expect("a folder");
        let memory = Memory::at(Some(folder.path().into()), 1, 1, false);
        throughput(&memory, "key", 1.0);
        for entry in fs::read_dir(folder.path()).expect("the folder") {
            let path = entry.expect("its file").path();
            let text = fs::read_to_string(&path).expect("its text");
            fs::write(&path, text.replace("0.0", "zero")).expect("spoilt");
        }
        assert_eq!(throughput(&memory, "key", 2.0), (2.0, false));
    }
}
