//! Builds the launch orders that starters receive, for single attempts and gangs, from the job record and the
//! placement.

use super::GangMember;
use crate::core_pool::RankPlacement;
use dc_model::job::{GangLauncher, JobRecord};
use dc_model::wire::{AttemptLaunch, GangLaunch, LaunchResources};
use dc_model::{Attempt, Rank, Restart, SubtaskId};

/// Builds the launch order for one attempt; `None` if the job has no such subtask.
#[must_use]
pub fn attempt_launch_order(
    record: &JobRecord,
    subtask: SubtaskId,
    attempt: Attempt,
    rank: Rank,
    placement: &RankPlacement,
    resume_before: Option<Restart>,
    predecessor: Option<(SubtaskId, Attempt)>,
) -> Option<AttemptLaunch> {
    let what = record.subtasks.get(subtask)?;
    let mut args = what.args.to_vec();
    args.extend(record.options.array.as_ref().and_then(|array| array.task_id_entry(subtask)));
    Some(AttemptLaunch {
        subtask,
        attempt,
        rank,
        cores: placement.threads,
        cpus: placement.cpus.clone(),
        numa: placement.numa,
        resources: LaunchResources {
            allowed_cpus: placement.allowed_cpus.clone(),
            mem_bytes: placement.mem_bytes(),
            time_limit_s: record.options.failure.subtask_time_s.map(|asked| asked.max(placement.time_s)),
            devices: placement.devices.clone(),
        },
        cells: what.cells,
        block: what.block,
        args,
        resume_before,
        predecessor,
        follows_unused_grants: placement.follows_unused_grants,
    })
}

/// Builds the launch order for a gang's ranks on one node. `nodes` holds the node of each rank of the gang.
#[must_use]
pub fn gang_launch_order(
    record: &JobRecord,
    launcher: &GangLauncher,
    attempt: Attempt,
    members: &[GangMember],
    nodes: &[u32],
    before: Option<Restart>,
) -> GangLaunch {
    let of_member = |member: &GangMember| {
        let of = |id: &SubtaskId| {
            attempt_launch_order(record, *id, attempt, member.rank, &member.placement, before, None)
        };
        member.subtasks.iter().filter_map(of).collect()
    };
    GangLaunch {
        family: launcher.family,
        launcher: launcher.path.clone(),
        timeout_ms: launcher.timeout_ms,
        verbose: launcher.verbose,
        ranks: members.iter().map(of_member).collect(),
        nodes: node_indices(nodes),
    }
}

/// The nodes of a gang, in the order of their first ranks.
#[must_use]
pub fn distinct_nodes(nodes: &[u32]) -> Vec<u32> {
    let mut seen = std::collections::BTreeSet::new();
    nodes.chunk_by(u32::eq).map(|run| run[0]).filter(|node| seen.insert(*node)).collect()
}

/// For each rank, the index of its node in [`distinct_nodes`].
fn node_indices(nodes: &[u32]) -> Vec<u32> {
    let places: std::collections::BTreeMap<u32, u32> = distinct_nodes(nodes).into_iter().zip(0..).collect();
    let runs: Vec<_> = nodes.chunk_by(u32::eq).map(|run| vec![places[&run[0]]; run.len()]).collect();
    runs.concat()
}
