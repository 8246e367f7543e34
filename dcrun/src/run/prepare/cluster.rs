//! Prepares a new or resumed job for a scheduler. With `--continue`, the nodes keep its checkpoints and results in a
//! shared directory and dcrun keeps the journal there, so it can be resumed without this scheduler and these nodes.

use super::draft::{Checked, Draft, Site, uuid};
use super::resume::{Changes, Resumption, check_domain, find, has_costs, prepare_again, replayed, revise};
use super::{Home, Offer, Outlook, Prepared, SetupError, Surroundings, begin_outputs, broadcast, stdin};
use crate::run::request::{NewJob, View};
use dc_client::report::Account;
use dc_model::cluster::{NodeRow, NodeWants};
use dc_model::job::{Found, JobRecord, OutputTo, RunInputs, StreamOptions};
use dc_model::wire::Hello;
use dc_model::{Record, Topology, exit};
use dc_spool::layout;
use dc_spool::spool::{Resumed, SpoolError, used_attempts};
use dcsched_core::job::{Action, Durable, Job, JobPhase, JobSpec};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A job that is ready to be submitted to a scheduler.
#[derive(Debug)]
pub struct ClusterJob {
    pub prepared: Prepared,
    pub wants: NodeWants,
    /// The encoded state to resume from; empty for a new job.
    pub state: Vec<u8>,
    /// The job's directory, shared by all nodes, if it has one.
    pub home: Option<Home>,
    /// The files to broadcast to the nodes, in record order.
    pub files: Vec<PathBuf>,
}

impl ClusterJob {
    fn at_home(mut self, home: Home) -> Self {
        // Answers to items are logged by dcrun alone.
        if self.prepared.record.options.items.is_none() {
            self.prepared.inputs.directory = home.spool.path().as_os_str().as_bytes().to_vec();
        }
        Self { home: Some(home), ..self }
    }
}

/// Makes a new job. It gets a directory on this host only with `--continue`, or to store a domain from a pipe.
///
/// # Errors
/// If the request is invalid.
pub fn new(
    job: &NewJob,
    directory: Option<&Path>,
    nodes: &[NodeRow],
    view: &View,
    at: &Surroundings,
) -> Result<ClusterJob, SetupError> {
    let offer = Offer::of(nodes, &job.nodes.wants)?;
    let mut draft = Draft::new(uuid()?, job, Checked::of(job, view, at)?, view, at, Site::Cluster(&offer))?;
    let record = &mut draft.record;
    record.options.streams = streams(std::mem::take(&mut record.options.streams), job.nodes.detach);
    let mut files = broadcast::name(&job.nodes.bcast, &at.cwd, record)?;
    broadcast::run_copies(record, &files);
    let (source, kept_bytes) = draft.input(at)?;
    let input = (stdin::relayed(source)?, kept_bytes);
    let has_home = view.continues || job.options.items.as_ref().is_some_and(|items| items.is_logged);
    let home = has_home.then(|| draft.create(directory, &files, at)).transpose()?;
    if home.is_none() && draft.piped.is_some() {
        let Home { spool, .. } = draft.create(directory, &[], at)?;
        let path = spool.path().join(layout::DOMAIN);
        if let Err(error) = broadcast::name_domain(&path, &mut draft.record) {
            let _ = spool.remove(); // Only what was just made is in it; the first error is the one to tell.
            return Err(error);
        }
        files.push(path);
    }
    let wants = draft.job.nodes.wants.clone();
    let outlook = Outlook::of_new(&draft, &offer.cores_for(&draft.record, &wants), view, at);
    let mut prepared = draft.prepared(input, outlook, view);
    let streams = Hello::of(&prepared.record, Path::new(""), &prepared.inputs).streams;
    prepared.inputs.since_ns = begin_outputs(&streams, &prepared.record.cwd);
    let job = ClusterJob { prepared, wants, state: Vec::new(), home: None, files };
    Ok(home.into_iter().fold(job, ClusterJob::at_home))
}

/// Resumes the job in a directory that all nodes see.
///
/// # Errors
/// If the job cannot be resumed. It is then unchanged.
pub fn resume(
    directory: &Path,
    changes: Changes<'_>,
    (nodes, wants): (&[NodeRow], &NodeWants),
    view: &mut View,
    at: &Surroundings,
) -> Result<Resumption<ClusterJob>, SetupError> {
    let Resumed { spool, job: record, replay } = find(directory, changes.merges, view, at)?;
    let mut job = replayed(spec(&record), &record, &replay, &spool)?;
    let phase = job.durable().phase;
    if phase == JobPhase::Ended(exit::OK) && changes.merges.is_empty() {
        return Ok(Resumption::Succeeded { name: record.name });
    }
    let files = broadcast::copies(spool.dir(), &record, changes.files)?;
    let account = super::past::account(&record, &replay);
    let prepared = again(record, account, job.durable(), changes, (nodes, wants), view, at)?;
    // After the end of a run the journal has all attempts.
    let is_whole = matches!(phase, JobPhase::Ended(_));
    let used = if is_whole { Vec::new() } else { used_attempts(spool.dir()).map_err(SpoolError::File)? };
    let (mut writer, mut actions) = (spool.next_epoch(&replay)?, Vec::new());
    let state = job.hand_over(&used, &mut actions);
    let records: Vec<(u64, Record)> = actions
        .into_iter()
        .filter_map(
            |action| if let Action::Append { seq, record } = action { Some((seq, record)) } else { None },
        )
        .collect();
    let written = writer.append(&records).and_then(|()| writer.sync());
    written.map_err(|error| SpoolError::Journal { dir: spool.path().to_owned(), error })?;
    let mut job = ClusterJob { prepared, wants: wants.clone(), state, home: None, files };
    records.iter().for_each(|(_, record)| job.prepared.account.on_record(record));
    Ok(Resumption::Ready(job.at_home(Home { spool, writer })))
}

