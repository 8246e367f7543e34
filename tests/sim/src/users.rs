//! Simulated users: they submit jobs and steps, hold, release and requeue them, and expect holds and dependencies to be
//! obeyed.

use crate::faults::PlantedClusterBug;
use crate::features::{clients, gathers, moves};
use crate::random_jobs::job_uuid;
use crate::run::{ClusterSimulation, SECOND, SimEvent};
use crate::scheduler::SimScheduler;
use crate::violation::{ClusterViolation, SimAttemptKey};
use crate::work::SimJobKind;
use dc_model::cluster::{After, Change, ClusterRecord, Hold, When};
use dc_model::{JobId, Record};
use dcsched_core::cluster::{ClusterEvent, DecodedSubmission, JobSubmission};
use dcsched_core::cluster::{check_change, must_step_wait};
use std::sync::Arc;

impl ClusterSimulation {
    fn job_id_of(&self, job: usize) -> Option<JobId> {
        self.scheduler.as_ref()?.cluster.tables().job_by_uuid(job_uuid(job))
    }

    /// Submits a job, again and again until that is acknowledged.
    pub fn submit(&mut self, at: usize) {
        if self.jobs[at].id.is_some() || self.jobs[at].is_finished() {
            return;
        }
        self.queue.schedule_after(5 * SECOND, SimEvent::Submit(at));
        if self.scheduler.is_none() {
            return;
        }
        if let Some((when, other)) = self.jobs[at].dependency {
            let Some(job) = self.jobs[other].id else { return };
            self.jobs[at].request.waits.after = vec![After::new(when, job)];
            // A wrong clock that no node could correct makes an end look hours old. The job is then forgotten, and its
            // user does without the dependency.
            if self.faults.wrong_clocks > 0
                && self.jobs[at].submitted.is_some()
                && self.job_id_of(other).is_none()
            {
                self.jobs[at].dependency = None;
                self.jobs[at].request.waits.after.clear();
            }
        }
        if let Some((script, ..)) = self.jobs[at].parent_run {
            let mut starters = self
                .nodes
                .iter()
                .filter_map(|node| Some((node, node.machine.starters.get(&job_uuid(script))?)));
            let Some((node, starter)) =
                starters.find(|(_, it)| it.processes.values().any(|it| it.step == Some(at)))
            else {
                self.jobs[at].is_abandoned = self.job_id_of(at).is_none();
                return;
            };
            if starter.paused_since().is_some()
                || node.missed_events.is_some()
                || node.cut_until > self.queue.now
            {
                return;
            }
            self.jobs[at].request.allocation = self.job_id_of(script);
            if self
                .scheduler
                .as_ref()
                .is_some_and(|it| must_step_wait(it.cluster.tables(), &self.jobs[at].request))
            {
                return;
            }
        }
        let job = &mut self.jobs[at];
        job.submitted.get_or_insert(self.queue.now);
        let mut request = job.request.clone();
        match (self.planted_bug, &mut request.shape) {
            (PlantedClusterBug::NoRequeueDropped, _) => request.no_requeue = false,
            (PlantedClusterBug::MovesAlwaysAllowed, _) => request.allows_moves = true,
            (PlantedClusterBug::TimeMinShortened, _) => {
                request.time_min_ns = request.time_min_ns.min(Some(1))
            }
            (PlantedClusterBug::RetryMemDropped, Some(shape)) => Arc::make_mut(shape).retry_mem_permille = 0,
            _ => {}
        }
        let submission = JobSubmission {
            uuid: job_uuid(at),
            key: job_uuid(at).0,
            uid: job.uid,
            resource_request: Box::new(request),
            record: job.work.encode().into(),
            decoded: DecodedSubmission::from_spec(job.work.spec()),
        };
        self.step(ClusterEvent::Submit { request: at as u64, job: Box::new(submission) });
    }

