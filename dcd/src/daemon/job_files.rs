//! Files that a job needs on each of its nodes (dcrun's --bcast), named in its options by content hash. They are put
//! into the job's directory before its ranks start, and the ranks get their paths. In another user's directory the
//! job's starter stores them.

use super::System;
use crate::data::broadcast::{Blobs, have};
use crate::data::nodes::Nodes;
use dc_model::cluster::files::{DOMAIN_NAME, JobFile};
use dc_model::wire::Hello;
use dc_starter::client::JobDir;
use dc_starter::transfer::job_files::{JOB_FILES, job_files};
use dc_starter::transfer::put_files;
use dc_sys::files::Dir;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a node that has just started waits for dcsched to name the other nodes.
const NODES_WAIT: Duration = Duration::from_secs(3);

/// Returns the files that a job needs, and rewrites `hello` with their future paths.
pub(super) fn take(hello: &mut Hello, job: &Path) -> Vec<JobFile> {
    let files = hello.options.broadcast.clone();
    let dir = job.join(JOB_FILES);
    if let Some(kernel) = files.iter().find(|file| file.is_kernel) {
        hello.program = dir.join(&kernel.name).as_os_str().as_bytes().to_vec();
    }
    if files.iter().any(|file| file.name == DOMAIN_NAME) {
        const DOMAIN: &[u8] = b"DC_DOMAIN=";
        hello.env.retain(|var| !var.starts_with(DOMAIN));
        hello.env.push([DOMAIN, dir.join(DOMAIN_NAME).as_os_str().as_bytes()].concat());
    }
    hello.broadcast_dir = (!files.is_empty()).then(|| dir.as_os_str().as_bytes().to_vec());
    files
}

/// Puts a job's files in place, outside the loop.
#[derive(Debug)]
pub(super) struct Files {
    list: Vec<JobFile>,
    blobs: Blobs,
    known_nodes: Nodes,
}

impl Files {
    /// Fetches missing files to this node; returns their total size in bytes.
    pub fn fetch(&self) -> Result<u64, String> {
        let mut bytes = 0;
        for file in &self.list {
            let end = Instant::now() + NODES_WAIT;
            while self.blobs.open(&file.hash).is_none()
                && self.known_nodes.ring().is_empty()
                && Instant::now() < end
            {
                std::thread::sleep(Duration::from_millis(20));
            }
            have(&self.blobs, &self.known_nodes, &file.hash)?;
            bytes += self.blobs.open(&file.hash).map_or(0, |file| file.len_bytes());
        }
        Ok(bytes)
    }

    /// Puts the files into the job's directory. If that is another user's, its starter must be running.
    pub fn place(&self, job_dir: &JobDir) -> Result<(), String> {
        if self.list.is_empty() {
            return Ok(());
        }
        if job_dir.is_other_users() {
            let files = self.list.iter().map(|file| (file.name.as_str(), self.blobs.open(&file.hash)));
            return put_files(job_dir, files)
                .map_err(|error| format!("its starter does not take a file: {error}"));
        }
        let dir =
            Dir::open(job_dir.dir()).and_then(|job| job_files(&job)).map_err(|error| error.to_string())?;
        for file in &self.list {
            self.blobs.link(&file.hash, &dir, &file.name).map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

impl System {
    /// This node's store of files by content.
    pub(super) fn blobs(&self) -> Blobs {
        Blobs::new(self.state.path(), self.settings.blobs_bytes_max, self.exec.is_some())
    }

    pub(super) fn files_of(&self, list: Vec<JobFile>, uid: u32) -> Files {
        Files { list, blobs: self.blobs().of(uid), known_nodes: self.copies.known_nodes().clone() }
    }
}
