//! The definition of a key in the file: table, name and kind, default, and whether a reload may change it.

use crate::kinds::Kind;

#[derive(Debug)]
pub struct Key<K: Kind> {
    /// The key's table, such as `scheduler`; `node` for keys of `[node]` and `[[nodes]]`.
    pub table: &'static str,
    pub name: &'static str,
    pub kind: K,
    /// The default value; unused if `derived_default` is set.
    pub initial: K::Value,
    /// A description of the default, if it is derived from other settings.
    pub follows: Option<&'static str>,
    /// Whether a running daemon applies a new value.
    pub is_live: bool,
}

/// A key of any kind: for the manual page, for messages, and for the tests that compare them.
pub trait AnyKey: Sync {
    fn table(&self) -> &'static str;
    fn name(&self) -> &'static str;
    /// The accepted values, in words, with their range.
    fn says(&self) -> String;
    /// The default, in the syntax of the file or in words.
    fn default(&self) -> String;
    /// Whether a running daemon applies a new value.
    fn is_live(&self) -> bool;
}

impl<K: Kind + Sync> AnyKey for Key<K>
where
    K::Value: Sync,
{
    fn table(&self) -> &'static str {
        self.table
    }

    fn name(&self) -> &'static str {
        self.name
    }

    fn says(&self) -> String {
        self.kind.says()
    }

    fn default(&self) -> String {
        self.follows.map_or_else(|| self.kind.show(&self.initial), str::to_owned)
    }

    fn is_live(&self) -> bool {
        self.is_live
    }
}
