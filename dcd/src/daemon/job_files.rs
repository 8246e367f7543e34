//! Files that a job needs on each of its nodes (dcrun's --bcast), named in its options by content hash. They are put
//! into the job's directory before its ranks start, and the ranks get their paths. In another user's directory the
//! job's starter stores them.

use super::NodeSystem;
use crate::data::broadcast::{BlobStore, ensure_file_is_local};
use crate::data::nodes::KnownNodes;
use dc_model::cluster::files::{JobFile, PIPED_DOMAIN_FILE_NAME};
use dc_model::wire::StarterHello;
use dc_starter::client::NodeJobDir;
use dc_starter::transfer::job_files::{JOB_FILES_DIR, open_job_files_dir};
use dc_starter::transfer::send_files_to_starter;
use dc_sys::files::OpenDir;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a node that has just started waits for dcsched to name the other nodes.
const NODE_LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the files that a job broadcasts to its nodes, and rewrites `hello` with the paths that they will have on
/// this node.
pub(super) fn localize_broadcast_paths(hello: &mut StarterHello, job: &Path) -> Vec<JobFile> {
    let files = hello.options.broadcast.clone();
    let dir = job.join(JOB_FILES_DIR);
    if let Some(kernel) = files.iter().find(|file| file.is_kernel) {
        hello.program = dir.join(&kernel.name).as_os_str().as_bytes().to_vec();
    }
    if files.iter().any(|file| file.name == PIPED_DOMAIN_FILE_NAME) {
        const DOMAIN_ENV_PREFIX: &[u8] = b"DC_DOMAIN=";
        hello.env.retain(|var| !var.starts_with(DOMAIN_ENV_PREFIX));
        hello.env.push([DOMAIN_ENV_PREFIX, dir.join(PIPED_DOMAIN_FILE_NAME).as_os_str().as_bytes()].concat());
    }
    hello.broadcast_dir = (!files.is_empty()).then(|| dir.as_os_str().as_bytes().to_vec());
    files
}

/// A job's broadcast files (`--bcast`), with what a worker thread needs to fetch and install them.
#[derive(Debug)]
pub(super) struct JobBroadcastFiles {
    list: Vec<JobFile>,
    blobs: BlobStore,
    known_nodes: KnownNodes,
}

impl JobBroadcastFiles {
    /// Fetches missing files to this node; returns their total size in bytes.
    pub fn fetch(&self) -> Result<u64, String> {
        let mut bytes = 0;
        for file in &self.list {
            let end = Instant::now() + NODE_LIST_TIMEOUT;
            while self.blobs.open(&file.hash).is_none()
                && self.known_nodes.other_nodes_in_ring_order().is_empty()
                && Instant::now() < end
            {
                std::thread::sleep(Duration::from_millis(20));
            }
            ensure_file_is_local(&self.blobs, &self.known_nodes, &file.hash)?;
            bytes += self.blobs.open(&file.hash).map_or(0, |file| file.len_bytes());
        }
        Ok(bytes)
    }

    /// Puts the broadcast files into the job's directory. If that directory is another user's, its starter must be
    /// running.
    pub fn install(&self, job_dir: &NodeJobDir) -> Result<(), String> {
        if self.list.is_empty() {
            return Ok(());
        }
        if job_dir.belongs_to_other_user() {
            let files = self.list.iter().map(|file| (file.name.as_str(), self.blobs.open(&file.hash)));
            return send_files_to_starter(job_dir, files)
                .map_err(|error| format!("its starter does not take a file: {error}"));
        }
        let dir = OpenDir::open(job_dir.dir())
            .and_then(|job| open_job_files_dir(&job))
            .map_err(|error| error.to_string())?;
        for file in &self.list {
            self.blobs.link(&file.hash, &dir, &file.name).map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

impl NodeSystem {
    /// This node's content-addressed file store.
    pub(super) fn blob_store(&self) -> BlobStore {
        BlobStore::new(self.state.path(), self.settings.blobs_bytes_max, self.exec.is_some())
    }

    pub(super) fn broadcast_files(&self, list: Vec<JobFile>, uid: u32) -> JobBroadcastFiles {
        JobBroadcastFiles {
            list,
            blobs: self.blob_store().for_user(uid),
            known_nodes: self.copies.known_nodes().clone(),
        }
    }
}
