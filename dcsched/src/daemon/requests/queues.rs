//! The daemon's part of dc-queues(7): the policy for the core, warnings about it, and the key by which run times are
//! learnt.

use crate::daemon::clock;
use crate::daemon::groups::records::UserGroupTable;
use crate::site_policy::SitePolicy;
use dc_cli::zone::local_zone;
use dc_config::policy::PolicySettings;
use dc_model::Tick;
use dc_model::cluster::{ResourceRequest, ShapeRequest};
use dc_model::codec::{ByteLayout, ByteWriter};
use dc_model::job::JobRecord;
use dc_model::stored::StoredFormat;
use dcsched_core::cluster::{Cluster, ClusterEvent};
use jiff::Timestamp;
use std::collections::BTreeMap;

/// Returns the key under which a job's run time is learnt: a hash of everything that its time per cell is assumed to
/// depend on. Returns 0 for a job that resumes an earlier run.
pub fn runtime_estimate_key(uid: u32, wants: &ResourceRequest, record: &JobRecord) -> u64 {
    if !wants.resume_state.is_empty() {
        return 0;
    }
    let mut w = ByteWriter::new();
    w.u32(uid);
    w.u32(record.options.cores);
    if let Some(allocation) = &wants.own_allocation {
        w.u32(allocation.nodes.nodes_min);
        w.u32(allocation.cores);
    } else {
        w.u32(0);
        w.u32(0);
    }
    if let Some(shape) = &wants.shape {
        w.raw(&<StoredFormat as ByteLayout<ShapeRequest>>::to_bytes(shape));
    }
    for file in record.programs.iter().chain([&record.kernel]) {
        w.raw(&file.hash.0.to_le_bytes());
    }
    for arg in &record.argv {
        w.bytes(arg);
    }
    // Without cells only the same work on as many MPI ranks takes the same time.
    if record.subtasks.iter().all(|subtask| subtask.cells == 1) {
        w.u32(if record.options.mpi.is_some() { record.options.ranks } else { 0 });
        w.bytes(record.cwd.as_os_str().as_encoded_bytes());
        for subtask in record.subtasks.iter() {
            for arg in subtask.args.iter() {
                w.bytes(arg);
            }
        }
    }
    dc_sys::hash::hash64(&w.bytes)
}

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
    for id in core.jobs().all() {
        if let Some(reason) = core.admission().policy_hold_with_update_keys(id) {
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
    for node in core.nodes().all() {
        names.remove(node.name());
    }
    let first = names.pop_first()?;
    let more = if names.is_empty() { String::new() } else { format!(" and {} more", names.len()) };
    Some(format!("dc.toml names nodes that have not joined: {first}{more}"))
}
