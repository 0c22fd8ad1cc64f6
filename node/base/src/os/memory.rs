//! Finds out how much memory this process can use.

use std::{fs, path::Path};

/// Returns the machine's memory in bytes, or the limit of a container or service if that is lower.
#[must_use]
pub fn usable_bytes() -> Option<u64> {
    usable_bytes_under(Path::new("/"))
}

fn usable_bytes_under(root: &Path) -> Option<u64> {
    let read = |path: &Path| fs::read_to_string(root.join(path)).unwrap_or_default();
    let machine = read(Path::new("proc/meminfo"));
    let mut total = machine.split_whitespace().skip_while(|word| *word != "MemTotal:");
    let mut bytes = total.nth(1)?.parse::<u64>().ok()?.saturating_mul(1024);
    // Each line is `ID:CONTROLLERS:/PATH` (cgroups(7)). Version 2 lists no controllers.
    for line in read(Path::new("proc/self/cgroup")).lines() {
        let Some((hierarchy, group)) = line.split_once(":/") else { continue };
        let (mount, file) = match hierarchy.split_once(':') {
            Some((_, "")) => ("sys/fs/cgroup", "memory.max"),
            Some((_, "memory")) => ("sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            _ => continue,
        };
        for ancestor in Path::new(group).ancestors() {
            let limit = read(&Path::new(mount).join(ancestor).join(file));
            bytes = bytes.min(limit.trim().parse().unwrap_or(u64::MAX));
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn lowest_limit_of_machine_and_control_groups_applies() {
        for (groups, limits, expected) in [
            ("", &[][..], 4096),
            ("0::/", &[("memory.max", "max\n")], 4096),
            ("0::/", &[("memory.max", "1000\n")], 1000),
            ("0::/a/b", &[("a/b/memory.max", "3000"), ("a/memory.max", "2000")], 2000),
            ("5:cpu:/a\n4:memory:/docker/a", &[("memory/memory.limit_in_bytes", "500")], 500),
        ] {
            let root = tempfile::tempdir().unwrap();
            let write = |path: &str, text: &str| {
                let path = root.path().join(path);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            };
            write("proc/meminfo", "MemTotal:   4 kB\nMemFree:   1 kB\n");
            write("proc/self/cgroup", groups);
            limits.iter().for_each(|(path, text)| write(&format!("sys/fs/cgroup/{path}"), text));
            assert_eq!(usable_bytes_under(root.path()), Some(expected), "{groups}");
        }
        assert!(usable_bytes().is_some());
    }
}
