//! Messages between the processes of a cluster: dcd and dcsched ([`node`]), commands and dcsched
//! ([`client`]). Data between nodes and commands bypasses dcsched and goes to dcd directly ([`peer`]).
//!
//! A message is a kind (u8) and a body in a dc-link frame. The kind says who may send the message and how long it may be,
//! which is checked before the body is read; each module has a table of its kinds. Both sides send [`crate::PROTOCOL`] in
//! dc-link's greeting. `wire/encoding.rs` describes the bodies.

mod cancel_outcome;
mod charge;
pub mod client;
pub mod control;
pub mod cron;
pub mod data;
pub mod definitions;
mod enrol;
pub mod files;
pub mod limits;
pub mod node;
mod node_check;
pub mod node_jobs;
pub mod occupancy;
pub mod peer;
mod position;
mod progress;
pub mod query;
mod record;
pub mod relay;
mod request;
mod run;
pub mod script_run;

pub use cancel_outcome::CancelOutcome;
pub use charge::{BilledResources, BudgetPeriod, BudgetUsage, ChargeWeights};
pub use client::{FromClient, ToClient};
pub use data::{DataReply, DataRequest};
pub use enrol::EnrolRequest;
pub use limits::{LimitResource, LimitScope, LimitTable, Limits};
pub use node::{FromNode, ToNode};
pub use node_check::NodeCheck;
pub use peer::{FromPeer, ToPeer};
pub use position::SchedulerPosition;
pub use progress::{PROGRESS_RANKS_MAX, RankProgress};
pub use query::job_state::JobState;
pub use query::queues::{AccountUsage, QueueRow, SchedulerQuery, ShareRow};
pub use query::rows::{JobRow, NodeRow, NodeState, SubtaskRow};
pub use query::site::{
    BudgetRow, LicenseRow, QosRow, QueueAccessRow, QueueRulesRow, ReservationRow, ReservationRules,
    SiteStatus,
};
pub use record::{ClusterRecord, MoveCause, MoveNote, StopNote, correct_for_axis_gap};
pub use relay::{RelayConnectReply, RelayConnectRequest};
pub use request::annotations::{ANNOTATION_BYTES_MAX, JobAnnotations, MailEvents, is_mail_address};
pub(crate) use request::annotations::{AnnotationText, MailEventsLayout};
pub use request::change::Change;
pub use request::constraint::Constraint;
pub use request::dependencies::{After, DependencyParseError, Hold, Waits, When};
pub(crate) use request::dependencies::{DependencyKindLayout, WaitFlagsLayout};
pub use request::nearness::NearnessRequest;
pub use request::policy::{Licenses, PolicyChange, PolicyOptionTexts, PolicyRequest};
pub(crate) use request::resources::OwnAllocationLayout;
pub use request::resources::{AllocationRequest, NodeRequest, ResourceRequest};
pub(crate) use request::scheduling_info::LabelLayout;
pub use request::scheduling_info::SchedulingInfo;
pub use request::shape::{
    HoldingShare, MemoryRequest, NodeHolding, NodeSize, RequiredNode, ShapeRequest, StepLayout,
};
pub use request::size_change::{ExpectedShape, SizeChange};
pub use request::step::StepRequest;
pub use run::{JobKind, RunId, Target};

/// A kind of message: its number, and the longest body it may have, in bytes.
pub type MessageKindSpec = (u8, usize);

/// The longest body of a message that has neither lists nor long texts, with room for later fields.
pub const SHORT_BODY_BYTES_MAX: usize = 8 << 10;
/// The longest body of a request or report.
const BODY_BYTES_MAX: usize = 8 << 20;
/// The longest body of a message from the scheduler. Its senders fill 15 MiB at most.
const SCHEDULER_BODY_BYTES_MAX: usize = 16 << 20;

/// The longest submission that any scheduler takes, in bytes: a job record with its subtasks.
pub const SUBMIT_BYTES_MAX: usize = 256 << 20;

/// The longest name of a node, in bytes.
pub const NODE_NAME_BYTES_MAX: usize = 64;

#[cfg(test)]
mod data_tests;
#[cfg(test)]
mod filled_tests;
#[cfg(test)]
pub(crate) mod tests;

/// Environment variable set for daemons that another batch system may suspend on all nodes at once; their leases
/// outlast the suspension.
pub const SUSPENDABLE_VARIABLE: &str = "DC_SUSPENDABLE";
