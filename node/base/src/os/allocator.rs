//! An allocator that wipes memory when it is freed.
//!
//! Passwords, tokens and private keys in requests pass through buffers in the TLS, HTTP/2 and protobuf libraries. These
//! libraries free their buffers without wiping them, so the secrets would stay readable until the memory is reused.

#![allow(unsafe_code)] // `GlobalAlloc` is an unsafe trait.

use std::alloc::{GlobalAlloc, Layout, System};

/// Wipes memory when it is freed, and delegates everything else to another allocator.
pub struct WipingAllocator<A = System>(pub A);

// SAFETY: all memory comes from the inner allocator, with the layouts that the caller vouches for. `realloc` uses the
// trait's default implementation, which allocates, copies and frees, so the old block is wiped too.
unsafe impl<A: GlobalAlloc> GlobalAlloc for WipingAllocator<A> {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `alloc`, and the inner allocator has the same contract.
        unsafe { self.0.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe { self.0.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: the caller gives up a block of `layout.size()` bytes that it owns exclusively. `explicit_bzero`
        // writes to that block only, and is never optimized away.
        unsafe { libc::explicit_bzero(memory.cast(), layout.size()) };
        // SAFETY: the block came from the inner allocator with this layout.
        unsafe { self.0.dealloc(memory, layout) }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{
        slice,
        sync::atomic::{AtomicUsize, Ordering},
    };

    use super::*;

    /// Counts the bytes that are not zero when they are freed.
    #[derive(Default)]
    struct CountingAllocator {
        freed: AtomicUsize,
        legible: AtomicUsize,
    }

    // SAFETY: every call is delegated to the system allocator.
    unsafe impl GlobalAlloc for CountingAllocator {
        unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
            // SAFETY: the caller upholds the same contract.
            unsafe { System.alloc(layout) }
        }

        unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
            // SAFETY: the test below wrote every byte of the block.
            let bytes = unsafe { slice::from_raw_parts(memory, layout.size()) };
            self.freed.fetch_add(bytes.len(), Ordering::Relaxed);
            let legible = bytes.iter().filter(|byte| **byte != 0).count();
            self.legible.fetch_add(legible, Ordering::Relaxed);
            // SAFETY: the caller upholds the same contract.
            unsafe { System.dealloc(memory, layout) }
        }
    }

    #[test]
    fn freed_and_moved_memory_is_wiped() {
        let allocator = WipingAllocator(CountingAllocator::default());
        let (small, large) =
            (Layout::array::<u8>(100).unwrap(), Layout::array::<u8>(5_000).unwrap());
        // SAFETY: each block is accessed only within its bounds, and freed once with the layout it was allocated with.
        unsafe {
            let memory = allocator.alloc(small);
            memory.write_bytes(7, small.size());
            let moved = allocator.realloc(memory, small, large.size());
            assert_eq!(slice::from_raw_parts(moved, small.size()), [7; 100]);
            moved.write_bytes(7, large.size());
            allocator.dealloc(moved, large);
        }
        assert_eq!(allocator.0.freed.into_inner(), 5_100);
        assert_eq!(allocator.0.legible.into_inner(), 0);
    }
}
