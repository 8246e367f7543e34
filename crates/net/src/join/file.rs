//! The scheduler's file of join tokens. It stores only a hash of each token, and whether the token was used.
//!
//! ```text
//! cluster CLUSTER
//! ID ROLE OWNER EXPIRES [not-after=TIME] [taken=FINGERPRINT] [joined=FINGERPRINT]
//! ```

use super::{JoinRefused, JoinRequest, Joined, Token, TokenId};
use crate::base32;
use crate::fingerprint::Fingerprint;
use crate::guarded::{GuardError, Guarded, Secrecy};
use crate::instant::UnixSeconds;
use crate::names::{ClusterId, Name, NoRandom, Role};
use crate::peers::{Peer, PeersError, PeersFile};
use crate::text::{TextError, Word, Wrong, each_line, options, quoted};
use std::fmt::{self, Write as _};
use std::path::Path;
use thiserror::Error;

const FILE_BYTES_MAX: u64 = 4 << 20;

/// Time for which expired tokens are remembered, in seconds.
const REMEMBERED_S: u64 = 24 * 3600;

/// The most tokens that are kept.
pub const TOKENS_MAX: usize = 10_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TokenState {
    Fresh,
    /// This key has used the token, but its line in the peers file may still be missing: this key may ask
    /// again.
    Taken(Fingerprint),
    /// This key has used the token, and its line was written.
    Joined(Fingerprint),
}

/// The scheduler's record of a token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TokenRecord {
    pub id: TokenId,
    pub role: Role,
    /// The user whose jobs alone the joiner may run; `None`: all users.
    pub owner: Option<Name>,
    pub expires: UnixSeconds,
    /// When the joiner's key will expire.
    pub not_after: Option<UnixSeconds>,
    pub state: TokenState,
}

impl fmt::Display for TokenRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut id = String::new();
        base32::put(&self.id.0, &mut id);
        let owner = self.owner.as_ref().map_or("-", Name::as_str);
        write!(f, "{id} {} {owner} {}", self.role, self.expires)?;
        if let Some(at) = self.not_after {
            write!(f, " not-after={at}")?;
        }
        match self.state {
            TokenState::Fresh => Ok(()),
            TokenState::Taken(key) => write!(f, " taken={key}"),
            TokenState::Joined(key) => write!(f, " joined={key}"),
        }
    }
}

