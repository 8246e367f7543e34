//! How a new node joins a cluster: with a token that is valid once, for a limited time, on one connection.
//!
//! A token is the seed of its own key pair. The scheduler keeps a hash of the public half; the joiner uses
//! the secret half to sign a value that is unique to this connection. So neither the scheduler's file nor the
//! sent messages can be reused.

mod claim;
mod file;
mod token;

pub use claim::{KeyClaimError, KeyOwnershipClaim};
pub use file::{JoinError, JoinTokenRecord, JoinTokenState, TokensFile, TokensFileError};
pub use token::{ClusterLocator, InvalidJoinToken, JoinToken};

use crate::fingerprint::{KeyFingerprint, sha256};
use crate::keys::{KeyPair, is_valid_signature};
use crate::names::{ClusterId, NAME_BYTES_MAX, PeerName, PeerRole};
use subtle::ConstantTimeEq as _;

/// The label with which the value that binds a join request to its connection is exported from TLS (RFC 8446).
pub(crate) const EXPORTER_LABEL: &[u8] = b"EXPORTER-dc-join-1";
const SIGNATURE_CONTEXT: &[u8] = b"dc join 1\0";
const JOIN_REQUEST_FIXED_BYTES: usize = 16 + 32 + 64 + 1;
/// Size limit of a join request's body, in bytes.
pub(crate) const JOIN_REQUEST_BYTES_MAX: usize = JOIN_REQUEST_FIXED_BYTES + NAME_BYTES_MAX;
/// Size limit of the body of the answer to a join request, in bytes.
pub(crate) const JOIN_ANSWER_BYTES_MAX: usize = 2 + NAME_BYTES_MAX;

/// Binds a join request to one connection: both keys, and a value that TLS derives from the handshake's secrets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct JoinChannelBinding {
    pub(crate) exporter: [u8; 32],
    pub(crate) joiner: KeyFingerprint,
    pub(crate) server: KeyFingerprint,
}

/// A request to join, received over a session whose handshake has proved the joiner's key. It can be created
/// in no other way, so its origin need not be checked. The rest is unverified: [`TokensFile::try_join`] does
/// that.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JoinRequest {
    channel: JoinChannelBinding,
    cluster: ClusterId,
    public: [u8; 32],
    signature: [u8; 64],
    name: PeerName,
}

impl JoinRequest {
    #[must_use]
    pub fn fingerprint(&self) -> KeyFingerprint {
        self.channel.joiner
    }

    /// The name that the joiner requests.
    #[must_use]
    pub fn name(&self) -> &PeerName {
        &self.name
    }

    /// Encodes a joiner's request.
    pub(crate) fn encode(token: &JoinToken, name: &PeerName, channel: &JoinChannelBinding) -> Vec<u8> {
        let key = token.key();
        let mut out = Vec::with_capacity(JOIN_REQUEST_BYTES_MAX);
        out.extend_from_slice(&token.cluster().0);
        out.extend_from_slice(&key.public_key());
        out.extend_from_slice(&key.sign(&signed_message(token.cluster(), channel, name)));
        encode_peer_name(name, &mut out);
        out
    }

    /// Decodes a request; `None` if it is malformed.
    pub(crate) fn decode(body: &[u8], channel: JoinChannelBinding) -> Option<Self> {
        let (cluster, rest) = body.split_first_chunk::<16>()?;
        let (public, rest) = rest.split_first_chunk::<32>()?;
        let (signature, rest) = rest.split_first_chunk::<64>()?;
        let name = decode_peer_name(rest)?;
        Some(Self { channel, cluster: ClusterId(*cluster), public: *public, signature: *signature, name })
    }

    /// Whether the token's owner signed this request for this connection.
    fn has_valid_signature(&self) -> bool {
        is_valid_signature(
            &self.public,
            &signed_message(self.cluster, &self.channel, &self.name),
            &self.signature,
        )
    }

    fn token_id(&self) -> JoinTokenId {
        JoinTokenId::from_public_key(&self.public)
    }
}

fn signed_message(cluster: ClusterId, channel: &JoinChannelBinding, name: &PeerName) -> Vec<u8> {
    let mut out = SIGNATURE_CONTEXT.to_vec();
    for part in [&cluster.0[..], &channel.exporter, &channel.joiner.0, &channel.server.0] {
        out.extend_from_slice(part);
    }
    encode_peer_name(name, &mut out);
    out
}

fn encode_peer_name(name: &PeerName, out: &mut Vec<u8>) {
    // At most 64 bytes.
    out.push(name.as_str().len() as u8);
    out.extend_from_slice(name.as_str().as_bytes());
}

fn decode_peer_name(bytes: &[u8]) -> Option<PeerName> {
    let (len, text) = bytes.split_first()?;
    if text.len() != usize::from(*len) {
        return None;
    }
    PeerName::parse(std::str::from_utf8(text).ok()?).ok()
}

/// SHA-256 of a token's public key: the scheduler's only record of it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct JoinTokenId(pub [u8; 32]);

impl JoinTokenId {
    fn from_public_key(public: &[u8; 32]) -> Self {
        Self(sha256(&[public]))
    }

    /// Compares in constant time, so that the time does not reveal where the two differ.
    fn eq_constant_time(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

/// The role and name that the scheduler gave to a joiner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JoinGrant {
    pub role: PeerRole,
    pub name: PeerName,
}

impl JoinGrant {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.role as u8];
        encode_peer_name(&self.name, &mut out);
        out
    }

    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        let (role, name) = body.split_first()?;
        Some(Self { role: PeerRole::from_number(*role)?, name: decode_peer_name(name)? })
    }
}

/// The reason for a refused join, as sent to the joiner. A joiner who lacks the token's secret learns nothing about the
/// token from it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[repr(u8)]
pub enum JoinRefusal {
    /// The token is unknown, or the signature is not valid for this connection.
    #[error(
        "the scheduler does not know this join token: it was not issued there, or expired over a day ago; \
         ask for a new one (dcsched token)"
    )]
    NotAccepted = 1,
    #[error("this join token has expired: ask for a new one (dcsched token --for TIME)")]
    Expired = 2,
    /// Another key has used the token.
    #[error(
        "this join token has been used, and works only once: ask for a new one (dcsched token); if it was \
         not used by you, tell the cluster's administrator"
    )]
    Used = 3,
    #[error(
        "this join token is of another cluster than the scheduler's: ask for a token of this cluster (dcsched token), or name \
         the other scheduler (--scheduler HOST:PORT)"
    )]
    WrongCluster = 4,
    /// The name belongs to another key.
    #[error(
        "this name is taken by another key of the cluster: choose another one (--name NAME), or have that key removed there \
         (dcsched untrust)"
    )]
    NameTaken = 5,
    /// The key is already in the peers file.
    #[error("this key is in the cluster already: connect without a token")]
    KeyTaken = 6,
    /// The scheduler could not write its files.
    #[error("the scheduler could not record this key: see its log; the token may be tried again")]
    NotRecorded = 7,
}

impl JoinRefusal {
    pub(crate) fn from_number(number: u8) -> Option<Self> {
        use JoinRefusal::{Expired, KeyTaken, NameTaken, NotAccepted, NotRecorded, Used, WrongCluster};
        let all = [NotAccepted, Expired, Used, WrongCluster, NameTaken, KeyTaken, NotRecorded];
        all.into_iter().find(|code| *code as u8 == number)
    }
}

/// Derives a join token's key pair from its secret seed.
fn token_key(seed: zeroize::Zeroizing<[u8; 32]>) -> Option<KeyPair> {
    KeyPair::from_seed(seed)
}

#[cfg(test)]
mod tests;
