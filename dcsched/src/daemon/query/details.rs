//! Answers queries for job details, page by page.

use super::listing::JobListing;
use super::rows;
use super::site::queue_and_account_labels;
use crate::daemon::clock;
use crate::daemon::net::caller::Caller;
use crate::daemon::node_names::{node_name, node_names_of_task};
use crate::daemon::text::truncate_text;
use dc_job::job::{JobPhase, SubtaskPhase};
use dc_model::JobEndState;
use dc_model::cluster::JobState;
use dc_model::cluster::query::detail::{
    JobDetail, JobDetailFilter, JobRecordDetail, JobRunDetail, NEVER_SATISFIED_REASON, PROLOG_REASON,
    ResourceTotals, SUSPENDED_CAUSE,
};
use dc_model::cluster::query::job_request::JobRequest;
use dc_model::cluster::query::privacy::{Audience, Listed};
use dc_model::cluster::{BilledResources, Hold, ResourceRequest, ToClient};
use dc_model::job::{Array, JobRecord};
use dc_model::{GresCounts, SubtaskId, Tick};
use dcsched_core::cluster::job_priority;
use dcsched_core::cluster::{
    Cluster, JobId, JobKind, JobView, NodeId, ScriptNode, UNMET_DEPENDENCY_PREFIX, is_large_job,
};
use std::collections::{BTreeMap, BTreeSet};

/// Beyond this many rows, the requeued tasks of an array share one, so that the answer fits into a message.
const WAITING_TASK_ROWS_MAX: usize = 10_000;

/// Size limit of one page of job details. A page ends with the job that takes its estimated size above this.
/// A small page stays in the processor's cache, and does not hold up other requests.
const JOB_DETAILS_PAGE_BYTES: usize = 256 << 10;

/// Converts a time that may be unknown, which a reply gives as 0.
fn unix_ms_or_zero(tick: Option<Tick>) -> u64 {
    match tick {
        Some(tick) => clock::unix_ms_at_tick(tick),
        None => 0,
    }
}

fn estimated_bytes(job: &JobDetail) -> usize {
    let nodes = job.resource_request.node_request();
    let names =
        nodes.only.len() + nodes.except.len() + job.runs.iter().map(|run| run.nodes.len()).sum::<usize>();
    let waits = job.resource_request.waits.after.len();
    250 + job.name.len()
        + 128 * job.runs.len()
        + 16 * (names + waits)
        + if job.files.is_some() { 1000 } else { 0 }
}

fn sum_resources(nodes: &[ScriptNode], billed: Option<BilledResources>) -> Option<ResourceTotals> {
    if nodes.is_empty() {
        return None;
    }
    let gres = GresCounts::from_devices(nodes.iter().flat_map(|held| &held.devices));
    Some(ResourceTotals {
        billing: billed.map(|billed| billed.billing_milli / 1000),
        cpus: nodes.iter().map(|held| held.allocated_cpus).sum(),
        tasks: nodes.iter().map(|held| held.tasks).sum(),
        mem_bytes: nodes.iter().fold(0, |sum, held| sum.saturating_add(held.mem_bytes)),
        gres: gres.iter().map(|(name, count)| (name.to_owned(), count)).collect(),
    })
}

/// What a running job of dcrun holds on its nodes. An exclusive one holds all their cores and devices.
fn resources_of_ranks(core: &Cluster, view: &JobView<'_>, nodes: &[(NodeId, u32)]) -> Option<ResourceTotals> {
    let job = view.job()?;
    let billed = core.tables().job_meter(view.id).held();
    if billed.cores == 0 {
        return None;
    }
    let mut devices = BTreeSet::new();
    if view.resource_request().nodes.exclusive {
        for (node, _) in nodes {
            for device in &core.tables().node(*node)?.size()?.devices {
                devices.insert((*node, device.clone()));
            }
        }
    } else if !job.spec().options.resources.is_empty() {
        for running in job.all_running() {
            for device in running.placement.devices {
                devices.insert((NodeId(running.placement.node), device));
            }
        }
    }
    let gres = GresCounts::from_devices(devices.iter().map(|(_, device)| device));
    Some(ResourceTotals {
        billing: Some(billed.billing_milli / 1000),
        cpus: u32::try_from(billed.cores).unwrap_or(u32::MAX),
        tasks: job.spec().options.ranks,
        mem_bytes: billed.mem_bytes,
        gres: gres.iter().map(|(name, count)| (name.to_owned(), count)).collect(),
    })
}

