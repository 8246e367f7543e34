//! The schedulers of a cluster with fail-over.

/// The body of [`super::FromClient::Failover`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Order {
    List,
    /// Give the leadership to this member; without a name, to the best one. The answer is its name.
    HandOver {
        to: String,
    },
    /// Answered when the files of peers and tokens, as they are, would survive a fail-over.
    ShareKeys,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Member {
    pub name: String,
    pub is_leader: bool,
    /// It has not reported for a takeover time.
    pub is_lost: bool,
    /// The last record on its disk.
    pub record: u64,
    /// The records that it lacks.
    pub behind: u64,
    /// The age of its state.
    pub lag_ms: u64,
    pub version: String,
    /// Its dc.toml or time zone differs from the leader's.
    pub has_other_settings: bool,
    pub host: HostFacts,
}

/// What a scheduler knows of its own host. 0 stands for unknown, or never.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct HostFacts {
    /// How full the disks of the state directory and of the books are.
    pub state_percent: u8,
    pub books_percent: u8,
    /// The start of the last good backup there, in seconds since 1970.
    pub backup_s: u64,
    /// How far a standby's time of day is ahead of the cluster's, if it is wrong. Only the leader is told.
    pub clock_ahead_s: i64,
}

impl Member {
    #[must_use]
    pub fn role(&self) -> &'static str {
        match (self.is_leader, self.is_lost) {
            (true, _) => "leader",
            (_, true) => "lost",
            _ => "standby",
        }
    }

    #[must_use]
    pub fn settings(&self) -> &'static str {
        if self.has_other_settings { "differs" } else { "same" }
    }
}
