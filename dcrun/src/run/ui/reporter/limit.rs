//! Tracks the remaining time of a run. A resumable job (`--continue`) is stopped before its Slurm job ends, as
//! [`Closing`] advises.

use super::{Driver, Front};
use crate::run::slurm;
use crate::run::ui::events::Event;
use dc_client::replica::Ended;
use dc_model::cluster::RankProgress;
use dc_model::{Record, StopReason};
use dcsched_core::closing::{Advice, Closing};
use dcsched_core::job::JobPhase;
use std::thread::JoinHandle;
use std::time::Duration;

const S: u64 = 1_000_000_000;
const TICK_NS: u64 = S / 4;
/// Runs shorter than this never query Slurm.
const FIRST_TICK_NS: u64 = S;
/// Slurm's answer must be this recent to stop a job: the limit may be raised, and a suspension moves it.
const FRESH_NS: u64 = 10 * S;

#[derive(Debug, Default)]
pub(super) struct Limit {
    pub due_ns: Option<u64>,
    closing: Closing,
    first_launch_ns: Option<u64>,
    asking: Option<JoinHandle<Option<Duration>>>,
    answered_ns: Option<u64>,
    /// The end of the Slurm job.
    end_ns: Option<u64>,
    has_horizon: bool,
    /// Whether the warning signal before the limit has been sent, or is not needed any more.
    has_warned: bool,
    /// Deadline for the requested checkpoints, and the reason for the stop that follows.
    saving: Option<(u64, StopReason)>,
}

