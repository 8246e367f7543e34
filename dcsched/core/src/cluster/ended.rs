//! Ended jobs: the reason for the end, what is archived, and for how long.

use super::durable::Replayed;
use super::{Action, Cluster, JobId, NodeId};
use crate::job::{Past, Phase};
use dc_model::EndState;
use dc_model::cluster::ClusterRecord;
use dc_model::{JobUuid, LaunchStage, Outcome, Tick, exit};

/// Strips a job record of its lists, once the job has ended. Must be deterministic.
pub type ShortOf = fn(&[u8]) -> Option<Vec<u8>>;

/// Memory that the core's own tables take for a job, in bytes.
const JOB_BYTES: u64 = 1024;

impl Cluster {
    /// Drops the submitted lists of jobs that have ended. Call before replay.
    #[must_use]
    pub fn with_short_records(mut self, short_of: ShortOf) -> Self {
        self.short_of = Some(short_of);
        self
    }

    /// Records why an attempt failed. If its streams could not be connected, the node's last notice names the file.
    pub(super) fn note_trouble(&mut self, node: NodeId, id: JobId, outcome: Outcome) {
        use LaunchStage::{Files, Input, Launcher, Output, Result};
        let name = self.name_of(node).to_owned();
        let Some(faults) = self.jobs.get_mut(&id).and_then(|live| live.faults.as_mut()) else { return };
        let notice = std::mem::take(&mut faults.notice);
        let is_of_streams =
            matches!(outcome, Outcome::NotLaunched { stage: Files | Input | Output | Result | Launcher, .. });
        let is_told = is_of_streams && !notice.is_empty();
        faults.trouble = if is_told { format!("{name}: {notice}") } else { String::new() };
    }

    /// Records the time and reason of a job's end; the decision itself is the next record.
    pub(super) fn note_over(&mut self, now: Tick, id: JobId, status: u8, out: &mut Vec<Action>) {
        const CHARS_MAX: usize = 500;
        let now = self.reported_end.unwrap_or(now);
        self.end_standstill(now, id, out);
        if self.job(id).and_then(|view| view.job()).is_some_and(|job| job.has_finished_all()) {
            self.note_own_end(id, None, out);
        }
        let state = self.job(id).and_then(|view| view.job()).map(|job| job.end_state(status));
        let is_preempted = status != exit::OK && self.cannot_rerun(id) && self.is_preempted_script(id);
        let is_preempted = is_preempted || self.fatal_preemptor(id).is_some();
        let state = if is_preempted { Some(EndState::Preempted) } else { state };
        let state = state.filter(|state| *state != EndState::of_status(status));
        if status == exit::OK {
            self.note_time(now, id, out);
        }
        let reason = if status == exit::OK { String::new() } else { self.trouble_of(id, status) };
        let reason = reason.chars().take(CHARS_MAX).collect();
        if status != exit::OK {
            self.keep_files(id, out);
        }
        self.commit(ClusterRecord::JobOver { job: id, at: now, reason, state }, out);
    }

    fn trouble_of(&self, id: JobId, status: u8) -> String {
        let Some(live) = self.jobs.get(&id) else { return String::new() };
        let mut entries = live.job.iter().flat_map(|job| &job.durable().entries);
        match live.faults().refused_by.first_key_value() {
            Some((node, (_, why)))
                if status == exit::DC_ERROR
                    && live.faults().trouble.is_empty()
                    && !entries.any(|entry| entry.phase == Phase::Failed) =>
            {
                format!("{} cannot run it: {why}", self.name_of(*node))
            }
            _ if status == exit::DC_ERROR
                && live.job.as_ref().is_some_and(|job| job.has_lost_too_many_starters()) =>
            {
                "its starter died repeatedly: see the log of dcd on its nodes".to_owned()
            }
            _ => self.refusal_text(id).unwrap_or_else(|| live.faults().trouble.clone()),
        }
    }

    /// Archives a job that has ended: its short record and its final state are kept.
    pub(super) fn put_away(&mut self, now: Tick, id: JobId, past: Option<Past>) {
        let Some(kept) = self.durable.jobs.get(&id) else { return };
        let at = kept.over.as_ref().map_or(now, |over| over.at.min(now));
        self.shorten(id, past.as_ref());
        if let Some(live) = self.jobs.get_mut(&id) {
            live.set_ended(at, past);
        }
        self.ended.insert((at, id));
        self.ended_bytes += self.bytes_of(id);
    }

    /// Shrinks a replayed job that has ended to its archived form, so that a standby needs no more memory than its
    /// leader.
    pub fn shrink_replayed(&mut self, id: JobId) {
        let Some(kept) = self.durable.jobs.get_mut(&id) else { return };
        let Some(Replayed::Open(open)) = &kept.replayed else { return };
        let Some(past) = Past::of(&open.1) else { return };
        kept.replayed = Some(Replayed::Past(past.clone()));
        self.shorten(id, Some(&past));
    }

    /// Drops the lists of an ended job's record, unless a resume needs them.
    fn shorten(&mut self, id: JobId, past: Option<&Past>) {
        let Some(kept) = self.durable.jobs.get_mut(&id) else { return };
        let is_resumable = past.is_some_and(|past| kept.is_resumable(past));
        if let Some(short) = self.short_of.filter(|_| !is_resumable).and_then(|of| of(&kept.record.bytes())) {
            kept.record = super::records::Stored::whole(short.into());
            self.durable.bases.prune(kept.uid);
        }
    }

    /// Memory kept for a job that has ended, in bytes.
    fn bytes_of(&self, id: JobId) -> u64 {
        let kept = self.durable.jobs.get(&id).map_or(0, |kept| kept.record.len() + kept.wants.inputs.len());
        let past =
            self.jobs.get(&id).and_then(|live| live.past.as_ref()).map_or(0, |past| past.bytes().len());
        (kept + past) as u64 + JOB_BYTES
    }

    /// Forgets ended jobs that are too old, or while there are too many or they take too much memory; the
    /// oldest first.
    pub(super) fn forget_ended(&mut self, now: Tick, out: &mut Vec<Action>) {
        let now = self.sure_time(now);
        while let Some((since, id)) = self.ended.first().copied() {
            let is_old = since.saturating_add(self.config.ended_ns) <= now;
            let are_many = self.ended.len() > self.config.ended_max;
            // The most recently ended job is always kept.
            let are_large = self.ended_bytes > self.config.ended_bytes_max && self.ended.len() > 1;
            if !is_old && !are_many && !are_large {
                return;
            }
            self.remove_kept_files(id, out);
            self.forget(since, id, out);
        }
    }

    fn forget(&mut self, since: Tick, id: JobId, out: &mut Vec<Action>) {
        self.ended_bytes -= self.bytes_of(id);
        self.ended.remove(&(since, id));
        self.jobs.remove(&id);
        self.commit(ClusterRecord::Forgotten { job: id }, out);
    }

    /// Forgets the previous run of a job that its user resubmits to resume it.
    ///
    /// # Errors
    /// The number of the job with this UUID, if it has not ended or is another user's.
    pub(super) fn forget_run(&mut self, uuid: JobUuid, uid: u32, out: &mut Vec<Action>) -> Result<(), JobId> {
        let Some(id) = self.durable.by_uuid.get(&uuid).copied() else { return Ok(()) };
        let is_its = self.durable.jobs.get(&id).is_some_and(|kept| kept.uid == uid);
        let ended = self.ended.iter().find(|(_, ended)| *ended == id && is_its).copied();
        let (since, _) = ended.ok_or(id)?;
        self.forget(since, id, out);
        Ok(())
    }
}
