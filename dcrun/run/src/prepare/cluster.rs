//! Prepares a new or resumed job for a scheduler. With `--continue`, the nodes keep its checkpoints and results in a
//! shared directory and dcrun keeps the journal there, so it can be resumed without this scheduler and these nodes.

use super::draft::{CheckedJobFiles, ExecutionSite, JobDraft, generate_job_uuid};
use super::files::outputs::submission_time_ns;
use super::files::{broadcast, stdin};
use super::resume::earlier_work::EarlierWork;
use super::resume::{
    ResumeOutcome, ResumeOverrides, apply_run_options, check_domain_unchanged, has_costs, open_and_lock_job,
    prepare_resumed_run, replay_job,
};
use super::{ClusterOffer, JobSetupError, OwnedJobDirectory, PreparedJob, RunPrediction};
use crate::process_env::ProcessEnv;
use crate::request::{NewJobRequest, RunOptions};
use crate::reuse::RunEnd;
use crate::scheduler::cluster_job_spec;
use crate::script_step::tmpdir::follow_tmpdir;
use dc_client::report::JobReportBuilder;
use dc_job::job::{DurableJobState, Job, JobAction, JobPhase, SubtaskPhase};
use dc_model::cluster::{NodeRequest, NodeRow};
use dc_model::job::{JobRecord, OriginalStdin, OutputTarget, RunInputs, StreamOptions};
use dc_model::wire::StarterHello;
use dc_model::{Record, exit};
use dc_spool::layout;
use dc_spool::spool::{ResumedSpool, SpoolError, used_attempts};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A job that is ready to be submitted to a scheduler.
#[derive(Debug)]
pub struct PreparedClusterJob {
    pub(crate) prepared: PreparedJob,
    pub node_request: NodeRequest,
    /// The encoded state to resume from; empty for a new job.
    pub state: Vec<u8>,
    /// The job's directory, shared by all nodes, if it has one.
    pub(crate) home: Option<OwnedJobDirectory>,
    /// The files to broadcast to the nodes, in record order.
    pub files: Vec<PathBuf>,
}

impl PreparedClusterJob {
    fn with_directory(mut self, home: OwnedJobDirectory) -> Self {
        // Answers to items are logged by dcrun alone.
        if self.prepared.record.options.items.is_none() {
            self.prepared.inputs.shared_directory = home.spool.path().as_os_str().as_bytes().to_vec();
        }
        Self { home: Some(home), ..self }
    }
}

/// Gives a job of `--elastic` whose size is not given further ranks, for nodes that join. Returns those that it begins with.
///
/// # Errors
/// If no node suits the job.
pub(crate) fn add_spare_ranks(job: &mut NewJobRequest, nodes: &[NodeRow]) -> Result<u32, JobSetupError> {
    const RANKS_MIN: u32 = 256;
    const GROWTH_MAX: u32 = 4;
    let (request, cores) = (&job.nodes.node_request, job.options.cores.max(1));
    let offered =
        ClusterOffer::new(nodes, request)?.combined_topology(request.ranks_per_node, cores).cores.len()
            as u32;
    let first = job.ranks.unwrap_or((offered / cores).max(1));
    if job.ranks.is_none() && request.nodes_max == 0 && request.only.is_empty() {
        job.ranks = Some(first.saturating_mul(GROWTH_MAX).max(RANKS_MIN));
    }
    Ok(first)
}

