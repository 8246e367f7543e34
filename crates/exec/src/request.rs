//! The request: one record of a fixed layout, followed by a name for some verbs. It is canonical: each meaning
//! has one encoding, and no bytes may follow.
//!
//! ```text
//! at  0  4 bytes  magic "DCXR"
//!     4  u16      version, 1
//!     6  u8       verb: 1 start, 2 kill, 3 remove, 4 open, 5 connect, 6 sweep, 7 devices, 8 read,
//!                 9 hook, 11 login, 12 logout, 13 bound, 14 protect, 15 clear, 16 environ
//!     7  u8       kind of proof: 0 none
//!     8  u32      user id
//!    12  u32      signal (kill, sweep), else 0
//!    16  16 bytes uuid of the job
//!    32  32 bytes digest of the job record (start), else 0
//!    64  u32      length of the name (start, open, sweep, devices, read, hook, login, bound, protect, environ), else 0
//!    68  u32      first lease in milliseconds (start; 0: the starter's own), timeout (hook), else 0
//!    72  ...      the name
//! ```

use std::fmt;

/// The size of the fixed part of a request to dc-exec, which the name follows.
pub const REQUEST_BYTES: usize = 72;
pub const NAME_BYTES_MAX: usize = 4000;
/// The longest name for `hook`, which has the hook's variables.
pub const HOOK_BYTES_MAX: usize = 32_000;
const FILE_NAME_BYTES_MAX: usize = 160;
const PATH_COMPONENTS_MAX: usize = 4;
pub(crate) const REQUEST_MAGIC: &[u8; 4] = b"DCXR";
pub(crate) const REQUEST_VERSION: u16 = 1;
/// The code for a request that carries no proof of the user's identity, the only kind supported. The field is reserved
/// for a MUNGE credential.
pub(crate) const PROOF_NONE: u8 = 0;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum DcExecVerb {
    /// Creates the job's directory and starts its starter there.
    Start = 1,
    /// Signals the job.
    Kill = 2,
    /// Removes what the job left.
    Remove = 3,
    /// Returns a file of the job, opened for reading.
    Open = 4,
    /// Returns a connection to the job's starter.
    Connect = 5,
    /// Runs the starter's program as the user, to check whether the starter is alive or to kill all that it left.
    Sweep = 6,
    /// Sets which GPUs the job may open.
    Devices = 7,
    /// Returns a file that the user owns, anywhere, opened for reading: a job's output.
    Read = 8,
    /// Runs a hook as root.
    Hook = 9,
    /// Makes the control group for a user's ssh logins to a job, or changes its limits.
    Login = 11,
    /// Kills what runs in that group, and removes it.
    Logout = 12,
    /// Limits the memory of all jobs together.
    Bound = 13,
    /// Protects a job's booked memory, and says whether the job dies first when memory runs out.
    Protect = 14,
    /// Removes a job's private directories.
    Clear = 15,
    /// Returns the environment of the user's process that has a socket, opened for reading.
    Environ = 16,
}

impl DcExecVerb {
    pub const ALL: [Self; 15] = [
        Self::Start,
        Self::Kill,
        Self::Remove,
        Self::Open,
        Self::Connect,
        Self::Login,
        Self::Logout,
        Self::Sweep,
        Self::Devices,
        Self::Read,
        Self::Hook,
        Self::Bound,
        Self::Protect,
        Self::Clear,
        Self::Environ,
    ];

