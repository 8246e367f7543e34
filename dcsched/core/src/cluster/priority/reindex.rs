//! Reads the jobs that are marked as changed into the queue index: their loads, and where they wait.

use super::charge::{JobMeter, UsageRates};
use super::fair_share;
use super::limits::JobLoad;
use super::pending_queues::QueuePosition;
use super::queue_index::{IndexedJob, SKIPPED_JOBS_MAX, update_subqueue_head};
use crate::cluster::scheduling::licenses;
use crate::cluster::{ClusterAction, JobId, Queues, Tables};
use dc_model::cluster::{BilledResources, ResourceRequest};

impl Queues<'_> {
    /// What a job counts against limits and fair share. Cores within an allocation count for the allocation alone.
    fn load_of_job(self, id: JobId, queue: usize) -> JobLoad {
        let tables = self.tables;
        let entry = tables.durable.jobs.get(&id);
        let has_allocation = tables.allocations.has_any(id);
        let mut is_nested = false;
        if !has_allocation {
            let is_unfinished = matches!(tables.jobs.live(id), Some(live) if live.ended_at.is_none());
            if !is_unfinished {
                return JobLoad::default();
            }
            is_nested = matches!(entry, Some(entry) if entry.resource_request.allocation.is_some());
        }
        let meter = JobMeter::in_queue(tables, id, queue);
        let held = if is_nested { BilledResources::default() } else { meter.held() };
        let mut load = match entry {
            Some(entry) => JobLoad::from_request(&entry.resource_request, entry.record.len()),
            None => JobLoad { jobs: 1, ..JobLoad::default() },
        };
        load.cores = held.cores;
        load.rates = UsageRates::new(held, meter.weights, tables.queue_index.policy());
        if has_allocation && !tables.nodes.have_all_reported() {
            // Nodes that may be down count against limits, but are not charged.
            let reported_cores =
                tables.allocations().allocation_cores(id).map(|(_, cores)| u64::from(cores)).sum();
            load.rates = load.rates.part(reported_cores, load.cores);
        }
        if load.cores > 0 || tables.allocations.has_own(id) {
            load.gpus = tables.allocations().gpus_held(id);
            load.runs = tables.allocations().runs_held(id);
        }
        load
    }

    fn position_of_job(self, id: JobId, load: JobLoad) -> QueuePosition {
        let jobs = self.tables.jobs();
        if load.jobs == 0 {
            return QueuePosition::NotPending;
        }
        if !self.tables.jobs.is_pending(id) {
            return if jobs.is_held_back(id) { QueuePosition::HeldBack } else { QueuePosition::NotPending };
        }
        match jobs.allocation_of(id) {
            Some(allocation) if self.tables.allocations().is_inside_allocation(id) => {
                QueuePosition::InAllocation(allocation)
            }
            _ => QueuePosition::InSubqueue,
        }
    }
}

impl Tables {
    /// Brings the queue index up to date with all jobs that are marked as changed.
    pub(crate) fn update_queue_index(&mut self, out: &mut Vec<ClusterAction>) {
        while let Some(id) = self.jobs.pop_changed() {
            self.pass.mark_releases_changed(id);
            reindex_job(self, id, out);
        }
    }

    /// Removes a job from the queue index. The next [`Tables::update_queue_index`] adds it again by its scheduling
    /// info.
    pub(crate) fn remove_from_queue_index(&mut self, id: JobId, out: &mut Vec<ClusterAction>) {
        if let Some(old) = self.queue_index.job(id).copied() {
            update_indexed_job(self, id, old, JobLoad::default(), QueuePosition::NotPending, out);
        }
        self.jobs.mark_changed(id);
    }
}

