//! The start and the end of the kernel of each of a gang's ranks.

use super::native::NativeRankLaunch;
use super::work_reports::WORK_REPORT_INTERVAL_MIN;
use super::{GangAction, GangEffects, LocalGang, launcher_error, memfd_with_content, subtask_list};
use crate::rank_io::setup::RankStdio;
use crate::table::state_machine::{AttemptEvent, AttemptState};
use crate::table::{AttemptKey, AttemptTable, RankProcess};
use dc_host::launch::ProcessLaunchError;
use dc_model::Outcome;
use nix::errno::Errno;
use nix::unistd::Pid;
use std::os::fd::AsRawFd;
use std::time::Instant;

/// How the kernel of a rank is launched.
#[derive(Debug)]
pub enum KernelLaunch {
    /// The starter launches the kernel itself.
    Native(NativeRankLaunch),
    /// The shim on this connection launches the kernel. `list_variable` is `DC_SUBTASK_FILE`, or empty.
    Shim { connection: usize, list_variable: Vec<u8> },
}

impl LocalGang {
    /// Prepares for the start of the kernels; returns the number of their slots.
    pub fn on_kernels_starting(&self, effects: &mut GangEffects<'_>) -> usize {
        self.schedule_work_report(WORK_REPORT_INTERVAL_MIN, effects);
        self.ranks.slots.len()
    }

    /// Prepares the launch of a slot's kernel. Also returns the attempt that will own the process.
    pub fn prepare_kernel(
        &mut self,
        slot: usize,
        effects: &mut GangEffects<'_>,
    ) -> Result<(AttemptKey, KernelLaunch), ProcessLaunchError> {
        let lead_key = self.ranks.slots[slot].lead_key().ok_or(launcher_error(Errno::EINVAL))?;
        let mut list_variable = Vec::new();
        if self.ranks.slots[slot].keys.len() > 1 {
            list_variable = self.write_subtask_list(slot, effects).map_err(launcher_error)?;
            // The arguments are in the list: on the command line they would seem to be for all subtasks.
            if let Some(entry) = effects.table.get_mut(lead_key) {
                entry.launch.args.clear();
            }
        }
        let launch = match &mut self.native {
            Some(native) => KernelLaunch::Native(native.prepare_rank(
                slot,
                list_variable,
                &mut self.ranks,
                effects.job,
            )?),
            None => {
                let connection = self.ranks.slots[slot].shim.ok_or(launcher_error(Errno::ENOTCONN))?;
                KernelLaunch::Shim { connection, list_variable }
            }
        };
        Ok((lead_key, launch))
    }

    /// Creates the file that lists a rank's subtasks; returns the variable that names it.
    fn write_subtask_list(&mut self, slot: usize, effects: &GangEffects<'_>) -> nix::Result<Vec<u8>> {
        let slot = &mut self.ranks.slots[slot];
        let mut text = Vec::new();
        for entry in slot.keys.iter().filter_map(|key| effects.table.get(*key)) {
            text.extend(subtask_list::subtask_line(&entry.launch, entry.restart_checkpoint.as_ref()));
        }
        let file = memfd_with_content(&text)?;
        let variable = format!("DC_SUBTASK_FILE=/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
        if effects.job.rebalances {
            subtask_list::watch_reads(&file);
        }
        slot.subtask_list = Some(file);
        Ok(variable.into_bytes())
    }

    /// Records the start and the streams of a kernel that is being launched. Processes that it spawns write to them too.
    pub fn on_launching(&mut self, slot: usize, stdio: &RankStdio, started_at: Instant) {
        let slot = &mut self.ranks.slots[slot];
        slot.started_at = Some(started_at);
        slot.streams = stdio.streams;
        if let Some(native) = &self.native
            && native.may_spawn()
            && let Ok(stdout) = stdio.stdout().try_clone_to_owned()
            && let Ok(stderr) = stdio.stderr().try_clone_to_owned()
        {
            slot.output = Some([stdout, stderr]);
        }
    }

    pub fn rank_process(&self, slot: usize, pid: Pid) -> RankProcess {
        let slot = &self.ranks.slots[slot];
        let started_at = slot.started_at.unwrap_or_else(Instant::now);
        RankProcess { pid, started_at, streams: slot.streams }
    }

    /// Ends all subtasks of a rank that will not start.
    pub fn end_unstarted_rank(
        &mut self,
        slot: usize,
        outcome: Outcome,
        stopped: bool,
        effects: &mut GangEffects<'_>,
    ) {
        let slot = &mut self.ranks.slots[slot];
        slot.is_over = true;
        for key in &slot.keys {
            if effects.table.record_unstarted(*key, outcome, stopped) {
                effects.actions.push(GangAction::Attempt(*key, AttemptEvent::Refused));
            }
        }
    }

    /// Whether a running rank can finish without the others.
    pub fn is_past_finalize(&mut self, key: AttemptKey, effects: &mut GangEffects<'_>) -> bool {
        let Some(native) = &mut self.native else { return false };
        let Some(slot) = self.ranks.slot_with(key) else { return false };
        native.is_past_finalize(slot, &mut self.ranks, effects)
    }

    /// The outcome of a rank's process that has ended with `exited`, by what it has told its MPI.
    pub fn outcome_of_rank(
        &mut self,
        key: AttemptKey,
        exited: Outcome,
        effects: &mut GangEffects<'_>,
    ) -> Outcome {
        let Some(native) = &mut self.native else { return exited };
        let Some(slot) = self.ranks.slot_led_by(key) else { return exited };
        native.outcome_of_rank(slot, exited, &mut self.ranks, effects)
    }

    /// Whether a rank's main process has ended, while processes that it started are in their grace period. Spawned
    /// processes do not keep a rank that has ended by itself: they belong to the job.
    pub fn is_kept_by_leftovers(&self, key: AttemptKey, table: &AttemptTable) -> bool {
        match table.state(key) {
            AttemptState::Lingering => self.spawned_pids(key).is_empty(),
            state => state == AttemptState::Leaving,
        }
    }

    /// The slot of the rank whose process this attempt owns, unless that rank is over.
    pub fn running_slot(&self, lead_key: AttemptKey) -> Option<usize> {
        self.ranks.slot_led_by(lead_key).filter(|slot| !self.ranks.slots[*slot].is_over)
    }

    /// Records the end of the rank whose process this attempt owns. Returns the rank's other attempts, or `None` if the
    /// attempt owns no rank.
    pub fn on_rank_exited(&mut self, lead_key: AttemptKey, outcome: Outcome) -> Option<Vec<AttemptKey>> {
        let slot = self.ranks.slot_led_by(lead_key)?;
        let slot = &mut self.ranks.slots[slot];
        slot.is_over = true;
        slot.subtask_list = None;
        self.ranks.succeeded += usize::from(outcome.is_success());
        Some(slot.keys[1..].to_vec())
    }

    /// Kills the ranks that would wait for ever for one that has ended with this outcome.
    pub fn kill_ranks_stranded_by(&mut self, outcome: Outcome, effects: &mut GangEffects<'_>) {
        if let Some(native) = &mut self.native
            && (outcome.is_success() || native.is_step())
        {
            native.kill_stranded_ranks(&self.ranks, effects);
        }
    }
}
