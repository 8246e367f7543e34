//! The routes for the use and the history of a job, or of one task of an array.

use super::job::Key;
use super::{SharedWebApp, respond_json};
use crate::app::WebApp;
use crate::cluster::WebSchedulerClient;
use crate::error::{HttpError, Result};
use crate::job::description::Description;
use crate::past_jobs;
use crate::rows::Job;
use crate::usage::{Requested, Series, Used};
use axum::extract::{Path, Query};
use axum::response::Response;
use dc_client::report::JobEfficiency;
use dc_model::cluster::RunId;
use dc_model::cluster::query::history::{JobHistory, JobUsageFilter};
use dc_model::job::OutputTarget;
use dc_model::{JobEndState, JobId};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct OneTask {
    /// The index of a task of an array; default: the whole job.
    task: Option<u32>,
}

fn fetch_history<'a>(
    app: &'a WebApp,
    key: &str,
    task: Option<u32>,
    with_records: bool,
) -> Result<(&'a WebSchedulerClient, JobHistory)> {
    let Some((cluster, job)) = app.resolve_job_key(key)? else {
        app.job_detail(key)?;
        return Err(HttpError::not_found("only a scheduler keeps the history of jobs"));
    };
    let history =
        cluster.query(|connection| connection.job_history(RunId { job: JobId(job), task }, with_records))?;
    let missing = || match task {
        Some(task) => HttpError::not_found(format!(
            "there is no task {job}_{task}: it never existed, or ended too long ago"
        )),
        None => HttpError::job_not_found(key),
    };
    Ok((cluster, history.ok_or_else(missing)?))
}

#[derive(Serialize, ToSchema)]
struct JobUse {
    requested: Requested,
    /// The most memory that it was allowed at once, on all nodes; 0 without a limit.
    memory_limit_bytes: u64,
    /// Null until it was measured.
    used: Option<Used>,
    /// While it runs, its use on each node.
    nodes: Vec<UseOnNode>,
    series: Series,
    /// Once it has ended, what to ask for instead next time, such as `--mem=500M`.
    advice: Vec<String>,
}

#[derive(Serialize, ToSchema)]
struct UseOnNode {
    node: String,
    used: Used,
}

fn use_by_node(cluster: &WebSchedulerClient, of: RunId) -> Result<Vec<UseOnNode>> {
    let filter = JobUsageFilter { ids: vec![of.job.0], is_detailed: true, ..JobUsageFilter::default() };
    let mut sums = std::collections::BTreeMap::<_, dc_model::usage::Usage>::new();
    for part in cluster.query(|connection| connection.job_usage(filter.clone()))? {
        let Some(details) =
            part.details.filter(|it| of.task.is_none() || part.of == of || it.parent == Some(of))
        else {
            continue;
        };
        for (node, usage) in details.nodes {
            let sum = sums.entry(super::paging::name_order(&node)).or_default();
            *sum = sum.plus(usage);
            sum.totals.peak_bytes = sum.totals.peak_bytes.max(sum.current.mem_bytes);
        }
    }
    Ok(sums
        .into_iter()
        .map(|((.., node), usage)| UseOnNode { node, used: Used::while_running(usage) })
        .collect())
}

fn use_of_local_job(job: Job) -> JobUse {
    let usage = crate::local::read_usage(&job.fields.uuid).unwrap_or_default();
    JobUse {
        requested: Requested::from_local(&usage),
        memory_limit_bytes: usage.efficiency.requested_bytes.saturating_mul(usage.ranks),
        used: job.used,
        nodes: Vec::new(),
        series: Series::new(&usage.series),
        advice: usage.advice,
    }
}

/// What a job uses against what it has requested, over time and by node.
#[utoipa::path(get, path = "/jobs/{job}/use", params(Key, OneTask), responses((status = OK, body = JobUse)))]
pub async fn job_use(app: SharedWebApp, Path(key): Path<Key>, Query(query): Query<OneTask>) -> Response {
    respond_json(app, move |app| {
        if app.resolve_job_key(&key.job)?.is_none() {
            return Ok(use_of_local_job(app.job_detail(&key.job)?.job));
        }
        let (cluster, history) = fetch_history(app, &key.job, query.task, false)?;
        let entry = &history.entry;
        let efficiency = JobEfficiency::from_history(&history);
        let end = JobEndState::ALL.into_iter().find(|end| end.as_str() == entry.state);
        let (used, nodes) = match end {
            Some(_) => (Used::from_entry(entry), Vec::new()),
            None => {
                let is_measured = history.usage.totals.peak_bytes > 0;
                let used = if is_measured { Some(Used::while_running(history.usage)) } else { None };
                (used, use_by_node(cluster, RunId::of_entry(entry))?)
            }
        };
        Ok(JobUse {
            requested: Requested::from_history(&history),
            memory_limit_bytes: if efficiency.requested_bytes > 0 { entry.mem_bytes } else { 0 },
            used,
            nodes,
            series: Series::new(&history.series),
            advice: end.map(|end| efficiency.advice(end)).unwrap_or_default(),
        })
    })
    .await
}

/// Script, command and paths are null for others than the owner and operators.
#[derive(Serialize, ToSchema)]
struct History {
    #[serde(flatten)]
    job: Job,
    #[serde(flatten)]
    description: Description,
    task: Option<u32>,
    /// Its nodes, such as `n[1-4]`.
    node_list: String,
    /// The text of a batch script.
    script: Option<String>,
    /// The patterns of its output files, relative to its working directory.
    stdout: Option<String>,
    stderr: Option<String>,
}

/// What the accounting database has of a job, also long after its end.
#[utoipa::path(get, path = "/jobs/{job}/history", params(Key, OneTask), responses((status = OK, body = History)))]
pub async fn job_history(app: SharedWebApp, Path(key): Path<Key>, Query(query): Query<OneTask>) -> Response {
    respond_json(app, move |app| {
        let (cluster, history) = fetch_history(app, &key.job, query.task, true)?;
        let requested = Some(Requested::from_history(&history));
        let job =
            app.restrict_to_mode(Job { requested, ..past_jobs::job_from_history(cluster, history.clone()) });
        let records = history.records.filter(|_| job.viewable);
        let record = records.and_then(|records| dc_spool::job::decode(&records.job_record).ok());
        let description = match &record {
            Some(record) => Description::from_record(record, &job),
            None => Description::from_row(&job),
        };
        // The script and the files of an allocation are dc's own.
        let record = record.filter(|_| !description.is_allocation());
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let pattern = |to: &Option<OutputTarget>| {
            if let Some(OutputTarget::File(it)) = to { Some(text(it)) } else { None }
        };
        Ok(History {
            description,
            job,
            task: query.task,
            node_list: history.entry.nodelist,
            script: record.as_ref().and_then(|record| Some(text(&record.submitted_script()?.text))),
            stdout: record.as_ref().and_then(|record| pattern(&record.options.streams.stdout)),
            stderr: record.as_ref().and_then(|record| pattern(&record.options.streams.stderr)),
        })
    })
    .await
}
