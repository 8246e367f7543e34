//! Decides which launches are accepted: each attempt once; a newer attempt replaces an older one of the same
//! subtask; none while too many reports are unacknowledged; none without a lease.

use super::table::{AttemptEndReport, end_message};
use crate::Starter;
use crate::control::connection::attempt_summary;
use crate::control::socket::ClientGone;
use dc_model::wire::{AttemptLaunch, GangLaunch, StarterAttemptPhase};
use dc_model::{Attempt, Outcome, SubtaskId};
use nix::libc::SIGKILL;
use std::collections::{HashMap, VecDeque};

/// Maximum number of launches that may be deferred until the starter's reports are acknowledged. A client that sends
/// more is disconnected.
const DEFERRED_LAUNCHES_MAX: usize = 32 << 10;

#[derive(Debug, Default)]
pub(crate) struct LaunchAdmission {
    /// The highest attempt number requested on this node for each subtask.
    highest_attempts: HashMap<SubtaskId, Attempt>,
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
}

impl Starter {
    /// Accepts, defers or rejects a request to launch an attempt; returns the launch if it is to be started at once.
    pub(crate) fn admit_launch(
        &mut self,
        launch: Box<AttemptLaunch>,
    ) -> Result<Option<Box<AttemptLaunch>>, ClientGone> {
        let is_full = self.control.is_full();
        if is_full && self.admission.deferred.len() >= DEFERRED_LAUNCHES_MAX {
            return Err(self.reject_client("too many launches while reports are unacknowledged"));
        }
        if !self.accept_attempt(&launch) {
            return Ok(None);
        }
        // Launches keep their order.
        if is_full || !self.admission.deferred.is_empty() {
            self.admission.deferred.push_back(launch);
            return Ok(None);
        }
        Ok(self.supersede_older_attempt(launch))
    }

    /// Records a launch's attempt number; returns whether the attempt is new and the starter's lease is valid.
    fn accept_attempt(&mut self, launch: &AttemptLaunch) -> bool {
        let AttemptLaunch { subtask, attempt, .. } = *launch;
        let fence = self.admission.highest_attempts.entry(subtask).or_insert(Attempt(0));
        if attempt <= *fence {
            self.control.resend_end_report(subtask, attempt);
            return false;
        }
        *fence = attempt;
        if !self.use_lease_for_launch() {
            self.report_unlaunched(launch, SIGKILL as u8);
            return false;
        }
        true
    }

    /// Returns the launch if its subtask has no older live attempt. Otherwise kills that attempt, and keeps the launch
    /// until it has ended.
    fn supersede_older_attempt(&mut self, launch: Box<AttemptLaunch>) -> Option<Box<AttemptLaunch>> {
        let Some(older) = self.table.find_by_subtask(launch.subtask) else { return Some(launch) };
        let replaced = self.admission.blocked_by_older.insert(launch.subtask, launch);
        if let Some(replaced) = replaced {
            self.report_unlaunched(&replaced, SIGKILL as u8);
        }
        self.stop_with_signal(older, SIGKILL as u8);
        None
    }

    /// Accepts, defers or rejects a request to launch a gang; returns the gang if it is to be started at once.
    pub(crate) fn admit_gang(
        &mut self,
        gang: Box<GangLaunch>,
    ) -> Result<Option<Box<GangLaunch>>, ClientGone> {
        if self.job.is_none() {
            return Err(self.reject_client("a gang was to be launched before the job was known"));
        }
        // A gang is launched completely or not at all.
        let (accepted, known): (Vec<_>, Vec<_>) =
            gang.ranks.iter().flatten().partition(|launch| self.accept_attempt(launch));
        if !known.is_empty() {
            accepted.into_iter().for_each(|launch| self.report_unlaunched(launch, SIGKILL as u8));
            return Ok(None);
        }
        let busy: Vec<_> = gang
            .ranks
            .iter()
            .flatten()
            .filter_map(|launch| self.table.find_by_subtask(launch.subtask))
            .collect();
        let is_late = self.control.is_full() || !busy.is_empty();
        if !is_late {
            return Ok(Some(gang));
        }
        let replaced = self.admission.deferred_gang.replace(gang);
        for launch in replaced.iter().flat_map(|gang| gang.ranks.iter().flatten()) {
            self.report_unlaunched(launch, SIGKILL as u8);
        }
        for key in busy {
            self.stop_with_signal(key, SIGKILL as u8);
        }
        Ok(None)
    }

