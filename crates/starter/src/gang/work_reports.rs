//! Reports how long this node's ranks have worked outside MPI, from which `--rebalance` decides.

use super::{LocalGang, subtask_list};
use crate::Starter;
use crate::attempt::table::{AttemptKey, AttemptTable};
use dc_model::wire::{FromStarter, RankWork};
use dc_model::{Outcome, exit};
use dc_spool::progress::{ProgressSlots, WorkSample};
use std::time::Duration;

/// The least time between two reports. It grows to the gang's age divided by the number after it.
pub(super) const WORK_REPORT_INTERVAL_MIN: Duration = Duration::from_millis(200);
const AGE_PER_INTERVAL: u32 = 64;

impl LocalGang {
    /// The report on the ranks that run their list of subtasks, and the time until the next one.
    fn work_report(&self, table: &AttemptTable, slots: &ProgressSlots) -> Option<(FromStarter, Duration)> {
        let launch_of = |key: &AttemptKey| Some(&table.get(*key)?.launch);
        let attempt = launch_of(self.slots.first()?.keys.first()?)?.attempt;
        let running = self
            .slots
            .iter()
            .filter(|slot| !slot.is_over && !slot.subtask_list.as_ref().is_some_and(subtask_list::is_unread));
        let work = running.filter_map(|slot| {
            let rank = launch_of(slot.keys.first()?)?.rank;
            // Until a rank could save it is still starting, and a restart would take that time again.
            let progress = slots.read(rank).filter(|it| it.attempt == attempt && it.uses_checkpoints())?;
            let launch = slot.keys.iter().filter_map(launch_of).find(|it| it.subtask == progress.subtask);
            let done = launch.map(|it| progress.cells.min(it.cells) as f64 / it.cells as f64);
            let done_ppm = (done.unwrap_or(0.0) * 1e6) as u32;
            let WorkSample { at_ns, worked_ns } = slots.work_sample(rank, attempt)?;
            let is_whole =
                progress.checkpoints > 0 && progress.checkpoints.is_multiple_of(slot.keys.len() as u64);
            Some(RankWork { rank, at_ns, worked_ns, done_ppm, saved_step: is_whole.then_some(progress.step) })
        });
        let interval =
            (self.started_at.elapsed().unwrap_or_default() / AGE_PER_INTERVAL).max(WORK_REPORT_INTERVAL_MIN);
        Some((FromStarter::Work { attempt, ranks: work.collect() }, interval))
    }
}

impl Starter {
    /// Sends the report of a job with `--rebalance`, and returns the time until the next one.
    pub(crate) fn send_work_report(&mut self) -> Option<Duration> {
        let slots = self.job.as_ref().filter(|job| job.rebalances)?.progress_slots.as_ref()?;
        let (report, interval) = self.gang.as_ref()?.work_report(&self.table, slots)?;
        if self.control.client_version() >= dc_model::versions::VERSION_7 {
            self.control.send(&report);
        }
        Some(interval)
    }

    /// Fails a rank that has several subtasks and has ended without looking at their list. `--rebalance` gives ranks
    /// several by default, which their kernel may not expect.
    pub(crate) fn fail_if_subtasks_ignored(&mut self, lead_key: AttemptKey) {
        let slot =
            self.gang.iter().flat_map(|gang| &gang.slots).find(|slot| slot.keys.first() == Some(&lead_key));
        if slot.and_then(|slot| slot.subtask_list.as_ref()).is_some_and(subtask_list::is_unread)
            && let Some(report) = self.table.get_mut(lead_key).and_then(|entry| entry.report.as_mut())
            && report.outcome.is_success()
        {
            report.outcome = Outcome::Exited(exit::DC_ERROR);
            self.control.send_notice(
                "--rebalance gives a rank several subtasks, and the kernel has computed only the first: it must loop \
                 over dc_subtasks() with dc_select()",
            );
        }
    }
}
