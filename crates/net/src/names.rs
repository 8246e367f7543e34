//! Names, roles and cluster ids, which are listed with a fingerprint.

use data_encoding::HEXLOWER;
use std::fmt;
use thiserror::Error;

pub const NAME_BYTES_MAX: usize = 64;

/// The name of a node, a scheduler or an owner: 1 to 64 of `A-Z a-z 0-9 . _ -`, the first neither `.` nor `-`. So it
/// is safe in a path, a command's arguments and a terminal.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerName(String);

/// Text that is not a valid name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("not a name: it is 1 to 64 letters, digits, `.`, `_` or `-`, and begins with neither `.` nor `-`")]
pub struct InvalidPeerName;

impl PeerName {
    pub fn parse(text: &str) -> Result<Self, InvalidPeerName> {
        let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
        let first = text.bytes().next().ok_or(InvalidPeerName)?;
        if matches!(first, b'.' | b'-') || text.len() > NAME_BYTES_MAX || !text.bytes().all(plain) {
            return Err(InvalidPeerName);
        }
        Ok(Self(text.to_owned()))
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for PeerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for PeerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The role for which a key is trusted in the cluster. A key has one role; a process with two roles has two keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum PeerRole {
    Scheduler = 1,
    Node = 2,
    /// One user's commands, on any host.
    Client = 3,
    /// A host that may vouch for its users.
    Submit = 4,
}

impl PeerRole {
    pub const ALL: [Self; 4] = [Self::Scheduler, Self::Node, Self::Client, Self::Submit];

    /// The role's name, as written in the peers file and in messages.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Scheduler => "scheduler",
            Self::Node => "node",
            Self::Client => "client",
            Self::Submit => "submit",
        }
    }

    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.as_str() == text)
    }

    /// Parses a role's number on the wire, which is `self as u8`.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|role| *role as u8 == number)
    }
}

impl fmt::Display for PeerRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Identifies a cluster: 128 random bits, drawn when the scheduler is set up.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub [u8; 16]);

impl ClusterId {
    /// A new random id.
    ///
    /// # Errors
    /// When the kernel gives no random bytes.
    pub fn random() -> Result<Self, RandomSourceError> {
        random().map(Self)
    }

    /// Reads what [`fmt::Display`] writes: 32 hexadecimal digits in lower case.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok().map(Self)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER.encode_write(&self.0, f)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The kernel's random number generator failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("the system gives no random numbers (getrandom failed): no key or token can be made here")]
pub struct RandomSourceError;

/// Random bytes from the kernel.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], RandomSourceError> {
    let mut out = [0; N];
    getrandom::fill(&mut out).map_err(|_| RandomSourceError)?;
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_roles_and_clusters_have_one_spelling() {
        for good in ["a", "n-1.x_Y", "0", &"x".repeat(64)] {
            assert_eq!(PeerName::parse(good).unwrap().as_str(), good);
        }
        for bad in ["", ".a", "-a", "a b", "a/b", "a\n", "é", "a\u{202e}", &"x".repeat(65)] {
            assert_eq!(PeerName::parse(bad), Err(InvalidPeerName), "{bad:?}");
        }
        for role in PeerRole::ALL {
            assert_eq!(PeerRole::parse(role.as_str()), Some(role));
            assert_eq!(PeerRole::from_number(role as u8), Some(role));
        }
        assert_eq!(
            (PeerRole::parse("Node"), PeerRole::from_number(0), PeerRole::from_number(5)),
            (None, None, None)
        );
        let cluster = ClusterId([7; 16]);
        assert_eq!(ClusterId::parse(&cluster.to_string()), Some(cluster));
        for bad in ["", "+7070707070707070707070707070707", &"A".repeat(32), &"0".repeat(33)] {
            assert_eq!(ClusterId::parse(bad), None, "{bad:?}");
        }
    }
}
