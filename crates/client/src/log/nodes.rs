//! Asks nodes for pieces of output files, and for the output that they hold for a dcrun.

use crate::nodes::NodeConnector;
use dc_model::JobUuid;
use dc_model::cluster::data::{FilePiece, HeldOutput};
use dc_model::cluster::{DataReply, DataRequest, NodeRow, NodeState};
use dc_model::wire::OutputPosition;
use dc_net::LinkConn;
use dc_node_client::blocking::{BlockingConn, BlockingConnError};
use dc_node_client::output_file::{change_time_ms, open_regular, read_piece};
use std::collections::BTreeMap;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use thiserror::Error;

const CONNECT_TIMEOUT_NS: u64 = 5_000_000_000;
const ANSWER_TIMEOUT_NS: u64 = 30_000_000_000;
const CONNECTIONS_MAX: usize = 256;
/// A node that could not be reached is not tried again for this many times as long as the attempt took, so that it does
/// not hold up the others.
const RETRY_PAUSE_FACTOR: u32 = 5;

/// A piece of an output file, and where it came from.
#[derive(Debug)]
pub struct FoundPiece {
    pub piece: FilePiece,
    /// Set if the piece is from a disk of this host because the node gave none: why it did not. The file may then be
    /// another one of the same name.
    pub doubt: Option<String>,
}

/// Why output cannot be read.
#[derive(Debug, Error)]
pub enum NodeOutputError {
    /// A file on this host cannot be read.
    #[error(transparent)]
    Local(io::Error),
    #[error("{node} cannot be asked: {why}")]
    Unreachable { node: String, why: String },
    #[error("{node} refuses: {why}")]
    Refused { node: String, why: String },
    #[error("{node} gives an unexpected answer")]
    UnexpectedAnswer { node: String },
}

/// Reads the output of one user's jobs from nodes, over connections that it keeps. Calls block.
pub struct NodeOutputReader {
    /// `None` for jobs on one machine.
    connector: Option<Arc<dyn NodeConnector>>,
    uid: u32,
    connections: BTreeMap<u32, LinkConn>,
    unreachable: BTreeMap<u32, (Instant, String)>,
}

impl NodeOutputReader {
    #[must_use]
    pub fn new(connector: Option<Arc<dyn NodeConnector>>, uid: u32) -> Self {
        Self { connector, uid, connections: BTreeMap::new(), unreachable: BTreeMap::new() }
    }

    /// Reads at most `limit` bytes of a file that a job writes on `node`, or on this host; `None` if there is no such
    /// file. The node is asked first: this host may have another file of that name, or see the node's writes late.
    pub fn read_file(
        &mut self,
        node: Option<&NodeRow>,
        path: &Path,
        offset: u64,
        limit: u32,
    ) -> Result<Option<FoundPiece>, NodeOutputError> {
        let uid = self.uid;
        let here = || {
            let file = open_regular(path)?;
            if file.metadata()?.uid() != uid {
                dc_sys::files::shared::follow_trusted(path)?;
            }
            read_piece(&file, offset, limit)
        };
        let Some(node) = node else {
            return match here() {
                Ok(piece) => Ok(Some(FoundPiece { piece, doubt: None })),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                Err(error) => Err(NodeOutputError::Local(error)),
            };
        };
        let name = path.as_os_str().as_bytes().to_vec();
        let why = match self.ask(node, &DataRequest::ReadFile { uid, path: name, offset, limit }) {
            Ok(DataReply::FilePiece(Some(piece))) => return Ok(Some(FoundPiece { piece, doubt: None })),
            Ok(DataReply::FilePiece(None)) => None,
            Ok(_) => Some(unexpected_answer(node)),
            Err(why) => Some(why),
        };
        match (here(), why) {
            (Ok(piece), _) if piece.file.disk == 0 => Ok(Some(FoundPiece { piece, doubt: None })),
            // An empty file may be the one that dcrun makes when it submits a job.
            (Ok(piece), Some(why)) if piece.file_bytes > 0 => {
                Ok(Some(FoundPiece { piece, doubt: Some(why.to_string()) }))
            }
            (_, Some(why)) => Err(why),
            (_, None) => Ok(None),
        }
    }

