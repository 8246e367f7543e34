//! Checks at the end of a run: every job ends, with a status that the simulated faults explain, and no starter remains.

use crate::checker::AttemptTrace;
use crate::features::gaps::GapHistory;
use crate::features::gathers;
use crate::random_jobs::{SimJob, job_index};
use crate::run::{ClusterSimulation, FAULTS_END, LEASE, SECOND};
use crate::violation::ClusterViolation;
use crate::work::{SimJobKind, SimSubmitCommand};
use dc_model::cluster::{ClusterRecord, When};
use dc_model::{Outcome, SubtaskId, Tick, exit};
use dc_starter::rules::REPORT_RETENTION_LEASES;

/// Jobs that have not ended by then are stuck.
const STUCK_AFTER: Tick = FAULTS_END + 3600 * SECOND;
/// Each finished subtask puts that off by this time, since a cluster of one core can have more than an hour of work.
const TIME_PER_SUBTASK: Tick = 60 * SECOND;
/// The last epilogs end within this time, though each may wait for a prolog and for other epilogs.
const HOOKS_END_WITHIN: Tick = 10 * LEASE;

impl ClusterSimulation {
    /// Runs the final checks if all jobs have ended. Returns whether the run is over.
    pub fn check_end(&mut self) -> bool {
        let now = self.queue.now;
        if !self.jobs.iter().all(SimJob::is_finished) {
            self.last_busy_at = now;
            if now > STUCK_AFTER + self.checker.committed.len() as u64 * TIME_PER_SUBTASK {
                let left = (0..self.jobs.len()).filter(|job| !self.jobs[*job].is_finished());
                self.checker.fail(ClusterViolation::Stuck(left.collect()));
            }
            return false;
        }
        // The last faults come just after the last end, while starters are being closed.
        self.faults_end = self.faults_end.min(now + 2 * SECOND);
        let quiet = self.last_busy_at.max(self.faults_end);
        let mut is_clean = true;
        for (at, node) in self.nodes.iter().enumerate() {
            let mut occupancies = node.machine.hooks.iter().flat_map(|hooks| hooks.occupancies());
            if let Some(entry) = occupancies.next()
                && let Some(link) = &node.link
                && !link.has_fault
                && self.links[at] == Some(link.number)
            {
                is_clean = false;
                let job = job_index(entry.record.occupancy.uuid);
                let due = quiet.max(link.since) + HOOKS_END_WITHIN;
                self.checker.require(now < due, ClusterViolation::OccupancyRemains { node: at, job });
            }
            // A job that has failed may keep its files for a resume.
            let mut directories = node.machine.directories.keys().map(|job| job_index(*job));
            if let Some(job) = directories.find(|job| self.jobs[*job].status == Some(0))
                && let Some(link) = &node.link
                && !link.has_fault
                && self.links[at] == Some(link.number)
            {
                is_clean = false;
                let due = quiet.max(link.since) + LEASE;
                self.checker.require(now < due, ClusterViolation::DirectoryRemains { node: at, job });
            }
            let Some(job) = node.machine.starters.keys().next() else { continue };
            is_clean = false;
            // Without a scheduler, a starter has to end by its own timers.
            let alone = quiet
                + self.config.lease_terms.outage_max_ns
                + Tick::from(REPORT_RETENTION_LEASES + 5) * LEASE;
            let link = node.link.as_ref().filter(|link| !link.has_fault);
            let due = link.map_or(alone, |link| quiet.max(link.since) + LEASE);
            self.checker
                .require(now < due, ClusterViolation::StarterRemains { node: at, job: job_index(*job) });
        }
        if is_clean {
            (0..self.jobs.len()).for_each(|job| self.check_status(job));
        }
        is_clean
    }

    fn check_status(&mut self, at: usize) {
        let job = &self.jobs[at];
        let Some(status) = job.status else { return };
        self.checker.count(match job.work.kind {
            _ if job.gather.is_some() && status == 0 => "gathers completed",
            _ if job.gather.is_some() => "gathers stopped",
            _ if job.request.is_interactive() => "interactive jobs",
            _ if job.request.parent_task().is_some() => "steps of tasks",
            _ if job.work.launcher == SimSubmitCommand::Mpirun => "mpirun steps",
            _ if job.request.step.is_some() => "srun steps",
            _ if job.parent_run.is_some() => "steps",
            SimJobKind::Plain => "plain jobs",
            SimJobKind::Gang => "MPI jobs",
            SimJobKind::Script => "scripts",
            SimJobKind::Array => "arrays",
        });
        self.check_own_ends(at, status);
        let job = &self.jobs[at];
        if status != 0 {
            return self.checker.require(
                self.is_failure_explained(at, status),
                ClusterViolation::UnexplainedFailure(at, status),
            );
        }
        for (subtask, need) in (0..).map(SubtaskId).zip(&job.work.needs) {
            let is_done = need.cells == 0 || self.checker.committed.contains(&(at, subtask));
            self.checker.require(is_done, ClusterViolation::SubtaskLost(at, subtask));
        }
    }

