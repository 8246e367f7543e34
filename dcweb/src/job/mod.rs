//! The displayed state of one job, kept up to date from the records of its journal or from a scheduler.

mod mask;
pub mod output;
pub mod subtasks;
pub mod timeline;

use crate::rows::{Job, JobDetail, Report};
use dc_client::JobFields;
use dc_client::replica::Replica;
use dc_client::report::{Account, State};
use dc_model::cluster::{NodeRow, RankProgress, Wants};
use dc_model::codec::DecodeError;
use dc_model::job::JobRecord;
use dc_model::shell::quoted;
use dc_model::{CpuSet, Record, SubtaskId, Topology};
use dcsched_core::cost::CostModel;
use dcsched_core::job::{JobPhase, JobSpec, Phase};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use timeline::{Bars, Kind, Timeline, Window};

const COMMAND_CHARS_MAX: usize = 2000;

/// What the records show about a subtask beyond its durable state.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    /// The view's version when this subtask last changed.
    changed: u64,
    lost: u32,
    ran_ms: Option<f64>,
}

pub struct View {
    /// The job's record, without its environment.
    record: JobRecord,
    /// The job's number in a cluster, and its step number within a script.
    id: Option<u64>,
    step: u32,
    replica: Replica,
    account: Account,
    seen: Vec<Seen>,
    bars: Bars,
    /// The host of a local job's last run.
    host: String,
    /// The nodes on which subtasks were launched, in the order of their first launch.
    nodes: Vec<u32>,
    /// A random id, unique to this view. With `version` it forms a cursor.
    identity: u64,
    version: u64,
    /// The last version that changed all subtasks.
    all_changed: u64,
    /// The job has succeeded, but its last records are missing.
    has_succeeded: bool,
    began: Instant,
    mask: OnceLock<Option<Vec<u8>>>,
    pub asked: Instant,
    /// Whether more records are expected.
    pub is_followed: bool,
    /// Why no records arrive at the moment.
    pub stale: Option<String>,
}

fn spec(record: &JobRecord) -> JobSpec {
    JobSpec::of(record, Topology { host: String::new(), cores: Vec::new(), numa: Vec::new() })
}

fn ms(ns: u64) -> f64 {
    ns as f64 / 1e6
}

impl View {
    pub fn of_directory(record: JobRecord) -> Self {
        Self::new(spec(&record), record)
    }

    pub fn of_cluster(record: JobRecord, id: u64, wants: &Wants) -> Result<Self, DecodeError> {
        let spec = spec(&record).going_on(&wants.state)?;
        let step = wants.step.as_ref().map_or(0, |step| step.number);
        let mut view = Self { id: Some(id), step, ..Self::new(spec, record) };
        view.bars.is_partial = !wants.state.is_empty();
        view.note_nodes();
        Ok(view)
    }

    fn new(spec: JobSpec, record: JobRecord) -> Self {
        Self {
            id: None,
            step: 0,
            account: Account::of(&record),
            seen: vec![Seen::default(); spec.needs.len()],
            bars: Bars::new(spec.is_gang()),
            replica: Replica::new(Arc::new(spec), CostModel::default()),
            record: JobRecord { env: Vec::new(), ..record },
            host: String::new(),
            nodes: Vec::new(),
            identity: getrandom::u64().unwrap_or_else(|_| crate::now_unix_ms()),
            version: 1,
            all_changed: 0,
            has_succeeded: false,
            began: Instant::now(),
            mask: OnceLock::new(),
            asked: Instant::now(),
            is_followed: true,
            stale: None,
        }
    }

    /// The time since this view was created, in ms.
    fn now(&self) -> f64 {
        self.began.elapsed().as_secs_f64() * 1000.0
    }

