//! Simulates a fault-free site in virtual time: the real cluster core, obedient nodes, and a disk that syncs at once.
//! Used to study scheduling order in transcripts, workload replays and benchmarks.

mod baseline;
mod checkpoints;
pub mod model;
pub mod preempt;
pub mod replay;
pub mod swf;

pub use checkpoints::Saving;

use dc_model::cluster::node::Incarnation;
use dc_model::cluster::{AllocationWants, ClusterRecord, NodeWants, Wants};
use dc_model::codec::{Reader, Writer};
use dc_model::job::Array;
use dc_model::wire::FromStarter;
use dc_model::{Attempt, Counts, Device, JobUuid, MpiFamily, Outcome, SubtaskId, Tick, Topology};
use dcsched_core::cluster::{Action, Cluster, Config, Event, JobId, NodeId, Registration, Submission, Told};
use dcsched_core::job::{JobSpec, Need};
use std::collections::{BTreeMap, VecDeque};

pub const SECOND: u64 = 1_000_000_000;

/// A simulated job's subtasks, all alike.
#[derive(Clone, Copy, Debug)]
pub struct Work {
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
    pub takes_ns: u64,
    pub fails: bool,
    /// How the kernel checkpoints. Not in the job record.
    pub saving: Saving,
    /// If set, each attempt ends at once with this outcome. Not in the job record.
    pub mistake: Option<Outcome>,
}

impl Work {
    /// One subtask on one core.
    #[must_use]
    pub fn of(takes_ns: u64) -> Self {
        Self {
            subtasks: 1,
            cores: 1,
            cells: 1,
            mem_bytes: 0,
            gpus: 0,
            is_mpi: false,
            ranks_min: 0,
            is_array: false,
            takes_ns,
            fails: false,
            saving: Saving::default(),
            mistake: None,
        }
    }

    /// Encodes the workload as a stand-in for a job record.
    fn encode(self) -> Vec<u8> {
        let mut w = Writer::new();
        [self.subtasks, self.cores].into_iter().for_each(|value| w.u32(value));
        [self.cells, self.takes_ns].into_iter().for_each(|value| w.u64(value));
        w.u64(self.mem_bytes);
        [self.gpus, self.ranks_min].into_iter().for_each(|value| w.u32(value));
        [self.is_mpi, self.is_array, self.fails].into_iter().for_each(|value| w.u8(value.into()));
        w.bytes
    }

    fn decode(record: &[u8]) -> Option<Self> {
        let mut r = Reader::new(record);
        let (subtasks, cores, cells, takes_ns) = (r.u32().ok()?, r.u32().ok()?, r.u64().ok()?, r.u64().ok()?);
        Some(Self {
            subtasks,
            cores,
            cells,
            takes_ns,
            mem_bytes: r.u64().ok()?,
            gpus: r.u32().ok()?,
            ranks_min: r.u32().ok()?,
            is_mpi: r.bool().ok()?,
            is_array: r.bool().ok()?,
            fails: r.bool().ok()?,
            saving: Saving::default(),
            mistake: None,
        })
    }

    fn spec(self) -> JobSpec {
        let need = Need { cells: self.cells, cores: self.cores, mem_bytes: self.mem_bytes };
        let topology = Topology { host: String::new(), cores: Vec::new(), numa: Vec::new() };
        let plain = JobSpec::plain(vec![need; self.subtasks as usize], self.subtasks);
        JobSpec { topology, releases: true, ..plain }
            .with(|it| it.mpi = self.is_mpi.then_some(MpiFamily::Pmi))
            .with(|it| it.ranks_min = (self.ranks_min > 0).then_some(self.ranks_min))
            .with(|it| {
                it.array = self.is_array.then(|| Array::parse(&format!("1-{}", self.subtasks)).ok()).flatten()
            })
            .with(|it| it.resources = Counts::of(&gpus(self.gpus)))
    }
}

#[must_use]
pub fn gpus(count: u32) -> Vec<Device> {
    (0..count)
        .map(|index| Device { kind: "gpu".to_owned(), index, numa: None, model: String::new() })
        .collect()
}

fn spec_of(_: &Wants, record: &[u8]) -> Option<JobSpec> {
    Work::decode(record).map(Work::spec)
}