/// A job of dcrun has its own ranks and cores as tasks. Slurm's variables in its record describe the job around it.
fn record_detail(view: &JobView<'_>, record: &JobRecord) -> JobRecordDetail {
    let mut detail = JobRecordDetail::from_record(record);
    if matches!(view.kind(), JobKind::Direct | JobKind::Nested) && !record.is_abridged() {
        let cores = record.subtasks.iter().map(|subtask| subtask.cores).max();
        detail.tasks = Some((record.options.ranks, cores.unwrap_or(0)));
    }
    detail
}

/// Returns Slurm's reason for a job's end, where the job's state does not show it.
pub(crate) fn cause_of_end(view: &JobView<'_>) -> &'static str {
    if view.end_reason().starts_with(UNMET_DEPENDENCY_PREFIX) { NEVER_SATISFIED_REASON } else { "" }
}

pub(crate) fn cause_of_state(view: &JobView<'_>) -> &'static str {
    if view.suspended_since().is_some() { SUSPENDED_CAUSE } else { cause_of_end(view) }
}

/// The nodes of a job, each with its cores. A script's node that has not registered since a restart has 0.
fn nodes_of_job(core: &Cluster, view: &JobView<'_>) -> Vec<(NodeId, u32)> {
    let mut nodes: BTreeMap<NodeId, u32> = core.tables().nodes_in_use(view.id).into_iter().collect();
    if view.is_script()
        && let Some(script) = view.job().and_then(|job| job.durable().subtasks.first())
        && script.phase == SubtaskPhase::Computing
    {
        for node in core.tables().nodes_of_task_with_lost(view.id, None, NodeId(script.node)) {
            if matches!(core.tables().node(node), Some(known) if known.is_up()) {
                nodes.entry(node).or_insert(0);
            }
        }
    }
    nodes.into_iter().collect()
}

impl JobListing<'_> {
    /// Builds a page for a client, which may have connected with the key of `own_node`.
    pub fn job_details_page(
        &self,
        caller: Caller,
        own_node: Option<NodeId>,
        selection: &JobDetailFilter,
    ) -> ToClient {
        let request = caller.request;
        let now = clock::now();
        let ids: BTreeSet<JobId> = selection.ids.iter().copied().map(JobId).collect();
        let uids: BTreeSet<u32> = selection.uids.iter().copied().collect();
        let names: BTreeSet<&str> = selection.names.iter().map(String::as_str).collect();
        let is_selected = |view: &JobView<'_>| {
            let outer = view.resource_request().allocation;
            (selection.include_ended
                || view.status().is_none()
                || self.core.tables().completing_nodes(view.id).next().is_some())
                && (selection.include_steps || outer.is_none())
                && (ids.is_empty()
                    || ids.contains(&view.id)
                    || matches!(outer, Some(id) if ids.contains(&id)))
                && (uids.is_empty() || uids.contains(&view.uid()))
                && (names.is_empty() || names.contains(self.job_cache.name(view.id)))
        };
        let candidates: Box<dyn Iterator<Item = JobId>> = if ids.is_empty() || selection.include_steps {
            Box::new(self.core.job_ids_from(JobId(selection.first_id)))
        } else {
            Box::new(ids.range(JobId(selection.first_id)..).copied())
        };
        let mut jobs = Vec::new();
        let mut next = 0;
        let mut bytes = 0;
        for view in candidates.filter_map(|id| self.core.tables().job(id)).filter(is_selected) {
            if bytes > JOB_DETAILS_PAGE_BYTES {
                next = view.id.0;
                break;
            }
            let audience = match own_node {
                // A hook reads the details of its node's jobs.
                Some(node) if self.core.tables().occupies_node(view.id, node) => Audience::Owner,
                _ => caller.audience(view.uid()),
            };
            let mut job = self.job_detail(&view, selection.include_files && audience == Audience::Owner, now);
            job.priority = job_priority(self.core.tables(), view.id);
            self.show_epilogs(&view, &mut job.runs);
            let mut job = job.shown_to(audience);
            for run in &mut job.runs {
                run.number = view.number_of_tasks(self.job_cache.array(view.id), run.tasks.as_ref());
                if selection.include_held_nodes {
                    run.held_nodes = super::held_nodes::held_nodes(self.core, &view, run);
                    bytes += run.held_nodes.iter().map(super::held_nodes::estimated_bytes).sum::<usize>();
                }
            }
            bytes += estimated_bytes(&job);
            jobs.push(job);
        }
        ToClient::Details { request, jobs, next }
    }

    pub fn job_requests(&self, caller: Caller, ids: &[u64]) -> Vec<Option<JobRequest>> {
        let now = clock::now();
        ids.iter().map(|id| self.job_request(caller, JobId(*id), now)).collect()
    }

    fn job_request(&self, caller: Caller, id: JobId, now: Tick) -> Option<JobRequest> {
        let view = self.core.tables().job(id)?;
        let detail = self.job_detail(&view, false, now);
        let mut request = JobRequest::from_detail(&detail);
        if detail.is_array && view.status().is_some() {
            request.started_ms = view.first_launch().map(clock::unix_ms_at_tick);
            request.ended_ms = view.ended_at().map(clock::unix_ms_at_tick);
        }
        Some(request.shown_to(caller.audience(view.uid())))
    }

    /// Leaves out the priority, which takes long to compute.
    fn job_detail(&self, view: &JobView<'_>, has_files: bool, now: Tick) -> JobDetail {
        let id = view.id;
        let wants = view.resource_request();
        let array = self.job_cache.array(id);
        let needs_record =
            has_files || view.job().is_none() && (array.is_some() || !view.kind().runs_script());
        let needs_full_record = has_files && !is_large_job(self.job_cache.job_size(id).subtasks as usize);
        let decode =
            if needs_full_record { dc_spool::job::decode } else { dc_spool::job::decode_resource_needs };
        let record = if needs_record { decode(&view.record()).ok() } else { None };
        let options = match view.job() {
            Some(job) => Some(&job.spec().options),
            None => record.as_ref().map(|record| &record.options),
        };
        let task_s = wants.task_time_s.or_else(|| options?.failure.subtask_time_s);
        let resources = match (&wants.shape, &wants.own_allocation) {
            (Some(shape), _) if shape.has_task_allocations => Some(&shape.gres_per_node),
            (_, Some(allocation)) => Some(&allocation.resources),
            _ => options.map(|options| &options.resources),
        };
        let ranks = match wants.ranks_max {
            Some(throttle) if array.is_some() => throttle,
            _ => self.job_cache.job_size(id).ranks,
        };
        let mut shown = ResourceRequest { inputs: Vec::new(), resume_state: Vec::new(), ..wants.clone() };
        if self.is_salloc_without_shell(view) {
            shown.detached = false;
        }
        if !wants.policy().queues.is_empty() {
            let [queues, _] = queue_and_account_labels(self.core, id).unwrap_or_default();
            shown.scheduling.queue = queues;
        }
        let released_ms = self.ledger.released_ms.get(&id).copied().unwrap_or(0);
        JobDetail {
            id: id.0,
            uid: view.uid(),
            name: truncate_text(self.job_cache.name(view.id)),
            resource_request: Box::new(shown),
            is_array: array.is_some(),
            ranks,
            resources: resources.cloned().unwrap_or_default(),
            priority: 0,
            submitted_ms: clock::unix_ms_at_tick(wants.scheduling.submitted),
            begin_ms: unix_ms_or_zero(wants.waits.begin_ns).max(released_ms),
            limit_ms: match array {
                Some(_) => u64::from(task_s.unwrap_or(0)) * 1000,
                None => view.time_limit_ns().unwrap_or(0) / 1_000_000,
            },
            files: match &record {
                Some(record) if has_files => Some(Box::new(record_detail(view, record))),
                _ => None,
            },
            runs: match array {
                Some(_) if view.status().is_some() => Vec::new(),
                Some(array) => self.array_task_run_details(view, array, ranks, now),
                None => vec![self.job_run_detail(view, now)],
            },
        }
    }

    /// Only its record tells an `salloc --no-shell` from a batch script. That is at hand while the job runs.
    fn is_salloc_without_shell(&self, view: &JobView<'_>) -> bool {
        let request = view.resource_request();
        let is_running = view.first_launch().is_some() && view.ended_at().is_none();
        if !is_running || !request.detached || !request.no_requeue {
            return false;
        }
        matches!(self.job_cache.decoded_job(self.core, view.id), Some(job) if job.record.is_placeholder())
    }

    /// Shows an ended job or task as stopping, on the nodes where its epilog has not ended.
    fn show_epilogs(&self, view: &JobView<'_>, runs: &mut Vec<JobRunDetail>) {
        let mut completing: BTreeMap<Option<u32>, Vec<String>> = BTreeMap::new();
        for (task, node) in self.core.tables().completing_nodes(view.id) {
            completing.entry(task).or_default().push(node_name(self.core, node));
        }
        for (task, nodes) in completing {
            let state = JobState::Stopping;
            let is_listed =
                |index| runs.iter().flat_map(|run| &run.tasks).any(|tasks| tasks.subtask(index).is_some());
            match task {
                Some(index) if !is_listed(index) => {
                    let tasks = Array::from_indices(vec![index]).ok();
                    runs.push(JobRunDetail { tasks, state, nodes, cores: 1, ..JobRunDetail::default() });
                }
                None if view.status().is_some() => {
                    if let Some(run) = runs.first_mut() {
                        run.state = state;
                        run.nodes = nodes;
                    }
                }
                _ => {}
            }
        }
    }

    /// Returns the state (running, suspended or stopping) of a job or array task whose processes exist.
    fn running_state(&self, view: &JobView<'_>, is_stopped_by_signal: bool) -> JobState {
        match view.phase() {
            _ if view.resource_request().waits.is_requeued => JobState::Stopping,
            JobPhase::Stopping(_) => JobState::Stopping,
            _ if is_stopped_by_signal || view.suspended_since().is_some() => JobState::Suspended,
            _ => JobState::Running,
        }
    }

    /// The tasks whose steps have all been sent SIGSTOP. `None` stands for a script that is no array.
    fn tasks_with_stopped_steps(&self, script: JobId) -> BTreeSet<Option<u32>> {
        let mut stopped = BTreeSet::new();
        let mut running = BTreeSet::new();
        for id in self.core.tables().steps_of(script, None) {
            let Some(step) = self.core.tables().job(id) else { continue };
            let tasks = if self.links.stop_signals.is_job_stopped(id) { &mut stopped } else { &mut running };
            tasks.insert(step.resource_request().parent_task());
        }
        &stopped - &running
    }

    fn job_run_detail(&self, view: &JobView<'_>, now: Tick) -> JobRunDetail {
        let is_stopped = || {
            self.links.stop_signals.is_job_stopped(view.id)
                || self.tasks_with_stopped_steps(view.id).contains(&None)
        };
        let state = match rows::listed_state(self.core, view) {
            // A script keeps its allocation while its node reconnects.
            JobState::Waiting if view.is_script() && view.first_launch().is_some() => {
                self.running_state(view, is_stopped())
            }
            JobState::Running => self.running_state(view, is_stopped()),
            state => state,
        };
        let waits = state == JobState::Waiting;
        let nodes = if waits { Vec::new() } else { nodes_of_job(self.core, view) };
        let awaits_node = nodes.iter().any(|(_, cores)| *cores == 0);
        let started = match view.first_launch() {
            _ if waits => None,
            None if !nodes.is_empty() => Some(now),
            first_launch => first_launch,
        };
        let cause = match state {
            JobState::Waiting => self.core.status().slurm_reason_code(view.id),
            JobState::Running if self.core.tables().runs_prolog_of(view.id) => PROLOG_REASON,
            _ => cause_of_state(view),
        };
        JobRunDetail {
            held: match nodes.first() {
                Some((first, _)) if view.resource_request().shape.is_some() && !awaits_node => sum_resources(
                    &self.core.tables().nodes_of_script(view.id, None, *first),
                    Some(self.core.tables().job_meter(view.id).held()),
                ),
                Some(_) if view.kind() == JobKind::Direct => resources_of_ranks(self.core, view, &nodes),
                _ => None,
            },
            held_nodes: Vec::new(),
            tasks: None,
            state,
            cause: cause.to_owned(),
            signal: 0,
            status: view.status().unwrap_or(0),
            cores: match nodes.iter().map(|(_, cores)| cores).sum() {
                0 => view.resource_request().scheduling.cores_min,
                known if awaits_node => view.resource_request().scheduling.cores_min.max(known),
                cores => cores,
            },
            nodes: nodes.into_iter().map(|(node, _)| node_name(self.core, node)).collect(),
            started_ms: unix_ms_or_zero(started),
            ended_ms: unix_ms_or_zero(view.status().and(view.ended_at())),
            elapsed_ms: match started {
                Some(started) => view.run_time_end(now).saturating_sub(started) / 1_000_000,
                None => 0,
            },
            // As in Slurm, a restart counts from the requeue.
            restarts: if waits && view.is_script() {
                view.run_count_before(SubtaskId(0))
            } else {
                u32::try_from(view.rerun_count()).unwrap_or(u32::MAX)
            },
            number: 0,
            limit_ms: None,
        }
    }

    fn array_task_run_details(
        &self,
        view: &JobView<'_>,
        array: &Array,
        at_once: u32,
        now: Tick,
    ) -> Vec<JobRunDetail> {
        let wants = view.resource_request();
        let cores = wants.scheduling.cores_min;
        let mut runs = Vec::new();
        let stopped_tasks = self.tasks_with_stopped_steps(view.id);
        let mut waiting: BTreeMap<_, Vec<u32>> = BTreeMap::new();
        let entries = view.job().into_iter().flat_map(|job| &job.durable().subtasks);
        for ((subtask, index), entry) in (0..).map(SubtaskId).zip(array.indices()).zip(entries) {
            let limit_ms = self
                .core
                .tables()
                .own_task_limit_s(view.id, subtask)
                .map(|seconds| u64::from(seconds) * 1000);
            let suspended_since = self.core.tables().task_suspended_since(view.id, subtask);
            let state = match entry.phase {
                SubtaskPhase::Waiting | SubtaskPhase::Granted => {
                    let hold = self.core.tables().task_hold(view.id, subtask);
                    // As in Slurm, a task that has run is listed by itself.
                    let is_alone =
                        view.interruption(subtask).is_some() && waiting.len() < WAITING_TASK_ROWS_MAX;
                    let alone = if is_alone { Some(subtask) } else { None };
                    waiting.entry((alone, hold, limit_ms)).or_default().push(index);
                    continue;
                }
                SubtaskPhase::Computing if view.is_cancelled(subtask) => JobState::Stopping,
                SubtaskPhase::Computing if suspended_since.is_some() => JobState::Suspended,
                SubtaskPhase::Computing => {
                    let is_stopped =
                        self.links.stop_signals.is_attempt_stopped(view.id, subtask, entry.attempt);
                    self.running_state(view, is_stopped || stopped_tasks.contains(&Some(index)))
                }
                _ => continue,
            };
            let since = match self.ledger.running_attempt(view.id, subtask) {
                Some(attempt) => attempt.since,
                None => now,
            };
            let own = self.core.tables().nodes_of_script(view.id, Some(index), NodeId(entry.node));
            runs.push(JobRunDetail {
                held: sum_resources(&own, self.core.tables().job_meter(view.id).of_subtask(subtask))
                    .filter(|_| wants.shape.is_some()),
                tasks: Array::from_indices(vec![index]).ok(),
                state,
                cause: if suspended_since.is_some() { SUSPENDED_CAUSE } else { cause_of_state(view) }
                    .to_owned(),
                limit_ms,
                nodes: node_names_of_task(self.core, view.id, index, NodeId(entry.node)),
                cores: if wants.shape.is_some() { own.iter().map(|held| held.cores).sum() } else { cores },
                started_ms: clock::unix_ms_at_tick(since),
                elapsed_ms: suspended_since.unwrap_or(view.run_time_end(now)).saturating_sub(since)
                    / 1_000_000,
                restarts: match view.interruption(subtask) {
                    Some(interruption) => interruption.reruns,
                    None => 0,
                },
                ..JobRunDetail::default()
            });
        }
        if view.job().is_none() {
            waiting.insert((None, Hold::No, None), array.indices().collect());
        }
        let reason = match self.core.status().slurm_reason_code(view.id) {
            "Priority" | "Resources" if runs.len() >= at_once as usize => "JobArrayTaskLimit",
            reason => reason,
        };
        let state = if matches!(view.phase(), JobPhase::Stopping(_)) {
            JobState::Ended(JobEndState::Cancelled)
        } else {
            JobState::Waiting
        };
        for ((alone, hold, limit_ms), indices) in waiting {
            let cause = match hold {
                Hold::ByUser => "JobHeldUser",
                Hold::ByOperator => "JobHeldAdmin",
                Hold::No => reason,
            };
            runs.push(JobRunDetail {
                tasks: Array::from_indices(indices).ok(),
                limit_ms,
                restarts: match alone {
                    Some(subtask) => view.run_count_before(subtask),
                    None => 0,
                },
                state,
                cause: cause.to_owned(),
                cores,
                ..JobRunDetail::default()
            });
        }
        runs
    }
}
