//! Jobs that may not have cores yet, because they wait for other jobs, for a start time, or for their release. Such
//! jobs stay out of the queue until all their conditions are met; a job whose dependency can never be met ends, with
//! the reason. A job waits only for jobs with lower numbers, so two never wait for each other. docs/design/cluster-states.md
//! has the table.

use super::{Action, Cluster, JobId};
use crate::job::Phase;
use dc_model::cluster::{After, ClusterRecord, Hold, When};
use dc_model::{StopReason, Tick, TimeSpec, exit};
use std::collections::{BTreeMap, BTreeSet};

/// Reads a job's name from its record. Must be deterministic.
pub type NameOf = fn(&[u8]) -> Option<String>;

/// Prefix of the end reason of a job whose dependency can never be met.
pub const NEVER_MET: &str = "dependency ";
const MINUTE_NS: u64 = 60_000_000_000;

type Named = (u32, String, JobId);

#[derive(Clone, Default, Debug)]
pub(super) struct Waiting {
    /// Held-back jobs to check again, because something has changed that they may wait for.
    again: BTreeSet<JobId>,
    /// For each job, the jobs that depend on it.
    by_other: BTreeMap<JobId, BTreeSet<JobId>>,
    /// Dependencies on single array tasks: the array, the task's index, and the dependent job.
    by_task: BTreeSet<(JobId, u32, JobId)>,
    /// When a job first saw that such a task had started. No record has that time, so a delay restarts with the
    /// scheduler.
    task_begins: BTreeMap<(JobId, JobId, u32), Tick>,
    /// Jobs that have not ended, by user and name; without those in another job's allocation.
    names: BTreeSet<Named>,
    name_of: Option<NameOf>,
    /// The earliest start times of held-back jobs.
    begins: BTreeSet<(Tick, JobId)>,
    /// When the dependencies were last checked.
    seen: Tick,
}

impl Waiting {
    /// The next start time of a held-back job.
    pub fn due(&self) -> Option<Tick> {
        self.begins.first().map(|(due, _)| *due)
    }
}

/// Whether a dependency on another job is met.
enum Outlook {
    Met,
    NotYet,
    /// The dependency will be met at this time.
    At(Tick),
    /// The dependency can never be met, for this reason.
    Never(String),
}

impl Cluster {
    /// Enables `singleton` dependencies, which need jobs' names. Call before replay.
    #[must_use]
    pub fn with_names(mut self, name_of: NameOf) -> Self {
        self.waiting.name_of = Some(name_of);
        self
    }

    /// Refuses a dependency on a job that never existed, whose end is forgotten, or that was submitted later.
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
            if after.task.is_some_and(|index| self.lacks_task(other, index)) {
                return Err(format!("{after}: there is no task {}", after.other()));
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

    /// Whether a job is known, and has no task of this index.
    fn lacks_task(&self, id: JobId, index: u32) -> bool {
        let Some(kept) = self.durable.jobs.get(&id) else { return false };
        let has = |spec: &crate::job::JobSpec| {
            spec.options.array.as_ref().is_some_and(|it| it.subtask(index).is_some())
        };
        let awake = self.job(id).and_then(|view| view.job()).map(|job| has(job.spec()));
        awake.or_else(|| Some(has(&self.spec_of?(&kept.wants, &kept.record.bytes())?))) == Some(false)
    }

    /// Tracks an unfinished job's dependencies, and keeps the job out of the queue if it waits for something. Returns
    /// whether it does.
    pub(super) fn hold_back(&mut self, id: JobId) -> bool {
        let named = self.user_and_name(id);
        self.waiting.names.extend(named);
        self.note_pairs(id);
        let is_barred = self.lost_admission(id).is_some();
        let (Some(kept), Some(live)) = (self.durable.jobs.get(&id), self.jobs.get_mut(&id)) else {
            return false;
        };
        // A job that was held back is released by `resolve_dependencies`.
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
            self.waiting.by_task.extend(after.task.map(|index| (after.job, index, id)));
        }
        self.waiting.begins.extend(kept.wants.waits.begin_ns.map(|due| (due, id)));
        self.waiting.again.insert(id);
        self.asleep.remove(&id);
        self.hungry.remove(&id);
        true
    }