/// The request of a batch script; 0 cores: whole nodes.
#[must_use]
pub fn script(nodes_min: u32, cores: u32, time_limit_ns: Option<u64>) -> Wants {
    let mut holds = AllocationWants::default();
    (holds.nodes, holds.cores, holds.time_limit_ns) =
        (NodeWants { nodes_min, ..NodeWants::default() }, cores, time_limit_ns);
    Wants { holds: Some(holds.into()), ..Wants::default() }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Seen {
    Launched(JobId, NodeId),
    Ended(JobId, u8),
    Asked(JobId),
    /// The preempted job, and the job that it is stopped for.
    Preempted(JobId, JobId),
}

#[derive(Clone, Copy, Debug)]
struct Running {
    node: NodeId,
    attempt: Attempt,
    began: Tick,
    outcome: Outcome,
    progress: checkpoints::Progress,
}

#[derive(Debug)]
pub struct Site {
    pub core: Cluster,
    pub now: Tick,
    pub seen: Vec<(Tick, Seen)>,
    /// All records, if the caller sets this to `Some` before the first.
    pub journal: Option<Vec<ClusterRecord>>,
    /// Running attempts, sorted by end time.
    running: BTreeMap<(Tick, JobUuid, SubtaskId), Running>,
    pub kernels: checkpoints::Kernels,
    mistakes: BTreeMap<JobUuid, Outcome>,
    /// Start reports not yet delivered to the core. Only preemption needs them.
    starts: VecDeque<Event>,
    submissions: u64,
    refusal: String,
}

/// Nodes send no heartbeats, so leases do not end.
fn config() -> Config {
    Config {
        lease_ns: u64::MAX / 2,
        jobs_max: usize::MAX,
        ended_max: 100,
        ended_ns: u64::MAX,
        ..Config::default()
    }
}

impl Default for Site {
    fn default() -> Self {
        let (core, refusal) = (Cluster::new(config()).with_specs(spec_of), String::new());
        let mut site = Self {
            core,
            now: 0,
            seen: Vec::new(),
            journal: None,
            running: BTreeMap::new(),
            kernels: Default::default(),
            mistakes: BTreeMap::new(),
            starts: VecDeque::new(),
            submissions: 0,
            refusal,
        };
        site.step(Event::Begin);
        site
    }
}

impl Site {
    /// Registers the nodes n1, n2, ... with 16 GiB each.
    pub fn add_nodes(&mut self, count: u32, cores: u32, devices: &[Device]) {
        for node in 1..=count {
            self.step(Event::Registered(Box::new(Registration {
                name: format!("n{node}"),
                incarnation: Incarnation { boot: [1; 16], start: 1, home: [1; 16] },
                up_ns: 0,
                topology: Topology::uniform(cores, cores, cores),
                speed_permille: 0,
                memory_max_bytes: 0,
                devices: devices.to_vec(),
            })));
            self.step(Event::Settled { node });
        }
    }

    /// Simulates a power cut: rebuilds the core from the journal, through a snapshot, with all nodes gone. Returns
    /// `None` if that fails.
    pub fn restart(&mut self, rules: Event) -> Option<()> {
        let mut replayed = Cluster::new(config()).with_specs(spec_of);
        self.journal.as_ref()?.iter().try_for_each(|record| replayed.replay(record, spec_of).ok())?;
        self.core = Cluster::state_from_bytes(config(), &replayed.state().to_vec(), &mut spec_of)
            .ok()?
            .with_specs(spec_of);
        self.running.clear();
        self.step(rules);
        self.step(Event::Begin);
        Some(())
    }

    /// Submits a job. Returns its number, or the reason for refusal.
    pub fn submit(&mut self, uid: u32, wants: Wants, work: Work) -> Result<JobId, String> {
        self.submissions += 1;
        let key = u128::from(self.submissions).to_be_bytes();
        let (uuid, wants) = (JobUuid(key), Box::new(Wants { detached: true, ..wants }));
        self.kernels.add(uuid, work.saving);
        self.mistakes.extend(work.mistake.map(|outcome| (uuid, outcome)));
        let job =
            Submission { uuid, key, uid, wants, record: work.encode().into(), told: Told::of(work.spec()) };
        self.step(Event::Submit { request: 0, job: Box::new(job) });
        self.core.job_by_uuid(uuid).ok_or_else(|| std::mem::take(&mut self.refusal))
    }

    /// Handles an event and all that follows from it at the same instant.
    pub fn step(&mut self, mut event: Event) {
        let mut out = Vec::new();
        loop {
            let before = self.core.seq();
            self.core.step(self.now, event, &mut out);
            out.drain(..).for_each(|action| self.perform(action));
            let durable = (self.core.seq() > before).then(|| Event::Durable { seq: self.core.seq() });
            let Some(next) = durable.or_else(|| self.starts.pop_front()) else { return };
            event = next;
        }
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Append { record, .. } => {
                if let ClusterRecord::Preempted { job, by, .. } = record {
                    self.seen.push((self.now, Seen::Preempted(job, by)));
                }
                if let Some(journal) = &mut self.journal {
                    journal.push(record);
                }
            }
            Action::Launch { node, job, subtask, attempt, .. } => self.launch(node, job, subtask, attempt),
            Action::LaunchGang { node, job, attempt, members, .. } => {
                members
                    .iter()
                    .flat_map(|it| &it.subtasks)
                    .for_each(|subtask| self.launch(node, job, *subtask, attempt));
            }
            Action::Stop { job, signal, .. } if self.kernels.ignores(job, signal) => {}
            Action::Stop { job, subtask, signal, .. } => {
                let Some((_, running)) = self.take_running(job, subtask) else { return };
                let stopped = Running { outcome: Outcome::Signalled(signal), ..running };
                self.running.insert((self.now, job, subtask), stopped);
            }
            Action::Save { job, subtask, .. } => self.on_save(job, subtask),
            Action::Ended { job, status } => self.seen.push((self.now, Seen::Ended(job, status))),
            Action::Refused { text, .. } => self.refusal = text,
            _ => {}
        }
    }

    fn launch(&mut self, node: NodeId, job: JobId, subtask: SubtaskId, attempt: Attempt) {
        let Some(view) = self.core.job(job) else { return };
        let Some(work) = Work::decode(&view.record()) else { return };
        let (takes_ns, progress) =
            self.kernels.launch(self.now, (view.uuid(), subtask, attempt), work.takes_ns);
        let mistake = self.mistakes.get(&view.uuid());
        let (takes_ns, outcome) =
            mistake.map_or((takes_ns, Outcome::Exited(work.fails.into())), |it| (0, *it));
        if self.core.preempts() && !outcome.is_start_failure() {
            let report = Box::new(FromStarter::Started { subtask, attempt, pid: 1, from: None });
            self.starts.push_back(Event::Report { node, job: view.uuid(), starter: 1, seq: 0, report });
        }
        let running = Running { node, attempt, began: self.now, outcome, progress };
        self.running.insert((self.now.saturating_add(takes_ns), view.uuid(), subtask), running);
        self.seen.push((self.now, Seen::Launched(job, node)));
    }

    /// Removes a running attempt, and returns it with its end time.
    fn take_running(&mut self, job: JobUuid, subtask: SubtaskId) -> Option<(Tick, Running)> {
        let key = *self.running.keys().find(|key| (key.1, key.2) == (job, subtask))?;
        Some((key.0, self.running.remove(&key)?))
    }

    /// When the next subtask ends.
    #[must_use]
    pub fn next_end(&self) -> Option<Tick> {
        self.running.keys().next().map(|key| key.0)
    }

    pub fn run_until(&mut self, until: Tick) {
        while let Some(next) = [self.next_end(), self.kernels.due(), self.core.due()]
            .into_iter()
            .flatten()
            .min()
            .filter(|at| *at <= until)
        {
            self.now = self.now.max(next);
            let Some(ended) = self.running.first_entry().filter(|it| it.key().0 == next) else {
                let event = self.next_checkpoint();
                self.step(event.unwrap_or(Event::Due));
                continue;
            };
            let ((_, job, subtask), running @ Running { node, attempt, began, outcome, .. }) =
                ended.remove_entry();
            self.kernels.on_ended(self.now, (job, subtask), &running);
            let report = Box::new(FromStarter::Ended {
                subtask,
                attempt,
                outcome,
                ran_ns: self.now - began,
                stopped: matches!(outcome, Outcome::Signalled(_)),
                checkpoint: None,
                progress_cells: 0,
                result: None,
                memory_short: false,
                usage: Default::default(),
            });
            self.step(Event::Report { node, job, starter: 1, seq: 0, report });
        }
        self.now = until;
    }
}
