//! `-c auto`: sets the cores of a new job's subtasks.

use crate::prepare::work::BuiltSubtasks;
use crate::request::NewJobRequest;
use dc_job::auto_cores::{RankCoreDemand, divide_cores_by_cost};
use dc_model::job::JobSubtasks;
use dc_model::{Subtask, args};

pub(crate) fn uses_auto_cores(job: &NewJobRequest) -> bool {
    job.auto_cores || job.other_programs.iter().any(|part| part.auto_cores)
}

/// Distributes cores over the subtasks by cost. `nodes`: the cores of each node, in descending order.
pub(crate) fn assign_cores(job: &NewJobRequest, built: &mut BuiltSubtasks, nodes: &[u32]) {
    let may_grow = |subtask: &Subtask| {
        let has_auto_cores = match args::program(subtask.args.iter()).0.checked_sub(1) {
            Some(other) => job.other_programs[other as usize].auto_cores,
            None => job.auto_cores,
        };
        // A line of a list may have cores of its own.
        subtask.cores == 1 && has_auto_cores
    };
    let claim = |subtask: &Subtask| RankCoreDemand {
        cells: subtask.cells,
        cores: subtask.cores,
        may_grow: may_grow(subtask),
    };
    let mut claims: Vec<RankCoreDemand> =
        built.subtasks.iter().filter(|subtask| subtask.cells > 0).map(claim).collect();
    if claims.len() > built.ranks as usize {
        // Ranks with several subtasks each have about the same cost.
        claims = vec![RankCoreDemand { cells: 1, cores: 1, may_grow: true }; built.ranks as usize];
    }
    let mut cores = divide_cores_by_cost(&claims, nodes, &job.nodes.node_request).into_iter().cycle();
    let changed = built.subtasks.iter().map(|subtask| {
        let given = if subtask.cells > 0 { cores.next().filter(|_| may_grow(subtask)) } else { None };
        Subtask { cores: given.unwrap_or(subtask.cores), ..subtask.clone() }
    });
    // The number of subtasks is unchanged, so it is within the limit.
    let parameters = built.subtasks.parameters().to_vec();
    built.subtasks = JobSubtasks::from_list(changed).unwrap_or_default().with_parameters(parameters);
    built.better_split = None;
}
