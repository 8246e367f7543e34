//! `dcspool verify`: reads all of a directory, and prints what is damaged, one file a line.

use super::CliError;
use super::inspected::{InspectedSpool, InspectedSpoolKind};
use super::inventory::SpoolInventory;
use super::states::JournalSummary;
use dc_model::job::JobRecord;
use dc_model::{Attempt, ResultMeta, SubtaskId, exit};
use dc_spool::checkpoint::CheckpointStore;
use dc_spool::journal::JournalTail;
use dc_spool::layout;
use dc_spool::lock::JobLock;
use dc_spool::result::ResultStore;
use dc_sys::files::escaped;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;

/// Exit status when something is damaged.
const EXIT_DAMAGED: u8 = 1;

#[derive(clap::Args, Debug)]
pub struct SpoolVerifyArgs {
    /// The job's directory
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

/// Counts and prints the good and damaged files.
struct VerifyReport<'a> {
    out: &'a mut dyn Write,
    good: usize,
    bad: usize,
}

impl VerifyReport<'_> {
    fn report_damage(&mut self, what: impl std::fmt::Display) -> io::Result<()> {
        self.bad += 1;
        writeln!(self.out, "bad: {what}")
    }

    fn note(&mut self, what: impl std::fmt::Display) -> io::Result<()> {
        writeln!(self.out, "note: {what}")
    }
}

/// Runs `dcspool verify`: reads every file of a job's directory. The status is 0 when all is good, 1 when something is
/// damaged.
pub fn run(args: &SpoolVerifyArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    let spool = InspectedSpool::open(&args.dir)?;
    // Checked before reading: what a running dcrun is writing must not be reported as torn.
    let held = JobLock::is_held(&spool.dir);
    let mut report = VerifyReport { out, good: 0, bad: 0 };
    let mut committed = BTreeMap::new();
    match &spool.kind {
        InspectedSpoolKind::Job(record) => {
            report.good += 1;
            committed = verify_journal(&spool, record, held, &mut report)?;
        }
        InspectedSpoolKind::Damaged(error) => {
            report.report_damage(error)?;
            verify_journal_without_record(&spool, &mut report)?;
        }
        InspectedSpoolKind::Standalone => report.good += 1,
    }
    let inventory = SpoolInventory::scan(&spool.dir)?;
    verify_checkpoints(&spool, &inventory, &mut report)?;
    verify_results(&spool, &inventory, &committed, &mut report)?;
    for name in &inventory.others {
        report.note(format_args!("{}: not a finished file of dc; skipped", escaped(name)))?;
    }
    if held {
        report.note("a dcrun is running this job; files that it is writing are not checked")?;
    }
    writeln!(report.out, "{} good, {} bad", report.good, report.bad)?;
    Ok(if report.bad == 0 { exit::OK } else { EXIT_DAMAGED })
}

/// Verifies a job's journal; returns the results of the done subtasks.
fn verify_journal(
    spool: &InspectedSpool,
    record: &JobRecord,
    held: bool,
    report: &mut VerifyReport<'_>,
) -> io::Result<BTreeMap<SubtaskId, (Attempt, ResultMeta)>> {
    let found = spool.journal();
    report.good += found.segments.len();
    match (&found.error, found.replay.tail) {
        (Some(error), _) => {
            // The damaged segment itself may be among those that were read in part.
            report.good =
                report.good.saturating_sub(found.segments.len()) + good_segment_count(&found.segments, error);
            report.report_damage(error)?;
        }
        (None, JournalTail::Torn { .. }) if !held => {
            report.good -= 1;
            let tail = found.replay.tail;
            report.report_damage(format_args!("{tail} when the job is resumed"))?;
        }
        (None, _) if found.segments.is_empty() => {
            report.report_damage(format_args!("{} is missing", layout::journal(1)))?;
        }
        (None, _) => {}
    }
    let states = JournalSummary::from_records(record, &found.replay.records);
    if states.unknown_subtask_records > 0 {
        let text = format!(
            "the journal has {} records about subtasks that the job does not have",
            states.unknown_subtask_records
        );
        report.report_damage(text)?;
    }
    let done = (0..).map(SubtaskId).zip(&states.subtasks).filter_map(|(id, state)| {
        let (attempt, meta) = state.done?;
        Some((id, (attempt, meta?)))
    });
    Ok(done.collect())
}

/// Counts the journal segments that precede the one which `error` names.
fn good_segment_count(
    segments: &[dc_spool::journal::JournalSegmentSummary],
    error: &dc_spool::journal::JournalError,
) -> usize {
    use dc_spool::journal::JournalError;
    match error {
        JournalError::Corrupt { segment, .. } | JournalError::Header { segment, .. } => {
            segments.iter().filter(|found| found.epoch < *segment).count()
        }
        _ => segments.len(),
    }
}

/// Verifies the journal of a job whose record is damaged.
fn verify_journal_without_record(spool: &InspectedSpool, report: &mut VerifyReport<'_>) -> io::Result<()> {
    let found = spool.journal();
    match &found.error {
        Some(error) => report.report_damage(error),
        None => {
            report.good += found.segments.len();
            Ok(())
        }
    }
}

fn verify_checkpoints(
    spool: &InspectedSpool,
    inventory: &SpoolInventory,
    report: &mut VerifyReport<'_>,
) -> Result<(), CliError> {
    let all =
        || inventory.subtasks.iter().flat_map(|(id, held)| held.checkpoints.iter().map(|(at, _)| (*id, *at)));
    if all().next().is_none() {
        return Ok(());
    }
    let open = CheckpointStore::open(&spool.dir, spool.uuid)?;
    for (subtask, at) in all() {
        match open.open_verified(subtask, at) {
            Ok(_) => report.good += 1,
            // A running job may have pruned it.
            Err(error) if error.is_not_found() => {}
            Err(error) => report.report_damage(error)?,
        }
    }
    Ok(())
}

fn verify_results(
    spool: &InspectedSpool,
    inventory: &SpoolInventory,
    committed: &BTreeMap<SubtaskId, (Attempt, ResultMeta)>,
    report: &mut VerifyReport<'_>,
) -> Result<(), CliError> {
    let all =
        || inventory.subtasks.iter().flat_map(|(id, held)| held.results.iter().map(|(of, _)| (*id, *of)));
    if all().next().is_some() {
        let open = ResultStore::open(&spool.dir, spool.uuid)?;
        for (subtask, attempt) in all() {
            match open.open_verified(subtask, attempt) {
                Ok(reader) => match committed.get(&subtask) {
                    Some((of, meta)) if *of == attempt && *meta != reader.meta() => {
                        let path = escaped(reader.path()).to_string();
                        report.report_damage(format_args!(
                            "result {path} is intact, but not the one that was committed"
                        ))?;
                    }
                    _ => report.good += 1,
                },
                Err(error) if error.is_not_found() => {}
                Err(error) => report.report_damage(error)?,
            }
        }
    }
    for (subtask, (attempt, _)) in committed {
        let there = inventory.subtasks.get(subtask);
        if !there.is_some_and(|held| held.results.iter().any(|(of, _)| of == attempt)) {
            let name = layout::result(*subtask, *attempt);
            report.report_damage(format_args!(
                "{}/{name} is missing, though it was committed",
                layout::RESULT_DIR
            ))?;
        }
    }
    Ok(())
}
