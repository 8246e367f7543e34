//! The scheduler daemon: an event loop around the cluster core. Connections, the journal and signals supply the events.
//! The core makes all decisions; the daemon journals them first and sends them afterwards.
//!
//! `event_loop` is the loop; `nodes` and `requests` handle messages from nodes and clients; `actions` carries out the
//! core's actions; `journal` makes decisions durable.

mod actions;
mod alarms;
pub(crate) mod clock;
mod clock_skew;
mod event_loop;
mod full_disk;
mod groups;
mod heap;
pub mod journal;
mod leadership;
pub(crate) mod net;
mod nodes;
pub mod private;
mod providers;
mod query;
mod reload;
mod requests;
pub(crate) mod services;
mod settings;
mod signals;
mod startup;
mod submit_filter;
mod subscriptions;

pub use heap::HugePageCollapser;
pub use journal::aux_state::AuxiliaryJournalState;
pub use journal::replay::JournalReplay;
pub use settings::DaemonSettings;
pub use startup::{check_config, run};

pub(crate) use clock::now;
pub(crate) use journal::is_snapshot_due;
pub(crate) use leadership::DaemonLeadership;
pub(crate) use net::poller::{EventPoller, PollInterest};
pub(crate) use requests::submission::{
    RawSubmission, SubmissionLimits, spec_from_bytes, validate_submission,
};
pub(crate) use services::metrics::MetricsServer;
pub(crate) use settings::cluster_id;
pub(crate) use signals::{DaemonSignals, SignalAction};
pub(crate) use startup::{DaemonStartup, OpenedSchedulerState, load_config, store_options};

use dc_config::SiteConfig;
use dc_model::{JobUuid, SubtaskId, Tick};
use dcsched_core::cluster::{Cluster, ClusterAction, ClusterEvent, JobId, NodeId};
use dcsched_store::StoreError;
use journal::SchedulerJournal;
use net::connections::{ConnectionId, ConnectionTable};
use net::listeners::SchedulerListeners;
use nodes::NodeRuntimeInfo;
use nodes::node_lists::SentNodeLists;
use query::job_cache::JobCache;
use query::progress::RankProgressTable;
use requests::background_validation::BackgroundValidator;
use services::time_limit_warnings::TimeLimitWarnings;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use subscriptions::registry::SubscriberRegistry;
use thiserror::Error;

/// Command-line options of the daemon.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DaemonOptions {
    /// The configuration file, where one was named.
    pub config: Option<PathBuf>,
}

/// Why the daemon ended by itself.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum DaemonError {
    /// The daemon cannot start. The text is one line.
    #[error("{0}")]
    Startup(String),
    /// The journal has stopped: nothing is acknowledged any more.
    #[error(
        "the journal has stopped: {0}. What was acknowledged is on disk; check the disk and start dcsched \
         again, ranks keep running meanwhile"
    )]
    Journal(StoreError),
    #[error("the scheduler cannot go on: {0}")]
    System(String),
    /// The leader of a fail-over has to become a standby.
    #[error("{0}")]
    StepsDown(String),
}

impl DaemonError {
    #[must_use]
    pub fn status(&self) -> u8 {
        match self {
            Self::Startup(_) => dc_model::exit::DC_ERROR,
            Self::Journal(_) | Self::System(_) | Self::StepsDown(_) => 1,
        }
    }
}

impl From<StoreError> for DaemonError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Mirror(why) => Self::StepsDown(why),
            error => Self::Journal(error),
        }
    }
}

/// A request that the core is deciding, and the connection that waits for the reply.
#[derive(Clone, PartialEq, Eq, Debug)]
struct PendingClientRequest {
    connection: ConnectionId,
    request: u64,
    remarks: requests::submission::SubmissionRemarks,
}

/// A reply that is held back until its decision is durable.
#[derive(Debug)]
struct DeferredReply {
    mark: u64,
    connection: ConnectionId,
    kind: u8,
    body: Vec<u8>,
}

