//! The few changes that a component may make to the tables itself.

use crate::cluster::planning::priority::fair_share::{self, ChargedLoad};
use dc_model::cluster::ClusterRecord;
use dc_model::{JobId, NodeId, SubtaskId, Tick};
use dcsched_state::{ClusterAction, Tables};
use std::ops::{Deref, Range};

/// The tables can be read through it, and show each change at once.
pub(crate) struct Effects<'a> {
    tables: &'a mut Tables,
    out: &'a mut Vec<ClusterAction>,
}

impl Deref for Effects<'_> {
    type Target = Tables;

    fn deref(&self) -> &Tables {
        self.tables
    }
}

impl<'a> Effects<'a> {
    pub fn new(tables: &'a mut Tables, out: &'a mut Vec<ClusterAction>) -> Self {
        Self { tables, out }
    }

    pub fn commit(&mut self, record: ClusterRecord) {
        self.tables.commit_record(record, self.out);
    }

    pub fn emit(&mut self, action: ClusterAction) {
        self.out.push(action);
    }

    pub fn request_sync(&mut self) {
        self.tables.journal.request_sync(self.out);
    }

    pub fn request_pass(&mut self) {
        self.tables.pass.request_pass();
    }

    pub fn request_pass_at(&mut self, at: Tick) {
        self.tables.pass.schedule_pass_at(at);
    }

    /// Requests a starter on a node if the job has none there.
    pub fn open_starters(&mut self, job: JobId, node: NodeId) {
        self.tables.open_starters(job, node, self.out);
    }

    /// Takes a period off a job's run time: its usage is refunded, and its time limit moves.
    pub fn pause_job(&mut self, now: Tick, job: JobId, load: ChargedLoad, time: Range<Tick>) {
        self.commit(ClusterRecord::Paused { job, until: time.end, ns: time.end - time.start });
        self.refund_usage(job, load, time);
        self.tables.set_time_limit_deadline(now, job);
        self.tables.set_allocation_deadline(job);
    }

    pub fn refund_usage(&mut self, job: JobId, load: ChargedLoad, time: Range<Tick>) {
        fair_share::refund_usage(self.tables, job, load, time, self.out);
    }

    pub fn restart_orphan_deadline(&mut self, now: Tick, job: JobId) {
        self.tables.restart_orphan_deadline(now, job);
    }

    pub fn record_checkpoint(&mut self, job: JobId, subtask: SubtaskId) {
        self.tables.jobs.record_checkpoint(self.tables.queue_index.now(), job, subtask);
    }
}
