//! Predicts how long jobs will hold their cores: from their cells and their kernel's history, at most their time limit.

use super::amount::Amount;
use super::history::scaled;
use super::job::LiveJob;
use super::policy::SECOND_NS;
use super::{Action, Cluster, JobId, NodeId};
use dc_model::Tick;
use dc_model::cluster::{ClusterRecord, Ticket, Wants};

/// A job's predicted duration and time limit in ns, where known.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Length {
    pub predicted: Option<u64>,
    pub limit: Option<u64>,
}

impl Length {
    pub fn expected(self) -> Option<u64> {
        self.predicted.into_iter().chain(self.limit).min()
    }

    /// Adds half to the prediction, for a running job that a backfill reservation waits for. Half of all jobs outlast
    /// an exact prediction, and the reserved nodes would be idle meanwhile.
    fn with_margin(self) -> Self {
        Self { predicted: self.predicted.map(|ns| ns.saturating_add(ns / 2)), ..self }
    }

    /// The expected end of work that is running; `Tick::MAX` if unknown. Work that has outlasted its
    /// prediction is expected to do so by as much again.
    pub fn end(self, began: Tick, now: Tick) -> Tick {
        let extended = |ns: u64| ns.saturating_add(2 * now.saturating_sub(began).saturating_sub(ns));
        let length = Self { predicted: self.predicted.map(extended), ..self }.expected();
        length.map_or(Tick::MAX, |ns| began.saturating_add(ns).max(now + 1))
    }
}

/// Cells that the busiest of this many cores computes.
pub(super) fn span(ticket: &Ticket, cores: u64) -> u64 {
    ticket.cells.div_ceil(cores.min(ticket.cores.into()).max(1)).max(ticket.longest)
}

pub(super) fn time_limit_ns(wants: &Wants) -> Option<u64> {
    wants.holds.as_ref().map_or(wants.time_limit_ns, |holds| holds.time_limit_ns)
}

fn is_yielding(live: &LiveJob, wants: &Wants) -> bool {
    wants.time_limit_ns.is_none()
        && wants.holds.is_none()
        && wants.allocation.is_none()
        && live.job.as_ref().is_some_and(|job| !job.spec().is_gang())
}

impl Cluster {
    /// Whether a job can yield a core to another after each subtask. A job with a time limit keeps its cores, or it
    /// could run out of time through no fault of its own.
    pub(super) fn is_yielding(&self, id: JobId) -> bool {
        self.jobs
            .get(&id)
            .zip(self.durable.jobs.get(&id))
            .is_some_and(|(live, kept)| is_yielding(live, &kept.wants))
    }

    /// The time of `cells` per core: by the job's own finished subtasks, else by earlier jobs.
    fn predict_ns(&self, id: JobId, ticket: &Ticket, cells: u64) -> Option<u64> {
        let job = self.jobs.get(&id).and_then(|live| live.job.as_ref()).filter(|_| ticket.longest > 0);
        let own = job.and_then(|job| job.cost().predict_ns(ticket.longest));
        own.map(|ns| scaled(ns, cells, ticket.longest))
            .or_else(|| self.durable.history.predict_ns(ticket.kernel, cells))
    }

    /// The duration of a whole job on at most this many cores.
    pub(super) fn length(&self, id: JobId, cores: u64) -> Length {
        let Some(kept) = self.durable.jobs.get(&id) else {
            let limit = self.durable.allocations.get(&id).and_then(|it| it.wants.time_limit_ns);
            return Length { predicted: None, limit };
        };
        let ticket = &kept.wants.ticket;
        Length {
            predicted: self.predict_ns(id, ticket, span(ticket, cores)),
            limit: time_limit_ns(&kept.wants),
        }
    }

    /// The duration of a job's longest subtask.
    pub(super) fn subtask_length(&self, id: JobId) -> Length {
        let job = self.jobs.get(&id).and_then(|live| live.job.as_ref());
        let ticket = self.durable.jobs.get(&id).map(|kept| &kept.wants.ticket);
        let limit_s = job.and_then(|job| job.spec().options.failure.subtask_time_s).filter(|s| *s > 0);
        Length {
            predicted: ticket.and_then(|ticket| self.predict_ns(id, ticket, ticket.longest)),
            limit: limit_s.map(|s| u64::from(s) * SECOND_NS),
        }
    }

    /// When a job's time limit started to count; the current time if it has not.
    pub(super) fn began(&self, id: JobId) -> Tick {
        let of_job = || self.durable.jobs.get(&id)?.began;
        self.durable.allocations.get(&id).map_or_else(of_job, |it| it.began).unwrap_or(self.order.now)
    }

    /// When resources in use are expected to become free, sorted by node.
    pub(super) fn releases(&self) -> Vec<(NodeId, Tick, Amount)> {
        let (now, mut all) = (self.order.now, Vec::new());
        for &id in &self.order.holders {
            let kept = self.durable.jobs.get(&id);
            let is_over = kept.is_some_and(|kept| kept.over.is_some());
            let whole = |cores, began| {
                if is_over { now + 1 } else { self.length(id, cores).with_margin().end(began, now) }
            };
            if let Some(held) = self.allocations.get(&id) {
                let end = whole(u64::MAX, self.began(id));
                all.extend(held.cores.iter().map(|(node, pool)| (*node, end, Amount::carved(pool))));
            } else if let Some((live, kept)) = self.jobs.get(&id).zip(kept) {
                let subtask = is_yielding(live, &kept.wants).then(|| self.subtask_length(id));
                let whole = whole(live.cores_told.into(), kept.began.unwrap_or(now));
                let is_counting =
                    live.job.as_ref().is_some_and(|job| !job.spec().options.resources.is_empty());
                for (_, part) in live.parts.iter() {
                    let end = subtask.map_or(whole, |length| length.end(part.launched.unwrap_or(now), now));
                    let pool = is_counting.then(|| self.pool(id, part.node)).flatten();
                    let devices = pool.map(|pool| pool.stock.tied_to(&part.has())).unwrap_or_default();
                    all.push((part.node, end, Amount::of(part.left, part.memory_bytes, &devices)));
                }
            }
        }
        all.sort_unstable_by_key(|it| it.0);
        all
    }

    /// Journals the run time of a job that has succeeded, for its kernel's next jobs. Short jobs are left
    /// out unless they correct a prediction: they measure mostly overhead.
    pub(super) fn note_time(&mut self, now: Tick, id: JobId, out: &mut Vec<Action>) {
        let (Some(kept), Some(live)) = (self.durable.jobs.get(&id), self.jobs.get(&id)) else { return };
        let (Some(began), Some(job), ticket) = (kept.began, &live.job, &kept.wants.ticket) else { return };
        let (kernel, ran_ns) = (ticket.kernel, now.saturating_sub(began));
        let cells = span(ticket, live.cores_told.into());
        let said_ns = self.durable.history.predict_ns(kernel, cells).unwrap_or(0);
        // The time of a preempted job covers only its last run.
        if kernel == 0
            || cells == 0
            || kept.incidents().preemptions.count > 0
            || ran_ns.max(said_ns) < SECOND_NS
        {
            return;
        }
        let run = match job.spec().is_gang() {
            true => Some((cells, ran_ns)),
            false => job.cost().predict_ns(ticket.longest).map(|ns| (ticket.longest, ns)),
        };
        if let Some((cells, ns)) = run {
            self.commit(ClusterRecord::Timed { kernel, cells, ns }, out);
        }
    }
}
