//! Simulated kernels that write checkpoints, and the time that their stops cost.

use super::{SimSite, SiteAttempt, SiteObservation};
use dc_model::cluster::RankProgress;
use dc_model::wire::FromStarter;
use dc_model::{Attempt, JobUuid, Outcome, SubtaskId, Tick};
use dcsched_core::cluster::ClusterEvent;
use std::collections::{BTreeMap, BTreeSet};

/// How a simulated kernel checkpoints; by default not at all.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SimCheckpointing {
    /// The interval of periodic checkpoints, whose time is part of the run time.
    pub every_ns: Option<u64>,
    /// The time to write a requested checkpoint; `None` if the kernel ignores requests.
    pub on_request_ns: Option<u64>,
    pub restore_ns: u64,
    /// The scheduler is not informed of the checkpoints.
    pub is_hidden: bool,
    /// Only SIGKILL ends the kernel.
    pub needs_sigkill: bool,
}

/// The progress of a simulated attempt, in ns of computing.
#[derive(Clone, Copy, Debug)]
pub(super) struct SimAttemptProgress {
    /// When the attempt started computing, plus the time spent on requested checkpoints.
    from: Tick,
    left_ns: u64,
    /// The work saved in the attempt's newest checkpoint.
    saved_ns: u64,
    checkpoints: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum SimKernelEvent {
    Started,
    Periodic,
    /// The answer to a checkpoint request, and whether a checkpoint was written.
    Answer(bool),
}

type SiteAttemptKey = (JobUuid, SubtaskId, Attempt);

#[derive(Default, Debug)]
pub struct SimKernels {
    saving: BTreeMap<JobUuid, SimCheckpointing>,
    /// Work that earlier attempts have saved.
    saved_work_ns: BTreeMap<(JobUuid, SubtaskId), u64>,
    next: BTreeSet<(Tick, SiteAttemptKey, SimKernelEvent)>,
    /// For each job, the run time of its attempts that did not advance it.
    pub lost_ns: BTreeMap<JobUuid, u64>,
}

impl SimKernels {
    pub(super) fn add(&mut self, job: JobUuid, saving: SimCheckpointing) {
        if saving != SimCheckpointing::default() {
            self.saving.insert(job, saving);
        }
    }

    pub(super) fn ignores_signal(&self, job: JobUuid, signal: u8) -> bool {
        i32::from(signal) != nix::libc::SIGKILL
            && matches!(self.saving.get(&job), Some(saving) if saving.needs_sigkill)
    }

    pub(super) fn due(&self) -> Option<Tick> {
        self.next.first().map(|(at, ..)| *at)
    }

    /// Starts an attempt, and returns the time it takes if nothing interrupts it.
    pub(super) fn launch(
        &mut self,
        now: Tick,
        which: SiteAttemptKey,
        takes_ns: u64,
    ) -> (u64, SimAttemptProgress) {
        let saving = self.saving.get(&which.0);
        let saved_work_ns = self.saved_work_ns.get(&(which.0, which.1));
        let restore_ns = match saving {
            Some(saving) if saved_work_ns.is_some() => saving.restore_ns,
            _ => 0,
        };
        let from = now + restore_ns;
        let left_ns = takes_ns.saturating_sub(saved_work_ns.copied().unwrap_or(0));
        self.next.extend(saving.map(|_| (from, which, SimKernelEvent::Started)));
        (
            restore_ns.saturating_add(left_ns),
            SimAttemptProgress { from, left_ns, saved_ns: 0, checkpoints: 0 },
        )
    }

    pub(super) fn on_ended(&mut self, now: Tick, of: (JobUuid, SubtaskId), running: &SiteAttempt) {
        let SimAttemptProgress { left_ns, saved_ns, .. } = running.progress;
        let is_stopped = matches!(running.outcome, Outcome::Signalled(_));
        if is_stopped && saved_ns > 0 {
            *self.saved_work_ns.entry(of).or_default() += saved_ns;
        }
        let lost_ns = (now - running.started_at).saturating_sub(if is_stopped { saved_ns } else { left_ns });
        if lost_ns > 0 {
            *self.lost_ns.entry(of.0).or_default() += lost_ns;
        }
    }
}

impl SimSite {
    /// Handles a checkpoint request. A kernel that answers computes nothing while it writes.
    pub(super) fn on_checkpoint_request(&mut self, job: JobUuid, subtask: SubtaskId) {
        let Some((end, mut running)) = self.take_running(job, subtask) else { return };
        let computes = running.progress.from <= self.now;
        let on_request_ns =
            self.kernels.saving.get(&job).and_then(|it| it.on_request_ns).filter(|_| computes);
        let ns = on_request_ns.unwrap_or(0);
        running.progress.from += ns;
        self.kernels.next.insert((
            self.now + ns,
            (job, subtask, running.attempt),
            SimKernelEvent::Answer(on_request_ns.is_some()),
        ));
        self.running.insert((end.saturating_add(ns), job, subtask), running);
        self.observations.extend(
            self.core
                .tables()
                .job_by_uuid(job)
                .filter(|_| on_request_ns.is_some())
                .map(|id| (self.now, SiteObservation::Asked(id))),
        );
    }

    /// Performs the next due kernel event. Returns the node's message about it.
    pub(super) fn run_next_kernel_event(&mut self) -> Option<ClusterEvent> {
        self.kernels.due().filter(|due| *due <= self.now)?;
        let (_, which @ (job, subtask, attempt), next) = self.kernels.next.pop_first()?;
        let saving = self.kernels.saving.get(&job).copied().unwrap_or_default();
        let mut all = self.running.iter_mut();
        let (_, running) = all.find(|(key, it)| (key.1, key.2, it.attempt) == which)?;
        let progress = &mut running.progress;
        if matches!(next, SimKernelEvent::Periodic | SimKernelEvent::Answer(true))
            && progress.from <= self.now
        {
            progress.saved_ns = self.now - progress.from;
            progress.checkpoints += 1;
        }
        if let SimKernelEvent::Answer(has_checkpoint) = next {
            let report = Box::new(FromStarter::Saved { subtask, attempt, has_checkpoint });
            return Some(ClusterEvent::StarterReport { node: running.node, job, starter: 1, seq: 0, report });
        }
        self.kernels.next.extend(saving.every_ns.map(|ns| (self.now + ns, which, SimKernelEvent::Periodic)));
        let progress_reports =
            vec![RankProgress { subtask, attempt, cells: 0, checkpoints: progress.checkpoints }];
        let job = self.core.tables().job_by_uuid(job).filter(|_| !saving.is_hidden)?;
        Some(ClusterEvent::Checkpoints {
            job,
            progress: progress_reports,
            polls_for_checkpoints: saving.on_request_ns.is_some(),
        })
    }
}
