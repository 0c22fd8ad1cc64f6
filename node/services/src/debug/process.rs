//! Reads the memory, processor time, threads and open files of this process from `/proc` (proc(5)).

use std::{collections::BTreeMap, fs};

use rookery_base::{
    clock::{Clock as _, SystemClock},
    os,
};
use rookery_proto::monitoring::v1::{Process, ThreadGroup};

/// The length of a clock tick. Linux reports 100 ticks a second to programs, whatever the kernel uses itself.
const TICK_MS: u64 = 10;

pub(super) fn read() -> Process {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let stat = fs::read_to_string("/proc/self/stat").ok().and_then(|text| Stat::parse(&text));
    let stat = stat.unwrap_or_default();
    Process {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        pid: std::process::id(),
        uptime_seconds: SystemClock.boot().as_secs().saturating_sub(stat.started_ms / 1_000),
        resident_bytes: bytes(&status, "VmRSS:"),
        resident_peak_bytes: bytes(&status, "VmHWM:"),
        swapped_bytes: bytes(&status, "VmSwap:"),
        usable_memory_bytes: os::memory::usable_bytes().unwrap_or(0),
        cores: std::thread::available_parallelism().map_or(0, |cores| cores.get() as u64),
        user_cpu_ms: stat.user_ms,
        system_cpu_ms: stat.system_ms,
        open_files: fs::read_dir("/proc/self/fd").map_or(0, |files| files.count() as u64),
        open_files_max: os::open_files_limit().map_or(0, |limit| limit.soft),
        threads: threads(),
    }
}

fn threads() -> Vec<ThreadGroup> {
    let Ok(tasks) = fs::read_dir("/proc/self/task") else { return Vec::new() };
    let mut groups = BTreeMap::<String, (u64, u64)>::new();
    for task in tasks.filter_map(Result::ok) {
        // The thread may have ended in the meantime.
        let text = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        if let Some(stat) = Stat::parse(&text) {
            let (count, cpu_ms) = groups.entry(stat.name).or_default();
            *count += 1;
            *cpu_ms += stat.user_ms + stat.system_ms;
        }
    }
    groups.into_iter().map(|(name, (count, cpu_ms))| ThreadGroup { name, count, cpu_ms }).collect()
}

/// Returns a size from a `status` file, or 0.
fn bytes(status: &str, key: &str) -> u64 {
    let mut words = status.split_whitespace().skip_while(|word| *word != key);
    words.nth(1).and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0).saturating_mul(1024)
}

/// The fields of a `stat` file.
#[derive(Debug, Default, PartialEq, Eq)]
struct Stat {
    name: String,
    user_ms: u64,
    system_ms: u64,
    /// The start time, counted from the boot of the machine.
    started_ms: u64,
}

impl Stat {
    fn parse(text: &str) -> Option<Self> {
        // The name is the second field. It may contain spaces and parentheses.
        let (name, rest) = text.split_once('(')?.1.rsplit_once(')')?;
        let ms = |field: usize| {
            let ticks = rest.split_whitespace().nth(field - 3)?.parse::<u64>().ok()?;
            ticks.checked_mul(TICK_MS)
        };
        let name = name.to_owned();
        Some(Self { name, user_ms: ms(14)?, system_ms: ms(15)?, started_ms: ms(22)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_after_any_thread_name() {
        let text = "17 (a) (b c) R 1 1 1 0 -1 4194304 101 0 0 0 7 3 0 0 20 0 1 0 1285 3133440 412";
        let expected =
            Stat { name: "a) (b c".to_owned(), user_ms: 70, system_ms: 30, started_ms: 12_850 };
        assert_eq!(Stat::parse(text), Some(expected));
        assert_eq!(Stat::parse("17 (a) R 1"), None);
        assert_eq!(bytes("VmHWM:\t 9 kB\nVmRSS:\t 2 kB\n", "VmRSS:"), 2_048);
    }
}