    fn is_failure_explained(&self, at: usize, status: u8) -> bool {
        let job = &self.jobs[at];
        let runs = || self.checker.attempts_of_job(at).map(|(_, run)| run);
        let is_unmet = job.dependency.is_some_and(|(when, other)| match when {
            When::AfterOk | When::AfterCorr => self.jobs[other].status != Some(0),
            When::AfterNotOk => self.jobs[other].status == Some(0),
            When::After | When::AfterAny => false,
        });
        let is_orphan = job.parent_run.is_some_and(|script| self.checker.attempts[&script].is_excused);
        // The journal has no time for a launch. A lost launch may have preceded any reboot since the job started, or
        // since its submission if a pause has shifted that start.
        let was_paused = self
            .disk
            .records
            .iter()
            .any(|it| matches!(it, ClusterRecord::Paused { job: id, .. } if Some(*id) == job.id));
        let since = if was_paused { job.submitted } else { runs().map(|run| run.ordered_at).min() };
        // A wrong clock may hide the time of a boot.
        let is_in_doubt = |run: &AttemptTrace| {
            // A slow registration makes the boot look up to a second later.
            !run.has_started
                && (Some(self.nodes[run.node].booted + SECOND) > since || self.faults.wrong_clocks > 0)
        };
        // A script that has ended by itself is interrupted too, if one of its steps was lost.
        let has_lost_step =
            || self.checker.attempts_of_job(at).any(|(key, _)| self.has_fault_hit_steps(*key));
        let is_interrupted = job.request.no_requeue
            && (runs().any(|run| run.is_excused || is_in_doubt(run)) || has_lost_step());
        // Without other faults, a job that fits on any node must find a good one.
        let is_narrow = job.work.cores_needed_at_once() == 1
            && job.request.allocation.is_none()
            && job
                .request
                .shape
                .as_ref()
                .is_none_or(|it| it.task_count_on(it.nodes_min).max(it.cpus_per_task) <= 1)
            && job.request.own_allocation.as_ref().is_none_or(|holds| holds.nodes.nodes_min == 1);
        let must_move = is_narrow && job.request.detached && !self.faults.loses_nodes();
        let is_in_gap =
            matches!(job.id, Some(id) if GapHistory::of(&self.disk.records, id).length_ns.is_some());
        // The wait for a prolog counts towards the time limit.
        let may_time_out = is_in_gap || self.faults.features.hooks && job.request.time_min_ns.is_none();
        let features = self.faults.features;
        let may_lose_nodes = features.moves || features.hooks || !self.faults.is_undisturbed();
        let has_lost_its_nodes = self.checker.jobs_with_failed_prolog.contains(&at)
            || may_lose_nodes && status == exit::DC_ERROR && !runs().any(|run| run.has_started)
            || job.request.no_kill && runs().any(|run| run.is_excused);
        runs().any(|run| run.exit_status == Some(status))
            || status == exit::TIME_LIMIT && may_time_out
            || status == exit::OUT_OF_MEMORY && runs().any(|run| run.is_out_of_memory)
            || status == exit::CANCELLED && job.client.dies_at.is_some()
            || job.request.is_interactive() && has_lost_its_nodes
            || gathers::may_fail(job, self.faults.is_undisturbed())
            || is_unmet && [exit::DC_ERROR, exit::CANCELLED].contains(&status)
            || is_orphan
            || job.request.step.is_some()
                && job.parent_run.is_some_and(|script| self.has_fault_hit_steps(script))
            || job.request.no_requeue && status == exit::CANCELLED && runs().any(|run| run.is_preempted)
            || is_interrupted && status == Outcome::NODE_FAILED.exit_status()
            || !must_move && runs().any(|run| run.has_failed_to_start)
    }
}
