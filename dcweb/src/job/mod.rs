//! The displayed state of one job, kept up to date from the records of its journal or from a scheduler.

pub mod description;
mod mask;
pub mod subtasks;
pub mod timeline;
mod timeline_rows;

use crate::output::files::{JobOutput, Launch};
use crate::output::source::OutputReader;
use crate::rows::{Job, JobDetail, Report};
use dc_client::JobFields;
use dc_client::history::cause_of_failure;
use dc_client::job_history::RecordedJob;
use dc_client::log::OutputNames;
use dc_client::replica::JobReplica;
use dc_client::report::{JobReportBuilder, JobRunState};
use dc_job::cost::CostModel;
use dc_job::job::{DurableJobState, JobPhase, JobSpec, SubtaskPhase};
use dc_model::cluster::query::history::JobHistory;
use dc_model::cluster::{NodeRow, RankProgress, ResourceRequest};
use dc_model::codec::{ByteReader, DecodeError};
use dc_model::job::JobRecord;
use dc_model::{CpuSet, LaunchStage, Outcome, Record, SubtaskId, Topology};
use description::Description;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use timeline::{Timeline, TimelineBarKind, TimelineBuilder, TimelineWindow};

/// What dcweb tracks about a subtask beyond its durable state: its last change, its lost attempts and its run time.
#[derive(Clone, Copy, Debug, Default)]
struct SubtaskViewState {
    /// The view's version when this subtask last changed.
    changed_version: u64,
    lost_attempts: u32,
    ran_ms: Option<f64>,
    /// The share of its run time that a rank spent outside MPI, where that was measured.
    outside_mpi: Option<f64>,
}

pub struct WebJobView {
    /// The job's record, without its environment.
    record: JobRecord,
    /// The job's number in a cluster, and its step number within a script.
    id: Option<u64>,
    step: u32,
    first_task_number: u32,
    replica: JobReplica,
    report_builder: JobReportBuilder,
    subtask_states: Vec<SubtaskViewState>,
    timeline_builder: TimelineBuilder,
    /// The host of a local job's last run.
    host: String,
    /// The nodes on which subtasks were launched, in the order of their first launch.
    nodes: Vec<u32>,
    /// A random id of this view. With `version` it forms the cursor by which a client asks for changes.
    cursor_id: u64,
    version: u64,
    /// The view's version at the last change that affected all subtasks.
    all_changed_version: u64,
    /// The job has succeeded, but its last records are missing.
    has_succeeded: bool,
    created_at: Instant,
    mask: OnceLock<Option<Vec<u8>>>,
    output_reader: OutputReader,
    pub last_requested: Instant,
    /// Whether more journal records are expected for this job.
    pub is_followed: bool,
    /// Whether the view was made from the history of an ended job, which may lack the end.
    pub is_historic: bool,
    /// Why the view is not being updated at the moment, such as a lost connection to the scheduler.
    pub stale_reason: Option<String>,
}

fn job_spec(record: &JobRecord) -> JobSpec {
    JobSpec::from_record(record, Topology { host: String::new(), cores: Vec::new(), numa: Vec::new() })
}

fn ns_to_ms(ns: u64) -> f64 {
    ns as f64 / 1e6
}

impl WebJobView {
    pub fn for_local_job(record: JobRecord) -> Self {
        Self::new(job_spec(&record), record)
    }

    pub fn for_cluster_job(
        record: JobRecord,
        id: u64,
        resource_request: &ResourceRequest,
    ) -> Result<Self, DecodeError> {
        let spec = job_spec(&record).resuming_from(&resource_request.resume_state)?;
        let step = match &resource_request.step {
            Some(step) => step.number,
            None => 0,
        };
        let first_task_number = resource_request.first_task_number;
        let mut view = Self { id: Some(id), step, first_task_number, ..Self::new(spec, record) };
        view.timeline_builder.is_partial = !resource_request.resume_state.is_empty();
        view.record_durable_nodes();
        view.apply_block_splits();
        Ok(view)
    }

