//! `-n` at a resume. Independent subtasks run on any number of ranks, and so does an MPI job that saves by cell.

use super::check_domain_unchanged;
use crate::arrays;
use crate::prepare::JobSetupError;
use crate::prepare::mpi::MpiSetupError;
use crate::prepare::rebalance::BLOCKS_PER_RANK;
use crate::request::{COUNT_MAX, RunOptions};
use dc_domain::{HaloSpec, halo_variables};
use dc_job::partition::DomainSplitter;
use dc_model::Subtask;
use dc_model::args::variable_value;
use dc_model::job::{JobRecord, JobSubtasks};
use dc_spool::checkpoint::{SAVED_SETS_VARIABLE, SavedSetList};
use std::path::Path;
use thiserror::Error;

/// Why a job keeps its ranks.
#[derive(Debug, Error)]
pub enum FixedRanks {
    #[error("each of its ranks is a subtask of its own")]
    RanksAreSubtasks,
    #[error(
        "its kernel is not known to save named arrays (dcarrays(3)), and its checkpoints fit only its own blocks"
    )]
    OwnCheckpoints,
    #[error("other ranks would need other blocks than those of its --split")]
    Tiles,
    #[error("it has only its merge left")]
    Computed,
}

/// Returns the job's latest checkpoints if it is an MPI job.
fn check_movable(
    record: &JobRecord,
    spool: Option<&Path>,
    has_results: bool,
    ranks: u32,
) -> Result<Option<String>, FixedRanks> {
    let options = &record.options;
    let has_own_work =
        |subtask: &Subtask| subtask.block.is_some() || subtask.name.is_some() || !subtask.args.is_empty();
    let has_one_program = record.first_program_subtask_count() == record.subtasks.len() as usize;
    if options.items.is_some()
        || options.array.is_some()
        || !has_one_program
        || !record.subtasks.iter().any(has_own_work)
    {
        return Err(FixedRanks::RanksAreSubtasks);
    }
    if options.mpi.is_none() {
        return Ok(None);
    }
    if has_results {
        return Err(FixedRanks::Computed);
    }
    // dc_start cuts the domain anew unless each rank has one block, or the kernel takes several.
    let blocks = record.subtasks.iter().filter(|subtask| subtask.cells > 0).count() as u32;
    if has_tiles(record) && (ranks > blocks || options.ranks == blocks) {
        return Err(FixedRanks::Tiles);
    }
    let directory = arrays::directory(record, spool).ok_or(FixedRanks::OwnCheckpoints)?;
    SavedSetList::read_latest(&directory).ok_or(FixedRanks::OwnCheckpoints).map(Some)
}

fn has_tiles(record: &JobRecord) -> bool {
    let blocks = record.domain.as_ref().and_then(|domain| domain.blocks.as_ref());
    record.options.has_tiles || matches!(blocks, Some(blocks) if blocks.tile.is_some())
}

/// Gives the job the ranks of this run's command line. `spool` is the job's own directory, if it has one.
pub(in crate::prepare) fn change_ranks(
    record: &mut JobRecord,
    spool: Option<&Path>,
    has_results: bool,
    run_options: &RunOptions,
) -> Result<(), JobSetupError> {
    let Some((least, ranks)) = run_options.resumed_ranks else { return Ok(()) };
    let least = least.filter(|_| record.options.mpi.is_some());
    if ranks == record.options.ranks && least == record.options.ranks_min {
        return Ok(());
    }
    let saved_sets = match check_movable(record, spool, has_results, ranks) {
        Ok(saved_sets) => saved_sets,
        Err(why) if run_options.continues || matches!(why, FixedRanks::Computed) => {
            crate::messages::print_message(&format!("the job keeps -n {}: {why}", record.options.ranks));
            return Ok(());
        }
        Err(why) => return Err(JobSetupError::FixedRanks(why)),
    };
    record.options.ranks = ranks;
    record.options.ranks_min = least;
    let wanted = if record.options.node.rebalance { ranks.saturating_mul(BLOCKS_PER_RANK) } else { ranks };
    if let Some(saved_sets) = saved_sets.filter(|_| wanted > record.subtasks.len() && !has_tiles(record)) {
        split_anew(record, wanted.min(COUNT_MAX))?;
        arrays::set_variable(record, SAVED_SETS_VARIABLE, saved_sets);
        let subtasks = record.subtasks.iter().filter(|subtask| subtask.cells > 0).count();
        if subtasks < least.unwrap_or(ranks) as usize {
            return Err(MpiSetupError::IdleRanks { ranks, subtasks }.into());
        }
        record.options.ranks = ranks.min(subtasks as u32);
    }
    Ok(())
}

/// Gives the job more blocks, since each rank needs a subtask. It never loses one, whose checkpoint may be needed.
fn split_anew(record: &mut JobRecord, count: u32) -> Result<(), JobSetupError> {
    let Some(found) = check_domain_unchanged(record, false)? else { return Ok(()) };
    let Some(first) = record.subtasks.iter().next().cloned() else { return Ok(()) };
    let halo = variable_value(&first.args.to_vec(), "DC_HALO").and_then(HaloSpec::parse);
    let mut subtasks = Vec::new();
    for piece in DomainSplitter::new(&found.domain).split_nested(count) {
        let args = halo_variables(halo, piece.block, (found.domain.nx(), found.domain.ny()));
        subtasks.push(Subtask { cells: piece.cells, block: Some(piece.block), args, ..first.clone() });
    }
    if record.options.node.rebalance {
        let blocks = Vec::from_iter(subtasks.iter().map(|subtask| subtask.block));
        record.options.rebalance_neighbours = dc_job::rebalance::find_neighbours(&blocks).into();
    }
    record.subtasks = JobSubtasks::from_list(subtasks).unwrap_or_default();
    record.options.expected_ns.clear();
    if let Some(domain) = &mut record.domain {
        domain.blocks = None;
    }
    Ok(())
}
