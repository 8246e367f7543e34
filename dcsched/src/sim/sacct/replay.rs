//! Submits the jobs of an export to a simulated site, with the daemon's own conversion of policy and submissions.

use super::export::{ExportedJob, SacctExport};
use super::nodes::SiteNodes;
use super::request::ExportedRequest;
use super::users::ExportedUsers;
use crate::daemon::{RawSubmission, SubmissionLimits, validate_submission};
use crate::sim::site::{SECOND_NS, ScriptRun, SimSite};
use crate::site_policy::SitePolicy;
use dc_config::{NODES_MAX, SiteConfig};
use dc_model::cluster::{
    AllocationRequest, LimitResource, LimitScope, NodeRequest, NodeSize, PolicyOptionTexts, ResourceRequest,
    ShapeRequest,
};
use dc_model::job::{
    Array, ContentHash, FailurePolicy, FileIdentity, JobOptions, JobRecord, JobSubtasks, RunInputs,
};
use dc_model::node::gres::GPU_KIND;
use dc_model::syntax::hostlist;
use dc_model::{CpuSet, JobUuid, RestartCauseSet, Tick, Topology};
use dcsched_core::cluster::default_time_ns;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use std::collections::BTreeMap;
use std::ops::Range;

const DAY_S: u64 = 86_400;
/// After the last submission, the jobs that still wait are given up once nothing has run for this many days.
const IDLE_DAYS_MAX: u32 = 35;
/// Keeps the replay's time within a [`Tick`]: 200 years.
const REPLAY_DAYS_MAX: u64 = 73_000;

/// CPUs and GPUs, or the seconds for which they were held.
#[derive(Clone, Copy, Default, Debug)]
pub struct CpusAndGpus {
    pub cpus: f64,
    pub gpus: f64,
}

impl CpusAndGpus {
    /// Adds the part of a job's run that lies in the time that the export covers.
    pub fn add_run(&mut self, export: &SacctExport, job: &ExportedJob, run: Range<u64>) {
        let seconds = run.end.min(export.until).saturating_sub(run.start.max(export.from)) as f64;
        let request = export.request_of(job);
        self.cpus += seconds * f64::from(request.cpus);
        self.gpus += seconds * f64::from(request.gpus());
    }
}

#[derive(Default, Debug)]
pub struct ReplayOutcome {
    /// The Unix time of each job's first start.
    pub(super) starts: Vec<Option<u64>>,
    /// The indices of the jobs that dc refuses, by reason.
    pub(super) refused: BTreeMap<String, Vec<usize>>,
    /// The same for jobs that dc accepts, and never starts.
    pub(super) stuck: BTreeMap<String, Vec<usize>>,
    pub(super) nodes: usize,
    pub(super) capacity: CpusAndGpus,
    pub(super) used_seconds: CpusAndGpus,
    pub(super) notes: Vec<String>,
}

struct ExportReplay<'a> {
    export: &'a SacctExport,
    config: &'a SiteConfig,
    zone: &'a TimeZone,
    policy: SitePolicy,
    users: ExportedUsers<'a>,
    site: SimSite,
    /// The Unix time of tick 0.
    origin: u64,
    next_calendar: u64,
    outcome: ReplayOutcome,
    /// Jobs that ran longer than the time limit that they get from dc.toml.
    cut_short: u64,
    unreserved: u64,
}

fn topology_of(size: &NodeSize) -> Topology {
    let mut topology = crate::sim::site::node_topology(size.cores, size.mem_bytes);
    let threads = size.threads_per_core;
    for core in &mut topology.cores {
        core.cpus = (core.logical * threads..(core.logical + 1) * threads).collect::<CpuSet>();
    }
    topology
}

/// The UUID of the job whose first subtask stands for the export's job with this index.
fn uuid_of(index: usize) -> JobUuid {
    JobUuid((index as u128).to_be_bytes())
}

