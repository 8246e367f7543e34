//! Tracks which commands are attached to which job's streams, and routes input requests to them and input
//! from them. Output does not pass here.

use super::clock;
use super::{NodeDaemon, NodeSystem, WorkerMessage};
use crate::data::{
    PeerPortAddress, PeerPortContext, PeerPortError, PeerPortEvent, PeerPortEventSender, RunningPeerPort,
    StreamNotice,
};
use dc_config::HostPort;
use dc_model::JobUuid;
use dc_model::wire::FromStarter;
use dc_net::LocalSocketPolicy;
use dc_spool::layout::{FILE_MODE, PEER_SOCKET_FILE};
use dc_sys::mailbox::Mailbox;
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use tracing::warn;

/// The client commands attached to each job's standard streams. The last one to attach gets the streams; the others
/// wait until it disconnects.
#[derive(Debug, Default)]
pub(super) struct AttachedCommands(BTreeMap<JobUuid, Vec<(u64, Mailbox<StreamNotice>)>>);

impl AttachedCommands {
    /// Forwards a rank's request for standard input to the client command that has the job's streams.
    pub fn forward_input_request(&self, job: JobUuid, request: FromStarter) {
        if let Some((_, to)) = self.0.get(&job).and_then(|attached| attached.last()) {
            to.push(StreamNotice::InputRequest(request));
        }
    }

    /// Whether a client command is attached to this job's standard streams.
    pub fn is_attached(&self, job: JobUuid) -> bool {
        self.0.contains_key(&job)
    }
}

impl NodeDaemon {
    pub(super) fn on_peer_port_event(&mut self, event: PeerPortEvent) {
        match event {
            PeerPortEvent::Attach { job, number, to } => {
                let attached = self.system.streams.0.entry(job).or_default();
                if let Some((_, before)) = attached.last() {
                    before.push(StreamNotice::Replaced);
                }
                attached.push((number, to));
                if self.agent.jobs.contains_key(&job) {
                    self.system.create_reader_marker(job);
                }
                self.repeat_input_requests(job);
            }
            PeerPortEvent::Detach { job, number } => {
                let Some(attached) = self.system.streams.0.get_mut(&job) else { return };
                let had_streams = attached.last().is_some_and(|(last, _)| *last == number);
                attached.retain(|(of, _)| *of != number);
                if let Some(job) = self.agent.jobs.get_mut(&job) {
                    job.on_client_detached(clock::boottime_ns());
                }
                match attached.last() {
                    None => drop(self.system.streams.0.remove(&job)),
                    Some((_, next)) if had_streams => {
                        next.push(StreamNotice::Returned);
                        self.repeat_input_requests(job);
                    }
                    Some(_) => {}
                }
            }
            PeerPortEvent::Input { job, input } => {
                if let Some(job) = self.agent.jobs.get_mut(&job) {
                    job.on_input(&input);
                }
            }
        }
    }

    /// Resends a job's unanswered requests for standard input to the client command that now has its streams.
    fn repeat_input_requests(&self, job: JobUuid) {
        for request in self.agent.jobs.get(&job).into_iter().flat_map(|job| job.open_input_requests()) {
            self.system.streams.forward_input_request(job, request.clone());
        }
    }
}

impl NodeSystem {
    /// Path of the marker file that shows the next dcd that a command has attached to the job.
    pub(super) fn reader_marker_path(&self, job: JobUuid) -> PathBuf {
        self.state.starter_numbers_dir().join(format!("{job}.read"))
    }

    /// Creates the marker file that says a client command has attached to the job. Without it, the next dcd only keeps
    /// the job's last output for longer.
    pub(super) fn create_reader_marker(&self, job: JobUuid) {
        let _ = File::options().append(true).create(true).mode(FILE_MODE).open(self.reader_marker_path(job));
    }

    pub(super) fn remove_reader_marker(&self, job: JobUuid) {
        let _ = std::fs::remove_file(self.reader_marker_path(job));
    }

    /// Opens the peer port and returns its address for others; empty if there is none.
    pub(super) fn open_peer_port(&self) -> Result<String, PeerPortError> {
        let answers = self.workers.results.clone();
        let serving = PeerPortContext {
            jobs: self.state.jobs_dir().to_owned(),
            exec: self.exec.clone(),
            shared: self.shared_dir(),
            copies: self.copy_store(),
            blobs: self.blob_store(),
            known_nodes: self.copies.known_nodes().clone(),
            receipts: Default::default(),
            tails: Default::default(),
            events: PeerPortEventSender::new(move |event| answers.push(WorkerMessage::FromPeerPort(event))),
        };
        let (Some(peer), Some(identities)) = (&self.settings.peer, &self.identities) else {
            let path = self.state.path().join(PEER_SOCKET_FILE);
            // With dc-exec everyone may connect: access is checked for each job.
            let policy =
                if self.exec.is_some() { LocalSocketPolicy::Everyone } else { LocalSocketPolicy::Own };
            return Ok(match RunningPeerPort::open(PeerPortAddress::Local(path.clone(), policy), serving) {
                Ok(_) => path.to_str().map(str::to_owned).unwrap_or_default(),
                Err(error) => {
                    warn!("cannot open the socket for job input and output: {error}");
                    String::new()
                }
            });
        };
        let (endpoint, trust) = (identities.endpoint.clone(), identities.trust.clone());
        let port = RunningPeerPort::open(
            PeerPortAddress::Tls { at: peer.listen.clone(), endpoint, trust },
            serving,
        )?;
        let bound = port.address.map_or(0, |at| at.port());
        let advertised =
            HostPort { host: peer.advertised_host.clone(), port: peer.advertised_port.unwrap_or(bound) };
        Ok(advertised.to_string())
    }
}
