//! The Rust part of `env_shim.cc`, which encrypts and authenticates RocksDB's files. All unsafe code in the storage
//! layer is in this file, including a snapshot that owns a reference to its database, and calls that the binding lacks.
//!
//! Every file that RocksDB opens through this environment uses the [`crypto::FileCipher`] format: write-ahead logs,
//! tables, manifests, options, `CURRENT`, `IDENTITY`. RocksDB's own text log would bypass this environment, so its
//! messages go to the process log instead (`rocks.rs`). `LOCK` is empty. All files have mode 0600.

#![allow(unsafe_code)] // For RocksDB's C++ interface. Comments explain why each block is sound.

use std::{
    ffi::{CStr, c_char, c_int, c_void},
    sync::Arc,
};

use rocksdb::{AsRawPtr as _, DB, Env, SnapshotWithThreadMode};
use rookery_crypto::{
    FILE_HEADER_BYTES, FRAME_BYTES_MAX, FRAME_OVERHEAD_BYTES, FileCipher, FrameCipher,
};

/// The Rust version of the struct `rookery_cipher` in `env_shim.cc`.
#[repr(C)]
struct Callbacks {
    context: *mut c_void,
    header_bytes: usize,
    frame_bytes_max: usize,
    frame_overhead_bytes: usize,
    new_header: unsafe extern "C" fn(
        *mut c_void,
        *const u8,
        usize,
        *mut u8,
        usize,
        *mut c_char,
        usize,
    ) -> c_int,
    open: unsafe extern "C" fn(
        *mut c_void,
        *const u8,
        usize,
        *const u8,
        usize,
        *mut c_char,
        usize,
    ) -> *mut c_void,
    seal_frame: unsafe extern "C" fn(*const c_void, u64, *mut u8, usize) -> c_int,
    open_frame: unsafe extern "C" fn(*const c_void, u64, *mut u8, usize) -> c_int,
    close: unsafe extern "C" fn(*mut c_void),
    release: unsafe extern "C" fn(*mut c_void),
}

unsafe extern "C" {
    fn rookery_encrypting_env(cipher: *const Callbacks) -> *mut librocksdb_sys::rocksdb_env_t;
}

/// Returns an environment that encrypts its files with this cipher.
pub(crate) fn encrypting(cipher: FileCipher) -> Env {
    let callbacks = Callbacks {
        context: Box::into_raw(Box::new(cipher)).cast(),
        header_bytes: FILE_HEADER_BYTES,
        frame_bytes_max: FRAME_BYTES_MAX,
        frame_overhead_bytes: FRAME_OVERHEAD_BYTES,
        new_header,
        open,
        seal_frame,
        open_frame,
        close,
        release,
    };
    // SAFETY: the C++ code copies the struct, and calls `release` once after its last use. It returns an environment
    // that was created with `new`, as `rocksdb_env_destroy` expects.
    unsafe { Env::from_raw(rookery_encrypting_env(&raw const callbacks)) }
}

/// Copies an error message into a buffer owned by the C++ code. The message is truncated to fit and NUL-terminated.
///
/// # Safety
/// `reason` must point to `len` writable bytes.
unsafe fn explain(error: &rookery_crypto::Error, reason: *mut c_char, len: usize) {
    let text = error.to_string();
    let Some(room) = len.checked_sub(1) else { return };
    let text = text.as_bytes().get(..room).unwrap_or(text.as_bytes());
    // SAFETY: the text and its NUL terminator fit into `len` bytes, and the two buffers do not overlap.
    unsafe {
        std::ptr::copy_nonoverlapping(text.as_ptr().cast(), reason, text.len());
        *reason.add(text.len()) = 0;
    }
}

/// Returns bytes from C as a slice. The pointer may be null if `len` is 0.
///
/// # Safety
/// `bytes` must point to `len` bytes that do not change while the slice is in use.
unsafe fn slice<'a>(bytes: *const u8, len: usize) -> &'a [u8] {
    if len == 0 {
        return &[];
    }
    // SAFETY: the caller guarantees that `bytes` points to `len` bytes that stay unchanged while the slice is in use.
    unsafe { std::slice::from_raw_parts(bytes, len) }
}

unsafe extern "C" fn new_header(
    context: *mut c_void,
    name: *const u8,
    name_len: usize,
    header: *mut u8,
    len: usize,
    reason: *mut c_char,
    reason_len: usize,
) -> c_int {
    // SAFETY: `context` is the `FileCipher` that `encrypting` created, which exists until `release`. `name` points to
    // `name_len` bytes, and `reason` to `reason_len` writable bytes. `header` points to `len` initialized bytes that
    // only this call uses.
    unsafe {
        let cipher = &*context.cast::<FileCipher>();
        let name = String::from_utf8_lossy(slice(name, name_len));
        let header = std::slice::from_raw_parts_mut(header, len);
        let result = match header.try_into() {
            Ok(header) => cipher.new_header(&name, header),
            Err(_) => {
                Err(rookery_crypto::Error::NotAuthentic("the file header has the wrong length"))
            }
        };
        match result {
            Ok(()) => 0,
            Err(error) => {
                explain(&error, reason, reason_len);
                1
            }
        }
    }
}

