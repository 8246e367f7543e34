//! Enrolment: a user's key gets into the peers file without a token, because the kernel or a submit host
//! identifies the user to the scheduler. The caller must verify the user; this module verifies that the key
//! is the user's own.

use crate::fingerprint::KeyFingerprint;
use crate::instant::UnixSeconds;
use crate::keys::{KeyPair, is_valid_signature, spki};
use crate::names::{NAME_BYTES_MAX, PeerName, PeerRole};
use crate::peers::{PeersFile, PeersFileError, TrustedPeer, TrustedPeers};
use thiserror::Error;

/// Commands on the scheduler's own host name no node, and that host may have several nodes, each with a key for the job.
const LOCAL_JOB_KEYS_MAX: u32 = 64;

const JOB_KEY_PREFIX: &str = "_job.";
const SIGNATURE_CONTEXT: &[u8] = b"dc enrol 1\0";

/// Limit on the client keys that enrolment records for one user, who needs one for each home directory.
pub const KEYS_PER_USER_MAX: usize = 16;

/// A public key, with its owner's proof that it belongs to a certain user. Without the proof, a user could enrol
/// someone else's key and receive the jobs that are submitted with it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyOwnershipClaim {
    pub public: [u8; 32],
    /// The signature over the user's name.
    pub signature: [u8; 64],
}

/// Why a user's key is not enrolled in the peers file.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum KeyClaimError {
    /// The signature was not made with this key, or is for another user.
    #[error("cannot verify that the key belongs to user {0}")]
    BadSignature(PeerName),
    /// The key was recorded once, and has been removed or has expired.
    #[error(
        "the key {0} was removed from this cluster, or has expired: for a new one, remove this user's key file and peers file \
         ([client] in dc.toml(5))"
    )]
    Removed(KeyFingerprint),
    #[error(
        "user {0} has {KEYS_PER_USER_MAX} keys in this cluster already: an administrator can remove old ones (dcsched untrust)"
    )]
    TooMany(PeerName),
    /// The peers file cannot be read or changed, or lists the key for another owner.
    #[error(transparent)]
    Peers(#[from] PeersFileError),
}

impl KeyOwnershipClaim {
    /// Creates the proof that `key` belongs to `user`, by signing the user's name with it.
    #[must_use]
    pub fn sign(key: &KeyPair, user: &PeerName) -> Self {
        Self { public: key.public_key(), signature: key.sign(&signed_message(user)) }
    }

    fn verify(&self, user: &PeerName) -> Result<KeyFingerprint, KeyClaimError> {
        if !is_valid_signature(&self.public, &signed_message(user), &self.signature) {
            return Err(KeyClaimError::BadSignature(user.clone()));
        }
        Ok(KeyFingerprint::from_spki(&spki(&self.public)))
    }

    /// Adds the key to the peers file for client commands that run inside a job on a node, replacing an earlier such
    /// key. Returns whether the file was changed. The caller removes the key when the job has ended: see
    /// [`TrustedPeer::job`].
    pub fn record_for_job(
        &self,
        user: &PeerName,
        job: u64,
        node: u32,
        file: &mut PeersFile,
    ) -> Result<bool, KeyClaimError> {
        let fingerprint = self.verify(user)?;
        let name_of = |slot: u32| {
            PeerName::parse(&format!("{JOB_KEY_PREFIX}{job}.{node}-{slot}"))
                .map_err(|_| KeyClaimError::BadSignature(user.clone()))
        };
        file.reload_if_changed()?;
        let peers = file.peers();
        if peers.get(fingerprint).is_some_and(|peer| peer.job() == Some(job)) {
            return Ok(false);
        }
        let slots = if node == 0 { LOCAL_JOB_KEYS_MAX } else { 1 };
        let is_free = |slot: &u32| matches!(name_of(*slot), Ok(name) if peers.find_by_name(PeerRole::Client, &name).is_none());
        let name = name_of((0..slots).find(is_free).unwrap_or(0))?;
        if let Some(earlier) = peers.find_by_name(PeerRole::Client, &name) {
            file.try_remove(earlier.fingerprint)?;
        }
        file.try_add(TrustedPeer {
            fingerprint,
            role: PeerRole::Client,
            name,
            not_after: None,
            owner: Some(user.clone()),
        })?;
        Ok(true)
    }

    /// Adds the key to the peers file as this user's client key, unless it is there already. Returns whether the file
    /// was changed. `knows_cluster`: the user's own peers file names this cluster, so the key was added once, and a
    /// missing line means that it was removed.
    pub fn record_for_user(
        &self,
        user: &PeerName,
        knows_cluster: bool,
        file: &mut PeersFile,
        wall_time: UnixSeconds,
    ) -> Result<bool, KeyClaimError> {
        let fingerprint = self.verify(user)?;
        // Another process may have changed the file.
        file.reload_if_changed()?;
        let peers = file.peers();
        match peers.get(fingerprint) {
            Some(peer) if peer.not_after.is_some_and(|end| wall_time >= end) => {
                return Err(KeyClaimError::Removed(fingerprint));
            }
            Some(peer)
                if peer.role == PeerRole::Client && peer.owner.as_ref().is_none_or(|of| of == user) =>
            {
                return Ok(false);
            }
            None if knows_cluster => return Err(KeyClaimError::Removed(fingerprint)),
            // A key of another owner is reported by `try_add`.
            _ => {}
        }
        let name = free_client_key_name(&peers, user).ok_or_else(|| KeyClaimError::TooMany(user.clone()))?;
        let owner = Some(user.clone());
        file.try_add(TrustedPeer { fingerprint, role: PeerRole::Client, name, not_after: None, owner })?;
        Ok(true)
    }
}

