//! The scheduler daemon: an event loop around the cluster core. Connections, the journal and signals supply the events.
//! The core makes all decisions; the daemon journals them first and sends them afterwards.
//!
//! [`Daemon`] has only the loop (`event_loop`) and hands each message or action to its components (`dispatch`). A
//! component keeps its state private, and never gets the daemon. It reads what it is given, writes to the connections
//! or the journal if it is given those, and returns the events that it has for the core.
//!
//! The modules lie in the layers that ARCHITECTURE.md lists. The names that this file exports are for code outside the
//! daemon: its own modules import a name from the module that defines it, so that the direction of each import shows.

mod accounting;
mod alarms;
pub(crate) mod clock;
mod clock_skew;
mod definitions;
mod dispatch;
mod error;
mod event_loop;
mod full_disk;
mod groups;
mod heap;
mod jobs;
pub mod journal;
mod leadership;
pub(crate) mod net;
mod node_names;
mod nodes;
pub mod private;
mod providers;
mod query;
pub mod replication;
mod requests;
pub(crate) mod services;
mod settings;
mod settings_reader;
mod signals;
mod site_command;
mod startup;
mod submission;
mod submit_filter;
mod subscriptions;
mod text;

pub use dispatch::Daemon;
pub use error::DaemonError;
pub use heap::HugePageCollapser;
pub use journal::aux_state::AuxiliaryJournalState;
pub use journal::replay::JournalReplay;
pub use settings::{DaemonOptions, DaemonSettings};
pub use startup::check_config;

pub(crate) use accounting::{UnwrittenJobs, format_db_error};
pub(crate) use clock::now;
pub(crate) use jobs::spec::spec_from_bytes;
pub(crate) use journal::is_snapshot_due;
pub(crate) use journal::open::store_options;
pub(crate) use leadership::DaemonLeadership;
pub(crate) use net::poller::{EventPoller, PollInterest};
pub(crate) use services::metrics::MetricsServer;
pub(crate) use settings::cluster_id;
pub(crate) use signals::{DaemonSignals, SignalAction};
pub(crate) use startup::{DaemonStartup, OpenedSchedulerState, run_alone};
pub(crate) use submission::{RawSubmission, SubmissionLimits, validate_submission};
