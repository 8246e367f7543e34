//! Handles the exit of natively launched MPI ranks: by MPI_Abort, without MPI_Init or MPI_Finalize, or normally.

use super::NativeGang;
use crate::gang::GangEffects;
use crate::gang::pmi::MpiRankPhase;
use crate::gang::ranks::GangRanks;
use crate::pmix::protocol::{JOB_WORLD_NUMBER, Member};
use crate::table::state_machine::AttemptState;
use crate::timers::GangDeadline;
use dc_host::process::syscalls::signal_group;
use dc_model::Outcome;
use nix::libc::SIGKILL;
use nix::unistd::Pid;
use std::time::Duration;

/// Delay before a rank that has called MPI_Abort is killed, so that the failure behind it is reported first.
const ABORT_KILL_DELAY: Duration = Duration::from_millis(150);

/// The notice that a task of a step has ended inside MPI. When srun gets it, it kills the other tasks: they would wait
/// for this one for ever.
pub const STEP_FAILED_NOTICE: &str = "a task has ended inside MPI: the step is killed";

/// Schedules the kill of a rank that called MPI_Abort. The delay lets another rank's failure, which may be the cause,
/// be reported first.
pub(super) fn schedule_abort(ranks: &GangRanks, effects: &mut GangEffects<'_>) {
    ranks.set_deadline(ABORT_KILL_DELAY, GangDeadline::Aborted, effects.timers);
}

impl NativeGang {
    fn phase(&self, slot: usize) -> MpiRankPhase {
        self.job_pmi_server().phase(slot)
    }

    /// Kills the ranks that called MPI_Init after another exited without it: they would wait for that rank for ever.
    pub(in crate::gang) fn kill_stranded_ranks(&mut self, ranks: &GangRanks, effects: &mut GangEffects<'_>) {
        if ranks.succeeded == 0 && !self.is_step() {
            return;
        }
        let is_gone = |at: &usize| ranks.slots[*at].is_over && self.phase(*at) == MpiRankPhase::BeforeInit;
        let Some(gone) = (0..ranks.slots.len()).find(is_gone) else { return };
        for (at, slot) in ranks.slots.iter().enumerate().filter(|(_, slot)| !slot.is_over) {
            let Some(entry) = slot.lead(effects.table) else { continue };
            let Some(process) = entry.running_process() else { continue };
            if self.phase(at) != MpiRankPhase::Initialized {
                continue;
            }
            if self.killed_slots.is_empty() {
                let rank = self.job_pmi_server().rank_at(gone);
                effects.control.send_notice(format!(
                    "rank {rank} has ended without MPI_Init, which all ranks must call"
                ));
            }
            self.killed_slots.insert(at);
            let who = Member { world: JOB_WORLD_NUMBER, rank: self.job_pmi_server().rank_at(at) };
            self.with_member_pmi_slot(who, |server, slot| server.set_aborted(slot, 1));
            let _ = signal_group(process.pid, SIGKILL as u8);
        }
    }

    /// Whether a running rank can finish without the others: it has left MPI_Finalize, or a local rank has done so and
    /// ended.
    pub(in crate::gang) fn is_past_finalize(
        &mut self,
        slot: usize,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) -> bool {
        self.read_pmi_messages(JOB_WORLD_NUMBER, slot, ranks, effects);
        self.read_pmix_messages(ranks, effects);
        let has_left = |at: usize| self.phase(at) == MpiRankPhase::Finalized;
        let mut ended = (0..ranks.slots.len()).filter(|at| ranks.slots[*at].is_over).peekable();
        has_left(slot) || (ended.peek().is_some() && ended.all(has_left))
    }

    /// Ends the ranks that have called MPI_Abort.
    pub(in crate::gang) fn kill_aborted_ranks(
        &mut self,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        self.fail_host_of_aborted_spawn(ranks, effects);
        for (at, slot) in ranks.slots.iter().enumerate().filter(|(_, slot)| !slot.is_over) {
            let Some(code) = self.job_pmi_server().abort_code(at) else { continue };
            let Some(entry) = slot.lead(effects.table) else { continue };
            let Some(process) = entry.process else { continue };
            let has_processes = entry.report.is_none() || entry.state == AttemptState::Leaving;
            if has_processes && self.killed_slots.insert(at) {
                effects
                    .control
                    .send_notice(format!("rank {} has called MPI_Abort({code})", entry.launch.rank));
                let _ = signal_group(process.pid, SIGKILL as u8);
            }
        }
    }

    /// The outcome of a rank's process: after MPI_Abort, the code given there; without MPI_Finalize, a
    /// failure, since the other ranks would wait for it forever.
    pub(in crate::gang) fn outcome_of_rank(
        &mut self,
        slot: usize,
        exited: Outcome,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) -> Outcome {
        if let Some(forced) = ranks.slots[slot].forced_outcome {
            return forced;
        }
        // The rank's last messages may still be in the socket.
        self.read_pmi_messages(JOB_WORLD_NUMBER, slot, ranks, effects);
        self.read_pmix_messages(ranks, effects);
        let phase = self.phase(slot);
        if !exited.is_success()
            && phase == MpiRankPhase::BeforeInit
            && let Some(why) = self.pmix_error.take()
        {
            effects.control.send_notice(format!(
                "programs of Open MPI cannot start: {why}; --mpi=exec uses its own launcher"
            ));
        }
        let Some(entry) = ranks.slots[slot].lead(effects.table) else { return exited };
        let is_inside_mpi = phase == MpiRankPhase::Initialized;
        if self.is_step() && is_inside_mpi && !entry.state.is_stopped_by_dc() {
            effects.control.send_notice(STEP_FAILED_NOTICE);
        }
        if let Some(code) = self.job_pmi_server().abort_code(slot) {
            return Outcome::from_mpi_abort(code);
        }
        if exited.is_success() && is_inside_mpi {
            effects.control.send_notice(format!("rank {} has ended without MPI_Finalize", entry.launch.rank));
            return Outcome::Exited(1);
        }
        // MPICH reports no abort of a single rank. If the process had no child, its status cannot be a shell's code for
        // a signal.
        if let Outcome::Exited(status) = exited
            && let Some(process) = entry.process
            && exited.signal().is_some()
            && has_had_no_child(process.pid)
        {
            return Outcome::from_mpi_abort(status.into());
        }
        exited
    }
}

/// Whether an unreaped process never waited for a child, judging by its count of children's page faults.
fn has_had_no_child(pid: Pid) -> bool {
    const CHILD_FAULTS_STAT_FIELD: usize = 8;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(CHILD_FAULTS_STAT_FIELD)) == Some("0")
}