    /// Makes the view of an ended job; `None` if its history has no records.
    pub fn from_history(history: JobHistory) -> Result<Option<Self>, DecodeError> {
        let JobHistory { entry, request: Some(request), records: Some(records), .. } = history else {
            return Ok(None);
        };
        let job = RecordedJob::decode(*records)?;
        let mut view = Self::for_cluster_job(job.record.clone(), entry.id, &request)?;
        view.replay(&job);
        view.on_run_ended(false);
        view.on_batch_end();
        (view.is_followed, view.is_historic) = (false, true);
        Ok(Some(view))
    }

    pub fn record(&self) -> &JobRecord {
        &self.record
    }

    /// Applies the records of a job's history, which the view must not have had any of.
    pub fn replay(&mut self, job: &RecordedJob) {
        let is_unnamed = |(number, _): &&(u32, String)| self.replica.node(*number).is_none();
        let row = |(number, name): &(u32, String)| NodeRow {
            number: *number,
            name: name.clone(),
            ..NodeRow::default()
        };
        self.on_nodes(job.nodes.iter().filter(is_unnamed).map(row).collect());
        let is_whole = job.decisions.iter().all(|record| self.on_record(record)) && !job.is_truncated;
        self.timeline_builder.is_partial |= !is_whole;
        if let Ok(state) = DurableJobState::decode(&mut ByteReader::new(&job.state)) {
            self.on_snapshot(&job.state, state.seq);
        }
    }

    /// The number of the last record that the view has.
    pub fn seq(&self) -> u64 {
        self.replica.seq()
    }

    fn new(job_spec: JobSpec, record: JobRecord) -> Self {
        Self {
            id: None,
            step: 0,
            first_task_number: 0,
            report_builder: JobReportBuilder::for_job(&record),
            subtask_states: vec![SubtaskViewState::default(); job_spec.needs.len()],
            timeline_builder: TimelineBuilder::new(job_spec.is_gang()),
            replica: JobReplica::new(Arc::new(job_spec), CostModel::default()),
            record: JobRecord { env: Vec::new(), ..record },
            host: String::new(),
            nodes: Vec::new(),
            cursor_id: getrandom::u64().unwrap_or_else(|_| crate::now_unix_ms()),
            version: 1,
            all_changed_version: 0,
            has_succeeded: false,
            created_at: Instant::now(),
            mask: OnceLock::new(),
            output_reader: OutputReader::default(),
            last_requested: Instant::now(),
            is_followed: true,
            is_historic: false,
            stale_reason: None,
        }
    }

    /// The time since this view was created, in ms.
    fn clock_ms(&self) -> f64 {
        self.created_at.elapsed().as_secs_f64() * 1000.0
    }

