//! Adjusts a new job to measured times: its blocks, on request, and the order of its subtasks.

use super::times::{self, Times};
use super::{is_worth, longest_first_ns};
use crate::run::prepare::work::halo_variables;
use crate::run::prepare::{SetupError, Surroundings};
use crate::run::request::{NewJob, Split, Work};
use dc_domain::{Domain, Halo};
use dc_host::draw::amount::{count, counted};
use dc_model::cost::{Measurements, TIMINGS_MAX};
use dc_model::job::{JobRecord, Subtasks};
use dc_model::{Block, Subtask};
use dcsched_core::cost::{makespan, order};
use dcsched_core::field::{self, Shape};
use dcsched_core::partition::Splitter;

/// How measured times changed a job.
#[derive(Default, Debug)]
pub struct Applied {
    pub has_other_blocks: bool,
    /// A message for the user.
    pub note: Option<String>,
}

/// Applies the stored timings to a new job. `cores` returns the job's usable cores, and is called only if there are
/// timings.
pub fn apply(
    record: &mut JobRecord,
    domain: Option<&Domain>,
    job: &NewJob,
    at: &Surroundings,
    cores: &mut dyn FnMut() -> Result<u32, SetupError>,
) -> Result<Applied, SetupError> {
    let mut applied = Applied::default();
    let is_tiled = matches!(job.work, Work::Domain { split: Split::Tiles { .. }, .. });
    if (job.cutting.is_learned || job.cutting.area_max.is_some()) && !job.parts.is_empty() {
        return Err(SetupError::Cost(
            "--split learned and --max-area are for a job of one program".to_owned(),
        ));
    }
    let needs_grid =
        job.cutting.is_learned || job.cutting.area_max.is_some() || job.cutting.picture.is_some();
    if needs_grid && domain.is_some_and(|domain| domain.order().is_some()) {
        let why = "--split learned, --max-area and --picture are for grids, and this domain is a mesh";
        return Err(SetupError::Cost(why.to_owned()));
    }
    if let Some((domain, area_max)) = domain.zip(job.cutting.area_max) {
        applied.has_other_blocks = bound(record, (domain, job.halo), area_max, is_tiled)?;
    }
    let times = times::are_distinct(record).then(|| Times::of(record, at)).flatten();
    if job.cutting.is_learned && times.is_none() {
        return Err(SetupError::Cost(too_large("--split learned")));
    }
    let known = times.and_then(|times| times.read().ok()).unwrap_or_default();
    if known.runs.is_empty() {
        let note =
            "--split learned: this kernel was not measured on this domain yet; the blocks have equal cells";
        applied.note = job.cutting.is_learned.then(|| note.to_owned());
        return Ok(applied);
    }
    let slots = slots(record, cores()?);
    let mut is_cut = false;
    if let Some(domain) = domain.filter(|_| job.cutting.is_learned && !is_tiled) {
        let shape = Shape { slots, area_max: job.cutting.area_max };
        let blocks = field::cut(&known, domain, &times::blocks(record), shape);
        is_cut = blocks.is_some();
        blocks.into_iter().for_each(|blocks| replace(record, (domain, job.halo), blocks));
        let runs = counted(known.runs.len() as u64, "run", "runs");
        applied.note = Some(match is_cut {
            true => format!("--split learned: the blocks are cut by the times of {runs}"),
            false => format!(
                "--split learned: the times of {runs} show no better blocks than those of equal cells"
            ),
        });
    }
    applied.has_other_blocks |= is_cut;
    let Some(mut expected) = times::predict(&known, record, domain) else { return Ok(applied) };
    let is_moved = job.cutting.is_learned && !is_cut && move_doubted(&known, record, slots, &mut expected);
    // Ranks of an MPI job divide their time among their subtasks by a guess.
    if is_cut || is_moved || record.options.mpi.is_none() && is_sooner(record, &expected, slots) {
        record.options.expected_ns = expected;
    }
    Ok(applied)
}

