//! Enrolment: a user's key gets into the peers file without a token, because the kernel or a submit host
//! identifies the user to the scheduler. The caller must verify the user; this module verifies that the key
//! is the user's own.

use crate::fingerprint::Fingerprint;
use crate::instant::UnixSeconds;
use crate::keys::{KeyPair, spki, verifies};
use crate::names::{NAME_BYTES_MAX, Name, Role};
use crate::peers::{Peer, Peers, PeersError, PeersFile};
use thiserror::Error;

const OF_JOB: &str = "_job.";
const SIGNED_HEAD: &[u8] = b"dc enrol 1\0";

/// The most client keys that enrolment records for one user: one for each home directory.
pub const KEYS_OF_USER_MAX: usize = 16;

/// A public key, with its owner's proof that it belongs to a certain user. Without the proof, a user could enrol
/// someone else's key and receive the jobs that are submitted with it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Claim {
    pub public: [u8; 32],
    /// The signature over the user's name.
    pub signature: [u8; 64],
}

/// Why a key is not recorded.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ClaimError {
    /// The signature was not made with this key, or is for another user.
    #[error("cannot verify that the key belongs to user {0}")]
    NotProved(Name),
    /// The key was recorded once, and has been removed or has expired.
    #[error(
        "the key {0} was removed from this cluster, or has expired: for a new one, remove this user's key file and peers file \
         ([client] in dc.toml(5))"
    )]
    Removed(Fingerprint),
    #[error(
        "user {0} has {KEYS_OF_USER_MAX} keys in this cluster already: an administrator can remove old ones (dcsched untrust)"
    )]
    TooMany(Name),
    /// The peers file cannot be read or changed, or lists the key for another owner.
    #[error(transparent)]
    Peers(#[from] PeersError),
}

impl Claim {
    /// Signs a claim with the user's key.
    #[must_use]
    pub fn sign(key: &KeyPair, user: &Name) -> Self {
        Self { public: key.public(), signature: key.sign(&signed(user)) }
    }

    fn proved(&self, user: &Name) -> Result<Fingerprint, ClaimError> {
        if !verifies(&self.public, &signed(user), &self.signature) {
            return Err(ClaimError::NotProved(user.clone()));
        }
        Ok(Fingerprint::of_spki(&spki(&self.public)))
    }

    /// Records the key for the commands of a job on a node, replacing an earlier one. Returns whether the file was
    /// changed. The caller removes the key when the job has ended: see [`TrustedPeer::job`].
    pub fn record_for_job(
        &self,
        user: &Name,
        job: u64,
        node: u32,
        file: &mut PeersFile,
    ) -> Result<bool, ClaimError> {
        let fingerprint = self.proved(user)?;
        let name =
            Name::parse(&format!("{OF_JOB}{job}.{node}")).map_err(|_| ClaimError::NotProved(user.clone()))?;
        file.maybe_reload()?;
        let peers = file.peers();
        if peers.get(fingerprint).is_some_and(|peer| peer.job() == Some(job)) {
            return Ok(false);
        }
        if let Some(earlier) = peers.named(Role::Client, &name) {
            file.try_remove(earlier.fingerprint)?;
        }
        file.try_add(Peer {
            fingerprint,
            role: Role::Client,
            name,
            not_after: None,
            owner: Some(user.clone()),
        })?;
        Ok(true)
    }

    /// Records the key as this user's client key, unless it is recorded already. Returns whether the file was changed.
    /// `knows_cluster`: the user's peers file names this cluster, so the key was recorded once, and a missing line
    /// means that it was removed.
    pub fn record(
        &self,
        user: &Name,
        knows: bool,
        file: &mut PeersFile,
        today: UnixSeconds,
    ) -> Result<bool, ClaimError> {
        let fingerprint = self.proved(user)?;
        // Another process may have changed the file.
        file.maybe_reload()?;
        let peers = file.peers();
        match peers.get(fingerprint) {
            Some(peer) if peer.not_after.is_some_and(|end| today >= end) => {
                return Err(ClaimError::Removed(fingerprint));
            }
            Some(peer) if peer.role == Role::Client && peer.owner.as_ref().is_none_or(|of| of == user) => {
                return Ok(false);
            }
            None if knows => return Err(ClaimError::Removed(fingerprint)),
            // A key of another owner is reported by `try_add`.
            _ => {}
        }
        let name = free_name(&peers, user).ok_or_else(|| ClaimError::TooMany(user.clone()))?;
        let owner = Some(user.clone());
        file.try_add(Peer { fingerprint, role: Role::Client, name, not_after: None, owner })?;
        Ok(true)
    }
}

