//! The messages with which a private cluster's nodes start. Each is one line of text, because it passes through srun,
//! ssh or a batch script.

use data_encoding::HEXLOWER;
use dc_model::codec::{ByteFormat, ByteLayout};
use std::ffi::OsStr;
use std::fmt;
use std::io::{BufRead, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// The prefix of a boot message's line. Its number changes with the message's layout; both sides are normally of one
/// installation.
const HEAD: &str = "dc-boot 1 ";
const LINE_BYTES_MAX: u64 = 64 << 20;

/// The drain reason that an ephemeral node gives to the scheduler after SIGTERM.
pub const SIGTERM_DRAIN_REASON: &str = "it has received SIGTERM";

/// Everything that a node needs to join its scheduler, including secret keys.
#[derive(Clone, PartialEq, Eq)]
pub struct NodeBootMessage {
    /// Names and addresses of the scheduler's host, to be tried in this order.
    pub hosts: Vec<String>,
    pub port: u16,
    /// The content of the node's peers file.
    pub peers: String,
    /// One for each node that gets this message.
    pub identities: Vec<NodeBootIdentity>,
    /// Lines of dc.toml about checkpoints.
    pub toml: String,
    pub origin: NodeLaunchOrigin,
}

#[derive(Clone, PartialEq, Eq)]
pub struct NodeBootIdentity {
    /// The host's name, as the launcher (srun, ssh or PBS) knows it.
    pub host: String,
    /// The node's name in the cluster.
    pub name: String,
    /// The contents of the node's key file.
    pub key: String,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NodeLaunchOrigin {
    /// A task of srun.
    Slurm {
        /// The job's memory in MiB, for a node or else for a CPU; 0: not given.
        node_mib: u64,
        cpu_mib: u64,
        /// The node of the batch script, if its loss is to requeue the job.
        batch_host: Option<String>,
        /// Whether the node is lent to a permanent scheduler, as a node on demand.
        is_lent: bool,
        /// [`digest_of_variable`] of the environment that srun was given.
        variable_digests: Vec<u64>,
    },
    /// A command of ssh or PBS.
    Host {
        /// The most cores to use.
        cores: u32,
        /// Number and name of the user on the scheduler's host.
        user: (u32, String),
        /// Directories and programs that the job needs.
        required_paths: Vec<PathBuf>,
    },
}

#[derive(Debug, thiserror::Error)]
pub enum NodeBootError {
    #[error("cannot read the scheduler's message: {0}")]
    Read(#[from] std::io::Error),
    #[error("no message of the scheduler has come: the agent must pass on its standard input")]
    Missing,
    #[error("the scheduler's message cannot be read: install the same version of dc on all hosts")]
    Malformed,
}

struct BootMessageFormat;
impl ByteFormat for BootMessageFormat {}

dc_model::layouts! { BootMessageFormat;
    struct NodeBootIdentity { host, name, key }
    enum NodeLaunchOrigin: u8, "origin" {
        1 => Slurm { node_mib, cpu_mib, batch_host, is_lent, variable_digests },
        2 => Host { cores, user, required_paths },
    }
    struct NodeBootMessage { hosts, port, peers, identities, toml, origin }
}

impl NodeBootMessage {
    #[must_use]
    pub fn to_line(&self) -> String {
        format!("{HEAD}{}\n", HEXLOWER.encode(&<BootMessageFormat as ByteLayout<Self>>::to_bytes(self)))
    }

    /// Reads a boot message from one line of `input`, and consumes nothing after that line.
    pub fn read(input: &mut impl BufRead) -> Result<Self, NodeBootError> {
        let mut line = Vec::new();
        if input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
            return Err(NodeBootError::Missing);
        }
        let digits = line.strip_prefix(HEAD.as_bytes()).ok_or(NodeBootError::Malformed)?;
        let bytes = HEXLOWER.decode(digits.trim_ascii_end()).map_err(|_| NodeBootError::Malformed)?;
        <BootMessageFormat as ByteLayout<Self>>::from_bytes(&bytes).map_err(|_| NodeBootError::Malformed)
    }
}

/// Hashes an environment variable's name and value into 64 bits.
#[must_use]
pub fn digest_of_variable(name: &OsStr, value: &OsStr) -> u64 {
    let digest = crate::fingerprint::sha256(&[name.as_bytes(), b"=", value.as_bytes()]);
    digest.iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// An error or warning that an ephemeral node prints as a line on its standard error, among the output of shells and
/// launchers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeBootReport {
    /// True if the node cannot run; otherwise this is a warning.
    pub is_fatal: bool,
    /// Slurm's name of the node; empty elsewhere.
    pub host: String,
    pub text: String,
}

impl NodeBootReport {
    const LINE_PREFIX: &str = "dc-node ";

    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        let (kind, rest) = line.split_once(Self::LINE_PREFIX)?.1.split_once(" host=")?;
        let (host, text) = rest.split_once(": ")?;
        let is_fatal = [("fails", true), ("warns", false)].into_iter().find(|(word, _)| *word == kind)?.1;
        Some(Self { is_fatal, host: host.to_owned(), text: text.trim_end().to_owned() })
    }
}

impl fmt::Display for NodeBootReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_fatal { "fails" } else { "warns" };
        write!(f, "{}{kind} host={}: {}", Self::LINE_PREFIX, self.host, self.text.replace('\n', "; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_message_round_trips_and_truncation_is_rejected() {
        let identity = NodeBootIdentity { host: "ada@n1".into(), name: "n1".into(), key: "k\n".into() };
        let origin = NodeLaunchOrigin::Host {
            cores: 4,
            user: (7, "ada".into()),
            required_paths: vec!["/a b\n".into()],
        };
        let (peers, toml) = ("p\n".into(), String::new());
        let boot = NodeBootMessage {
            hosts: vec!["h".into()],
            port: 9,
            peers,
            identities: vec![identity],
            toml,
            origin,
        };
        let line = boot.to_line();
        let text = format!("{line}rest");
        let mut input = text.as_bytes();
        assert!(NodeBootMessage::read(&mut input).unwrap() == boot && input == b"rest");
        for end in 0..line.len() - 2 {
            assert!(NodeBootMessage::read(&mut &line.as_bytes()[..end]).is_err(), "{end}");
        }
        assert!(NodeBootMessage::read(&mut line.replace("boot 1", "boot 2").as_bytes()).is_err());
    }

    #[test]
    fn boot_report_is_found_after_shell_prompt() {
        let report = NodeBootReport { is_fatal: true, host: String::new(), text: "a: b".into() };
        assert_eq!(NodeBootReport::parse(&format!("Welcome{report}\r")), Some(report));
        assert_eq!(NodeBootReport::parse("srun: error: dc-node x host=a: b"), None);
    }
}
