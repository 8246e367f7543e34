//! The scheduler's orders to starters: batched for each starter, as dcsched does.

use crate::any::{index, uuid};
use crate::run::World;
use crate::violation::Key;
use dc_model::cluster::ToNode;
use dc_model::wire::{FrameBuffer, FromStarter, Hello, Launch, OpenMp, ToStarter};
use dc_model::{CpuSet, JobUuid, Rank};
use dcsched_core::cluster::Cluster;

pub fn read_report(frame: &[u8]) -> Option<FromStarter> {
    let mut buffer = FrameBuffer::default();
    buffer.push(frame);
    let (kind, body) = buffer.next_frame().ok()??;
    FromStarter::decode(kind, body).ok()
}

impl World {
    pub fn open_job(&mut self, node: u32, id: u64, job: JobUuid) {
        let wanted = &self.jobs[index(job)];
        let (uid, mut hello) = (wanted.uid, Vec::new());
        let first = Hello {
            job,
            spool: Vec::new(),
            cwd: b"/".to_vec(),
            program: b"/kernel".to_vec(),
            argv: vec![b"kernel".to_vec()],
            env: Vec::new(),
            ranks: wanted.work.ranks,
            grace_ms: 1000,
            openmp: OpenMp::Untold,
            streams: Default::default(),
            limits: None,
            place: None,
            options: Default::default(),
            broadcast_dir: None,
            host: Default::default(),
        };
        ToStarter::Hello(Box::new(first)).encode(&mut hello);
        self.send_orders(node, job);
        self.send_down(node, ToNode::Open { job, id, uid, record: Vec::new(), hello });
    }

    /// Checks a launch that the core has decided on, and builds its order.
    pub fn launch(&mut self, node: u32, id: u64, key: Key, rank: Rank, cpus: &CpuSet) -> Launch {
        let (job, subtask, attempt) = key;
        self.check_holds(node, id, cpus);
        self.check_waits(id, key);
        self.check_script_nodes(node, id, key);
        self.checker.on_ordered(key, self.numbers[&node], node, cpus, self.queue.now);
        let is_rerun =
            |cluster: &Cluster| cluster.job(id).is_some_and(|view| view.interruption(subtask).is_some());
        if let Some(scheduler) = &mut self.scheduler
            && (self.jobs[job].wants.no_requeue
                || self.jobs[job].wants.step.is_some()
                || is_rerun(&scheduler.cluster))
        {
            scheduler.marks.insert(uuid(job), self.disk.records.len());
        }
        self.maybe_crash_soon(self.numbers[&node]);
        let need = self.jobs[job].work.needs[subtask.index()];
        Launch {
            subtask,
            attempt,
            rank,
            cpus: cpus.clone(),
            cores: need.cores,
            numa: None,
            resources: Default::default(),
            cells: need.cells,
            block: None,
            args: Vec::new(),
            before: None,
            after: None,
        }
    }

    pub fn order(&mut self, node: u32, job: JobUuid, order: &ToStarter) {
        if let Some(scheduler) = &mut self.scheduler {
            order.encode(scheduler.orders.entry((node, job)).or_default());
        }
    }

    pub fn send_orders(&mut self, node: u32, job: JobUuid) {
        if let Some(frames) = self.scheduler.as_mut().and_then(|it| it.orders.remove(&(node, job))) {
            self.send_down(node, ToNode::Order { job, frames });
        }
    }

    pub fn send_all_orders(&mut self) {
        let Some(scheduler) = &mut self.scheduler else { return };
        scheduler.marks.retain(|_, mark| *mark > self.disk.durable);
        let ready = scheduler.orders.keys().filter(|(_, job)| !scheduler.marks.contains_key(job));
        for (node, job) in ready.copied().collect::<Vec<_>>() {
            self.send_orders(node, job);
        }
    }
}
