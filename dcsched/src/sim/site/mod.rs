//! Simulates a fault-free site in virtual time: the real cluster core, obedient nodes, and a disk that syncs at once.
//! Used to study scheduling order in transcripts, workload replays and benchmarks.

mod baseline;
mod checkpoints;
pub mod model;
pub mod preempt;
pub mod replay;
mod scripts;
pub mod swf;

pub use checkpoints::SimCheckpointing;
pub use scripts::ScriptRun;

use dc_job::job::{JobSpec, SubtaskNeed};
use dc_model::cluster::node::NodeIncarnation;
use dc_model::cluster::{
    AllocationRequest, ClusterRecord, MoveCause, MoveNote, NodeRequest, ResourceRequest, ShapeRequest,
};
use dc_model::codec::{ByteReader, ByteWriter};
use dc_model::job::Array;
use dc_model::wire::{EndReport, FromStarter};
use dc_model::{Attempt, GresCounts, GresDevice, JobUuid, MpiFamily, Outcome, SubtaskId, Tick, Topology};
use dcsched_core::cluster::{
    Cluster, ClusterAction, ClusterConfig, ClusterEvent, DecodedSubmission, JobId, JobSubmission, NodeId,
    NodeRegistration,
};
use dcsched_core::cluster::{complete_shape, is_preemption_enabled};
use std::collections::{BTreeMap, VecDeque};

pub const SECOND_NS: u64 = 1_000_000_000;

/// A simulated job's subtasks, all alike.
#[derive(Clone, Copy, Debug)]
pub struct SiteJobWorkload {
    pub subtasks: u32,
    pub cores: u32,
    pub cells: u64,
    pub mem_bytes: u64,
    pub gpus: u32,
    pub is_mpi: bool,
    /// The fewest ranks of an MPI job; 0: one for each subtask.
    pub ranks_min: u32,
    pub is_array: bool,
    /// The true time of a subtask, which the core does not see.
    pub run_time_ns: u64,
    pub fails: bool,
    /// How the kernel checkpoints. Not in the job record.
    pub saving: SimCheckpointing,
    /// If set, each attempt ends at once with this outcome. Not in the job record.
    pub forced_outcome: Option<Outcome>,
}

impl SiteJobWorkload {
    /// One subtask on one core.
    #[must_use]
    pub fn single_subtask(run_time_ns: u64) -> Self {
        Self {
            subtasks: 1,
            cores: 1,
            cells: 1,
            mem_bytes: 0,
            gpus: 0,
            is_mpi: false,
            ranks_min: 0,
            is_array: false,
            run_time_ns,
            fails: false,
            saving: SimCheckpointing::default(),
            forced_outcome: None,
        }
    }

    /// Encodes the workload as a stand-in for a job record.
    fn encode(self) -> Vec<u8> {
        let mut w = ByteWriter::new();
        [self.subtasks, self.cores].into_iter().for_each(|value| w.u32(value));
        [self.cells, self.run_time_ns].into_iter().for_each(|value| w.u64(value));
        w.u64(self.mem_bytes);
        [self.gpus, self.ranks_min].into_iter().for_each(|value| w.u32(value));
        [self.is_mpi, self.is_array, self.fails].into_iter().for_each(|value| w.u8(value.into()));
        w.bytes
    }

    fn decode(record: &[u8]) -> Option<Self> {
        let mut r = ByteReader::new(record);
        let subtasks = r.u32().ok()?;
        let cores = r.u32().ok()?;
        let cells = r.u64().ok()?;
        let run_time_ns = r.u64().ok()?;
        Some(Self {
            subtasks,
            cores,
            cells,
            run_time_ns,
            mem_bytes: r.u64().ok()?,
            gpus: r.u32().ok()?,
            ranks_min: r.u32().ok()?,
            is_mpi: r.bool().ok()?,
            is_array: r.bool().ok()?,
            fails: r.bool().ok()?,
            saving: SimCheckpointing::default(),
            forced_outcome: None,
        })
    }

    fn spec(self) -> JobSpec {
        let need = SubtaskNeed { cells: self.cells, cores: self.cores, mem_bytes: self.mem_bytes };
        let topology = Topology { host: String::new(), cores: Vec::new(), numa: Vec::new() };
        let plain = JobSpec::with_defaults(vec![need; self.subtasks as usize], self.subtasks);
        JobSpec { topology, releases_cores: true, ..plain }.with_options(|options| {
            options.mpi = if self.is_mpi { Some(MpiFamily::Pmi) } else { None };
            options.ranks_min = if self.ranks_min > 0 { Some(self.ranks_min) } else { None };
            options.array =
                if self.is_array { Array::parse(&format!("1-{}", self.subtasks)).ok() } else { None };
            options.resources = GresCounts::from_devices(&gpu_devices(self.gpus));
        })
    }
}

