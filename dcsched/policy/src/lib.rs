//! The site's policy, and the index that orders pending jobs by it: priorities, limits, fair share and budgets. Knows nothing
//! of the state of nodes.

mod access;
mod budgets;
mod duration;
mod fair_share;
mod features;
mod history;
mod job_map;
mod licenses;
mod limit_table;
mod limits;
mod pending_queues;
mod pending_reason;
mod policy;
mod provider;
mod qos;
mod queue_index;
mod queue_size;
mod reservations;
mod site_policy;
mod tmp_disks;

pub use budgets::{BudgetClaim, BudgetPeriodStart};
pub use duration::{DurationEstimate, EndBasis, shorter};
pub use fair_share::{USAGE_PER_MS, UsageRates};
pub use features::NodeFeatures;
pub use history::UsageHistory;
pub use job_map::JobMap;
pub use licenses::{LicenseClaim, SiteLicense};
pub use limit_table::{AppliedLimit, JobGroup, JobMembership};
pub use limits::{CoresByNode, HeldLoad, JobDemand, JobLoad, QueuedAmounts};
pub use pending_queues::{AGING_JOBS_MAX, PriorityKey, QueuePosition, Subqueue, UserOrder};
pub use pending_reason::{PendingReason, display_duration};
pub use policy::{
    AccountList, AccountPolicy, AllowList, DAY_NS, MaintenanceWindow, NodeWeights, QueuePolicy,
    SchedulingPolicy, SiteCalendar, UserPolicy,
};
pub use qos::QosPolicy;
pub use queue_index::{IndexedJob, QueueIndex};
pub use queue_size::QueueSize;
pub use reservations::OperatorReservation;
pub use site_policy::{PreemptionClass, SitePolicy};
pub use tmp_disks::NodeTmpDisks;

pub use provider::{ProviderJobDemand, ProviderNodeDemand, ProviderRules};
