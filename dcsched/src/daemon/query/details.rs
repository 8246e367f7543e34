//! Answers queries for job details, page by page, and for the cluster's settings.

use super::rows;
use crate::daemon::net::authorization;
use crate::daemon::net::authorization::{Permission, Principal};
use crate::daemon::{Daemon, clock};
use dc_job::job::{JobPhase, SubtaskPhase};
use dc_model::cluster::query::detail::{
    ClusterInfo, JobDetail, JobDetailFilter, JobRecordDetail, JobRunDetail, NEVER_SATISFIED_REASON,
    ResourceTotals, SUSPENDED_CAUSE,
};
use dc_model::cluster::{BilledResources, Hold, ResourceRequest, ToClient};
use dc_model::job::{Array, SUBTASKS_MAX};
use dc_model::{GresCounts, SubtaskId, Tick};
use dcsched_core::cluster::{
    JobId, JobMeter, JobView, NodeId, ScriptNode, UNMET_DEPENDENCY_PREFIX, is_large_job,
};
use std::collections::{BTreeMap, BTreeSet};

/// Size limit of one page of job details. A page ends with the job that takes its estimated size above this.
const JOB_DETAILS_PAGE_BYTES: usize = 4 << 20;

/// The scheduler's tick and the date, read at the same moment.
#[derive(Clone, Copy)]
struct ClockReading {
    tick: Tick,
    unix_ms: u64,
}