    /// Applies a journal record to the view. Returns false if it contradicts the job's state.
    pub fn on_record(&mut self, record: &Record) -> bool {
        if self.replica.apply(record).is_err() {
            return false;
        }
        self.report_builder.on_record(record);
        self.version += 1;
        self.apply_block_splits();
        if let Some(subtask) = record.subtask() {
            self.subtask_states[subtask.index()].changed_version = self.version;
        }
        match *record {
            Record::Epoch { .. } => {
                self.abandon_running_attempts();
                self.timeline_builder.on_epoch();
                self.all_changed_version = self.version;
            }
            Record::Merging | Record::Merged | Record::Ended { .. } => {
                self.all_changed_version = self.version
            }
            Record::Node { ref host, .. } => self.host.clone_from(host),
            Record::Launched { subtask, attempt, rank, ref cpus, node } => {
                let cores = self.replica.spec().needs[subtask.index()].cores;
                // A scheduler sends a record at once, except in the first batch. A journal is only polled.
                let is_fresh = self.id.is_some() && self.timeline_builder.is_live();
                let seen = if is_fresh { Some(self.clock_ms()) } else { None };
                let unknown = CpuSet::new();
                let shares_cpus = matches!(
                    self.record.options.bind,
                    Some(dc_model::CpuBind::None | dc_model::CpuBind::Socket | dc_model::CpuBind::Numa)
                );
                let cpus = if shares_cpus { &unknown } else { cpus };
                self.timeline_builder.on_launched((subtask, attempt, rank, node), cpus, cores, seen);
                self.record_node(node);
            }
            Record::Measured { subtask, ended_ns, ran_ns, kept_ns, worked_ns, .. } => {
                self.subtask_states[subtask.index()].outside_mpi = match worked_ns {
                    0 => None,
                    _ => Some(worked_ns as f64 / ran_ns.max(worked_ns) as f64),
                };
                self.timeline_builder.on_measured(
                    subtask,
                    [ended_ns, ran_ns, kept_ns].map(ns_to_ms),
                    self.clock_ms(),
                );
            }
            Record::Done { subtask, .. } => {
                self.subtask_states[subtask.index()].ran_ms =
                    self.timeline_builder.on_ended(subtask, TimelineBarKind::Done)
            }
            Record::AttemptFailed { subtask, outcome: Outcome::CANCELLED, .. }
                if self.record.options.array.is_some() =>
            {
                self.record_lost_attempt(subtask, TimelineBarKind::Abandoned)
            }
            Record::AttemptFailed { subtask, outcome, .. } => {
                if let Outcome::NotLaunched { stage: LaunchStage::Time, errno: limit_s } = outcome {
                    self.timeline_builder.on_timed_out(subtask, f64::from(limit_s) * 1000.0, self.clock_ms());
                }
                self.record_lost_attempt(subtask, TimelineBarKind::Failed)
            }
            Record::GivenUp { subtask, .. } => self.record_lost_attempt(subtask, TimelineBarKind::Abandoned),
            Record::ResultLost { subtask, .. } => {
                self.timeline_builder.on_result_lost(subtask);
                self.subtask_states[subtask.index()].lost_attempts += 1;
                self.all_changed_version = self.version;
            }
            _ => {}
        }
        true
    }

    /// Adds the subtasks that `--split dynamic` has cut. Viewers then get all states, and see that the layout is old.
    fn apply_block_splits(&mut self) {
        let durable = self.replica.durable();
        if durable.subtasks.len() > self.subtask_states.len() {
            durable.apply_splits_to(&mut self.record);
            self.subtask_states.resize(durable.subtasks.len(), SubtaskViewState::default());
            self.all_changed_version = self.version;
        }
    }

    fn record_lost_attempt(&mut self, subtask: SubtaskId, kind: TimelineBarKind) {
        // An attempt that was only granted has cost nothing, so it does not count as lost.
        let was_running = self.timeline_builder.run_time_so_far(subtask, 0.0).is_some();
        let seen = &mut self.subtask_states[subtask.index()];
        seen.lost_attempts += u32::from(was_running);
        seen.ran_ms = self.timeline_builder.on_ended(subtask, kind);
    }

    fn abandon_running_attempts(&mut self) {
        self.timeline_builder
            .running_attempts()
            .into_iter()
            .for_each(|(subtask, _)| self.record_lost_attempt(subtask, TimelineBarKind::Abandoned));
    }

    fn record_node(&mut self, node: u32) {
        if !self.nodes.iter().rev().any(|known| *known == node) {
            self.nodes.push(node);
        }
    }

    fn record_durable_nodes(&mut self) {
        self.replica.durable().nodes.clone().into_iter().for_each(|node| self.record_node(node));
    }

