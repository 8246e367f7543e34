//! The ended jobs that the scheduler remembers, and which of them goes when room is short. Each user has the limits of
//! dc.toml alone, so that nobody's jobs push out the checkpoints of another.

use dc_model::{JobId, Tick};
use std::collections::{BTreeMap, BTreeSet};

/// The scheduler's memory must have a bound too: all users together may take this many times the limits of one.
const FULL_SHARES_MAX: u64 = 8;
/// The largest value of `ended_jobs_bytes_max`.
const ALL_BYTES_MAX: u64 = 2 << 30;
/// Each [`Worth`] keeps this part of a user's limits. Otherwise a user with many failures could not name a recent
/// success in a dependency.
const RESERVE_DIVISOR: u64 = 10;

/// What a user loses with an ended job. The first goes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Worth {
    Success,
    Failure,
    /// A success whose results wait on its nodes.
    UnmergedResults,
    /// A failure with checkpoints or finished subtasks.
    SavedWork,
}

/// An amount of ended jobs, or a limit on it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Room {
    pub jobs: u64,
    pub bytes: u64,
}

impl Room {
    fn exceeds(self, limit: Self) -> bool {
        self.jobs > limit.jobs || self.bytes > limit.bytes
    }
}

#[derive(Clone, Copy, Debug)]
pub struct EndedJob {
    pub uid: u32,
    /// The time from which the job's age counts.
    pub since: Tick,
    pub bytes: u64,
    pub worth: Worth,
    /// Whether the job is a script that keeps its whole record for a requeue.
    pub is_requeueable: bool,
}

#[derive(Default, Debug)]
struct JobsByAge {
    jobs: BTreeSet<(Tick, JobId)>,
    bytes: u64,
}

impl JobsByAge {
    fn insert(&mut self, id: JobId, job: &EndedJob) {
        self.jobs.insert((job.since, id));
        self.bytes += job.bytes;
    }

    fn remove(&mut self, id: JobId, job: &EndedJob) {
        self.jobs.remove(&(job.since, id));
        self.bytes -= job.bytes;
    }

    fn taken(&self) -> Room {
        Room { jobs: self.jobs.len() as u64, bytes: self.bytes }
    }

    fn oldest(&self) -> Option<(Tick, JobId)> {
        self.jobs.first().copied()
    }
}

/// The ended jobs of one user.
#[derive(Default, Debug)]
struct Share {
    by_worth: [JobsByAge; 4],
    requeueable: JobsByAge,
}

impl Share {
    fn taken(&self) -> Room {
        Room {
            jobs: self.by_worth.iter().map(|part| part.taken().jobs).sum(),
            bytes: self.by_worth.iter().map(|part| part.bytes).sum(),
        }
    }

    /// The job that has to go for the user's own limits. The latest one stays, since a command may wait for it.
    fn excess_job(&self, limit: Room) -> Option<JobId> {
        if !self.taken().exceeds(limit) {
            return None;
        }
        let reserve = Room { jobs: limit.jobs / RESERVE_DIVISOR, bytes: limit.bytes / RESERVE_DIVISOR };
        let latest = self.by_worth.iter().filter_map(|part| part.jobs.last().copied()).max();
        for part in &self.by_worth {
            if part.taken().exceeds(reserve) && (part.oldest() != latest || limit.jobs == 0) {
                return part.oldest().map(|(_, id)| id);
            }
        }
        None
    }
}

#[derive(Default, Debug)]
pub struct EndedJobs {
    jobs: BTreeMap<JobId, EndedJob>,
    all: JobsByAge,
    requeueable: JobsByAge,
    shares: BTreeMap<u32, Share>,
    /// The users who may be above `checked_limit`.
    unchecked: BTreeSet<u32>,
    checked_limit: Room,
}

/// What has to happen to a job to make room.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Eviction {
    Shorten(JobId),
    Forget(JobId),
}

impl EndedJobs {
    #[inline]
    pub fn count(&self) -> usize {
        self.jobs.len()
    }

    pub fn get(&self, id: JobId) -> Option<&EndedJob> {
        self.jobs.get(&id)
    }

    #[inline]
    pub fn oldest(&self) -> Option<(Tick, JobId)> {
        self.all.oldest()
    }

    #[inline]
    pub fn oldest_requeueable(&self) -> Option<(Tick, JobId)> {
        self.requeueable.oldest()
    }

    pub fn insert(&mut self, id: JobId, job: EndedJob) {
        self.remove(id);
        let share = self.shares.entry(job.uid).or_default();
        share.by_worth[job.worth as usize].insert(id, &job);
        self.all.insert(id, &job);
        if job.is_requeueable {
            share.requeueable.insert(id, &job);
            self.requeueable.insert(id, &job);
        }
        self.unchecked.insert(job.uid);
        self.jobs.insert(id, job);
    }

