//! `dcspool ls`: what a directory holds, as a table or as JSON.

mod json;
mod table;

use super::CliError;
use super::inspected::InspectedSpool;
use super::inventory::SpoolInventory;
use super::states::{JobDisplayState, JournalSummary};
use dc_model::exit;
use dc_model::job::JobRecord;
use dc_spool::journal::JournalScan;
use dc_spool::lock::JobLock;
use std::io::Write;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct SpoolLsArgs {
    /// One JSON object a line
    #[arg(long)]
    json: bool,
    /// The job's directory
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

/// Everything that `dcspool ls` shows.
struct SpoolListing {
    spool: InspectedSpool,
    journal: JournalScan,
    inventory: SpoolInventory,
    /// Whether a dcrun holds the job's lock.
    is_locked: bool,
}

/// Returns the word that `dcspool ls` shows for the job's state, such as `running`.
fn state_word(states: &JournalSummary, is_locked: bool) -> &'static str {
    match (states.job, is_locked) {
        (JobDisplayState::Ended(_), false) => "ended",
        (_, false) => "interrupted",
        (JobDisplayState::New, true) => "starting",
        (JobDisplayState::Running, true) => "running",
        (JobDisplayState::Stopping, true) => "stopping",
        (JobDisplayState::Merging, true) => "merging",
        (JobDisplayState::Merged | JobDisplayState::Ended(_), true) => "ending",
    }
}

impl SpoolListing {
    fn job(&self) -> Result<Option<(&JobRecord, JournalSummary)>, CliError> {
        let record = self.spool.record()?;
        Ok(record.map(|record| (record, JournalSummary::from_records(record, &self.journal.replay.records))))
    }
}

/// Runs `dcspool ls`: prints what a job's directory holds. The status is 125 if only part of the journal could be read.
pub fn run(args: &SpoolLsArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    let spool = InspectedSpool::open(&args.dir)?;
    let inventory = SpoolInventory::scan(&spool.dir)?;
    let listing =
        SpoolListing { journal: spool.journal(), is_locked: JobLock::is_held(&spool.dir), inventory, spool };
    if args.json {
        json::print(&listing, out)?
    } else {
        table::print(&listing, out)?
    }
    match &listing.journal.error {
        None => Ok(exit::OK),
        Some(error) => Err(error.clone().into()),
    }
}
