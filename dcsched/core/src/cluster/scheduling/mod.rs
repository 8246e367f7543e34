//! The scheduling pass: eligibility, placement on nodes, and backfill.

pub(super) mod backfill;
mod backfill_candidate;
mod backfill_request;
pub(super) mod core_caps;
pub(super) mod eligibility;
pub(super) mod features;
pub(super) mod forecast;
pub(super) mod free_nodes;
pub(super) mod gang;
pub(super) mod gres;
pub(super) mod host_order;
pub(super) mod kind_search;
mod latest_start;
pub(super) mod licenses;
pub(super) mod limited_layout;
mod node_fit;
pub(super) mod operator_reservations;
pub(super) mod pass;
pub(super) mod pass_state;
pub(super) mod placement;
pub(super) mod rank_layout;
pub(crate) mod releases;
mod site_rules;
pub(super) mod tmp_disks;
mod turn_limits;
pub(super) mod unequal_nodes;