pub(super) fn too_large(option: &str) -> String {
    format!(
        "{option}: times are kept for at most {} subtasks and grids of {} cells; leave it out",
        count(TIMINGS_MAX as u64),
        count(field::CELLS_MAX)
    )
}

/// The number of subtasks that run concurrently.
fn slots(record: &JobRecord, cores: u32) -> u32 {
    let options = &record.options;
    let fitting =
        if options.oversubscribe || options.mpi.is_some() { u32::MAX } else { cores / options.cores.max(1) };
    options.ranks.min(fitting).max(1)
}

/// Enforces `--max-area`. Returns whether the blocks had to change.
fn bound(
    record: &mut JobRecord,
    (domain, halo): (&Domain, Option<Halo>),
    area_max: u64,
    is_tiled: bool,
) -> Result<bool, SetupError> {
    if times::blocks(record).iter().all(|block| block.area() <= area_max) {
        return Ok(false);
    }
    let parts = record.subtasks.len();
    let refused = |why: String| SetupError::Cost(format!("--max-area {area_max}: {why}"));
    if is_tiled {
        return Err(refused("the tiles are larger; choose smaller ones".to_owned()));
    }
    let pieces = Splitter::new(domain).split_bounded(parts, Some(area_max)).map_err(|_| {
        let blocks = counted(parts.into(), "block", "blocks");
        refused(format!("too small for {blocks}; raise it, or ask for more blocks with --split"))
    })?;
    replace(record, (domain, halo), pieces.iter().map(|piece| piece.block).collect());
    Ok(true)
}

/// Replaces the subtasks' blocks with as many new ones, given in the order of their cuts.
fn replace(record: &mut JobRecord, (domain, halo): (&Domain, Option<Halo>), mut blocks: Vec<Block>) {
    // As for the first split: neighbours have near numbers only in an MPI job whose merges do not show the order.
    if record.options.mpi.is_none() || !record.options.merges.iter().all(|merge| merge.kind.is_grid()) {
        blocks.sort_unstable_by_key(|block| (block.y0, block.x0));
    }
    let with = |(old, block): (&Subtask, Block)| Subtask {
        cells: domain.cost_in(block),
        block: Some(block),
        args: halo_variables(halo, block, domain),
        ..old.clone()
    };
    record.subtasks = Subtasks::from_list(record.subtasks.iter().zip(blocks).map(with)).unwrap_or_default();
}

fn by_cells(record: &JobRecord) -> Vec<dc_model::SubtaskId> {
    order(record.subtasks.iter().map(|subtask| (subtask.cells, subtask.cores)))
}

/// Whether the job ends sooner in the order of these times than in that of its cells.
fn is_sooner(record: &JobRecord, expected: &[u64], slots: u32) -> bool {
    let usual = makespan(by_cells(record).iter().map(|id| expected[id.index()]), slots);
    is_worth(u64::try_from(usual).unwrap_or(u64::MAX), longest_first_ns(expected, slots))
}

/// Moves a block that was slow on one core to start first or last, alternating between runs, so that it gets another
/// core. Returns whether there is such a block.
fn move_doubted(known: &Measurements, record: &JobRecord, slots: u32, expected: &mut [u64]) -> bool {
    let doubted = known.runs.last().into_iter().flatten().filter(|timing| timing.is_doubted);
    let block = doubted.max_by_key(|timing| timing.ns).and_then(|timing| timing.blocks.first());
    let at = times::blocks(record).iter().position(|other| Some(other) == block);
    let Some(at) = at.filter(|_| expected.len() <= slots as usize) else { return false };
    let is_doubted = |run: &&Vec<dc_model::cost::Timing>| run.iter().any(|it| it.is_doubted);
    let is_first_turn = known.runs.iter().rev().take_while(is_doubted).count() % 2 == 1;
    if is_first_turn == (by_cells(record)[0].index() == at) {
        expected[at] = expected.iter().min().map_or(0, |least| least - least / 100);
    }
    true
}
