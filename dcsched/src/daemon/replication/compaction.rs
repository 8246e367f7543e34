//! Discards etcd's history, which dc never reads. etcd does that only for all keys at once, so the history of an
//! etcd that others use is left to its operator.

use super::log::{EtcdLog, EtcdLogError, REVISIONS_PER_SEARCH_MAX};
use dc_config::CompactionPolicy;
use dc_model::Tick;
use dc_model::syntax::escape::escape_controls;
use tracing::{info, warn};

/// The time between two compactions of etcd's history, and the minimum age of the history that they discard.
const COMPACT_INTERVAL_NS: u64 = 30_000_000_000;
/// How long etcd counts as shared after the last key of others was seen.
const SHARED_FOR_NS: u64 = 120 * COMPACT_INTERVAL_NS;
/// How many of the newest revisions are searched for keys of others. A lock may exist at one revision only.
const REVISIONS_SEARCHED_MAX: usize = 512;

pub struct HistoryCompactor {
    policy: CompactionPolicy,
    /// The etcd revision up to which the next compaction discards history, and when that is due.
    next: Option<(u64, Tick)>,
    /// When a key that does not belong to dc was last seen, if etcd still counts as shared.
    foreign_key_seen: Option<Tick>,
}

impl HistoryCompactor {
    pub fn new(policy: CompactionPolicy) -> Self {
        Self { policy, next: None, foreign_key_seen: None }
    }

    /// Compacts etcd's history if that is due and allowed. `revision` is etcd's current revision.
    pub fn maybe_compact(&mut self, log: &mut EtcdLog, revision: u64, now: Tick) -> Result<(), EtcdLogError> {
        if self.policy == CompactionPolicy::Never || matches!(self.next, Some((_, due)) if now < due) {
            return Ok(());
        }
        let earlier = self.next.replace((revision, now + COMPACT_INTERVAL_NS));
        if self.policy == CompactionPolicy::Auto {
            let first = match earlier {
                Some((earlier, _)) => earlier.min(revision),
                None => revision,
            };
            let revisions: Vec<_> = (first..=revision).rev().take(REVISIONS_SEARCHED_MAX).collect();
            let mut found = revisions.chunks(REVISIONS_PER_SEARCH_MAX).map(|some| log.find_non_dc_key(some));
            self.record_search(found.find_map(Result::transpose).transpose()?, now);
        }
        match earlier {
            Some((revision, _)) if self.foreign_key_seen.is_none() => log.compact(revision),
            _ => Ok(()),
        }
    }

    fn record_search(&mut self, foreign_key: Option<String>, now: Tick) {
        if let Some(key) = foreign_key {
            if self.foreign_key_seen.replace(now).is_none() {
                warn!(
                    "etcd has keys of others, such as {:.100}, so dc does not compact it: give etcd \
                     --auto-compaction-retention, or it fills up; compact in [failover] of dc.toml overrides this",
                    escape_controls(&key).to_string()
                );
            }
        } else if self.foreign_key_seen.take_if(|seen| now - *seen >= SHARED_FOR_NS).is_some() {
            info!("etcd has had only dc's keys for an hour, so dc compacts it");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_is_shared_until_an_hour_after_the_last_foreign_key() {
        let mut compactor = HistoryCompactor::new(CompactionPolicy::Auto);
        for (minute, key, is_shared) in [
            (0, None, false),
            (1, Some("a"), true),
            (30, Some("b"), true),
            (89, None, true),
            (90, None, false),
        ] {
            compactor.record_search(key.map(str::to_owned), minute * 60_000_000_000);
            assert_eq!(compactor.foreign_key_seen.is_some(), is_shared, "minute {minute}");
        }
    }
}
