//! A site's features, QOS, licenses, reservations and use of GPUs, as the scheduler lists them.

use crate::cluster::{BudgetPeriod, BudgetUsage, ChargeWeights, MemoryRequest};
use crate::wire::fields::{Label, Labels, NodeNames};
use serde::{Deserialize, Serialize};

/// Reply to [`crate::cluster::SchedulerQuery::Site`].
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct SiteStatus {
    /// Nodes that have features, in the order of their names.
    pub features: Vec<(String, Vec<String>)>,
    pub qos: Vec<QosRow>,
    pub licenses: Vec<LicenseRow>,
    pub reservations: Vec<ReservationRow>,
    /// GPUs in use, for each row of the list of queues.
    pub queue_gpus: Vec<u64>,
    /// Total GPU-milliseconds, for each row of the list of shares.
    pub share_gpu_ms: Vec<u64>,
    /// For each row of the list of queues.
    pub queue_rules: Vec<QueueRulesRow>,
    /// For each row of the list of shares.
    pub share_budgets: Vec<BudgetRow>,
    /// Whether dc.toml gives `tmp_disk` to any node, which need not have joined.
    pub schedules_tmp: bool,
    /// Nodes that have local scratch, with its bytes, in the order of their names.
    pub tmp_disks: Vec<(String, u64)>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct QueueRulesRow {
    pub memory_default: MemoryRequest,
    pub memory_max: MemoryRequest,
    /// 0: none.
    pub cores_per_gpu: u32,
    pub charge_weights: ChargeWeights,
    pub state: crate::cluster::control::QueueState,
    pub has_whole_nodes: bool,
    /// 0: any number.
    pub nodes_max: u32,
    pub access: QueueAccessRow,
}

/// What a queue admits, in the words of dc.toml; `None` admits all.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct QueueAccessRow {
    /// Users, and groups as `@NAME`.
    pub users: Option<Vec<String>>,
    pub accounts: Option<Vec<String>>,
    pub qos: Option<Vec<String>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct BudgetRow {
    /// In GPU-hours.
    pub gpu_budget: Option<u64>,
    pub period: Option<BudgetPeriod>,
    /// Usage in the account's current period, or in total if it has none.
    pub used: BudgetUsage,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct QosRow {
    #[serde(with = "Label")]
    pub name: String,
    pub priority: u64,
    pub time_max_ms: Option<u64>,
    /// Keys of dc.toml that set a limit, with their values.
    pub limits: Vec<(String, u64)>,
    /// Jobs that have not ended.
    pub jobs: u64,
    /// Cores in use.
    pub cores: u64,
    pub gpus: u64,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct LicenseRow {
    #[serde(with = "Label")]
    pub name: String,
    pub total: u64,
    pub used: u64,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ReservationRow {
    #[serde(with = "Label")]
    pub name: String,
    #[serde(with = "NodeNames")]
    pub nodes: Vec<String>,
    /// Start of the reservation, in ms since 1970.
    pub from_ms: u64,
    pub until_ms: u64,
    /// The users who may use the reservation, as in dc.toml; "all" stands for every user.
    pub users: Vec<String>,
    #[serde(with = "Labels")]
    pub accounts: Vec<String>,
    /// Unfinished jobs that name the reservation.
    pub jobs: u64,
    pub rules: ReservationRules,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ReservationRules {
    /// The cores of each node; `None` for whole nodes.
    pub cores: Option<u64>,
    /// The word of dc.toml, such as `daily`.
    pub repeat: Option<String>,
    pub is_magnetic: bool,
}

impl SiteStatus {
    #[must_use]
    pub fn tmp_bytes_of(&self, node: &str) -> u64 {
        match self.tmp_disks.binary_search_by(|(name, _)| name.as_str().cmp(node)) {
            Ok(at) => self.tmp_disks[at].1,
            Err(_) => 0,
        }
    }

    #[must_use]
    pub fn features_of(&self, node: &str) -> &[String] {
        let found = self.features.binary_search_by(|(name, _)| name.as_str().cmp(node));
        found.map_or(&[], |at| &self.features[at].1)
    }
}
