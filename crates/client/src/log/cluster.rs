//! Finds the record and the attempts of a cluster's job: by watching it, or in its history once it has ended.

use super::progress::{JobProgress, Launch, RecordSource};
use super::{LogError, job_spec};
use crate::follow::JobSubscription;
use crate::job_history::RecordedJob;
use crate::replica::JobReplica;
use crate::{ClusterError, SchedulerConnection, SchedulerTarget};
use dc_job::cost::CostModel;
use dc_job::job::DurableJobState;
use dc_model::cluster::RunId;
use dc_model::cluster::client::JobRef;
use dc_model::cluster::query::accounting::{AccountingQuery, NOT_ENDED_MS};
use dc_model::cluster::query::history::JobHistory;
use dc_model::cluster::{NodeRow, ResourceRequest};
use dc_model::codec::{ByteReader, DecodeError};
use dc_model::job::JobRecord;
use dc_model::{JobId, Rank, SubtaskId};
use nix::unistd::{Uid, geteuid};
use std::sync::Arc;

pub(super) struct ClusterJob {
    pub id: u64,
    pub uid: Uid,
    /// The job's number as a step of a script.
    pub step: u32,
    pub first_task_number: u32,
    pub record: JobRecord,
    pub progress: JobProgress,
    pub ended_unix_ms: Option<u64>,
}

fn step_number(request: &ResourceRequest) -> u32 {
    match &request.step {
        Some(step) => step.number,
        None => 0,
    }
}

fn refuse_interactive(id: u64, request: &ResourceRequest) -> Result<(), LogError> {
    if !request.is_interactive() {
        return Ok(());
    }
    Err(LogError::NoSuchJob(format!(
        "job {id} belongs to an srun or salloc, and only its steps have output: name one, as in {id}.0"
    )))
}

fn new_replica(
    record: &JobRecord,
    request: &ResourceRequest,
    nodes: Vec<NodeRow>,
) -> Result<JobReplica, DecodeError> {
    let spec = job_spec(record).resuming_from(&request.resume_state)?;
    let mut replica = JobReplica::new(Arc::new(spec), CostModel::default());
    replica.on_nodes(nodes);
    Ok(replica)
}

pub(super) fn open_job(
    target: &SchedulerTarget,
    mut connection: SchedulerConnection,
    job: JobRef,
    nodes: Vec<NodeRow>,
) -> Result<ClusterJob, LogError> {
    let ids = if let JobRef::Id(id) = job { vec![id] } else { Vec::new() };
    let mut rows = connection.list_jobs(ids, true, &())?.into_iter();
    let row = rows.rfind(|row| [JobRef::Id(row.id), JobRef::Uuid(row.uuid)].contains(&job));
    // The scheduler itself keeps only the last attempts of an ended job.
    let ended_id = match (&row, job) {
        (Some(row), _) => row.status.map(|_| row.id),
        (None, JobRef::Id(id)) => Some(id),
        (None, JobRef::Uuid(_)) => None,
    };
    let mut ended_unix_ms = None;
    if let Some(id) = ended_id
        && let Some(history) = connection.job_history(RunId::of_job(JobId(id)), true)?
    {
        ended_unix_ms = Some(history.entry.ended_ms);
        let is_whole = history.records.as_ref().is_some_and(|it| !it.is_truncated);
        if is_whole || row.is_none() {
            return from_history(&mut connection, history, &nodes);
        }
    }
    let attached = connection.watch(job)?;
    refuse_interactive(attached.id, &attached.resource_request)?;
    let id = attached.id;
    let step = step_number(&attached.resource_request);
    let first_task_number = attached.resource_request.first_task_number;
    let record = attached.record().map_err(|error| connection.invalid_answer(error))?;
    let replica = new_replica(&record, &attached.resource_request, nodes)
        .map_err(|it| connection.invalid_answer(it))?;
    let subscription = JobSubscription::new(connection, Arc::new(target.clone()), record.uuid, attached)?;
    let progress = JobProgress::at_scheduler(subscription, id, replica)?;
    let uid = match row {
        Some(row) => Uid::from_raw(row.uid),
        None => geteuid(),
    };
    Ok(ClusterJob { id, uid, step, first_task_number, record, progress, ended_unix_ms })
}

fn from_history(
    connection: &mut SchedulerConnection,
    history: JobHistory,
    nodes: &[NodeRow],
) -> Result<ClusterJob, LogError> {
    let JobHistory { entry, request, records, .. } = history;
    let id = entry.id;
    let (request, records) = match (request, records) {
        (Some(request), Some(records)) => (request, records),
        (Some(_), None) => return Err(LogError::NoSuchJob(format!("job {id} belongs to another user"))),
        (None, _) => {
            return Err(LogError::NoSuchJob(format!(
                "job {id} ended too long ago: the names of its files are not kept"
            )));
        }
    };
    refuse_interactive(id, &request)?;
    let recorded = RecordedJob::decode(*records).map_err(|error| connection.invalid_answer(error))?;
    let RecordedJob { record, decisions, is_truncated, state, nodes: names } = recorded;
    // A node may have been removed since, or have another number.
    let row = |(number, name): &(u32, String)| {
        let known = nodes.iter().find(|row| row.name == *name).cloned();
        NodeRow { number: *number, name: name.clone(), ..known.unwrap_or_default() }
    };
    let replica = new_replica(&record, &request, names.iter().map(row).collect());
    let mut progress =
        JobProgress::new(RecordSource::Nowhere, Some(replica.map_err(|it| connection.invalid_answer(it))?));
    let is_consistent = decisions.iter().all(|decision| progress.apply(decision).is_ok());
    let has_state = match DurableJobState::decode(&mut ByteReader::new(&state)) {
        Ok(durable) => progress.restore(durable.seq, &state).is_ok(),
        Err(_) => false,
    };
    if (is_truncated || !is_consistent) && !has_state {
        match &record.options.array {
            Some(array) => progress.launches.extend(task_launches(connection, id, array, &names)?),
            None => progress.lacks_launches = true,
        }
    }
    let uid = match u32::try_from(entry.uid) {
        Ok(uid) => Uid::from_raw(uid),
        Err(_) => geteuid(),
    };
    let first_task_number = request.first_task_number;
    Ok(ClusterJob {
        id,
        uid,
        step: step_number(&request),
        first_task_number,
        record,
        progress,
        ended_unix_ms: Some(entry.ended_ms),
    })
}

/// The last launch of each task of an array, from the tasks' accounting entries.
fn task_launches(
    connection: &mut SchedulerConnection,
    id: u64,
    array: &dc_model::job::Array,
    nodes: &[(u32, String)],
) -> Result<Vec<Launch>, ClusterError> {
    let query =
        AccountingQuery { ids: vec![id], without_steps: true, until_ms: NOT_ENDED_MS, ..Default::default() };
    let entries = crate::latest_entries(connection.accounting_entries(query)?);
    let launches = entries.into_iter().filter_map(|entry| {
        let subtask: SubtaskId = array.subtask(entry.tasks.parse().ok()?)?;
        let host = if entry.batch_host.is_empty() { &entry.nodelist } else { &entry.batch_host };
        Some(Launch { subtask, rank: Rank(0), node: nodes.iter().find(|(_, name)| name == host)?.0 })
    });
    Ok(launches.collect())
}
