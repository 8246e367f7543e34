//! The cluster's state machine: which job gets which cores of which node, and what follows when nodes join, fall silent
//! or are lost. Decisions within a job are made by [`dc_job::job::Job`]. `(now, event)` in, actions out.
//!
//! Some decisions between jobs are journalled: that a job exists, that a node was seen, is up,
//! lost or drained, and what an allocation holds. A job's cores are not journalled: nodes report what runs when they
//! register, and cores are assigned anew after a restart.

mod dispatch;
mod event;
mod planning;
mod query;
mod runs;
#[cfg(test)]
mod tests;

pub use dc_model::cluster::{JobKind, RunId, Target};
pub use dc_model::{JobId, NodeId};
pub use dcsched_fit::{ShapeRules, SiteSwitch};
pub use dcsched_policy::{
    AccountList, AccountPolicy, AllowList, BudgetPeriodStart, MaintenanceWindow, NodeFeatures, NodeTmpDisks,
    NodeWeights, OperatorReservation, PendingReason, QosPolicy, QueuePolicy, SchedulingPolicy, SiteCalendar,
    SiteLicense, UserPolicy,
};
pub use dcsched_state::{
    ClientRequestId, ClusterAction, ClusterConfig, ClusterReplayError, DecodeSpecFn, DuplicateNode, JobMeter,
    JobView, NodeRegistration, NodeView, PassCounts, PreemptionHistory, ProviderCommand, RenameJobFn,
    ScriptInterruption, ScriptNode, ScriptStepHistory, ShortenRecordFn, Tables,
};
pub use event::ClusterEvent;
pub use planning::admission::admit::{eligible_node_filter, policy_hold_with_update_keys};
pub use planning::admission::change::check_change;
pub use planning::admission::dependencies::{JobNameFn, UNMET_DEPENDENCY_PREFIX};
pub use planning::admission::shape::{ArrayTaskNeed, complete_shape, subtask_memory_rules};
pub use planning::admission::step::must_step_wait;
pub use planning::admission::time_limit::{adapt_own_job, default_time_ns, time_limit_warning};
pub use planning::placement::forecast::{ForecastStart, forecast_starts};
pub use planning::power::saving::PowerRules;
pub use planning::preemption::claims::is_preemption_enabled;
pub use planning::priority::multifactor::{priority_factors, priority_weights};
pub use planning::refusal::Refusal;
pub use planning::rules::licenses::license_rows;
pub use planning::submission::{DecodedSubmission, JobSubmission, is_large_job};
pub use query::Status;
pub use query::policy_warnings::policy_warnings;
pub use query::reason_code::{accounts_of_user, default_queue, job_priority, pass_counts};
pub use query::site_rows::{fair_share_rows, queue_rows, reservation_job_count, site_info};
pub use query::status::{latest_allowed_start, maintenance_texts};
pub use query::stuck::find_stuck_job;
pub use runs::control::orders::ControlEvent;
pub use runs::control::power::{node_demand_of, node_demands};
pub use runs::jobs::suspend::check_suspension;
pub use runs::jobs::tasks::check_task_suspension;
pub use runs::nodes::start_failure::is_refused_by_nodes;

use dc_job::job::{JobAction, JobSpec};
use dc_model::Tick;
use dc_model::cluster::{ClusterRecord, ResourceRequest};
use dcsched_state::AfterSync;
use planning::admission::dependencies::DependencyTracker;
use planning::moves::drain::MovingDrains;
use planning::moves::gaps::TornGapStop;
use planning::power::saving::PowerSaving;
use planning::preemption::claims::PreemptionState;
use runs::downtime::stalls::JobDowntimes;
use runs::jobs::acks::PendingReportAcks;
use runs::jobs::step_failure::DeferredScriptEnds;
use runs::nodes::reboot::RebootTimers;
use runs::occupancy::launches::HeldLaunches;

/// The scheduler's state machine for all jobs and nodes.
#[derive(Default, Debug)]
pub struct Cluster {
    tables: Tables,
    dependencies: DependencyTracker,
    preemption: PreemptionState,
    moves: MovingDrains,
    reboot_timers: RebootTimers,
    power: PowerSaving,
    downtime: JobDowntimes,
    held_launches: HeldLaunches,
    deferred_ends: DeferredScriptEnds,
    acks: PendingReportAcks,
    unsynced_submissions: AfterSync<(ClientRequestId, JobId)>,
    /// Decisions of jobs, each with its sequence number within its job.
    unsynced_decisions: AfterSync<(JobId, u64)>,
    unsynced_node_ups: AfterSync<NodeId>,
    torn_gap_stop: TornGapStop,
    has_started: bool,
    /// When the nodes that are down, reboot or have a provider are next examined.
    next_node_check: Tick,
    /// While a report of ended attempts is handled: the latest end time among the attempts of its job.
    reported_end: Option<Tick>,
    scratch_actions: Vec<JobAction>,
}

impl Cluster {
    #[must_use]
    pub fn new(config: ClusterConfig) -> Self {
        Self { tables: Tables { config, ..Tables::default() }, ..Self::default() }
    }

    /// See [`Tables::from_snapshot`]. Later records go to [`Self::replay`].
    pub fn from_snapshot(
        config: ClusterConfig,
        bytes: &[u8],
        spec: &mut dyn FnMut(&ResourceRequest, &[u8]) -> Option<JobSpec>,
    ) -> Result<Self, dc_model::codec::DecodeError> {
        Ok(Self { tables: Tables::from_snapshot(config, bytes, spec)?, ..Self::default() })
    }

    /// Applies a journal record, before [`ClusterEvent::Start`]. `spec` decodes a submitted job.
    ///
    /// # Errors
    /// When the record contradicts the state before it, or its job cannot be decoded.
    pub fn replay(
        &mut self,
        record: &ClusterRecord,
        spec: impl FnOnce(&ResourceRequest, &[u8]) -> Option<JobSpec>,
    ) -> Result<(), ClusterReplayError> {
        self.tables.queue_index.drop_node_map();
        self.torn_gap_stop.on_replayed(record);
        self.tables.apply_record(record, spec)
    }

    /// Sets the sequence number of the journal's last record. All records up to that one are durable.
    pub fn set_last_seq(&mut self, seq: u64) {
        self.tables.journal.set_last_seq(seq);
    }

    /// Applies new timeouts and limits. A changed lease applies to a node once it registers again; until then the node
    /// uses the lease last sent to it.
    pub fn set_config(&mut self, config: ClusterConfig) {
        self.tables.config = config;
    }
}
