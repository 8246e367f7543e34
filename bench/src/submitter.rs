//! A client that submits jobs to a dcsched, optionally many at once, and waits until each is acknowledged.

use crate::error::BenchError;
use dc_model::JobUuid;
use dc_model::cluster::client::TO_CLIENT_KINDS;
use dc_model::cluster::{FromClient, ResourceRequest, ToClient};
use dc_model::job::{JobOptions, JobRecord, JobSubtasks, RunInputs};
use dc_net::{
    FrameRule, FrameRules, FrameSender, FrameSenderSet, LinkConn, LinkEvent, LinkSession, LinkSettings,
    LocalSocketPolicy, StreamSocket, dial_local,
};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Longer than any answer should take.
const DEADLINE: Duration = Duration::from_secs(60);

/// A typical job: one subtask, and an environment of 3 KiB.
pub fn record(number: u64) -> JobRecord {
    let mut uuid = [0xb5; 16];
    uuid[..8].copy_from_slice(&number.to_be_bytes());
    JobRecord {
        uuid: JobUuid(uuid),
        name: "bench".to_owned(),
        kernel: dc_sys::hash::identify_bytes(Path::new("/bin/true"), b"kernel"),
        programs: Vec::new(),
        argv: vec![b"true".to_vec()],
        cwd: PathBuf::from("/"),
        env: (0..40).map(|i| format!("VARIABLE_{i}={}", "v".repeat(64)).into_bytes()).collect(),
        limits: None,
        options: JobOptions::default(),
        domain: None,
        subtasks: JobSubtasks::uniform(1, 1, 1).unwrap_or_default(),
    }
}

/// A connection to a dcsched.
pub struct BenchSubmitter {
    conn: LinkConn,
    started_at: Instant,
    pub wants: ResourceRequest,
    pub record: fn(u64) -> JobRecord,
}

fn connection_error(error: impl std::fmt::Display) -> BenchError {
    BenchError::Failed { program: "dcsched".into(), how: "is not there".into(), words: error.to_string() }
}

impl BenchSubmitter {
    pub fn connect(socket: &Path) -> Result<Self, BenchError> {
        let (stream, credentials) =
            dial_local(socket, &LocalSocketPolicy::Everyone).map_err(connection_error)?;
        let from = FrameSenderSet::new(&[FrameSender::Local]);
        let rules: Vec<_> = TO_CLIENT_KINDS
            .iter()
            .map(|kind| FrameRule { kind: kind.0, from, body_bytes_max: kind.1 })
            .collect();
        let settings = LinkSettings {
            outbox_bytes_max: 16 << 20,
            ..LinkSettings::new(Arc::new(FrameRules::new(&rules).map_err(connection_error)?))
        };
        let session = LinkSession::local(credentials, settings, 0);
        let wants = ResourceRequest {
            detached: true,
            inputs: RunInputs::default().encode(),
            ..ResourceRequest::default()
        };
        let mut this = Self {
            wants,
            record,
            conn: LinkConn::new(StreamSocket::Unix(stream), session),
            started_at: Instant::now(),
        };
        while !this.conn.session().is_up() {
            this.poll_connection()?;
        }
        Ok(this)
    }

    fn poll_connection(&mut self) -> Result<(), BenchError> {
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::POLLIN, self.conn.want_read());
        flags.set(PollFlags::POLLOUT, self.conn.want_write());
        let timeout = PollTimeout::try_from(DEADLINE).unwrap_or(PollTimeout::MAX);
        let ready = {
            let mut fds = [PollFd::new(self.conn.as_fd(), flags)];
            if poll(&mut fds, timeout).map_err(BenchError::os("poll"))? == 0 {
                return Err(connection_error("it does not answer"));
            }
            fds[0].revents().unwrap_or(PollFlags::empty())
        };
        let now = self.started_at.elapsed().as_nanos() as u64;
        if ready.contains(PollFlags::POLLOUT) {
            self.conn.on_writable(now).map_err(connection_error)?;
        }
        if ready.intersects(PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR) {
            self.conn.on_readable(now).map_err(connection_error)?;
        }
        Ok(())
    }

    fn count_acknowledgements(&mut self) -> Result<u64, BenchError> {
        let mut count = 0;
        while let Some(event) = self.conn.next_event().map_err(connection_error)? {
            let LinkEvent::Frame { kind, body } = event else { continue };
            match ToClient::decode(kind, body).map_err(connection_error)? {
                ToClient::Accepted { .. } => count += 1,
                other => return Err(connection_error(format!("{other:?}"))),
            }
        }
        Ok(count)
    }

    /// Submits the jobs with these numbers, `at_once` at a time; returns their latencies if that is 1.
    pub fn submit(
        &mut self,
        numbers: std::ops::Range<u64>,
        at_once: u64,
    ) -> Result<Vec<Duration>, BenchError> {
        let (mut sent, mut done, mut took) = (numbers.start, numbers.start, Vec::new());
        let mut sent_at = Instant::now();
        while done < numbers.end {
            while sent < numbers.end && sent - done < at_once {
                let record = (self.record)(sent);
                let message = FromClient::Submit {
                    request: sent,
                    key: record.uuid.0,
                    resource_request: Box::new(self.wants.clone()),
                    record: dc_spool::job::encode(&record),
                };
                let body = message.body();
                sent_at = Instant::now();
                self.conn.send(message.kind(), &body).map_err(connection_error)?;
                sent += 1;
            }
            self.poll_connection()?;
            let count = self.count_acknowledgements()?;
            done += count;
            if count > 0 && at_once == 1 {
                took.push(sent_at.elapsed());
            }
        }
        Ok(took)
    }
}
