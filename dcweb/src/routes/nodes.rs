//! The routes for the cluster's nodes. Fields shared with `dcinfo --json` have the same names.

use super::control::Done;
use super::paging::{name_order, non_empty_filter, parse_known_words};
use super::{SharedWebApp, respond_blocking, respond_json};
use crate::app::WebApp;
use crate::cluster::WebSchedulerClient;
use crate::error::{HttpError, Result};
use crate::usage::{Series, from_thousandths};
use crate::{job_list, programs};
use axum::Json;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use dc_model::GresCounts;
use dc_model::cluster::query::cores::{CoreOccupant, NodeCores};
use dc_model::cluster::query::detail::JobDetailFilter;
use dc_model::cluster::{FromClient, NodeRow, NodeState};
use dc_model::usage::CurrentUsage;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use utoipa::{IntoParams, ToSchema};

#[derive(Serialize, ToSchema)]
struct Node {
    name: String,
    number: u32,
    state: &'static str,
    reason: String,
    address: String,
    cores: u32,
    cores_used: u32,
    /// The cores that its jobs keep busy; null if the scheduler measures nothing.
    cores_busy: Option<f64>,
    memory_bytes: u64,
    /// The memory that is given to jobs, and that their processes hold.
    memory_used_bytes: u64,
    memory_resident_bytes: Option<u64>,
    ranks: u32,
    subtasks_done: u64,
    heartbeats: u64,
    /// Time since its last message.
    silent_ms: u64,
    load: f64,
    speed: f64,
    resources: BTreeMap<String, u32>,
    resources_used: BTreeMap<String, u32>,
}

impl Node {
    fn from_row(row: NodeRow, usage: &BTreeMap<String, CurrentUsage>) -> Self {
        let by_name =
            |counts: &GresCounts| counts.iter().map(|(name, count)| (name.to_string(), count)).collect();
        let usage = usage.get(&row.name);
        Self {
            cores_busy: usage.map(|it| from_thousandths(it.cores_milli)),
            memory_used_bytes: row.memory_used_bytes,
            memory_resident_bytes: usage.map(|it| it.mem_bytes),
            resources: by_name(&row.resources),
            resources_used: by_name(&row.resources_used),
            name: row.name,
            number: row.number,
            state: row.state.as_str(),
            reason: row.reason,
            address: row.address,
            cores: row.cores,
            cores_used: row.cores_used,
            memory_bytes: row.memory_bytes,
            ranks: row.ranks,
            subtasks_done: row.done,
            heartbeats: row.heartbeats,
            silent_ms: row.silent_ms,
            load: f64::from(row.load_centi) / 100.0,
            speed: f64::from(row.speed_permille) / 1000.0,
        }
    }
}

#[derive(Serialize, ToSchema)]
struct NodeDetail {
    #[serde(flatten)]
    node: Node,
    domains: Vec<NumaDomain>,
    /// Attempts that are not bound to cores.
    unpinned: Vec<Work>,
}

#[derive(Serialize, ToSchema)]
struct NumaDomain {
    numa: u32,
    package: u32,
    memory_bytes: u64,
    cores: Vec<Core>,
}

#[derive(Serialize, ToSchema)]
struct Core {
    core: u32,
    cpus: Vec<u32>,
    pinned: Vec<Work>,
}

#[derive(Serialize, ToSchema)]
struct Work {
    job: String,
    name: String,
    user: String,
    subtask: u32,
    /// In an array, the task's index.
    task: Option<u32>,
}

sortable_parameters!(Filter {
    /// States with commas between.
    state: Option<String>,
    /// Text in the name.
    search: Option<String>,
});
page!(Nodes { nodes: Node });

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub struct Name {
    #[param(example = "n1")]
    node: String,
}