/// Prepares a new job for submission to a scheduler. It gets a directory on this host only with `--continue`, or to
/// store what it has read from a pipe.
///
/// # Errors
/// If the request is invalid.
pub(crate) fn prepare_new_cluster_job(
    uuid: Option<dc_model::JobUuid>,
    job: &NewJobRequest,
    directory: Option<&Path>,
    nodes: &[NodeRow],
    run_options: &RunOptions,
    at: &ProcessEnv,
) -> Result<PreparedClusterJob, JobSetupError> {
    let offer = ClusterOffer::for_new_job(nodes, job)?;
    let uuid = match uuid {
        Some(uuid) => uuid,
        None => generate_job_uuid()?,
    };
    let mut draft = JobDraft::new(
        uuid,
        job,
        CheckedJobFiles::for_run(job, run_options, at)?,
        run_options,
        at,
        ExecutionSite::Cluster(&offer),
    )?;
    let streams = &mut draft.record.options.streams;
    if job.nodes.detach {
        stdin::check_no_input_is_dropped(streams)?;
    }
    *streams = adapt_streams_for_detach(std::mem::take(streams), job.nodes.detach);
    draft.prepare_to_run(at)?;
    let record = &mut draft.record;
    let mut files = broadcast::add_files_to_record(&job.nodes.bcast, &at.cwd, record)?;
    broadcast::use_copied_programs(record, &files);
    let (source, kept_bytes) = draft.stdin_source(at)?;
    let input = (stdin::relay_for_cluster(source)?, kept_bytes);
    // Nodes are more likely to share the working directory than the user's home.
    let is_shared = matches!(&job.work, crate::request::SubtaskSource::Pieces(map) if map.shares_directory());
    let for_map =
        if is_shared && (draft.record.options.second_stage.is_some() || !draft.piped_inputs.is_empty()) {
            // Others can work out the UUID of a script's step.
            let stem = PathBuf::from(format!("dc-map-{:.8}", draft.record.uuid.to_string()));
            let name = dc_sys::files::shared::unforeseen_name(&stem)
                .map_err(JobSetupError::system("name a directory"))?;
            Some(name.with_added_extension("job"))
        } else {
            None
        };
    let is_logged = job.options.items.as_ref().is_some_and(|items| items.is_logged);
    let has_home = run_options.continues || is_logged || for_map.is_some();
    if !has_home {
        crate::arrays::use_working_directory(&mut draft.record)
            .map_err(JobSetupError::system("name a directory"))?;
    }
    let home = if has_home {
        Some(draft.create_directory(directory.or(for_map.as_deref()), &files, at)?)
    } else {
        None
    };
    if let Some(home) = home.as_ref().filter(|_| for_map.is_some()) {
        crate::map::inputs::mark_as_shared(home.spool.path())
            .map_err(JobSetupError::system("write the job's directory"))?;
    }
    // Else the merge would find that out, after all the work.
    if let Some(directory) = directory
        && !has_home
        && !draft.record.options.merges.is_empty()
    {
        let results = at.cwd.join(directory);
        if let Ok(mut entries) = results.read_dir()
            && entries.next().is_some()
        {
            return Err(dc_spool::SpoolError::NotEmpty(results).into());
        }
    }
    if home.is_none() && (draft.piped_domain.is_some() || !draft.piped_inputs.is_empty()) {
        let OwnedJobDirectory { spool, .. } = draft.create_directory(directory, &[], at)?;
        let mut piped =
            Vec::from_iter((0..draft.piped_inputs.len()).map(crate::map::inputs::piped_input_name));
        let mut added = broadcast::add_files_to_record(&piped, spool.path(), &mut draft.record).map(drop);
        if draft.piped_domain.is_some() {
            piped.push(layout::DOMAIN_FILE.into());
            added = broadcast::add_piped_domain(&spool.path().join(layout::DOMAIN_FILE), &mut draft.record);
        }
        if let Err(error) = added {
            let _ = spool.remove(); // Only what was just made is in it; the first error is the one to tell.
            return Err(error);
        }
        files.extend(piped.iter().map(|name| spool.path().join(name)));
    }
    let node_request = draft.job.nodes.node_request.clone();
    let prediction = RunPrediction::for_new_job(
        &draft,
        &offer.prediction_cores(&draft.record, &node_request),
        run_options,
        at,
    );
    if job.nodes.detach {
        prediction.learning.iter().for_each(|learning| learning.expect_detached_times(&draft.record));
    }
    let mut prepared = draft.into_prepared(input, prediction, run_options);
    let streams = StarterHello::from_record(&prepared.record, Path::new(""), &prepared.inputs).streams;
    let record = &prepared.record;
    if record.options.node.open_mode.is_none()
        && let Some(first) = record.subtasks.iter().find(|subtask| subtask.cells > 0)
    {
        prepared.inputs.since_ns = submission_time_ns(&streams, &record.cwd, first.args.clone());
    }
    let job = PreparedClusterJob { prepared, node_request, state: Vec::new(), home: None, files };
    Ok(home.into_iter().fold(job, PreparedClusterJob::with_directory))
}

