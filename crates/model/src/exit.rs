//! Exit statuses of dc's commands. They are a stable interface: scripts depend on them.

pub const OK: u8 = 0;
/// `--continue`: the job is still running.
pub const ALREADY_RUNNING: u8 = 75;
/// The time limit was reached.
pub const TIME_LIMIT: u8 = 124;
/// An internal error, a usage error, or a failed merge.
pub const DC_ERROR: u8 = 125;
/// The kernel cannot be executed.
pub const CANNOT_EXECUTE: u8 = 126;
/// The kernel was not found.
pub const NOT_FOUND: u8 = 127;
/// Added to a signal's number when that signal ended a rank, or dc itself.
pub const SIGNAL_BASE: u8 = 128;
/// Stopped by the second Ctrl-C (128 + SIGINT).
pub const INTERRUPTED: u8 = 130;
/// A rank was killed for lack of memory, as in srun.
pub const OUT_OF_MEMORY: u8 = 253;
/// Standard output was closed by its reader (128 + SIGPIPE).
pub const BROKEN_PIPE: u8 = 141;
/// A job was cancelled (128 + SIGTERM).
pub const CANCELLED: u8 = 143;
