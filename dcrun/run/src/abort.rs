//! Handles a failed small memory allocation: dcrun prints one line and exits with dc's error status instead of dumping
//! core. Large allocations, such as a mask, are fallible.
//!
//! Unsafe because it installs a signal handler, which calls libc directly.
#![allow(unsafe_code)]

use dc_model::exit;
use nix::libc;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

const ABORT_MESSAGE: &[u8] =
    b"dcrun: aborted: there is not enough memory (ulimit -v), or the line above names a bug in dcrun\n";

extern "C" fn on_abort(_: libc::c_int) {
    // SAFETY: both calls are async-signal-safe; the bytes are static.
    unsafe {
        libc::write(libc::STDERR_FILENO, ABORT_MESSAGE.as_ptr().cast(), ABORT_MESSAGE.len());
        libc::_exit(i32::from(exit::DC_ERROR));
    }
}

pub(crate) fn install_abort_handler() {
    let action = SigAction::new(SigHandler::Handler(on_abort), SaFlags::empty(), SigSet::empty());
    // SAFETY: the handler makes only async-signal-safe calls. Without it, an abort ends dcrun as usual.
    let _ = unsafe { sigaction(Signal::SIGABRT, &action) };
}