impl Peer {
    /// The job that this key was recorded for.
    #[must_use]
    pub fn job(&self) -> Option<u64> {
        let rest = self.name.as_str().strip_prefix(OF_JOB).filter(|_| self.role == Role::Client)?;
        rest.split_once('.')?.0.parse().ok()
    }
}

/// The first free name of `USER`, `USER-2` …; `None` if the user has too many keys.
fn free_name(peers: &Peers, user: &Name) -> Option<Name> {
    let of_user = peers
        .iter()
        .filter(|peer| peer.role == Role::Client && peer.owner.as_ref() == Some(user) && peer.job().is_none())
        .count();
    if of_user >= KEYS_OF_USER_MAX {
        return None;
    }
    let begin = &user.as_str()[..user.as_str().len().min(NAME_BYTES_MAX - 4)];
    let numbered = (2..=2 * KEYS_OF_USER_MAX).filter_map(|n| Name::parse(&format!("{begin}-{n}")).ok());
    std::iter::once(user.clone()).chain(numbered).find(|name| peers.named(Role::Client, name).is_none())
}

fn signed(user: &Name) -> Vec<u8> {
    [SIGNED_HEAD, user.as_str().as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::ClusterId;

    const TODAY: UnixSeconds = UnixSeconds(1_800_000_000);

    fn name(text: &str) -> Name {
        Name::parse(text).unwrap()
    }

    fn file() -> (tempfile::TempDir, PeersFile) {
        let tmp = tempfile::tempdir().unwrap();
        let file = PeersFile::create(&tmp.path().join("peers"), ClusterId([1; 16])).unwrap();
        (tmp, file)
    }

    #[test]
    fn a_key_is_recorded_once_for_its_user_alone() {
        let (_tmp, mut file) = file();
        let (key, ann, bob) = (KeyPair::generate().unwrap(), name("ann"), name("bob"));
        let claim = Claim::sign(&key, &ann);
        // Another user copied the claim from the network or the peers file.
        let refused = claim.record(&bob, false, &mut file, TODAY).unwrap_err();
        assert_eq!(refused, ClaimError::NotProved(bob.clone()));
        assert_eq!(file.peers().iter().count(), 0);
        for is_new in [true, false] {
            assert_eq!(claim.record(&ann, false, &mut file, TODAY), Ok(is_new));
            let peers = file.peers();
            let peer = peers.get(key.fingerprint()).unwrap();
            assert_eq!(peer.to_string(), format!("client ann {} owner=ann", key.fingerprint()));
            assert_eq!(peers.iter().count(), 1);
        }
        // Even with a valid signature the key stays ann's.
        let refused = Claim::sign(&key, &bob).record(&bob, false, &mut file, TODAY).unwrap_err();
        assert!(matches!(refused, ClaimError::Peers(PeersError::KeyTaken { .. })), "{refused}");
    }

    #[test]
    fn a_key_that_was_removed_does_not_come_back_by_itself() {
        let (_tmp, mut file) = file();
        let (key, ann) = (KeyPair::generate().unwrap(), name("ann"));
        let claim = Claim::sign(&key, &ann);
        claim.record(&ann, false, &mut file, TODAY).unwrap();
        claim.record(&ann, true, &mut file, TODAY).unwrap();
        file.try_remove(key.fingerprint()).unwrap();
        let removed = Err(ClaimError::Removed(key.fingerprint()));
        assert_eq!(claim.record(&ann, true, &mut file, TODAY), removed);
        let (fingerprint, owner) = (key.fingerprint(), Some(ann.clone()));
        let line = Peer { fingerprint, role: Role::Client, name: ann.clone(), not_after: Some(TODAY), owner };
        file.try_add(line).unwrap();
        assert_eq!(claim.record(&ann, false, &mut file, TODAY), removed);
    }

    #[test]
    fn a_user_has_so_many_keys_and_no_more() {
        let (_tmp, mut file) = file();
        let (ann, bob) = (name("ann"), name("bob"));
        // The name is taken by another user's key.
        let key = KeyPair::generate().unwrap().fingerprint();
        let other =
            Peer { fingerprint: key, role: Role::Client, name: name("ann-2"), not_after: None, owner: None };
        file.try_add(other).unwrap();
        let add = |user: &Name, file: &mut PeersFile| {
            Claim::sign(&KeyPair::generate().unwrap(), user).record(user, false, file, TODAY)
        };
        assert!((0..KEYS_OF_USER_MAX).all(|_| add(&ann, &mut file).unwrap()));
        assert_eq!(add(&ann, &mut file), Err(ClaimError::TooMany(ann)));
        add(&bob, &mut file).unwrap();
        assert_eq!(file.peers().iter().count(), KEYS_OF_USER_MAX + 2);
    }
}
