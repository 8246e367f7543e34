//! The peers file: the members of a cluster. One line for each trusted key; a key that is not listed is not
//! trusted.
//!
//! ```text
//! cluster CLUSTER
//! ROLE NAME FINGERPRINT [not-after=TIME] [owner=NAME]
//! ```

use crate::fingerprint::KeyFingerprint;
use crate::guarded::{FileSecrecy, FileVersionStamp, GuardedFile, UntrustedFileError};
use crate::instant::UnixSeconds;
use crate::names::{ClusterId, PeerName, PeerRole};
use crate::text::{ColumnError, ParsedWord, TextParseError, for_each_line, parse_options, quoted};
use dc_sys::files::escaped;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use thiserror::Error;

/// The longest peers file that is read, in bytes: some 30,000 entries.
pub const PEERS_FILE_BYTES_MAX: u64 = 4 << 20;

/// A member of the cluster, identified by its key. Built from a line of the peers file, never from what the other side
/// claims.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TrustedPeer {
    pub fingerprint: KeyFingerprint,
    pub role: PeerRole,
    /// The peer's name, unique within the role.
    pub name: PeerName,
    /// When the key expires.
    pub not_after: Option<UnixSeconds>,
    /// The user that the key belongs to. A client's key acts for this user, whatever its name is, and a node with an
    /// owner runs only this user's jobs.
    pub owner: Option<PeerName>,
}

impl fmt::Display for TrustedPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.role, self.name, self.fingerprint)?;
        if let Some(at) = self.not_after {
            write!(f, " not-after={at}")?;
        }
        self.owner.as_ref().map_or(Ok(()), |owner| write!(f, " owner={owner}"))
    }
}

/// Why a key is not accepted.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum KeyRejection {
    #[error("the key {0} is not trusted here: no line of the peers file has it")]
    Unknown(KeyFingerprint),
    /// The key is listed with another role than expected.
    #[error("{name} has the key of a {role}, and a {} is wanted here", wanted(.expected))]
    Role {
        name: PeerName,
        role: PeerRole,
        /// The roles that would be accepted.
        expected: Vec<PeerRole>,
    },
    #[error("the key of {name} has expired at {at}: trust a new one, or change its line of the peers file")]
    Expired { name: PeerName, at: UnixSeconds },
    /// The key is this process's own: the other side shares it, or this side's messages were reflected.
    #[error("the other side has this side's own key {0}: each process needs one of its own")]
    OwnKey(KeyFingerprint),
    /// The other side has another key than expected.
    #[error("the other side has the key {found}, and {expected} was expected")]
    Pinned { found: KeyFingerprint, expected: KeyFingerprint },
    /// The key is not an Ed25519 key as encoded by RFC 8410.
    #[error("the other side's key is not of the kind used here (Ed25519)")]
    UnsupportedKeyType,
}

fn wanted(roles: &[PeerRole]) -> String {
    roles.iter().map(|role| role.as_str()).collect::<Vec<_>>().join(" or ")
}

/// Why a peers file cannot be used or changed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum PeersFileError {
    /// The file is not trustworthy, or cannot be read or written.
    #[error(transparent)]
    Guard(#[from] UntrustedFileError),
    #[error(transparent)]
    Text(#[from] TextParseError),
    #[error("there is no peers file {}: make one (dcsched init does)", escaped(.0))]
    Missing(PathBuf),
    /// Another line has the same key.
    #[error("the key {fingerprint} is trusted already, as {role} {name}: a key has one line")]
    KeyTaken { fingerprint: KeyFingerprint, role: PeerRole, name: PeerName },
    /// Another line has the same name.
    #[error(
        "{role} {name} is trusted already, with the key {fingerprint}: remove that first, or choose another name"
    )]
    NameTaken {
        role: PeerRole,
        name: PeerName,
        /// The key that has the name.
        fingerprint: KeyFingerprint,
    },
    /// No line matches what was to be removed.
    #[error("no line of {} has {what}", escaped(.path))]
    NotFound { path: PathBuf, what: String },
}

/// The contents of a peers file at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TrustedPeers {
    pub(crate) cluster: ClusterId,
    pub(crate) by_key: BTreeMap<KeyFingerprint, TrustedPeer>,
}

impl TrustedPeers {
    /// Creates an empty list of trusted keys for a cluster.
    #[must_use]
    pub fn new(cluster: ClusterId) -> Self {
        Self { cluster, by_key: BTreeMap::new() }
    }