/// Prepares to resume a job on a cluster, from a job directory that all nodes see.
///
/// # Errors
/// If the job cannot be resumed. It is then unchanged.
pub(crate) fn resume_from_directory(
    directory: &Path,
    changes: ResumeOverrides<'_>,
    (nodes, request): (&[NodeRow], &NodeRequest),
    run_options: &mut RunOptions,
    at: &ProcessEnv,
) -> Result<ResumeOutcome<PreparedClusterJob>, JobSetupError> {
    let (ResumedSpool { spool, job: record, replay }, to_store) =
        open_and_lock_job(directory, changes, run_options, at)?;
    let mut job = replay_job(cluster_job_spec(&record), &record, &replay, &spool)?;
    let phase = job.durable().phase;
    if phase == JobPhase::Ended(exit::OK) && changes.merges.is_empty() {
        return Ok(ResumeOutcome::Succeeded { name: record.name });
    }
    let files = broadcast::ensure_broadcast_copies(spool.dir(), &record, changes.files)?;
    let account = crate::history::past_runs::report_builder_from_journal(&record, &replay);
    let prepared = prepare_next_run(record, account, job.durable(), (nodes, request), run_options, at)?;
    // After the end of a run the journal has all attempts.
    let is_complete = matches!(phase, JobPhase::Ended(_));
    let used = if is_complete { Vec::new() } else { used_attempts(spool.dir()).map_err(SpoolError::File)? };
    spool.replace_record(&to_store)?;
    let (mut writer, mut actions) = (spool.start_next_epoch(&replay)?, Vec::new());
    let state = job.hand_over(&used, &mut actions);
    let records: Vec<(u64, Record)> = actions
        .into_iter()
        .filter_map(
            |action| if let JobAction::Append { seq, record } = action { Some((seq, record)) } else { None },
        )
        .collect();
    let written = writer.append(&records).and_then(|()| writer.sync());
    written.map_err(|error| SpoolError::Journal { dir: spool.path().to_owned(), error })?;
    let mut job = PreparedClusterJob { prepared, node_request: request.clone(), state, home: None, files };
    records.iter().for_each(|(_, record)| job.prepared.account.on_record(record));
    Ok(ResumeOutcome::Ready(job.with_directory(OwnedJobDirectory { spool, writer })))
}

/// Prepares the next run of a job from the record and state that the scheduler kept. The nodes already have its files.
pub(crate) fn resume_from_scheduler_state(
    (mut record, mut state, end): (JobRecord, DurableJobState, RunEnd),
    changes: ResumeOverrides<'_>,
    (nodes, request): (&[NodeRow], &NodeRequest),
    run_options: &mut RunOptions,
    at: &ProcessEnv,
) -> Result<PreparedClusterJob, JobSetupError> {
    // A script's variables of Slurm come from dcbatch, not from an outer job.
    let is_script = record.options.array.is_some() || run_options.resumed_script.is_some();
    let is_done = |phase| matches!(phase, SubtaskPhase::Computed | SubtaskPhase::Merging);
    let has_results = state.subtasks.iter().any(|subtask| is_done(subtask.phase));
    follow_tmpdir(&mut record, has_results, at)?;
    super::resume::other_ranks::change_ranks(&mut record, None, has_results, run_options)?;
    let added = record.subtasks.iter().skip(state.subtasks.len());
    state.subtasks.extend(added.map(|subtask| dc_job::job::DurableSubtaskState::new(subtask.cells)));
    let earlier_env = record.env.clone();
    apply_run_options(&mut record, changes.merges, run_options, at)?;
    if is_script {
        record.env.clone_from(&earlier_env);
    }
    let work = EarlierWork { state: &state, end, env: &earlier_env, saved: None };
    crate::signals::with_signals_unblocked(|| work.check(&mut record, changes.force, run_options, at))?;
    let account = report_builder_from_state(&record, &state, state.epoch.div_ceil(2));
    let prepared = prepare_next_run(record, account, &state, (nodes, request), run_options, at)?;
    let state = Job::from_durable(cluster_job_spec(&prepared.record), state).into_resume_state();
    Ok(PreparedClusterJob { prepared, node_request: request.clone(), state, home: None, files: Vec::new() })
}

