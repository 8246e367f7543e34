//! Reports how long this node's ranks have worked outside MPI, from which `--rebalance` decides.

use super::ranks::GangRankSlot;
use super::{GangEffects, LocalGang, subtask_list};
use crate::control::socket::ControlSocket;
use crate::table::{AttemptEndReport, AttemptKey, AttemptTable};
use crate::timers::GangDeadline;
use dc_model::wire::{FromStarter, RankWork};
use dc_model::{Attempt, Outcome, exit};
use dc_spool::progress::{ProgressSlots, WorkSample};
use std::time::Duration;

/// The least time between two reports. It grows to the gang's age divided by the number after it.
pub(super) const WORK_REPORT_INTERVAL_MIN: Duration = Duration::from_millis(200);
const AGE_PER_INTERVAL: u32 = 64;

/// Whether a rank has several subtasks, and has not looked at their list.
fn has_unread_list(slot: &GangRankSlot) -> bool {
    match &slot.subtask_list {
        Some(list) => subtask_list::is_unread(list),
        None => false,
    }
}

fn work_of_rank(
    slot: &GangRankSlot,
    attempt: Attempt,
    table: &AttemptTable,
    slots: &ProgressSlots,
) -> Option<RankWork> {
    let rank = slot.lead(table)?.launch.rank;
    let progress = slots.read(rank)?;
    // Until a rank could save it is still starting, and a restart would take that time again.
    if progress.attempt != attempt || !progress.uses_checkpoints() {
        return None;
    }
    let mut entries = slot.keys.iter().filter_map(|key| table.get(*key));
    let done = match entries.find(|entry| entry.launch.subtask == progress.subtask) {
        Some(entry) => progress.cells.min(entry.launch.cells) as f64 / entry.launch.cells as f64,
        None => 0.0,
    };
    let WorkSample { at_ns, worked_ns } = slots.work_sample(rank, attempt)?;
    let is_whole = progress.checkpoints > 0 && progress.checkpoints.is_multiple_of(slot.keys.len() as u64);
    let saved_step = if is_whole { Some(progress.step) } else { None };
    Some(RankWork { rank, at_ns, worked_ns, done_ppm: (done * 1e6) as u32, saved_step })
}

impl LocalGang {
    pub(super) fn schedule_work_report(&self, delay: Duration, effects: &mut GangEffects<'_>) {
        if effects.job.rebalances {
            self.ranks.set_deadline(delay, GangDeadline::WorkReport, effects.timers);
        }
    }

    pub(super) fn on_work_report_due(&self, effects: &mut GangEffects<'_>) {
        if let Some(interval) = self.send_work_report(effects) {
            self.schedule_work_report(interval, effects);
        }
    }

    /// Reports on the ranks that run their list of subtasks, if the job has `--rebalance`. Returns the time until the
    /// next report.
    pub fn send_work_report(&self, effects: &mut GangEffects<'_>) -> Option<Duration> {
        if !effects.job.rebalances {
            return None;
        }
        let slots = effects.job.progress_slots.as_ref()?;
        let attempt = self.ranks.slots.first()?.lead(effects.table)?.launch.attempt;
        let mut ranks = Vec::new();
        for slot in &self.ranks.slots {
            if !slot.is_over && !has_unread_list(slot) {
                ranks.extend(work_of_rank(slot, attempt, effects.table, slots));
            }
        }
        effects.control.send(&FromStarter::Work { attempt, ranks });
        let age = self.started_at.elapsed().unwrap_or_default();
        Some((age / AGE_PER_INTERVAL).max(WORK_REPORT_INTERVAL_MIN))
    }

    /// Fails a rank that has several subtasks and has ended without looking at their list. `--rebalance` gives ranks
    /// several by default, which their kernel may not expect.
    pub fn fail_if_subtasks_ignored(
        &self,
        lead_key: AttemptKey,
        report: &mut AttemptEndReport,
        control: &mut ControlSocket,
    ) {
        if let Some(slot) = self.ranks.slot_led_by(lead_key)
            && has_unread_list(&self.ranks.slots[slot])
            && report.outcome.is_success()
        {
            report.outcome = Outcome::Exited(exit::DC_ERROR);
            control.send_notice(
                "--rebalance gives a rank several subtasks, and the kernel has computed only the first: it must loop \
                 over dc_subtasks() with dc_select()",
            );
        }
    }
}