    /// Parses a peers file; `path` is for the messages.
    ///
    /// # Errors
    /// The first malformed line.
    pub fn parse(path: &Path, bytes: &[u8]) -> Result<Self, TextParseError> {
        let mut peers: Option<Self> = None;
        // Sets, so that the cost of a line does not grow with their number.
        let mut names = BTreeSet::new();
        for_each_line(path, bytes, |_, words| {
            let Some(first) = words.first() else { return Ok(()) };
            match &mut peers {
                None => peers = Some(Self::new(parse_cluster_line(first, words)?)),
                Some(peers) => {
                    let peer = parse_peer_line(words)?;
                    let is_new = !peers.by_key.contains_key(&peer.fingerprint)
                        && names.insert((peer.role, peer.name.clone()));
                    if is_new {
                        peers.by_key.insert(peer.fingerprint, peer);
                        return Ok(());
                    }
                    let column = |i: usize| words.get(i).map_or(1, |word| word.column);
                    peers.add(peer).map_err(|error| match error {
                        error @ PeersFileError::NameTaken { .. } => (column(1), error.to_string()),
                        error => (column(2), error.to_string()),
                    })?;
                }
            }
            Ok(())
        })?;
        let empty = || TextParseError {
            path: path.to_owned(),
            line: 1,
            column: 1,
            what: "the line `cluster …` is missing: the file is empty".to_owned(),
        };
        peers.ok_or_else(empty)
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// All peers, by fingerprint.
    pub fn iter(&self) -> impl Iterator<Item = &TrustedPeer> {
        self.by_key.values()
    }

    /// The peer with this key, expired or not. To decide on access use [`TrustedPeers::check`].
    #[must_use]
    pub fn get(&self, fingerprint: KeyFingerprint) -> Option<&TrustedPeer> {
        self.by_key.get(&fingerprint)
    }

    /// The peer with this name in this role.
    #[must_use]
    pub fn find_by_name(&self, role: PeerRole, name: &PeerName) -> Option<&TrustedPeer> {
        self.iter().find(|peer| peer.role == role && peer.name == *name)
    }

    /// Decides whether a key is accepted: it must be listed, in one of the wanted roles, and not expired. No
    /// other code decides this.
    pub fn check_key(
        &self,
        fingerprint: KeyFingerprint,
        expected: &[PeerRole],
        now: UnixSeconds,
    ) -> Result<&TrustedPeer, KeyRejection> {
        let peer = self.by_key.get(&fingerprint).ok_or(KeyRejection::Unknown(fingerprint))?;
        if let Some(at) = peer.not_after.filter(|at| now >= *at) {
            return Err(KeyRejection::Expired { name: peer.name.clone(), at });
        }
        if !expected.contains(&peer.role) {
            let (name, expected) = (peer.name.clone(), expected.to_vec());
            return Err(KeyRejection::Role { name, role: peer.role, expected });
        }
        Ok(peer)
    }

    pub fn add(&mut self, peer: TrustedPeer) -> Result<(), PeersFileError> {
        if let Some(old) = self.get(peer.fingerprint) {
            let (role, name) = (old.role, old.name.clone());
            return Err(PeersFileError::KeyTaken { fingerprint: peer.fingerprint, role, name });
        }
        if let Some(old) = self.find_by_name(peer.role, &peer.name) {
            let fingerprint = old.fingerprint;
            return Err(PeersFileError::NameTaken { role: peer.role, name: peer.name, fingerprint });
        }
        self.by_key.insert(peer.fingerprint, peer);
        Ok(())
    }
}

fn parse_cluster_line(first: &ParsedWord<'_>, words: &[ParsedWord<'_>]) -> Result<ClusterId, ColumnError> {
    let wrong = || (first.column, "the first line must be `cluster` and 32 hexadecimal digits".to_owned());
    let [_, id] = words else { return Err(wrong()) };
    if first.text != "cluster" {
        return Err(wrong());
    }
    ClusterId::parse(id.text).ok_or((id.column, format!("{} is not 32 hexadecimal digits", quoted(id.text))))
}

pub(crate) fn parse_peer_line(words: &[ParsedWord<'_>]) -> Result<TrustedPeer, ColumnError> {
    let [role, name, key, rest @ ..] = words else {
        let column = words.last().map_or(1, |word| word.column + word.text.len());
        return Err((column, "a line is a role, a name and a fingerprint".to_owned()));
    };
    let [not_after, owner] = parse_options(rest, ["not-after", "owner"])?;
    let unknown = || format!("{} is not a role: scheduler, node, client or submit", quoted(role.text));
    let at = |word: ParsedWord<'_>| {
        let wrong = || format!("{} is not a time such as 2027-01-31T12:00:00Z", quoted(word.text));
        UnixSeconds::parse(word.text).ok_or_else(|| (word.column, wrong()))
    };
    let name_of = |word: ParsedWord<'_>| {
        PeerName::parse(word.text).map_err(|error| (word.column, format!("{} is {error}", quoted(word.text))))
    };
    Ok(TrustedPeer {
        role: PeerRole::parse(role.text).ok_or_else(|| (role.column, unknown()))?,
        name: name_of(*name)?,
        fingerprint: KeyFingerprint::parse(key.text)
            .map_err(|error| (key.column, format!("{} is {error}", quoted(key.text))))?,
        not_after: not_after.map(at).transpose()?,
        owner: owner.map(name_of).transpose()?,
    })
}

/// The peers file of a cluster. Changes are made under its lock and replace the whole file; comments are
/// kept.
#[derive(Debug)]
pub struct PeersFile {
    file: GuardedFile,
    stamp: Option<FileVersionStamp>,
    peers: Arc<TrustedPeers>,
}