fn ns(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl Limit {
    pub fn new() -> Self {
        let is_in_slurm = slurm::nodes().is_some() || slurm::left_by_environment().is_some();
        Self { due_ns: is_in_slurm.then_some(FIRST_TICK_NS), ..Self::default() }
    }

    /// Queries Slurm in a thread. If the thread cannot start, the next tick retries.
    fn ask(&mut self) {
        if self.asking.is_none() {
            self.asking = std::thread::Builder::new().name("squeue".to_owned()).spawn(slurm::ask_left).ok();
        }
    }

    fn take_answer(&mut self, now_ns: u64) {
        if let Some(thread) = self.asking.take_if(|thread| thread.is_finished()) {
            self.answered_ns = Some(now_ns);
            self.end_ns = thread.join().ok().flatten().map(|left| now_ns.saturating_add(ns(left)));
        }
    }
}

impl Front {
    /// Records a rank's progress report.
    pub fn on_progress(&mut self, said: RankProgress) {
        self.job.on_progress(said.subtask, said.attempt, said.cells);
        let running = self.job.running(said.subtask).filter(|(lane, _)| lane.attempt == said.attempt);
        if let Some(((lane, _), need)) = running.zip(self.job.spec().needs.get(said.subtask.index())) {
            let now_ns = self.now_ns();
            self.limit.closing.on_report(now_ns, lane.rank, said.checkpoints, (said.cells, need.cells));
        }
    }

    pub(super) fn note_for_limit(&mut self, record: &Record, ended: Option<Ended>) {
        if self.limit.first_launch_ns.is_none() && matches!(record, Record::Launched { .. }) {
            self.limit.first_launch_ns = Some(self.now_ns());
        }
        match (record, ended) {
            (Record::Ended { .. }, _) => self.stop_limit(),
            _ if !self.view.continues => {}
            (Record::Launched { subtask, rank, .. }, _) => {
                let need = self.job.spec().needs.get(subtask.index());
                let cells = need.map_or(0, |need| need.cells / u64::from(need.cores.max(1)));
                let now_ns = self.now_ns();
                self.limit.closing.on_launched(now_ns, *rank, self.job.cost().predict_ns(cells));
            }
            (Record::Stopping { reason: StopReason::TimeLimit }, _) => {
                self.is_requeue_due |= self.view.requeues && self.is_closing();
            }
            (_, Some(ended)) => self.limit.closing.on_ended(ended.lane.rank),
            _ => {}
        }
    }

    /// Cancels all deadlines, once nothing is running.
    pub fn stop_limit(&mut self) {
        (self.limit.due_ns, self.limit.has_warned) = (None, true);
    }

    /// The end of the job's own time limit, which in a cluster counts from the first launch.
    fn own_end_ns(&self) -> Option<u64> {
        let from_ns = if self.job.names_nodes() { self.limit.first_launch_ns? } else { 0 };
        Some(from_ns.saturating_add(ns(self.view.time_limit?)))
    }

    /// When ranks are to be warned of the time limit.
    pub(super) fn warning_due_ns(&self) -> Option<u64> {
        let warning = self.view.warning.filter(|_| !self.limit.has_warned && self.stop_reason.is_none())?;
        Some(self.own_end_ns()?.saturating_sub(warning.before_ms.saturating_mul(1_000_000)))
    }

    /// Time to the job's own limit, or to the end of the Slurm job if that is earlier.
    pub(super) fn limit_left_ns(&self) -> Option<u64> {
        Some(self.own_end_ns().into_iter().chain(self.limit.end_ns).min()?.saturating_sub(self.now_ns()))
    }

    /// Whether a stop for lack of time is due to the Slurm job, and not to the job's own limit.
    pub(super) fn is_closing(&self) -> bool {
        let has_own_time = self.own_end_ns().is_none_or(|end_ns| self.now_ns() + S < end_ns);
        has_own_time && (self.limit.has_horizon || self.limit.saving.is_some())
    }

    /// The time allowed for the last checkpoint, and again for the stop after it.
    fn saving_ns(&self) -> u64 {
        ns(self.view.grace()).min(self.limit.end_ns.map_or(u64::MAX, |end_ns| end_ns / 8))
    }

    fn advice(&mut self, now_ns: u64) -> Advice {
        let Some(answered_ns) = self.limit.answered_ns else {
            self.limit.ask();
            return Advice::GoOn;
        };
        let Some(end_ns) = self.limit.end_ns.filter(|_| self.view.continues) else {
            self.limit.due_ns = None;
            return Advice::GoOn;
        };
        match self.limit.closing.advise(now_ns, end_ns - 2 * self.saving_ns()) {
            Advice::Stop | Advice::SaveAndStop if now_ns - answered_ns > FRESH_NS => {
                self.limit.ask();
                Advice::Horizon(end_ns.saturating_sub(now_ns))
            }
            advice => advice,
        }
    }
}

/// Requests a checkpoint of all ranks; the job is stopped when they have written it.
pub(super) fn save_and_stop(driver: &mut (impl Driver + ?Sized), reason: StopReason) {
    if driver.front().limit.saving.is_some() {
        return;
    }
    driver.look();
    driver.request_checkpoints();
    let front = driver.front();
    let now_ns = front.now_ns();
    front.limit.closing.on_requested();
    front.limit.saving = Some((now_ns.saturating_add(front.saving_ns()), reason));
    front.limit.due_ns = Some(now_ns);
}

/// Sends the time limit warning, queries Slurm or stops the job, whichever is due.
pub fn mind_limit(driver: &mut impl Driver) {
    let front = driver.front();
    let now_ns = front.now_ns();
    if let Some(warning) =
        front.view.warning.filter(|_| front.warning_due_ns().is_some_and(|due| due <= now_ns))
    {
        front.limit.has_warned = true;
        front.tell_warning(warning);
        front.event(|| Event::Signal { signal: warning.signal });
        driver.warn_ranks(warning);
    }
    let front = driver.front();
    let Some(due_ns) = front.limit.due_ns.filter(|due_ns| *due_ns <= now_ns) else { return };
    front.limit.due_ns = Some(now_ns + TICK_NS);
    front.limit.take_answer(now_ns);
    if now_ns - due_ns > FRESH_NS {
        // This process was suspended.
        front.limit.answered_ns = None;
    }
    driver.look();
    let front = driver.front();
    if let Some((until_ns, reason)) = front.limit.saving {
        if now_ns >= until_ns || front.limit.closing.has_saved() {
            front.limit.due_ns = None;
            driver.stop(reason);
        }
        return;
    }
    if front.job.durable().phase != JobPhase::Running {
        return;
    }
    match front.advice(now_ns) {
        Advice::GoOn if std::mem::take(&mut front.limit.has_horizon) => driver.set_horizon(u64::MAX),
        Advice::GoOn => {}
        Advice::Horizon(left_ns) => {
            front.limit.has_horizon = true;
            driver.set_horizon(left_ns);
        }
        Advice::Stop => {
            (front.limit.saving, front.limit.due_ns) = (Some((now_ns, StopReason::TimeLimit)), Some(now_ns))
        }
        Advice::SaveAndStop => save_and_stop(driver, StopReason::TimeLimit),
    }
}
