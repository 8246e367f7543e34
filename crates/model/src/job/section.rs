//! The sections of a job record's payload: tag, length, bytes. A reader skips unknown sections whose tag has
//! the highest bit set, and rejects any other unknown section.

use crate::codec::{ByteReader, ByteWriter, DecodeError};

/// The lowest tag of an optional section: readers may skip unknown tags from this number on.
pub(super) const OPTIONAL_TAG_MIN: u16 = 0x8000;

pub(super) fn put(w: &mut ByteWriter, tag: u16, body: impl FnOnce(&mut ByteWriter)) {
    w.u16(tag);
    w.u16(0);
    let at = w.bytes.len();
    w.u32(0);
    body(w);
    let len = w.bytes.len() - at - 4;
    // A record this long is rejected as a whole before it is written.
    let len = u32::try_from(len).unwrap_or(u32::MAX);
    if let Some(field) = w.bytes.get_mut(at..at + 4) {
        field.copy_from_slice(&len.to_le_bytes());
    }
}

/// Passes each section of a job record's payload to `take`. Tags must be in rising order; an unknown tag is an error,
/// unless it is optional.
pub(super) fn for_each_section<'a>(
    payload: &'a [u8],
    mut take: impl FnMut(u16, &mut ByteReader<'a>) -> Result<bool, DecodeError>,
) -> Result<(), DecodeError> {
    let mut r = ByteReader::new(payload);
    let mut last = 0;
    while !r.rest().is_empty() {
        let tag = r.u16()?;
        if r.u16()? != 0 || tag <= last {
            return Err(DecodeError::Invalid("section"));
        }
        last = tag;
        let mut body = ByteReader::new(r.bytes()?);
        let known = take(tag, &mut body)?;
        if known {
            body.expect_end()?;
        } else if tag < OPTIONAL_TAG_MIN {
            return Err(DecodeError::Unknown("section"));
        }
    }
    Ok(())
}

/// Declares a struct of options, its `Default`, and the sections of those that have one. A section is written only
/// if its option differs from the default, and one that holds the default is invalid: each job has one encoding.
macro_rules! options {
    ($(#[$meta:meta])* pub struct $name:ident {
        $($(#[$doc:meta])* $field:ident: $type:ty = $default:expr $(, section $tag:literal $word:literal $layout:ty)?;)+
    }) => {
        $(#[$meta])*
        pub struct $name {
            $($(#[$doc])* pub $field: $type,)+
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $default,)+ }
            }
        }

        impl $name {
            pub(super) const SECTIONS: &[(u16, &str)] = &[$($(($tag, $word),)?)+];

            /// Writes the section of this tag, if it is one of these options' and is needed.
            pub(super) fn put_section(&self, tag: u16, w: &mut $crate::codec::ByteWriter) {
                match tag {
                    $($($tag if !self.$field.eq(&$default) => $crate::job::section::put(w, tag, |w| {
                        <$layout as $crate::codec::ByteLayout<$type>>::put(&self.$field, w);
                    }),)?)+
                    _ => {}
                }
            }

            /// Reads the section of this tag; returns whether it is one of these options'.
            pub(super) fn get_section(
                &mut self,
                tag: u16,
                r: &mut $crate::codec::ByteReader<'_>,
            ) -> Result<bool, $crate::codec::DecodeError> {
                let is_default = match tag {
                    $($($tag => {
                        self.$field = <$layout as $crate::codec::ByteLayout<$type>>::get(r)?;
                        self.$field.eq(&$default)
                    })?)+
                    _ => return Ok(false),
                };
                if is_default { Err($crate::codec::DecodeError::Invalid("section")) } else { Ok(true) }
            }
        }
    };
}

pub(super) use options;