    /// Applies a state snapshot, which a scheduler sends in place of records that it has dropped. Returns false if the
    /// snapshot is invalid.
    pub fn on_snapshot(&mut self, state: &[u8], seq: u64) -> bool {
        if self.replica.restore_snapshot(state, seq).is_err() {
            return false;
        }
        self.version += 1;
        (self.all_changed_version, self.timeline_builder.is_partial) = (self.version, true);
        self.record_durable_nodes();
        self.apply_block_splits();
        for (subtask, attempt) in self.timeline_builder.running_attempts() {
            if self.replica.running_attempt(subtask).is_none_or(|(running, _)| running.attempt != attempt) {
                self.timeline_builder.discard_running(subtask);
            }
        }
        for running in self.replica.all_running_attempts() {
            if self.timeline_builder.run_time_so_far(running.subtask, 0.0).is_none() {
                let now = Some(self.clock_ms());
                self.timeline_builder.on_launched(
                    (running.subtask, running.attempt, running.rank, running.node),
                    &CpuSet::new(),
                    self.replica.spec().needs[running.subtask.index()].cores,
                    now,
                );
            }
        }
        for (seen, entry) in self.subtask_states.iter_mut().zip(&self.replica.durable().subtasks) {
            seen.lost_attempts = seen.lost_attempts.max(entry.failures);
        }
        true
    }

    pub fn on_progress(&mut self, progress: &[RankProgress]) {
        progress.iter().for_each(|progress| {
            self.replica.on_progress(progress.subtask, progress.attempt, progress.cells)
        });
    }

    pub fn on_nodes(&mut self, nodes: Vec<NodeRow>) {
        self.replica.on_nodes(nodes);
    }

    pub fn on_reconnected(&mut self) {
        self.stale_reason = None;
        self.timeline_builder.on_reconnected();
    }

    pub fn on_batch_end(&mut self) {
        self.timeline_builder.on_batch_end(self.clock_ms());
    }

    pub fn set_run_age(&mut self, age: Duration) {
        self.timeline_builder.set_run_age(age.as_secs_f64() * 1000.0, self.clock_ms());
    }

    /// Corrects a running attempt's start on the timeline, from the run time that the scheduler reports.
    pub fn set_attempt_run_time(&mut self, subtask: SubtaskId, ran_ms: u64) {
        self.timeline_builder.set_attempt_run_time(subtask, ran_ms as f64, self.clock_ms());
    }

    /// The host of a job that runs on one machine.
    pub fn host(&self) -> Option<&str> {
        if self.nodes == [0] && !self.host.is_empty() { Some(&self.host) } else { None }
    }

    pub fn is_any_running(&self) -> bool {
        self.replica.is_any_running()
    }

    /// Marks a job's run as ended: its history is read, or no dcrun holds its directory any more.
    pub fn on_run_ended(&mut self, has_succeeded: bool) {
        self.timeline_builder.on_clock_stopped();
        if has_succeeded {
            self.timeline_builder
                .running_attempts()
                .into_iter()
                .for_each(|(subtask, _)| self.timeline_builder.discard_running(subtask));
            self.timeline_builder.is_partial = true;
        }
        self.abandon_running_attempts();
        self.version += 1;
        (self.all_changed_version, self.has_succeeded) = (self.version, has_succeeded);
    }

    pub fn status(&self) -> Option<u8> {
        match self.replica.durable().phase {
            JobPhase::Ended(status) => Some(status),
            _ if self.has_succeeded => Some(0),
            _ => None,
        }
    }

    fn is_done(&self, index: usize) -> bool {
        let phase = self.replica.durable().subtasks[index].phase;
        self.has_succeeded
            || matches!(phase, SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed)
    }

    fn node_name(&self, node: u32) -> String {
        match self.replica.node(node) {
            Some(row) => row.name.clone(),
            None if node == 0 => self.host.clone(),
            None => format!("node {node}"),
        }
    }

    pub fn output(&self, user: &str) -> JobOutput {
        let durable = self.replica.durable();
        // In a cluster, an attempt that is only granted has no node.
        let launched = (0..)
            .map(SubtaskId)
            .zip(&durable.subtasks)
            .filter(|(_, it)| it.attempt.0 > 0 && (self.id.is_none() || it.node != 0));
        let node = |node: &u32| (*node, (self.node_name(*node), durable.node_index(*node).unwrap_or(0)));
        JobOutput {
            uuid: self.record.uuid,
            names: OutputNames::new(&self.record, self.id, self.step)
                .with_first_task_number(self.first_task_number),
            array: self.record.options.array.clone(),
            user: user.to_owned(),
            subtasks: durable.subtasks.len() as u32,
            launches: launched
                .map(|(subtask, it)| Launch { subtask, rank: it.rank, node: it.node })
                .collect(),
            nodes: self.nodes.iter().map(node).collect(),
            reader: self.output_reader.clone(),
        }
    }

