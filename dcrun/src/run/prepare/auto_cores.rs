//! `-c auto`: sets the cores of a new job's subtasks.

use super::work::Made;
use crate::run::request::NewJob;
use dc_model::job::Subtasks;
use dc_model::{Subtask, args};
use dcsched_core::auto_cores::{Claim, divide};

pub fn is_asked_for(job: &NewJob) -> bool {
    job.auto_cores || job.parts.iter().any(|part| part.auto_cores)
}

/// Distributes cores over the subtasks by cost. `nodes`: the cores of each node, in descending order.
pub fn give(job: &NewJob, made: &mut Made, nodes: &[u32]) {
    let may_grow = |subtask: &Subtask| {
        let part = args::program(subtask.args.iter()).0.checked_sub(1);
        // A line of a list may have cores of its own.
        subtask.cores == 1 && part.map_or(job.auto_cores, |part| job.parts[part as usize].auto_cores)
    };
    let claim =
        |subtask: &Subtask| Claim { cells: subtask.cells, cores: subtask.cores, may_grow: may_grow(subtask) };
    let mut claims: Vec<Claim> =
        made.subtasks.iter().filter(|subtask| subtask.cells > 0).map(claim).collect();
    if claims.len() > made.ranks as usize {
        // Ranks with several subtasks each have about the same cost.
        claims = vec![Claim { cells: 1, cores: 1, may_grow: true }; made.ranks as usize];
    }
    let mut cores = divide(&claims, nodes, &job.nodes.wants).into_iter().cycle();
    let changed = made.subtasks.iter().map(|subtask| {
        let given = if subtask.cells > 0 { cores.next().filter(|_| may_grow(subtask)) } else { None };
        Subtask { cores: given.unwrap_or(subtask.cores), ..subtask.clone() }
    });
    // The number of subtasks is unchanged, so it is within the limit.
    let parameters = made.subtasks.parameters().to_vec();
    made.subtasks = Subtasks::from_list(changed).unwrap_or_default().with_parameters(parameters);
    made.better_split = None;
}
