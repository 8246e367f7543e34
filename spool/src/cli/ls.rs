//! `dcspool ls`: what a directory holds, as a table or as JSON.

mod json;
mod table;

use super::Failed;
use super::holdings::Holdings;
use super::place::Place;
use super::states::{JobState, States};
use dc_model::exit;
use dc_model::job::JobRecord;
use dc_spool::journal::Found;
use dc_spool::lock::Lock;
use std::io::Write;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct Args {
    /// One JSON object a line
    #[arg(long)]
    json: bool,
    /// The job's directory
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

/// Everything that `dcspool ls` shows.
struct Listing {
    place: Place,
    found: Found,
    holdings: Holdings,
    /// Whether a dcrun holds the job's lock.
    held: bool,
}

/// What the job is doing, in a word.
fn state_word(states: &States, held: bool) -> &'static str {
    match (states.job, held) {
        (JobState::Ended(_), false) => "ended",
        (_, false) => "interrupted",
        (JobState::New, true) => "starting",
        (JobState::Running, true) => "running",
        (JobState::Stopping, true) => "stopping",
        (JobState::Merging, true) => "merging",
        (JobState::Merged | JobState::Ended(_), true) => "ending",
    }
}

impl Listing {
    fn job(&self) -> Result<Option<(&JobRecord, States)>, Failed> {
        let record = self.place.record()?;
        Ok(record.map(|record| (record, States::of(record, &self.found.replay.records))))
    }
}

/// Prints the listing; status 125 if only part of the journal could be read.
pub fn run(args: &Args, out: &mut dyn Write) -> Result<u8, Failed> {
    let place = Place::open(&args.dir)?;
    let holdings = Holdings::of(&place.dir)?;
    let listing = Listing { found: place.journal(), held: Lock::is_held(&place.dir), holdings, place };
    if args.json {
        json::print(&listing, out)?
    } else {
        table::print(&listing, out)?
    }
    match &listing.found.error {
        None => Ok(exit::OK),
        Some(error) => Err(error.clone().into()),
    }
}