pub struct Daemon {
    options: DaemonOptions,
    config: SiteConfig,
    settings: DaemonSettings,
    core: Cluster,
    journal: SchedulerJournal,
    /// This head's state as leader; `None` without fail-over.
    leadership: Option<DaemonLeadership>,
    poller: EventPoller,
    signals: DaemonSignals,
    listeners: SchedulerListeners,
    connections: ConnectionTable,
    /// When the nodes are next sent each other's addresses.
    address_broadcast_due: Option<u64>,
    keys: net::peers::KeyDistribution,
    /// The connection of each node.
    node_connections: BTreeMap<NodeId, ConnectionId>,
    /// Connections of nodes that wait for their id, by node name.
    registering: BTreeMap<String, ConnectionId>,
    node_facts: BTreeMap<NodeId, NodeRuntimeInfo>,
    /// The newest report of each starter that was forwarded, so that none is forwarded twice.
    last_forwarded_reports: BTreeMap<(JobUuid, NodeId, u64), u64>,
    job_cache: JobCache,
    queues: requests::queues::QueuePolicyState,
    groups: groups::GroupLookups,
    subscribers: SubscriberRegistry,
    congested_subscribers: BTreeSet<(ConnectionId, JobId)>,
    start_forecast: query::starts::StartForecast,
    /// Subscribers that will be asked to merge a job's results once they have been sent all earlier decisions.
    pending_merge_requests: BTreeSet<(ConnectionId, JobId, JobUuid)>,
    pending_requests: BTreeMap<u64, PendingClientRequest>,
    last_request: u64,
    deferred_replies: VecDeque<DeferredReply>,
    /// Frames for starters, sent together at the end of the loop iteration.
    starter_outbox: BTreeMap<(NodeId, JobUuid), Vec<u8>>,
    /// The nodes where a job has a starter.
    starter_nodes: BTreeMap<JobId, BTreeSet<NodeId>>,
    /// For each starter, the list of the job's nodes that it was sent.
    sent_node_lists: SentNodeLists,
    fences: nodes::fences::MpiFences,
    silences: dc_job::silence::SilenceJudge,
    providers: providers::NodeProviders,
    /// Progress of running attempts, as their ranks report it.
    progress: RankProgressTable,
    /// Jobs whose ranks are to be warned before their time limit.
    warnings: TimeLimitWarnings,
    mails: services::mail::MailQueue,
    alarms: alarms::AlarmMonitor,
    clocks: clock_skew::ClockSkewMonitor,
    cron_lateness: services::cron::CronLateness,
    /// Nodes on which a job's starter was not launched, because their version lacks the named option.
    outdated_nodes: Vec<(NodeId, JobUuid, &'static str)>,
    /// Start times of the running attempts.
    attempt_start_times: BTreeMap<(JobId, SubtaskId), Tick>,
    /// Jobs suspended by a signal: ranks that start later are suspended too.
    suspended_jobs: BTreeSet<JobId>,
    /// Jobs continued after a suspension. A node that registers again may have missed the signal.
    continued_jobs: BTreeSet<JobId>,
    /// Connections with unread input left from the last loop iteration.
    connections_with_input: BTreeSet<ConnectionId>,
    /// Connections to close at the end of the loop iteration, with the reason.
    connections_to_close: Vec<(ConnectionId, Option<String>)>,
    /// Connections whose submissions wait for space in the journal.
    parked: VecDeque<ConnectionId>,
    validator: BackgroundValidator,
    submit_filter: submit_filter::SubmitFilter,
    aux_state: journal::aux_state::AuxiliaryJournalState,
    accounting: services::accounting::AccountingWorker,
    usage: dcsched_accounting::monitor::UsageMonitor,
    metrics: services::metrics::MetricsServer,
    /// The reason for refusal, if the job that the scheduler has just submitted on a user's behalf was refused.
    internal_submit_error: Option<String>,
    actions: Vec<ClusterAction>,
    refusal_log_limiter: net::lifecycle::LogRateLimiter,
    keep_alive_due: u64,
    /// A large job ended in this loop iteration, so its memory can be returned to the system.
    needs_heap_trim: bool,
    huge_pages: HugePageCollapser,
    own_uid: u32,
}

impl Daemon {
    /// Passes an event to the core and carries out the resulting actions.
    fn step_core(&mut self, event: ClusterEvent) -> Result<(), DaemonError> {
        let mut actions = std::mem::take(&mut self.actions);
        self.core.step(clock::now(), event, &mut actions);
        let done = actions.drain(..).try_for_each(|action| self.perform_action(action));
        self.actions = actions;
        (self.accounting.reported_usage, self.accounting.reported_run) = Default::default();
        done
    }

    /// Schedules a connection to be closed at the end of the loop iteration.
    fn close_later(&mut self, connection: ConnectionId, why: impl Into<String>) {
        self.connections_to_close.push((connection, Some(why.into())));
    }
}