impl ClockReading {
    fn to_unix_ms(self, tick: Tick) -> u64 {
        (self.unix_ms + tick / 1_000_000).saturating_sub(self.tick / 1_000_000)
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
        + job.files.as_ref().map_or(0, |_| 1000)
}

fn sum_resources(nodes: &[ScriptNode], billed: Option<BilledResources>) -> Option<ResourceTotals> {
    let gres = GresCounts::from_devices(nodes.iter().flat_map(|it| &it.devices));
    (!nodes.is_empty()).then(|| ResourceTotals {
        billing: billed.map(|it| it.billing_milli / 1000),
        cpus: nodes.iter().map(|it| it.allocated_cpus).sum(),
        tasks: nodes.iter().map(|it| it.tasks).sum(),
        mem_bytes: nodes.iter().fold(0, |sum, it| sum.saturating_add(it.mem_bytes)),
        gres: gres.iter().map(|(name, count)| (name.to_owned(), count)).collect(),
    })
}

/// Returns Slurm's reason for a job's end, where the job's state does not show it.
pub(crate) fn cause_of_end(view: &JobView<'_>) -> &'static str {
    if view.end_reason().starts_with(UNMET_DEPENDENCY_PREFIX) { NEVER_SATISFIED_REASON } else { "" }
}

fn cause_of_state(view: &JobView<'_>) -> &'static str {
    if view.suspended_since().is_some() { SUSPENDED_CAUSE } else { cause_of_end(view) }
}

impl Daemon {
    pub(crate) fn job_details_page(
        &self,
        version: u16,
        (principal, own_node): (Principal, Option<NodeId>),
        request: u64,
        selection: &JobDetailFilter,
    ) -> ToClient {
        let now = ClockReading { tick: clock::now(), unix_ms: clock::unix_ms() };
        let ids: BTreeSet<JobId> = selection.ids.iter().copied().collect();
        let uids: BTreeSet<u32> = selection.uids.iter().copied().collect();
        let names: BTreeSet<&str> = selection.names.iter().map(String::as_str).collect();
        let is_selected = |view: &JobView<'_>| {
            let outer = view.resource_request().allocation;
            (selection.include_ended
                || view.status().is_none()
                || self.core.nodes().completing_nodes(view.id).next().is_some())
                && (selection.include_steps || outer.is_none())
                && (ids.is_empty() || ids.contains(&view.id) || outer.is_some_and(|id| ids.contains(&id)))
                && (uids.is_empty() || uids.contains(&view.uid()))
                && (names.is_empty() || names.contains(self.job_cache.name(view.uuid())))
        };
        let candidates: Box<dyn Iterator<Item = JobId>> = match ids.is_empty() || selection.include_steps {
            true => Box::new(self.core.jobs().all().skip_while(|id| *id < selection.first_id)),
            false => Box::new(ids.range(selection.first_id..).copied()),
        };
        let (mut jobs, mut held, mut bytes) = (Vec::new(), Vec::new(), 0);
        for view in candidates.filter_map(|id| self.core.jobs().get(id)).filter(is_selected) {
            if bytes > JOB_DETAILS_PAGE_BYTES {
                return ToClient::Details { request, jobs, next: view.id, held };
            }
            let has_files = selection.include_files
                && (authorization::is_authorized(
                    self.own_uid,
                    principal,
                    Permission::Attach,
                    Some(view.uid()),
                ) || own_node.is_some_and(|node| self.core.nodes().occupies_node(view.id, node)));
            let mut job = self.job_detail(&view, has_files, now);
            self.show_epilogs(&view, &mut job.runs);
            if version < dc_model::VERSION_8 {
                job.resource_request.downgrade_to_version_7();
            }
            if version < dc_model::VERSION_7 {
                job.resource_request.downgrade_to_version_6();
            } else {
                held.extend(job.runs.iter_mut().map(|run| run.held.take()));
            }
            bytes += estimated_bytes(&job);
            jobs.push(job);
        }
        ToClient::Details { request, jobs, next: 0, held }
    }

    fn job_detail(&self, view: &JobView<'_>, has_files: bool, now: ClockReading) -> JobDetail {
        let (id, wants) = (view.id, view.resource_request());
        let array = self.job_cache.arrays.get(&id);
        let needs_record =
            has_files || view.job().is_none() && (array.is_some() || wants.own_allocation.is_none());
        let needs_full_record = has_files && !is_large_job(self.job_cache.job_size(id).subtasks as usize);
        let decode =
            if needs_full_record { dc_spool::job::decode } else { dc_spool::job::decode_resource_needs };
        let record = needs_record.then(|| decode(&view.record()).ok()).flatten();
        let options = view.job().map(|job| &job.spec().options).or(record.as_ref().map(|it| &it.options));
        let task_s = wants.task_time_s.or_else(|| options?.failure.subtask_time_s);
        let resources =
            wants.own_allocation.as_ref().map(|it| &it.resources).or(options.map(|it| &it.resources));
        let resources = wants
            .shape
            .as_ref()
            .filter(|it| it.has_task_allocations)
            .map(|it| &it.gres_per_node)
            .or(resources);
        let ranks = wants.ranks_max.filter(|_| array.is_some()).unwrap_or(self.job_cache.job_size(id).ranks);
        let mut shown = ResourceRequest { inputs: Vec::new(), resume_state: Vec::new(), ..wants.clone() };
        if !wants.policy().queues.is_empty() {
            [shown.scheduling.queue, _] = self.queue_and_account_labels(id).unwrap_or_default();
        }
        let released_ms = self.aux_state.ledger.released_ms.get(&id).copied().unwrap_or(0);
        JobDetail {
            id,
            uid: view.uid(),
            name: rows::truncate_text(self.job_cache.name(view.uuid())),
            resource_request: Box::new(shown),
            is_array: array.is_some(),
            ranks,
            resources: resources.cloned().unwrap_or_default(),
            priority: self.core.queues().job_priority(id),
            submitted_ms: now.to_unix_ms(wants.scheduling.submitted),
            begin_ms: wants.waits.begin_ns.map_or(0, |tick| now.to_unix_ms(tick)).max(released_ms),
            limit_ms: match array {
                Some(_) => u64::from(task_s.unwrap_or(0)) * 1000,
                None => view.time_limit_ns().unwrap_or(0) / 1_000_000,
            },
            files: record.as_ref().filter(|_| has_files).map(|it| {
                Box::new(JobRecordDetail {
                    cwd: it.work_dir(wants.is_interactive()),
                    ..JobRecordDetail::from_record(it)
                })
            }),
            runs: match array {
                Some(_) if view.status().is_some() => Vec::new(),
                Some(array) => self.array_task_run_details(view, array, ranks, now),
                None => vec![self.job_run_detail(view, now)],
            },
        }
    }

    /// Shows an ended job or task as stopping, on the nodes where its epilog has not ended.
    fn show_epilogs(&self, view: &JobView<'_>, runs: &mut Vec<JobRunDetail>) {
        let mut completing: BTreeMap<Option<u32>, Vec<String>> = BTreeMap::new();
        for (task, node) in self.core.nodes().completing_nodes(view.id) {
            completing.entry(task).or_default().push(self.node_name(node));
        }
        for (task, nodes) in completing {
            let state = "stopping".to_owned();
            let is_listed =
                |index| runs.iter().flat_map(|run| &run.tasks).any(|it| it.subtask(index).is_some());
            match task {
                Some(index) if !is_listed(index) => {
                    let tasks = Array::from_indices(vec![index]).ok();
                    runs.push(JobRunDetail { tasks, state, nodes, cores: 1, ..JobRunDetail::default() });
                }
                None if view.status().is_some() => runs
                    .first_mut()
                    .into_iter()
                    .for_each(|run| (run.state, run.nodes) = (state.clone(), nodes.clone())),
                _ => {}
            }
        }
    }

    /// Returns the state name (running, suspended or stopping) of a job or array task whose processes exist.
    fn running_state(&self, view: &JobView<'_>) -> &'static str {
        match view.phase() {
            _ if view.resource_request().waits.is_requeued => "stopping",
            JobPhase::Stopping(_) => "stopping",
            _ if self.suspended_jobs.contains(&view.id) || view.suspended_since().is_some() => "suspended",
            _ => "running",
        }
    }

    fn job_run_detail(&self, view: &JobView<'_>, now: ClockReading) -> JobRunDetail {
        let state = match rows::job_state_name(view) {
            // A script keeps its allocation while its node reconnects.
            "waiting" if view.is_script() && view.first_launch().is_some() => self.running_state(view),
            "running" => self.running_state(view),
            state => state,
        };
        let waits = state == "waiting";
        let nodes = if waits { Vec::new() } else { self.core.allocations().nodes_in_use(view.id) };
        let started = view.first_launch().or((!nodes.is_empty()).then_some(now.tick)).filter(|_| !waits);
        let first = nodes.first().filter(|_| view.resource_request().shape.is_some());
        JobRunDetail {
            held: first.and_then(|(node, _)| {
                sum_resources(
                    &self.core.allocations().nodes_of_script(view.id, None, *node),
                    Some(self.core.allocations().meter(view.id).held()),
                )
            }),
            tasks: None,
            state: state.to_owned(),
            cause: if waits { self.core.status().slurm_reason_code(view.id) } else { cause_of_state(view) }
                .to_owned(),
            signal: 0,
            status: view.status().unwrap_or(0),
            cores: match nodes.iter().map(|(_, cores)| cores).sum() {
                0 => view.resource_request().scheduling.cores_min,
                cores => cores,
            },
            nodes: nodes.into_iter().map(|(node, _)| self.node_name(node)).collect(),
            started_ms: started.map_or(0, |tick| now.to_unix_ms(tick)),
            ended_ms: view.status().and(view.ended_at()).map_or(0, |tick| now.to_unix_ms(tick)),
            elapsed_ms: started.map_or(0, |at| view.run_time_end(now.tick).saturating_sub(at) / 1_000_000),
            restarts: u32::try_from(view.rerun_count()).unwrap_or(u32::MAX),
        }
    }

    fn array_task_run_details(
        &self,
        view: &JobView<'_>,
        array: &Array,
        at_once: u32,
        now: ClockReading,
    ) -> Vec<JobRunDetail> {
        let wants = view.resource_request();
        let at_once = wants.policy().array_lanes_or(at_once);
        let cores = wants.scheduling.cores_min / if wants.own_allocation.is_some() { at_once } else { 1 };
        let (mut runs, mut waiting, mut held) = (Vec::new(), Vec::new(), [Vec::new(), Vec::new()]);
        let entries = view.job().into_iter().flat_map(|job| &job.durable().subtasks);
        for ((subtask, index), entry) in (0..).map(SubtaskId).zip(array.indices()).zip(entries) {
            let state = match entry.phase {
                SubtaskPhase::Waiting | SubtaskPhase::Granted => {
                    match self.core.jobs().task_hold(view.id, subtask) {
                        Hold::No => waiting.push(index),
                        hold => held[usize::from(hold == Hold::ByOperator)].push(index),
                    }
                    continue;
                }
                SubtaskPhase::Computing if view.is_cancelled(subtask) => "stopping",
                SubtaskPhase::Computing => self.running_state(view),
                _ => continue,
            };
            let since = self
                .aux_state
                .ledger
                .running_attempt(view.id, subtask)
                .map_or(now.tick, |attempt| attempt.since);
            let own = self.core.allocations().nodes_of_script(view.id, Some(index), entry.node);
            runs.push(JobRunDetail {
                held: sum_resources(&own, self.core.allocations().meter(view.id).of_subtask(subtask))
                    .filter(|_| wants.shape.is_some()),
                tasks: Array::from_indices(vec![index]).ok(),
                state: state.to_owned(),
                cause: cause_of_state(view).to_owned(),
                nodes: self.node_names_of_task((view.id, index), entry.node),
                cores: if wants.shape.is_some() { own.iter().map(|it| it.cores).sum() } else { cores },
                started_ms: now.to_unix_ms(since),
                elapsed_ms: view.run_time_end(now.tick).saturating_sub(since) / 1_000_000,
                restarts: view.interruption(subtask).map_or(0, |lost| lost.reruns),
                ..JobRunDetail::default()
            });
        }
        let tasks =
            if view.job().is_some() { Array::from_indices(waiting).ok() } else { Some(array.clone()) };
        let is_at_limit = runs.len() >= at_once as usize;
        let cause = || match self.core.status().slurm_reason_code(view.id) {
            "Priority" | "Resources" if is_at_limit => "JobArrayTaskLimit",
            cause => cause,
        };
        let held = held.into_iter().zip(["JobHeldUser", "JobHeldAdmin"]);
        let held = held.filter_map(|(indices, cause)| Some((Array::from_indices(indices).ok()?, cause)));
        let state = if matches!(view.phase(), JobPhase::Stopping(_)) { "cancelled" } else { "waiting" };
        runs.extend(tasks.map(|tasks| (tasks, cause())).into_iter().chain(held).map(|(tasks, cause)| {
            JobRunDetail {
                tasks: Some(tasks),
                state: state.to_owned(),
                cause: cause.to_owned(),
                cores,
                ..JobRunDetail::default()
            }
        }));
        runs
    }

    pub(crate) fn cluster_info_for_user(&self, uid: u32) -> ClusterInfo {
        ClusterInfo {
            name: self.settings.name.clone(),
            min_job_age_ms: self.settings.min_job_age.as_millis() as u64,
            lease_ms: self.settings.lease_ms(),
            jobs_max: self.settings.core.jobs_max as u64,
            tasks_max: self.settings.subtasks_max.min(SUBTASKS_MAX.into()),
            accounts: self.core.queues().accounts_of_user(uid),
            queue: self.core.queues().default_queue(uid),
            now_ms: clock::unix_ms(),
            refuses_mpi_gather: !self.settings.core.allows_mpi_gather,
        }
    }
}
