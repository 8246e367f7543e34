//! Layouts: types that say how a value of another type is written. One value may have several, so that
//! two files can change independently.

use super::{ByteReader, ByteWriter, DecodeError};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::OsStr;
use std::marker::PhantomData;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;

/// The most items that a list reserves room for before it has decoded them.
const PREALLOCATED_ITEMS_MAX: usize = 256;

/// An encoding of `T` as bytes.
pub trait ByteLayout<T> {
    /// Lower bound on the encoded size. Lists use it to reject a count that the input is too short for.
    const BYTES_MIN: usize;

    fn put(value: &T, w: &mut ByteWriter);

    fn get(r: &mut ByteReader<'_>) -> Result<T, DecodeError>;

    /// Writes the items of a list, without their count.
    fn put_items(items: &[T], w: &mut ByteWriter) {
        items.iter().for_each(|item| Self::put(item, w));
    }

    fn get_items(count: usize, r: &mut ByteReader<'_>) -> Result<Vec<T>, DecodeError> {
        let mut items = Vec::with_capacity(count.min(PREALLOCATED_ITEMS_MAX));
        for _ in 0..count {
            items.push(Self::get(r)?);
        }
        Ok(items)
    }

    fn to_bytes(value: &T) -> Vec<u8> {
        let mut w = ByteWriter::new();
        Self::put(value, &mut w);
        w.bytes
    }

    /// Decodes a value that must use all of `bytes`.
    fn from_bytes(bytes: &[u8]) -> Result<T, DecodeError> {
        let r = &mut ByteReader::new(bytes);
        let value = Self::get(r)?;
        r.expect_end()?;
        Ok(value)
    }
}

/// The layout of an enum, for frames and journals, which keep the tag apart from the fields.
pub trait EnumLayout<T> {
    type Tag;

    fn tag(value: &T) -> Self::Tag;

    fn put_fields(value: &T, w: &mut ByteWriter);

    fn get_fields(tag: Self::Tag, r: &mut ByteReader<'_>) -> Result<T, DecodeError>;

    /// Encodes an enum value as its tag and the bytes of its fields.
    fn to_payload(value: &T) -> (Self::Tag, Vec<u8>) {
        let mut w = ByteWriter::new();
        Self::put_fields(value, &mut w);
        (Self::tag(value), w.bytes)
    }

    /// Decodes a variant's fields, which must use all of `payload`.
    fn from_payload(tag: Self::Tag, payload: &[u8]) -> Result<T, DecodeError> {
        let r = &mut ByteReader::new(payload);
        let value = Self::get_fields(tag, r)?;
        r.expect_end()?;
        Ok(value)
    }
}

/// A family of layouts, one for each type. All formats encode numbers, bytes, collections and dc's small values alike:
/// little-endian, an option after a flag (u8), a collection after its count (u32).
pub trait ByteFormat {}

/// Implements [`ByteLayout`] with two closures, for encodings that no list of fields describes.
#[macro_export]
macro_rules! layout {
    ($([$($generics:tt)*])? $layout:ident $(<$($argument:tt),+>)?: $type:ty, $bytes_min:expr,
        |$value:pat_param, $w:pat_param| $put:expr, |$r:pat_param| $get:expr $(,)?
    ) => {
        impl<$($($generics)*)?> $crate::codec::ByteLayout<$type> for $layout $(<$($argument),+>)? {
            const BYTES_MIN: usize = $bytes_min;

            #[inline]
            fn put($value: &$type, $w: &mut $crate::codec::ByteWriter) {
                $put
            }

            #[inline]
            fn get($r: &mut $crate::codec::ByteReader<'_>) -> Result<$type, $crate::codec::DecodeError> {
                $get
            }
        }
    };
}

impl<F: ByteFormat> ByteLayout<u8> for F {
    const BYTES_MIN: usize = 1;

    fn put(value: &u8, w: &mut ByteWriter) {
        w.u8(*value);
    }

    fn get(r: &mut ByteReader<'_>) -> Result<u8, DecodeError> {
        r.u8()
    }

    fn put_items(items: &[u8], w: &mut ByteWriter) {
        w.raw(items);
    }

