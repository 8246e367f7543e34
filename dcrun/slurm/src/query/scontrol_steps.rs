//! `scontrol show step`: the running steps of jobs, each script as the step `batch` before them.

use super::ids::SlurmJobIdFilter;
use super::job::{self, SlurmJobRow, SlurmStepRow};
use super::job_fields::is_batch_script;
use super::partition_name;
use super::show::ScontrolRecord;
use super::squeue::{first_run, step_id};
use super::state::SlurmJobState;
use super::values::{SlurmSizeUnit, format_date, format_host_list, format_size, format_time_limit};
use dc_cli::CliError;
use dc_client::SchedulerConnection;
use dc_model::cluster::query::detail::{ClusterInfo, JobDetail, JobDetailFilter, JobRunDetail};
use dc_model::format::format_padded_clock;
use dc_model::syntax::escape::escaped;
use std::collections::BTreeMap;

const BATCH_LABEL: &str = "batch";

/// Fetches the steps that `named` selects, or all. `None` if it names no known job.
pub(super) fn fetch(
    connection: &mut SchedulerConnection,
    setup: ClusterInfo,
    named: Option<&String>,
) -> Result<Option<Vec<SlurmStepRow>>, CliError> {
    let ids = SlurmJobIdFilter::parse(named)
        .map_err(|word| CliError::message(format!("Invalid job id: {}", escaped(word))))?;
    let ids = ids.resolved(connection)?;
    let selection = JobDetailFilter { include_held_nodes: true, ..JobDetailFilter::default() };
    let jobs = job::fetch_job_rows(connection, setup.clone(), selection, &ids)?;
    if jobs.is_empty() && !ids.is_empty() && !job::is_any_job_known(connection, setup, &ids)? {
        return Ok(None);
    }
    let scripts = jobs.iter().filter(|job| is_batch_script(job));
    let mut steps: Vec<_> = scripts.map(batch_step).collect();
    steps.extend(job::fetch_job_steps(connection, ids.job_ids())?);
    steps.retain(|step| {
        ids.accepts_step(step.job, step.task, &step.label) && !first_run(step).nodes.is_empty()
    });
    steps.sort_by_key(|step| (step.job, step.task, step.detail.id));
    let job_by_run: BTreeMap<_, _> =
        jobs.iter().map(|job| ((job.detail.id, job.single_task_index()), job)).collect();
    for step in &mut steps {
        if let Some(job) = job_by_run.get(&(step.job, step.task)) {
            step.mem_bytes = memory_of(step, job);
        }
    }
    Ok(Some(steps))
}

/// Fetches the step `batch` of each running script among these jobs.
pub(super) fn fetch_batch_steps(
    connection: &mut SchedulerConnection,
    setup: ClusterInfo,
    ids: &SlurmJobIdFilter,
) -> Result<Vec<SlurmStepRow>, CliError> {
    let selection = JobDetailFilter { include_held_nodes: true, ..JobDetailFilter::default() };
    let jobs = job::fetch_job_rows(connection, setup, selection, ids)?;
    let scripts = jobs.iter().filter(|job| is_batch_script(job) && !job.run.nodes.is_empty());
    Ok(scripts.map(batch_step).collect())
}

/// The memory of a step on all its nodes. A step that names none has its script's.
fn memory_of(step: &SlurmStepRow, job: &SlurmJobRow) -> u64 {
    let nodes = &first_run(step).nodes;
    if let Some(request) = &step.detail.resource_request.step
        && request.mem_bytes > 0
    {
        return request.mem_bytes.saturating_mul(nodes.len() as u64);
    }
    let held = job.run.held_nodes.iter().filter(|node| nodes.contains(&node.name));
    held.map(|node| node.mem_bytes).sum()
}

/// The part of a job that is on its script's node. It has no nodes unless the script runs.
fn batch_step(job: &SlurmJobRow) -> SlurmStepRow {
    let host = job.field_text('B');
    let cores = match job.run.held_nodes.iter().find(|node| node.name == host) {
        Some(node) => node.cpu_ids.len() as u32,
        None => job.run.cores / job.node_count(),
    };
    let nodes = job.run.nodes.iter().filter(|name| **name == host).cloned().collect();
    let detail = JobDetail {
        name: BATCH_LABEL.to_owned(),
        ranks: 1,
        limit_ms: 0,
        runs: vec![JobRunDetail { nodes, cores, ..job.run.clone() }],
        ..JobDetail::clone(&job.detail)
    };
    SlurmStepRow {
        detail,
        job: job.detail.id,
        task: job.single_task_index(),
        label: BATCH_LABEL.to_owned(),
        mem_bytes: 0,
    }
}

pub(super) fn record(step: &SlurmStepRow) -> ScontrolRecord {
    let detail = &step.detail;
    let run = first_run(step);
    let nodes = run.nodes.len();
    let memory = match step.mem_bytes {
        0 => String::new(),
        bytes => format!(",mem={}", format_size(bytes, 'M', SlurmSizeUnit::LargestExact)),
    };
    vec![
        format!(
            "StepId={} UserId={} StartTime={} TimeLimit={}",
            step_id(step),
            detail.uid,
            format_date(run.started_ms, "Unknown"),
            format_time_limit(detail.limit_ms, format_padded_clock)
        ),
        format!(
            "State={} Partition={} NodeList={}",
            SlurmJobState::from_dc_state(run.state.word(), &run.cause).long_name,
            partition_name(&detail.resource_request.scheduling.queue),
            format_host_list(run.nodes.iter().map(String::as_str))
        ),
        format!(
            "Nodes={nodes} CPUs={} Tasks={} Name={} Network=(null)",
            run.cores, detail.ranks, detail.name
        ),
        format!("TRES=cpu={}{memory},node={nodes}", run.cores),
    ]
}