    /// Queues a check of a held-back job, because something has changed that it may wait for.
    pub(super) fn look_again(&mut self, id: JobId) {
        if self.jobs.get(&id).is_some_and(|live| live.is_held_back) {
            self.waiting.again.insert(id);
        }
    }

    /// Removes a job from the index of names, before it is renamed or when it ends.
    pub(super) fn forget_name(&mut self, id: JobId) {
        if let Some(named) = self.user_and_name(id).filter(|named| self.waiting.names.remove(named)) {
            // Only the first job of a name can have become free to start.
            self.waiting.again.extend(self.first_like(&named));
        }
    }

    /// A job's user and name, unless it is in another job's allocation.
    fn user_and_name(&self, id: JobId) -> Option<Named> {
        let kept = self.durable.jobs.get(&id).filter(|kept| kept.wants.allocation.is_none())?;
        Some((kept.uid, (self.waiting.name_of?)(&kept.record.bytes())?, id))
    }

    /// Queues checks of the jobs that depend on a job that has started.
    pub(super) fn note_other_begun(&mut self, id: JobId) {
        let waiting = &mut self.waiting;
        waiting.again.extend(waiting.by_other.get(&id).into_iter().flatten());
    }

    /// Queues checks of the jobs that depend on an array task that has started or ended.
    pub(super) fn note_other_task(&mut self, id: JobId, index: u32) {
        let jobs = self.waiting.by_task.range((id, index, 0)..=(id, index, JobId::MAX));
        self.waiting.again.extend(jobs.map(|(.., job)| *job));
    }

    /// Queues checks of the jobs that depend on a job that has ended.
    pub(super) fn note_other_ended(&mut self, id: JobId) {
        let Waiting { by_task, task_begins, .. } = &mut self.waiting;
        while let Some(key) = by_task.range((id, 0, 0)..(id + 1, 0, 0)).next().copied() {
            by_task.remove(&key);
        }
        while let Some((&key, _)) = task_begins.range((id, 0, 0)..(id + 1, 0, 0)).next() {
            task_begins.remove(&key);
        }
        self.waiting.again.extend(self.waiting.by_other.remove(&id).into_iter().flatten());
        self.forget_name(id);
        self.note_counterpart_ended(id);
    }

    fn first_like(&self, (uid, name, _): &Named) -> Option<JobId> {
        let mut same = self.waiting.names.range((*uid, name.clone(), 0)..=(*uid, name.clone(), JobId::MAX));
        same.next().map(|(.., id)| *id)
    }

    /// Releases the jobs whose wait is over, and ends those whose dependencies can never be met.
    pub(super) fn want_waiting(&mut self, now: Tick, out: &mut Vec<Action>) {
        let seen = self.sure_time(now);
        self.waiting.seen = seen;
        while let Some((_, id)) = self.waiting.begins.first().copied().filter(|(due, _)| *due <= seen) {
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
            self.note_met(now, id, out);
            let stays = self.durable.jobs.get(&id).is_some_and(|kept| kept.wants.waits.stays);
            if let Some(why) = self.never_met(id).filter(|_| !stays) {
                self.stop_job(now, id, StopReason::Error, why, out);
            } else if self.waits_for(id).is_none() {
                self.let_go(now, id, out);
            }
        }
    }

    /// Records the dependencies of a job that are met, and sets the timers of those with a delay.
    fn note_met(&mut self, now: Tick, id: JobId, out: &mut Vec<Action>) {
        let Some(waits) = self.durable.jobs.get(&id).map(|kept| kept.wants.waits.clone()) else { return };
        let is_over = waits.is_any && waits.is_singleton && self.first_of_name(id).is_none();
        for after in waits.after {
            match self.outlook(id, after) {
                Outlook::At(due) if !is_over => {
                    self.waiting.begins.insert((due, id));
                    if let Some(index) = after.task {
                        self.waiting.task_begins.entry((id, after.job, index)).or_insert(now);
                    }
                }
                Outlook::NotYet | Outlook::Never(_) if !is_over => {}
                _ => {
                    self.commit(ClusterRecord::WaitOver { job: id, after }, out);
                    if waits.is_any {
                        return;
                    }
                }
            }
        }
    }

