//! The core with its journal. No other file of this test calls a method of `Cluster`.

use crate::kind::decode_spec;
use dc_model::cluster::{Change, ClusterRecord, ResourceRequest};
use dc_model::job::Array;
use dc_model::{SubtaskId, Tick};
use dcsched_core::cluster::{
    ArrayTaskNeed, Cluster, ClusterAction, ClusterConfig, ClusterEvent, JobId, NodeId,
};
use dcsched_core::cluster::{check_change, check_suspension, check_task_suspension, complete_shape};

pub struct Scheduler {
    core: Cluster,
    journal: Vec<ClusterRecord>,
}

impl Scheduler {
    pub fn from_journal(journal: Vec<ClusterRecord>) -> Self {
        let config = ClusterConfig { min_job_age_ns: 5 * crate::MINUTE, ..ClusterConfig::default() };
        let mut core = Cluster::new(config).with_spec_decoder(decode_spec);
        for record in &journal {
            if let Err(error) = core.replay(record, decode_spec) {
                panic!("cannot replay {record:?}: {error:?}");
            }
        }
        core.set_last_seq(journal.len() as u64);
        Self { core, journal }
    }

    pub fn step(&mut self, now: Tick, event: ClusterEvent) -> Vec<ClusterAction> {
        let mut actions = Vec::new();
        self.core.step(now, event, &mut actions);
        for action in &actions {
            if let ClusterAction::Append { record, .. } = action {
                self.journal.push(record.clone());
            }
        }
        actions
    }

    pub fn journal(&self) -> &[ClusterRecord] {
        &self.journal
    }

    pub fn next_deadline(&self) -> Option<Tick> {
        self.core.next_deadline()
    }

    pub fn complete_shape(&self, uid: u32, request: &mut ResourceRequest) -> Option<ArrayTaskNeed> {
        complete_shape(self.core.tables(), uid, request)
    }

    pub fn refusal_of_change(&self, job: JobId, change: &Change) -> Option<String> {
        let error = check_change(self.core.tables(), job, change).err()?;
        Some(error.to_string())
    }

    pub fn refusal_of_suspension(&self, job: JobId, is_suspended: bool) -> Option<String> {
        let error = check_suspension(self.core.tables(), job, is_suspended).err()?;
        Some(error.to_string())
    }

    pub fn refusal_of_task_suspension(&self, job: JobId, tasks: &Array) -> Option<String> {
        let error = check_task_suspension(self.core.tables(), job, tasks).err()?;
        Some(error.to_string())
    }

    /// The limit that the daemon puts into the launch of a task, if it is not that of the array.
    pub fn own_task_limit_s(&self, job: JobId, subtask: SubtaskId) -> Option<u32> {
        let (_, order) = self.core.tables().task_order(job, subtask)?;
        self.core.tables().own_task_limit_s(job, subtask).map(|_| order.time_limit_s)
    }

    pub fn drain_outcomes(&self, node: NodeId) -> Vec<String> {
        self.core.status().drain_outcomes(&[node])
    }
}
