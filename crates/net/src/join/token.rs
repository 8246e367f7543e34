//! The text form of a join token: cluster, scheduler's key, and secret.
//!
//! ```text
//! dcjoin1.CLUSTER.SCHEDULER.SEED
//! ```

use super::{JoinTokenId, token_key};
use crate::base32::{self, BASE32};
use crate::fingerprint::KeyFingerprint;
use crate::keys::KeyPair;
use crate::names::{ClusterId, RandomSourceError};
use std::fmt;
use thiserror::Error;
use zeroize::Zeroizing;

const TOKEN_PREFIX: &str = "dcjoin1";
const LOCATOR_PREFIX: &str = "dcknow1";

/// Malformed token text. The error does not quote it, because it may be almost a valid secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("not a join token: it is one line that begins with `dcjoin1.`, copied whole")]
pub struct InvalidJoinToken;

/// A join token. It names the scheduler's key, so that the joiner can verify the scheduler before it sends anything.
/// `Debug` never shows the secret, only [`JoinToken::reveal`] does.
pub struct JoinToken {
    cluster: ClusterId,
    scheduler: KeyFingerprint,
    key: KeyPair,
}

impl JoinToken {
    pub(crate) fn generate(cluster: ClusterId, scheduler: KeyFingerprint) -> Result<Self, RandomSourceError> {
        Ok(Self { cluster, scheduler, key: KeyPair::generate()? })
    }

    /// Parses the output of [`JoinToken::reveal`], without anything before or after it.
    pub fn parse(text: &str) -> Result<Self, InvalidJoinToken> {
        let mut parts = text.split('.');
        let mut next = || parts.next().ok_or(InvalidJoinToken);
        if next()? != TOKEN_PREFIX {
            return Err(InvalidJoinToken);
        }
        let cluster = base32::decode(next()?.as_bytes()).map(ClusterId).ok_or(InvalidJoinToken)?;
        let scheduler = base32::decode(next()?.as_bytes()).map(KeyFingerprint).ok_or(InvalidJoinToken)?;
        let seed = base32::decode(next()?.as_bytes()).map(Zeroizing::new).ok_or(InvalidJoinToken)?;
        if parts.next().is_some() {
            return Err(InvalidJoinToken);
        }
        Ok(Self { cluster, scheduler, key: token_key(seed).ok_or(InvalidJoinToken)? })
    }

    /// Formats the join token as the text to give to a joiner. The text is secret until the token is used or expires.
    #[must_use]
    pub fn reveal(&self) -> Zeroizing<String> {
        let mut out = Zeroizing::new(String::with_capacity(160));
        out.push_str(TOKEN_PREFIX);
        for part in [&self.cluster.0[..], &self.scheduler.0, self.key.seed()] {
            out.push('.');
            BASE32.encode_append(part, &mut out);
        }
        out
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The key that the scheduler must have.
    #[must_use]
    pub fn scheduler(&self) -> KeyFingerprint {
        self.scheduler
    }

    /// The hash by which the scheduler knows the token.
    #[must_use]
    pub fn id(&self) -> JoinTokenId {
        JoinTokenId::from_public_key(&self.key.public_key())
    }

    pub(crate) fn key(&self) -> &KeyPair {
        &self.key
    }
}

/// A cluster's id and the key of its scheduler, written as one word; not secret. With it a member whose key is already
/// trusted learns which scheduler to trust.
///
/// ```text
/// dcknow1.CLUSTER.SCHEDULER
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterLocator {
    pub cluster: ClusterId,
    pub scheduler: KeyFingerprint,
}

impl ClusterLocator {
    /// Parses the output of [`fmt::Display`]; `None` if it is malformed.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (cluster, scheduler) = text.strip_prefix(LOCATOR_PREFIX)?.strip_prefix('.')?.split_once('.')?;
        let cluster = base32::decode(cluster.as_bytes()).map(ClusterId)?;
        Some(Self { cluster, scheduler: base32::decode(scheduler.as_bytes()).map(KeyFingerprint)? })
    }

    /// Makes a join token that the scheduler does not know: the refusal of a join with it shows whether this side's key
    /// is already trusted.
    pub fn probe_token(self) -> Result<JoinToken, RandomSourceError> {
        JoinToken::generate(self.cluster, self.scheduler)
    }
}

impl fmt::Display for ClusterLocator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = LOCATOR_PREFIX.to_owned();
        for part in [&self.cluster.0[..], &self.scheduler.0] {
            out.push('.');
            BASE32.encode_append(part, &mut out);
        }
        f.write_str(&out)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token(of cluster {}, secret)", self.cluster)
    }
}
