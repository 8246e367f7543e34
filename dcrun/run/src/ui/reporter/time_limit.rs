//! Tracks the remaining time of a run. A resumable job (`--continue`) is stopped before its Slurm job ends, as
//! [`WindDownPlanner`] advises.

use super::{JobControl, Reporter};
use crate::events::JsonEvent;
use crate::process_env::ProcessEnv;
use crate::script_step::script_run::ScriptRun;
use crate::slurm_job;
use dc_client::replica::ReplicaEndedAttempt;
use dc_job::job::JobPhase;
use dc_job::wind_down::{WindDownAdvice, WindDownPlanner};
use dc_model::cluster::RankProgress;
use dc_model::{Record, StopReason};
use std::thread::JoinHandle;
use std::time::Duration;

const NS_PER_S: u64 = 1_000_000_000;
const TIME_LIMIT_CHECK_INTERVAL_NS: u64 = NS_PER_S / 4;
/// Time into a run at which Slurm is first asked for the remaining time, so that shorter runs never ask.
const FIRST_TIME_LIMIT_CHECK_NS: u64 = NS_PER_S;
/// The maximum age of Slurm's answer about the remaining time for a job to be stopped on it. The time limit may be
/// raised, and a suspension moves it.
const SLURM_ANSWER_AGE_MAX_NS: u64 = 10 * NS_PER_S;

#[derive(Debug, Default)]
pub(super) struct TimeLimitTracker {
    pub due_ns: Option<u64>,
    closing: WindDownPlanner,
    first_launch_ns: Option<u64>,
    slurm_query: Option<JoinHandle<Option<Duration>>>,
    answered_ns: Option<u64>,
    /// When the enclosing Slurm job ends, by the reporter's clock.
    end_ns: Option<u64>,
    has_horizon: bool,
    /// Whether the warning signal before the limit has been sent, or is not needed any more.
    has_warned: bool,
    /// Deadline for the requested checkpoints, and the reason for the stop that follows.
    checkpoint_deadline: Option<(u64, StopReason)>,
}

