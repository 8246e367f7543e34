//! The scheduler's file of join tokens. It stores only a hash of each token, and whether the token was used.
//!
//! ```text
//! cluster CLUSTER
//! ID ROLE OWNER EXPIRES [not-after=TIME] [taken=FINGERPRINT] [joined=FINGERPRINT]
//! ```

use super::{JoinGrant, JoinRefusal, JoinRequest, JoinToken, JoinTokenId};
use crate::base32::{self, BASE32};
use crate::fingerprint::KeyFingerprint;
use crate::guarded::{FileSecrecy, GuardedFile, UntrustedFileError};
use crate::instant::UnixSeconds;
use crate::names::{ClusterId, PeerName, PeerRole, RandomSourceError};
use crate::peers::{PeersFile, PeersFileError, TrustedPeer};
use crate::text::{ColumnError, ParsedWord, TextParseError, for_each_line, parse_options, quoted};
use std::fmt::{self, Write as _};
use std::path::Path;
use thiserror::Error;

const TOKENS_FILE_BYTES_MAX: u64 = 4 << 20;

/// How long expired join tokens are remembered, in seconds.
const EXPIRED_RETENTION_S: u64 = 24 * 3600;

/// Limit on the number of join tokens in the scheduler's tokens file.
pub const TOKENS_MAX: usize = 10_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JoinTokenState {
    Fresh,
    /// This key has used the token, but its line in the peers file may still be missing: this key may ask
    /// again.
    Taken(KeyFingerprint),
    /// This key has used the token, and its line was written.
    Joined(KeyFingerprint),
}

/// What the scheduler stores about a join token: its hash, what it grants, and whether it was used.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JoinTokenRecord {
    pub id: JoinTokenId,
    pub role: PeerRole,
    /// The user whose jobs alone the joiner may run; `None`: all users.
    pub owner: Option<PeerName>,
    pub expires: UnixSeconds,
    /// When the joiner's key will expire.
    pub not_after: Option<UnixSeconds>,
    pub state: JoinTokenState,
}

impl fmt::Display for JoinTokenRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = BASE32.encode(&self.id.0);
        let owner = self.owner.as_ref().map_or("-", PeerName::as_str);
        write!(f, "{id} {} {owner} {}", self.role, self.expires)?;
        if let Some(at) = self.not_after {
            write!(f, " not-after={at}")?;
        }
        match self.state {
            JoinTokenState::Fresh => Ok(()),
            JoinTokenState::Taken(key) => write!(f, " taken={key}"),
            JoinTokenState::Joined(key) => write!(f, " joined={key}"),
        }
    }
}

