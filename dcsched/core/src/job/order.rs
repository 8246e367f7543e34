//! Builds the launch orders that starters receive, for single attempts and gangs, from the job record and the
//! placement.

use super::Member;
use crate::place::Placement;
use dc_model::job::{GangLauncher, JobRecord};
use dc_model::wire::{Gang, Launch, Resources};
use dc_model::{Attempt, Rank, Restart, SubtaskId};

/// Builds the launch order for one attempt; `None` if the job has no such subtask.
#[must_use]
pub fn launch(
    record: &JobRecord,
    subtask: SubtaskId,
    attempt: Attempt,
    rank: Rank,
    placement: &Placement,
    before: Option<Restart>,
    after: Option<(SubtaskId, Attempt)>,
) -> Option<Launch> {
    let what = record.subtasks.get(subtask)?;
    let mut args = what.args.to_vec();
    args.extend(record.options.array.as_ref().and_then(|array| array.entry(subtask)));
    Some(Launch {
        subtask,
        attempt,
        rank,
        cores: placement.threads,
        cpus: placement.cpus.clone(),
        numa: placement.numa,
        resources: Resources {
            within: placement.within.clone(),
            mem_bytes: placement.mem_bytes(),
            time_s: record.options.failure.subtask_time_s.map(|asked| asked.max(placement.time_s)),
            devices: placement.devices.clone(),
        },
        cells: what.cells,
        block: what.block,
        args,
        before,
        after,
    })
}

/// Builds the launch order for a gang's ranks on one node. `nodes` holds the node of each rank of the gang.
#[must_use]
pub fn gang(
    record: &JobRecord,
    launcher: &GangLauncher,
    attempt: Attempt,
    members: &[Member],
    nodes: &[u32],
    before: Option<Restart>,
) -> Gang {
    let of_member = |member: &Member| {
        let of = |id: &SubtaskId| launch(record, *id, attempt, member.rank, &member.placement, before, None);
        member.subtasks.iter().filter_map(of).collect()
    };
    Gang {
        family: launcher.family,
        launcher: launcher.path.clone(),
        timeout_ms: launcher.timeout_ms,
        verbose: launcher.verbose,
        ranks: members.iter().map(of_member).collect(),
        nodes: indices(nodes),
    }
}

/// The nodes of a gang, in the order of their first ranks.
#[must_use]
pub fn in_order(nodes: &[u32]) -> Vec<u32> {
    let mut seen = std::collections::BTreeSet::new();
    nodes.chunk_by(u32::eq).map(|run| run[0]).filter(|node| seen.insert(*node)).collect()
}

/// For each rank, the index of its node in [`distinct_nodes`].
fn indices(nodes: &[u32]) -> Vec<u32> {
    let places: std::collections::BTreeMap<u32, u32> = in_order(nodes).into_iter().zip(0..).collect();
    let runs: Vec<_> = nodes.chunk_by(u32::eq).map(|run| vec![places[&run[0]]; run.len()]).collect();
    runs.concat()
}
