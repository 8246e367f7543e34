//! Errors of requests to a scheduler. Each message is one line, and says what to do about it.

use dc_config::{ConfigError, InvalidEndpoint};
use dc_model::codec::DecodeError;
use dc_model::exit;
use dc_model::syntax::size;
use dc_net::{FrameSendError, KeyFileError, LinkError, LocalSocketError, PeersFileError, UntrustedFileError};
use dc_sys::files::escaped;
use nix::errno::Errno;
use std::io;
use thiserror::Error;

/// Why a request to the scheduler got no answer, or was refused.
#[derive(Debug, Error)]
pub enum ClusterError {
    /// An invalid scheduler address.
    #[error("{what} {}: {why}", given.escape_debug())]
    Address {
        what: &'static str,
        given: String,
        /// Why the address is invalid.
        why: InvalidEndpoint,
    },
    /// `DC_ALLOCATION` is not a job number.
    #[error("DC_ALLOCATION={}: not a batch job's number; unset it to use the whole cluster", given.escape_debug())]
    Allocation { given: String },
    #[error("{}{}", .0, config_remedy(.0))]
    Config(#[from] ConfigError),
    #[error("{source}{}", enrolment_hint(is_key_missing(.source)))]
    Key {
        #[from]
        source: KeyFileError,
    },
    #[error("{source}{}", enrolment_hint(is_peers_file_missing(.source)))]
    Peers {
        #[from]
        source: PeersFileError,
    },
    /// This user's key cannot be created or enrolled.
    #[error("this user has no key, which nodes on other hosts require: {0}")]
    Enrol(String),
    /// The Unix socket of a scheduler on this host cannot be used.
    #[error("the scheduler: {}", describe_socket_error(.0))]
    Local(#[from] LocalSocketError),
    /// The scheduler's host is unknown or unreachable.
    #[error("the scheduler at {place}: {source}; {}", dial_remedy(.source))]
    Dial { place: String, source: io::Error },
    /// The connection to the scheduler failed.
    #[error("the scheduler at {place}: {source}{}", link_remedy(.source))]
    Link { place: String, source: LinkError },
    /// The other side closed a new connection without a word.
    #[error("the scheduler at {place} closed the connection at once: {}", refusal_causes(*.is_local))]
    TurnedAway { place: String, is_local: bool },
    /// The scheduler ended the connection on purpose.
    #[error("the scheduler at {place} ended the connection: {text}")]
    Ended { place: String, text: String },
    /// The scheduler did not answer in time.
    #[error(
        "the scheduler at {place} does not answer: it is overloaded or stopped; try again, or see its log"
    )]
    NoAnswer { place: String },
    /// None of several schedulers answered as the leader. `why` is the most informative failure.
    #[error("no scheduler leads, after {} s: {why}; dcsched failover status on a head shows more", dc_leader::LEADER_SEARCH_TIMEOUT.as_secs())]
    NoLeader { why: String },
    /// The scheduler on this host is not the leader (`here` is the message about that), and this client cannot use TLS
    /// to reach the other schedulers.
    #[error("{here}; other hosts cannot be asked: {source}")]
    LeadsElsewhere { here: String, source: Box<ClusterError> },
    /// A request was sent but not answered, and is not safe to repeat.
    #[error("{0}; the outcome is unknown: check whether the request took effect before repeating it")]
    OutcomeUnknown(Box<ClusterError>),
    /// A message could not be sent.
    #[error("a node's key may not ask for this: run the command on a host where this user has a key")]
    NotWithNodeKey,
    #[error("cannot send the request to the scheduler at {place}: {source}")]
    Send { place: String, source: FrameSendError },
    /// A request contains a value that no scheduler accepts.
    #[error(
        "not sent to the scheduler at {place}: the request {source}; give shorter names and texts, or fewer of them"
    )]
    Unsendable {
        place: String,
        /// Why the request is invalid.
        source: DecodeError,
    },
    /// An invalid message from the scheduler.
    #[error(
        "the scheduler at {place} sent a message that {source}: check that both sides run the same release"
    )]
    InvalidMessage {
        place: String,
        /// Why the message could not be decoded.
        source: DecodeError,
    },
    /// The scheduler refused the request.
    #[error("{text}")]
    Refused { exit_status: u8, text: String },
    /// The hosts of `--hostfile` cannot be used.
    #[error("{0}")]
    Hosts(String),
    /// A job record that is too large for any scheduler.
    #[error(
        "the job's subtasks, arguments and environment take {}, and no scheduler takes more than {}: submit the list in \
         parts, or have the kernel read long arguments from a file by its DC_SUBTASK",
        size::format_size(*bytes as u64), size::format_size(*max as u64)
    )]
    JobTooLarge { bytes: usize, max: usize },
    /// The scheduler's records of the job contradict each other.
    #[error("the scheduler at {place} sent an inconsistent job history, at decision {seq}")]
    InconsistentHistory { place: String, seq: u64 },
    /// A signal arrived before the job was sent.
    #[error("signal {0}: the job was not submitted")]
    Signal(u8),
    #[error(
        "signal {0}: the scheduler has not answered, but may have taken the job: look for it with dcqueue"
    )]
    SignalAfterSending(u8),
    #[error("cannot {what}: {source}")]
    System { what: &'static str, source: io::Error },
}

