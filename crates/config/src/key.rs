//! The definition of a key in the file: table, name and kind, default, and whether a reload may change it.

use crate::kinds::ValueKind;

#[derive(Debug)]
pub struct ConfigKey<K: ValueKind> {
    /// The key's table, such as `scheduler`; `node` for keys of `[node]` and `[[nodes]]`.
    pub table: &'static str,
    pub name: &'static str,
    pub kind: K,
    /// The default value; unused if `derived_default` is set.
    pub default_value: K::Value,
    /// A description of the default, if it is derived from other settings.
    pub derived_default: Option<&'static str>,
    /// Whether a running daemon applies a new value when it rereads dc.toml.
    pub is_reloadable: bool,
}

/// A dc.toml key with its value type erased: for the manual page, for messages, and for the tests that compare them.
pub trait AnyConfigKey: Sync {
    fn table(&self) -> &'static str;
    fn name(&self) -> &'static str;
    /// Describes the values that the key accepts, in words, with their range.
    fn describe_accepted_values(&self) -> String;
    /// The key's default value, in TOML syntax or in words.
    fn default_text(&self) -> String;
    /// Whether a running daemon applies a new value when it rereads dc.toml.
    fn is_reloadable(&self) -> bool;
}

impl<K: ValueKind + Sync> AnyConfigKey for ConfigKey<K>
where
    K::Value: Sync,
{
    fn table(&self) -> &'static str {
        self.table
    }

    fn name(&self) -> &'static str {
        self.name
    }

    fn describe_accepted_values(&self) -> String {
        self.kind.describe_accepted_values()
    }

    fn default_text(&self) -> String {
        self.derived_default.map_or_else(|| self.kind.format(&self.default_value), str::to_owned)
    }

    fn is_reloadable(&self) -> bool {
        self.is_reloadable
    }
}
