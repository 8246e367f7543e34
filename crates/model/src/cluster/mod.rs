//! Messages between the processes of a cluster: dcd and dcsched ([`node`]), commands and dcsched
//! ([`client`]). Data between nodes and commands bypasses dcsched and goes to dcd directly ([`peer`]).
//!
//! A message is a kind (u8) and a body, little-endian, in a dc-link frame. The tables [`node::FROM_NODE_KINDS`],
//! [`node::TO_NODE_KINDS`], [`client::FROM_CLIENT_KINDS`], [`client::TO_CLIENT_KINDS`], [`peer::FROM_PEER_KINDS`] and [`peer::TO_PEER_KINDS`] list
//! the kinds each side may send, with their longest bodies. Both sides send [`crate::PROTOCOL`] in dc-link's
//! greeting. `layouts.rs` defines the encoding of all bodies.

mod cancel_outcome;
mod charge;
pub mod client;
pub mod control;
pub mod cron;
pub mod data;
pub mod definitions;
mod enrol;
pub mod files;
mod layouts;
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

/// A kind of message: its number, its name, and the longest body it may have, in bytes.
pub type MessageKindSpec = (u8, &'static str, usize);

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