    pub fn remove(&mut self, id: JobId) {
        let Some(job) = self.jobs.remove(&id) else { return };
        let share = self.shares.entry(job.uid).or_default();
        share.by_worth[job.worth as usize].remove(id, &job);
        self.all.remove(id, &job);
        if job.is_requeueable {
            share.requeueable.remove(id, &job);
            self.requeueable.remove(id, &job);
        }
        if share.taken().jobs == 0 {
            self.shares.remove(&job.uid);
        }
    }

    pub fn update(&mut self, id: JobId, change: impl FnOnce(&mut EndedJob)) {
        if let Some(mut job) = self.get(id).copied() {
            change(&mut job);
            self.insert(id, job);
        }
    }

    pub fn correct_times(&mut self, correct: impl Fn(Tick) -> Tick) {
        for id in Vec::from_iter(self.jobs.keys().copied()) {
            self.update(id, |job| job.since = correct(job.since));
        }
    }

    /// The next step that makes room, if room is short. `limit` is that of each user.
    pub fn next_eviction(&mut self, limit: Room) -> Option<Eviction> {
        if self.checked_limit != limit {
            self.checked_limit = limit;
            self.unchecked.extend(self.shares.keys());
        }
        while let Some(uid) = self.unchecked.first() {
            if let Some(share) = self.shares.get(uid) {
                if share.taken().bytes > limit.bytes
                    && let Some((_, id)) = share.requeueable.oldest()
                {
                    return Some(Eviction::Shorten(id));
                }
                if let Some(id) = share.excess_job(limit) {
                    return Some(Eviction::Forget(id));
                }
            }
            self.unchecked.pop_first();
        }
        self.excess_job_of_all(limit).map(Eviction::Forget)
    }

    /// The job that has to go for the limits of all users: one of the least worth, from the user who has most of those.
    fn excess_job_of_all(&self, limit: Room) -> Option<JobId> {
        let has_many = self.all.taken().jobs > limit.jobs.saturating_mul(FULL_SHARES_MAX);
        let has_large = self.all.bytes > limit.bytes.saturating_mul(FULL_SHARES_MAX).min(ALL_BYTES_MAX);
        if !has_many && !has_large {
            return None;
        }
        let weight = |part: &&JobsByAge| if has_many { part.taken().jobs } else { part.bytes };
        for worth in [Worth::Success, Worth::Failure, Worth::UnmergedResults, Worth::SavedWork] {
            let parts = self.shares.values().map(|share| &share.by_worth[worth as usize]);
            let heaviest = parts.filter(|part| part.jobs.first() != self.all.jobs.last()).max_by_key(weight);
            if let Some((_, id)) = heaviest.and_then(JobsByAge::oldest) {
                return Some(id);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Room = Room { jobs: 20, bytes: 2000 };

    /// Ends the jobs with these numbers, in their order.
    fn end(ended: &mut EndedJobs, ids: std::ops::Range<u64>, uid: u32, worth: Worth, bytes: u64) {
        for id in ids {
            ended.insert(JobId(id), EndedJob { uid, since: id, bytes, worth, is_requeueable: false });
            while let Some(Eviction::Forget(id)) = ended.next_eviction(LIMIT) {
                ended.remove(id);
            }
        }
    }

    fn kept(ended: &EndedJobs, uid: u32) -> Vec<u64> {
        ended.jobs.iter().filter(|(_, job)| job.uid == uid).map(|(id, _)| id.0).collect()
    }

    #[test]
    fn a_users_ended_jobs_push_out_only_their_own() {
        let mut ended = EndedJobs::default();
        end(&mut ended, 1..21, 1, Worth::Success, 100);
        end(&mut ended, 21..100, 2, Worth::SavedWork, 900);
        end(&mut ended, 100..200, 3, Worth::SavedWork, 1);
        assert_eq!(kept(&ended, 1), Vec::from_iter(1..21));
        assert_eq!(kept(&ended, 2), [98, 99]);
        assert_eq!(kept(&ended, 3), Vec::from_iter(180..200));
    }

    #[test]
    fn ended_successes_go_first_but_the_latest_stay() {
        let mut ended = EndedJobs::default();
        end(&mut ended, 1..2, 1, Worth::SavedWork, 1);
        end(&mut ended, 2..3, 1, Worth::Failure, 1);
        end(&mut ended, 3..100, 1, Worth::Success, 1);
        assert_eq!(kept(&ended, 1)[..3], [1, 2, 82]);
        end(&mut ended, 100..200, 1, Worth::Failure, 1);
        assert_eq!(kept(&ended, 1)[..4], [1, 98, 99, 183]);
    }

    #[test]
    fn ended_jobs_of_all_users_are_bounded_and_saved_work_goes_last() {
        let mut ended = EndedJobs::default();
        end(&mut ended, 1..21, 0, Worth::SavedWork, 1);
        for uid in 1..30 {
            let first = u64::from(uid) * 100;
            end(&mut ended, first..first + 20, uid, Worth::Success, 1);
        }
        assert_eq!((ended.count(), kept(&ended, 0).len()), (160, 20));
        assert!(ended.next_eviction(Room { jobs: 19, ..LIMIT }).is_some(), "a reload lowers the limit");
    }
}
