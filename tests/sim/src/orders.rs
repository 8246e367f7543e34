//! The scheduler's orders to starters: batched for each starter, as dcsched does.

use crate::features::{gathers, memory, moves};
use crate::random_jobs::{job_index, job_uuid};
use crate::run::ClusterSimulation;
use crate::violation::SimAttemptKey;
use dc_job::core_pool::RankPlacement;
use dc_model::cluster::ToNode;
use dc_model::wire::{
    AttemptLaunch, FrameBuffer, FromStarter, LaunchResources, OpenMpSetup, StarterHello, ToStarter,
};
use dc_model::{JobId, JobUuid, NodeId, Rank};

pub fn read_report(frame: &[u8]) -> Option<FromStarter> {
    let mut buffer = FrameBuffer::default();
    buffer.push(frame);
    let (kind, body) = buffer.next_frame().ok()??;
    FromStarter::decode(kind, body).ok()
}

impl ClusterSimulation {
    pub fn open_job(&mut self, node: NodeId, id: JobId, job: JobUuid) {
        let wanted = &self.jobs[job_index(job)];
        let (uid, mut hello) = (wanted.uid, Vec::new());
        let first = StarterHello {
            job,
            spool: Vec::new(),
            cwd: b"/".to_vec(),
            program: b"/kernel".to_vec(),
            argv: vec![b"kernel".to_vec()],
            env: Vec::new(),
            ranks: wanted.work.ranks,
            grace_ms: 1000,
            openmp: OpenMpSetup::Unchanged,
            streams: Default::default(),
            limits: None,
            placement: None,
            options: Default::default(),
            broadcast_dir: None,
            host: Default::default(),
        };
        ToStarter::Hello(Box::new(first)).encode(&mut hello);
        self.send_orders(node, job);
        self.send_to_node(node, ToNode::Open { job, id: id.0, uid, record: Vec::new(), hello });
    }

    /// Checks a launch that the core has decided on, and builds its order.
    pub fn checked_launch(
        &mut self,
        node: NodeId,
        id: JobId,
        key: SimAttemptKey,
        rank: Rank,
        placement: &RankPlacement,
    ) -> AttemptLaunch {
        let (job, subtask, attempt) = key;
        let cpus = &placement.cpus.union(&placement.allowed_cpus);
        let mut mem_bytes = 0;
        if let Some((world, checker)) = self.observe() {
            moves::check_launch(&world, checker, key, node);
            gathers::check_launch(&world, checker, key, node);
            mem_bytes = memory::limit_of_launch(&world, checker, id, key, placement);
        }
        self.checker.attempt_mut(key).mem_bytes = mem_bytes;
        self.check_allocation_cpus(node, id, cpus);
        if !self.checker.attempt_mut(key).is_held {
            self.check_launch_allowed(id, key);
        }
        self.check_script_nodes(node, id, key);
        self.checker.on_launch_ordered(key, self.node_indices[&node], node, cpus, self.queue.now);
        if let Some(scheduler) = &mut self.scheduler
            && let Some(view) = scheduler.cluster.tables().job(id)
            && (view.launch_waits_for_journal(subtask) || view.resource_request().step.is_some())
        {
            scheduler.held_until_durable.insert(job_uuid(job), self.disk.records.len());
        }
        self.maybe_crash_soon(self.node_indices[&node]);
        let need = self.jobs[job].work.needs[subtask.index()];
        let allowed_cpus = placement.allowed_cpus.clone();
        AttemptLaunch {
            subtask,
            attempt,
            rank,
            cpus: placement.cpus.clone(),
            cores: need.cores,
            numa: None,
            resources: LaunchResources { mem_bytes, allowed_cpus, ..LaunchResources::default() },
            cells: need.cells,
            block: None,
            args: Vec::new(),
            resume_before: None,
            predecessor: None,
            follows_unused_grants: false,
        }
    }

    pub fn queue_order(&mut self, node: NodeId, job: JobUuid, order: &ToStarter) {
        if let Some(scheduler) = &mut self.scheduler {
            order.encode(scheduler.orders.entry((node, job)).or_default());
        }
    }

    pub fn send_orders(&mut self, node: NodeId, job: JobUuid) {
        if let Some(frames) = self.scheduler.as_mut().and_then(|it| it.orders.remove(&(node, job))) {
            self.send_to_node(node, ToNode::StarterFrames { job, frames });
        }
    }

    pub fn send_all_orders(&mut self) {
        let Some(scheduler) = &mut self.scheduler else { return };
        scheduler.held_until_durable.retain(|_, mark| *mark > self.disk.durable_count);
        let ready =
            scheduler.orders.keys().filter(|(_, job)| !scheduler.held_until_durable.contains_key(job));
        for (node, job) in ready.copied().collect::<Vec<_>>() {
            self.send_orders(node, job);
        }
    }
}
