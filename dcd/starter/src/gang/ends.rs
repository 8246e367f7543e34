//! Handles the exit of natively launched MPI ranks: by MPI_Abort, without MPI_Init or MPI_Finalize, or normally.

use super::pmi::Phase;
use super::{Deadline, Starter};
use crate::attempt::State;
use crate::pmix::protocol::{JOB, Member};
use crate::table::AttemptKey;
use crate::timers::Timer;
use dc_host::process::calls::signal_group;
use dc_model::Outcome;
use nix::libc::SIGKILL;
use nix::unistd::Pid;
use std::time::{Duration, Instant};

/// How long a rank that has called MPI_Abort waits, so that the failure behind it is reported first.
const ABORTS_WAIT: Duration = Duration::from_millis(150);

/// The notice on which srun kills the other tasks of a step: they would wait for this one for ever.
pub const STEP_FAILS: &str = "a task has ended inside MPI: the step is killed";

impl Starter {
    /// Schedules the kill of a rank that called MPI_Abort. The delay lets another rank's failure, which may be the
    /// cause, be reported first.
    pub(super) fn on_abort(&mut self) {
        if let Some(gang) = &self.gang {
            self.timers.set(Instant::now() + ABORTS_WAIT, Timer::Gang(gang.serial, Deadline::Aborted));
        }
    }

    /// Kills the ranks that called MPI_Init after another exited without it: they would wait for that rank for ever.
    pub(super) fn end_stranded(&mut self) {
        let Some(gang) = &mut self.gang else { return };
        let Some(native) = gang.native.as_mut().filter(|it| gang.succeeded > 0 || it.hint.is_step()) else {
            return;
        };
        let is_gone = |at: &usize| gang.seats[*at].is_over && native.server().phase(*at) == Phase::Outside;
        let Some(gone) = (0..gang.seats.len()).find(is_gone) else { return };
        for (at, seat) in gang.seats.iter().enumerate().filter(|(_, seat)| !seat.is_over) {
            let Some(entry) = seat.keys.first().and_then(|lead| self.table.get(*lead)) else { continue };
            let (Some(process), None, Phase::Inside) =
                (entry.process, &entry.report, native.server().phase(at))
            else {
                continue;
            };
            if native.aborts_ended.is_empty() {
                let rank = native.server().rank_at(gone);
                self.control
                    .notice(format!("rank {rank} has ended without MPI_Init, which all ranks must call"));
            }
            native.aborts_ended.insert(at);
            let who = Member { world: JOB, rank: native.server().rank_at(at) };
            native.with_seat(who, |server, seat| server.set_aborted(seat, 1));
            let _ = signal_group(process.pid, SIGKILL as u8);
        }
    }

    /// Whether a running rank can finish without the others: it has left MPI_Finalize, or a local rank has done so and
    /// ended.
    pub(crate) fn is_past_finalize(&mut self, key: AttemptKey) -> bool {
        let seat =
            self.gang.as_ref().and_then(|gang| gang.seats.iter().position(|seat| seat.keys.contains(&key)));
        let Some(seat) = seat else { return false };
        self.on_rank_said(JOB, seat);
        self.on_pmix_said();
        let Some((gang, native)) = self.gang.as_ref().and_then(|gang| Some((gang, gang.native.as_ref()?)))
        else {
            return false;
        };
        let has_left = |at: usize| native.server().phase(at) == Phase::Finalized;
        let mut ended = (0..gang.seats.len()).filter(|at| gang.seats[*at].is_over).peekable();
        has_left(seat) || (ended.peek().is_some() && ended.all(has_left))
    }

    /// Ends the ranks that have called MPI_Abort.
    pub(super) fn end_aborted(&mut self) {
        self.end_aborted_spawned();
        let Some(gang) = &mut self.gang else { return };
        let Some(native) = &mut gang.native else { return };
        for (at, seat) in gang.seats.iter().enumerate().filter(|(_, seat)| !seat.is_over) {
            let Some(code) = native.server().aborted(at) else { continue };
            let Some(entry) = seat.keys.first().and_then(|lead| self.table.get(*lead)) else { continue };
            if let Some(process) =
                entry.process.filter(|_| entry.report.is_none() || entry.state == State::Leaving)
                && native.aborts_ended.insert(at)
            {
                self.control.notice(format!("rank {} has called MPI_Abort({code})", entry.launch.rank));
                let _ = signal_group(process.pid, SIGKILL as u8);
            }
        }
    }

    /// The outcome of a rank's process: after MPI_Abort, the code given there; without MPI_Finalize, a
    /// failure, since the other ranks would wait for it forever.
    pub(crate) fn outcome_in_gang(&mut self, key: AttemptKey, outcome: Outcome) -> Outcome {
        let has_native = |gang: &&super::Gang| gang.native.is_some();
        let Some(gang) = self.gang.as_ref().filter(has_native) else { return outcome };
        let Some(seat) = gang.seats.iter().position(|seat| seat.keys.first() == Some(&key)) else {
            return outcome;
        };
        if let Some(verdict) = gang.seats[seat].verdict {
            return verdict;
        }
        // The rank's last messages may still be in the socket.
        self.on_rank_said(JOB, seat);
        self.on_pmix_said();
        let Some(native) = self.gang.as_mut().and_then(|gang| gang.native.as_mut()) else { return outcome };
        let has_failed_early = !outcome.success() && native.server().phase(seat) == Phase::Outside;
        if let Some(why) = native.pmix_error.take_if(|_| has_failed_early) {
            self.control.notice(format!(
                "programs of Open MPI cannot start: {why}; --mpi=exec uses its own launcher"
            ));
        }
        let Some(entry) = self.table.get(key) else { return outcome };
        if native.hint.is_step()
            && native.server().phase(seat) == Phase::Inside
            && !entry.state.is_stopped_by_dc()
        {
            self.control.notice(STEP_FAILS);
        }
        match native.server().aborted(seat) {
            Some(code) => Outcome::of_abort(code),
            None if outcome.success() && native.server().phase(seat) == Phase::Inside => {
                self.control.notice(format!("rank {} has ended without MPI_Finalize", entry.launch.rank));
                Outcome::Exited(1)
            }
            // MPICH reports no abort of a single rank. If the process had no child, its status cannot be a shell's
            // code for a signal.
            None => match (outcome, entry.process) {
                (Outcome::Exited(status), Some(process))
                    if outcome.signal().is_some() && has_had_no_child(process.pid) =>
                {
                    Outcome::of_abort(status.into())
                }
                _ => outcome,
            },
        }
    }
}

/// Whether an unreaped process never waited for a child, judging by its count of children's page faults.
fn has_had_no_child(pid: Pid) -> bool {
    const CHILDREN_FAULTS: usize = 8;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(CHILDREN_FAULTS)) == Some("0")
}
