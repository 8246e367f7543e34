//! What happens to a node's ranks when its lease expires.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[repr(u8)]
pub enum LeaseExpiryAction {
    /// Kill the ranks. Also the default of a starter that has received no [`LeaseTerms`].
    #[default]
    Kill = 0,
    Pause = 1,
    /// Keep running. During a network partition, two attempts of a subtask may then run at once.
    Run = 2,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LeaseTerms {
    pub on_expiry: LeaseExpiryAction,
    /// Ranks that outlive the lease are killed this long after its end.
    pub outage_max_ns: u64,
}

impl LeaseTerms {
    #[must_use]
    pub fn keeps_ranks(self) -> bool {
        self.on_expiry != LeaseExpiryAction::Kill
    }
}
