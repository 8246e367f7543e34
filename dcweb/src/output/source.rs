//! Reads one file of a job's output, on this host or through its node.

use crate::cluster::WebSchedulerClient;
use crate::error::{HttpError, Result};
use crate::lock;
use dc_client::log::NodeOutputReader;
use dc_client::nodes::SocketNodeConnector;
use dc_model::JobUuid;
use dc_model::cluster::NodeRow;
use dc_model::cluster::data::{CHUNK_BYTES_MAX, FilePiece, SharedFileId};
use nix::unistd::geteuid;
use std::cell::OnceCell;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, UNIX_EPOCH};

/// How long the addresses and states of nodes are used before the scheduler is asked again.
const NODES_TTL: Duration = Duration::from_secs(5);
/// A node that keeps delivering output is not asked for more than this at a time.
const HELD_BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
struct ReaderState {
    reader: Option<NodeOutputReader>,
    nodes: Vec<NodeRow>,
    listed_at: Option<Instant>,
}

/// The connections to the nodes of one job, so that a silent node holds up no other job's page.
#[derive(Clone, Default)]
pub struct OutputReader(Arc<Mutex<ReaderState>>);

impl OutputReader {
    /// Learns where the cluster's nodes are. While that fails, files are read as before, or on this host.
    pub fn find_nodes(&self, cluster: &WebSchedulerClient) {
        let mut state = lock(&self.0);
        if state.listed_at.is_some_and(|at| at.elapsed() < NODES_TTL) {
            return;
        }
        state.listed_at = Some(Instant::now());
        let Ok(nodes) = cluster.query(|connection| connection.all_nodes(&())) else { return };
        if state.nodes.is_empty() {
            let _ =
                cluster.query(|connection| dc_client::enrol_for_nodes(&nodes, connection, &cluster.target));
            let Ok(connector) = SocketNodeConnector::new(&cluster.target, |_| {}) else { return };
            state.reader = Some(NodeOutputReader::new(Some(Arc::new(connector)), geteuid().as_raw()));
        }
        state.nodes = nodes;
    }

    pub fn reaches(&self, node: u32) -> bool {
        self.with_node(node, |_, row| row.is_some())
    }

    fn with_node<T>(&self, node: u32, read: impl FnOnce(&mut NodeOutputReader, Option<&NodeRow>) -> T) -> T {
        let ReaderState { reader, nodes, .. } = &mut *lock(&self.0);
        let reader = reader.get_or_insert_with(|| NodeOutputReader::new(None, geteuid().as_raw()));
        read(reader, nodes.iter().find(|row| row.number == node && !row.state.is_placeholder()))
    }
}

pub enum OutputPlace {
    File(PathBuf),
    /// The node's copy of what this job sends to its dcrun.
    Held(JobUuid),
}

pub struct OutputSource {
    reader: OutputReader,
    pub node: u32,
    place: OutputPlace,
    /// A node drops its copy's beginning as it grows, so one request reads it once.
    held: OnceCell<Result<Vec<u8>>>,
}

impl OutputSource {
    pub fn new(reader: OutputReader, node: u32, place: OutputPlace) -> Self {
        Self { reader, node, place, held: OnceCell::new() }
    }

    pub fn shown_path(&self) -> String {
        match &self.place {
            OutputPlace::File(path) => path.display().to_string(),
            OutputPlace::Held(_) => String::new(),
        }
    }

    fn read_file(&self, path: &Path, offset: u64, limit: u64) -> Result<Option<FilePiece>> {
        let limit = limit.min(CHUNK_BYTES_MAX as u64) as u32;
        let found =
            self.reader.with_node(self.node, |reader, node| reader.read_file(node, path, offset, limit));
        let found =
            found.map_err(|why| HttpError::not_found(format!("cannot read {}: {why}", path.display())))?;
        Ok(found.map(|found| found.piece))
    }

    fn held(&self, job: JobUuid) -> Result<&[u8]> {
        let read_all = |reader: &mut NodeOutputReader, node: Option<&NodeRow>| {
            let node = node.ok_or_else(|| HttpError::not_found("its node is not in the cluster"))?;
            let mut bytes = Vec::new();
            let mut after = None;
            loop {
                let held = reader
                    .read_held(node, job, after)
                    .map_err(|error| HttpError::not_found(error.to_string()))?;
                if held.has_gap {
                    bytes.extend(
                        format!("-- dcweb: {} has no copy of the output before this --\n", node.name).bytes(),
                    );
                }
                held.frames.iter().for_each(|frame| bytes.extend(&frame.bytes));
                if held.frames.iter().all(|frame| frame.bytes.is_empty()) || bytes.len() > HELD_BYTES_MAX {
                    return Ok(bytes);
                }
                after = held.end;
            }
        };
        let held = self.held.get_or_init(|| self.reader.with_node(self.node, read_all));
        held.as_deref().map_err(HttpError::clone)
    }

    /// Returns the size and, of a file, its identity; `None` if there is no such output.
    pub fn find(&self) -> Result<Option<(u64, Option<SharedFileId>)>> {
        Ok(match &self.place {
            OutputPlace::File(path) => self.read_file(path, 0, 0)?.map(|it| (it.file_bytes, Some(it.file))),
            OutputPlace::Held(job) => {
                Some((self.held(*job)?.len() as u64, None)).filter(|(bytes, _)| *bytes > 0)
            }
        })
    }

    /// When a file was last written, in ms since 1970. Nodes do not tell, so this host must see the same file.
    pub fn modified_unix_ms(&self, id: SharedFileId) -> Option<u64> {
        let OutputPlace::File(path) = &self.place else { return None };
        let here =
            self.reader.with_node(self.node, |reader, _| reader.read_file(None, path, 0, 0)).ok()??;
        if !here.piece.file.is_same_file(id) {
            return None;
        }
        let modified = path.metadata().ok()?.modified().ok()?;
        Some(modified.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64)
    }

    pub fn size(&self) -> Result<u64> {
        Ok(self.size_and_id()?.0)
    }

    pub fn size_and_id(&self) -> Result<(u64, Option<SharedFileId>)> {
        let missing = || match &self.place {
            OutputPlace::File(path) => HttpError::not_found(format!("{} does not exist", path.display())),
            OutputPlace::Held(_) => HttpError::not_found("the node has no copy of the job's output"),
        };
        self.find()?.ok_or_else(missing)
    }

    /// Reads `limit` bytes from `offset`, or fewer at the end.
    pub fn read(&self, offset: u64, limit: u64) -> Result<Vec<u8>> {
        let path = match &self.place {
            OutputPlace::File(path) => path,
            OutputPlace::Held(job) => {
                return Ok(self
                    .held(*job)?
                    .iter()
                    .skip(offset as usize)
                    .take(limit as usize)
                    .copied()
                    .collect());
            }
        };
        let mut bytes = Vec::new();
        while (bytes.len() as u64) < limit {
            let done = bytes.len() as u64;
            let Some(piece) =
                self.read_file(path, offset + done, limit - done)?.filter(|it| !it.bytes.is_empty())
            else {
                break;
            };
            bytes.extend(piece.bytes);
        }
        Ok(bytes)
    }
}
