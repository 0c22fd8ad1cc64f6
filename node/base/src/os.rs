//! System calls that the standard library does not wrap: user IDs, the open file limit, child processes and terminals.

use std::io;

pub mod allocator;
pub mod command;
pub mod memory;
pub mod secret_file;
pub mod terminal;

/// Returns the effective user ID of this process.
#[must_use]
#[allow(unsafe_code)]
pub fn effective_user() -> u32 {
    // SAFETY: geteuid has no preconditions, cannot fail and touches no memory.
    unsafe { libc::geteuid() }
}

/// Returns the processor time that the current thread has used, or zero if the system does not report it.
#[must_use]
#[allow(unsafe_code)]
pub fn thread_time() -> std::time::Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid timespec that the call only writes.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    std::time::Duration::new(seconds, u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// Returns the processor time that another process has used, or `None` if the process does not exist.
#[must_use]
#[allow(unsafe_code)]
pub fn process_time(process_id: u32) -> Option<std::time::Duration> {
    let process_id = libc::pid_t::try_from(process_id).ok()?;
    let mut clock: libc::clockid_t = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `clock` and `time` outlive the calls, which only write them.
    let is_known = unsafe {
        libc::clock_getcpuclockid(process_id, &raw mut clock) == 0
            && libc::clock_gettime(clock, &raw mut time) == 0
    };
    let (seconds, nanos) = (u64::try_from(time.tv_sec).ok()?, u32::try_from(time.tv_nsec).ok()?);
    is_known.then(|| std::time::Duration::new(seconds, nanos))
}

/// Closes all files except standard input, output and error. Call it only at the start of `main`, before the program
/// opens a file of its own.
///
/// # Errors
/// Fails if `/proc` is not mounted.
#[allow(unsafe_code)]
pub fn close_inherited_files() -> io::Result<()> {
    let mut descriptors: Vec<libc::c_int> = Vec::new();
    for entry in std::fs::read_dir("/proc/self/fd")? {
        descriptors.extend(entry?.file_name().to_string_lossy().parse::<libc::c_int>().ok());
    }
    for descriptor in descriptors.into_iter().filter(|descriptor| *descriptor > 2) {
        // SAFETY: no value owns an inherited descriptor. That of the listing is already closed, which is harmless.
        unsafe { libc::close(descriptor) };
    }
    Ok(())
}

/// This process's open file limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenFilesLimit {
    /// The current limit.
    pub soft: u64,
    /// The highest limit that the process may set for itself.
    pub hard: u64,
}

/// Returns the open file limit (`RLIMIT_NOFILE`). Sockets count as files.
///
/// # Errors
/// Fails if `getrlimit` fails.
#[allow(unsafe_code)]
pub fn open_files_limit() -> io::Result<OpenFilesLimit> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` outlives the call, which writes to it.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(OpenFilesLimit { soft: limit.rlim_cur, hard: limit.rlim_max })
}

/// Raises the soft open file limit to `wanted`, or to the hard limit if that is lower. Never lowers it.
///
/// # Errors
/// Returns the OS error if the limit cannot be read or set. The limit is then unchanged.
#[allow(unsafe_code)]
pub fn raise_open_files_limit(wanted: u64) -> io::Result<OpenFilesLimit> {
    let before = open_files_limit()?;
    let soft = wanted.min(before.hard);
    if soft <= before.soft {
        return Ok(before);
    }
    let limit = libc::rlimit { rlim_cur: soft, rlim_max: before.hard };
    // SAFETY: `limit` outlives the call and is only read.
    if unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(OpenFilesLimit { soft, ..before })
}

/// Limits a statically linked program to the name services that are built into glibc: files and DNS.
///
/// Otherwise glibc loads the modules that `/etc/nsswitch.conf` names, such as `myhostname` or `mdns4`. They bring the
/// system's glibc into the process, which can crash it if the versions differ. Call this function before threads are
/// started. It does nothing in a dynamically linked program.
#[allow(unsafe_code)]
pub fn use_built_in_name_services() {
    #[cfg(target_env = "gnu")]
    if cfg!(target_feature = "crt-static") {
        use std::ffi::{c_char, c_int};
        // SAFETY: this is the declaration in glibc's nss.h.
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }
        for (database, services) in [(c"hosts", c"files dns"), (c"passwd", c"files")] {
            // SAFETY: both strings are static and end with a zero byte. With valid names, the call fails only if it
            // cannot allocate memory.
            unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
        }
    }
}

/// Configures the allocator to return the memory used by large messages to the system.
///
/// By default, glibc increases its threshold for separately mapped blocks to the size of the largest freed block, up to
/// 32 MiB. Large blocks are then allocated on per-thread heaps, which hold on to the memory. Call this function before
/// threads are started.
#[allow(unsafe_code)]
pub fn return_freed_memory() {
    #[cfg(target_env = "gnu")]
    for (parameter, bytes) in [
        (libc::M_MMAP_THRESHOLD, 256 * 1024), // Blocks this size or larger are mapped separately.
        (libc::M_TRIM_THRESHOLD, 1024 * 1024), // Free memory that is kept at the end of a heap.
    ] {
        // SAFETY: mallopt takes two integers and touches no memory of ours. If it rejects a setting, the default
        // remains in effect.
        unsafe { libc::mallopt(parameter, bytes) };
    }
}

/// Relaxes [`return_freed_memory`] for a process that calls [`trim_heaps`] when it is idle.
///
/// Write buffers and batches take about 1 MiB each. As separate mappings, they would cause a page fault for every 4 KiB
/// that a node writes. Larger blocks still return to the system at once.
#[allow(unsafe_code)]
pub fn reuse_freed_memory() {
    #[cfg(target_env = "gnu")]
    for (parameter, mib) in [(libc::M_MMAP_THRESHOLD, 2), (libc::M_TRIM_THRESHOLD, 8)] {
        // SAFETY: as in `return_freed_memory`. Other threads may use the old or the new value, and both are valid.
        unsafe { libc::mallopt(parameter, mib * 1024 * 1024) };
    }
}

/// Returns the free pages inside all heaps to the system. This can take several milliseconds.
#[allow(unsafe_code)]
pub fn trim_heaps() {
    #[cfg(target_env = "gnu")]
    // SAFETY: malloc_trim locks each heap, and touches only memory that is free.
    unsafe {
        libc::malloc_trim(0);
    }
}
