//! A key's fingerprint, which identifies a process of the cluster in files and messages.

use crate::base32::{self, BASE32};
use std::fmt;
use thiserror::Error;

/// SHA-256 of a public key, as the DER form of its SubjectPublicKeyInfo (RFC 8410: 44 bytes for Ed25519).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyFingerprint(pub [u8; 32]);

/// Text that is not a fingerprint.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("not a fingerprint: it is `dc:` and 13 groups of 4 letters a-z or digits 2-7, joined by `-`")]
pub struct BadFingerprint;

const FINGERPRINT_PREFIX: &str = "dc:";
const LETTERS_PER_GROUP: usize = 4;

impl KeyFingerprint {
    /// The fingerprint of a public key's DER form.
    #[must_use]
    pub fn from_spki(spki: &[u8]) -> Self {
        Self(sha256(&[spki]))
    }

    /// Parses exactly the output of [`fmt::Display`]: no other case, no missing group, no space.
    pub fn parse(text: &str) -> Result<Self, BadFingerprint> {
        let letters = text.strip_prefix(FINGERPRINT_PREFIX).ok_or(BadFingerprint)?.replace('-', "");
        base32::decode(letters.as_bytes()).map(Self).filter(|it| it.to_string() == text).ok_or(BadFingerprint)
    }
}

impl fmt::Display for KeyFingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let letters = BASE32.encode(&self.0);
        for at in (0..letters.len()).step_by(LETTERS_PER_GROUP) {
            f.write_str(if at == 0 { FINGERPRINT_PREFIX } else { "-" })?;
            f.write_str(&letters[at..at + LETTERS_PER_GROUP])?;
        }
        Ok(())
    }
}

impl fmt::Debug for KeyFingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// SHA-256 of the concatenated parts.
pub(crate) fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    parts.iter().for_each(|part| context.update(part));
    let mut out = [0; 32];
    // SHA-256 has 32 bytes.
    out.copy_from_slice(&context.finish().as_ref()[..32]);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_has_exactly_one_spelling() {
        let print = KeyFingerprint::from_spki(b"");
        let text = print.to_string();
        assert_eq!(text, "dc:4oym-iquy-7qob-jgx3-6tej-s35z-eqt2-4qpe-msnz-gtfe-swmr-w6cs-xbkq");
        assert_eq!(KeyFingerprint::parse(&text), Ok(print));
        for bad in [
            text.to_uppercase(),
            text.replace('-', ""),
            text[3..].to_owned(),
            format!("{text}-"),
            format!(" {text}"),
            format!("{text}\n"),
            text[..text.len() - 1].to_owned(),
            text.replacen('-', "a", 1),
            String::new(),
            "dc:".to_owned(),
            format!("{}é", &text[..text.len() - 2]),
        ] {
            assert_eq!(KeyFingerprint::parse(&bad), Err(BadFingerprint), "{bad:?}");
        }
    }
}
