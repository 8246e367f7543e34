//! Answers queries for job details, page by page, and for the cluster's settings.

use super::authority::{self, Party, Verb};
use super::{Daemon, clock, rows};
use dc_model::cluster::detail::{Detail, Files, NEVER_SATISFIED, Run, Selection, Setup};
use dc_model::cluster::{ToClient, Wants};
use dc_model::job::{Array, InputFrom, JobRecord, OutputTo, SUBTASKS_MAX};
use dc_model::{SubtaskId, Tick};
use dcsched_core::cluster::{JobId, JobView, NEVER_MET, is_large};
use dcsched_core::job::{JobPhase, Phase};
use std::collections::BTreeSet;

/// A page ends with the job that takes it above this estimated size.
const PAGE_BYTES: usize = 4 << 20;

/// The scheduler's tick and the date, read at the same moment.
#[derive(Clone, Copy)]
struct Now {
    tick: Tick,
    unix_ms: u64,
}

impl Now {
    fn date(self, tick: Tick) -> u64 {
        (self.unix_ms + tick / 1_000_000).saturating_sub(self.tick / 1_000_000)
    }
}

fn estimated_bytes(job: &Detail) -> usize {
    let nodes = &job.wants.holds.as_ref().map_or(&job.wants.nodes, |holds| &holds.nodes);
    let names =
        nodes.only.len() + nodes.except.len() + job.runs.iter().map(|run| run.nodes.len()).sum::<usize>();
    let waits = job.wants.waits.after.len();
    250 + job.name.len() + 64 * job.runs.len() + 16 * (names + waits) + job.files.as_ref().map_or(0, |_| 1000)
}

fn files(record: &JobRecord) -> Box<Files> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let output = |to: &Option<OutputTo>| match to {
        Some(OutputTo::File(pattern)) => text(pattern),
        _ => String::new(),
    };
    let streams = &record.options.streams;
    let number = |prefix: &[u8]| {
        let value = record.env.iter().find_map(|entry| entry.strip_prefix(prefix));
        value.and_then(|value| text(value).parse().ok()).unwrap_or(0)
    };
    Box::new(Files {
        tasks: (!record.is_short()).then(|| (number(b"SLURM_NTASKS="), number(b"SLURM_CPUS_PER_TASK="))),
        program: record.kernel.path.to_string_lossy().into_owned(),
        cwd: record.cwd.components().as_path().to_string_lossy().into_owned(),
        stdin: if let InputFrom::File(pattern) = &streams.stdin { text(pattern) } else { String::new() },
        stdout: output(&streams.stdout),
        stderr: output(&streams.stderr),
    })
}

