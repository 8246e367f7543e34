//! The schedulers of a cluster with fail-over.

use crate::wire::fields::Text;
use serde::{Deserialize, Serialize};

/// The body of [`crate::cluster::FromClient::Failover`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FailoverRequest {
    List,
    /// Hands leadership to the named member or, without a name, to the best one. The reply is the new leader's name.
    HandOver {
        #[serde(with = "Text::<64>")]
        to: String,
    },
    /// Asks for a reply as soon as the current peers and tokens files would survive a fail-over.
    ShareKeys,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct FailoverMemberRow {
    #[serde(with = "Text::<64>")]
    pub name: String,
    pub is_leader: bool,
    /// Whether the member has been silent for as long as it takes a standby to take over.
    pub is_lost: bool,
    /// The last record on the member's disk.
    pub last_record: u64,
    /// Number of records that the member lacks.
    pub records_behind: u64,
    /// Age of the member's state.
    pub lag_ms: u64,
    #[serde(with = "Text::<64>")]
    pub version: String,
    /// The member's dc.toml or time zone differs from the leader's.
    pub has_other_settings: bool,
    pub host: HeadHostStatus,
}

/// A scheduler's view of its own host. 0 means unknown, or never.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct HeadHostStatus {
    /// Disk usage of the state directory and of the accounting database, in percent.
    pub state_percent: u8,
    pub accounting_percent: u8,
    /// Start of the host's last successful backup, in seconds since 1970.
    pub backup_s: u64,
    /// How far a standby's wall clock is ahead of the cluster's, if it is wrong. Sent only to the leader.
    pub clock_ahead_s: i64,
}

impl FailoverMemberRow {
    #[must_use]
    pub fn role(&self) -> &'static str {
        match (self.is_leader, self.is_lost) {
            (true, _) => "leader",
            (_, true) => "lost",
            _ => "standby",
        }
    }

    #[must_use]
    pub fn settings_label(&self) -> &'static str {
        if self.has_other_settings { "differs" } else { "same" }
    }
}