fn index_of(uuid: JobUuid) -> usize {
    u128::from_be_bytes(uuid.0) as usize
}

/// Replays an export whose times are local to `zone`.
#[must_use]
pub fn replay_export(
    export: &SacctExport,
    config: &SiteConfig,
    nodes: &SiteNodes,
    zone: &TimeZone,
) -> ReplayOutcome {
    let users = ExportedUsers::new(&export.requests);
    let origin = match export.jobs.first() {
        Some(first) => first.eligible,
        None => 0,
    };
    let mut replay = ExportReplay {
        policy: SitePolicy::from_config(&users.with_uids(config)),
        site: SimSite::for_job_records(usize::try_from(config.scheduler.jobs_max).unwrap_or(usize::MAX)),
        outcome: ReplayOutcome { starts: vec![None; export.jobs.len()], ..ReplayOutcome::default() },
        next_calendar: origin,
        cut_short: 0,
        unreserved: 0,
        export,
        config,
        zone,
        users,
        origin,
    };
    replay.advance_to(origin);
    replay.add_nodes(nodes);
    for (time, indices) in submissions(export) {
        replay.advance_to(time);
        replay.submit(indices);
    }
    replay.finish()
}

/// Returns the time and the jobs of each submission, in order. Tasks of an array that became eligible together are one.
fn submissions(export: &SacctExport) -> Vec<(u64, Range<usize>)> {
    let is_same_array = |a: &ExportedJob, b: &ExportedJob| {
        [a, b].iter().all(|it| it.number.1.is_some() && !export.is_running_at_first(it))
            && (a.number.0, a.eligible, a.request) == (b.number.0, b.eligible, b.request)
    };
    let mut all = Vec::new();
    let mut next = 0;
    for jobs in export.jobs.chunk_by(is_same_array) {
        let time = if export.is_running_at_first(&jobs[0]) { jobs[0].start } else { jobs[0].eligible };
        all.push((time, next..next + jobs.len()));
        next += jobs.len();
    }
    all.sort_by_key(|it| it.0);
    all
}

