//! Jobs that may not have cores yet, because they wait for other jobs, for a time, or for their release. They
//! are kept out of the queue until all that they wait for is so; one that waits for what can never be ends,
//! with the reason. A job waits only for jobs with lower numbers, so two never wait for each other. docs/cluster-states.md has the table.

use super::{Action, Cluster, JobId};
use dc_model::cluster::{After, ClusterRecord, Hold, When};
use dc_model::{StopReason, Tick, TimeSpec, exit};
use std::collections::{BTreeMap, BTreeSet};

/// Reads a job's name from its record. Must be deterministic.
pub type NameOf = fn(&[u8]) -> Option<String>;

type Named = (u32, String, JobId);

#[derive(Clone, Default, Debug)]
pub(super) struct Waiting {
    /// Waiting jobs to look at: something has changed that they may wait for.
    again: BTreeSet<JobId>,
    /// Which jobs wait for a job.
    by_other: BTreeMap<JobId, BTreeSet<JobId>>,
    /// Jobs that have not ended, by user and name; without those in another job's allocation.
    names: BTreeSet<Named>,
    name_of: Option<NameOf>,
    /// When jobs may begin.
    begins: BTreeSet<(Tick, JobId)>,
    /// When all this was looked at last.
    seen: Tick,
}

impl Waiting {
    /// When a job may begin next.
    pub fn due(&self) -> Option<Tick> {
        self.begins.first().map(|(due, _)| *due)
    }
}

/// Whether another job is as far as it must be.
enum Outlook {
    Met,
    NotYet,
    /// It never will be: why.
    Never(String),
}

impl Cluster {
    /// Lets jobs wait for others of the same name. Call before replay.
    #[must_use]
    pub fn with_names(mut self, name_of: NameOf) -> Self {
        self.waiting.name_of = Some(name_of);
        self
    }

    /// Refuses to let a job wait for one that never was, whose end is forgotten, or that came later.
    pub(super) fn check_waits(&self, after: &[After], id: JobId) -> Result<(), String> {
        for after in after {
            let other = after.job;
            // A task that has its grant cannot be blocked.
            if after.when == When::AfterCorr && self.jobs.contains_key(&id) {
                return Err(format!(
                    "{after}: this can only be set at submission; cancel job {id} and submit it again"
                ));
            }
            if other == 0 || other > self.durable.last_job {
                return Err(format!("{after}: there is no job {other}"));
            }
            if other >= id {
                return Err(format!("{after}: job {id} can only wait for jobs with lower numbers"));
            }
            let is_any = matches!(after.when, When::After | When::AfterAny);
            if !is_any && !self.jobs.contains_key(&other) {
                return Err(format!(
                    "{after}: the exit status of job {other} is no longer kept (ended_jobs_keep in \
                     dc.toml); afterany:{other} works without it"
                ));
            }
        }
        Ok(())
    }

    /// Takes note of a job that has not ended, and keeps it out of the queue if it waits for something;
    /// whether it does.
    pub(super) fn hold_back(&mut self, id: JobId) -> bool {
        let named = self.user_and_name(id);
        self.waiting.names.extend(named);
        self.note_pairs(id);
        let is_barred = self.lost_admission(id).is_some();
        let (Some(kept), Some(live)) = (self.durable.jobs.get(&id), self.jobs.get_mut(&id)) else {
            return false;
        };
        // One that was held back is let go by `want_waiting`.
        let waits = &kept.wants.waits;
        live.is_held_back |= waits.is_requeued
            || is_barred
            || waits.held != Hold::No
            || !waits.is_empty() && kept.began.is_none();
        if !live.is_held_back {
            return false;
        }
        live.is_hungry = false;
        for after in &kept.wants.waits.after {
            self.waiting.by_other.entry(after.job).or_default().insert(id);
        }
        self.waiting.begins.extend(kept.wants.waits.begin_ns.map(|due| (due, id)));
        self.waiting.again.insert(id);
        self.asleep.remove(&id);
        self.hungry.remove(&id);
        true
    }

    /// Something has changed that a job may wait for.
    pub(super) fn look_again(&mut self, id: JobId) {
        if self.jobs.get(&id).is_some_and(|live| live.is_held_back) {
            self.waiting.again.insert(id);
        }
    }

    /// Takes a job out of those of its name, before that is changed.
    pub(super) fn forget_name(&mut self, id: JobId) {
        if let Some(named) = self.user_and_name(id).filter(|named| self.waiting.names.remove(named)) {
            // Only the first of a name has none before it.
            self.waiting.again.extend(self.first_like(&named));
        }
    }

    /// A job's user and name, unless it is in another job's allocation.
    fn user_and_name(&self, id: JobId) -> Option<Named> {
        let kept = self.durable.jobs.get(&id).filter(|kept| kept.wants.allocation.is_none())?;
        Some((kept.uid, (self.waiting.name_of?)(&kept.record.bytes())?, id))
    }

