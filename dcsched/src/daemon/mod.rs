//! The scheduler daemon: an event loop around the cluster core. Connections, the journal and signals supply the events.
//! The core makes all decisions; the daemon journals them first and sends them afterwards.
//!
//! `event_loop` is the loop; `nodes` and `requests` handle messages from nodes and clients; `actions` carries out the
//! core's actions; `journal` makes decisions durable.

mod alarms;
mod arrivals;
mod aside;
mod attach;
mod authority;
pub(crate) mod books;
mod change;
mod clients;
pub(crate) mod clock;
mod clocks;
mod cron;
mod details;
mod enrol;
mod fences;
mod follower;
mod followers;
mod grace;
mod heap;
mod http;
mod inbox;
mod journal;
mod known;
mod leading;
mod links;
pub(crate) mod listeners;
mod listing;
mod long_answers;
mod mail;
mod metrics;
mod nodes;
mod noted;
mod notify;
mod open;
mod operator;
mod own_stop;
mod peers;
mod perform;
mod places;
mod poller;
mod position;
mod preempt;
pub mod private;
mod progress;
mod providers;
mod queues;
pub mod records;
mod reload;
mod remarks;
mod replay;
mod rows;
mod settings;
mod signals;
mod site_command;
mod stop;
mod submission;
mod submit;
mod task_entries;
mod tasks;
mod tell;
mod turn;
mod usage;
mod variables;
mod warnings;
mod why;

pub use heap::HugePages;
pub use noted::Noted;
pub use open::{check_config, run};
pub use replay::Replay;
pub use settings::Settings;

pub(crate) use clock::now;
pub(crate) use journal::is_snapshot_due;
pub(crate) use leading::Leading;
pub(crate) use metrics::Metrics;
pub(crate) use open::{Opened, Start, configuration, store_options};
pub(crate) use poller::{Interest, Poller};
pub(crate) use settings::cluster_id;
pub(crate) use signals::{Signals, Wish};

use aside::Aside;
use dc_config::Config;
use dc_model::{JobUuid, SubtaskId, Tick};
use dcsched_core::cluster::{Action, Cluster, Event, JobId, NodeId};
use dcsched_store::StoreError;
use followers::Followers;
use journal::Journal;
use known::Known;
use links::{LinkId, Links};
use listeners::Listeners;
use nodes::NodeFacts;
use places::Places;
use progress::Progress;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use thiserror::Error;
use warnings::Warnings;

/// Command-line options of the daemon.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// The configuration file, where one was named.
    pub config: Option<PathBuf>,
}

/// Why the daemon ended by itself.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Failed {
    /// The daemon cannot start. The text is one line.
    #[error("{0}")]
    Begin(String),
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

impl Failed {
    #[must_use]
    pub fn status(&self) -> u8 {
        match self {
            Self::Begin(_) => dc_model::exit::DC_ERROR,
            Self::Journal(_) | Self::System(_) | Self::StepsDown(_) => 1,
        }
    }
}

impl From<StoreError> for Failed {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Mirror(why) => Self::StepsDown(why),
            error => Self::Journal(error),
        }
    }
}

/// A request that the core is deciding, and the connection that waits for the reply.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Asked {
    link: LinkId,
    request: u64,
    grace_warning: Option<String>,
}

/// A reply that is held back until its decision is durable.
#[derive(Debug)]
struct Answer {
    mark: u64,
    link: LinkId,
    kind: u8,
    body: Vec<u8>,
}

pub struct Daemon {
    options: Options,
    config: Config,
    settings: Settings,
    core: Cluster,
    journal: Journal,
    /// Set with fail-over.
    leading: Option<Leading>,
    poller: Poller,
    signals: Signals,
    listeners: Listeners,
    links: Links,
    /// When the nodes are next sent each other's addresses.
    peers_due: Option<u64>,
    keys: peers::Keys,
    /// The connection of each node.
    by_node: BTreeMap<NodeId, LinkId>,
    /// Connections of nodes that wait for their id, by node name.
    registering: BTreeMap<String, LinkId>,
    facts: BTreeMap<NodeId, NodeFacts>,
    /// The newest report of each starter that was forwarded, so that none is forwarded twice.
    passed_on: BTreeMap<(JobUuid, NodeId, u64), u64>,
    known: Known,
    queues: queues::Queues,
    followers: Followers,
    congested: BTreeSet<(LinkId, JobId)>,
    /// Subscribers to be asked to merge once they have been sent all earlier decisions.
    mergers: BTreeSet<(LinkId, JobId, JobUuid)>,
    requests: BTreeMap<u64, Asked>,
    last_request: u64,
    answers: VecDeque<Answer>,
    /// Frames for starters, sent together at the end of the loop iteration.
    orders: BTreeMap<(NodeId, JobUuid), Vec<u8>>,
    /// The nodes where a job has a starter.
    opened: BTreeMap<JobId, BTreeSet<NodeId>>,
    /// The list of its job's nodes that each starter was sent.
    places: Places,
    fences: fences::Fences,
    providers: providers::Providers,
    /// Progress of running attempts, as their ranks report it.
    progress: Progress,
    /// Jobs whose ranks are to be warned before their time limit.
    warnings: Warnings,
    mails: mail::Mails,
    alarms: alarms::Watch,
    clocks: clocks::ClockWatch,
    cron_lateness: cron::CronLateness,
    /// Nodes on which a job's starter was not launched, because their version lacks the named option.
    outdated: Vec<(NodeId, JobUuid, &'static str)>,
    /// Start times of the running attempts.
    started: BTreeMap<(JobId, SubtaskId), Tick>,
    /// Jobs suspended by a signal: ranks that start later are suspended too.
    held: BTreeSet<JobId>,
    /// Jobs continued after a suspension. A node that registers again may have missed the signal.
    continued: BTreeSet<JobId>,
    /// Connections with unread input left from the last loop iteration.
    again: BTreeSet<LinkId>,
    /// Connections to close at the end of the loop iteration, with the reason.
    doomed: Vec<(LinkId, Option<String>)>,
    /// Connections whose submissions wait for space in the journal.
    parked: VecDeque<LinkId>,
    aside: Aside,
    noted: noted::Noted,
    books: books::Books,
    metrics: metrics::Metrics,
    /// Why the submission that the scheduler has just made for a user was refused.
    own_refusal: Option<String>,
    actions: Vec<Action>,
    lines: arrivals::Lines,
    life_due: u64,
    /// A large job ended in this loop iteration, so its memory can be returned to the system.
    has_freed: bool,
    huge_pages: HugePages,
    own_uid: u32,
}

impl Daemon {
    /// Passes an event to the core and carries out the resulting actions.
    fn step(&mut self, event: Event) -> Result<(), Failed> {
        let mut actions = std::mem::take(&mut self.actions);
        self.core.step(clock::now(), event, &mut actions);
        let done = actions.drain(..).try_for_each(|action| self.perform(action));
        self.actions = actions;
        (self.books.reported, self.books.reported_run) = Default::default();
        done
    }

    /// Schedules a connection to be closed at the end of the loop iteration.
    fn doom(&mut self, link: LinkId, why: impl Into<String>) {
        self.doomed.push((link, Some(why.into())));
    }
}
