//! A job in a cluster that has a directory of its own (`--continue`): all nodes keep its checkpoints and results there,
//! and dcrun its journal, so that it can go on without this scheduler and these nodes.

use super::elsewhere::Submission;
use super::resume::{Again, again, find, replayed, revise};
use super::{SetupError, Surroundings, inputs, stdin};
use crate::request::View;
use dc_model::cluster::NodeWants;
use dc_model::job::{JobRecord, MergeTarget, Source};
use dc_model::{Record, Topology, exit};
use dc_spool::journal::Writer;
use dc_spool::spool::{Resumed, Spool, SpoolError, used_attempts};
use dcsched_core::job::{Action, JobPhase, JobSpec};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The job's directory.
#[derive(Debug)]
pub struct Home {
    pub spool: Spool,
    pub writer: Writer,
}

/// Gives a new job its directory.
///
/// # Errors
/// When it cannot be made.
pub fn settle(mut made: Submission, path: &Path) -> Result<Submission, SetupError> {
    let (spool, writer) = Spool::create(path, &made.record)?;
    made.inputs.directory = spool.path().as_os_str().as_bytes().to_vec();
    made.home = Some(Home { spool, writer });
    Ok(made)
}

/// Goes on with the job in a directory; `None` if it has succeeded already.
///
/// # Errors
/// When it cannot be resumed; it is left unchanged then.
pub fn go_on(
    directory: &Path,
    wants: &NodeWants,
    view: &mut View,
    at: &Surroundings,
) -> Result<Result<Submission, String>, SetupError> {
    let Resumed { spool, job: record, replay } = find(directory, &[], view, at)?;
    let no_cores = Topology { host: String::new(), cores: Vec::new(), numa: Vec::new() };
    let mut job = replayed(JobSpec::of(&record, no_cores), &record, &replay, &spool)?;
    let phase = job.durable().phase;
    if phase == JobPhase::Ended(exit::OK) {
        return Ok(Err(record.name));
    }
    let mut made = submission(record, wants, false, view, at)?;
    // After the end of a run the journal has all attempts.
    let is_whole = matches!(phase, JobPhase::Ended(_));
    let used = if is_whole { Vec::new() } else { used_attempts(spool.dir()).map_err(SpoolError::File)? };
    let (mut writer, mut actions) = (spool.next_epoch(&replay)?, Vec::new());
    made.state = job.hand_over(&used, &mut actions);
    let records: Vec<(u64, Record)> = actions
        .into_iter()
        .filter_map(
            |action| if let Action::Append { seq, record } = action { Some((seq, record)) } else { None },
        )
        .collect();
    let written = writer.append(&records).and_then(|()| writer.sync());
    written.map_err(|error| SpoolError::Journal { dir: spool.path().to_owned(), error })?;
    made.inputs.directory = spool.path().as_os_str().as_bytes().to_vec();
    made.home = Some(Home { spool, writer });
    Ok(Ok(made))
}

/// The next run of a job whose record a scheduler has kept; without its state.
pub fn from_record(
    mut record: JobRecord,
    wants: &NodeWants,
    (force, merges): (bool, &[MergeTarget]),
    view: &mut View,
    at: &Surroundings,
) -> Result<Submission, SetupError> {
    revise(&mut record, merges, view, at)?;
    submission(record, wants, force, view, at)
}

fn submission(
    mut record: JobRecord,
    wants: &NodeWants,
    force: bool,
    view: &View,
    at: &Surroundings,
) -> Result<Submission, SetupError> {
    let Again { launcher, domain, input } = again(&mut record, force, view, at)?;
    let input = match input {
        // The file is on this host.
        Source::At { only, .. } => Source::Relay { only },
        source => source,
    };
    Ok(Submission {
        has_costs: record.domain.is_some() || record.subtasks.iter().any(|subtask| subtask.cells != 1),
        inputs: inputs(&record, view, launcher.as_ref(), input),
        record,
        wants: wants.clone(),
        state: Vec::new(),
        home: None,
        domain,
        mpi_warning: None,
        stdin_kept_bytes: stdin::kept_bytes(at.var("DC_STDIN_KEEP"))?,
    })
}