    /// A job has begun: others may wait for that.
    pub(super) fn note_other_begun(&mut self, id: JobId) {
        let waiting = &mut self.waiting;
        waiting.again.extend(waiting.by_other.get(&id).into_iter().flatten());
    }

    /// A job has ended: others may wait for that.
    pub(super) fn note_other_ended(&mut self, id: JobId) {
        self.waiting.again.extend(self.waiting.by_other.remove(&id).into_iter().flatten());
        self.forget_name(id);
        self.note_counterpart_ended(id);
    }

    fn first_like(&self, (uid, name, _): &Named) -> Option<JobId> {
        let mut same = self.waiting.names.range((*uid, name.clone(), 0)..=(*uid, name.clone(), JobId::MAX));
        same.next().map(|(.., id)| *id)
    }

    /// Lets jobs go whose wait is over, and ends those that wait for what can never be.
    pub(super) fn want_waiting(&mut self, now: Tick, out: &mut Vec<Action>) {
        self.waiting.seen = now;
        while let Some((_, id)) = self.waiting.begins.first().copied().filter(|(due, _)| *due <= now) {
            self.waiting.begins.pop_first();
            self.waiting.again.insert(id);
        }
        while let Some(id) = self.waiting.again.pop_first() {
            if !self.jobs.get(&id).is_some_and(|live| live.is_held_back && live.ended.is_none()) {
                continue;
            }
            if self.is_requeued(id) && !self.try_requeue(now, id, out) {
                continue;
            }
            let after = self.durable.jobs.get(&id).map(|kept| kept.wants.waits.after.clone());
            let mut never = None;
            for after in after.unwrap_or_default() {
                match self.outlook(after) {
                    Outlook::NotYet => {}
                    Outlook::Never(why) => drop(never.get_or_insert(why)),
                    Outlook::Met => self.commit(ClusterRecord::WaitOver { job: id, after }, out),
                }
            }
            if let Some(why) = never {
                self.stop_job(now, id, StopReason::Error, why, out);
            } else if self.waits_for(id).is_none() {
                self.let_go(now, id, out);
            }
        }
    }

    fn outlook(&self, after: After) -> Outlook {
        let other = after.job;
        let live = self.jobs.get(&other);
        if live.is_some_and(|live| live.ended.is_none()) {
            let has_begun = self.durable.jobs.get(&other).is_some_and(|kept| kept.began.is_some());
            return if after.when == When::After && has_begun { Outlook::Met } else { Outlook::NotYet };
        }
        match (after.when, live.and_then(|live| live.status)) {
            (When::After | When::AfterAny, _) | (When::AfterOk | When::AfterCorr, Some(exit::OK)) => {
                Outlook::Met
            }
            (When::AfterNotOk, Some(status)) if status != exit::OK => Outlook::Met,
            (_, status) => {
                let how = status.map_or("with a status that is no longer kept".to_owned(), |it| {
                    format!("with status {it}")
                });
                Outlook::Never(format!("dependency {after} cannot be met: job {other} has ended {how}"))
            }
        }
    }

    /// A job that waited gets its place in the queue.
    fn let_go(&mut self, now: Tick, id: JobId, out: &mut Vec<Action>) {
        let Some(live) = self.jobs.get_mut(&id) else { return };
        live.is_held_back = false;
        if live.job.is_none() {
            self.fall_asleep(id);
        } else {
            self.apply_rules(now, id, out);
        }
        if self.lacks_nodes(id) && self.runs(id) {
            self.hungry.insert(id);
        }
    }

    /// The first thing that a job waits for, in words.
    pub(super) fn waits_for(&self, id: JobId) -> Option<String> {
        let waits = &self.durable.jobs.get(&id)?.wants.waits;
        if waits.is_requeued {
            return Some("is being stopped and requeued".to_owned());
        }
        match waits.held {
            Hold::No => {}
            Hold::ByUser => return Some(format!("held: dcctl release {id} lets it begin")),
            Hold::ByOperator => return Some("held by an operator".to_owned()),
        }
        if let Some(why) = self.lost_admission(id) {
            return Some(format!("held: {why}; dcctl update {id} queue=NAME or account=NAME moves it"));
        }
        if let Some(after) = waits.after.iter().find(|after| !self.is_paired(id, after)) {
            let others = match waits.after.len() - 1 {
                0 => String::new(),
                count => format!(", and for {count} more"),
            };
            return Some(format!("waits for job {} ({after}){others}", after.job));
        }
        let named = self.user_and_name(id).filter(|_| waits.is_singleton);
        if let Some(first) = named.and_then(|named| self.first_like(&named)).filter(|first| *first < id) {
            return Some(format!("waits for job {first}, which has the same name (singleton)"));
        }
        let left_ns = waits.begin_ns?.checked_sub(self.waiting.seen).filter(|left| *left > 0)?;
        let left = TimeSpec { ms: left_ns.div_ceil(1_000_000_000) * 1000 };
        Some(format!("waits for its start time (--begin), in {left}"))
    }
}

#[cfg(test)]
#[path = "waiting_tests.rs"]
mod tests;
