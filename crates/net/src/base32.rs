//! Base 32 of fixed length, as fingerprints, keys and tokens are written: lower case, RFC 4648's letters, no padding.
//! Reading is strict: each value has one spelling.

use data_encoding::{Encoding, Specification};
use std::sync::LazyLock;

#[expect(clippy::expect_used, reason = "the alphabet is a constant")]
pub(crate) static BASE32: LazyLock<Encoding> = LazyLock::new(|| {
    let symbols = "abcdefghijklmnopqrstuvwxyz234567".to_owned();
    Specification { symbols, ..Specification::new() }.encoding().expect("32 different letters")
});

/// Decodes exactly `N` bytes. It allocates nothing, so that no copy of a secret stays on the heap.
pub(crate) fn decode<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    (text.len() == BASE32.encode_len(N) && BASE32.decode_mut(text, &mut bytes).is_ok()).then_some(bytes)
}
