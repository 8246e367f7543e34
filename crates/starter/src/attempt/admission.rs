//! Decides which launches are accepted: each attempt once; a newer attempt replaces an older one of the same
//! subtask; none while too many reports are unacknowledged; none without a lease; none whose Stop came first.

use crate::control::connection::ClientRefused;
use crate::control::socket::ControlSocket;
use crate::job::StarterJob;
use crate::table::{AttemptEndReport, AttemptEntry, AttemptKey, AttemptTable, attempt_summary, end_message};
use dc_model::wire::{AttemptLaunch, GangLaunch, StarterAttemptPhase, StarterState};
use dc_model::{Attempt, SubtaskId};
use nix::libc::SIGKILL;
use std::collections::{BTreeMap, HashMap, VecDeque};

/// Maximum number of launches that may be deferred until the starter's reports are acknowledged. A client that sends
/// more is disconnected.
const DEFERRED_LAUNCHES_MAX: usize = 32 << 10;

/// What the event loop has to do about a launch.
#[derive(Debug)]
pub(crate) enum Admission {
    /// The launch is rejected or deferred.
    Nothing,
    Start(Box<AttemptLaunch>),
    StartGang(Box<GangLaunch>),
    /// Kill these older attempts, for whose end the launch waits.
    KillOlder(Vec<AttemptKey>),
}

#[derive(Debug, Default)]
pub(crate) struct LaunchAdmission {
    /// The highest attempt number requested on this node for each subtask.
    highest_attempts: HashMap<SubtaskId, Attempt>,
    /// For each subtask, the attempt whose Stop has overtaken its launch, with the signal.
    early_stops: HashMap<SubtaskId, (Attempt, u8)>,
    /// Launches that wait until reports are acknowledged.
    deferred: VecDeque<Box<AttemptLaunch>>,
    /// Launches that wait for the end of an older attempt of the same subtask.
    blocked_by_older: HashMap<SubtaskId, Box<AttemptLaunch>>,
    /// A gang that waits for acknowledgements or for older attempts.
    deferred_gang: Option<Box<GangLaunch>>,
}

impl LaunchAdmission {
    /// Launches that are accepted but not yet started.
    pub fn pending_launches(&self) -> impl Iterator<Item = &AttemptLaunch> {
        let gang = self.deferred_gang.iter().flat_map(|gang| gang.ranks.iter().flatten());
        self.deferred.iter().chain(self.blocked_by_older.values()).map(|launch| &**launch).chain(gang)
    }

    /// Accepts, defers or rejects a request to launch an attempt. `has_lease` is asked only about a new attempt.
    pub fn admit_launch(
        &mut self,
        launch: Box<AttemptLaunch>,
        mut has_lease: impl FnMut() -> bool,
        table: &AttemptTable,
        control: &mut ControlSocket,
    ) -> Result<Admission, ClientRefused> {
        let is_full = control.is_full();
        if is_full && self.deferred.len() >= DEFERRED_LAUNCHES_MAX {
            return Err(ClientRefused::new("too many launches while reports are unacknowledged"));
        }
        if !self.accept_attempt(&launch, &mut has_lease, control) {
            return Ok(Admission::Nothing);
        }
        // Launches keep their order.
        if is_full || !self.deferred.is_empty() {
            self.deferred.push_back(launch);
            return Ok(Admission::Nothing);
        }
        Ok(self.supersede_older_attempt(launch, table, control))
    }

    /// Records a launch's attempt number; returns whether the attempt is new and wanted, and the starter's lease is valid.
    fn accept_attempt(
        &mut self,
        launch: &AttemptLaunch,
        has_lease: &mut impl FnMut() -> bool,
        control: &mut ControlSocket,
    ) -> bool {
        let AttemptLaunch { subtask, attempt, .. } = *launch;
        let highest = self.highest_attempts.entry(subtask).or_insert(Attempt(0));
        if attempt <= *highest {
            control.resend_end_report(subtask, attempt);
            return false;
        }
        *highest = attempt;
        if let Some(&(stopped, signal)) = self.early_stops.get(&subtask)
            && stopped == attempt
        {
            self.early_stops.remove(&subtask);
            report_unlaunched(launch, signal, control);
            return false;
        }
        if !has_lease() {
            report_unlaunched(launch, SIGKILL as u8, control);
            return false;
        }
        true
    }

    /// Starts the launch if its subtask has no older live attempt. Otherwise keeps the launch until that has ended.
    fn supersede_older_attempt(
        &mut self,
        launch: Box<AttemptLaunch>,
        table: &AttemptTable,
        control: &mut ControlSocket,
    ) -> Admission {
        let Some(older) = table.find_by_subtask(launch.subtask) else { return Admission::Start(launch) };
        if let Some(replaced) = self.blocked_by_older.insert(launch.subtask, launch) {
            report_unlaunched(&replaced, SIGKILL as u8, control);
        }
        Admission::KillOlder(vec![older])
    }