impl TrustedPeer {
    /// The id of the job for whose client commands this key was enrolled; `None` for other keys.
    #[must_use]
    pub fn job(&self) -> Option<u64> {
        let rest =
            self.name.as_str().strip_prefix(JOB_KEY_PREFIX).filter(|_| self.role == PeerRole::Client)?;
        rest.split_once('.')?.0.parse().ok()
    }
}

/// Chooses the name for a user's new client key: the first free one of `USER`, `USER-2` …; `None` if the user has too
/// many keys.
fn free_client_key_name(peers: &TrustedPeers, user: &PeerName) -> Option<PeerName> {
    let of_user = peers
        .iter()
        .filter(|peer| {
            peer.role == PeerRole::Client && peer.owner.as_ref() == Some(user) && peer.job().is_none()
        })
        .count();
    if of_user >= KEYS_PER_USER_MAX {
        return None;
    }
    let begin = &user.as_str()[..user.as_str().len().min(NAME_BYTES_MAX - 4)];
    let numbered = (2..=2 * KEYS_PER_USER_MAX).filter_map(|n| PeerName::parse(&format!("{begin}-{n}")).ok());
    std::iter::once(user.clone())
        .chain(numbered)
        .find(|name| peers.find_by_name(PeerRole::Client, name).is_none())
}

fn signed_message(user: &PeerName) -> Vec<u8> {
    [SIGNATURE_CONTEXT, user.as_str().as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::ClusterId;

    const TODAY: UnixSeconds = UnixSeconds(1_800_000_000);

    fn name(text: &str) -> PeerName {
        PeerName::parse(text).unwrap()
    }

    fn file() -> (tempfile::TempDir, PeersFile) {
        let tmp = tempfile::tempdir().unwrap();
        let file = PeersFile::create(&tmp.path().join("peers"), ClusterId([1; 16])).unwrap();
        (tmp, file)
    }

    #[test]
    fn the_nodes_of_the_schedulers_host_each_keep_their_key_of_a_job() {
        let (_tmp, mut file) = file();
        let ann = name("ann");
        for (node, count) in [(0, 1), (0, 2), (1, 3), (1, 3)] {
            let claim = KeyOwnershipClaim::sign(&KeyPair::generate().unwrap(), &ann);
            assert_eq!(claim.record_for_job(&ann, 7, node, &mut file), Ok(true));
            assert_eq!(file.peers().iter().filter(|peer| peer.job() == Some(7)).count(), count);
        }
    }

    #[test]
    fn key_is_enrolled_once_and_only_for_its_owner() {
        let (_tmp, mut file) = file();
        let (key, ann, bob) = (KeyPair::generate().unwrap(), name("ann"), name("bob"));
        let claim = KeyOwnershipClaim::sign(&key, &ann);
        // Another user copied the claim from the network or the peers file.
        let refused = claim.record_for_user(&bob, false, &mut file, TODAY).unwrap_err();
        assert_eq!(refused, KeyClaimError::BadSignature(bob.clone()));
        assert_eq!(file.peers().iter().count(), 0);
        for is_new in [true, false] {
            assert_eq!(claim.record_for_user(&ann, false, &mut file, TODAY), Ok(is_new));
            let peers = file.peers();
            let peer = peers.get(key.fingerprint()).unwrap();
            assert_eq!(peer.to_string(), format!("client ann {} owner=ann", key.fingerprint()));
            assert_eq!(peers.iter().count(), 1);
        }
        // Even with a valid signature the key stays ann's.
        let refused =
            KeyOwnershipClaim::sign(&key, &bob).record_for_user(&bob, false, &mut file, TODAY).unwrap_err();
        assert!(matches!(refused, KeyClaimError::Peers(PeersFileError::KeyTaken { .. })), "{refused}");
    }

    #[test]
    fn removed_key_cannot_enrol_again() {
        let (_tmp, mut file) = file();
        let (key, ann) = (KeyPair::generate().unwrap(), name("ann"));
        let claim = KeyOwnershipClaim::sign(&key, &ann);
        claim.record_for_user(&ann, false, &mut file, TODAY).unwrap();
        claim.record_for_user(&ann, true, &mut file, TODAY).unwrap();
        file.try_remove(key.fingerprint()).unwrap();
        let removed = Err(KeyClaimError::Removed(key.fingerprint()));
        assert_eq!(claim.record_for_user(&ann, true, &mut file, TODAY), removed);
        let (fingerprint, owner) = (key.fingerprint(), Some(ann.clone()));
        let line = TrustedPeer {
            fingerprint,
            role: PeerRole::Client,
            name: ann.clone(),
            not_after: Some(TODAY),
            owner,
        };
        file.try_add(line).unwrap();
        assert_eq!(claim.record_for_user(&ann, false, &mut file, TODAY), removed);
    }

    #[test]
    fn keys_per_user_are_limited() {
        let (_tmp, mut file) = file();
        let (ann, bob) = (name("ann"), name("bob"));
        // The name is taken by another user's key.
        let key = KeyPair::generate().unwrap().fingerprint();
        let other = TrustedPeer {
            fingerprint: key,
            role: PeerRole::Client,
            name: name("ann-2"),
            not_after: None,
            owner: None,
        };
        file.try_add(other).unwrap();
        let add = |user: &PeerName, file: &mut PeersFile| {
            KeyOwnershipClaim::sign(&KeyPair::generate().unwrap(), user)
                .record_for_user(user, false, file, TODAY)
        };
        assert!((0..KEYS_PER_USER_MAX).all(|_| add(&ann, &mut file).unwrap()));
        assert_eq!(add(&ann, &mut file), Err(KeyClaimError::TooMany(ann)));
        add(&bob, &mut file).unwrap();
        assert_eq!(file.peers().iter().count(), KEYS_PER_USER_MAX + 2);
    }
}