    /// The verb as it appears on the command line.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Kill => "kill",
            Self::Remove => "remove",
            Self::Open => "open",
            Self::Connect => "connect",
            Self::Login => "login",
            Self::Logout => "logout",
            Self::Sweep => "sweep",
            Self::Devices => "devices",
            Self::Read => "read",
            Self::Hook => "hook",
            Self::Bound => "bound",
            Self::Protect => "protect",
            Self::Clear => "clear",
            Self::Environ => "environ",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DcExecRequest {
    pub verb: DcExecVerb,
    pub uid: u32,
    /// For kill: SIGTERM, SIGKILL, SIGCONT or SIGSTOP; for sweep: SIGKILL, or 0 to only look; else 0.
    pub signal: i32,
    pub job: [u8; 16],
    /// Digest of the job record, reserved for binding a proof to it. Not checked.
    pub digest: [u8; 32],
    /// For start: how long the starter waits for its first lease; 0 means the starter's default. For hook: its timeout.
    pub first_lease_ms: u32,
    /// For `open`, the file's path below the job's directory; for `devices`, the list of allowed and denied devices;
    /// for `start`, its options; for `bound` and `protect`, the memory; for `read`, an absolute path; for `login`,
    /// the limits; for `hook`, the program and its variables; for a `sweep` that kills one attempt,
    /// `SUBTASK.ATTEMPT`; for `environ`, the socket's inode; else empty.
    pub name: String,
}

/// Why bytes are not a valid request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DcExecRequestError {
    /// The length is wrong.
    Length,
    Magic,
    /// The version is unknown.
    Version(u16),
    DcExecVerb(u8),
    /// A kind of proof that cannot be checked.
    Proof(u8),
    /// A signal that is not allowed, or one for a verb that takes none.
    Signal,
    /// An invalid name, or one for a verb that takes none.
    Name,
    /// A field that must be zero is not.
    ReservedNotZero,
}

impl fmt::Display for DcExecRequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Length => write!(f, "wrong length"),
            Self::Magic => write!(f, "not a request"),
            Self::Version(other) => {
                write!(
                    f,
                    "of version {other}; this dc-exec knows {REQUEST_VERSION}: install the same version of \
                     dcd and dc-exec"
                )
            }
            Self::DcExecVerb(other) => write!(f, "verb {other} is not known"),
            Self::Proof(other) => write!(f, "proof of kind {other} cannot be checked"),
            Self::Signal => write!(f, "a signal that is not passed on"),
            Self::Name => write!(f, "not a file's name below a job's directory"),
            Self::ReservedNotZero => write!(f, "a reserved field is not zero"),
        }
    }
}

impl std::error::Error for DcExecRequestError {}

