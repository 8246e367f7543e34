//! The text form of a join token: cluster, scheduler's key, and secret.
//!
//! ```text
//! dcjoin1.CLUSTER.SCHEDULER.SEED
//! ```

use super::{TokenId, token_key};
use crate::base32;
use crate::fingerprint::Fingerprint;
use crate::keys::KeyPair;
use crate::names::{ClusterId, NoRandom};
use std::fmt;
use thiserror::Error;
use zeroize::Zeroizing;

const HEAD: &str = "dcjoin1";
const WORD_HEAD: &str = "dcknow1";

/// Malformed token text. The error does not quote it, because it may be almost a valid secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("not a join token: it is one line that begins with `dcjoin1.`, copied whole")]
pub struct BadToken;

/// A join token. It names the scheduler's key, so that the joiner can verify the scheduler before it sends anything.
/// `Debug` never shows the secret, only [`JoinToken::reveal`] does.
pub struct Token {
    cluster: ClusterId,
    scheduler: Fingerprint,
    key: KeyPair,
}

impl Token {
    pub(crate) fn generate(cluster: ClusterId, scheduler: Fingerprint) -> Result<Self, NoRandom> {
        Ok(Self { cluster, scheduler, key: KeyPair::generate()? })
    }

    /// Parses the output of [`JoinToken::reveal`], without anything before or after it.
    pub fn parse(text: &str) -> Result<Self, BadToken> {
        let mut parts = text.split('.');
        let mut next = || parts.next().ok_or(BadToken);
        if next()? != HEAD {
            return Err(BadToken);
        }
        let cluster = base32::get(next()?.as_bytes()).map(ClusterId).ok_or(BadToken)?;
        let scheduler = base32::get(next()?.as_bytes()).map(Fingerprint).ok_or(BadToken)?;
        let seed = base32::get(next()?.as_bytes()).map(Zeroizing::new).ok_or(BadToken)?;
        if parts.next().is_some() {
            return Err(BadToken);
        }
        Ok(Self { cluster, scheduler, key: token_key(seed).ok_or(BadToken)? })
    }

    /// The text to hand over: secret until it is used or expires.
    #[must_use]
    pub fn reveal(&self) -> Zeroizing<String> {
        let mut out = Zeroizing::new(String::with_capacity(160));
        out.push_str(HEAD);
        for part in [&self.cluster.0[..], &self.scheduler.0, self.key.seed()] {
            out.push('.');
            base32::put(part, &mut out);
        }
        out
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The key that the scheduler must have.
    #[must_use]
    pub fn scheduler(&self) -> Fingerprint {
        self.scheduler
    }

    /// The hash by which the scheduler knows the token.
    #[must_use]
    pub fn id(&self) -> TokenId {
        TokenId::of(&self.key.public())
    }

    pub(crate) fn key(&self) -> &KeyPair {
        &self.key
    }
}

/// A cluster and the key of its scheduler, as one word; not secret. With it a member whose key is already
/// trusted learns which scheduler to trust.
///
/// ```text
/// dcknow1.CLUSTER.SCHEDULER
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterWord {
    pub cluster: ClusterId,
    pub scheduler: Fingerprint,
}

impl ClusterWord {
    /// Parses the output of [`fmt::Display`]; `None` if it is malformed.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (cluster, scheduler) = text.strip_prefix(WORD_HEAD)?.strip_prefix('.')?.split_once('.')?;
        let cluster = base32::get(cluster.as_bytes()).map(ClusterId)?;
        Some(Self { cluster, scheduler: base32::get(scheduler.as_bytes()).map(Fingerprint)? })
    }

    /// Makes a token that is unknown to the scheduler: asking with it shows whether this side's key is
    /// trusted.
    pub fn probe(self) -> Result<Token, NoRandom> {
        Token::generate(self.cluster, self.scheduler)
    }
}

impl fmt::Display for ClusterWord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = WORD_HEAD.to_owned();
        for part in [&self.cluster.0[..], &self.scheduler.0] {
            out.push('.');
            base32::put(part, &mut out);
        }
        f.write_str(&out)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token(of cluster {}, secret)", self.cluster)
    }
}
