//! Adjusts a new job to the times measured in earlier runs: the order of its subtasks and, with `--split learned`, its
//! blocks.

use super::detached::learn_from_detached_jobs;
use super::times::{self, SubtaskTimesFile};
use super::{is_significant_saving, longest_first_makespan_ns};
use crate::prepare::JobSetupError;
use crate::prepare::work::has_nested_blocks;
use crate::process_env::ProcessEnv;
use crate::request::{DomainSplit, NewJobRequest, SubtaskSource};
use dc_domain::{Domain, HaloSpec, halo_variables};
use dc_job::cost::{longest_first_order, makespan};
use dc_job::cost_field;
use dc_job::cost_field::SplitConstraints;
use dc_job::partition::DomainSplitter;
use dc_model::cost::{KernelMeasurements, TIMINGS_MAX};
use dc_model::format::{count_with_noun, format_count};
use dc_model::job::{JobRecord, JobSubtasks};
use dc_model::{GridBlock, Subtask};

/// How measured times changed a job.
#[derive(Default, Debug)]
pub(crate) struct LearnedAdjustment {
    pub has_other_blocks: bool,
    /// A message for the user.
    pub note: Option<String>,
}

/// Applies the stored timings to a new job. `cores` returns the job's usable cores, and is called only if there are
/// timings.
pub(crate) fn apply_learned_times(
    record: &mut JobRecord,
    domain: Option<&Domain>,
    job: &NewJobRequest,
    at: &ProcessEnv,
    cores: &mut dyn FnMut() -> Result<u32, JobSetupError>,
) -> Result<LearnedAdjustment, JobSetupError> {
    let mut applied = LearnedAdjustment::default();
    let is_tiled = matches!(job.work, SubtaskSource::Domain { split: DomainSplit::Tiles { .. }, .. });
    if (job.split_options.is_learned || job.split_options.area_max.is_some())
        && !job.other_programs.is_empty()
    {
        return Err(JobSetupError::Cost(
            "--split learned and --max-area are for a job of one program".to_owned(),
        ));
    }
    let is_mesh = domain.is_some_and(|domain| domain.mesh_order().is_some());
    if is_mesh && job.split_options.area_max.is_some() {
        return Err(JobSetupError::Cost("--max-area is for grids, and this domain is a mesh".to_owned()));
    }
    if let Some((domain, area_max)) = domain.zip(job.split_options.area_max) {
        applied.has_other_blocks = limit_block_area(record, (domain, job.halo), area_max, is_tiled)?;
    }
    // A mesh was partitioned by its times already.
    if job.split_options.is_dynamic || is_mesh && job.split_options.is_learned {
        return Ok(applied);
    }
    let times =
        if times::has_distinct_subtasks(record) { SubtaskTimesFile::for_job(record, at) } else { None };
    if job.split_options.is_learned && times.is_none() {
        return Err(JobSetupError::Cost(too_large_message("--split learned")));
    }
    let times = times.map(|times| times.with_cells(record, domain));
    if let Some((times, domain)) = times.as_ref().zip(domain) {
        learn_from_detached_jobs(times, domain);
    }
    let measurements = match times.map(|times| times.read()).transpose() {
        Err(error) if job.split_options.is_learned => {
            applied.note = Some(format!("--split learned: {error}; the blocks have equal cells"));
            return Ok(applied);
        }
        read => read.ok().flatten().unwrap_or_default(),
    };
    if measurements.has_failed_prediction {
        if job.split_options.is_learned {
            let note = "--split learned: the last run was not as predicted; the blocks have equal cells";
            applied.note = Some(note.to_owned());
        }
        return Ok(applied);
    }
    if measurements.runs.is_empty() {
        if job.split_options.is_learned {
            let note = "--split learned: this kernel was not measured on this domain yet; the blocks have equal cells";
            applied.note = Some(note.to_owned());
        }
        return Ok(applied);
    }
    let slots = concurrent_subtask_count(record, cores()?);
    let mut is_cut = false;
    if let Some(domain) = domain.filter(|_| job.split_options.is_learned && !is_tiled) {
        let shape = SplitConstraints { slots, area_max: job.split_options.area_max };
        let blocks =
            cost_field::split_by_cost_field(&measurements, domain, &times::subtask_blocks(record), shape);
        is_cut = blocks.is_some();
        blocks.into_iter().for_each(|blocks| replace_blocks(record, (domain, job.halo), blocks));
        let runs = count_with_noun(measurements.runs.len() as u64, "run", "runs");
        applied.note = Some(match is_cut {
            true => format!("--split learned: the blocks are cut by the times of {runs}"),
            false => format!(
                "--split learned: the times of {runs} show no better blocks than those of equal cells"
            ),
        });
    }
    applied.has_other_blocks |= is_cut;
    let Some(mut expected) = times::predict_subtask_times(&measurements, record, domain) else {
        return Ok(applied);
    };
    let is_moved = job.split_options.is_learned
        && !is_cut
        && move_slow_block_to_other_core(&measurements, record, slots, &mut expected);
    // Ranks of an MPI job divide their time among their subtasks by a guess.
    if is_cut || is_moved || record.options.mpi.is_none() && is_timed_order_faster(record, &expected, slots) {
        record.options.expected_ns = expected;
    }
    Ok(applied)
}