unsafe extern "C" fn open(
    context: *mut c_void,
    name: *const u8,
    name_len: usize,
    header: *const u8,
    len: usize,
    reason: *mut c_char,
    reason_len: usize,
) -> *mut c_void {
    // SAFETY: same as for `new_header`, but `header` points to `len` bytes that are only read.
    unsafe {
        let cipher = &*context.cast::<FileCipher>();
        let name = String::from_utf8_lossy(slice(name, name_len));
        match cipher.open(&name, slice(header, len)) {
            Ok(frames) => Box::into_raw(Box::new(frames)).cast(),
            Err(error) => {
                explain(&error, reason, reason_len);
                std::ptr::null_mut()
            }
        }
    }
}

unsafe extern "C" fn seal_frame(
    file: *const c_void,
    offset: u64,
    frame: *mut u8,
    len: usize,
) -> c_int {
    // SAFETY: `file` is a pointer that `open` returned. It is valid until `close` and only read. `frame` points to
    // `len` bytes, at least one, that only this call uses.
    unsafe {
        let frames = &*file.cast::<FrameCipher>();
        c_int::from(frames.seal(offset, std::slice::from_raw_parts_mut(frame, len)).is_err())
    }
}

unsafe extern "C" fn open_frame(
    file: *const c_void,
    offset: u64,
    frame: *mut u8,
    len: usize,
) -> c_int {
    // SAFETY: same as for `seal_frame`.
    unsafe {
        let frames = &*file.cast::<FrameCipher>();
        c_int::from(frames.open(offset, std::slice::from_raw_parts_mut(frame, len)).is_err())
    }
}

unsafe extern "C" fn close(file: *mut c_void) {
    // SAFETY: `file` is a pointer that `open` returned, and `close` is called once for it.
    drop(unsafe { Box::from_raw(file.cast::<FrameCipher>()) });
}

unsafe extern "C" fn release(context: *mut c_void) {
    // SAFETY: `context` is the box that `encrypting` created, and `release` is called once.
    drop(unsafe { Box::from_raw(context.cast::<FileCipher>()) });
}

/// Cancels all manual compactions and waits for them. New ones end at once, until [`allow_manual_compactions`].
pub(crate) fn cancel_manual_compactions(database: &DB) {
    // SAFETY: the pointer is valid while the database is borrowed, and RocksDB allows this call from any thread.
    unsafe { librocksdb_sys::rocksdb_disable_manual_compaction(database.as_raw_ptr()) }
}

/// Undoes one call of [`cancel_manual_compactions`].
pub(crate) fn allow_manual_compactions(database: &DB) {
    // SAFETY: same as for `cancel_manual_compactions`.
    unsafe { librocksdb_sys::rocksdb_enable_manual_compaction(database.as_raw_ptr()) }
}

/// Changes options of an open database. Returns RocksDB's message if that fails.
pub(crate) fn set_database_options(
    database: &DB,
    options: [(&CStr, &CStr); 2],
) -> Result<(), String> {
    let (names, values) = (options.map(|it| it.0.as_ptr()), options.map(|it| it.1.as_ptr()));
    let mut error = std::ptr::null_mut();
    // SAFETY: the database is borrowed, and both arrays hold two C strings that outlive the call. RocksDB sets `error`
    // only to a C string that the caller must free.
    unsafe {
        let database = database.as_raw_ptr();
        librocksdb_sys::rocksdb_set_db_options(
            database,
            2,
            names.as_ptr(),
            values.as_ptr(),
            &raw mut error,
        );
        if error.is_null() {
            return Ok(());
        }
        let message = CStr::from_ptr(error).to_string_lossy().into_owned();
        librocksdb_sys::rocksdb_free(error.cast());
        Err(message)
    }
}

/// A snapshot that owns a reference to its database.
pub(crate) struct OwnedSnapshot {
    /// Must be dropped before the database: fields are dropped in declaration order.
    snapshot: SnapshotWithThreadMode<'static, DB>,
    _database: Arc<DB>,
}

impl OwnedSnapshot {
    /// Takes a snapshot of the current data.
    pub(crate) fn new(database: Arc<DB>) -> Self {
        // SAFETY: the database does not move, because it is in an `Arc`, and it is dropped after the snapshot. The
        // `'static` lifetime never leaves this struct, because `snapshot` shortens it to the borrow of `self`.
        let unbound: &'static DB = unsafe { &*Arc::as_ptr(&database) };
        Self { snapshot: unbound.snapshot(), _database: database }
    }

    /// Returns the snapshot.
    pub(crate) fn snapshot(&self) -> &SnapshotWithThreadMode<'_, DB> {
        &self.snapshot
    }
}