fn reindex_job(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    let known = tables.queue_index.job(id).copied();
    let indexed = match known {
        // The job has started in one of its queues, or waits in all of them again.
        Some(old)
            if old.is_queue_undecided.is_some()
                && old.is_queue_undecided != Some(tables.jobs().is_queue_undecided(id)) =>
        {
            update_indexed_job(tables, id, old, JobLoad::default(), QueuePosition::NotPending, out);
            new_indexed_job(tables, id).map(|new| IndexedJob { waiting_since: old.waiting_since, ..new })
        }
        Some(old) => Some(old),
        None => new_indexed_job(tables, id),
    };
    // A job that has been forgotten stays out of the index.
    let Some(old) = indexed else { return };
    let load = tables.queues().load_of_job(id, tables.queue_index.subqueue(old.subqueue).queue);
    let position = tables.queues().position_of_job(id, load);
    if load != old.load || position != old.position {
        update_indexed_job(tables, id, old, load, position, out);
    }
}

fn update_indexed_job(
    tables: &mut Tables,
    id: JobId,
    old: IndexedJob,
    load: JobLoad,
    position: QueuePosition,
    out: &mut Vec<ClusterAction>,
) {
    tables.queue_index.update_load(id, &old, load);
    tables.queue_index.pending.set_queue_position(id, old.subqueue, old.position, position);
    if load.runs != old.load.runs && !tables.queue_index.subqueue(old.subqueue).class.licenses.is_empty() {
        licenses::update_license_usage(tables, id, load.runs);
    }
    if load.jobs > 0 {
        let waits_anew = load.cores > old.load.cores || old.position == QueuePosition::HeldBack;
        let waiting_since = if waits_anew { tables.queue_index.now() } else { old.waiting_since };
        tables.queue_index.insert_job(id, IndexedJob { load, position, waiting_since, ..old });
    } else {
        tables.queue_index.remove_job(id);
        fair_share::save_usage(tables, tables.queue_index.subqueue(old.subqueue).association, out);
    }
    for at in [old.subqueue].into_iter().chain(tables.queue_index.other_subqueues(id).to_vec()) {
        let subqueue = tables.queue_index.subqueue(at);
        // No pass reaches the end of a long subqueue.
        let is_far = subqueue.pending.len() > 2 * SKIPPED_JOBS_MAX && subqueue.pending.last() == Some(&id);
        // A job that leaves the subqueue without cores may have held others back.
        if position != old.position && !is_far && (position != QueuePosition::NotPending || load.cores == 0) {
            tables.pass.request_pass();
        }
        let first = subqueue.pending.first().copied();
        let head = subqueue.head.map(|head| head.id);
        if first != head || (first == Some(id) && load.cores != old.load.cores) {
            tables.queue_index.pending.set_head_since(at, tables.queue_index.now());
            update_subqueue_head(tables, at);
        }
    }
    if load.jobs == 0 {
        tables.queue_index.pending.forget_other_subqueues(id);
    }
}

fn new_indexed_job(tables: &mut Tables, id: JobId) -> Option<IndexedJob> {
    let mut is_queue_undecided = None;
    let mut is_step = false;
    let subqueue = if let Some(entry) = tables.durable.jobs.get(&id) {
        let request = &entry.resource_request;
        is_step = matches!(tables.jobs().allocation_of(id), Some(outer) if outer != id);
        let mut subqueues = Vec::new();
        if !request.policy().queues.is_empty() {
            is_queue_undecided = Some(tables.jobs().is_queue_undecided(id));
            for queue in tables.admission().candidate_queues(id) {
                subqueues.push(tables.queue_index.ensure_subqueue_in(queue, entry.uid, request));
            }
        }
        if subqueues.len() > 1 {
            tables.queue_index.pending.set_other_subqueues(id, subqueues.split_off(1));
        }
        match subqueues.first() {
            Some(first) => *first,
            None => tables.queue_index.ensure_subqueue(entry.uid, request),
        }
    } else {
        // An allocation of an earlier release has no job.
        let uid = tables.durable.allocations.get(&id)?.uid;
        tables.queue_index.ensure_subqueue(uid, &ResourceRequest::default())
    };
    Some(IndexedJob {
        subqueue,
        load: JobLoad::default(),
        waiting_since: 0,
        is_step,
        is_queue_undecided,
        position: QueuePosition::NotPending,
    })
}
