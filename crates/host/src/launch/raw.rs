//! System calls for a child that runs in its parent's memory while the parent continues: libc's wrappers
//! write errno into thread-local memory, which is the parent's.
//!
//! Unsafe because they are bare system calls: the caller is responsible for the arguments.
#![allow(unsafe_code)]

use nix::errno::Errno;
use nix::libc::c_long;

/// Whether this architecture has system call wrappers that leave errno alone, which a child needs to run in its
/// parent's memory while the parent continues.
const HAS_RAW_SYSCALLS: bool = cfg!(any(target_arch = "x86_64", target_arch = "aarch64"));

/// Whether this Linux kernel and architecture support holding a cloned child before its exec.
#[must_use]
pub fn can_hold_child() -> bool {
    // SAFETY: no descriptor has this number.
    HAS_RAW_SYSCALLS
        && unsafe { raw_syscall(nix::libc::SYS_close_range, [u32::MAX as usize, u32::MAX as usize, 0]) }
            .is_ok()
}

/// The largest errno that Linux returns.
const ERRNO_MAX: isize = 4095;

/// Makes a system call without touching errno.
///
/// # Safety
/// The requirements of the system call apply.
pub unsafe fn raw_syscall<const N: usize>(number: c_long, arguments: [usize; N]) -> Result<usize, Errno> {
    const { assert!(N <= 6, "a system call has six arguments at most") };
    let mut six = [0; 6];
    six[..N].copy_from_slice(&arguments);
    // SAFETY: as the caller guarantees.
    let result = unsafe { arch_syscall(number as usize, six) };
    if (-ERRNO_MAX..0).contains(&result) {
        return Err(Errno::from_raw(-result as i32));
    }
    Ok(result as usize)
}

#[cfg(target_arch = "x86_64")]
unsafe fn arch_syscall(number: usize, [a, b, c, d, e, f]: [usize; 6]) -> isize {
    let result;
    // SAFETY: Linux's convention on this machine; rcx and r11 are lost, the stack is left alone.
    unsafe {
        std::arch::asm!(
            "syscall",
            inlateout("rax") number => result,
            in("rdi") a,
            in("rsi") b,
            in("rdx") c,
            in("r10") d,
            in("r8") e,
            in("r9") f,
            lateout("rcx") _,
            lateout("r11") _,
            options(nostack)
        );
    }
    result
}

#[cfg(target_arch = "aarch64")]
unsafe fn arch_syscall(number: usize, [a, b, c, d, e, f]: [usize; 6]) -> isize {
    let result;
    // SAFETY: Linux's convention on this machine; the stack is left alone.
    unsafe {
        std::arch::asm!(
            "svc 0",
            in("x8") number,
            inlateout("x0") a => result,
            in("x1") b,
            in("x2") c,
            in("x3") d,
            in("x4") e,
            in("x5") f,
            options(nostack)
        );
    }
    result
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
unsafe fn arch_syscall(number: usize, [a, b, c, d, e, f]: [usize; 6]) -> isize {
    use nix::libc;
    // SAFETY: as the caller guarantees; errno is not used by the parent, which waits (see `HAS_RAW_SYSCALLS`).
    let result = unsafe { libc::syscall(number as c_long, a, b, c, d, e, f) };
    if result < 0 { -(Errno::last_raw() as isize) } else { result as isize }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::libc;

    #[test]
    fn raw_syscall_returns_errors_without_touching_errno() {
        Errno::set_raw(7);
        // SAFETY: neither call touches memory.
        unsafe {
            assert_eq!(raw_syscall(libc::SYS_getpid, []), Ok(std::process::id() as usize));
            assert_eq!(raw_syscall(libc::SYS_close, [usize::MAX]), Err(Errno::EBADF));
        }
        assert!(!HAS_RAW_SYSCALLS || Errno::last_raw() == 7);
    }
}
