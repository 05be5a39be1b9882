//! Reads the process's resident memory and its cgroup limit from Linux, for the memory budget. On
//! other systems, both are `None`.

use std::{fs::read_to_string, path::Path};

/// Version 1 of cgroups writes "no limit" as a number above this.
const UNLIMITED: u64 = 1 << 60;

/// Returns the anonymous resident bytes, which the kernel cannot reclaim.
pub(super) fn resident() -> Option<usize> {
    let status = read_to_string("/proc/self/status").ok()?;
    let kib = status.split_once("RssAnon:")?.1.split_whitespace().next()?;
    kib.parse::<usize>().ok()?.checked_mul(1024)
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors in bytes, or `None`
/// if there is none.
#[must_use]
pub fn cgroup_limit() -> Option<u64> {
    limit_in(|path| read_to_string(path).ok())
}

/// Finds the lowest limit in the files that `read` returns. Missing files are skipped: a container
/// may see its own cgroup mounted as the root, with no directory at the path that
/// `/proc/self/cgroup` names.
fn limit_in(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let file = match controllers {
            "" => "memory.max",
            _ if controllers.split(',').any(|it| it == "memory") => "memory.limit_in_bytes",
            _ => return None,
        };
        let mount = Path::new("/sys/fs/cgroup").join(controllers);
        let limit = |group| {
            read(&mount.join(group).join(file))?
                .trim()
                .parse::<u64>()
                .ok()
        };
        Path::new(group).ancestors().filter_map(limit).min()
    };
    let groups = read(Path::new("/proc/self/cgroup"))?;
    groups
        .lines()
        .filter_map(limit_of)
        .min()
        .filter(|limit| *limit < UNLIMITED)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        limit_in(|path| match path.strip_prefix("/sys/fs/cgroup") {
            Ok(path) => files
                .iter()
                .find(|it| Path::new(it.0) == path)
                .map(|it| it.1.to_owned()),
            Err(_) => Some(groups.to_owned()),
        })
    }

    #[test]
    fn the_lowest_limit_of_either_version_counts() {
        let nested = [
            ("pod/app/memory.max", "max\n"),
            ("pod/memory.max", "300\n"),
            ("memory.max", "900\n"),
        ];
        assert_eq!(limit("0::/pod/app\n", &nested), Some(300));
        assert_eq!(limit("0::/\n", &[("memory.max", "max\n")]), None);
        let (v1, file) = (
            "4:memory:/docker/a\n1:cpu:/\n0::/\n",
            "memory/memory.limit_in_bytes",
        );
        assert_eq!(limit(v1, &[(file, "200\n")]), Some(200));
        assert_eq!(limit(v1, &[(file, "9223372036854771712\n")]), None);
    }
}