    fn get_items(count: usize, r: &mut ByteReader<'_>) -> Result<Vec<u8>, DecodeError> {
        r.raw(count).map(<[u8]>::to_vec)
    }
}

macro_rules! numbers {
    ($($type:ty),+) => {$(
        layout!([F: ByteFormat] F: $type, size_of::<$type>(),
            |value, w| w.raw(&value.to_le_bytes()), |r| r.array().map(<$type>::from_le_bytes));
    )+};
}

numbers!(u16, u32, u64, u128, i32, i64);
layout!([F: ByteFormat] F: bool, 1, |value, w| w.u8(u8::from(*value)), |r| r.bool());
layout!([F: ByteFormat, const N: usize] F: [u8; N], N, |value, w| w.raw(value), |r| r.array());
layout!([F: ByteFormat] F: Arc<[u8]>, 4, |value, w| w.bytes(value), |r| r.bytes().map(Arc::from));
layout!([F: ByteFormat] F: String, 4, |text, w| w.bytes(text.as_bytes()), |r| BoundedText::<{ usize::MAX }>::get(r));
layout!([F: ByteFormat] F: PathBuf, 4,
    |path, w| w.bytes(path.as_os_str().as_bytes()), |r| Ok(OsStr::from_bytes(r.bytes()?).into()));
layout!([T, F: ByteFormat + ByteLayout<T>] F: Option<T>, 1, |value, w| FlaggedOption::<F>::put(value, w), |r| FlaggedOption::<F>::get(r));
layout!([T, F: ByteFormat + ByteLayout<T>] F: Vec<T>, 4, |list, w| BoundedList::<F>::put(list, w), |r| BoundedList::<F>::get(r));
layout!([T, F: ByteFormat + ByteLayout<T>] F: Box<T>, <F as ByteLayout<T>>::BYTES_MIN,
    |value, w| BoxLayout::<F>::put(value, w), |r| BoxLayout::<F>::get(r));
layout!([T, F: ByteFormat + ByteLayout<T>] F: Arc<T>, <F as ByteLayout<T>>::BYTES_MIN,
    |value, w| <F as ByteLayout<T>>::put(value, w), |r| <F as ByteLayout<T>>::get(r).map(Arc::new));

macro_rules! tuple {
    ($($type:ident $value:ident),+) => {
        layout!([$($type,)+ F: ByteFormat $(+ ByteLayout<$type>)+] F: ($($type),+), 0 $(+ <F as ByteLayout<$type>>::BYTES_MIN)+,
            |($($value),+), w| { $(<F as ByteLayout<$type>>::put($value, w);)+ },
            |r| Ok(($(<F as ByteLayout<$type>>::get(r)?),+)));
    };
}

tuple!(A a, B b);
tuple!(A a, B b, C c);

macro_rules! collection {
    ($type:ty, $($bound:ident)?) => {
        layout!([T $(: $bound)?, F: ByteFormat + ByteLayout<T>] F: $type, 4,
            |items, w| {
                w.u32(items.len() as u32);
                items.iter().for_each(|item| <F as ByteLayout<T>>::put(item, w));
            },
            |r| Ok(BoundedList::<F>::get(r)?.into_iter().collect()));
    };
}

collection!(BTreeSet<T>, Ord);
collection!(VecDeque<T>,);
layout!([K: Ord, V, F: ByteFormat + ByteLayout<K> + ByteLayout<V>] F: BTreeMap<K, V>, 4,
    |map, w| {
        w.u32(map.len() as u32);
        for (key, value) in map {
            <F as ByteLayout<K>>::put(key, w);
            <F as ByteLayout<V>>::put(value, w);
        }
    },
    |r| Ok(<BoundedList<F> as ByteLayout<Vec<(K, V)>>>::get(r)?.into_iter().collect()));

/// Layout of length-prefixed UTF-8 of at most `MAX` bytes.
pub struct BoundedText<const MAX: usize>;
layout!([const MAX: usize] BoundedText<MAX>: String, 4, |text, w| w.bytes(text.as_bytes()), |r| {
    let bytes = r.bytes()?;
    if bytes.len() > MAX {
        return Err(DecodeError::Invalid("length of a text"));
    }
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|_| DecodeError::Invalid("text"))
});

/// Like [`BoundedText`], but longer text is truncated when written.
pub struct TruncatedText<const MAX: usize>;
layout!([const MAX: usize] TruncatedText<MAX>: String, 4, |text, w| Self::put_str(text, w), |r| BoundedText::<MAX>::get(r));

impl<const MAX: usize> TruncatedText<MAX> {
    pub fn put_str(text: &str, w: &mut ByteWriter) {
        let longest = (0..=text.len().min(MAX)).rev().find_map(|end| text.get(..end));
        w.bytes(longest.unwrap_or_default().as_bytes());
    }
}

/// Layout of text in which invalid UTF-8 is replaced when read.
pub struct LossyText;
layout!(LossyText: String, 4,
    |text, w| w.bytes(text.as_bytes()), |r| Ok(String::from_utf8_lossy(r.bytes()?).into_owned()));

/// Layout of a count followed by at most `MAX` items.
pub struct BoundedList<L, const MAX: usize = { usize::MAX }>(PhantomData<L>);
layout!([T, L: ByteLayout<T>, const MAX: usize] BoundedList<L, MAX>: Vec<T>, 4,
|items, w| {
    w.u32(items.len() as u32);
    L::put_items(items, w);
},
|r| match r.count(L::BYTES_MIN)? {
    count if count > MAX => Err(DecodeError::Invalid("number of items")),
    count => L::get_items(count, r),
});

/// Layout of a fixed-size array: the items without a count.
pub struct FixedArray<L>(PhantomData<L>);
layout!([T: Default, L: ByteLayout<T>, const N: usize] FixedArray<L>: [T; N], N * L::BYTES_MIN,
|items, w| L::put_items(items, w),
|r| {
    let mut items = std::array::from_fn(|_| T::default());
    for item in &mut items {
        *item = L::get(r)?;
    }
    Ok(items)
});

/// Layout of items up to the end of the input, without a count.
pub struct ItemsToEnd<L>(PhantomData<L>);
layout!([T, L: ByteLayout<T>] ItemsToEnd<L>: Vec<T>, 0,
    |items, w| L::put_items(items, w),
    |r| std::iter::from_fn(|| r.read_if_remaining(L::get).transpose()).collect());

/// Layout of an option: a flag, then the value if present.
pub struct FlaggedOption<L>(PhantomData<L>);
layout!([T, L: ByteLayout<T>] FlaggedOption<L>: Option<T>, 1,
    |value, w| {
        w.u8(u8::from(value.is_some()));
        UnflaggedOption::<L>::put(value, w);
    },
    |r| if r.bool()? { L::get(r).map(Some) } else { Ok(None) });

/// Layout of an option without a flag, for an appended field or a section that is omitted for `None`.
pub struct UnflaggedOption<L>(PhantomData<L>);
layout!([T, L: ByteLayout<T>] UnflaggedOption<L>: Option<T>, 0,
    |value, w| value.iter().for_each(|value| L::put(value, w)), |r| L::get(r).map(Some));

/// Layout of an option without a flag, in which the type's default encodes `None`.
pub struct ZeroIsNone<L>(PhantomData<L>);
layout!([T: Copy + Default + PartialEq, L: ByteLayout<T>] ZeroIsNone<L>: Option<T>, L::BYTES_MIN,
    |value, w| L::put(&value.unwrap_or_default(), w), |r| Ok(Some(L::get(r)?).filter(|value| !is_default(value))));

/// Layout of a value prefixed with its length in bytes, so that it may have appended fields.
pub struct LengthPrefixed<L>(PhantomData<L>);
layout!([T, L: ByteLayout<T>] LengthPrefixed<L>: T, 4 + L::BYTES_MIN,
    |value, w| w.length_prefixed(|w| L::put(value, w)), |r| L::from_bytes(r.bytes()?));

pub struct BoxLayout<L>(PhantomData<L>);
layout!([T, L: ByteLayout<T>] BoxLayout<L>: Box<T>, L::BYTES_MIN, |value, w| L::put(value, w), |r| L::get(r).map(Box::new));

/// Layout of a field that is not written, and is read as its default.
pub struct NotEncoded;
layout!([T: Default] NotEncoded: T, 0, |_, _| (), |_| Ok(T::default()));

#[doc(hidden)]
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[doc(hidden)]
pub fn type_of<T>(_: &T) -> PhantomData<T> {
    PhantomData
}

/// Returns the [`ByteLayout::BYTES_MIN`] of a struct's field, inferring the field's type from an accessor function.
#[doc(hidden)]
pub const fn bytes_min<L: ByteLayout<T>, S, T>(_: fn(&S) -> PhantomData<T>) -> usize {
    L::BYTES_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    struct TestFormat;
    impl ByteFormat for TestFormat {}

    #[derive(PartialEq, Default, Debug)]
    struct SampleMessage {
        name: String,
        a: u8,
        b: u16,
        c: u8,
        d: u8,
    }

    fn is_named(sample: &SampleMessage) -> bool {
        !sample.name.is_empty()
    }

    crate::layouts! { TestFormat;
        struct SampleMessage if is_named else "name" { name: BoundedText<2>, a | b; c, d }
    }

    #[test]
    fn trailing_default_fields_are_omitted() {
        for (c, d, tail) in [(0, 0, &[][..]), (3, 0, &[3]), (0, 4, &[0, 4])] {
            let sample = SampleMessage { name: "n".into(), a: 1, b: 2, c, d };
            let bytes = [&[1, 0, 0, 0, b'n', 1, 2, 0], tail].concat();
            assert_eq!(TestFormat::to_bytes(&sample), bytes);
            assert_eq!(TestFormat::from_bytes(&bytes), Ok(sample));
        }
    }

    #[test]
    fn decoding_enforces_limits_and_checks() {
        let read = |name: &str| -> Result<SampleMessage, _> {
            TestFormat::from_bytes(&TestFormat::to_bytes(&SampleMessage {
                name: name.into(),
                ..SampleMessage::default()
            }))
        };
        assert_eq!(read(""), Err(DecodeError::Invalid("name")));
        assert_eq!(read("abc"), Err(DecodeError::Invalid("length of a text")));
        let list = |bytes: &[u8]| <BoundedList<TestFormat, 1> as ByteLayout<Vec<u8>>>::from_bytes(bytes);
        assert_eq!(list(&[1, 0, 0, 0, 7]), Ok(vec![7]));
        assert_eq!(list(&[2, 0, 0, 0, 7, 8]), Err(DecodeError::Invalid("number of items")));
    }

    #[test]
    fn oversized_count_is_rejected_before_decoding_items() {
        assert_eq!(<TestFormat as ByteLayout<SampleMessage>>::BYTES_MIN, 7);
        let bytes = [&[2, 0, 0, 0][..], &[0; 13]].concat();
        assert_eq!(
            <TestFormat as ByteLayout<Vec<SampleMessage>>>::from_bytes(&bytes),
            Err(DecodeError::Truncated)
        );
    }
}