/// Prepares the next run of a job from the record and state that the scheduler kept. The nodes already have its files.
pub fn resume_kept(
    (mut record, state): (JobRecord, Durable),
    changes: Changes<'_>,
    (nodes, wants): (&[NodeRow], &NodeWants),
    view: &mut View,
    at: &Surroundings,
) -> Result<ClusterJob, SetupError> {
    // An array's variables of Slurm come from dcbatch, not from an outer job.
    let of_array = record.options.array.as_ref().map(|_| record.env.clone());
    revise(&mut record, changes.merges, view, at)?;
    record.env = of_array.unwrap_or(record.env);
    let account = account_of_state(&record, &state, state.epoch.div_ceil(2));
    let prepared = again(record, account, &state, changes, (nodes, wants), view, at)?;
    let state = Job::resumed(spec(&prepared.record), state).hand_back();
    Ok(ClusterJob { prepared, wants: wants.clone(), state, home: None, files: Vec::new() })
}

/// Prepares to follow a job that another dcrun submitted. `before`: the state that the job resumed from.
pub fn attached(
    mut record: JobRecord,
    inputs: RunInputs,
    before: Option<&Durable>,
    view: &mut View,
) -> Result<Prepared, SetupError> {
    view.inherit(&record.options);
    // Only the dcrun that reads the items dispatches them.
    record.options.items = None;
    // This dcrun does not know when the time limit started counting.
    view.warning = None;
    let merges_grid = record.options.merges.iter().any(|merge| merge.kind.is_grid());
    Ok(Prepared {
        domain: if merges_grid { check_domain(&record, false)? } else { None },
        has_costs: has_costs(&record),
        account: match before {
            Some(state) => account_of_state(&record, state, state.epoch / 2),
            None => Account::of(&record),
        },
        record,
        inputs,
        outlook: Outlook::default(),
        stdin_kept_bytes: 0,
        warnings: Vec::new(),
    })
}

/// The spec of a job whose ranks a scheduler places.
#[must_use]
pub fn spec(record: &JobRecord) -> JobSpec {
    JobSpec::of(record, Topology { host: String::new(), cores: Vec::new(), numa: Vec::new() })
}

/// Each run but the first has two epochs: that of the hand-over, and the scheduler's.
fn account_of_state(record: &JobRecord, state: &Durable, runs: u64) -> Account {
    let mut account = Account::of(record);
    account.take_state(state);
    account.add_runs(runs);
    account
}

fn again(
    record: JobRecord,
    account: Account,
    state: &Durable,
    changes: Changes<'_>,
    (nodes, wants): (&[NodeRow], &NodeWants),
    view: &View,
    at: &Surroundings,
) -> Result<Prepared, SetupError> {
    let cores = Offer::of(nodes, wants)?.cores_for(&record, wants);
    let mut prepared = prepare_again(record, account, (state, &cores), changes.force, view, at)?;
    prepared.inputs.stdin = stdin::relayed(prepared.inputs.stdin)?;
    Ok(prepared)
}

/// Default output file of a detached job: there may never be a dcrun to show the output.
const DETACHED_OUTPUT: &[u8] = b"dc-%j.out";

/// Sets the streams of a detached job, which can use neither dcrun's stdin nor its output.
fn streams(mut streams: StreamOptions, detach: bool) -> StreamOptions {
    if detach {
        streams.found = Found::Nothing;
        let file = || Some(OutputTo::File(DETACHED_OUTPUT.to_vec()));
        streams.stderr = streams.stderr.or_else(file);
        if !streams.result_stdout {
            streams.stdout = streams.stdout.or_else(file);
        }
    }
    streams
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_detached_job_writes_into_a_file() {
        let of = |streams: StreamOptions| {
            let made = super::streams(streams, true);
            (made.stdout, made.stderr)
        };
        let file = |name: &str| Some(OutputTo::File(name.into()));
        let given = StreamOptions::default;
        assert_eq!(of(given()), (file("dc-%j.out"), file("dc-%j.out")));
        assert_eq!(of(StreamOptions { stderr: file("e"), ..given() }), (file("dc-%j.out"), file("e")));
        let nowhere = Some(OutputTo::Nowhere);
        assert_eq!(
            of(StreamOptions { stdout: nowhere.clone(), stderr: nowhere.clone(), ..given() }),
            (nowhere.clone(), nowhere)
        );
        assert_eq!(of(StreamOptions { result_stdout: true, ..given() }), (None, file("dc-%j.out")));
        assert_eq!(super::streams(given(), false), given());
    }
}
