//! Errors as C sees them: a negative code, and a per-thread message that [`last_message`] returns.

use dc_spool::checkpoint::CheckpointError;
use dc_spool::kernel::KernelError;
use dc_spool::record_file::RecordError;
use dc_spool::result::ResultError;
use std::cell::RefCell;
use std::ffi::CString;

/// Error codes; the numbers are those of `enum dc_failure` in the C header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(i32)]
pub enum Kind {
    Invalid = -1,
    Environment = -2,
    Io = -3,
    Corrupt = -4,
    Mismatch = -5,
    Domain = -6,
    Panic = -7,
}

/// An error to be returned to a C caller.
#[derive(Debug)]
pub struct Failure {
    pub kind: Kind,
    pub text: String,
}

impl Failure {
    /// Creates an invalid-argument error.
    pub fn invalid(text: impl Into<String>) -> Self {
        Self { kind: Kind::Invalid, text: text.into() }
    }
}

impl From<KernelError> for Failure {
    fn from(error: KernelError) -> Self {
        let record = |error: &RecordError| match error {
            RecordError::File(_) => Kind::Io,
            RecordError::Refused { .. } => Kind::Corrupt,
        };
        let kind = match &error {
            KernelError::Env(_) | KernelError::ByHand(_) | KernelError::Subtasks { .. } => Kind::Environment,
            KernelError::File(_)
            | KernelError::Checkpoint(CheckpointError::File(_))
            | KernelError::Result(ResultError::File(_)) => Kind::Io,
            KernelError::Checkpoint(CheckpointError::Record(error)) => record(error),
            KernelError::Restart { newest, .. } => record(newest),
            KernelError::NoneValid { .. } | KernelError::Fenced { .. } => Kind::Corrupt,
            KernelError::Checkpoint(CheckpointError::Regions { .. }) | KernelError::NotAStream { .. } => {
                Kind::Mismatch
            }
            KernelError::Checkpoint(_)
            | KernelError::Result(ResultError::Head(_))
            | KernelError::MaskLength { .. }
            | KernelError::CellsOfBlock { .. }
            | KernelError::CellsOfGrid { .. }
            | KernelError::Description(_)
            | KernelError::NoType
            | KernelError::NoSuchSubtask { .. }
            | KernelError::Shape { .. } => Kind::Invalid,
            KernelError::Domain { .. } | KernelError::NoDomain => Kind::Domain,
        };
        Self { kind, text: error.to_string() }
    }
}

thread_local! {
    static LAST: RefCell<CString> = RefCell::default();
}

/// Stores this thread's error message. Zero bytes, which a C string cannot hold, are left out.
pub fn keep(text: &str) {
    let bytes: Vec<u8> = text.bytes().filter(|b| *b != 0).collect();
    let text = CString::new(bytes).unwrap_or_default();
    // Fails only while the thread is being destroyed, when no call can ask for the message any more.
    let _ = LAST.try_with(|last| {
        if let Ok(mut last) = last.try_borrow_mut() {
            *last = text;
        }
    });
}

/// Returns this thread's error message; the pointer is valid until [`set_last_message`] is called again.
pub fn last() -> *const std::ffi::c_char {
    LAST.try_with(|last| last.try_borrow().map_or(c"".as_ptr(), |last| last.as_ptr())).unwrap_or(c"".as_ptr())
}
