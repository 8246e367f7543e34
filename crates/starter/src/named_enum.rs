//! Enums with the names that docs/design/starter-states.md uses for their variants.

/// Defines an enum whose variants know the names they have in the transition tables of docs/design/starter-states.md.
macro_rules! named_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$vdoc:meta])* $variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $name { $($(#[$vdoc])* $variant,)* }

        #[cfg(test)] // For the table's sake alone.
        impl $name {
            /// All variants, in the table's order.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            #[must_use]
            pub fn word(self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }
        }
    };
}

pub(super) use named_enum;