    pub fn mask_png(&self) -> Option<&[u8]> {
        self.mask.get_or_init(|| mask::render_mask_png(self.record.domain.as_ref()?)).as_deref()
    }

    pub fn timeline(&self, window: TimelineWindow) -> Timeline {
        self.timeline_builder.render(window, self.clock_ms(), |node| self.node_name(node))
    }

    /// Writes the job's final state and status into `job`, a row that may have been fetched before the end. Returns
    /// false if the journal records show no end.
    pub fn apply_end_state(&self, job: &mut Job) -> bool {
        let Some((status, end)) = self.replica.end_state() else { return false };
        let JobFields { subtasks_done, cells_done, .. } = self.summary().job.fields;
        let (state, status, row) = (end.as_str(), Some(status), std::mem::take(&mut job.fields));
        job.fields = JobFields { state, status, left_ms: None, subtasks_done, cells_done, ..row };
        job.actions.clear();
        true
    }

    /// Adds to a job's details what only its records tell.
    pub fn describe(&self, mut detail: JobDetail) -> JobDetail {
        let mut description = Description::from_record(&self.record, &detail.job);
        description.count_items(&detail.job);
        detail.job.interactive = description.is_allocation();
        JobDetail { description, ..detail }
    }

    /// Builds the job's details (state, progress and report) from its journal records.
    pub fn summary(&self) -> JobDetail {
        let durable = self.replica.durable();
        let needs = &self.replica.spec().needs;
        let progress = self.report_builder.progress(self.is_followed);
        let state = match (progress.state, durable.phase) {
            _ if self.status() == Some(0) => "completed",
            (JobRunState::Running, JobPhase::Stopping(_)) => "stopping",
            (JobRunState::Running, JobPhase::Merging | JobPhase::Merged) => "merging",
            (JobRunState::Running, _) => "running",
            (JobRunState::Failed, _) => "failed",
            _ => "interrupted",
        };
        let done = || (0..needs.len()).filter(|index| self.is_done(*index));
        let cells_done = done().fold(0, |sum: u64, index| sum.saturating_add(needs[index].cells));
        let cells = needs.iter().fold(0, |sum: u64, need| sum.saturating_add(need.cells));
        let (_, ran_ms) = self.timeline_builder.start_and_duration(self.clock_ms());
        let left_ms = if state == "running" && cells_done > 0 {
            Some((ran_ms * (cells - cells_done) as f64 / cells_done as f64) as u64)
        } else {
            None
        };
        let fields = JobFields {
            uuid: self.record.uuid.to_string(),
            name: self.record.name.clone(),
            state,
            reason: if state == "failed" { cause_of_failure(&self.record, durable) } else { String::new() },
            status: self.status(),
            ranks: self.record.options.ranks,
            cores: self
                .timeline_builder
                .running_attempts()
                .iter()
                .map(|(subtask, _)| needs[subtask.index()].cores)
                .sum(),
            nodes: self.nodes.len() as u32,
            subtasks: progress.total as u32,
            subtasks_done: done().count() as u32,
            cells,
            cells_done,
            ran_ms: Some(ran_ms as u64),
            left_ms,
            ..JobFields::default()
        };
        let report = self.report_builder.report();
        let restarts = match &report {
            Some(report) => report.restarts,
            None => 0,
        };
        let job = Job { fields, restarts, ..Job::default() };
        let report = report
            .filter(|_| !self.has_succeeded)
            .map(|report| Report::from_figures(&report, &self.record.subtasks));
        self.describe(JobDetail { job, report, ..JobDetail::default() })
    }
}
