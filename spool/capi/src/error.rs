//! Errors as C sees them: a negative code, and a per-thread message that [`last_message`] returns.

use dc_spool::checkpoint::CheckpointError;
use dc_spool::kernel::KernelError;
use dc_spool::record_file::RecordFileError;
use dc_spool::result::ResultWriteError;
use std::cell::RefCell;
use std::ffi::CString;

/// The negative error codes that the C library returns; the numbers are those of `enum dc_failure` in the C header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(i32)]
pub enum CApiErrorCode {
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
pub struct CApiError {
    pub kind: CApiErrorCode,
    pub message: String,
}

impl CApiError {
    /// Creates an invalid-argument error.
    pub fn invalid(text: impl Into<String>) -> Self {
        Self { kind: CApiErrorCode::Invalid, message: text.into() }
    }
}

impl From<KernelError> for CApiError {
    fn from(error: KernelError) -> Self {
        let record = |error: &RecordFileError| match error {
            RecordFileError::File(_) => CApiErrorCode::Io,
            RecordFileError::Refused { .. } => CApiErrorCode::Corrupt,
        };
        let kind = match &error {
            KernelError::Env(_) | KernelError::Standalone(_) | KernelError::SubtaskList { .. } => {
                CApiErrorCode::Environment
            }
            KernelError::File(_)
            | KernelError::OutOfMemory
            | KernelError::Checkpoint(CheckpointError::File(_))
            | KernelError::Result(ResultWriteError::File(_)) => CApiErrorCode::Io,
            KernelError::Checkpoint(CheckpointError::Record(error)) => record(error),
            KernelError::Restart { newest, .. } => record(newest),
            KernelError::NoValidCheckpoint { .. } | KernelError::Fenced { .. } => CApiErrorCode::Corrupt,
            KernelError::Checkpoint(CheckpointError::RegionMismatch { .. })
            | KernelError::NotAStream { .. } => CApiErrorCode::Mismatch,
            KernelError::Checkpoint(_)
            | KernelError::Result(ResultWriteError::Format(_))
            | KernelError::MaskLength { .. }
            | KernelError::BlockCellCount { .. }
            | KernelError::EffectiveCellCount { .. }
            | KernelError::Description(_)
            | KernelError::NoType
            | KernelError::NoSuchSubtask { .. }
            | KernelError::Shape { .. } => CApiErrorCode::Invalid,
            KernelError::Domain { .. } | KernelError::NoDomain => CApiErrorCode::Domain,
        };
        Self { kind, message: error.to_string() }
    }
}

thread_local! {
    static LAST_MESSAGE: RefCell<CString> = RefCell::default();
}

/// Stores this thread's error message. Zero bytes, which a C string cannot hold, are left out.
pub fn set_last_message(text: &str) {
    let bytes: Vec<u8> = text.bytes().filter(|b| *b != 0).collect();
    let text = CString::new(bytes).unwrap_or_default();
    // Fails only while the thread is being destroyed, when no call can ask for the message any more.
    let _ = LAST_MESSAGE.try_with(|last_message| {
        if let Ok(mut last_message) = last_message.try_borrow_mut() {
            *last_message = text;
        }
    });
}

/// Returns this thread's error message; the pointer is valid until [`set_last_message`] is called again.
pub fn last_message() -> *const std::ffi::c_char {
    LAST_MESSAGE
        .try_with(|last_message| {
            last_message.try_borrow().map_or(c"".as_ptr(), |last_message| last_message.as_ptr())
        })
        .unwrap_or(c"".as_ptr())
}
