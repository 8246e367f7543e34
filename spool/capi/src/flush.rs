//! Flushes a program's output before a checkpoint, because a restart from that will not write it again.
//!
//! Unsafe because it calls functions of the language's runtime, which it finds by name.
#![allow(unsafe_code)]

use nix::libc::{RTLD_DEFAULT, c_void, dlsym, fflush};
use std::ffi::CStr;
use std::ptr::null_mut;
use std::sync::mpsc;
use std::time::Duration;

/// How long a checkpoint waits for gfortran. That blocks while the caller is inside a `print` statement.
const FORTRAN_TIMEOUT: Duration = Duration::from_secs(1);

type FlushFn = unsafe extern "C" fn(*mut c_void);

/// Flushes C's streams. With `--rebalance`, which restarts a healthy program, also gfortran's units and `std::cout`.
pub fn flush_output() {
    if std::env::var_os("DC_REBALANCE").is_some() {
        if let Some((flush, cout)) = find_flush(c"_ZNSo5flushEv").zip(find(c"_ZSt4cout")) {
            // SAFETY: `std::ostream::flush` takes its object. One that was never constructed has no table of methods.
            unsafe { (!cout.cast::<*const c_void>().read().is_null()).then(|| flush(cout)) };
        }
        if let Some(flush) = find_flush(c"_gfortran_flush_i4") {
            let (done, waiting) = mpsc::channel::<()>();
            // SAFETY: a null pointer means all units.
            let _ = std::thread::Builder::new().spawn(move || (unsafe { flush(null_mut()) }, drop(done)));
            let _ = waiting.recv_timeout(FORTRAN_TIMEOUT);
        }
    }
    // SAFETY: a null pointer means all streams. Errors stay with their streams, as at the program's exit.
    unsafe { fflush(null_mut()) };
}

fn find(name: &CStr) -> Option<*mut c_void> {
    // SAFETY: a C string.
    Some(unsafe { dlsym(RTLD_DEFAULT, name.as_ptr()) }).filter(|address| !address.is_null())
}

fn find_flush(name: &CStr) -> Option<FlushFn> {
    // SAFETY: both functions that are looked for take one pointer.
    find(name).map(|address| unsafe { std::mem::transmute::<*mut c_void, FlushFn>(address) })
}
