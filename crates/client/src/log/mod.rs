//! Reads a job's output wherever it is, without affecting the job: files that this host or only a node sees, and the
//! nodes' copies of what goes to a dcrun. [`JobLog`] delivers all of it in order. [`OutputNames`] and
//! [`NodeOutputReader`] serve a viewer that lists the files and reads any part of one.

mod cluster;
mod destination;
mod files;
mod mapper_outputs;
mod names;
mod nodes;
mod progress;

pub use destination::StreamDestination;
pub use mapper_outputs::MapperOutputs;
pub use names::{OutputNames, OutputStream, OutputWriter, StreamTarget};
pub use nodes::{FoundPiece, NodeOutputError, NodeOutputReader};
pub use progress::ProgressError;

use crate::history::LoggedJob;
use crate::nodes::SocketNodeConnector;
use crate::replica::JobReplica;
use crate::{ClusterError, SchedulerConnection, SchedulerTarget, enrol_for_nodes, user_name};
use cluster::ClusterJob;
use dc_job::cost::CostModel;
use dc_job::job::JobSpec;
use dc_model::cluster::client::JobRef;
use dc_model::job::{Array, JobRecord};
use dc_model::syntax::pattern::FilePattern;
use dc_model::wire::OutputPosition;
use dc_model::{JobUuid, Record, SubtaskId, Topology};
use dc_spool::journal::JournalTailer;
use dc_sys::files::OpenDir;
use files::OutputFiles;
use nix::unistd::{Uid, geteuid};
use progress::{JobProgress, Launch, RecordSource, possible_launches};
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use thiserror::Error;

/// The pause between two rounds of reading: it doubles from the first to the second while nothing is printed.
const PAUSES: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];