/// Lists nodes.
#[utoipa::path(get, path = "/nodes", params(Filter), responses((status = OK, body = Nodes)))]
pub async fn nodes(app: SharedWebApp, Query(filter): Query<Filter>) -> Response {
    respond_json(app, move |app| {
        let (page, states) = (
            filter.page()?,
            parse_known_words("state", filter.state.as_deref(), &NodeState::ALL.map(NodeState::as_str))?,
        );
        let search = non_empty_filter(filter.search.as_ref()).unwrap_or_default();
        let mut rows = app.scheduler_client()?.query(|connection| connection.listed_nodes())?;
        rows.retain(|row| {
            (states.is_empty() || states.contains(&row.state.as_str())) && row.name.contains(search)
        });
        rows.sort_by_cached_key(|row| name_order(&row.name));
        let usage = current_usage(app.scheduler_client()?, &[])?;
        Ok(Nodes::of(page, filter.sorted(rows.into_iter().map(|row| Node::from_row(row, &usage)))?, Some))
    })
    .await
}

fn find_node(cluster: &WebSchedulerClient, name: &str) -> Result<NodeRow> {
    let row = cluster.query(|connection| connection.listed_nodes())?.into_iter().find(|row| row.name == name);
    row.ok_or_else(|| HttpError::not_found(format!("there is no node {}", name.escape_debug())))
}

/// Fetches the use of these nodes, or of all.
fn current_usage(cluster: &WebSchedulerClient, names: &[String]) -> Result<BTreeMap<String, CurrentUsage>> {
    let rows = cluster.query(|connection| connection.node_usage(names.to_vec(), false))?;
    Ok(rows.into_iter().map(|row| (row.name, row.current)).collect())
}

/// Finds the index of each array task on a node, by job and subtask. The scheduler lists tasks by index and occupants by
/// subtask, which have the same order.
fn task_indices(
    cluster: &WebSchedulerClient,
    node: &str,
    ids: Vec<u64>,
    running: &[CoreOccupant],
) -> Result<BTreeMap<(u64, u32), u32>> {
    let (filter, mut found) = (JobDetailFilter { ids, ..JobDetailFilter::default() }, BTreeMap::new());
    if filter.ids.is_empty() {
        return Ok(found);
    }
    for job in cluster.query(|connection| connection.job_details(filter.clone()))? {
        let here = job.runs.iter().filter(|run| run.nodes.first().is_some_and(|first| first == node));
        let indices: Vec<_> = here.filter_map(|run| run.tasks.as_ref()?.indices().next()).collect();
        let subtasks: BTreeSet<_> =
            running.iter().filter(|it| it.job == job.id).map(|it| (it.job, it.subtask.0)).collect();
        // A task may have started or ended between the two answers.
        if subtasks.len() == indices.len() {
            found.extend(subtasks.into_iter().zip(indices));
        }
    }
    Ok(found)
}

fn node_detail(cluster: &WebSchedulerClient, name: &str) -> Result<NodeDetail> {
    let row = find_node(cluster, name)?;

    let NodeCores { topology, running } = cluster.query(|connection| {
        if row.state.is_placeholder() { Ok(NodeCores::default()) } else { connection.node_cores(row.number) }
    })?;
    let ids: BTreeSet<_> = running.iter().map(|occupant| occupant.job).collect();
    let jobs = job_list::fetch_current_jobs(cluster, &Vec::from_iter(ids))?;
    let arrays = jobs.values().filter(|job| job.batch).filter_map(|job| job.fields.id).collect();
    let tasks = task_indices(cluster, name, arrays, &running)?;
    let work = |occupant: &CoreOccupant| {
        let job = jobs.get(&occupant.job)?;
        Some(Work {
            job: job.key.clone(),
            name: job.fields.name.clone(),
            user: job.fields.user.clone(),
            subtask: occupant.subtask.0,
            task: tasks.get(&(occupant.job, occupant.subtask.0)).copied(),
        })
    };
    let mut domains = BTreeMap::new();
    for (topology, core) in
        topology.iter().flat_map(|topology| topology.cores.iter().map(move |core| (topology, core)))
    {
        let memory_bytes = match topology.numa.iter().find(|domain| domain.os_index == core.numa) {
            Some(domain) => domain.memory_bytes,
            None => 0,
        };
        let new = NumaDomain { numa: core.numa, package: core.package, memory_bytes, cores: Vec::new() };
        let pinned =
            running.iter().filter(|occupant| occupant.cpus.intersects(&core.cpus)).filter_map(work).collect();
        let shown = Core { core: core.logical, cpus: core.cpus.iter().collect(), pinned };
        domains.entry((core.package, core.numa)).or_insert(new).cores.push(shown);
    }
    let unpinned = running.iter().filter(|occupant| occupant.cpus.is_empty()).filter_map(work).collect();
    Ok(NodeDetail {
        node: Node::from_row(row, &current_usage(cluster, &[name.to_owned()])?),
        domains: domains.into_values().collect(),
        unpinned,
    })
}

