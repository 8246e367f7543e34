//! Decides which launches are accepted: each attempt once; a newer attempt replaces an older one of the same
//! subtask; none while too many reports are unacknowledged; none without a lease.

use super::Starter;
use super::control::Gone;
use super::link::known;
use super::table::{Report, ended};
use dc_model::wire::{Gang, KnownPhase, Launch};
use dc_model::{Attempt, Outcome, SubtaskId};
use nix::libc::SIGKILL;
use std::collections::{HashMap, VecDeque};

/// Launches that may wait for acknowledgements. A client that sends more is disconnected.
const LATE_MAX: usize = 32 << 10;

#[derive(Debug, Default)]
pub(super) struct Admission {
    /// The highest attempt number requested on this node for each subtask.
    fences: HashMap<SubtaskId, Attempt>,
    /// Launches that wait until reports are acknowledged.
    late: VecDeque<Box<Launch>>,
    /// Launches that wait for the end of an older attempt of the same subtask.
    behind: HashMap<SubtaskId, Box<Launch>>,
    /// A gang that waits for acknowledgements or for older attempts.
    late_gang: Option<Box<Gang>>,
}

impl Admission {
    /// Launches that are accepted but not yet started.
    pub fn waiting(&self) -> impl Iterator<Item = &Launch> {
        let gang = self.late_gang.iter().flat_map(|gang| gang.ranks.iter().flatten());
        self.late.iter().chain(self.behind.values()).map(|launch| &**launch).chain(gang)
    }
}

impl Starter {
    /// Handles a new launch; returns it if it is to be started at once.
    pub(super) fn admit(&mut self, launch: Box<Launch>) -> Result<Option<Box<Launch>>, Gone> {
        let is_full = self.control.is_full();
        if is_full && self.admission.late.len() >= LATE_MAX {
            return Err(self.refuse("too many launches while reports are unacknowledged"));
        }
        if !self.pass_fence(&launch) {
            return Ok(None);
        }
        // Launches keep their order.
        if is_full || !self.admission.late.is_empty() {
            self.admission.late.push_back(launch);
            return Ok(None);
        }
        Ok(self.take_place(launch))
    }

    /// Records the attempt number; returns whether it is new and the lease is valid.
    fn pass_fence(&mut self, launch: &Launch) -> bool {
        let Launch { subtask, attempt, .. } = *launch;
        let fence = self.admission.fences.entry(subtask).or_insert(Attempt(0));
        if attempt <= *fence {
            self.control.repeat_end(subtask, attempt);
            return false;
        }
        *fence = attempt;
        if !self.use_lease() {
            self.end_unlaunched(launch, SIGKILL as u8);
            return false;
        }
        true
    }

    /// Kills an older attempt of the same subtask first; returns the launch if there is none.
    fn take_place(&mut self, launch: Box<Launch>) -> Option<Box<Launch>> {
        let Some(older) = self.table.key_of(launch.subtask) else { return Some(launch) };
        let replaced = self.admission.behind.insert(launch.subtask, launch);
        if let Some(replaced) = replaced {
            self.end_unlaunched(&replaced, SIGKILL as u8);
        }
        self.stop_by(older, SIGKILL as u8);
        None
    }

    /// Handles a new gang; returns it if it is to be started at once.
    pub(super) fn admit_gang(&mut self, gang: Box<Gang>) -> Result<Option<Box<Gang>>, Gone> {
        if self.job.is_none() {
            return Err(self.refuse("a gang was to be launched before the job was known"));
        }
        // A gang is launched completely or not at all.
        let (news, known): (Vec<_>, Vec<_>) =
            gang.ranks.iter().flatten().partition(|launch| self.pass_fence(launch));
        if !known.is_empty() {
            news.into_iter().for_each(|launch| self.end_unlaunched(launch, SIGKILL as u8));
            return Ok(None);
        }
        let busy: Vec<_> =
            gang.ranks.iter().flatten().filter_map(|launch| self.table.key_of(launch.subtask)).collect();
        let is_late = self.control.is_full() || !busy.is_empty();
        if !is_late {
            return Ok(Some(gang));
        }
        let replaced = self.admission.late_gang.replace(gang);
        for launch in replaced.iter().flat_map(|gang| gang.ranks.iter().flatten()) {
            self.end_unlaunched(launch, SIGKILL as u8);
        }
        for key in busy {
            self.stop_by(key, SIGKILL as u8);
        }
        Ok(None)
    }

    /// Queues the launch that waited for an older attempt of this subtask to end.
    pub(super) fn on_subtask_free(&mut self, subtask: SubtaskId) {
        if let Some(launch) = self.admission.behind.remove(&subtask) {
            self.admission.late.push_back(launch);
        }
    }

    /// Pops the next deferred launch, unless too many reports are unacknowledged.
    pub(super) fn next_late(&mut self) -> Option<Box<Launch>> {
        while !self.control.is_full() {
            let launch = self.admission.late.pop_front()?;
            if let Some(launch) = self.take_place(launch) {
                return Some(launch);
            }
        }
        None
    }

    /// Takes the deferred gang, if it can start.
    pub(super) fn next_late_gang(&mut self) -> Option<Box<Gang>> {
        let gang = self.admission.late_gang.as_ref()?;
        let is_busy = gang.ranks.iter().flatten().any(|launch| self.table.key_of(launch.subtask).is_some());
        if is_busy || self.control.is_full() {
            return None;
        }
        self.admission.late_gang.take()
    }

    /// Stops an attempt that is not launched yet; returns whether there was one.
    pub(super) fn stop_late(&mut self, subtask: SubtaskId, attempt: Attempt, signal: u8) -> bool {
        let is_it = |launch: &Launch| (launch.subtask, launch.attempt) == (subtask, attempt);
        if let Some(at) = self.admission.late.iter().position(|launch| is_it(launch)) {
            if let Some(launch) = self.admission.late.remove(at) {
                self.end_unlaunched(&launch, signal);
            }
            return true;
        }
        if self.admission.behind.get(&subtask).is_some_and(|launch| is_it(launch)) {
            if let Some(launch) = self.admission.behind.remove(&subtask) {
                self.end_unlaunched(&launch, signal);
            }
            return true;
        }
        let in_gang =
            self.admission.late_gang.as_ref().is_some_and(|gang| gang.ranks.iter().flatten().any(is_it));
        if in_gang {
            let gang = self.admission.late_gang.take();
            for launch in gang.iter().flat_map(|gang| gang.ranks.iter().flatten()) {
                self.end_unlaunched(launch, signal);
            }
        }
        in_gang
    }

    /// Drops all waiting launches, and reports them as ended.
    pub(super) fn end_late(&mut self) {
        let late = std::mem::take(&mut self.admission.late);
        let behind: std::collections::BTreeMap<_, _> =
            std::mem::take(&mut self.admission.behind).into_iter().collect();
        let gang = self.admission.late_gang.take();
        for launch in late.iter().chain(behind.values()) {
            self.end_unlaunched(launch, SIGKILL as u8);
        }
        for launch in gang.iter().flat_map(|gang| gang.ranks.iter().flatten()) {
            self.end_unlaunched(launch, SIGKILL as u8);
        }
    }

    fn end_unlaunched(&mut self, launch: &Launch, signal: u8) {
        let report = Report { stopped: true, ..Report::bare(Outcome::Signalled(signal)) };
        self.control.tell_end(&ended(launch, &report), known(launch, KnownPhase::Ended, None));
    }
}
