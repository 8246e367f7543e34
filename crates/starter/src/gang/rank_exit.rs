//! Handles the exit of natively launched MPI ranks: by MPI_Abort, without MPI_Init or MPI_Finalize, or normally.

use super::pmi::MpiRankPhase;
use super::{GangDeadline, Starter};
use crate::attempt::state_machine::AttemptState;
use crate::attempt::table::AttemptKey;
use crate::pmix::protocol::{JOB_WORLD_NUMBER, Member};
use crate::timers::StarterTimer;
use dc_host::process::syscalls::signal_group;
use dc_model::Outcome;
use nix::libc::SIGKILL;
use nix::unistd::Pid;
use std::time::{Duration, Instant};

/// Delay before a rank that has called MPI_Abort is killed, so that the failure behind it is reported first.
const ABORT_KILL_DELAY: Duration = Duration::from_millis(150);

/// The notice that a task of a step has ended inside MPI. When srun gets it, it kills the other tasks: they would wait
/// for this one for ever.
pub const STEP_FAILED_NOTICE: &str = "a task has ended inside MPI: the step is killed";

impl Starter {
    /// Schedules the kill of a rank that called MPI_Abort. The delay lets another rank's failure, which may be the
    /// cause, be reported first.
    pub(super) fn on_mpi_abort(&mut self) {
        if let Some(gang) = &self.gang {
            self.timers.set(
                Instant::now() + ABORT_KILL_DELAY,
                StarterTimer::Gang(gang.serial, GangDeadline::Aborted),
            );
        }
    }

    /// Kills the ranks that called MPI_Init after another exited without it: they would wait for that rank for ever.
    pub(super) fn kill_stranded_ranks(&mut self) {
        let Some(gang) = &mut self.gang else { return };
        let Some(native) = gang.native.as_mut().filter(|it| gang.succeeded > 0 || it.mpi_mode.is_step())
        else {
            return;
        };
        let is_gone = |at: &usize| {
            gang.slots[*at].is_over && native.job_pmi_server().phase(*at) == MpiRankPhase::BeforeInit
        };
        let Some(gone) = (0..gang.slots.len()).find(is_gone) else { return };
        for (at, slot) in gang.slots.iter().enumerate().filter(|(_, slot)| !slot.is_over) {
            let Some(entry) = slot.keys.first().and_then(|lead_key| self.table.get(*lead_key)) else {
                continue;
            };
            let (Some(process), None, MpiRankPhase::Initialized) =
                (entry.process, &entry.report, native.job_pmi_server().phase(at))
            else {
                continue;
            };
            if native.killed_slots.is_empty() {
                let rank = native.job_pmi_server().rank_at(gone);
                self.control.send_notice(format!(
                    "rank {rank} has ended without MPI_Init, which all ranks must call"
                ));
            }
            native.killed_slots.insert(at);
            let who = Member { world: JOB_WORLD_NUMBER, rank: native.job_pmi_server().rank_at(at) };
            native.with_member_pmi_slot(who, |server, slot| server.set_aborted(slot, 1));
            let _ = signal_group(process.pid, SIGKILL as u8);
        }
    }

    /// Whether a running rank can finish without the others: it has left MPI_Finalize, or a local rank has done so and
    /// ended.
    pub(crate) fn is_past_finalize(&mut self, key: AttemptKey) -> bool {
        let slot =
            self.gang.as_ref().and_then(|gang| gang.slots.iter().position(|slot| slot.keys.contains(&key)));
        let Some(slot) = slot else { return false };
        self.read_pmi_messages(JOB_WORLD_NUMBER, slot);
        self.read_pmix_messages();
        let Some((gang, native)) = self.gang.as_ref().and_then(|gang| Some((gang, gang.native.as_ref()?)))
        else {
            return false;
        };
        let has_left = |at: usize| native.job_pmi_server().phase(at) == MpiRankPhase::Finalized;
        let mut ended = (0..gang.slots.len()).filter(|at| gang.slots[*at].is_over).peekable();
        has_left(slot) || (ended.peek().is_some() && ended.all(has_left))
    }

    /// Ends the ranks that have called MPI_Abort.
    pub(super) fn kill_aborted_ranks(&mut self) {
        self.fail_host_of_aborted_spawn();
        let Some(gang) = &mut self.gang else { return };
        let Some(native) = &mut gang.native else { return };
        for (at, slot) in gang.slots.iter().enumerate().filter(|(_, slot)| !slot.is_over) {
            let Some(code) = native.job_pmi_server().abort_code(at) else { continue };
            let Some(entry) = slot.keys.first().and_then(|lead_key| self.table.get(*lead_key)) else {
                continue;
            };
            if let Some(process) =
                entry.process.filter(|_| entry.report.is_none() || entry.state == AttemptState::Leaving)
                && native.killed_slots.insert(at)
            {
                self.control.send_notice(format!("rank {} has called MPI_Abort({code})", entry.launch.rank));
                let _ = signal_group(process.pid, SIGKILL as u8);
            }
        }
    }

    /// The outcome of a rank's process: after MPI_Abort, the code given there; without MPI_Finalize, a
    /// failure, since the other ranks would wait for it forever.
    pub(crate) fn outcome_in_gang(&mut self, key: AttemptKey, outcome: Outcome) -> Outcome {
        let has_native = |gang: &&super::LocalGang| gang.native.is_some();
        let Some(gang) = self.gang.as_ref().filter(has_native) else { return outcome };
        let Some(slot) = gang.slots.iter().position(|slot| slot.keys.first() == Some(&key)) else {
            return outcome;
        };
        if let Some(verdict) = gang.slots[slot].forced_outcome {
            return verdict;
        }
        // The rank's last messages may still be in the socket.
        self.read_pmi_messages(JOB_WORLD_NUMBER, slot);
        self.read_pmix_messages();
        let Some(native) = self.gang.as_mut().and_then(|gang| gang.native.as_mut()) else { return outcome };
        let has_failed_early =
            !outcome.is_success() && native.job_pmi_server().phase(slot) == MpiRankPhase::BeforeInit;
        if let Some(why) = native.pmix_error.take_if(|_| has_failed_early) {
            self.control.send_notice(format!(
                "programs of Open MPI cannot start: {why}; --mpi=exec uses its own launcher"
            ));
        }
        let Some(entry) = self.table.get(key) else { return outcome };
        if native.mpi_mode.is_step()
            && native.job_pmi_server().phase(slot) == MpiRankPhase::Initialized
            && !entry.state.is_stopped_by_dc()
        {
            self.control.send_notice(STEP_FAILED_NOTICE);
        }
        match native.job_pmi_server().abort_code(slot) {
            Some(code) => Outcome::from_mpi_abort(code),
            None if outcome.is_success()
                && native.job_pmi_server().phase(slot) == MpiRankPhase::Initialized =>
            {
                self.control
                    .send_notice(format!("rank {} has ended without MPI_Finalize", entry.launch.rank));
                Outcome::Exited(1)
            }
            // MPICH reports no abort of a single rank. If the process had no child, its status cannot be a shell's
            // code for a signal.
            None => match (outcome, entry.process) {
                (Outcome::Exited(status), Some(process))
                    if outcome.signal().is_some() && has_had_no_child(process.pid) =>
                {
                    Outcome::from_mpi_abort(status.into())
                }
                _ => outcome,
            },
        }
    }
}

/// Whether an unreaped process never waited for a child, judging by its count of children's page faults.
fn has_had_no_child(pid: Pid) -> bool {
    const CHILD_FAULTS_STAT_FIELD: usize = 8;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(CHILD_FAULTS_STAT_FIELD)) == Some("0")
}
