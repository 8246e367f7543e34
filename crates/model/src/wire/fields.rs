//! What `#[serde(with = …)]` names for a field of a message: bounds on its size, and the values that are sent as they are
//! stored.

use crate::cluster::data::CHUNK_BYTES_MAX;
use crate::cluster::{LabelLayout, NODE_NAME_BYTES_MAX};
use crate::codec::{BoundedList, BoundedText, ByteLayout, ByteReader};
use crate::stored::StoredFormat;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serializer};
use serde_bytes::ByteBuf;
use std::marker::PhantomData;

/// Sends a value as the bytes of the layout `L`, which checks it. Bytes after the value are fields of a later release.
pub(crate) struct ByLayout<L>(PhantomData<L>);

impl<L> ByLayout<L> {
    pub fn serialize<T, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
    where
        L: ByteLayout<T>,
    {
        serializer.serialize_bytes(&L::to_bytes(value))
    }

    pub fn deserialize<'de, T, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error>
    where
        L: ByteLayout<T>,
    {
        L::get(&mut ByteReader::new(&ByteBuf::deserialize(deserializer)?)).map_err(D::Error::custom)
    }
}

pub(crate) type AsStored = ByLayout<StoredFormat>;
pub(crate) type Texts<const MAX: usize> = ByLayout<BoundedList<BoundedText<MAX>>>;
pub(crate) type Reason = Text<4096>;
pub(crate) type NodeName = Text<NODE_NAME_BYTES_MAX>;
pub(crate) type NodeNames = Texts<NODE_NAME_BYTES_MAX>;
pub(crate) type Label = ByLayout<LabelLayout>;
pub(crate) type Labels = ByLayout<BoundedList<LabelLayout>>;

/// Decodes a value, which must pass `is_valid`.
pub(crate) fn checked<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
    is_valid: impl FnOnce(&T) -> bool,
) -> Result<T, D::Error> {
    let value = T::deserialize(deserializer)?;
    if is_valid(&value) { Ok(value) } else { Err(D::Error::custom("an invalid value")) }
}

/// A text of at most `MAX` bytes.
pub(crate) struct Text<const MAX: usize>;

impl<const MAX: usize> Text<MAX> {
    pub fn serialize<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(text)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
        checked(deserializer, |text: &String| text.len() <= MAX)
    }
}

/// Like [`Text`], but the sender cuts a longer text.
pub(crate) struct CutText<const MAX: usize>;

impl<const MAX: usize> CutText<MAX> {
    pub fn serialize<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&text[..text.floor_char_boundary(MAX)])
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
        Text::<MAX>::deserialize(deserializer)
    }
}

/// A list of at most `MAX` items.
pub(crate) struct AtMost<const MAX: usize>;

impl<const MAX: usize> AtMost<MAX> {
    pub fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<T>, D::Error> {
        checked(deserializer, |items: &Vec<T>| items.len() <= MAX)
    }
}

/// The numbers of jobs or users in a request. A small number takes one byte, so the length of a body is no bound.
pub(crate) type Numbers = AtMost<{ 1 << 20 }>;
/// The same where each number costs a row of the reply, or an event of its own.
pub(crate) type ListedJobs = AtMost<{ 1 << 17 }>;

/// A piece of a file or stream.
pub(crate) struct Chunk;

impl Chunk {
    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        checked(deserializer, |bytes: &ByteBuf| bytes.len() <= CHUNK_BYTES_MAX).map(ByteBuf::into_vec)
    }
}

/// Sends these types by a layout, or else as they are stored. Whatever the scheduler accepts so, it can read from its journal.
macro_rules! sent_as_stored {
    ($($type:ty),+ $(,)?) => {
        $($crate::wire::fields::sent_as_stored!($type as $crate::stored::StoredFormat);)+
    };
    ($type:ty as $layout:ty) => {
        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                $crate::wire::fields::ByLayout::<$layout>::serialize(self, serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                $crate::wire::fields::ByLayout::<$layout>::deserialize(deserializer)
            }
        }
    };
}

pub(crate) use sent_as_stored;
