//! The encoding of all messages, which serde derives from their types: postbag's slim format. Nothing that is stored uses it.
//!
//! Fields and variants are known by their position, and a reader skips the fields at the end of a struct that it does not
//! know. So add a variant at the end of its enum, and a field at the end of its struct with `#[serde(default)]`. Any other
//! change needs a new [`crate::PROTOCOL`].

use crate::codec::DecodeError;
use postbag::cfg::Slim;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Only a report within a report can be nested without end, and it must not overflow the stack.
const DEPTH_MAX: usize = 32;
/// The greeting of a connection has settled the protocol, so a message needs no header.
const FORMAT: Slim = Slim::new().with_header(false).with_depth_limit(DEPTH_MAX);

pub(crate) fn encode(value: &impl Serialize, out: &mut Vec<u8>) {
    let written = postbag::serialize(FORMAT, out, value);
    assert!(written.is_ok(), "every message can be written to memory: {written:?}");
}

/// Decodes the value at the start of `bytes`, and advances them past it.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &mut &[u8]) -> Result<T, DecodeError> {
    let len = bytes.len();
    postbag::deserialize_buf_read(FORMAT, bytes, Some(len)).map_err(|error| match error {
        postbag::Error::EndOfBlock | postbag::Error::Io(_) => DecodeError::Truncated,
        _ => DecodeError::Invalid("field"),
    })
}

/// Decodes the body of a frame. The frame's kind has decided who may send it, so the message must be of that kind.
pub(crate) fn decode_body<T: DeserializeOwned>(
    kind: u8,
    mut body: &[u8],
    kind_of: fn(&T) -> u8,
) -> Result<T, DecodeError> {
    let message = decode(&mut body)?;
    if kind_of(&message) == kind { Ok(message) } else { Err(DecodeError::Unknown("message")) }
}

/// Gives the messages of a cluster, which have a method `kind`, their bodies.
macro_rules! bodies {
    ($($name:ident),+) => {$(
        impl $name {
            #[must_use]
            pub fn body(&self) -> Vec<u8> {
                let mut body = Vec::new();
                $crate::wire::encoding::encode(self, &mut body);
                body
            }

            pub fn decode(kind: u8, body: &[u8]) -> Result<Self, $crate::codec::DecodeError> {
                $crate::wire::encoding::decode_body(kind, body, Self::kind)
            }
        }
    )+};
}

pub(crate) use bodies;

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    struct Row {
        id: u64,
    }

    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    struct LaterRow {
        id: u64,
        #[serde(default)]
        name: String,
    }

    fn sent_as<T: DeserializeOwned>(value: &impl Serialize) -> T {
        let mut bytes = Vec::new();
        encode(value, &mut bytes);
        decode(&mut &bytes[..]).unwrap()
    }

    #[test]
    fn a_later_field_is_skipped_or_has_its_default_also_inside_a_list() {
        let later = |id, name: &str| LaterRow { id, name: name.into() };
        let rows: (Vec<Row>, u8) = sent_as(&(vec![later(1, "a"), later(2, "b")], 7u8));
        assert_eq!(rows, (vec![Row { id: 1 }, Row { id: 2 }], 7));
        assert_eq!(sent_as::<(Vec<LaterRow>, u8)>(&rows), (vec![later(1, ""), later(2, "")], 7));
    }
}
