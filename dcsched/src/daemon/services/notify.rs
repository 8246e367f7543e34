//! `--notify` of scripts and detached jobs. The scheduler runs no command: it submits a job of the same user.
//! That submission is journalled ahead of the job's end, so a kill of dcsched neither loses nor repeats it.

use crate::daemon::error::DaemonError;
use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::journal::SchedulerJournal;
use crate::daemon::journal::aux_state::notifications::{NotificationId, encode_notification_record};
use dc_model::cluster::ResourceRequest;
use dc_model::job::{
    ContentHash, FailurePolicy, FileIdentity, JobOptions, JobRecord, JobSubtasks, OutputTarget, RunInputs,
    StreamOptions,
};
use dc_model::{JobEndState, RestartCauseSet, notify};
use dcsched_core::cluster::{Cluster, JobId, JobView};

/// Limit on the environment that a `--notify` command inherits. Further variables are left out, so that the
/// notification fits into one journal record.
const ENV_BYTES_MAX: usize = 512 << 10;
/// Shell script that runs the `--notify` command given as `$1`, and writes its output to a file only if there is any.
/// The file keeps its random name if another user has taken the usual one.
const NOTIFY_SCRIPT: &str = r#"out=$(/bin/sh -c "$1" 2>&1); status=$?
log=dc-$DC_NOTIFY_JOB.notify
[ -n "$out" ] && new=$(mktemp "$log.XXXXXXXX") && printf '%s\n' "$out" >"$new" && chmod =rw "$new" && mv -fT "$new" "$log"
exit $status"#;

/// Builds the record of the job that runs a `--notify` command, in the directory and with the environment of the job
/// that ended.
fn notify_job_record(
    job: JobId,
    of: &JobRecord,
    command: &[u8],
    status: u8,
    state: JobEndState,
) -> JobRecord {
    let mut bytes = 0;
    let inherited = of.env.iter().filter(|var| !var.starts_with(b"DC_NOTIFY_")).take_while(|var| {
        bytes += var.len() + 4;
        bytes <= ENV_BYTES_MAX
    });
    let own = notify::notify_variables(Some(job.0), &of.name, status, state)
        .map(|(name, value)| format!("{name}={value}").into_bytes());
    let argv = [b"sh", b"-c", NOTIFY_SCRIPT.as_bytes(), b"notify", command].map(<[u8]>::to_vec).into();
    let mut record = command_record(format!("notify-{job}"), "/bin/sh", argv, of);
    record.env = inherited.cloned().chain(own).collect();
    record.options.failure =
        FailurePolicy { restarts: 0, restart_on: RestartCauseSet::NONE, ..FailurePolicy::default() };
    record
}

/// The record of a job that runs one command without output or environment, in the directory of another job.
pub(super) fn command_record(name: String, program: &str, argv: Vec<Vec<u8>>, of: &JobRecord) -> JobRecord {
    let nowhere = Some(OutputTarget::Nowhere);
    JobRecord {
        name,
        kernel: FileIdentity { path: program.into(), len_bytes: 0, hash: ContentHash(0) },
        programs: Vec::new(),
        argv,
        limits: of.limits.clone(),
        options: JobOptions {
            streams: StreamOptions { stdout: nowhere.clone(), stderr: nowhere, ..StreamOptions::default() },
            ..JobOptions::default()
        },
        domain: None,
        subtasks: JobSubtasks::uniform(1, 1, 1).unwrap_or_default(),
        ..of.abridged_for_node()
    }
}

/// Journals a job's `--notify` command, if it has one. Call before the job's end is appended.
pub fn journal_notification(
    journal: &mut SchedulerJournal,
    core: &Cluster,
    job_cache: &JobCache,
    view: &JobView<'_>,
    status: u8,
) -> Result<(), DaemonError> {
    let Some(described) = job_cache.decoded_job(core, view.id) else { return Ok(()) };
    let command = &described.inputs.notify_command;
    if command.is_empty() {
        return Ok(());
    }
    let wants = ResourceRequest {
        detached: true,
        time_limit_ns: Some(notify::NOTIFY_TIME_LIMIT_S * 1_000_000_000),
        inputs: RunInputs::default().encode(),
        scheduling: view.resource_request().scheduling.clone(),
        ..ResourceRequest::default()
    };
    let record = notify_job_record(view.id, &described.record, command, status, view.end_state(status));
    journal.append_aux_record(encode_notification_record(
        NotificationId::new(view.id, view.rerun_count()),
        view.uid(),
        &wants,
        &dc_spool::job::encode(&record),
    ))
}