    /// Accepts, defers or rejects a request to launch a gang.
    pub fn admit_gang(
        &mut self,
        gang: Box<GangLaunch>,
        mut has_lease: impl FnMut() -> bool,
        table: &AttemptTable,
        control: &mut ControlSocket,
    ) -> Admission {
        // A gang is launched completely or not at all.
        let (accepted, rejected): (Vec<_>, Vec<_>) =
            launches_of(&gang).partition(|launch| self.accept_attempt(launch, &mut has_lease, control));
        if !rejected.is_empty() {
            for launch in accepted {
                report_unlaunched(launch, SIGKILL as u8, control);
            }
            return Admission::Nothing;
        }
        let older: Vec<_> =
            launches_of(&gang).filter_map(|launch| table.find_by_subtask(launch.subtask)).collect();
        if !control.is_full() && older.is_empty() {
            return Admission::StartGang(gang);
        }
        self.cancel_gang(SIGKILL as u8, control);
        self.deferred_gang = Some(gang);
        Admission::KillOlder(older)
    }

    /// Queues the launch that waited for an older attempt of this subtask to end.
    pub fn on_subtask_free(&mut self, subtask: SubtaskId) {
        if let Some(launch) = self.blocked_by_older.remove(&subtask) {
            self.deferred.push_back(launch);
        }
    }

    /// Pops the next deferred launch, unless too many reports are unacknowledged.
    pub fn next_deferred_launch(
        &mut self,
        table: &AttemptTable,
        control: &mut ControlSocket,
    ) -> Option<Admission> {
        if control.is_full() {
            return None;
        }
        let launch = self.deferred.pop_front()?;
        Some(self.supersede_older_attempt(launch, table, control))
    }

    /// Takes the deferred gang, if it can start.
    pub fn next_deferred_gang(
        &mut self,
        table: &AttemptTable,
        control: &ControlSocket,
    ) -> Option<Box<GangLaunch>> {
        let gang = self.deferred_gang.as_ref()?;
        let is_busy = launches_of(gang).any(|launch| table.find_by_subtask(launch.subtask).is_some());
        if is_busy || control.is_full() {
            return None;
        }
        self.deferred_gang.take()
    }

    /// Stops an attempt that is not launched yet, or whose launch is still to come; returns whether there was one.
    pub fn cancel(
        &mut self,
        subtask: SubtaskId,
        attempt: Attempt,
        signal: u8,
        control: &mut ControlSocket,
    ) -> bool {
        if self.highest_attempts.get(&subtask) < Some(&attempt) {
            self.early_stops.insert(subtask, (attempt, signal));
            return true;
        }
        let is_meant = |launch: &AttemptLaunch| launch.subtask == subtask && launch.attempt == attempt;
        if let Some(at) = self.deferred.iter().position(|launch| is_meant(launch)) {
            report_unlaunched(&self.deferred[at], signal, control);
            self.deferred.remove(at);
            return true;
        }
        if let Some(launch) = self.blocked_by_older.get(&subtask)
            && is_meant(launch)
        {
            report_unlaunched(launch, signal, control);
            self.blocked_by_older.remove(&subtask);
            return true;
        }
        if let Some(gang) = &self.deferred_gang
            && launches_of(gang).any(is_meant)
        {
            self.cancel_gang(signal, control);
            return true;
        }
        false
    }

    /// Drops all waiting launches, and reports them as ended.
    pub fn cancel_all(&mut self, control: &mut ControlSocket) {
        let deferred = std::mem::take(&mut self.deferred);
        let blocked: BTreeMap<_, _> = std::mem::take(&mut self.blocked_by_older).into_iter().collect();
        for launch in deferred.iter().chain(blocked.values()) {
            report_unlaunched(launch, SIGKILL as u8, control);
        }
        self.cancel_gang(SIGKILL as u8, control);
    }

    fn cancel_gang(&mut self, signal: u8, control: &mut ControlSocket) {
        let Some(gang) = self.deferred_gang.take() else { return };
        for launch in launches_of(&gang) {
            report_unlaunched(launch, signal, control);
        }
    }
}

fn launches_of(gang: &GangLaunch) -> impl Iterator<Item = &AttemptLaunch> {
    gang.ranks.iter().flatten()
}

fn report_unlaunched(launch: &AttemptLaunch, signal: u8, control: &mut ControlSocket) {
    let message = end_message(launch, &AttemptEndReport::stopped_by(signal));
    control.send_end_report(&message, attempt_summary(launch, StarterAttemptPhase::Ended, None));
}

/// The state that is sent to a new client. `waiting` are the launches that are accepted but not in the table yet.
pub fn describe_starter<'a>(
    job: Option<&StarterJob>,
    table: &AttemptTable,
    waiting: impl Iterator<Item = &'a AttemptLaunch>,
    starter_incarnation: u64,
    is_lease_expired: bool,
) -> StarterState {
    let mut attempts: Vec<_> = table.values().map(AttemptEntry::summary).collect();
    for launch in waiting {
        attempts.push(attempt_summary(launch, StarterAttemptPhase::Waiting, None));
    }
    StarterState {
        starter_incarnation,
        pid: std::process::id(),
        job: job.map(|job| job.uuid),
        is_lease_expired,
        attempts,
        acked_seq: 0,
        next_seq: 1,
        is_script: matches!(job, Some(job) if job.is_script()),
        is_step: matches!(job, Some(job) if job.hello.options.mpi.is_step()),
    }
}