/// Why the scheduler's file of join tokens cannot be used or changed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum TokensFileError {
    /// The file is not trustworthy, or cannot be read or written.
    #[error(transparent)]
    Guard(#[from] UntrustedFileError),
    #[error(transparent)]
    Text(#[from] TextParseError),
    /// The file belongs to another cluster than the peers file.
    #[error("the join tokens are of cluster {found}, and the peers file is of {expected}")]
    Cluster { found: ClusterId, expected: ClusterId },
    #[error("there are {TOKENS_MAX} join tokens already: wait until some have expired")]
    TooMany,
    /// Tokens cannot give this role.
    #[error("no token is made for the role {0}: trust its key by hand")]
    Role(PeerRole),
    #[error(transparent)]
    Random(#[from] RandomSourceError),
}

/// Why a joiner was refused, for the scheduler's log.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum JoinError {
    /// The reason that is sent to the joiner.
    #[error("a join was refused: {0}")]
    Refused(JoinRefusal),
    #[error(transparent)]
    Tokens(#[from] TokensFileError),
    #[error(transparent)]
    Peers(#[from] PeersFileError),
}

impl JoinError {
    /// Returns the reason to send to the joiner.
    #[must_use]
    pub fn to_refusal(&self) -> JoinRefusal {
        match self {
            Self::Refused(code) => *code,
            Self::Peers(PeersFileError::NameTaken { .. }) => JoinRefusal::NameTaken,
            Self::Peers(PeersFileError::KeyTaken { .. }) => JoinRefusal::KeyTaken,
            Self::Tokens(_) | Self::Peers(_) => JoinRefusal::NotRecorded,
        }
    }
}

/// The scheduler's file of join tokens. Every change is on disk before it is reported.
#[derive(Debug)]
pub struct TokensFile {
    file: GuardedFile,
    cluster: ClusterId,
}

impl TokensFile {
    /// Opens the file; a missing one counts as empty, and is created with the first token. Completes a join
    /// that a crash interrupted: a taken token whose key has its line in `peers` becomes joined.
    ///
    /// # Errors
    /// Fails if the file is not trustworthy, has a malformed line, or belongs to another cluster.
    pub fn open(path: &Path, peers: &PeersFile) -> Result<Self, TokensFileError> {
        let this = Self { file: GuardedFile::open_parent(path)?, cluster: peers.peers().cluster() };
        let lock = this.file.lock()?;
        let mut tokens = this.load()?;
        let mut changed = false;
        for token in &mut tokens {
            if let JoinTokenState::Taken(key) = token.state
                && peers.peers().get(key).is_some()
            {
                token.state = JoinTokenState::Joined(key);
                changed = true;
            }
        }
        if changed {
            this.store(&tokens)?;
        }
        drop(lock);
        Ok(this)
    }

    /// Reads the records of all join tokens that are still remembered.
    pub fn list(&self) -> Result<Vec<JoinTokenRecord>, TokensFileError> {
        self.load()
    }

    /// Makes a token that lets one key join as `role` before `expires`, and records its hash. `scheduler` is
    /// the key that the joiner must find. Only nodes and clients can join by token: schedulers and submit
    /// hosts must be trusted by hand.
    ///
    /// # Errors
    /// Fails for other roles, if there are too many tokens, or if the token cannot be recorded.
    pub fn issue_token(
        &self,
        scheduler: KeyFingerprint,
        role: PeerRole,
        owner: Option<PeerName>,
        expires: UnixSeconds,
        not_after: Option<UnixSeconds>,
        now: UnixSeconds,
    ) -> Result<JoinToken, TokensFileError> {
        if !matches!(role, PeerRole::Node | PeerRole::Client) {
            return Err(TokensFileError::Role(role));
        }
        let _lock = self.file.lock()?;
        let mut tokens = self.load()?;
        tokens.retain(|token| token.expires.plus_seconds(EXPIRED_RETENTION_S) > now);
        if tokens.len() >= TOKENS_MAX {
            return Err(TokensFileError::TooMany);
        }
        let token = JoinToken::generate(self.cluster, scheduler)?;
        tokens.push(JoinTokenRecord {
            id: token.id(),
            role,
            owner,
            expires,
            not_after,
            state: JoinTokenState::Fresh,
        });
        self.store(&tokens)?;
        Ok(token)
    }

    /// Verifies a request, and makes the joiner a peer. Checks in this order: cluster, token known, signature
    /// for this very connection, used, expired, name and key free. Then it marks the token as taken on disk,
    /// writes the peer's line, and marks the token as joined. After a crash between these steps only the same
    /// key can ask again.
    pub fn try_join(
        &self,
        request: &JoinRequest,
        peers: &mut PeersFile,
        now: UnixSeconds,
    ) -> Result<JoinGrant, JoinError> {
        let refuse = |code| Err(JoinError::Refused(code));
        if request.cluster != self.cluster {
            return refuse(JoinRefusal::WrongCluster);
        }
        let _lock = self.file.lock().map_err(TokensFileError::from)?;
        let mut tokens = self.load()?;
        let id = request.token_id();
        // All tokens are compared, so that the time does not reveal which one matches.
        let mut at = None;
        for (i, token) in tokens.iter().enumerate() {
            if token.id.eq_constant_time(&id) {
                at = Some(i);
            }
        }
        let has_valid_signature = request.has_valid_signature();
        let key = request.fingerprint();
        // Another process may have changed the peers file.
        peers.reload_if_changed()?;
        let Some(token) = at.filter(|_| has_valid_signature).and_then(|at| tokens.get_mut(at)) else {
            // The key may have been trusted by hand a moment ago.
            let is_peer = peers.peers().get(key).is_some();
            return refuse(if is_peer { JoinRefusal::KeyTaken } else { JoinRefusal::NotAccepted });
        };
        match token.state {
            JoinTokenState::Fresh => {}
            JoinTokenState::Taken(by) if by == key => {}
            JoinTokenState::Taken(_) | JoinTokenState::Joined(_) => return refuse(JoinRefusal::Used),
        }
        if now >= token.expires {
            return refuse(JoinRefusal::Expired);
        }
        let peer = TrustedPeer {
            fingerprint: key,
            role: token.role,
            name: request.name.clone(),
            not_after: token.not_after,
            owner: token.owner.clone(),
        };
        (*peers.peers()).clone().add(peer.clone())?;

        let joined = JoinGrant { role: peer.role, name: peer.name.clone() };
        token.state = JoinTokenState::Taken(key);
        self.store(&tokens)?;
        peers.try_add(peer)?;
        if let Some(token) = at.and_then(|at| tokens.get_mut(at)) {
            token.state = JoinTokenState::Joined(key);
        }
        self.store(&tokens)?;
        Ok(joined)
    }

    fn load(&self) -> Result<Vec<JoinTokenRecord>, TokensFileError> {
        let Some(bytes) = self.file.read(FileSecrecy::Secret, TOKENS_FILE_BYTES_MAX)? else {
            return Ok(Vec::new());
        };
        let (cluster, tokens) = parse(&self.file.path(), &bytes)?;
        if cluster != self.cluster {
            return Err(TokensFileError::Cluster { found: cluster, expected: self.cluster });
        }
        Ok(tokens)
    }

    fn store(&self, tokens: &[JoinTokenRecord]) -> Result<(), TokensFileError> {
        let mut text = format!("cluster {}\n", self.cluster);
        for token in tokens {
            let _ = writeln!(text, "{token}");
        }
        Ok(self.file.replace(0o600, text.as_bytes())?)
    }
}

pub(crate) fn parse(path: &Path, bytes: &[u8]) -> Result<(ClusterId, Vec<JoinTokenRecord>), TextParseError> {
    let (mut cluster, mut tokens) = (None, Vec::<JoinTokenRecord>::new());
    for_each_line(path, bytes, |_, words| {
        match words {
            [] => {}
            [head, id] if cluster.is_none() && head.text == "cluster" => {
                let wrong = || (id.column, format!("{} is not 32 hexadecimal digits", quoted(id.text)));
                cluster = Some(ClusterId::parse(id.text).ok_or_else(wrong)?);
            }
            [first, ..] if cluster.is_none() => {
                return Err((
                    first.column,
                    "the first line must be `cluster` and 32 hexadecimal digits".to_owned(),
                ));
            }
            words => {
                let token = parse_token_line(words)?;
                if tokens.iter().any(|other| other.id == token.id) {
                    return Err((words[0].column, "this token has a line already".to_owned()));
                }
                if tokens.len() >= TOKENS_MAX {
                    return Err((1, format!("there are more than {TOKENS_MAX} tokens")));
                }
                tokens.push(token);
            }
        }
        Ok(())
    })?;
    let missing = || TextParseError {
        path: path.to_owned(),
        line: 1,
        column: 1,
        what: "the line `cluster …` is missing: the file is empty".to_owned(),
    };
    Ok((cluster.ok_or_else(missing)?, tokens))
}

fn parse_token_line(words: &[ParsedWord<'_>]) -> Result<JoinTokenRecord, ColumnError> {
    let [id, role, owner, expires, rest @ ..] = words else {
        let column = words.last().map_or(1, |word| word.column + word.text.len());
        return Err((column, "a line is a token's hash, a role, an owner and a time".to_owned()));
    };
    let [not_after, taken, joined] = parse_options(rest, ["not-after", "taken", "joined"])?;
    let at = |word: ParsedWord<'_>| {
        let wrong = || format!("{} is not a time such as 2027-01-31T12:00:00Z", quoted(word.text));
        UnixSeconds::parse(word.text).ok_or_else(|| (word.column, wrong()))
    };
    let key = |word: ParsedWord<'_>| {
        KeyFingerprint::parse(word.text)
            .map_err(|error| (word.column, format!("{} is {error}", quoted(word.text))))
    };
    let state = match (taken, joined) {
        (None, None) => JoinTokenState::Fresh,
        (Some(taken), None) => JoinTokenState::Taken(key(taken)?),
        (None, Some(joined)) => JoinTokenState::Joined(key(joined)?),
        (Some(_), Some(joined)) => {
            return Err((joined.column, "a token is taken or joined, not both".to_owned()));
        }
    };
    let bad_id = || (id.column, format!("{} is not a token's hash", quoted(id.text)));
    let bad_role = || (role.column, format!("{} is not a role that joins by a token", quoted(role.text)));
    let bad_owner = |error| (owner.column, format!("{} is {error}", quoted(owner.text)));
    Ok(JoinTokenRecord {
        id: base32::decode(id.text.as_bytes()).map(JoinTokenId).ok_or_else(bad_id)?,
        role: PeerRole::parse(role.text)
            .filter(|role| matches!(role, PeerRole::Node | PeerRole::Client))
            .ok_or_else(bad_role)?,
        owner: if owner.text == "-" { None } else { Some(PeerName::parse(owner.text).map_err(bad_owner)?) },
        expires: at(*expires)?,
        not_after: not_after.map(at).transpose()?,
        state,
    })
}
