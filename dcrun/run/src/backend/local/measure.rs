//! Measures the run times of attempts, for the job's report and the next run's prediction. No decision depends on them.

use super::LocalBackend;
use dc_job::job::JobEvent;
use dc_model::{Attempt, Outcome, SubtaskId};
use dc_spool::layout;

impl LocalBackend {
    /// Queues the measured run time of an ended attempt as a job event, ahead of its `Ended` event.
    pub(super) fn measure_attempt(
        &mut self,
        subtask: SubtaskId,
        attempt: Attempt,
        outcome: Outcome,
        (ran_ns, worked_ns): (u64, u64),
        stopped: bool,
    ) {
        if !outcome.has_run_time() {
            return;
        }
        let is_done = outcome.is_success() && !stopped;
        let checkpointed_ns =
            if is_done { 0 } else { self.checkpointed_run_time_ns(subtask, attempt, ran_ns) };
        self.events.push_back(JobEvent::Measured { subtask, attempt, ran_ns, checkpointed_ns, worked_ns });
    }

    /// Queues the run times of the attempts that were lost with their starter, measured by dcrun's own clock.
    pub(super) fn measure_lost_attempts(&mut self) {
        let now_ns = self.reporter.now_ns();
        for running in self.job.all_running() {
            let Some(started_ns) = self.reporter.counters.started_ns(running.subtask) else { continue };
            let (subtask, attempt) = (running.subtask, running.attempt);
            let ran_ns = now_ns.saturating_sub(started_ns);
            let checkpointed_ns = self.checkpointed_run_time_ns(subtask, attempt, ran_ns);
            self.events.push_back(JobEvent::Measured {
                subtask,
                attempt,
                ran_ns,
                checkpointed_ns,
                worked_ns: 0,
            });
        }
    }

    /// The part of an ended attempt's run time that its newest checkpoint preserves. Reads files, but is called only
    /// after a failure or stop.
    fn checkpointed_run_time_ns(&self, subtask: SubtaskId, attempt: Attempt, ran_ns: u64) -> u64 {
        let dir = self
            .dir
            .subdir(layout::CHECKPOINT_DIR)
            .and_then(|dir| dir.subdir(layout::subtask_dir_name(subtask)));
        let Ok((dir, entries)) = dir.and_then(|dir| dir.list().map(|entries| (dir, entries))) else {
            return 0;
        };
        let ages_ns = entries.iter().filter_map(|entry| {
            let at = layout::parse_checkpoint_file_name(&entry.name).filter(|at| at.attempt == attempt)?;
            let written =
                std::fs::symlink_metadata(dir.path_of(layout::checkpoint(at))).ok()?.modified().ok()?;
            // A time in the future, after a clock was set back, counts as just now.
            u64::try_from(written.elapsed().unwrap_or_default().as_nanos()).ok()
        });
        match ages_ns.min() {
            Some(newest_age_ns) => ran_ns.saturating_sub(newest_age_ns),
            None => 0,
        }
    }
}