fn saturating_ns(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Asks dc's scheduler or Slurm how long the enclosing job has left.
fn query_time_left() -> Option<Duration> {
    match ProcessEnv::capture().ok().as_ref().and_then(ScriptRun::find) {
        Some(script) => script.time_left(),
        None => slurm_job::query_time_left(),
    }
}

impl TimeLimitTracker {
    /// With `requeues` (`--requeue`), the limit of a script of dc counts as that of a Slurm job does.
    pub(crate) fn new(requeues: bool) -> Self {
        let is_in_slurm = slurm_job::node_count().is_some() || slurm_job::time_left_from_env().is_some();
        let has_limit = is_in_slurm || requeues && dc_cli::slurm::is_in_dc_job();
        let due_ns = if has_limit { Some(FIRST_TIME_LIMIT_CHECK_NS) } else { None };
        Self { due_ns, ..Self::default() }
    }

    /// Queries Slurm in a thread. If the thread cannot start, the next tick retries.
    fn query_slurm(&mut self) {
        if self.slurm_query.is_none() {
            self.slurm_query =
                std::thread::Builder::new().name("squeue".to_owned()).spawn(query_time_left).ok();
        }
    }

    fn collect_slurm_answer(&mut self, now_ns: u64) {
        if let Some(thread) = self.slurm_query.take_if(|thread| thread.is_finished()) {
            self.answered_ns = Some(now_ns);
            self.end_ns = thread.join().ok().flatten().map(|left| now_ns.saturating_add(saturating_ns(left)));
        }
    }
}

impl Reporter {
    /// Records a rank's progress report.
    pub(crate) fn on_progress(&mut self, said: RankProgress) {
        self.job.on_progress(said.subtask, said.attempt, said.cells);
        let running =
            self.job.running_attempt(said.subtask).filter(|(rank_slot, _)| rank_slot.attempt == said.attempt);
        if let Some(((rank_slot, _), need)) = running.zip(self.job.spec().needs.get(said.subtask.index())) {
            let now_ns = self.now_ns();
            self.time_limit.closing.on_progress_report(
                now_ns,
                rank_slot.rank,
                said.checkpoints,
                (said.cells, need.cells),
            );
        }
    }

    pub(super) fn track_time_limit(&mut self, record: &Record, ended: Option<ReplicaEndedAttempt>) {
        if self.time_limit.first_launch_ns.is_none() && matches!(record, Record::Launched { .. }) {
            self.time_limit.first_launch_ns = Some(self.now_ns());
        }
        match (record, ended) {
            (Record::Ended { .. }, _) => self.cancel_deadlines(),
            _ if !self.run_options.continues => {}
            (Record::Launched { subtask, rank, .. }, _) => {
                let need = self.job.spec().needs.get(subtask.index());
                let cells = need.map_or(0, |need| need.cells / u64::from(need.cores.max(1)));
                let now_ns = self.now_ns();
                self.time_limit.closing.on_launched(now_ns, *rank, self.job.cost().predict_ns(cells));
            }
            (Record::Stopping { reason: StopReason::TimeLimit }, _) => {
                self.is_requeue_due |= self.run_options.requeues && self.is_slurm_job_ending();
            }
            (_, Some(ended)) => self.time_limit.closing.on_ended(ended.placed.rank),
            _ => {}
        }
    }

    /// Cancels all deadlines, once nothing is running.
    pub(crate) fn cancel_deadlines(&mut self) {
        (self.time_limit.due_ns, self.time_limit.has_warned) = (None, true);
    }

    /// The end of the job's own time limit, which in a cluster counts from the first launch.
    fn own_time_limit_end_ns(&self) -> Option<u64> {
        let from_ns = if self.job.should_name_nodes() { self.time_limit.first_launch_ns? } else { 0 };
        Some(from_ns.saturating_add(saturating_ns(self.run_options.time_limit?)))
    }

    /// When ranks are to be warned of the time limit.
    pub(super) fn warning_due_ns(&self) -> Option<u64> {
        let warning =
            self.run_options.warning.filter(|_| !self.time_limit.has_warned && self.stop_reason.is_none())?;
        Some(self.own_time_limit_end_ns()?.saturating_sub(warning.before_ms.saturating_mul(1_000_000)))
    }

    /// Time to the job's own limit, or to the end of the Slurm job if that is earlier.
    pub(super) fn limit_left_ns(&self) -> Option<u64> {
        Some(
            self.own_time_limit_end_ns()
                .into_iter()
                .chain(self.time_limit.end_ns)
                .min()?
                .saturating_sub(self.now_ns()),
        )
    }

    /// Whether a stop for lack of time is due to the Slurm job, and not to the job's own limit.
    pub(super) fn is_slurm_job_ending(&self) -> bool {
        let has_own_time =
            self.own_time_limit_end_ns().is_none_or(|end_ns| self.now_ns() + NS_PER_S < end_ns);
        has_own_time && (self.time_limit.has_horizon || self.time_limit.checkpoint_deadline.is_some())
    }

    /// The time that ranks get to write their last checkpoint before the Slurm job ends. The stop that follows gets the
    /// same time again.
    fn checkpoint_allowance_ns(&self) -> u64 {
        let grace_ns = saturating_ns(self.run_options.grace());
        match self.time_limit.end_ns {
            Some(end_ns) => grace_ns.min(end_ns / 8),
            None => grace_ns,
        }
    }

    fn wind_down_advice(&mut self, now_ns: u64) -> WindDownAdvice {
        let Some(answered_ns) = self.time_limit.answered_ns else {
            self.time_limit.query_slurm();
            return WindDownAdvice::Continue;
        };
        let Some(end_ns) = self.time_limit.end_ns.filter(|_| self.run_options.continues) else {
            self.time_limit.due_ns = None;
            return WindDownAdvice::Continue;
        };
        match self
            .time_limit
            .closing
            .advise_before_deadline(now_ns, end_ns - 2 * self.checkpoint_allowance_ns())
        {
            WindDownAdvice::Stop | WindDownAdvice::SaveAndStop
                if now_ns - answered_ns > SLURM_ANSWER_AGE_MAX_NS =>
            {
                self.time_limit.query_slurm();
                WindDownAdvice::Horizon(end_ns.saturating_sub(now_ns))
            }
            advice => advice,
        }
    }
}

/// Requests a checkpoint of all ranks; the job is stopped when they have written it.
pub(super) fn checkpoint_and_stop(driver: &mut (impl JobControl + ?Sized), reason: StopReason) {
    if driver.reporter().time_limit.checkpoint_deadline.is_some() {
        return;
    }
    driver.refresh_progress();
    driver.request_checkpoints();
    let reporter = driver.reporter();
    let now_ns = reporter.now_ns();
    reporter.time_limit.closing.on_checkpoint_requested();
    reporter.time_limit.checkpoint_deadline =
        Some((now_ns.saturating_add(reporter.checkpoint_allowance_ns()), reason));
    reporter.time_limit.due_ns = Some(now_ns);
}

/// Sends the time limit warning, queries Slurm or stops the job, whichever is due.
pub(crate) fn poll_time_limit(driver: &mut impl JobControl) {
    let reporter = driver.reporter();
    let now_ns = reporter.now_ns();
    if let Some(warning) =
        reporter.run_options.warning.filter(|_| reporter.warning_due_ns().is_some_and(|due| due <= now_ns))
    {
        reporter.time_limit.has_warned = true;
        reporter.report_time_warning(warning);
        reporter.emit_event(|| JsonEvent::Signal { signal: warning.signal });
        driver.warn_ranks(warning);
    }
    let reporter = driver.reporter();
    let Some(due_ns) = reporter.time_limit.due_ns.filter(|due_ns| *due_ns <= now_ns) else { return };
    reporter.time_limit.due_ns = Some(now_ns + TIME_LIMIT_CHECK_INTERVAL_NS);
    reporter.time_limit.collect_slurm_answer(now_ns);
    if now_ns - due_ns > SLURM_ANSWER_AGE_MAX_NS {
        // This process was suspended.
        reporter.time_limit.answered_ns = None;
    }
    driver.refresh_progress();
    let reporter = driver.reporter();
    if let Some((until_ns, reason)) = reporter.time_limit.checkpoint_deadline {
        if now_ns >= until_ns || reporter.time_limit.closing.has_all_checkpoints() {
            reporter.time_limit.due_ns = None;
            driver.stop(reason);
        }
        return;
    }
    if reporter.job.durable().phase != JobPhase::Running {
        return;
    }
    match reporter.wind_down_advice(now_ns) {
        WindDownAdvice::Continue if std::mem::take(&mut reporter.time_limit.has_horizon) => {
            driver.set_launch_horizon(u64::MAX)
        }
        WindDownAdvice::Continue => {}
        WindDownAdvice::Horizon(left_ns) => {
            reporter.time_limit.has_horizon = true;
            driver.set_launch_horizon(left_ns);
        }
        WindDownAdvice::Stop => {
            (reporter.time_limit.checkpoint_deadline, reporter.time_limit.due_ns) =
                (Some((now_ns, StopReason::TimeLimit)), Some(now_ns))
        }
        WindDownAdvice::SaveAndStop => checkpoint_and_stop(driver, StopReason::TimeLimit),
    }
}