pub(super) fn too_large_message(option: &str) -> String {
    format!(
        "{option}: times are kept for at most {} subtasks and grids of {} cells; leave it out",
        format_count(TIMINGS_MAX as u64),
        format_count(cost_field::COST_FIELD_CELLS_MAX)
    )
}

/// The number of subtasks that run concurrently.
fn concurrent_subtask_count(record: &JobRecord, cores: u32) -> u32 {
    let options = &record.options;
    let fitting =
        if options.oversubscribe || options.mpi.is_some() { u32::MAX } else { cores / options.cores.max(1) };
    options.ranks.min(fitting).max(1)
}

/// Enforces `--max-area`. Returns whether the blocks had to change.
fn limit_block_area(
    record: &mut JobRecord,
    (domain, halo): (&Domain, Option<HaloSpec>),
    area_max: u64,
    is_tiled: bool,
) -> Result<bool, JobSetupError> {
    if times::subtask_blocks(record).iter().all(|block| block.area() <= area_max) {
        return Ok(false);
    }
    let parts = record.subtasks.len();
    let refused = |why: String| JobSetupError::Cost(format!("--max-area {area_max}: {why}"));
    if is_tiled {
        return Err(refused("the tiles are larger; choose smaller ones".to_owned()));
    }
    let pieces = DomainSplitter::new(domain).split_with_max_area(parts, Some(area_max)).map_err(|_| {
        let blocks = count_with_noun(parts.into(), "block", "blocks");
        refused(format!("too small for {blocks}; raise it, or ask for more blocks with --split"))
    })?;
    replace_blocks(record, (domain, halo), pieces.iter().map(|piece| piece.block).collect());
    Ok(true)
}

/// Replaces the subtasks' domain blocks with the same number of new ones, which are given in the order in which they
/// were cut.
fn replace_blocks(
    record: &mut JobRecord,
    (domain, halo): (&Domain, Option<HaloSpec>),
    mut blocks: Vec<GridBlock>,
) {
    if !has_nested_blocks(&record.options) {
        blocks.sort_unstable_by_key(|block| (block.y0, block.x0));
    }
    let with = |(old, block): (&Subtask, GridBlock)| Subtask {
        cells: domain.cost_in(block),
        block: Some(block),
        args: halo_variables(halo, block, (domain.nx(), domain.ny())),
        ..old.clone()
    };
    record.subtasks =
        JobSubtasks::from_list(record.subtasks.iter().zip(blocks).map(with)).unwrap_or_default();
}

fn order_by_cells(record: &JobRecord) -> Vec<dc_model::SubtaskId> {
    longest_first_order(record.subtasks.iter().map(|subtask| (subtask.cells, subtask.cores)))
}

/// Whether the job ends significantly sooner if its subtasks are ordered by these expected times rather than by their
/// cell counts.
fn is_timed_order_faster(record: &JobRecord, expected: &[u64], slots: u32) -> bool {
    let usual = makespan(order_by_cells(record).iter().map(|id| expected[id.index()]), slots);
    is_significant_saving(
        u64::try_from(usual).unwrap_or(u64::MAX),
        longest_first_makespan_ns(expected, slots),
    )
}

/// Moves a block that was slow on one core to start first or last, alternating between runs, so that it gets another
/// core. Returns whether there is such a block.
fn move_slow_block_to_other_core(
    measurements: &KernelMeasurements,
    record: &JobRecord,
    slots: u32,
    expected: &mut [u64],
) -> bool {
    let doubted = measurements.runs.last().into_iter().flatten().filter(|timing| timing.may_be_slow_core);
    let block = doubted.max_by_key(|timing| timing.ns).and_then(|timing| timing.blocks.first());
    let at = times::subtask_blocks(record).iter().position(|other| Some(other) == block);
    let Some(at) = at.filter(|_| expected.len() <= slots as usize) else { return false };
    let is_doubted = |run: &&Vec<dc_model::cost::RankTiming>| run.iter().any(|it| it.may_be_slow_core);
    let is_first_turn = measurements.runs.iter().rev().take_while(is_doubted).count() % 2 == 1;
    if is_first_turn == (order_by_cells(record)[0].index() == at) {
        let least = expected.iter().copied().min().unwrap_or(0);
        expected[at] = least - least / 100;
    }
    true
}