/// Returns Slurm's reason for a job's end, where the job's state does not show it.
pub(super) fn cause_of_end(view: &JobView<'_>) -> &'static str {
    if view.reason_of_end().starts_with(NEVER_MET) { NEVER_SATISFIED } else { "" }
}

impl Daemon {
    pub(super) fn details(
        &self,
        version: u16,
        party: Party,
        request: u64,
        selection: &Selection,
    ) -> ToClient {
        let now = Now { tick: clock::now(), unix_ms: clock::unix_ms() };
        let ids: BTreeSet<JobId> = selection.ids.iter().copied().collect();
        let uids: BTreeSet<u32> = selection.uids.iter().copied().collect();
        let names: BTreeSet<&str> = selection.names.iter().map(String::as_str).collect();
        let is_selected = |view: &JobView<'_>| {
            let outer = view.wants().allocation;
            (selection.ended || view.status().is_none())
                && (selection.steps || outer.is_none())
                && (ids.is_empty() || ids.contains(&view.id) || outer.is_some_and(|id| ids.contains(&id)))
                && (uids.is_empty() || uids.contains(&view.uid()))
                && (names.is_empty() || names.contains(self.known.name(view.uuid())))
        };
        let candidates: Box<dyn Iterator<Item = JobId>> = match ids.is_empty() || selection.steps {
            true => Box::new(self.core.jobs().skip_while(|id| *id < selection.from)),
            false => Box::new(ids.range(selection.from..).copied()),
        };
        let (mut jobs, mut bytes) = (Vec::new(), 0);
        for view in candidates.filter_map(|id| self.core.job(id)).filter(is_selected) {
            if bytes > PAGE_BYTES {
                return ToClient::Details { request, jobs, next: view.id };
            }
            let has_files =
                selection.files && authority::may(self.own_uid, party, Verb::Attach, Some(view.uid()));
            let mut job = self.detail(&view, has_files, now);
            if version < dc_model::VERSION_7 {
                // An older command cannot read these fields.
                (job.wants.no_kill, job.wants.array_task) = (false, None);
            }
            bytes += estimated_bytes(&job);
            jobs.push(job);
        }
        ToClient::Details { request, jobs, next: 0 }
    }

    fn detail(&self, view: &JobView<'_>, has_files: bool, now: Now) -> Detail {
        let (id, wants) = (view.id, view.wants());
        let array = self.known.arrays.get(&id);
        let needs_record = has_files || view.job().is_none() && (array.is_some() || wants.holds.is_none());
        let is_whole = has_files && !is_large(self.known.outline(id).subtasks as usize);
        let decode = if is_whole { dc_spool::job::decode } else { dc_spool::job::decode_needs };
        let record = needs_record.then(|| decode(&view.record()).ok()).flatten();
        let options = view.job().map(|job| &job.spec().options).or(record.as_ref().map(|it| &it.options));
        let task_s = wants.task_time_s.or_else(|| options?.failure.subtask_time_s);
        let resources = wants.holds.as_ref().map(|it| &it.resources).or(options.map(|it| &it.resources));
        let ranks = self.known.outline(id).ranks;
        let mut shown = Wants { inputs: Vec::new(), state: Vec::new(), ..wants.clone() };
        if !wants.policy().queues.is_empty() {
            [shown.ticket.queue, _] = self.labels(id).unwrap_or_default();
        }
        Detail {
            id,
            uid: view.uid(),
            name: rows::cut(self.known.name(view.uuid())),
            wants: Box::new(shown),
            is_array: array.is_some(),
            ranks,
            resources: resources.cloned().unwrap_or_default(),
            priority: self.core.priority(id),
            submitted_ms: now.date(wants.ticket.submitted),
            begin_ms: wants.waits.begin_ns.map_or(0, |tick| now.date(tick)),
            limit_ms: match array {
                Some(_) => u64::from(task_s.unwrap_or(0)) * 1000,
                None => view.time_limit_ns().unwrap_or(0) / 1_000_000,
            },
            files: record.as_ref().filter(|_| has_files).map(files),
            runs: match array {
                Some(_) if view.status().is_some() => Vec::new(),
                Some(array) => self.runs_of_tasks(view, array, ranks, now),
                None => vec![self.run_of_job(view, now)],
            },
        }
    }

    /// The state of a job or task whose processes exist.
    fn running_state(&self, view: &JobView<'_>) -> &'static str {
        match view.phase() {
            _ if view.wants().waits.is_requeued => "stopping",
            JobPhase::Stopping(_) => "stopping",
            _ if self.held.contains(&view.id) => "suspended",
            _ => "running",
        }
    }

    fn run_of_job(&self, view: &JobView<'_>, now: Now) -> Run {
        let state = match rows::state(view) {
            // A script keeps its allocation while its node reconnects.
            "waiting" if view.is_script() && view.first_launch().is_some() => self.running_state(view),
            "running" => self.running_state(view),
            state => state,
        };
        let waits = state == "waiting";
        let nodes = if waits { Vec::new() } else { self.core.nodes_in_use(view.id) };
        let started = view.first_launch().or((!nodes.is_empty()).then_some(now.tick)).filter(|_| !waits);
        Run {
            tasks: None,
            state: state.to_owned(),
            cause: if waits { self.core.cause(view.id) } else { cause_of_end(view) }.to_owned(),
            signal: 0,
            status: view.status().unwrap_or(0),
            cores: match nodes.iter().map(|(_, cores)| cores).sum() {
                0 => view.wants().ticket.cores_min,
                cores => cores,
            },
            nodes: nodes.into_iter().map(|(node, _)| self.node_name(node)).collect(),
            started_ms: started.map_or(0, |tick| now.date(tick)),
            ended_ms: view.status().and(view.ended()).map_or(0, |tick| now.date(tick)),
            elapsed_ms: started
                .map_or(0, |at| view.ended().unwrap_or(now.tick).saturating_sub(at) / 1_000_000),
            restarts: u32::try_from(view.reruns()).unwrap_or(u32::MAX),
        }
    }

    fn runs_of_tasks(&self, view: &JobView<'_>, array: &Array, at_once: u32, now: Now) -> Vec<Run> {
        let wants = view.wants();
        let at_once = wants.policy().lanes_or(at_once);
        let cores = wants.ticket.cores_min / if wants.holds.is_some() { at_once } else { 1 };
        let (mut runs, mut waiting) = (Vec::new(), Vec::new());
        let entries = view.job().into_iter().flat_map(|job| &job.durable().entries);
        for ((subtask, index), entry) in (0..).map(SubtaskId).zip(array.indices()).zip(entries) {
            let state = match entry.phase {
                Phase::Waiting | Phase::Granted => {
                    waiting.push(index);
                    continue;
                }
                Phase::Computing if view.is_cancelled(subtask) => "stopping",
                Phase::Computing => self.running_state(view),
                _ => continue,
            };
            let since = self.noted.ledger.attempt(view.id, subtask).map_or(now.tick, |attempt| attempt.since);
            runs.push(Run {
                tasks: Array::of(vec![index]).ok(),
                state: state.to_owned(),
                nodes: self.node_names_of_task(view.id, entry.node),
                cores,
                started_ms: now.date(since),
                elapsed_ms: now.tick.saturating_sub(since) / 1_000_000,
                restarts: view.interruption(subtask).map_or(0, |lost| lost.reruns),
                ..Run::default()
            });
        }
        let tasks = if view.job().is_some() { Array::of(waiting).ok() } else { Some(array.clone()) };
        if tasks.is_some() {
            let is_at_limit = runs.len() >= at_once as usize;
            let cause = match self.core.cause(view.id) {
                "Priority" | "Resources" if is_at_limit => "JobArrayTaskLimit",
                cause => cause,
            };
            let state = if matches!(view.phase(), JobPhase::Stopping(_)) { "cancelled" } else { "waiting" };
            runs.push(Run {
                tasks,
                state: state.to_owned(),
                cause: cause.to_owned(),
                cores,
                ..Run::default()
            });
        }
        runs
    }

    pub(super) fn setup(&self, uid: u32) -> Setup {
        Setup {
            name: self.settings.name.clone(),
            keep_ms: self.settings.min_job_age.as_millis() as u64,
            lease_ms: self.settings.lease_ms(),
            jobs_max: self.settings.core.jobs_max as u64,
            tasks_max: self.settings.subtasks_max.min(SUBTASKS_MAX.into()),
            accounts: self.core.accounts_of(uid),
            queue: self.core.default_queue(uid),
            now_ms: clock::unix_ms(),
        }
    }
}