    /// When a file on a node was last written, in milliseconds since 1970; `None` if the node has no such file.
    pub fn change_time_on(&mut self, node: &NodeRow, path: &Path) -> Result<Option<u64>, NodeOutputError> {
        let path = path.as_os_str().as_bytes().to_vec();
        match self.ask(node, &DataRequest::ChangeTime { uid: self.uid, path })? {
            DataReply::ChangeTime(unix_ms) => Ok(unix_ms),
            _ => Err(unexpected_answer(node)),
        }
    }

    /// Like [`Self::change_time_on`], for the file that [`Self::read_file`] reads; `None` if that is unknown.
    pub(super) fn change_time(&mut self, node: Option<&NodeRow>, path: &Path) -> Option<u64> {
        match node.map(|node| self.change_time_on(node, path)) {
            Some(Ok(Some(unix_ms))) => Some(unix_ms),
            _ => change_time_ms(&open_regular(path).ok()?).ok(),
        }
    }

    /// Reads a node's copy of the output that a job sends to its dcrun, after a position.
    pub fn read_held(
        &mut self,
        node: &NodeRow,
        job: JobUuid,
        after: Option<OutputPosition>,
    ) -> Result<HeldOutput, NodeOutputError> {
        match self.ask(node, &DataRequest::ReadOutput { job, after })? {
            DataReply::HeldOutput(held) => Ok(held),
            _ => Err(unexpected_answer(node)),
        }
    }

    fn ask(&mut self, node: &NodeRow, request: &DataRequest) -> Result<DataReply, NodeOutputError> {
        let exchange = |mut conn: LinkConn| {
            let mut line = BlockingConn::resumed(&mut conn);
            line.send(request)?;
            let reply = line.receive(ANSWER_TIMEOUT_NS)?;
            Ok::<_, BlockingConnError>((conn, reply))
        };
        // The node closes a connection that has been idle.
        let (conn, reply) = match self.connections.remove(&node.number).map(exchange) {
            Some(Ok(answered)) => answered,
            _ => {
                if let Some((retry_at, why)) = self.unreachable.get(&node.number)
                    && Instant::now() < *retry_at
                {
                    return Err(NodeOutputError::Unreachable { node: node.name.clone(), why: why.clone() });
                }
                let began = Instant::now();
                let answered =
                    self.connect(node).and_then(|conn| exchange(conn).map_err(|error| error.to_string()));
                answered.map_err(|why| {
                    let pause = (began.elapsed() * RETRY_PAUSE_FACTOR).min(Duration::from_secs(60));
                    self.unreachable.insert(node.number, (Instant::now() + pause, why.clone()));
                    NodeOutputError::Unreachable { node: node.name.clone(), why }
                })?
            }
        };
        if self.connections.len() < CONNECTIONS_MAX {
            self.connections.insert(node.number, conn);
        }
        match reply {
            DataReply::Refused(why) => Err(NodeOutputError::Refused { node: node.name.clone(), why }),
            reply => Ok(reply),
        }
    }

    fn connect(&self, node: &NodeRow) -> Result<LinkConn, String> {
        let connector =
            self.connector.as_ref().filter(|_| node.state != NodeState::Lost).ok_or("it is lost")?;
        let address = connector.resolve_address(node).map_err(|error| error.to_string())?;
        let mut conn = dc_node_client::dial::dial(&address).map_err(|error| error.to_string())?;
        BlockingConn::dialled(&mut conn, CONNECT_TIMEOUT_NS).map_err(|error| error.to_string())?;
        Ok(conn)
    }
}

fn unexpected_answer(node: &NodeRow) -> NodeOutputError {
    NodeOutputError::UnexpectedAnswer { node: node.name.clone() }
}