/// The topology of a node with one NUMA domain.
#[must_use]
pub fn node_topology(cores: u32, mem_bytes: u64) -> Topology {
    let mut topology = Topology::uniform(cores, cores, cores);
    topology.numa.iter_mut().for_each(|domain| domain.memory_bytes = mem_bytes);
    topology
}

#[must_use]
pub fn gpu_devices(count: u32) -> Vec<GresDevice> {
    (0..count)
        .map(|index| GresDevice { kind: "gpu".to_owned(), index, numa: None, model: String::new() })
        .collect()
}

fn spec_of(_: &ResourceRequest, record: &[u8]) -> Option<JobSpec> {
    SiteJobWorkload::decode(record).map(SiteJobWorkload::spec)
}

/// Builds the resource request of a batch script. A `cores` of 0 asks for whole nodes.
#[must_use]
pub fn script_request(nodes_min: u32, cores: u32, time_limit_ns: Option<u64>) -> ResourceRequest {
    let nodes = NodeRequest { nodes_min, ..NodeRequest::default() };
    let holds = AllocationRequest { nodes, cores, time_limit_ns, ..AllocationRequest::default() };
    ResourceRequest { own_allocation: Some(holds.into()), ..ResourceRequest::default() }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SiteObservation {
    Launched(JobId, NodeId),
    Ended(JobId, u8),
    Asked(JobId),
    /// The preempted job, and the job that it is stopped for.
    Preempted(JobId, JobId),
    Moved(JobId, MoveCause),
}

#[derive(Clone, Copy, Debug)]
struct SiteAttempt {
    node: NodeId,
    attempt: Attempt,
    started_at: Tick,
    outcome: Outcome,
    progress: checkpoints::SimAttemptProgress,
}

#[derive(Debug)]
pub struct SimSite {
    pub core: Cluster,
    pub now: Tick,
    pub observations: Vec<(Tick, SiteObservation)>,
    /// All records, if the caller sets this to `Some` before the first.
    pub journal: Option<Vec<ClusterRecord>>,
    /// Running attempts, sorted by end time.
    running: BTreeMap<(Tick, JobUuid, SubtaskId), SiteAttempt>,
    pub kernels: checkpoints::SimKernels,
    pub scripts: scripts::SimScripts,
    forced_outcomes: BTreeMap<JobUuid, Outcome>,
    /// Start reports not yet delivered to the core. Only preemption needs them.
    pending_start_reports: VecDeque<ClusterEvent>,
    submissions: u64,
    refusal: String,
}

/// Returns the cluster configuration of a simulated site. Its nodes send no heartbeats, so leases are set never to end.
fn sim_cluster_config() -> ClusterConfig {
    ClusterConfig {
        lease_ns: u64::MAX / 2,
        jobs_max: usize::MAX,
        ended_jobs_max: 100,
        ended_retention_ns: u64::MAX,
        ..ClusterConfig::default()
    }
}

impl Default for SimSite {
    fn default() -> Self {
        Self::with_core(Cluster::new(sim_cluster_config()).with_spec_decoder(spec_of))
    }
}

impl SimSite {
    fn with_core(core: Cluster) -> Self {
        let mut site = Self {
            core,
            now: 0,
            observations: Vec::new(),
            journal: None,
            running: BTreeMap::new(),
            kernels: Default::default(),
            forced_outcomes: BTreeMap::new(),
            pending_start_reports: VecDeque::new(),
            submissions: 0,
            scripts: Default::default(),
            refusal: String::new(),
        };
        site.step(ClusterEvent::Start);
        site
    }

    /// Registers the nodes n1, n2, ... with 16 GiB each.
    pub fn add_nodes(&mut self, count: u32, cores: u32, devices: &[GresDevice]) {
        for node in 1..=count {
            self.add_node(&format!("n{node}"), Topology::uniform(cores, cores, cores), devices);
        }
    }

    /// Registers a node on which nothing runs.
    pub fn add_node(&mut self, name: &str, topology: Topology, devices: &[GresDevice]) {
        self.step(ClusterEvent::Registered(Box::new(NodeRegistration {
            name: name.to_owned(),
            incarnation: NodeIncarnation { boot_id: [1; 16], start_count: 1, state_dir_id: [1; 16] },
            uptime_ns: 0,
            topology,
            speed_permille: 0,
            memory_max_bytes: 0,
            devices: devices.to_vec(),
        })));
        self.core
            .tables()
            .node_by_name(name)
            .into_iter()
            .for_each(|node| self.step(ClusterEvent::ListingComplete { node }));
    }

    /// Submits a script with this shape, or an array of so many tasks, as sbatch does.
    pub fn submit_shape(
        &mut self,
        request: ResourceRequest,
        shape: ShapeRequest,
        array_tasks: Option<u32>,
        run_time_ns: u64,
    ) -> Result<JobId, String> {
        const UID: u32 = 1000;
        let own_allocation = request.own_allocation.filter(|_| array_tasks.is_none());
        let mut request = ResourceRequest { shape: Some(shape.into()), own_allocation, ..request };
        let mut work = SiteJobWorkload::single_subtask(run_time_ns);
        work.is_array = array_tasks.is_some();
        work.subtasks = array_tasks.unwrap_or(1);
        if let Some(need) = complete_shape(self.core.tables(), UID, &mut request) {
            work.cores = need.cores;
            work.mem_bytes = need.mem_bytes;
        }
        self.submit(UID, request, work)
    }

    /// Simulates a power cut: rebuilds the core from the journal, through a snapshot, with all nodes gone. Returns
    /// `None` if that fails.
    pub fn restart(&mut self, rules: ClusterEvent) -> Option<()> {
        let mut replayed = Cluster::new(sim_cluster_config()).with_spec_decoder(spec_of);
        self.journal.as_ref()?.iter().try_for_each(|record| replayed.replay(record, spec_of).ok())?;
        self.core = Cluster::from_snapshot(
            sim_cluster_config(),
            &replayed.tables().snapshot().to_vec(),
            &mut spec_of,
        )
        .ok()?
        .with_spec_decoder(spec_of);
        self.running.clear();
        self.step(rules);
        self.step(ClusterEvent::Start);
        Some(())
    }

    /// Submits a job. Returns its number, or the reason for refusal.
    pub fn submit(
        &mut self,
        uid: u32,
        resource_request: ResourceRequest,
        work: SiteJobWorkload,
    ) -> Result<JobId, String> {
        self.submissions += 1;
        let key = u128::from(self.submissions).to_be_bytes();
        let uuid = JobUuid(key);
        let resource_request = Box::new(ResourceRequest { detached: true, ..resource_request });
        self.kernels.add(uuid, work.saving);
        self.forced_outcomes.extend(work.forced_outcome.map(|outcome| (uuid, outcome)));
        let job = JobSubmission {
            uuid,
            key,
            uid,
            resource_request,
            record: work.encode().into(),
            decoded: DecodedSubmission::from_spec(work.spec()),
        };
        self.submit_to_core(job)
    }

    fn submit_to_core(&mut self, job: JobSubmission) -> Result<JobId, String> {
        let uuid = job.uuid;
        self.step(ClusterEvent::Submit { request: 0, job: Box::new(job) });
        self.core.tables().job_by_uuid(uuid).ok_or_else(|| std::mem::take(&mut self.refusal))
    }

    /// Handles an event and all that follows from it at the same instant.
    pub fn step(&mut self, mut event: ClusterEvent) {
        let mut out = Vec::new();
        loop {
            let before = self.core.last_seq();
            self.core.step(self.now, event, &mut out);
            out.drain(..).for_each(|action| self.perform(action));
            event = if self.core.last_seq() > before {
                ClusterEvent::Durable { seq: self.core.last_seq() }
            } else if let Some(report) = self.pending_start_reports.pop_front() {
                report
            } else {
                return;
            };
        }
    }

    fn perform(&mut self, action: ClusterAction) {
        match action {
            ClusterAction::Append { record, .. } => {
                if let ClusterRecord::Preempted { job, by, .. } = record {
                    self.observations.push((self.now, SiteObservation::Preempted(job, by)));
                }
                if let ClusterRecord::MoveNoted { job, note: MoveNote::Stopped { cause, .. } } = record {
                    self.observations.push((self.now, SiteObservation::Moved(job, cause)));
                }
                if let Some(journal) = &mut self.journal {
                    journal.push(record);
                }
            }
            ClusterAction::Launch { node, job, subtask, attempt, .. } => {
                self.launch(node, job, subtask, attempt)
            }
            ClusterAction::LaunchGang { node, job, attempt, members, .. } => {
                members
                    .iter()
                    .flat_map(|it| &it.subtasks)
                    .for_each(|subtask| self.launch(node, job, *subtask, attempt));
            }
            ClusterAction::Stop { job, signal, .. } if self.kernels.ignores_signal(job, signal) => {}
            ClusterAction::Stop { job, subtask, signal, .. } => {
                let Some((_, running)) = self.take_running(job, subtask) else { return };
                let stopped = SiteAttempt { outcome: Outcome::Signalled(signal), ..running };
                self.running.insert((self.now, job, subtask), stopped);
            }
            ClusterAction::RequestCheckpoint { job, subtask, within_ns: 1.., .. } => {
                self.on_checkpoint_request(job, subtask)
            }
            ClusterAction::Ended { job, status } => {
                self.core.tables().job(job).into_iter().for_each(|view| self.scripts.forget(view.uuid()));
                self.observations.push((self.now, SiteObservation::Ended(job, status)))
            }
            ClusterAction::Refused { text, .. } => self.refusal = text,
            _ => {}
        }
    }

    fn launch(&mut self, node: NodeId, job: JobId, subtask: SubtaskId, attempt: Attempt) {
        let Some(view) = self.core.tables().job(job) else { return };
        let of_record = || {
            SiteJobWorkload::decode(&view.record())
                .map(|it| ScriptRun { time_ns: it.run_time_ns, fails: it.fails })
        };
        let Some(work) = self.scripts.run_of(view.uuid(), subtask).or_else(of_record) else { return };
        let (run_time_ns, progress) =
            self.kernels.launch(self.now, (view.uuid(), subtask, attempt), work.time_ns);
        let forced_outcome = self.forced_outcomes.get(&view.uuid());
        let (run_time_ns, outcome) = match forced_outcome {
            Some(forced) => (0, *forced),
            None => (run_time_ns, Outcome::Exited(work.fails.into())),
        };
        if is_preemption_enabled(self.core.tables()) && !outcome.is_start_failure() {
            let report = Box::new(FromStarter::Started { subtask, attempt, pid: 1, from: None });
            self.pending_start_reports.push_back(ClusterEvent::StarterReport {
                node,
                job: view.uuid(),
                starter: 1,
                seq: 0,
                report,
            });
        }
        let running = SiteAttempt { node, attempt, started_at: self.now, outcome, progress };
        self.running.insert((self.now.saturating_add(run_time_ns), view.uuid(), subtask), running);
        self.observations.push((self.now, SiteObservation::Launched(job, node)));
    }

    /// Removes a running attempt, and returns it with its end time.
    fn take_running(&mut self, job: JobUuid, subtask: SubtaskId) -> Option<(Tick, SiteAttempt)> {
        let key = *self.running.keys().find(|key| (key.1, key.2) == (job, subtask))?;
        Some((key.0, self.running.remove(&key)?))
    }

    /// When the next subtask ends.
    #[must_use]
    pub fn next_subtask_end(&self) -> Option<Tick> {
        self.running.keys().next().map(|key| key.0)
    }

    pub fn run_until(&mut self, until: Tick) {
        while let Some(next) = [self.next_subtask_end(), self.kernels.due(), self.core.next_deadline()]
            .into_iter()
            .flatten()
            .min()
            .filter(|at| *at <= until)
        {
            self.now = self.now.max(next);
            let Some(ended) = self.running.first_entry().filter(|it| it.key().0 == next) else {
                let event = self.run_next_kernel_event();
                self.step(event.unwrap_or(ClusterEvent::Deadline));
                continue;
            };
            let ((_, job, subtask), running @ SiteAttempt { node, attempt, started_at, outcome, .. }) =
                ended.remove_entry();
            self.scripts.on_run_ended(job, subtask, started_at..self.now);
            self.kernels.on_ended(self.now, (job, subtask), &running);
            let report = Box::new(FromStarter::Ended(EndReport {
                subtask,
                attempt,
                outcome,
                ran_ns: self.now - started_at,
                stopped: matches!(outcome, Outcome::Signalled(_)),
                checkpoint: None,
                progress_cells: 0,
                result: None,
                oom_seen: false,
                usage: Default::default(),
            }));
            self.step(ClusterEvent::StarterReport { node, job, starter: 1, seq: 0, report });
        }
        self.now = until;
    }
}