    /// Why the dependencies of a job can never be met.
    pub(super) fn never_met(&self, id: JobId) -> Option<String> {
        let waits = &self.durable.jobs.get(&id)?.wants.waits;
        let mut reasons = waits.after.iter().map(|after| match self.outlook(id, *after) {
            Outlook::Never(why) => Some(why),
            _ => None,
        });
        match waits.is_any {
            true if waits.is_singleton => None,
            true => reasons.collect::<Option<Vec<_>>>()?.pop(),
            false => reasons.find_map(|why| why),
        }
    }

    fn outlook(&self, id: JobId, after: After) -> Outlook {
        let (began, ended) = self.progress_of(id, after);
        match (after.when, ended) {
            (When::After, _) => {
                match began.map(|at| at.saturating_add(u64::from(after.delay_min) * MINUTE_NS)) {
                    Some(due) if after.delay_min > 0 && due > self.waiting.seen => Outlook::At(due),
                    Some(_) => Outlook::Met,
                    None => Outlook::NotYet,
                }
            }
            (_, None) => Outlook::NotYet,
            (When::AfterAny, _) | (When::AfterOk | When::AfterCorr, Some(Some(exit::OK))) => Outlook::Met,
            (When::AfterNotOk, Some(Some(status))) if status != exit::OK => Outlook::Met,
            (_, Some(status)) => {
                let how =
                    status.map_or("a status that is no longer kept".to_owned(), |it| format!("status {it}"));
                Outlook::Never(format!(
                    "{NEVER_MET}{after} cannot be met: job {} has ended with {how}",
                    after.other()
                ))
            }
        }
    }

    /// When the job or task that `id` waits for started, or ended without starting; and, once it has ended, its exit
    /// status if that is still known.
    fn progress_of(&self, id: JobId, after: After) -> (Option<Tick>, Option<Option<u8>>) {
        let Some(view) = self.job(after.job) else { return (Some(0), Some(None)) };
        let over = self.jobs.get(&after.job).and_then(|live| live.ended);
        let ended = over.map(|_| view.status());
        let Some(index) = after.task else { return (view.first_launch().or(over), ended) };
        let seen = self.waiting.task_begins.get(&(id, after.job, index)).copied();
        let began = seen.or(over).or(Some(self.waiting.seen));
        match self.other(after.job).task(index).map(|task| (task.phase, task.last)) {
            Some((Phase::Computed | Phase::Merging | Phase::Completed, _)) => (began, Some(Some(exit::OK))),
            Some((Phase::Failed, Some(last))) => (began, Some(Some(last.status()))),
            Some((Phase::Computing, _)) => (began, ended),
            _ => (seen.or(over), ended),
        }
    }

    /// The earlier job of the same user and name that has not ended.
    fn first_of_name(&self, id: JobId) -> Option<JobId> {
        self.first_like(&self.user_and_name(id)?).filter(|first| *first < id)
    }

    /// Puts a held-back job into the queue.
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
        if let Some((why, keys)) = self.hold_by_rules(id) {
            return Some(format!("held: {why}; dcctl update {id} {keys} moves it"));
        }
        if let Some(why) = waits.stays.then(|| self.never_met(id)).flatten() {
            return Some(why);
        }
        if let Some(after) = waits.after.iter().find(|after| !self.is_paired(id, after)) {
            let others = match waits.after.len() - 1 {
                0 => String::new(),
                count if waits.is_any => format!(", or for one of {count} more"),
                count => format!(", and for {count} more"),
            };
            return Some(format!("waits for job {} ({after}){others}", after.other()));
        }
        if let Some(first) = waits.is_singleton.then(|| self.first_of_name(id)).flatten() {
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
