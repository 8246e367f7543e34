//! Rules that give a group of jobs only some cores of a node: a queue's `cores_per_node` and `cores_kept_per_gpu`, and
//! reservations of a part of each node.

use super::site_rules::maintenance_blocks_until;
use crate::cluster::planning::demand::held_resources::{gets_gpus_of_node, held_by_itself};
use crate::cluster::planning::demand::predict::core_holding_duration;
use crate::cluster::planning::demand::queue_nodes::is_node_selected;
use dc_model::{JobId, NodeId, Tick};
use dcsched_fit::{HeldResource, count, count_gpus};
use dcsched_policy::JobGroup;
use dcsched_state::{JobEligibility, Tables};
use std::collections::BTreeMap;

/// The most cores of one node that a group of jobs may have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CoreCap {
    pub group: JobGroup,
    pub max: u32,
}

/// The cores of one node that a reservation keeps from a job, and until when.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReservedCores {
    pub cores: u32,
    pub from: Tick,
    pub until: Tick,
}

/// The most cores that these reservations have at one time.
pub(crate) fn most_reserved_at_once(all: impl Iterator<Item = ReservedCores> + Clone) -> u32 {
    let reserved_at = |at: Tick| {
        let in_force = all.clone().filter(|other| (other.from..other.until).contains(&at));
        in_force.map(|other| other.cores).sum()
    };
    all.clone().map(|reserved| reserved_at(reserved.from)).max().unwrap_or(0)
}

/// The caps that a job is under on a node.
pub(crate) fn core_caps(tables: &Tables, eligibility: &JobEligibility, node: NodeId) -> Vec<CoreCap> {
    let index = &tables.queue_index;
    let mut caps = Vec::new();
    if !index.site().counts_nodes() {
        return caps;
    }
    let rules = index.policy().queues[eligibility.queue].shape_rules;
    if rules.cores_per_node_max > 0 {
        caps.push(CoreCap { group: JobGroup::Queue(eligibility.queue), max: rules.cores_per_node_max });
    }
    if rules.cores_kept_per_gpu > 0
        && !eligibility.uses_gpus
        && let Some(size) = tables.node_size(node)
    {
        let max = rules.cores_without_gpus(size.cores, count_gpus(&size.devices) as u32);
        caps.push(CoreCap { group: JobGroup::WithoutGpus, max });
    }
    if let Some(at) = eligibility.reservation
        && let Some(max) = index.policy().operator_reservations[at].cores
    {
        caps.push(CoreCap { group: JobGroup::MayUseReservation(at), max });
    }
    caps
}

/// Whether the cores that a job gets count for a group.
pub(crate) fn is_in_group(tables: &Tables, eligibility: &JobEligibility, group: JobGroup) -> bool {
    let index = &tables.queue_index;
    match group {
        JobGroup::WithoutGpus => !eligibility.uses_gpus,
        _ => {
            index.limits().is_among(group, &index.subqueue(eligibility.priority_key.subqueue).rules.counters)
        }
    }
}

/// What reservations of cores keep of a node from a job that starts at this time, by reservation.
pub(crate) fn reserved_cores(
    tables: &Tables,
    eligibility: &JobEligibility,
    node: NodeId,
    start: Tick,
) -> BTreeMap<usize, ReservedCores> {
    let index = &tables.queue_index;
    let mut reserved = BTreeMap::new();
    if !index.site().counts_nodes() {
        return reserved;
    }
    for window in &index.calendar().maintenance {
        if let Some(at) = window.reservation
            && let Some(cores) = index.policy().operator_reservations[at].cores
            && window.blocks_start((eligibility.uid, eligibility.reservation), start, eligibility.duration)
            && is_node_selected(tables, &window.nodes, node)
        {
            let first = ReservedCores { cores, from: window.during.start, until: window.during.end };
            reserved.entry(at).or_insert(first).until = window.during.end;
        }
    }
    reserved
}

/// The end of the last maintenance or reservation that keeps a job from any core of a node at this time.
pub(crate) fn closed_until(
    tables: &Tables,
    eligibility: &JobEligibility,
    node: NodeId,
    start: Tick,
) -> Option<Tick> {
    let of_cores =
        reserved_cores(tables, eligibility, node, start).into_values().map(|reserved| reserved.until);
    of_cores.max().max(maintenance_blocks_until(tables, eligibility, node, start))
}

/// How many of a node's `free` cores these rules allow the job that has its turn.
pub(crate) fn cores_within_caps(
    tables: &Tables,
    eligibility: &JobEligibility,
    node: NodeId,
    mut free: u32,
) -> u32 {
    let index = &tables.queue_index;
    let held_by = |group| {
        let mut held = index.limits().of_group(group).cores_by_node.get(&node).copied().unwrap_or(0);
        for (job, cores) in tables.pass.cores_freed_in_trial(node) {
            if index.limits().has_nodes_in(job, group) {
                held = held.saturating_sub(cores);
            }
        }
        held
    };
    let mut unused = reserved_cores(tables, eligibility, node, index.now());
    for (at, reserved) in &mut unused {
        reserved.cores = reserved.cores.saturating_sub(held_by(JobGroup::MayUseReservation(*at)));
    }
    free = free.saturating_sub(most_reserved_at_once(unused.values().copied()));
    for CoreCap { group, max } in core_caps(tables, eligibility, node) {
        let of_turn = tables.pass.cores_taken_in_turn().get(&node).copied().unwrap_or(0);
        free = free.min(max.saturating_sub(held_by(group) + of_turn));
    }
    free
}

/// Names the rules that may keep free cores from a job, as a suffix for its pending reason.
pub(crate) fn core_caps_text(tables: &Tables, id: JobId) -> String {
    let index = &tables.queue_index;
    let mut text = String::new();
    let Some(subqueue) = index.subqueue_of(id).filter(|_| index.site().counts_nodes()) else {
        return text;
    };
    let rules = index.policy().queues[subqueue.queue].shape_rules;
    if rules.cores_per_node_max > 0 {
        let cores = count(rules.cores_per_node_max, "core");
        text += &format!("; its queue may use {cores} of a node (cores_per_node in dc.toml)");
    }
    if rules.cores_kept_per_gpu > 0 && !gets_gpus_of_node(tables, id) {
        let cores = count(rules.cores_kept_per_gpu, "core");
        text += &format!("; nodes keep {cores} for each GPU (cores_kept_per_gpu in dc.toml)");
    }
    for (limit, resource) in subqueue.held_limits().filter(|(_, resource)| *resource == HeldResource::Nodes) {
        if index.used_of(limit, resource, &held_by_itself(tables, id)) >= limit.max {
            text += &format!("; {}", index.limit_reason(limit, resource).text);
        }
    }
    let duration = core_holding_duration(tables, id);
    let owner = (subqueue.rules.membership.uid, subqueue.class.reservation);
    for (at, reservation) in index.policy().operator_reservations.iter().enumerate() {
        let Some(cores) = reservation.cores else { continue };
        let mut windows = index.calendar().maintenance.iter().filter(|window| window.reservation == Some(at));
        if owner.1 == Some(at) || windows.any(|window| window.blocks_start(owner, index.now(), duration)) {
            text += &format!(
                "; reservation {} has {} of each of its nodes",
                reservation.name,
                count(cores, "core")
            );
        }
    }
    text
}