/// Why the file of tokens cannot be used or changed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum TokensError {
    /// The file is not trustworthy, or cannot be read or written.
    #[error(transparent)]
    Guard(#[from] GuardError),
    #[error(transparent)]
    Text(#[from] TextError),
    /// The file belongs to another cluster than the peers file.
    #[error("the join tokens are of cluster {found}, and the peers file is of {expected}")]
    Cluster { found: ClusterId, expected: ClusterId },
    #[error("there are {TOKENS_MAX} join tokens already: wait until some have expired")]
    TooMany,
    /// Tokens cannot give this role.
    #[error("no token is made for the role {0}: trust its key by hand")]
    Role(Role),
    #[error(transparent)]
    Random(#[from] NoRandom),
}

/// Why a joiner was refused, for the scheduler's log.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum JoinError {
    /// The reason that is sent to the joiner.
    #[error("a join was refused: {0}")]
    Refused(JoinRefused),
    #[error(transparent)]
    Tokens(#[from] TokensError),
    #[error(transparent)]
    Peers(#[from] PeersError),
}

impl JoinError {
    /// Returns the reason to send to the joiner.
    #[must_use]
    pub fn to_tell(&self) -> JoinRefused {
        match self {
            Self::Refused(code) => *code,
            Self::Peers(PeersError::NameTaken { .. }) => JoinRefused::NameTaken,
            Self::Peers(PeersError::KeyTaken { .. }) => JoinRefused::KeyTaken,
            Self::Tokens(_) | Self::Peers(_) => JoinRefused::NotRecorded,
        }
    }
}

/// The file of tokens. Every change is on disk before it is reported.
#[derive(Debug)]
pub struct TokensFile {
    file: Guarded,
    cluster: ClusterId,
}

impl TokensFile {
    /// Opens the file; a missing one counts as empty, and is created with the first token. Completes a join
    /// that a crash interrupted: a taken token whose key has its line in `peers` becomes joined.
    ///
    /// # Errors
    /// Fails if the file is not trustworthy, has a malformed line, or belongs to another cluster.
    pub fn open(path: &Path, peers: &PeersFile) -> Result<Self, TokensError> {
        let this = Self { file: Guarded::at(path)?, cluster: peers.peers().cluster() };
        let lock = this.file.lock()?;
        let mut tokens = this.load()?;
        let mut changed = false;
        for token in &mut tokens {
            if let TokenState::Taken(key) = token.state
                && peers.peers().get(key).is_some()
            {
                token.state = TokenState::Joined(key);
                changed = true;
            }
        }
        if changed {
            this.store(&tokens)?;
        }
        drop(lock);
        Ok(this)
    }

    /// All tokens that are remembered.
    pub fn list(&self) -> Result<Vec<TokenRecord>, TokensError> {
        self.load()
    }

    /// Makes a token that lets one key join as `role` before `expires`, and records its hash. `scheduler` is
    /// the key that the joiner must find. Only nodes and clients can join by token: schedulers and submit
    /// hosts must be trusted by hand.
    ///
    /// # Errors
    /// Fails for other roles, if there are too many tokens, or if the token cannot be recorded.
    pub fn try_make(
        &self,
        scheduler: Fingerprint,
        role: Role,
        owner: Option<Name>,
        expires: UnixSeconds,
        not_after: Option<UnixSeconds>,
        now: UnixSeconds,
    ) -> Result<Token, TokensError> {
        if !matches!(role, Role::Node | Role::Client) {
            return Err(TokensError::Role(role));
        }
        let _lock = self.file.lock()?;
        let mut tokens = self.load()?;
        tokens.retain(|token| token.expires.plus_s(REMEMBERED_S) > now);
        if tokens.len() >= TOKENS_MAX {
            return Err(TokensError::TooMany);
        }
        let token = Token::generate(self.cluster, scheduler)?;
        tokens.push(TokenRecord {
            id: token.id(),
            role,
            owner,
            expires,
            not_after,
            state: TokenState::Fresh,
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
    ) -> Result<Joined, JoinError> {
        let refuse = |code| Err(JoinError::Refused(code));
        if request.cluster != self.cluster {
            return refuse(JoinRefused::WrongCluster);
        }
        let _lock = self.file.lock().map_err(TokensError::from)?;
        let mut tokens = self.load()?;
        let id = request.token_id();
        // All tokens are compared, so that the time does not reveal which one matches.
        let mut at = None;
        for (i, token) in tokens.iter().enumerate() {
            if token.id.is(&id) {
                at = Some(i);
            }
        }
        let is_proved = request.is_proved();
        let key = request.fingerprint();
        // Another process may have changed the peers file.
        peers.maybe_reload()?;
        let Some(token) = at.filter(|_| is_proved).and_then(|at| tokens.get_mut(at)) else {
            // The key may have been trusted by hand a moment ago.
            let is_peer = peers.peers().get(key).is_some();
            return refuse(if is_peer { JoinRefused::KeyTaken } else { JoinRefused::NotAccepted });
        };
        match token.state {
            TokenState::Fresh => {}
            TokenState::Taken(by) if by == key => {}
            TokenState::Taken(_) | TokenState::Joined(_) => return refuse(JoinRefused::Used),
        }
        if now >= token.expires {
            return refuse(JoinRefused::Expired);
        }
        let peer = Peer {
            fingerprint: key,
            role: token.role,
            name: request.name.clone(),
            not_after: token.not_after,
            owner: token.owner.clone(),
        };
        (*peers.peers()).clone().add(peer.clone())?;

        let joined = Joined { role: peer.role, name: peer.name.clone() };
        token.state = TokenState::Taken(key);
        self.store(&tokens)?;
        peers.try_add(peer)?;
        if let Some(token) = at.and_then(|at| tokens.get_mut(at)) {
            token.state = TokenState::Joined(key);
        }
        self.store(&tokens)?;
        Ok(joined)
    }

    fn load(&self) -> Result<Vec<TokenRecord>, TokensError> {
        let Some(bytes) = self.file.read(Secrecy::Secret, FILE_BYTES_MAX)? else { return Ok(Vec::new()) };
        let (cluster, tokens) = parse(&self.file.path(), &bytes)?;
        if cluster != self.cluster {
            return Err(TokensError::Cluster { found: cluster, expected: self.cluster });
        }
        Ok(tokens)
    }

    fn store(&self, tokens: &[TokenRecord]) -> Result<(), TokensError> {
        let mut text = format!("cluster {}\n", self.cluster);
        for token in tokens {
            let _ = writeln!(text, "{token}");
        }
        Ok(self.file.replace(0o600, text.as_bytes())?)
    }
}

pub(crate) fn parse(path: &Path, bytes: &[u8]) -> Result<(ClusterId, Vec<TokenRecord>), TextError> {
    let (mut cluster, mut tokens) = (None, Vec::<TokenRecord>::new());
    each_line(path, bytes, |_, words| {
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
                let token = token_line(words)?;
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
    let missing = || TextError {
        path: path.to_owned(),
        line: 1,
        column: 1,
        what: "the line `cluster …` is missing: the file is empty".to_owned(),
    };
    Ok((cluster.ok_or_else(missing)?, tokens))
}

fn token_line(words: &[Word<'_>]) -> Result<TokenRecord, Wrong> {
    let [id, role, owner, expires, rest @ ..] = words else {
        let column = words.last().map_or(1, |word| word.column + word.text.len());
        return Err((column, "a line is a token's hash, a role, an owner and a time".to_owned()));
    };
    let [not_after, taken, joined] = options(rest, ["not-after", "taken", "joined"])?;
    let at = |word: Word<'_>| {
        let wrong = || format!("{} is not a time such as 2027-01-31T12:00:00Z", quoted(word.text));
        UnixSeconds::parse(word.text).ok_or_else(|| (word.column, wrong()))
    };
    let key = |word: Word<'_>| {
        Fingerprint::parse(word.text)
            .map_err(|error| (word.column, format!("{} is {error}", quoted(word.text))))
    };
    let state = match (taken, joined) {
        (None, None) => TokenState::Fresh,
        (Some(taken), None) => TokenState::Taken(key(taken)?),
        (None, Some(joined)) => TokenState::Joined(key(joined)?),
        (Some(_), Some(joined)) => {
            return Err((joined.column, "a token is taken or joined, not both".to_owned()));
        }
    };
    let bad_id = || (id.column, format!("{} is not a token's hash", quoted(id.text)));
    let bad_role = || (role.column, format!("{} is not a role that joins by a token", quoted(role.text)));
    let bad_owner = |error| (owner.column, format!("{} is {error}", quoted(owner.text)));
    Ok(TokenRecord {
        id: base32::get(id.text.as_bytes()).map(TokenId).ok_or_else(bad_id)?,
        role: Role::parse(role.text)
            .filter(|role| matches!(role, Role::Node | Role::Client))
            .ok_or_else(bad_role)?,
        owner: if owner.text == "-" { None } else { Some(Name::parse(owner.text).map_err(bad_owner)?) },
        expires: at(*expires)?,
        not_after: not_after.map(at).transpose()?,
        state,
    })
}
