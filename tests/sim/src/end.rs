//! Checks at the end of a run: every job ends, with a status that the simulated faults explain, and no starter remains.

use crate::any::{Wanted, index};
use crate::check::Run;
use crate::run::{FAULTS_END, LEASE, SECOND, World};
use crate::violation::Violation;
use crate::work::{Kind, SubmitCommand};
use dc_model::cluster::{ClusterRecord, When};
use dc_model::{Outcome, SubtaskId, Tick, exit};
use dc_starter::rules::STORY_LEASES;

/// Jobs that have not ended by then are stuck.
const ENOUGH: Tick = FAULTS_END + 3600 * SECOND;

impl World {
    /// Runs the final checks if all jobs have ended. Returns whether the run is over.
    pub fn check_end(&mut self) -> bool {
        let now = self.queue.now;
        if !self.jobs.iter().all(Wanted::is_over) {
            self.busy = now;
            if now > ENOUGH {
                let left = (0..self.jobs.len()).filter(|job| !self.jobs[*job].is_over());
                self.checker.fail(Violation::Stuck(left.collect()));
            }
            return false;
        }
        // The last faults come just after the last end, while starters are being closed.
        self.faults_end = self.faults_end.min(now + 2 * SECOND);
        let quiet = self.busy.max(self.faults_end);
        let mut is_clean = true;
        for (at, node) in self.nodes.iter().enumerate() {
            let Some(job) = node.machine.starters.keys().next() else { continue };
            is_clean = false;
            // Without a scheduler, a starter has to end by its own timers.
            let alone = quiet + self.config.terms.outage_max_ns + Tick::from(STORY_LEASES + 5) * LEASE;
            let link = node.link.as_ref().filter(|link| !link.is_troubled);
            let due = link.map_or(alone, |link| quiet.max(link.since) + LEASE);
            self.checker.require(now < due, Violation::StarterRemains { node: at, job: index(*job) });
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
            _ if job.work.launcher == SubmitCommand::Mpirun => "mpirun steps",
            _ if job.wants.step.is_some() => "srun steps",
            _ if job.step_of.is_some() => "steps",
            Kind::Plain => "plain jobs",
            Kind::Gang => "MPI jobs",
            Kind::Script => "scripts",
            Kind::Array => "arrays",
        });
        self.check_own_ends(at, status);
        let job = &self.jobs[at];
        if status != 0 {
            return self.checker.require(self.may_fail(at, status), Violation::Failed(at, status));
        }
        for (subtask, need) in (0..).map(SubtaskId).zip(&job.work.needs) {
            let is_done = need.cells == 0 || self.checker.committed.contains(&(at, subtask));
            self.checker.require(is_done, Violation::SubtaskLost(at, subtask));
        }
    }

    fn may_fail(&self, at: usize, status: u8) -> bool {
        let job = &self.jobs[at];
        let runs = || self.checker.of_job(at).map(|(_, run)| run);
        let is_unmet = job.after.is_some_and(|(when, other)| match when {
            When::AfterOk | When::AfterCorr => self.jobs[other].status != Some(0),
            When::AfterNotOk => self.jobs[other].status == Some(0),
            When::After | When::AfterAny => false,
        });
        let is_orphan = job
            .step_of
            .is_some_and(|(script, attempt)| self.checker.runs[&(script, SubtaskId(0), attempt)].is_excused);
        // The journal has no time for a launch. A lost launch may have preceded any reboot since the job started, or
        // since its submission if a pause has shifted that start.
        let was_paused = self
            .disk
            .records
            .iter()
            .any(|it| matches!(it, ClusterRecord::Paused { job: id, .. } if Some(*id) == job.id));
        let since = if was_paused { job.submitted } else { runs().map(|run| run.ordered).min() };
        // A wrong clock may hide the time of a boot.
        let is_in_doubt = |run: &Run| {
            !run.has_begun && (Some(self.nodes[run.node].booted) > since || self.faults.wrong_clocks > 0)
        };
        let is_interrupted = job.wants.no_requeue && runs().any(|run| run.is_excused || is_in_doubt(run));
        // Without other faults, a job that fits on any node must find a good one.
        let is_narrow = job.work.most_cores() == 1
            && job.wants.allocation.is_none()
            && job.wants.holds.as_ref().is_none_or(|holds| holds.nodes.nodes_min == 1);
        let must_move = is_narrow && job.wants.detached && !self.faults.loses_nodes();
        runs().any(|run| run.exit == Some(status))
            || is_unmet && [exit::DC_ERROR, exit::CANCELLED].contains(&status)
            || is_orphan
            || job.wants.step.is_some()
                && job.step_of.is_some_and(|(script, attempt)| {
                    self.has_fault_hit_steps((script, SubtaskId(0), attempt))
                })
            || job.wants.no_requeue && status == exit::CANCELLED && runs().any(|run| run.is_preempted)
            || is_interrupted && status == Outcome::NODE_FAILED.status()
            || !must_move && runs().any(|run| run.has_failed_to_start)
    }
}
