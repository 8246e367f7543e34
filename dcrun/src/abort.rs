//! Ends dcrun when a small allocation fails: one line and dc's own status, instead of a core dump. Large
//! allocations, such as a mask, are made in a way that can fail.
#![allow(unsafe_code)]

use dc_model::exit;
use nix::libc;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

const TEXT: &[u8] =
    b"dcrun: aborted: there is not enough memory (ulimit -v), or the line above names a bug in dcrun\n";

extern "C" fn on_abort(_: libc::c_int) {
    // SAFETY: both calls are async-signal-safe; the bytes are static.
    unsafe {
        libc::write(libc::STDERR_FILENO, TEXT.as_ptr().cast(), TEXT.len());
        libc::_exit(i32::from(exit::DC_ERROR));
    }
}

pub fn tell() {
    let action = SigAction::new(SigHandler::Handler(on_abort), SaFlags::empty(), SigSet::empty());
    // SAFETY: the handler makes only async-signal-safe calls. Without it, an abort ends dcrun as usual.
    let _ = unsafe { sigaction(Signal::SIGABRT, &action) };
}
