//! The daemon's part of dc-queues(7): the policy for the core, and warnings about it.

use crate::daemon::clock;
use crate::daemon::journal::aux_state::groups::UserGroupTable;
use crate::site_policy::SitePolicy;
use dc_cli::zone::local_zone;
use dc_config::policy::PolicySettings;
use dc_model::Tick;
use dcsched_core::cluster::policy_hold_with_update_keys;
use dcsched_core::cluster::{Cluster, ClusterEvent};
use jiff::Timestamp;
use std::collections::BTreeMap;

/// Builds the event that gives the core the scheduling policy, and the calendar of queue hours and maintenance windows.
pub fn policy_event(
    site: &SitePolicy,
    settings: &PolicySettings,
    groups: &UserGroupTable,
    now: Tick,
) -> ClusterEvent {
    let date_ns = i128::from(now) + i128::from(clock::date_offset_ns());
    let local = Timestamp::from_nanosecond(date_ns).unwrap_or_default().to_zoned_datetime(local_zone());
    site.with_group_members(settings, &groups.members_by_group()).into_cluster_event(&local, now)
}

/// Returns warnings about queued jobs that the scheduling policy once admitted and now holds, one line per reason.
pub fn held_job_warnings(core: &Cluster) -> Vec<String> {
    let mut reasons = BTreeMap::new();
    for id in core.tables().job_ids() {
        if let Some(reason) = policy_hold_with_update_keys(core.tables(), id) {
            let (_, count) = reasons.entry(reason).or_insert((id, 0));
            *count += 1;
        }
    }
    let mut lines = Vec::new();
    for ((why, keys), (first, count)) in reasons {
        let jobs =
            if count == 1 { format!("job {first} is") } else { format!("{count} jobs from {first} on are") };
        lines.push(format!("{jobs} held: {why}; dcctl update JOB {keys} moves a job"));
    }
    lines
}

/// Returns a warning if queues, reservations or maintenance windows name nodes that have never joined: their names may
/// be misspelt.
pub fn unknown_node_warning(core: &Cluster, site: &SitePolicy) -> Option<String> {
    let mut names = site.node_names();
    for node in core.tables().all_nodes() {
        names.remove(node.name());
    }
    let first = names.pop_first()?;
    let more = if names.is_empty() { String::new() } else { format!(" and {} more", names.len()) };
    Some(format!("dc.toml names nodes that have not joined: {first}{more}"))
}