    /// Lets the commands that follow jobs, and the operators who move jobs and resume nodes, take a turn.
    pub fn use_features(&mut self) {
        let Some(SimScheduler { cluster, .. }) = &self.scheduler else { return };
        let features = self.faults.features;
        let now = self.queue.now;
        let mut events = Vec::new();
        if features.has_clients() {
            events.extend(clients::update_subscriptions(&mut self.jobs, cluster, self.epoch, now));
        }
        if features.moves || features.hooks {
            events.extend(moves::random_resumes(&mut self.random, cluster));
        }
        if features.moves && now < self.faults_end {
            events.extend(moves::random_drains(&mut self.random, cluster));
        }
        let known = self.jobs.len();
        for at in 0..known {
            if self.jobs[at].work.has_merge && !self.jobs[at].is_finished() {
                let random = &mut self.random;
                events.extend(gathers::run_dcrun(
                    random,
                    &mut self.jobs,
                    at,
                    &self.nodes,
                    cluster,
                    &self.checker,
                ));
            }
        }
        for gather in known..self.jobs.len() {
            self.schedule_within(SECOND, SimEvent::Submit(gather));
        }
        for event in events {
            self.trace(&event);
            self.step(event);
        }
    }

    /// Holds or requeues some job, or both.
    pub fn change_random_job(&mut self) {
        let at = self.random.below(self.jobs.len() as u64) as usize;
        let requeue = self.random.chance(600);
        let held = (!requeue || self.random.chance(300)).then_some(Hold::ByUser);
        if self.jobs[at].parent_run.is_some()
            || self.jobs[at].gather.is_some()
            || !self.change(at, Change { requeue, held, ..Change::default() })
        {
            return;
        }
        self.checker.count(if requeue { "jobs requeued" } else { "jobs held" });
        for (_, run) in self.checker.attempts.iter_mut().filter(|(key, _)| requeue && key.0 == at) {
            (run.is_requeued, run.is_excused) = (true, true);
        }
    }

    /// Releases each held job sooner or later.
    pub fn release_some_held_jobs(&mut self) {
        for at in 0..self.jobs.len() {
            let view = self.jobs[at].id.and_then(|id| self.scheduler.as_ref()?.cluster.tables().job(id));
            let has_held_task = |id| {
                self.scheduler
                    .as_ref()
                    .is_some_and(|it| it.cluster.tables().task_holds(id, None).next().is_some())
            };
            if view
                .is_some_and(|view| view.resource_request().waits.held != Hold::No || has_held_task(view.id))
                && self.random.chance(100)
            {
                self.change(at, Change { held: Some(Hold::No), ..Change::default() });
            }
        }
    }

    pub fn change(&mut self, at: usize, change: Change) -> bool {
        let (Some(job), Some(scheduler)) = (self.jobs[at].id, &self.scheduler) else { return false };
        let is_allowed = check_change(scheduler.cluster.tables(), job, &change).is_ok();
        if is_allowed {
            self.step(ClusterEvent::Change { job, change: Box::new(change) });
        }
        is_allowed
    }

    /// Checks by the journal that a launched job is not held and that its dependency is met.
    pub fn check_launch_allowed(&mut self, id: JobId, key: SimAttemptKey) {
        let job = &self.jobs[key.0];
        let held = self.disk.records.iter().rev().find_map(|record| match record {
            ClusterRecord::Changed { job, change } if *job == id => change.held,
            _ => None,
        });
        self.checker.require(
            held.unwrap_or(job.request.waits.held) == Hold::No,
            ClusterViolation::LaunchedTooEarly(key),
        );
        let Some((when, other)) = job.dependency.map(|(when, other)| (when, &self.jobs[other])) else {
            return;
        };
        let meets = |record: &Record| match (when, record) {
            (When::After, Record::Launched { .. }) | (When::After | When::AfterAny, Record::Ended { .. }) => {
                true
            }
            (When::AfterOk | When::AfterCorr, Record::Ended { status }) => *status == 0,
            (When::AfterNotOk, Record::Ended { status }) => *status != 0,
            (When::AfterCorr, Record::Done { subtask, .. }) => {
                *subtask == key.1
                    && (job.work.kind, other.work.kind) == (SimJobKind::Array, SimJobKind::Array)
            }
            _ => false,
        };
        let is_met = self.disk.records.iter().any(|record| matches!(record, ClusterRecord::Job { job, record } if Some(*job) == other.id && meets(record)));
        self.checker.count("launches after a dependency");
        self.checker.require(is_met, ClusterViolation::LaunchedTooEarly(key));
    }
}