/// One node, with its cores by NUMA domain and what runs on each.
#[utoipa::path(get, path = "/nodes/{node}", params(Name), responses((status = OK, body = NodeDetail)))]
pub async fn node(app: SharedWebApp, Path(name): Path<Name>) -> Response {
    respond_json(app, move |app| node_detail(app.scheduler_client()?, &name.node)).await
}

#[derive(Serialize, ToSchema)]
struct NodeUse {
    series: Series,
}

/// What the jobs on a node have used together lately.
#[utoipa::path(get, path = "/nodes/{node}/use", params(Name), responses((status = OK, body = NodeUse)))]
pub async fn node_use(app: SharedWebApp, Path(name): Path<Name>) -> Response {
    respond_json(app, move |app| {
        let cluster = app.scheduler_client()?;
        let usage =
            match cluster.query(|connection| connection.node_usage(vec![name.node.clone()], true))?.pop() {
                Some(usage) => usage,
                None => find_node(cluster, &name.node).map(|_| Default::default())?,
            };
        Ok(NodeUse { series: Series::new(&usage.series) })
    })
    .await
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Draining {
    #[serde(default)]
    #[schema(max_length = 250)]
    reason: String,
}

/// Drains a node if `reason` is set, and resumes it otherwise.
fn set_node_drained(app: &WebApp, name: &str, reason: Option<String>) -> Result<Done> {
    let cluster = app.scheduler_client()?;
    let names = vec![find_node(cluster, name)?.name];
    if !cluster.is_operator() {
        return Err(HttpError::forbidden("only the cluster's operator drains and resumes nodes"));
    }
    let (is_drained, reason) = (reason.is_some(), reason.unwrap_or_default());
    if reason.chars().count() > 250 {
        return Err(HttpError::bad_request("the reason is longer than 250 characters"));
    }
    let message = cluster.connect()?.request_text(|request| FromClient::Drain {
        request,
        nodes: names,
        drain: is_drained,
        reason,
        moves_jobs: false,
    })?;
    app.invalidate_caches();
    Ok(Done { message: message.trim().to_owned() })
}

/// Starts nothing new on a node.
#[utoipa::path(post, path = "/nodes/{node}/drain", params(Name), request_body = Draining, responses((status = OK, body = Done)))]
pub async fn drain(app: SharedWebApp, Path(name): Path<Name>, Json(body): Json<Draining>) -> Response {
    respond_json(app, move |app| set_node_drained(app, &name.node, Some(body.reason))).await
}

/// Uses a drained node again.
#[utoipa::path(post, path = "/nodes/{node}/resume", params(Name), responses((status = OK, body = Done)))]
pub async fn resume(app: SharedWebApp, Path(name): Path<Name>) -> Response {
    respond_json(app, move |app| set_node_drained(app, &name.node, None)).await
}

#[derive(Serialize, ToSchema)]
struct JoinToken {
    /// The command for the new node.
    command: String,
}

/// Makes a token with which a node joins. For the operator, on the scheduler's host.
#[utoipa::path(post, path = "/join-tokens", responses((status = CREATED, body = JoinToken)))]
pub async fn join_token(app: SharedWebApp) -> Response {
    respond_blocking(app, |app| {
        let command = programs::join_command(app.scheduler_client()?)?;
        Ok((StatusCode::CREATED, Json(JoinToken { command })).into_response())
    })
    .await
}
