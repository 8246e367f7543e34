//! The difference between two versions of the file: changes that a running daemon applies, and changes that
//! need a restart.

use crate::config::EffectiveSetting;
use std::collections::BTreeMap;

/// The keys that differ between two versions of dc.toml, by name and in order, such as `scheduler.lease` and
/// `node.memory`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConfigDiff {
    /// Keys whose changes take effect at once.
    pub live: Vec<String>,
    /// Keys whose changes take effect after a restart of the daemon.
    pub needs_restart: Vec<String>,
}

impl ConfigDiff {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.live.is_empty() && self.needs_restart.is_empty()
    }

    /// Compares two lists of effective settings; for a daemon that uses only some keys of dc.toml, such as
    /// [`crate::NodeConfigSettings::entries`].
    #[must_use]
    pub fn between(old: &[EffectiveSetting], new: &[EffectiveSetting]) -> Self {
        let mut diff = Self::default();
        let mut all: BTreeMap<String, (Option<&EffectiveSetting>, Option<&EffectiveSetting>)> =
            BTreeMap::new();
        for entry in old {
            all.entry(entry.name()).or_default().0 = Some(entry);
        }
        for entry in new {
            all.entry(entry.name()).or_default().1 = Some(entry);
        }
        for (name, pair) in all {
            let changed = match pair {
                (Some(old), Some(new)) => (old.value != new.value).then_some(new),
                (old, new) => old.or(new),
            };
            if let Some(entry) = changed {
                diff.add_key(entry.key.is_reloadable(), name);
            }
        }
        diff
    }

    fn add_key(&mut self, is_live: bool, name: String) {
        if is_live { self.live.push(name) } else { self.needs_restart.push(name) }
    }
}