#[derive(Debug, Error)]
pub enum LogError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The job has no such task or step.
    #[error("{0}")]
    NoSuchJob(String),
    /// The job's records cannot be read.
    #[error("{0}")]
    Records(String),
    #[error(transparent)]
    Progress(#[from] ProgressError),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogFile {
    pub path: PathBuf,
    /// The node that has the file, if another node has a different one under this path.
    pub node: Option<String>,
    /// The name or the values of the one row of a table that writes the file.
    pub row: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogEvent {
    /// Output, from a file or from a node's copy of what goes to a dcrun. Only a copy has the writer's rank.
    Text { stream: OutputStream, file: Option<Arc<LogFile>>, rank: Option<dc_model::Rank>, bytes: Vec<u8> },
    /// Something that the reader should know, such as that a file was truncated.
    Notice(String),
    /// Output that cannot be delivered, and why.
    Missing(String),
}

/// How far a node's copy of the output has been read.
#[derive(Default)]
struct HeldCursor {
    after: Option<OutputPosition>,
    is_being_fetched: bool,
    problem: Option<String>,
}

/// A source that the current round still has to read.
#[derive(Clone, Copy)]
enum DueSource {
    File(usize),
    Node(u32),
}

/// The output of one job, or of one task of an array. It is read in rounds, each of which delivers at least the
/// output that existed when it began.
pub struct JobLog {
    uuid: JobUuid,
    names: OutputNames,
    array: Option<Array>,
    only: Option<SubtaskId>,
    user: String,
    /// The host and the number of subtasks of a job on one machine.
    local: Option<(String, u32)>,
    progress: JobProgress,
    reader: NodeOutputReader,
    files: OutputFiles,
    held: BTreeMap<u32, HeldCursor>,
    due: VecDeque<DueSource>,
    has_started: bool,
    /// Whether the files of all rows must exist, although no record tells of their launches.
    has_file_for_each_row: bool,
    /// Whether the job had ended when the current round began.
    had_ended: bool,
    round_began: Instant,
    pause: Duration,
}

fn job_spec(record: &JobRecord) -> JobSpec {
    JobSpec::from_record(record, Topology { host: String::new(), cores: Vec::new(), numa: Vec::new() })
}

impl JobLog {
    fn new(
        uuid: JobUuid,
        names: OutputNames,
        progress: JobProgress,
        reader: NodeOutputReader,
        uid: Uid,
    ) -> Self {
        Self {
            uuid,
            names,
            array: None,
            only: None,
            user: user_name(uid),
            local: None,
            progress,
            reader,
            files: OutputFiles::default(),
            held: BTreeMap::new(),
            due: VecDeque::new(),
            has_started: false,
            has_file_for_each_row: false,
            had_ended: false,
            round_began: Instant::now(),
            pause: PAUSES[0],
        }
    }

    /// Opens the output of a scheduler's job, or of the task with this index if the job is an array.
    pub fn of_cluster_job(
        target: &SchedulerTarget,
        mut connection: SchedulerConnection,
        job: JobRef,
        task: Option<u32>,
    ) -> Result<Self, LogError> {
        let nodes = connection.all_nodes(&())?;
        enrol_for_nodes(&nodes, &mut connection, target)?;
        let ClusterJob { id, uid, step, first_task_number, record, progress, ended_unix_ms } =
            cluster::open_job(target, connection, job, nodes)?;
        let only = task.map(|index| match &record.options.array {
            Some(array) => array.subtask(index).ok_or_else(|| format!("job {id} has no task {index}")),
            None => Err(format!("job {id} is not an array")),
        });
        let only = only.transpose().map_err(LogError::NoSuchJob)?;
        let names = OutputNames::new(&record, Some(id), step).with_first_task_number(first_task_number);
        let reader =
            NodeOutputReader::new(Some(Arc::new(SocketNodeConnector::new(target, |_| {})?)), uid.as_raw());
        let log = Self::new(record.uuid, names, progress, reader, uid).ended_at(ended_unix_ms);
        Ok(Self { array: record.options.array, only, ..log })
    }

    fn ended_at(mut self, unix_ms: Option<u64>) -> Self {
        self.files.ended_unix_ms = unix_ms;
        self.files.are_shared = self.names.are_shared;
        self
    }

    /// Opens the output of a job on one machine from its directory. `past` is the job's entry in the user's log of jobs.
    pub fn of_directory(
        dir: OpenDir,
        record: &JobRecord,
        past: Option<&LoggedJob>,
    ) -> Result<Self, LogError> {
        let job = record.uuid;
        let (tailer, records) =
            JournalTailer::open(&dir, job).map_err(|error| LogError::Records(error.to_string()))?;
        let own_host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
        let named_host = records.iter().rev().find_map(|(_, record)| match record {
            Record::Node { host, .. } => Some(host.clone()),
            _ => None,
        });
        let host = named_host.unwrap_or_else(|| own_host.clone());
        let is_elsewhere = host.split('.').next() != own_host.split('.').next();
        let source = RecordSource::Directory { dir, job, tailer: Box::new(tailer), is_elsewhere };
        let replica = JobReplica::new(Arc::new(job_spec(record)), CostModel::default());
        let mut progress = JobProgress::new(source, Some(replica));
        let applied = record.current_journal(&records).try_for_each(|record| progress.apply(&record));
        applied.map_err(|_| LogError::Records("the job's journal contradicts itself".to_owned()))?;
        let names = match past.and_then(|past| past.output.clone()) {
            Some(logged_names) if !logged_names.lacks_rows(record.subtasks.len()) => *logged_names,
            _ => OutputNames::new(record, None, 0),
        };
        let log = Self::on_one_machine(job, names, progress, (host, record.subtask_count_max()));
        Ok(log.ended_at(past.and_then(|past| past.ended_unix_ms)))
    }

    /// Opens the output of a job that has ended on this machine and has no directory; `None` if it wrote no files.
    #[must_use]
    pub fn of_past_job(past: &LoggedJob) -> Option<Self> {
        let subtasks = match past.progress {
            Some(progress) => u32::try_from(progress.total).unwrap_or(u32::MAX),
            None => 1,
        };
        let names = *past.output.clone()?;
        let mut progress = JobProgress::new(RecordSource::Nowhere, None);
        progress.lacks_launches = names.lacks_rows(subtasks);
        let has_file_for_each_row = past.status == Some(dc_model::exit::OK)
            && !progress.lacks_launches
            && names
                .patterns()
                .all(|(_, pattern)| pattern.has_column() && !pattern.is_per_rank() && !pattern.is_per_job());
        let log =
            Self::on_one_machine(JobUuid::parse(&past.uuid)?, names, progress, (past.host.clone(), subtasks));
        Some(Self { has_file_for_each_row, ..log.ended_at(past.ended_unix_ms) })
    }

    fn on_one_machine(
        uuid: JobUuid,
        names: OutputNames,
        progress: JobProgress,
        local: (String, u32),
    ) -> Self {
        let reader = NodeOutputReader::new(None, geteuid().as_raw());
        Self { local: Some(local), ..Self::new(uuid, names, progress, reader, geteuid()) }
    }

    #[must_use]
    pub fn uuid(&self) -> JobUuid {
        self.uuid
    }

    #[must_use]
    pub fn names(&self) -> &OutputNames {
        &self.names
    }

    #[must_use]
    pub fn is_on_one_machine(&self) -> bool {
        self.local.is_some()
    }

    /// Whether any attempt had been launched when the last round began.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.has_started
    }

    /// Whether the last round began after the job's end, and no node had output left to pass on.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.had_ended && !self.held.values().any(|it| it.is_being_fetched)
    }

    /// Whether a stream has several files so far.
    #[must_use]
    pub fn has_several_files(&self, stream: OutputStream) -> bool {
        self.files.has_several(stream)
    }

    /// Begins a round: learns of new attempts, and of the job's end. [`JobLog::read`] then delivers what is new.
    pub fn begin_round(&mut self) -> Result<(), LogError> {
        self.progress.update()?;
        (self.had_ended, self.round_began) = (self.progress.has_ended(self.only), Instant::now());
        let mut launches = self.progress.take_launches();
        launches.retain(|it| self.only.is_none_or(|only| only == it.subtask));
        launches.sort_by_key(|it| it.subtask);
        launches.into_iter().for_each(|launch| self.add_sources(launch, false));
        if let Some((_, subtasks)) = self.local.as_ref().filter(|_| self.progress.lacks_records()) {
            let is_optional = !self.has_file_for_each_row;
            possible_launches(&self.names, *subtasks)
                .for_each(|launch| self.add_sources(launch, is_optional));
        }
        let files = self.files.sources.iter().enumerate().filter(|(_, it)| !it.writers.is_empty());
        let nodes = self.held.keys().map(|node| DueSource::Node(*node));
        self.due = files.map(|(index, _)| DueSource::File(index)).chain(nodes).collect();
        Ok(())
    }

    fn add_sources(&mut self, launch: Launch, is_optional: bool) {
        self.has_started = true;
        let replica = self.progress.replica();
        let host = self.local.as_ref().map(|it| it.0.as_str());
        let writer = OutputWriter {
            subtask: launch.subtask,
            task: self.array.as_ref().and_then(|array| array.index(launch.subtask)),
            rank: launch.rank,
            host: host.or_else(|| Some(replica?.node_name(launch.node))).unwrap_or_default(),
            node_index: replica.and_then(|it| it.durable().node_index(launch.node)).unwrap_or(0),
            user: &self.user,
        };
        for file in self.names.files_of(&writer) {
            self.files.add(
                file,
                launch.node,
                (launch.subtask, self.names.row_label(launch.subtask)),
                is_optional,
            );
        }
        if self.names.goes_to_dcrun() && self.local.is_none() {
            self.held.entry(launch.node).or_default();
        }
    }

    /// Reads on in the current round, at most some hundred KiB; `None` at its end.
    pub fn read(&mut self) -> Option<Vec<LogEvent>> {
        let mut events = Vec::new();
        let has_more = match *self.due.front()? {
            DueSource::File(index) => self.read_file(index, &mut events),
            DueSource::Node(node) => self.read_held(node, &mut events),
        };
        if !has_more {
            self.due.pop_front();
        }
        if !events.is_empty() {
            (self.pause, self.round_began) = (PAUSES[0], Instant::now());
        }
        Some(events)
    }

    fn read_file(&mut self, index: usize, events: &mut Vec<LogEvent>) -> bool {
        let replica = self.progress.replica().filter(|_| self.local.is_none());
        let node = replica.map(|it| it.node_or_placeholder(self.files.sources[index].node));
        let has_more = self.files.read(index, node.as_ref(), &mut self.reader, events);
        let source = &mut self.files.sources[index];
        if !has_more && source.problem.is_none() {
            source.writers.retain(|it| self.progress.is_running(*it));
        }
        has_more
    }

    fn read_held(&mut self, node: u32, events: &mut Vec<LogEvent>) -> bool {
        let (Some(replica), Some(cursor)) = (self.progress.replica(), self.held.get_mut(&node)) else {
            return false;
        };
        let node = replica.node_or_placeholder(node);
        let gone =
            |what| format!("{what} went to the job's dcrun or srun, and {} has no copy of it", node.name);
        let held = match self.reader.read_held(&node, self.uuid, cursor.after) {
            Ok(held) => held,
            Err(error) => {
                cursor.is_being_fetched = false;
                cursor.problem = Some(error.to_string());
                return false;
            }
        };
        cursor.is_being_fetched = held.is_being_fetched;
        cursor.problem = match held.end {
            Some(_) => None,
            None => Some(gone("output")),
        };
        cursor.after = held.end.or(cursor.after);
        if held.has_gap {
            events.push(LogEvent::Missing(gone("earlier output")));
        }
        let bytes: usize = held.frames.iter().map(|it| it.bytes.len()).sum();
        events.extend(held.frames.into_iter().map(|frame| LogEvent::Text {
            stream: if frame.is_stderr { OutputStream::Stderr } else { OutputStream::Stdout },
            file: None,
            rank: Some(frame.rank),
            bytes: frame.bytes,
        }));
        bytes > 0
    }

    /// Whether every attempt of the job writes the files that the first one does.
    fn has_all_files(&self) -> bool {
        let varies = |(_, it): (_, FilePattern)| {
            it.is_per_array_task() || it.is_per_rank() || it.is_per_node() || it.has_column()
        };
        self.has_started && !self.names.patterns().any(varies)
    }

    /// The reasons why output that exists or existed was not delivered in the last round.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let files = self.files.sources.iter().filter_map(|it| it.problem.clone());
        let mut all: Vec<_> = files.chain(self.held.values().filter_map(|it| it.problem.clone())).collect();
        all.dedup();
        if self.progress.lacks_launches && !self.has_all_files() {
            let cut =
                "the job's history lists only its first attempts: the files of later ones are not shown";
            all.push(cut.to_owned());
        }
        all
    }

    /// Waits until the next round is due. A round that took long is followed by a long pause, to spare the nodes.
    pub fn wait(&mut self) {
        let spent = self.round_began.elapsed().min(PAUSES[1] * 5);
        std::thread::sleep(spent.max(PAUSES[0]));
        self.progress.wait(if self.had_ended { Duration::ZERO } else { self.pause - PAUSES[0] });
        self.pause = (self.pause * 2).min(PAUSES[1]);
    }
}
