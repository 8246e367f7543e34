//! Asks the scheduler one question, from another process, over a connection of its own, with a timeout.

use dc_config::{ServiceEndpoint, are_several_schedulers};
use dc_leader::{LeaderConnection, LeaderSearch, LeaderSearchError, now_ns, tls_as_member};
use dc_model::cluster::client::TO_CLIENT_KINDS;
use dc_model::cluster::{FromClient, ToClient};
use dc_net::{
    FrameRule, FrameRules, FrameSender, FrameSenderSet, KeyPair, LinkConn, LinkEvent, LinkSettings,
    PeersFile, TlsEndpoint,
};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How long the scheduler may take to greet, and to answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// A client that sends the scheduler single requests, each over a new connection. Holds the schedulers' addresses and
/// this side's TLS files.
pub struct OneShotSchedulerClient {
    pub addresses: Vec<ServiceEndpoint>,
    pub key: PathBuf,
    pub peers: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum OneShotError {
    #[error(transparent)]
    Rules(#[from] dc_net::FrameRuleError),
    #[error("{0}")]
    NoLeader(LeaderSearchError<String>),
    #[error("{place}: {why}")]
    Unanswered { place: String, why: String },
}

fn error_text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

impl OneShotSchedulerClient {
    /// Sends a request to the scheduler and returns its first reply, which may be a refusal. With several schedulers
    /// the request is repeated until a leader answers, so it must be idempotent.
    pub fn request(&self, question: &FromClient) -> Result<ToClient, OneShotError> {
        self.request_within(question, dc_leader::LEADER_SEARCH_TIMEOUT)
    }

    /// Like [`OneShotSchedulerClient::request`], with another time limit for finding the leader.
    pub fn request_within(&self, question: &FromClient, timeout: Duration) -> Result<ToClient, OneShotError> {
        let started = Instant::now();
        loop {
            let LeaderConnection { conn, place } =
                self.dial(timeout.saturating_sub(started.elapsed()).max(REQUEST_TIMEOUT / 3))?;
            match send_and_await_reply(conn, question) {
                Err(OneShotRequestError::Lost(_))
                    if are_several_schedulers(&self.addresses) && started.elapsed() < timeout =>
                {
                    std::thread::sleep(REQUEST_TIMEOUT / 10);
                }
                Err(OneShotRequestError::Lost(why) | OneShotRequestError::Failed(why)) => {
                    return Err(OneShotError::Unanswered { place: place.to_string(), why });
                }
                Ok(answer) => return Ok(answer),
            }
        }
    }

    fn dial(&self, search_timeout: Duration) -> Result<LeaderConnection, OneShotError> {
        let from = FrameSenderSet::new(&[FrameSender::Scheduler, FrameSender::Local]);
        let rules: Vec<FrameRule> = TO_CLIENT_KINDS
            .iter()
            .map(|(kind, bytes)| FrameRule { kind: *kind, from, body_bytes_max: *bytes })
            .collect();
        let settings = LinkSettings::new(std::sync::Arc::new(FrameRules::new(&rules)?));
        let keys = || {
            let endpoint =
                TlsEndpoint::new(&KeyPair::read(&self.key).map_err(error_text)?).map_err(error_text)?;
            Ok(tls_as_member(endpoint, PeersFile::open(&self.peers).map_err(error_text)?.peers()))
        };
        let search = LeaderSearch {
            timeout: REQUEST_TIMEOUT,
            search_timeout,
            ..LeaderSearch::new(&self.addresses, settings)
        };
        search.run(keys).map_err(OneShotError::NoLeader)
    }
}

enum OneShotRequestError {
    /// The connection was lost or the scheduler is silent; another leader may answer.
    Lost(String),
    Failed(String),
}

impl From<dc_net::LinkError> for OneShotRequestError {
    fn from(error: dc_net::LinkError) -> Self {
        if error.is_transient() { Self::Lost(error_text(error)) } else { Self::Failed(error_text(error)) }
    }
}

fn send_and_await_reply(mut conn: LinkConn, question: &FromClient) -> Result<ToClient, OneShotRequestError> {
    let started = Instant::now();
    conn.send(question.kind(), &question.body())
        .map_err(|error| OneShotRequestError::Failed(error_text(error)))?;
    loop {
        match conn.next_event()? {
            Some(LinkEvent::Frame { kind, body }) => {
                let answer = ToClient::decode(kind, body)
                    .map_err(|error| OneShotRequestError::Failed(error_text(error)))?;
                conn.session().close("");
                let _ = conn.on_writable(now_ns());
                return Ok(answer);
            }
            Some(LinkEvent::Ended { text }) => return Err(OneShotRequestError::Lost(text)),
            Some(_) => {}
            None => {
                let Some(left) = REQUEST_TIMEOUT.checked_sub(started.elapsed()) else {
                    return Err(OneShotRequestError::Lost("it does not answer".to_owned()));
                };
                let mut flags = PollFlags::empty();
                flags.set(PollFlags::POLLIN, conn.want_read());
                flags.set(PollFlags::POLLOUT, conn.want_write());
                let timeout = PollTimeout::try_from(left.as_millis() + 1).unwrap_or(PollTimeout::MAX);
                // An interrupted wait is no error: whatever has come is read.
                let _ = poll(&mut [PollFd::new(conn.as_fd(), flags)], timeout);
                let now = now_ns();
                conn.on_writable(now)
                    .and_then(|()| conn.on_readable(now))
                    .and_then(|()| conn.on_tick(now))?;
            }
        }
    }
}
