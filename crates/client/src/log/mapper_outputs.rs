//! A reducer's view of its own job: it reads the sorted output of the mappers from their nodes.

use super::progress::JobProgress;
use super::{LogError, NodeOutputError, NodeOutputReader, cluster};
use crate::nodes::SocketNodeConnector;
use crate::{ClusterError, SchedulerConnection, SchedulerTarget, enrol_for_nodes};
use dc_model::cluster::client::JobRef;
use dc_model::cluster::data::FilePiece;
use dc_model::cluster::{FromClient, NodeRow, NodeState};
use dc_model::{Attempt, JobUuid, SubtaskId};
use dc_node_client::output_file::{open_regular, read_piece};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use thiserror::Error;

/// How long a reducer waits for the scheduler, and for a node that the scheduler takes to be up.
const PATIENCE: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A mapper whose output is gone after so many attempts is not repeated. Something on its nodes removes the files.
const ATTEMPTS_MAX: Attempt = Attempt(20);

#[derive(Debug, Error)]
pub enum MapperOutputError {
    #[error(transparent)]
    Job(#[from] LogError),
    #[error("{0}; reducers need nodes that reach each other, or a shared directory in --spool")]
    Node(#[from] NodeOutputError),
    #[error("that of subtask {0} is gone from its node")]
    Gone(SubtaskId),
}

pub struct MapperOutputs {
    job: JobUuid,
    reducer: SubtaskId,
    /// The directory in which this node has the output of its own mappers.
    own_directory: PathBuf,
    progress: JobProgress,
    reader: NodeOutputReader,
    /// The node and the attempt of each mapper that was done when the reducer began.
    sources: Vec<Option<(u32, Attempt)>>,
}

impl MapperOutputs {
    pub fn open(
        target: &SchedulerTarget,
        job: JobUuid,
        reducer: SubtaskId,
        own_directory: &Path,
    ) -> Result<Self, LogError> {
        let list_nodes = |connection: &mut SchedulerConnection| -> Result<_, ClusterError> {
            let nodes = connection.all_nodes(&())?;
            enrol_for_nodes(&nodes, connection, target)?;
            Ok(nodes)
        };
        let (connection, nodes) =
            SchedulerConnection::retry_until_answered(None, target, PATIENCE, &(), list_nodes)?;
        let opened = cluster::open_job(target, connection, JobRef::Uuid(job), nodes)?;
        let connector = Arc::new(SocketNodeConnector::new(target, |_| {})?);
        let mut outputs = Self {
            job,
            reducer,
            own_directory: own_directory.to_owned(),
            progress: opened.progress,
            reader: NodeOutputReader::new(Some(connector), opened.uid.as_raw()),
            sources: Vec::new(),
        };
        let mappers = 0..opened.record.options.second_stage.unwrap_or(0);
        outputs.sources = mappers.map(|mapper| outputs.current_source(SubtaskId(mapper))).collect();
        Ok(outputs)
    }

    fn current_source(&self, mapper: SubtaskId) -> Option<(u32, Attempt)> {
        let replica = self.progress.replica()?;
        let state = replica.durable().subtasks.get(mapper.index())?;
        state.result.as_ref()?;
        Some((replica.result_node(mapper).unwrap_or(0), state.attempt))
    }

    fn live_node(&self, number: u32) -> Option<NodeRow> {
        let node = self.progress.replica()?.node(number)?;
        let is_live = matches!(
            node.state,
            NodeState::Up | NodeState::Draining | NodeState::Drained | NodeState::Suspect
        );
        if is_live { Some(node.clone()) } else { None }
    }

    /// Reads a piece of a mapper's output. If that is lost, the scheduler kills this reducer, and starts it again when the
    /// mapper has been repeated.
    pub fn read(
        &mut self,
        mapper: SubtaskId,
        offset: u64,
        limit: u32,
    ) -> Result<FilePiece, MapperOutputError> {
        let Some(&Some((number, attempt))) = self.sources.get(mapper.index()) else {
            return self.report_lost(mapper);
        };
        let name = format!("sorted-{mapper}.{attempt}");
        if let Ok(file) = open_regular(&self.own_directory.join(&name)) {
            return Ok(read_piece(&file, offset, limit).map_err(NodeOutputError::Local)?);
        }
        let path = Path::new(&self.job.to_string()).join(dc_spool::layout::MAP_DIR).join(name);
        let mut deadline = Instant::now() + PATIENCE;
        while let Some(node) = self.live_node(number) {
            if node.state == NodeState::Suspect {
                deadline = Instant::now() + PATIENCE;
            }
            match self.reader.read_file(Some(&node), &path, offset, limit) {
                Ok(Some(found)) => return Ok(found.piece),
                Ok(None) if attempt >= ATTEMPTS_MAX => return Err(MapperOutputError::Gone(mapper)),
                Ok(None) => break,
                Err(NodeOutputError::Unreachable { .. }) if Instant::now() < deadline => self.follow_job()?,
                Err(error) => return Err(error.into()),
            }
        }
        self.report_lost(mapper)
    }

    fn follow_job(&mut self) -> Result<(), LogError> {
        let until = Instant::now() + RETRY_INTERVAL;
        while let Some(left) = until.checked_duration_since(Instant::now()) {
            self.progress.wait(left);
            self.progress.update()?;
        }
        Ok(())
    }

    /// Reports all mappers of this one's node, unless they were repeated meanwhile. It returns only if no kill comes.
    fn report_lost(&mut self, mapper: SubtaskId) -> Result<FilePiece, MapperOutputError> {
        let lost_node = self.sources.get(mapper.index()).copied().flatten().map(|(node, _)| node);
        let deadline = Instant::now() + PATIENCE;
        self.progress.update().map_err(LogError::from)?;
        while Instant::now() < deadline {
            let mut subtasks = vec![self.reducer];
            for (other, source) in (0..).map(SubtaskId).zip(&self.sources) {
                if matches!(source, Some((node, _)) if Some(*node) == lost_node)
                    && *source == self.current_source(other)
                {
                    subtasks.push(other);
                }
            }
            self.progress.send(FromClient::ResultsLost { job: self.job, subtasks });
            self.follow_job()?;
        }
        Err(MapperOutputError::Gone(mapper))
    }
}
