//! Discards etcd's history, which dc never reads. etcd does that only for all keys at once, so the history of an
//! etcd that others use is left to its operator.

use super::log::{EtcdLog, EtcdLogError};
use dc_config::CompactionPolicy;
use dc_model::Tick;
use dc_model::syntax::escape::escape_controls;
use tracing::{info, warn};

/// The time between two compactions of etcd's history, and the minimum age of the history that they discard.
const COMPACT_INTERVAL_NS: u64 = 30_000_000_000;

pub struct HistoryCompactor {
    policy: CompactionPolicy,
    /// The etcd revision up to which the next compaction discards history, and when that is due.
    next: Option<(u64, Tick)>,
    /// The last check found keys that do not belong to dc.
    is_shared: bool,
}

impl HistoryCompactor {
    pub fn new(policy: CompactionPolicy) -> Self {
        Self { policy, next: None, is_shared: false }
    }

    /// Compacts etcd's history if that is due and allowed. `revision` is etcd's current revision.
    pub fn maybe_compact(&mut self, log: &mut EtcdLog, revision: u64, now: Tick) -> Result<(), EtcdLogError> {
        if self.policy == CompactionPolicy::Never || self.next.is_some_and(|(_, due)| now < due) {
            return Ok(());
        }
        let earlier = self.next.replace((revision, now + COMPACT_INTERVAL_NS));
        if self.policy == CompactionPolicy::Auto {
            self.check_for_foreign_keys(log)?;
        }
        earlier.filter(|_| !self.is_shared).map_or(Ok(()), |(revision, _)| log.compact(revision))
    }

    fn check_for_foreign_keys(&mut self, log: &mut EtcdLog) -> Result<(), EtcdLogError> {
        let key = log.find_non_dc_key()?;
        match (&key, self.is_shared) {
            (Some(key), false) => warn!(
                "etcd has keys of others, such as {:.100}, so dc does not compact it: give etcd \
                 --auto-compaction-retention, or it fills up; compact in [failover] of dc.toml overrides this",
                escape_controls(key).to_string()
            ),
            (None, true) => info!("etcd has only dc's keys, so dc compacts it"),
            _ => {}
        }
        self.is_shared = key.is_some();
        Ok(())
    }
}
