//! Heap tuning through libc calls that have no safe wrapper. A growing heap gets huge pages. The memory of ended large
//! jobs is returned to the system, because it is fragmented and the allocator would keep it: gigabytes after sixty jobs
//! with lists of 10 MB.
#![allow(unsafe_code)]

use nix::libc;

/// The heap is moved to huge pages each time it has grown by this much.
const HEAP_COLLAPSE_STEP_BYTES: usize = 8 << 20;
/// The `madvise` advice that collapses a range into huge pages. Available from Linux 6.1; older kernels reject it.
const MADV_COLLAPSE: libc::c_int = 25;

/// Moves the main thread's heap to huge pages as it grows. With thousands of running jobs a decision touches
/// memory all over it, and spends a good part of its time on page tables.
///
/// Each range is collapsed once. `MADV_HUGEPAGE` would let the kernel fill in again what [`trim_heap`] frees.
#[derive(Debug)]
pub struct HugePageCollapser {
    /// The heap is collapsed up to this address. `None` if the system uses huge pages always or never.
    collapsed_until: Option<usize>,
    /// The size of a huge page: 2 MiB on a host with pages of 4 KiB, and up to 512 MiB with larger ones.
    page_bytes: usize,
}

impl HugePageCollapser {
    /// Creates a collapser that moves the heap memory allocated from now on to huge pages.
    #[must_use]
    pub fn from_current_heap_end() -> Self {
        let read = |name| {
            std::fs::read_to_string(format!("/sys/kernel/mm/transparent_hugepage/{name}")).unwrap_or_default()
        };
        let page_bytes = read("hpage_pmd_size").trim().parse().unwrap_or(0);
        let is_wanted = page_bytes > 0 && read("enabled").contains("[madvise]");
        let collapsed_until = if is_wanted { Some(heap_end(page_bytes) + page_bytes) } else { None };
        Self { collapsed_until, page_bytes }
    }

    /// Collapses the heap's new pages in a background thread. Makes no system call unless the heap has grown enough.
    pub fn collapse_new_pages(&mut self) {
        let Some(from) = self.collapsed_until else { return };
        let to = heap_end(self.page_bytes);
        if to < from + HEAP_COLLAPSE_STEP_BYTES {
            return;
        }
        self.collapsed_until = Some(to);
        run_in_background_thread(move || {
            // SAFETY: it changes no content, and fails if the range is not mapped any more.
            unsafe { libc::madvise(from as *mut libc::c_void, to - from, MADV_COLLAPSE) };
        });
    }
}

/// The end of the heap's last whole huge page.
fn heap_end(huge_page_bytes: usize) -> usize {
    // SAFETY: an increment of 0 only reads the address.
    let end = unsafe { libc::sbrk(0) } as usize;
    end - end % huge_page_bytes
}

/// Runs optional work in a new thread, or skips it if no thread can be started.
fn run_in_background_thread(work: impl FnOnce() + Send + 'static) {
    let _ = std::thread::Builder::new().name("heap".to_owned()).spawn(work);
}

/// Returns the heap's free pages to the system, in a background thread.
pub fn trim_heap() {
    #[cfg(target_env = "gnu")]
    let trim = || {
        // SAFETY: any thread may call it at any time.
        unsafe { libc::malloc_trim(0) };
    };
    #[cfg(not(target_env = "gnu"))]
    let trim = || {};
    run_in_background_thread(trim);
}
