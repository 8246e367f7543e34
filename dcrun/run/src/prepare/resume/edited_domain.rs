//! `--continue DIR --keep` after an edit of the domain: the blocks whose values may differ are computed again.
//!
//! Blocks keep their places and subtasks their numbers. The job record is replaced atomically, and stores for each
//! block the first journal record that applies to it ([`JobRecord::current`]).

use super::check_domain_unchanged;
use super::earlier_work::programs_of;
use crate::prepare::JobSetupError;
use crate::request::{DomainSplit, NewJobRequest, RunOptions, SubtaskSource};
use crate::reuse::{Change, SourceCheck};
use dc_domain::file::DomainFile;
use dc_domain::{Domain, file};
use dc_job::partition::{DomainBlock, cover_remaining_cells, split_into_tiles};
use dc_model::format::{count_with_noun, format_count};
use dc_model::job::{BlockVersion, DomainBlocks, DomainIdentity, JobRecord, JobSubtasks};
use dc_model::{GridBlock, Subtask, SubtaskId};
use dc_spool::journal::JobJournalReplay;
use dc_spool::spool::Spool;
use dc_sys::files::escaped;
use std::collections::BTreeSet;
use std::io::Read;

/// The domain's identity for a new job's record, with block hashes if the job uses `--continue`.
pub(crate) fn domain_identity(
    found: &DomainFile,
    subtasks: &JobSubtasks,
    job: &NewJobRequest,
    run_options: &RunOptions,
) -> DomainIdentity {
    let tile = match job.work {
        SubtaskSource::Domain { split: DomainSplit::Tiles { width, height }, .. } => Some((width, height)),
        _ => None,
    };
    // Blocks of other programs are not of this domain.
    let blocks = if run_options.continues && job.other_programs.is_empty() {
        Some(DomainBlocks { tile, versions: block_versions(&found.domain, subtasks, 0) })
    } else {
        None
    };
    DomainIdentity { blocks, ..found.identity() }
}

fn block_versions(domain: &Domain, subtasks: &JobSubtasks, since_seq: u64) -> Vec<BlockVersion> {
    let hash = |subtask: &Subtask| match subtask.block {
        Some(block) => dc_domain::block_hash(domain, block),
        None => 0,
    };
    subtasks.iter().map(|subtask| BlockVersion { hash: hash(subtask), since_seq }).collect()
}

/// Adapts the stored job to its domain file, if that file was edited. Returns a message for the user about the changed
/// blocks. With `force` a block counts as changed only if its mask or weights are.
pub(crate) fn apply_domain_edit(
    spool: &Spool,
    record: &mut JobRecord,
    replay: &JobJournalReplay,
    force: bool,
) -> Result<Option<String>, JobSetupError> {
    let Some(old) = record.domain.clone() else { return Ok(None) };
    // A file that cannot be read is reported later, if the job still needs it.
    match file::identify(&old.file.path) {
        Ok(current) if !current.has_same_content(&old.file) => {}
        _ => return Ok(None),
    }
    let refuse = |remedy| JobSetupError::DomainChanged { path: old.file.path.clone(), remedy };
    if record.options.mpi.is_some() {
        return Err(refuse(
            "MPI ranks depend on each other: remove the job's directory to compute all again",
        ));
    }
    if record.options.is_dynamic() {
        return Err(refuse(
            "--split dynamic has cut its blocks for the old cells: remove the job's directory to compute all again",
        ));
    }
    if crate::prepare::work::have_halo(&record.subtasks) {
        return Err(refuse(
            "blocks with a halo depend on each other: remove the job's directory to compute all again",
        ));
    }
    if record.options.failure.has_restart_files {
        return Err(refuse(
            "the program would go on from its restart files: remove those and the job's directory",
        ));
    }
    let (Some(blocks), Some(found)) = (&old.blocks, check_domain_unchanged(record, true)?) else {
        return Err(refuse(
            "the job was not started by --continue: remove its directory to compute all again",
        ));
    };
    if !force && let Some(program) = SourceCheck::changed_program(&programs_of(record)) {
        return Err(JobSetupError::Outdated(Change::File(program).into()));
    }
    let compares_blocks = force || has_only_hashed_values(&found);
    record.subtasks = update_blocks(&record.subtasks, &found.domain, blocks.tile).ok_or_else(|| {
        refuse("it would have too many subtasks: remove the job's directory to split the domain again")
    })?;
    let last_seq = match replay.records.last() {
        Some((seq, _)) => *seq,
        None => 0,
    };
    let mut versions = block_versions(&found.domain, &record.subtasks, last_seq);
    let mut changed = Vec::new();
    for (id, version) in (0..).map(SubtaskId).zip(&mut versions) {
        match blocks.versions.get(id.index()).filter(|old| compares_blocks && old.hash == version.hash) {
            Some(same) => *version = *same,
            None => changed.push(id),
        }
    }
    record.domain = Some(DomainIdentity {
        blocks: Some(DomainBlocks { tile: blocks.tile, versions }),
        ..found.identity()
    });
    // A rank of a killed run could still write a checkpoint of its old block.
    dc_host::sweep::kill_job_processes(record.uuid)
        .map_err(JobSetupError::system("kill the processes left by the job's last run"))?;
    spool.apply_domain_edit(record, &changed, replay)?;
    if !compares_blocks {
        let name = escaped(&old.file.path);
        return Ok(Some(format!("{name} has changed, and all blocks are computed again")));
    }
    Ok(Some(format!(
        "{} has changed in {} of {}; the work on the others is kept",
        escaped(&old.file.path),
        format_count(changed.len() as u64),
        count_with_noun(u64::from(record.subtasks.len()), "block", "blocks"),
    )))
}

/// Whether the hashes of the blocks cover all values in the file. Of any other, the kernel may read more than dc has.
fn has_only_hashed_values(found: &DomainFile) -> bool {
    let mut magic = [0; 2];
    let read = std::fs::File::open(&found.file.path).and_then(|mut file| file.read_exact(&mut magic));
    let is_bitmap = matches!(&magic, b"P1" | b"P4");
    let has_weights = matches!(&magic, b"P2" | b"P5") && !found.domain.is_mask();
    read.is_ok() && (is_bitmap || has_weights && found.selection.to_string().is_empty())
}

/// Returns the old blocks with their costs in this domain, followed by new blocks for uncovered cells.
fn update_blocks(old: &JobSubtasks, domain: &Domain, tile: Option<(u32, u32)>) -> Option<JobSubtasks> {
    let taken: Vec<GridBlock> = old.iter().filter_map(|subtask| subtask.block).collect();
    let largest = old.iter().max_by_key(|subtask| subtask.cells)?;
    let added = match tile {
        Some((width, height)) => {
            let taken = BTreeSet::from_iter(taken);
            split_into_tiles(domain, width, height)
                .into_iter()
                .filter(|piece| !taken.contains(&piece.block))
                .collect()
        }
        None => cover_remaining_cells(domain, &taken, largest.cells),
    };
    let kept = |subtask: &Subtask| {
        let cells = match subtask.block {
            Some(block) => domain.cost_in(block),
            None => 0,
        };
        Subtask { cells, ..subtask.clone() }
    };
    let new =
        |piece: &DomainBlock| Subtask { cells: piece.cells, block: Some(piece.block), ..largest.clone() };
    JobSubtasks::from_list(old.iter().map(kept).chain(added.iter().map(new)))
}
