//! [`layouts!`](crate::layouts): encoder and decoder from one list of fields.

/// Implements [`ByteLayout`](crate::codec::ByteLayout) for structs and enums, in the format that is named first.
///
/// ```
/// use dc_model::codec::{BoundedText, ByteFormat, ByteLayout, ByteWriter};
///
/// struct Disk;
/// impl ByteFormat for Disk {}
///
/// struct Node { number: u32, name: String, drained: bool }
/// enum Event { Seen(Node), Lost { number: u32 } }
///
/// dc_model::layouts! { Disk;
///     struct Node { number, name: BoundedText<64>; drained }
///     enum Event: u8, "event" { 1 => Seen(node), 2 => Lost { number } }
/// }
///
/// let mut w = ByteWriter::new();
/// Disk::put(&Event::Seen(Node { number: 7, name: "a".into(), drained: false }), &mut w);
/// assert_eq!(w.bytes, [1, 7, 0, 0, 0, 1, 0, 0, 0, b'a']);
/// ```
///
/// List all fields, in the order in which they are encoded.
///
/// | notation | meaning |
/// |---|---|
/// | `field` | as the format writes the field's type |
/// | `field: L` | as the layout `L` writes it |
/// | `a \| b: L` | together, as `L` writes the tuple `(a, b)` |
/// | `; a, b` | appended by later versions: trailing defaults are not written, and missing fields are defaults |
/// | `struct S if check else "what"` | a decoded value that fails `check` is an invalid "what" |
/// | `enum E: u8, "what" { 1 => A, … }` | a tag and the variant's fields; also [`EnumLayout`](crate::codec::EnumLayout) |
/// | `1 if condition => A { … }` | one of several tags of a variant |
#[macro_export]
macro_rules! layouts {
    ([$($generics:tt)*] $format:ty;) => {};
    ([$($generics:tt)*] $format:ty;
        struct $name:ident $(if $check:ident else $what:literal)? { $($fields:tt)* }
        $($rest:tt)*
    ) => {
        #[allow(unused_parens)]
        impl<$($generics)*> $crate::codec::ByteLayout<$name> for $format {
            const BYTES_MIN: usize = $crate::layout_fields!(@min $name, $format; $($fields)*);

            fn put(value: &$name, w: &mut $crate::codec::ByteWriter) {
                let $crate::layout_fields!(@all [$name] { $($fields)* }) = value;
                $crate::layout_fields!(@put w, $format; $($fields)*);
            }

            fn get(r: &mut $crate::codec::ByteReader<'_>) -> Result<$name, $crate::codec::DecodeError> {
                $crate::layout_fields!(@get r, $format; $($fields)*);
                let value = $crate::layout_fields!(@all [$name] { $($fields)* });
                $(if !$check(&value) {
                    return Err($crate::codec::DecodeError::Invalid($what));
                })?
                Ok(value)
            }
        }
        $crate::layouts!([$($generics)*] $format; $($rest)*);
    };
    ([$($generics:tt)*] $format:ty;
        enum $name:ident: $tag_type:ty, $what:literal {
            $($tag:tt $(if $guard:expr)? => $variant:ident $({ $($named:tt)* })? $(($($tuple:tt)*))?),+ $(,)?
        }
        $($rest:tt)*
    ) => {
        #[allow(unused_parens, unused_variables)]
        impl<$($generics)*> $crate::codec::EnumLayout<$name> for $format {
            type Tag = $tag_type;

            fn tag(value: &$name) -> $tag_type {
                match value {
                    $($crate::layout_fields!(@all [$name::$variant] $({ $($named)* })? $(($($tuple)*))?)
                        $(if $guard)? => $tag,)+
                }
            }

            fn put_fields(value: &$name, w: &mut $crate::codec::ByteWriter) {
                match value {
                    $($crate::layout_fields!(@all [$name::$variant] $({ $($named)* })? $(($($tuple)*))?)
                        $(if $guard)? => {
                        $crate::layout_fields!(@put w, $format; $($($named)*)? $($($tuple)*)?);
                    })+
                }
            }

            fn get_fields(
                tag: $tag_type,
                r: &mut $crate::codec::ByteReader<'_>,
            ) -> Result<$name, $crate::codec::DecodeError> {
                match tag {
                    $($tag => {
                        $crate::layout_fields!(@get r, $format; $($($named)*)? $($($tuple)*)?);
                        Ok($crate::layout_fields!(@all [$name::$variant] $({ $($named)* })? $(($($tuple)*))?))
                    })+
                    _ => Err($crate::codec::DecodeError::Unknown($what)),
                }
            }
        }

        impl<$($generics)*> $crate::codec::ByteLayout<$name> for $format {
            const BYTES_MIN: usize = size_of::<$tag_type>();

            fn put(value: &$name, w: &mut $crate::codec::ByteWriter) {
                let tag = <Self as $crate::codec::EnumLayout<$name>>::tag(value);
                <Self as $crate::codec::ByteLayout<$tag_type>>::put(&tag, w);
                <Self as $crate::codec::EnumLayout<$name>>::put_fields(value, w);
            }

            fn get(r: &mut $crate::codec::ByteReader<'_>) -> Result<$name, $crate::codec::DecodeError> {
                let tag = <Self as $crate::codec::ByteLayout<$tag_type>>::get(r)?;
                <Self as $crate::codec::EnumLayout<$name>>::get_fields(tag, r)
            }
        }
        $crate::layouts!([$($generics)*] $format; $($rest)*);
    };
    ($format:ty; $($rest:tt)*) => { $crate::layouts!([] $format; $($rest)*); };
}

