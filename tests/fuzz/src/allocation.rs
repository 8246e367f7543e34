//! Counts a thread's allocations, to detect decoders that allocate by a length taken from the input.
//!
//! `unsafe` is required to implement an allocator. It only counts, and forwards everything to the system's.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

struct CountingAllocator;

thread_local! {
    /// Bytes currently allocated, minus those that another thread allocated and this one freed.
    static LIVE_BYTES: Cell<isize> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<isize> = const { Cell::new(0) };
}

fn record_allocation(bytes: usize) {
    // The thread-locals have no destructor, so both exist as long as the thread.
    let _ = LIVE_BYTES.try_with(|live| {
        let now = live.get().saturating_add_unsigned(bytes);
        live.set(now);
        let _ = PEAK_BYTES.try_with(|peak| peak.set(peak.get().max(now)));
    });
}

fn record_deallocation(bytes: usize) {
    let _ = LIVE_BYTES.try_with(|live| live.set(live.get().saturating_sub_unsigned(bytes)));
}

// SAFETY: every call goes to the system allocator with the same arguments; counting allocates nothing.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_allocation(layout.size());
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        record_allocation(layout.size());
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        record_deallocation(layout.size());
        // SAFETY: as above.
        unsafe { System.dealloc(at, layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // If the block has to move, old and new exist at the same time.
        record_allocation(bytes);
        record_deallocation(layout.size());
        // SAFETY: as above.
        unsafe { System.realloc(at, layout, bytes) }
    }
}

/// The peak of bytes allocated by `act` on this thread, beyond what was allocated before.
pub fn peak_bytes<T>(act: impl FnOnce() -> T) -> (T, usize) {
    let before = LIVE_BYTES.get();
    PEAK_BYTES.set(before);
    let value = act();
    (value, usize::try_from(PEAK_BYTES.get() - before).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peak_allocation_is_measured() {
        let (len, peak) = peak_bytes(|| {
            drop(vec![1u8; 10_000]);
            vec![1u8; 5_000].len()
        });
        assert_eq!(len, 5_000);
        assert!((10_000..11_000).contains(&peak), "{peak}");
    }
}
