//! The difference between two versions of the file: changes that a running daemon applies, and changes that
//! need a restart.

use crate::config::{EffectiveSetting, SiteConfig};
use crate::node::NodeTable;
use std::collections::BTreeMap;

/// How many changed nodes at most a configuration diff lists by name.
const NODES_LISTED_MAX: usize = 100;

/// The keys that differ between two versions of dc.toml, by name and in order, such as `scheduler.lease` and
/// `nodes.n1.memory`.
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

/// Compares two versions of dc.toml. Keys of `[node]` are reported as such, keys of `[[nodes]]` with the node's name.
#[must_use]
pub fn diff_configs(old: &SiteConfig, new: &SiteConfig) -> ConfigDiff {
    let mut diff = ConfigDiff::between(&old.entries, &new.entries);
    let empty = NodeTable::default();
    let mut names: Vec<_> = old.nodes.keys().chain(new.nodes.keys()).collect();
    names.sort();
    names.dedup();
    let mut listed = 0;
    for name in names {
        let part = |config: &SiteConfig| config.nodes.get(name).cloned();
        let (old, new) = (part(old), part(new));
        let (old, new) = (old.as_deref().unwrap_or(&empty), new.as_deref().unwrap_or(&empty));
        if old == new {
            continue;
        }
        listed += 1;
        if listed > NODES_LISTED_MAX {
            break;
        }
        let written = |part: &NodeTable| {
            part.explicit_values()
                .into_iter()
                .map(|(key, value)| EffectiveSetting { key, value, line: None })
                .collect::<Vec<_>>()
        };
        let one = ConfigDiff::between(&written(old), &written(new));
        let named = |key: &String| key.replacen("node.", &format!("nodes.{name}."), 1);
        diff.live.extend(one.live.iter().map(named));
        diff.needs_restart.extend(one.needs_restart.iter().map(named));
    }
    diff
}