/// The parts of [`layouts!`] that concern a list of fields.
#[doc(hidden)]
#[macro_export]
macro_rules! layout_fields {
    // A pattern or an expression with each field as a variable of its name.
    (@all [$($path:tt)+]) => { $($path)+ };
    (@all [$($path:tt)+] ($($field:ident $(: $layout:ty)?),+)) => { $($path)+($($field),+) };
    (@all [$($path:tt)+] {
        $($($field:ident)|+ $(: $layout:ty)?),* $(,)? $(; $($($late:ident)|+ $(: $late_layout:ty)?),+ $(,)?)?
    }) => {
        $($path)+ { $($($field,)+)* $($($($late,)+)+)? }
    };
    (@put $w:ident, $format:ty;
        $($($field:ident)|+ $(: $layout:ty)?),* $(,)? $(; $($($late:ident)|+ $(: $late_layout:ty)?),+ $(,)?)?
    ) => {
        $($crate::layout_fields!(@call put, $($layout,)? $format; $crate::layout_fields!(@ref $($field)+), $w);)*
        $(
            let defaults = [$($($crate::codec::is_default($late))&&+),+];
            let mut needed = 0..defaults.iter().rposition(|is_default| !is_default).map_or(0, |last| last + 1);
            $(if needed.next().is_some() {
                $crate::layout_fields!(@call put, $($late_layout,)? $format; $crate::layout_fields!(@ref $($late)+), $w);
            })+
        )?
    };
    (@get $r:ident, $format:ty;
        $($($field:ident)|+ $(: $layout:ty)?),* $(,)? $(; $($($late:ident)|+ $(: $late_layout:ty)?),+ $(,)?)?
    ) => {
        $(let ($($field),+) = $crate::layout_fields!(@call get, $($layout,)? $format; $r)?;)*
        $($(let ($($late),+) =
            $r.read_if_remaining(|r| $crate::layout_fields!(@call get, $($late_layout,)? $format; r))?.unwrap_or_default();)+)?
    };
    (@min $name:ident, $format:ty; $($($field:ident)|+ $(: $layout:ty)?),* $(,)? $(; $($late:tt)*)?) => {
        0 $(+ $crate::codec::bytes_min::<$crate::layout_fields!(@first $($layout,)? $format), $name, _>(
            |$name { $($field,)+ .. }| $crate::codec::type_of($crate::layout_fields!(@ref $($field)+))
        ))*
    };
    (@call $method:ident, $layout:ty $(, $unused:ty)?; $($argument:expr),+) => {
        <$layout as $crate::codec::ByteLayout<_>>::$method($($argument),+)
    };
    (@first $layout:ty $(, $unused:ty)?) => { $layout };
    (@ref $field:ident) => { $field };
    (@ref $($field:ident)+) => { &($(*$field),+) };
}