/// Prepares to follow a job that another dcrun submitted. `before`: the state that the job resumed from.
pub(crate) fn prepare_attach(
    mut record: JobRecord,
    inputs: RunInputs,
    before: Option<&DurableJobState>,
    run_options: &mut RunOptions,
) -> Result<PreparedJob, JobSetupError> {
    run_options.inherit_from_job(&record.options);
    // Only the dcrun that reads the items dispatches them.
    record.options.items = None;
    // This dcrun does not know when the time limit started counting.
    run_options.warning = None;
    let merges_grid = record.options.merges.iter().any(|merge| merge.kind.is_grid());
    Ok(PreparedJob {
        domain: if merges_grid { check_domain_unchanged(&record, false)? } else { None },
        has_costs: has_costs(&record),
        account: match before {
            Some(state) => report_builder_from_state(&record, state, state.epoch / 2),
            None => JobReportBuilder::for_job(&record),
        },
        record,
        inputs,
        prediction: RunPrediction::default(),
        stdin_buffer_bytes: 0,
        warnings: Vec::new(),
        recording: None,
    })
}

/// Builds the job's report figures from a saved state and the number of earlier runs. Each run but the first has two
/// epochs: that of the hand-over to the scheduler, and the scheduler's.
fn report_builder_from_state(record: &JobRecord, state: &DurableJobState, runs: u64) -> JobReportBuilder {
    let mut account = JobReportBuilder::for_job(record);
    account.restore_snapshot(state);
    account.add_runs(runs);
    account
}

fn prepare_next_run(
    record: JobRecord,
    account: JobReportBuilder,
    state: &DurableJobState,
    (nodes, request): (&[NodeRow], &NodeRequest),
    run_options: &RunOptions,
    at: &ProcessEnv,
) -> Result<PreparedJob, JobSetupError> {
    let cores = ClusterOffer::new(nodes, request)?.prediction_cores(&record, request);
    let mut prepared = prepare_resumed_run(record, account, (state, &cores), run_options, at)?;
    prepared.inputs.stdin = stdin::relay_for_cluster(prepared.inputs.stdin)?;
    Ok(prepared)
}

/// Default output file pattern of a detached job, which may never have a dcrun to show its output.
const DETACHED_OUTPUT_PATTERN: &[u8] = b"dc-%j.out";

/// Sets the streams of a detached job, which can use neither dcrun's stdin nor its output.
fn adapt_streams_for_detach(mut streams: StreamOptions, detach: bool) -> StreamOptions {
    if detach {
        streams.original_stdin = OriginalStdin::Nothing;
        let file = || Some(OutputTarget::File(DETACHED_OUTPUT_PATTERN.to_vec()));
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
    fn detached_job_output_defaults_to_a_file() {
        let of = |streams: StreamOptions| {
            let built = super::adapt_streams_for_detach(streams, true);
            (built.stdout, built.stderr)
        };
        let file = |name: &str| Some(OutputTarget::File(name.into()));
        let given = StreamOptions::default;
        assert_eq!(of(given()), (file("dc-%j.out"), file("dc-%j.out")));
        assert_eq!(of(StreamOptions { stderr: file("e"), ..given() }), (file("dc-%j.out"), file("e")));
        let nowhere = Some(OutputTarget::Nowhere);
        assert_eq!(
            of(StreamOptions { stdout: nowhere.clone(), stderr: nowhere.clone(), ..given() }),
            (nowhere.clone(), nowhere)
        );
        assert_eq!(of(StreamOptions { result_stdout: true, ..given() }), (None, file("dc-%j.out")));
        assert_eq!(super::adapt_streams_for_detach(given(), false), given());
    }
}
