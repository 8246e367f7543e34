//! The stack for children between clone and exec, above a guard page that faults on overflow.
//!
//! Unsafe because it is mapped memory: it lives as long as the value, and only its top is handed out.
#![allow(unsafe_code)]

use nix::errno::Errno;
use nix::sys::mman::{MapFlags, ProtFlags, mmap_anonymous, mprotect, munmap};
use nix::unistd::{SysconfVar, sysconf};
use std::ffi::c_void;
use std::num::NonZeroUsize;
use std::ptr::NonNull;

/// The minimum usable stack size; the guard page is added to it.
const CHILD_STACK_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub struct ChildStack {
    start: NonNull<c_void>,
    mapped_bytes: usize,
}

impl ChildStack {
    pub fn new() -> nix::Result<Self> {
        let page_bytes = sysconf(SysconfVar::PAGE_SIZE)?.ok_or(Errno::EINVAL)? as usize;
        let mapped_bytes = page_bytes + CHILD_STACK_BYTES.next_multiple_of(page_bytes);
        let length = NonZeroUsize::new(mapped_bytes).ok_or(Errno::EINVAL)?;
        let access = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
        let flags = MapFlags::MAP_PRIVATE | MapFlags::MAP_STACK;
        // SAFETY: a new mapping at an address of the kernel's choice.
        let start = unsafe { mmap_anonymous(None, length, access, flags) }?;
        let stack = Self { start, mapped_bytes };
        // SAFETY: the lowest page of the mapping made above, which nothing uses yet.
        unsafe { mprotect(start, page_bytes, ProtFlags::PROT_NONE) }?;
        Ok(stack)
    }

    /// The stack's start: stacks grow downwards.
    #[must_use]
    pub fn top(&self) -> *mut c_void {
        self.start.as_ptr().wrapping_byte_add(self.mapped_bytes)
    }
}

impl Drop for ChildStack {
    fn drop(&mut self) {
        // SAFETY: exactly what `new` mapped; a child on it has executed or ended before `launch` returned.
        let _ = unsafe { munmap(self.start, self.mapped_bytes) };
    }
}