    /// Applies a record. Returns false if it contradicts the job's state.
    pub fn on_record(&mut self, record: &Record) -> bool {
        if self.replica.apply(record).is_err() {
            return false;
        }
        self.account.on_record(record);
        self.version += 1;
        if let Some(subtask) = record.subtask() {
            self.seen[subtask.index()].changed = self.version;
        }
        match *record {
            Record::Epoch { .. } => {
                self.give_up_running();
                self.bars.on_epoch();
                self.all_changed = self.version;
            }
            Record::Merging | Record::Merged => self.all_changed = self.version,
            Record::Node { ref host, .. } => self.host.clone_from(host),
            Record::Launched { subtask, attempt, rank, ref cpus, node } => {
                let cores = self.replica.spec().needs[subtask.index()].cores;
                // A scheduler sends a record at once, except in the first batch. A journal is only polled.
                let seen = (self.id.is_some() && self.bars.is_live()).then(|| self.now());
                self.bars.on_launched((subtask, attempt, rank, node), cpus, cores, seen);
                self.note_node(node);
            }
            Record::Measured { subtask, ended_ns, ran_ns, kept_ns, .. } => {
                self.bars.on_measured(subtask, [ended_ns, ran_ns, kept_ns].map(ms), self.now());
            }
            Record::Done { subtask, .. } => {
                self.seen[subtask.index()].ran_ms = self.bars.on_ended(subtask, Kind::Done)
            }
            Record::AttemptFailed { subtask, .. } => self.lose(subtask, Kind::Failed),
            Record::GivenUp { subtask, .. } => self.lose(subtask, Kind::GivenUp),
            Record::ResultLost { subtask, .. } => {
                self.bars.on_result_lost(subtask);
                self.seen[subtask.index()].lost += 1;
                self.all_changed = self.version;
            }
            _ => {}
        }
        true
    }

    fn lose(&mut self, subtask: SubtaskId, kind: Kind) {
        // An attempt that was only granted has cost nothing, so it does not count as lost.
        let was_running = self.bars.ran_so_far(subtask, 0.0).is_some();
        let seen = &mut self.seen[subtask.index()];
        seen.lost += u32::from(was_running);
        seen.ran_ms = self.bars.on_ended(subtask, kind);
    }

    fn give_up_running(&mut self) {
        self.bars.running().into_iter().for_each(|(subtask, _)| self.lose(subtask, Kind::GivenUp));
    }

    fn note_node(&mut self, node: u32) {
        if !self.nodes.iter().rev().any(|known| *known == node) {
            self.nodes.push(node);
        }
    }

    fn note_nodes(&mut self) {
        self.replica.durable().nodes.clone().into_iter().for_each(|node| self.note_node(node));
    }

    /// Applies a state snapshot, which a scheduler sends in place of records that it has dropped. Returns false if the
    /// snapshot is invalid.
    pub fn on_state(&mut self, state: &[u8], seq: u64) -> bool {
        if self.replica.take_state(state, seq).is_err() {
            return false;
        }
        self.version += 1;
        (self.all_changed, self.bars.is_partial) = (self.version, true);
        self.note_nodes();
        for (subtask, attempt) in self.bars.running() {
            if self.replica.running(subtask).is_none_or(|(lane, _)| lane.attempt != attempt) {
                self.bars.forget(subtask);
            }
        }
        for lane in self.replica.all_running() {
            if self.bars.ran_so_far(lane.subtask, 0.0).is_none() {
                let now = Some(self.now());
                self.bars.on_launched(
                    (lane.subtask, lane.attempt, lane.rank, lane.node),
                    &CpuSet::new(),
                    1,
                    now,
                );
            }
        }
        for (seen, entry) in self.seen.iter_mut().zip(&self.replica.durable().entries) {
            seen.lost = seen.lost.max(entry.failures);
        }
        true
    }

    pub fn on_progress(&mut self, said: &[RankProgress]) {
        said.iter().for_each(|said| self.replica.on_progress(said.subtask, said.attempt, said.cells));
    }

    pub fn on_nodes(&mut self, nodes: Vec<NodeRow>) {
        self.replica.on_nodes(nodes);
    }

    pub fn on_reconnected(&mut self) {
        self.stale = None;
        self.bars.on_reconnected();
    }

    pub fn on_batch_end(&mut self) {
        self.bars.on_batch_end(self.now());
    }

    pub fn on_age_of_run(&mut self, age: Duration) {
        self.bars.on_age_of_run(age.as_secs_f64() * 1000.0, self.now());
    }

    /// Handles the scheduler's report of how long a running attempt has run.
    pub fn on_ran_for(&mut self, subtask: SubtaskId, ran_ms: u64) {
        self.bars.on_ran_for(subtask, ran_ms as f64, self.now());
    }

    /// The host of a job that runs on one machine.
    pub fn host(&self) -> Option<&str> {
        (self.nodes == [0] && !self.host.is_empty()).then_some(&self.host)
    }