impl PeersFile {
    /// Creates the peers file of a new cluster, without trusted keys. Mode 0644: it contains no secret.
    ///
    /// # Errors
    /// When the file exists already, or cannot be created.
    pub fn create(path: &Path, cluster: ClusterId) -> Result<Self, PeersFileError> {
        let file = GuardedFile::open_parent(path)?;
        file.create(0o644, format!("cluster {cluster}\n").as_bytes())?;
        Self::open(path)
    }

    /// Opens an existing peers file.
    ///
    /// # Errors
    /// When it is missing or not trustworthy, or a line is malformed.
    pub fn open(path: &Path) -> Result<Self, PeersFileError> {
        let file = GuardedFile::open_parent(path)?;
        // Taken before reading, so that a change in between causes another reload and is never missed.
        let stamp = file.version_stamp()?;
        let (_, peers) = read_peers_file(&file)?;
        Ok(Self { file, stamp, peers: Arc::new(peers) })
    }

    /// The trusted peers as last read from the file; cheap to clone, for sessions to hold.
    #[must_use]
    pub fn peers(&self) -> Arc<TrustedPeers> {
        Arc::clone(&self.peers)
    }

    /// Reads the file again if it was replaced, and returns whether its contents have changed. If so, recheck the open
    /// sessions (`LinkSession::recheck`). After an error the old contents stay in force.
    pub fn reload_if_changed(&mut self) -> Result<bool, PeersFileError> {
        let stamp = self.file.version_stamp()?;
        if stamp.is_some() && stamp == self.stamp {
            return Ok(false);
        }
        let (_, peers) = read_peers_file(&self.file)?;
        self.stamp = stamp;
        let changed = peers != *self.peers;
        self.peers = Arc::new(peers);
        Ok(changed)
    }

    /// Adds a peer's line to the peers file, durably.
    ///
    /// # Errors
    /// When its key or name is taken, or the file cannot be read or replaced.
    pub fn try_add(&mut self, peer: TrustedPeer) -> Result<(), PeersFileError> {
        self.edit(|text, peers, _| {
            let line = format!("{peer}\n");
            peers.add(peer)?;
            text.push_str(&line);
            Ok(())
        })
    }

    /// Removes a key's line from the peers file, durably, and returns its peer.
    ///
    /// # Errors
    /// When there is no such line, or the file cannot be read or replaced.
    pub fn try_remove(&mut self, fingerprint: KeyFingerprint) -> Result<TrustedPeer, PeersFileError> {
        self.edit(|text, peers, path| {
            let missing =
                || PeersFileError::NotFound { path: path.to_owned(), what: format!("the key {fingerprint}") };
            let peer = peers.by_key.remove(&fingerprint).ok_or_else(missing)?;
            let key = fingerprint.to_string();
            let has = |line: &str| {
                crate::text::split_words(line.trim_end_matches('\n'))
                    .get(2)
                    .is_some_and(|word| word.text == key)
            };
            *text = text.split_inclusive('\n').filter(|line| !has(line)).collect();
            Ok(peer)
        })
    }

    fn edit<T>(
        &mut self,
        change: impl FnOnce(&mut String, &mut TrustedPeers, &Path) -> Result<T, PeersFileError>,
    ) -> Result<T, PeersFileError> {
        let _lock = self.file.lock()?;
        // Another process may have changed the file since it was last read.
        let (mut text, mut peers) = read_peers_file(&self.file)?;
        let out = change(&mut text, &mut peers, &self.file.path())?;
        if text.len() as u64 > PEERS_FILE_BYTES_MAX {
            let reason = dc_sys::files::FileErrorCause::TooLarge {
                bytes: text.len() as u64,
                bytes_max: PEERS_FILE_BYTES_MAX,
            };
            let (op, path) = (dc_sys::files::FileOp::Write, self.file.path());
            return Err(UntrustedFileError::File(dc_sys::files::FileError { op, path, reason }).into());
        }
        // The new text must parse to exactly the intended peers.
        if TrustedPeers::parse(&self.file.path(), text.as_bytes())? != peers {
            let what = format!(
                "the change in a form that can be edited: edit {} by hand",
                escaped(&self.file.path())
            );
            return Err(PeersFileError::NotFound { path: self.file.path(), what });
        }
        self.file.replace(0o644, text.as_bytes())?;
        self.stamp = self.file.version_stamp()?;
        self.peers = Arc::new(peers);
        Ok(out)
    }
}

fn read_peers_file(file: &GuardedFile) -> Result<(String, TrustedPeers), PeersFileError> {
    let path = file.path();
    let bytes = file
        .read(FileSecrecy::Public, PEERS_FILE_BYTES_MAX)?
        .ok_or_else(|| PeersFileError::Missing(path.clone()))?;
    let peers = TrustedPeers::parse(&path, &bytes)?;
    // The parser has accepted it, so it is valid text.
    Ok((String::from_utf8_lossy(&bytes).into_owned(), peers))
}

#[cfg(test)]
#[path = "peers_tests.rs"]
mod tests;