impl DcExecRequest {
    /// Decodes a request, which must take up all of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, DcExecRequestError> {
        let (head, name) = bytes.split_first_chunk::<REQUEST_BYTES>().ok_or(DcExecRequestError::Length)?;
        let word = |at: usize| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
        if head[..4] != REQUEST_MAGIC[..] {
            return Err(DcExecRequestError::Magic);
        }
        let version = u16::from_le_bytes([head[4], head[5]]);
        if version != REQUEST_VERSION {
            return Err(DcExecRequestError::Version(version));
        }
        let name_bytes_max = if head[6] == DcExecVerb::Hook as u8 { HOOK_BYTES_MAX } else { NAME_BYTES_MAX };
        if name.len() > name_bytes_max || name.len() != word(64) as usize {
            return Err(DcExecRequestError::Length);
        }
        let verb = DcExecVerb::ALL
            .into_iter()
            .find(|verb| *verb as u8 == head[6])
            .ok_or(DcExecRequestError::DcExecVerb(head[6]))?;
        if head[7] != PROOF_NONE {
            return Err(DcExecRequestError::Proof(head[7]));
        }
        let signal = i32::try_from(word(12)).map_err(|_| DcExecRequestError::Signal)?;
        let signal_belongs = match verb {
            DcExecVerb::Kill => is_allowed_signal(signal),
            DcExecVerb::Sweep => [0, nix::libc::SIGKILL].contains(&signal),
            _ => signal == 0,
        };
        if !signal_belongs {
            return Err(DcExecRequestError::Signal);
        }
        let name = std::str::from_utf8(name).map_err(|_| DcExecRequestError::Name)?;
        let name_belongs = match verb {
            DcExecVerb::Open => is_valid_file_name(name),
            DcExecVerb::Environ => name.parse::<u64>().is_ok(),
            DcExecVerb::Read | DcExecVerb::Hook => name.starts_with('/') && !name.contains('\0'),
            DcExecVerb::Devices => crate::devices::parse_device_request(name).is_some(),
            DcExecVerb::Login => crate::login::LoginLimits::parse(name).is_some(),
            DcExecVerb::Start => crate::StartOptions::parse(name).is_some(),
            DcExecVerb::Bound | DcExecVerb::Protect => crate::MemoryOrder::parse(name).is_some(),
            DcExecVerb::Sweep if signal != 0 => name.is_empty() || parse_attempt(name).is_some(),
            _ => name.is_empty(),
        };
        if !name_belongs {
            return Err(DcExecRequestError::Name);
        }
        let (mut job, mut digest) = ([0; 16], [0; 32]);
        job.copy_from_slice(&head[16..32]);
        digest.copy_from_slice(&head[32..64]);
        let first_lease_ms = word(68);
        if verb != DcExecVerb::Start && (first_lease_ms != 0 && verb != DcExecVerb::Hook || digest != [0; 32])
        {
            return Err(DcExecRequestError::ReservedNotZero);
        }
        Ok(Self { verb, uid: word(8), signal, job, digest, first_lease_ms, name: name.to_owned() })
    }

    /// The job's uuid as text: the name of its directory.
    #[must_use]
    pub fn job_uuid_text(&self) -> String {
        uuid_text(&self.job)
    }

    fn is_for_logins(&self) -> bool {
        matches!(self.verb, DcExecVerb::Login | DcExecVerb::Logout)
    }

    /// The name of the control group that the request concerns.
    pub(crate) fn cgroup_name(&self) -> String {
        match self.is_for_logins() {
            true => format!("dc-{}.{}{}", self.job_uuid_text(), self.uid, crate::login::LOGIN_CGROUP_SUFFIX),
            false => format!("dc-{}", self.job_uuid_text()),
        }
    }

    /// The user to whom that group must belong.
    pub(crate) fn cgroup_owner(&self) -> u32 {
        if self.is_for_logins() { 0 } else { self.uid }
    }
}

/// Parses `SUBTASK.ATTEMPT`.
#[must_use]
pub fn parse_attempt(name: &str) -> Option<(u32, u32)> {
    let (subtask, attempt) = name.split_once('.')?;
    Some((subtask.parse().ok()?, attempt.parse().ok()?))
}

pub(crate) fn uuid_text(uuid: &[u8; 16]) -> String {
    let mut text = String::with_capacity(36);
    for (at, byte) in uuid.iter().enumerate() {
        if matches!(at, 4 | 6 | 8 | 10) {
            text.push('-');
        }
        text.extend([byte >> 4, byte & 15].iter().filter_map(|half| char::from_digit(u32::from(*half), 16)));
    }
    text
}

/// Whether dc-exec may send this signal. Only those that dcd needs are allowed: terminate, kill, stop, continue.
fn is_allowed_signal(signal: i32) -> bool {
    use nix::libc::{SIGCONT, SIGKILL, SIGSTOP, SIGTERM};
    [SIGTERM, SIGKILL, SIGSTOP, SIGCONT].contains(&signal)
}

/// Whether a name has one to four components of letters, digits, dots, underscores and hyphens, none starting with a
/// dot or a hyphen.
pub(crate) fn is_valid_file_name(name: &str) -> bool {
    let is_part = |part: &str| {
        !part.is_empty()
            && !part.starts_with(['.', '-'])
            && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    name.len() <= FILE_NAME_BYTES_MAX
        && name.split('/').count() <= PATH_COMPONENTS_MAX
        && name.split('/').all(is_part)
}

#[cfg(test)]
#[path = "request_tests.rs"]
mod tests;
