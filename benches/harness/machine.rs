//! Lets the benchmarks pin themselves to cores, and describe the hardware in their reports. Linux
//! only.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use anyhow::{Result, ensure};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Returns the cores that this process may use, or an error if there are fewer than two.
pub(crate) fn allowed_cores() -> Result<Vec<usize>> {
    let allowed = sched_getaffinity(None)?;
    let cores = (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core));
    let cores: Vec<usize> = cores.collect();
    ensure!(cores.len() > 1, "1 core: this benchmark needs at least 2");
    Ok(cores)
}

/// Restricts this thread to `cores`. Threads and processes that it starts later inherit the
/// restriction.
pub(crate) fn pin(cores: &[usize]) -> Result<()> {
    let mut set = CpuSet::new();
    for core in cores {
        set.set(*core);
    }
    Ok(sched_setaffinity(None, &set)?)
}

/// Describes the machine for a report: its CPU, kernel, tool versions, and the file system of
/// `folder`, where the Raft groups keep their data.
pub(crate) fn description(folder: &Path) -> Result<BTreeMap<&'static str, String>> {
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let models = cpuinfo
        .lines()
        .filter(|line| line.starts_with("model name"));
    let model = models.clone().next().and_then(|line| line.split_once(": "));
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let known = |text: &str| match text.trim() {
        "" => "not known".to_owned(),
        text => text.to_owned(),
    };
    Ok(BTreeMap::from([
        ("cpu", known(model.map_or("", |(_, model)| model))),
        ("cores", known(&models.count().to_string())),
        ("file system", known(&file_system(folder)?)),
        ("kernel", known(&kernel)),
        ("rustc", known(&first_line("rustc", "--version"))),
        ("h2load", known(&first_line("h2load", "--version"))),
    ]))
}

/// Returns the type of the file system that holds `folder`. That is the mount with the longest
/// matching path, or the last one listed if several share that path.
fn file_system(folder: &Path) -> Result<String> {
    let folder = folder.canonicalize()?;
    let mounts = fs::read_to_string("/proc/self/mounts")?;
    let above = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let (place, kind) = (fields.next()?, fields.next()?);
        folder.starts_with(place).then_some((place.len(), kind))
    });
    let nearest = above.max_by_key(|(length, _)| *length);
    Ok(nearest.map_or_else(String::new, |(_, kind)| kind.to_owned()))
}

fn first_line(program: &str, flag: &str) -> String {
    let output = Command::new(program).arg(flag).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    let text = text.unwrap_or_default();
    text.lines().next().unwrap_or_default().to_owned()
}