    /// Queues the launch that waited for an older attempt of this subtask to end.
    pub(crate) fn on_subtask_free(&mut self, subtask: SubtaskId) {
        if let Some(launch) = self.admission.blocked_by_older.remove(&subtask) {
            self.admission.deferred.push_back(launch);
        }
    }

    /// Pops the next deferred launch, unless too many reports are unacknowledged.
    pub(crate) fn next_deferred_launch(&mut self) -> Option<Box<AttemptLaunch>> {
        while !self.control.is_full() {
            let launch = self.admission.deferred.pop_front()?;
            if let Some(launch) = self.supersede_older_attempt(launch) {
                return Some(launch);
            }
        }
        None
    }

    /// Takes the deferred gang, if it can start.
    pub(crate) fn next_deferred_gang(&mut self) -> Option<Box<GangLaunch>> {
        let gang = self.admission.deferred_gang.as_ref()?;
        let is_busy =
            gang.ranks.iter().flatten().any(|launch| self.table.find_by_subtask(launch.subtask).is_some());
        if is_busy || self.control.is_full() {
            return None;
        }
        self.admission.deferred_gang.take()
    }

    /// Stops an attempt that is not launched yet; returns whether there was one.
    pub(crate) fn cancel_deferred_launch(
        &mut self,
        subtask: SubtaskId,
        attempt: Attempt,
        signal: u8,
    ) -> bool {
        let is_it = |launch: &AttemptLaunch| (launch.subtask, launch.attempt) == (subtask, attempt);
        if let Some(at) = self.admission.deferred.iter().position(|launch| is_it(launch)) {
            if let Some(launch) = self.admission.deferred.remove(at) {
                self.report_unlaunched(&launch, signal);
            }
            return true;
        }
        if self.admission.blocked_by_older.get(&subtask).is_some_and(|launch| is_it(launch)) {
            if let Some(launch) = self.admission.blocked_by_older.remove(&subtask) {
                self.report_unlaunched(&launch, signal);
            }
            return true;
        }
        let in_gang =
            self.admission.deferred_gang.as_ref().is_some_and(|gang| gang.ranks.iter().flatten().any(is_it));
        if in_gang {
            let gang = self.admission.deferred_gang.take();
            for launch in gang.iter().flat_map(|gang| gang.ranks.iter().flatten()) {
                self.report_unlaunched(launch, signal);
            }
        }
        in_gang
    }

    /// Drops all waiting launches, and reports them as ended.
    pub(crate) fn cancel_all_deferred(&mut self) {
        let late = std::mem::take(&mut self.admission.deferred);
        let behind: std::collections::BTreeMap<_, _> =
            std::mem::take(&mut self.admission.blocked_by_older).into_iter().collect();
        let gang = self.admission.deferred_gang.take();
        for launch in late.iter().chain(behind.values()) {
            self.report_unlaunched(launch, SIGKILL as u8);
        }
        for launch in gang.iter().flat_map(|gang| gang.ranks.iter().flatten()) {
            self.report_unlaunched(launch, SIGKILL as u8);
        }
    }

    fn report_unlaunched(&mut self, launch: &AttemptLaunch, signal: u8) {
        let report =
            AttemptEndReport { stopped: true, ..AttemptEndReport::from_outcome(Outcome::Signalled(signal)) };
        self.control.send_end_report(
            &end_message(launch, &report),
            attempt_summary(launch, StarterAttemptPhase::Ended, None),
        );
    }
}