fn config_remedy(error: &ConfigError) -> &'static str {
    match error {
        ConfigError::Read { .. } => "; it should be a readable dc.toml: check DC_CONFIG and the file's mode",
        _ => "",
    }
}

fn is_personal_socket(path: &std::path::Path) -> bool {
    let queue = crate::personal_queue::PersonalQueue::of_user(&dc_config::UserDirs::from_environment());
    matches!(queue, Some(queue) if queue.socket() == path)
}

fn describe_socket_error(error: &LocalSocketError) -> String {
    match error {
        LocalSocketError::NotListening(path) if is_personal_socket(path) => {
            "your queue is stopped: dcctl personal start starts it".to_owned()
        }
        LocalSocketError::NotListening(path) => format!(
            "nobody listens at {}: start dcsched, or name another with --sched or DC_SCHED",
            escaped(path)
        ),
        LocalSocketError::Os { path, errno: Errno::EACCES } => format!(
            "you may not open {}: it is another user's own scheduler, or a directory above it is closed to you",
            escaped(path)
        ),
        LocalSocketError::Os { errno: Errno::EAGAIN, .. } => format!("{error}: it is overloaded; try again"),
        LocalSocketError::User { path, uid, .. } => format!(
            "{} belongs to a process of user {uid}, who is neither you, root nor dc: name another with --sched",
            escaped(path)
        ),
        _ => error.to_string(),
    }
}

fn dial_remedy(error: &io::Error) -> &'static str {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    match error.kind() {
        ConnectionRefused => "start dcsched there, or check the port against its listen in dc.toml",
        TimedOut | HostUnreachable | NetworkUnreachable => "the host is down, or a firewall is in the way",
        _ => "check the address in --sched, DC_SCHED or dc.toml",
    }
}

fn link_remedy(error: &LinkError) -> &'static str {
    match error {
        LinkError::Lost { .. } | LinkError::Io(_) => {
            "; it has ended or restarted, or the network has failed (dcctl ping tries it)"
        }
        LinkError::Tls(_) | LinkError::Hello => "; check that the address is dcsched's",
        _ => "",
    }
}

/// Why a scheduler closes a connection before its greeting. It does not talk to those whom it refuses.
fn refusal_causes(is_local: bool) -> &'static str {
    /// Also the uid of every user who is unknown in a user namespace.
    const NOBODY: u32 = 65_534;
    match is_local {
        true if nix::unistd::geteuid().as_raw() == NOBODY => {
            "it refuses the user nobody (uid 65534); use an account of your own"
        }
        true => "it refuses this user, has too many connections, or is ending; its log says which",
        false => "it has too many connections, is ending, or is not dcsched; check the address, and its log",
    }
}

/// Whether the key file is missing, perhaps with its directory.
fn is_key_missing(error: &KeyFileError) -> bool {
    match error {
        KeyFileError::Missing(_) => true,
        KeyFileError::Guard(UntrustedFileError::File(file)) => file.is_not_found(),
        _ => false,
    }
}

fn is_peers_file_missing(error: &PeersFileError) -> bool {
    match error {
        PeersFileError::Missing(_) => true,
        PeersFileError::Guard(UntrustedFileError::File(file)) => file.is_not_found(),
        _ => false,
    }
}

fn enrolment_hint(is_missing: bool) -> &'static str {
    if is_missing {
        "; this user has no key for a scheduler's port: a host without the scheduler needs a token (dcsched token --role client, then dcd join --client), or the service \
         that vouches for its users (dcsched vouch)"
    } else {
        ""
    }
}

impl ClusterError {
    /// Whether no process listens at the scheduler's socket.
    #[must_use]
    pub fn is_scheduler_absent(&self) -> bool {
        matches!(self, Self::Local(LocalSocketError::NotListening(_)))
    }

    /// Whether the scheduler accepted the connection but did not answer in time.
    #[must_use]
    pub fn is_timeout(&self) -> bool {
        match self {
            Self::Link { source, .. } => {
                matches!(source, LinkError::HandshakeTimeout | LinkError::Idle(_) | LinkError::Stalled(_))
            }
            Self::OutcomeUnknown(error) => error.is_timeout(),
            other => matches!(other, Self::NoAnswer { .. }),
        }
    }

    /// Whether this client lacks its key or its peers file.
    pub(super) fn is_missing_credentials(&self) -> bool {
        match self {
            Self::Key { source } => is_key_missing(source),
            Self::Peers { source } => is_peers_file_missing(source),
            _ => false,
        }
    }

    #[must_use]
    pub fn exit_status(&self) -> u8 {
        match self {
            Self::Refused { exit_status, .. } => *exit_status,
            Self::Signal(signal) | Self::SignalAfterSending(signal) => {
                exit::SIGNAL_BASE.saturating_add(*signal)
            }
            _ => exit::DC_ERROR,
        }
    }

    /// Whether the error may be temporary, so that another try a moment later may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Local(error) => error.is_transient(),
            Self::Link { source, .. } => source.is_transient(),
            Self::LeadsElsewhere { source, .. } => source.is_transient(),
            Self::Dial { .. }
            | Self::Send { source: FrameSendError::NotUp, .. }
            | Self::TurnedAway { .. }
            | Self::Ended { .. }
            | Self::NoAnswer { .. }
            | Self::NoLeader { .. }
            | Self::OutcomeUnknown(_) => true,
            _ => false,
        }
    }
}
