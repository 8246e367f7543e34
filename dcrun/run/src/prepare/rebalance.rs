//! Checks and prepares a job with `--rebalance`.

use super::JobSetupError;
use crate::request::NewJobRequest;
use dc_job::rebalance::find_neighbours;
use dc_model::job::JobRecord;

/// The default number of blocks for each rank. More would balance better, and make each checkpoint dearer.
pub(super) const BLOCKS_PER_RANK: u32 = 16;

/// Stores which subtasks are neighbours, after checking that they can move between ranks.
pub(super) fn prepare_rebalancing(record: &mut JobRecord, job: &NewJobRequest) -> Result<(), JobSetupError> {
    let (options, subtasks) = (&record.options, || record.subtasks.iter().filter(|it| it.cells > 0));
    let why = if !job.other_programs.is_empty() {
        "is for a job of one program"
    } else if options.streams.result_stdout {
        "gives a rank several subtasks, and each needs its own result: commit them with dc_result, not by --result stdout"
    } else if options.failure.has_restart_files {
        "needs a checkpoint for each subtask, which a program's own restart files are not"
    } else if subtasks().any(|it| it.mem_bytes > 0 || it.cores != options.cores) {
        "moves subtasks between ranks, so they cannot have memory or cores of their own: leave out --mem and -c auto"
    } else if subtasks().count() <= options.ranks_min.unwrap_or(options.ranks) as usize {
        "needs more subtasks than ranks: give --domain, a larger --split, or a longer list"
    } else {
        let blocks: Vec<_> = record.subtasks.iter().map(|it| it.block).collect();
        record.options.rebalance_neighbours = find_neighbours(&blocks).into();
        return Ok(());
    };
    Err(JobSetupError::Cost(format!("--rebalance {why}")))
}
