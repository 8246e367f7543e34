//! The key pair of a process: creation, storage in its own file, and use. Ed25519 (RFC 8032).
//!
//! ```text
//! dc-secret-key 1 SEED
//! ```

use crate::base32::{self, BASE32};
use crate::fingerprint::KeyFingerprint;
use crate::guarded::{FileSecrecy, GuardedFile, UntrustedFileError};
use crate::names::{RandomSourceError, random};
use dc_sys::files::escaped;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use std::fmt;
use std::path::{Path, PathBuf};
use thiserror::Error;
use zeroize::Zeroizing;

const KEY_FILE_PREFIX: &str = "dc-secret-key 1 ";
const KEY_FILE_BYTES_MAX: u64 = 256;

/// The prefix of a public Ed25519 key in DER (RFC 8410), before its 32 bytes.
const SPKI_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];
/// The prefix of a secret Ed25519 key in DER (RFC 8410, PKCS #8 version 1), before its 32 bytes.
const PKCS8_PREFIX: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];

/// The length of a public key's DER form, in bytes.
pub(crate) const SPKI_BYTES: usize = 44;

/// Why a key cannot be loaded or made.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum KeyFileError {
    /// The file is not trustworthy, or cannot be read or written.
    #[error(transparent)]
    Guard(#[from] UntrustedFileError),
    #[error("there is no key file {}: make one (dcd keygen does, or dcsched init for a scheduler)", escaped(.0))]
    Missing(PathBuf),
    /// The file does not contain a secret key.
    #[error("{} is not a secret key of dc: make a new one (dcd keygen does)", escaped(.0))]
    Format(PathBuf),
    #[error(transparent)]
    Random(#[from] RandomSourceError),
}

/// A key pair. The secret half is wiped from memory when it is dropped, and never shown.
pub struct KeyPair {
    seed: Zeroizing<[u8; 32]>,
    pair: Ed25519KeyPair,
}

impl KeyPair {
    /// Generates a key pair from the kernel's random numbers.
    pub fn generate() -> Result<Self, RandomSourceError> {
        Self::from_seed(Zeroizing::new(random()?)).ok_or(RandomSourceError)
    }

    /// Builds a key pair from its 32 secret bytes; `None` if they are not a valid key.
    pub(crate) fn from_seed(seed: Zeroizing<[u8; 32]>) -> Option<Self> {
        let pair = Ed25519KeyPair::from_seed_unchecked(&*seed).ok()?;
        Some(Self { seed, pair })
    }

    /// Reads a key file. It must be a regular file of mode 0600 or less, with one hard link, owned by this user or
    /// root, in a directory that only its owner may change.
    ///
    /// # Errors
    /// When the file is missing, fails these checks, or does not contain a key.
    pub fn read(path: &Path) -> Result<Self, KeyFileError> {
        let file = GuardedFile::open_parent(path)?;
        let bytes = file
            .read(FileSecrecy::Secret, KEY_FILE_BYTES_MAX)?
            .ok_or_else(|| KeyFileError::Missing(path.to_owned()))?;
        let bytes = Zeroizing::new(bytes);
        let seed = bytes.strip_prefix(KEY_FILE_PREFIX.as_bytes()).and_then(|rest| rest.strip_suffix(b"\n"));
        let seed = seed.and_then(base32::decode).map(Zeroizing::new);
        seed.and_then(Self::from_seed).ok_or_else(|| KeyFileError::Format(path.to_owned()))
    }

    /// Writes the key to a new file of mode 0600, durably; never overwrites a file.
    ///
    /// # Errors
    /// When there is a file of that name, or a step fails.
    pub fn write_new(&self, path: &Path) -> Result<(), KeyFileError> {
        Ok(GuardedFile::open_parent(path)?.create(0o600, self.secret_line().as_bytes())?)
    }

    /// Formats the secret key as the single line of a key file.
    #[must_use]
    pub fn secret_line(&self) -> Zeroizing<String> {
        // Allocated in full, so that growing leaves no copy of the secret in memory.
        let mut text = Zeroizing::new(String::with_capacity(KEY_FILE_BYTES_MAX as usize));
        text.push_str(KEY_FILE_PREFIX);
        BASE32.encode_append(&*self.seed, &mut text);
        text.push('\n');
        text
    }

    /// Reads the key file, or creates it if it is missing. Processes that do this at the same time get the
    /// same key.
    pub fn read_or_create(path: &Path) -> Result<Self, KeyFileError> {
        match Self::read(path) {
            Err(KeyFileError::Missing(_)) => {}
            other => return other,
        }
        match Self::generate()?.write_new(path) {
            Err(KeyFileError::Guard(UntrustedFileError::File(error))) if error.is_already_exists() => {}
            other => other?,
        }
        Self::read(path)
    }

    /// The fingerprint by which other processes know this key.
    #[must_use]
    pub fn fingerprint(&self) -> KeyFingerprint {
        KeyFingerprint::from_spki(&self.spki())
    }

    /// The public key, 32 bytes.
    pub(crate) fn public_key(&self) -> [u8; 32] {
        let mut out = [0; 32];
        out.copy_from_slice(&self.pair.public_key().as_ref()[..32]);
        out
    }

    /// The public key in DER (SubjectPublicKeyInfo).
    pub(crate) fn spki(&self) -> [u8; SPKI_BYTES] {
        spki(&self.public_key())
    }

    /// The secret key in DER (PKCS #8), for the TLS library, which wipes its copy.
    pub(crate) fn pkcs8(&self) -> Vec<u8> {
        let mut der = Vec::with_capacity(PKCS8_PREFIX.len() + self.seed.len());
        der.extend_from_slice(&PKCS8_PREFIX);
        der.extend_from_slice(&*self.seed);
        der
    }

    pub(crate) fn seed(&self) -> &[u8; 32] {
        &self.seed
    }

    pub(crate) fn sign(&self, message: &[u8]) -> [u8; 64] {
        let mut out = [0; 64];
        out.copy_from_slice(&self.pair.sign(message).as_ref()[..64]);
        out
    }
}

impl fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyPair({})", self.fingerprint())
    }
}

pub(crate) fn spki(public: &[u8; 32]) -> [u8; SPKI_BYTES] {
    let mut der = [0; SPKI_BYTES];
    der[..12].copy_from_slice(&SPKI_PREFIX);
    der[12..].copy_from_slice(public);
    der
}

/// Whether this is an Ed25519 key in its only valid DER form.
pub(crate) fn is_ed25519_spki(der: &[u8]) -> bool {
    der.len() == SPKI_BYTES && der.starts_with(&SPKI_PREFIX)
}

/// Whether `signature` over `message` was made by the owner of `public`.
pub(crate) fn is_valid_signature(public: &[u8; 32], message: &[u8], signature: &[u8; 64]) -> bool {
    ring::signature::UnparsedPublicKey::new(&ring::signature::ED25519, public)
        .verify(message, signature)
        .is_ok()
}

#[cfg(test)]
#[path = "keys_tests.rs"]
mod tests;