    pub fn is_any_running(&self) -> bool {
        self.replica.is_any_running()
    }

    /// Handles the end of the run: no dcrun holds the job's directory any more.
    pub fn on_run_over(&mut self, has_succeeded: bool) {
        self.bars.on_clock_stopped();
        if has_succeeded {
            self.bars.running().into_iter().for_each(|(subtask, _)| self.bars.forget(subtask));
            self.bars.is_partial = true;
        }
        self.give_up_running();
        self.version += 1;
        (self.all_changed, self.has_succeeded) = (self.version, has_succeeded);
    }

    pub fn status(&self) -> Option<u8> {
        match self.replica.durable().phase {
            JobPhase::Ended(status) => Some(status),
            _ => self.has_succeeded.then_some(0),
        }
    }

    fn is_done(&self, at: usize) -> bool {
        let phase = self.replica.durable().entries[at].phase;
        self.has_succeeded || matches!(phase, Phase::Computed | Phase::Merging | Phase::Completed)
    }

    fn node_name(&self, node: u32) -> String {
        match self.replica.node(node) {
            Some(row) => row.name.clone(),
            None if node == 0 => self.host.clone(),
            None => format!("node {node}"),
        }
    }

    pub fn command(&self) -> String {
        let words: Vec<_> = self.record.argv.iter().map(|word| quoted(OsStr::from_bytes(word))).collect();
        words.join(" ").chars().take(COMMAND_CHARS_MAX).collect()
    }

    pub fn mask(&self) -> Option<&[u8]> {
        self.mask.get_or_init(|| mask::png(self.record.domain.as_ref()?)).as_deref()
    }

    pub fn timeline(&self, window: Window) -> Timeline {
        self.bars.draw(window, self.now(), |node| self.node_name(node))
    }

    /// Updates an older row with the job's end. Returns false if the records show no end.
    pub fn complete(&self, job: &mut Job) -> bool {
        let Some((status, end)) = self.replica.end_state() else { return false };
        let JobFields { subtasks_done, cells_done, .. } = self.summary().job.fields;
        let (state, status, row) = (end.word(), Some(status), std::mem::take(&mut job.fields));
        job.fields = JobFields { state, status, left_ms: None, subtasks_done, cells_done, ..row };
        job.actions.clear();
        true
    }

    /// Summarizes the whole job from its records.
    pub fn summary(&self) -> JobDetail {
        let (durable, needs) = (self.replica.durable(), &self.replica.spec().needs);
        let standing = self.account.standing(self.is_followed);
        let state = match (standing.state, durable.phase) {
            _ if self.status() == Some(0) => "completed",
            (State::Running, JobPhase::Stopping(_)) => "stopping",
            (State::Running, JobPhase::Merging | JobPhase::Merged) => "merging",
            (State::Running, _) => "running",
            (State::Failed, _) => "failed",
            _ => "interrupted",
        };
        let done = || (0..needs.len()).filter(|at| self.is_done(*at));
        let cells_done = done().fold(0, |sum: u64, at| sum.saturating_add(needs[at].cells));
        let cells = needs.iter().fold(0, |sum: u64, need| sum.saturating_add(need.cells));
        let (_, ran_ms) = self.bars.extent(self.now());
        let left_ms = ran_ms * (cells - cells_done) as f64 / cells_done as f64;
        let fields = JobFields {
            uuid: self.record.uuid.to_string(),
            name: self.record.name.clone(),
            state,
            status: self.status(),
            ranks: self.record.options.ranks,
            cores: self.bars.running().iter().map(|(subtask, _)| needs[subtask.index()].cores).sum(),
            nodes: self.nodes.len() as u32,
            subtasks: standing.total as u32,
            subtasks_done: done().count() as u32,
            cells,
            cells_done,
            ran_ms: Some(ran_ms as u64),
            left_ms: (state == "running" && cells_done > 0).then_some(left_ms as u64),
            ..JobFields::default()
        };
        let job = Job { fields, ..Job::default() };
        let report = self
            .account
            .report()
            .filter(|_| !self.has_succeeded)
            .map(|report| Report::of(&report, &self.record.subtasks));
        JobDetail { job, command: Some(self.command()), report, ..JobDetail::default() }
    }
}
