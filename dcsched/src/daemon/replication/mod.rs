//! The journal's log in etcd, and the leader's side of it. dcsched/src/failover/ has the standby, which becomes a daemon.

mod compaction;
pub(crate) mod keys;
pub(crate) mod leader;
pub mod log;
pub(crate) mod maintenance;
pub mod member;

/// Returns the message that refuses new jobs while the etcd log is full because standby `member` lags behind.
pub(crate) fn lagging_standby_message(member: &str) -> String {
    format!(
        "no new jobs are taken: standby {member} is too far behind; repair it, or run dcsched failover forget {member}"
    )
}