impl ExportReplay<'_> {
    fn tick(&self, unix_s: u64) -> Tick {
        unix_s.saturating_sub(self.origin).saturating_mul(SECOND_NS)
    }

    fn add_nodes(&mut self, nodes: &SiteNodes) {
        for (name, size) in &nodes.sizes {
            self.site.add_node(name, topology_of(size), &size.devices);
            let threads = if self.policy.policy.counts_threads { size.threads_per_core } else { 1 };
            self.outcome.capacity.cpus += f64::from(size.cores * threads);
            self.outcome.capacity.gpus += size.devices.iter().filter(|it| it.kind == GPU_KIND).count() as f64;
        }
        self.outcome.nodes = nodes.sizes.len();
        self.outcome.notes = nodes.notes.clone();
    }

    /// Runs the site up to a time, renews its calendar each day, and notes the runs that have ended.
    fn advance_to(&mut self, unix_s: u64) {
        while self.next_calendar <= unix_s {
            let now = self.tick(self.next_calendar);
            self.site.run_until(now);
            let local = Timestamp::from_second(self.next_calendar as i64)
                .unwrap_or_default()
                .to_zoned_datetime(self.zone.clone());
            self.site.step(self.policy.clone().into_cluster_event(&local, now));
            self.next_calendar += DAY_S;
        }
        self.site.run_until(self.tick(unix_s));
        self.site.observations.clear();
        for (job, subtask, ticks) in self.site.scripts.take_ended_runs() {
            let index = index_of(job) + subtask.index();
            let [start, end] = [ticks.start, ticks.end].map(|tick| self.origin + tick / SECOND_NS);
            self.outcome.starts[index].get_or_insert(start);
            self.outcome.used_seconds.add_run(self.export, &self.export.jobs[index], start..end);
        }
    }

    fn submit(&mut self, indices: Range<usize>) {
        let export = self.export;
        let job = &self.export.jobs[indices.start];
        let mut nodes = Vec::new();
        if export.is_running_at_first(job) {
            nodes = hostlist::parse(&job.node_list, NODES_MAX).unwrap_or_default();
        }
        let accepted = export.request_of(job).shapes(&nodes).and_then(|shapes| {
            let mut refusal = String::new();
            for shape in shapes {
                match self.submit_shape(&indices, shape) {
                    Ok(_) => return Ok(()),
                    Err(why) => refusal = why,
                }
            }
            Err(refusal)
        });
        if let Err(why) = accepted {
            self.outcome.refused.entry(why).or_default().extend(indices);
        }
    }

    /// Builds the request that sbatch would send for a job, or for an array.
    fn resource_request(
        &self,
        job: &ExportedJob,
        shape: ShapeRequest,
        is_array: bool,
    ) -> Result<ResourceRequest, String> {
        let asked = self.export.request_of(job);
        let texts = [
            &asked.queue,
            &asked.account,
            &asked.constraint,
            &asked.qos,
            &asked.reservation,
            &asked.licenses,
        ];
        let [queue, account, constraint, qos, reservation, licenses] =
            texts.map(|it| Some(&**it).filter(|it| !it.is_empty()));
        let reservation = reservation.filter(|_| !self.lacks_reservation(asked));
        let (scheduling, policy) =
            PolicyOptionTexts { queue, account, constraint, qos, reservation, licenses }.parse()?;
        let allocation = AllocationRequest {
            nodes: NodeRequest { nodes_min: shape.nodes_min, ..NodeRequest::default() },
            time_limit_ns: asked.time_limit_s.map(|seconds| seconds * SECOND_NS),
            ..AllocationRequest::default()
        };
        let mut request = ResourceRequest {
            detached: true,
            inputs: RunInputs::default().encode(),
            own_allocation: if is_array { None } else { Some(allocation.into()) },
            shape: Some(shape.into()),
            scheduling,
            policy,
            ..ResourceRequest::default()
        };
        // Jobs that the export lacks have kept this one waiting.
        let is_early = job.eligible < self.export.from && !self.export.is_running_at_first(job);
        request.waits.begin_ns = if is_early { Some(self.tick(self.export.from)) } else { None };
        Ok(request)
    }

    fn lacks_reservation(&self, asked: &ExportedRequest) -> bool {
        !asked.reservation.is_empty()
            && self.config.policy.reservations.iter().all(|it| it.name != asked.reservation)
    }

    /// Builds the record of a script. Jobs with the same name and time limit count as runs of the same script.
    fn job_record(&self, indices: &Range<usize>) -> JobRecord {
        let job = &self.export.jobs[indices.start];
        let count = indices.len() as u32;
        let limit_s = self.export.request_of(job).time_limit_s;
        let array = if count > 1 { Array::parse(&format!("1-{count}")).ok() } else { None };
        let failure = FailurePolicy {
            restarts: 0,
            restart_on: RestartCauseSet::NONE,
            keep_going: array.is_some(),
            subtask_time_s: limit_s.filter(|_| array.is_some()).map(|seconds| seconds as u32),
            ..FailurePolicy::default()
        };
        let ranks = match self.export.throttles.get(&job.number.0) {
            Some(throttle) => count.min(*throttle),
            None => count,
        };
        JobRecord {
            uuid: uuid_of(indices.start),
            name: String::new(),
            kernel: FileIdentity { path: "/bin/sh".into(), len_bytes: 0, hash: ContentHash(0) },
            programs: Vec::new(),
            argv: [job.name_hash, limit_s.unwrap_or(0)].map(|it| it.to_string().into_bytes()).into(),
            cwd: "/".into(),
            env: Vec::new(),
            limits: None,
            options: JobOptions { ranks, array, failure, ..JobOptions::default() },
            domain: None,
            subtasks: JobSubtasks::uniform(count, 1, 1).unwrap_or_default(),
        }
    }

    fn submit_shape(&mut self, indices: &Range<usize>, shape: ShapeRequest) -> Result<(), String> {
        let export = self.export;
        let jobs = &self.export.jobs[indices.clone()];
        let asked = export.request_of(&jobs[0]);
        let record = self.job_record(indices);
        let uid = self.users.uid_of(asked);
        let request = self.resource_request(&jobs[0], shape, jobs.len() > 1)?;
        let mut sent =
            RawSubmission::new(uid, record.uuid.0, Box::new(request), dc_spool::job::encode(&record));
        sent.apply_queue_defaults(&self.site.core);
        let default_s = default_time_ns(self.site.core.tables(), uid, &sent.wants).map(|ns| ns / SECOND_NS);
        let limits = SubmissionLimits {
            bytes_max: usize::MAX,
            subtasks_left: self.config.scheduler.subtasks_max,
            user_subtasks_max: self.policy.policy.site_limits.get(LimitScope::User, LimitResource::Subtasks),
            task_time_s: default_s.map(|seconds| seconds as u32),
        };
        let submission = validate_submission(limits, sent, Ok(record), |_| false)?.submission;
        // A task's time limit is enforced by its node, which the simulation lacks.
        let limit_s = asked.time_limit_s.or(default_s).unwrap_or(u64::MAX);
        let run = |job: &ExportedJob| ScriptRun {
            time_ns: export.run_time_s(job).min(limit_s) * SECOND_NS,
            fails: job.has_failed || export.run_time_s(job) > limit_s,
        };
        self.site.submit_script(submission, jobs.iter().map(run).collect())?;
        let too_long =
            jobs.iter().filter(|job| asked.time_limit_s.is_none() && export.run_time_s(job) > limit_s);
        self.cut_short += too_long.count() as u64;
        self.unreserved += if self.lacks_reservation(asked) { jobs.len() as u64 } else { 0 };
        Ok(())
    }

    fn finish(mut self) -> ReplayOutcome {
        let usual_tick_ns = self.policy.policy.tick_ns;
        let mut idle_days = 0;
        let last_day = self.origin + REPLAY_DAYS_MAX * DAY_S;
        while self.site.core.tables().unfinished_job_count() > 0
            && idle_days < IDLE_DAYS_MAX
            && self.next_calendar < last_day
        {
            // On an idle cluster only the calendar can start a job, so the minutes need not be simulated.
            self.policy.policy.tick_ns =
                if self.site.next_subtask_end().is_some() { usual_tick_ns } else { DAY_S * SECOND_NS };
            let used = self.site.scripts.ended_run_count();
            self.advance_to(self.next_calendar);
            let is_idle =
                self.site.next_subtask_end().is_none() && used == self.site.scripts.ended_run_count();
            idle_days = if is_idle { idle_days + 1 } else { 0 };
        }
        let mut outcome = self.outcome;
        let mut is_explained: Vec<_> = outcome.starts.iter().map(Option::is_some).collect();
        outcome.refused.values().flatten().for_each(|index| is_explained[*index] = true);
        for (_, indices) in submissions(self.export) {
            let job = self.site.core.tables().job_by_uuid(uuid_of(indices.start));
            let mut stuck = indices.filter(|index| !is_explained[*index]).peekable();
            if stuck.peek().is_some() {
                let why = job
                    .map(|job| self.site.core.status().pending_reason_text(job))
                    .filter(|it| !it.is_empty());
                outcome
                    .stuck
                    .entry(why.unwrap_or("it has ended before its start".to_owned()))
                    .or_default()
                    .extend(stuck);
            }
        }
        let counts = [
            (self.cut_short, "jobs without a time limit that the default of dc.toml cuts short"),
            (self.unreserved, "jobs that run without their reservation, which dc.toml lacks"),
        ];
        outcome
            .notes
            .extend(counts.iter().filter(|it| it.0 > 0).map(|(count, what)| format!("{what}: {count}")));
        outcome
    }
}
