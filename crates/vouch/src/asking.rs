//! Asks the scheduler one question, from another process, over a connection of its own, with a timeout.

use dc_config::{Place, are_several};
use dc_leader::{Found, Missed, Search, as_member, now_ns};
use dc_model::cluster::client::TO_CLIENT;
use dc_model::cluster::{FromClient, ToClient};
use dc_net::{Conn, Endpoint, Event, KeyPair, Parties, Party, PeersFile, Rule, Rules, Settings};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How long the scheduler may take to greet, and to answer.
const ASK: Duration = Duration::from_secs(3);

/// The schedulers' addresses, and this side's files for TLS.
pub struct Asking {
    pub places: Vec<Place>,
    pub key: PathBuf,
    pub peers: PathBuf,
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

impl Asking {
    /// Returns the first reply to a request, which may be a refusal. With several schedulers the request is repeated
    /// until a leader answers, so it must be idempotent.
    ///
    /// # Errors
    /// One line: why there is no answer.
    pub fn ask(&self, question: &FromClient) -> Result<ToClient, String> {
        self.ask_within(question, dc_leader::PATIENCE)
    }

    /// Like [`OneShotSchedulerClient::request`], with another time limit for finding the leader.
    pub fn ask_within(&self, question: &FromClient, patience: Duration) -> Result<ToClient, String> {
        let began = Instant::now();
        loop {
            let Found { conn, place } = self.dial(patience.saturating_sub(began.elapsed()).max(ASK / 3))?;
            match answer(conn, question) {
                Err(Unanswered::Lost(_)) if are_several(&self.places) && began.elapsed() < patience => {
                    std::thread::sleep(ASK / 10);
                }
                Err(Unanswered::Lost(why) | Unanswered::Failed(why)) => {
                    return Err(format!("{place}: {why}"));
                }
                Ok(answer) => return Ok(answer),
            }
        }
    }

    fn dial(&self, patience: Duration) -> Result<Found, String> {
        let from = Parties::of(&[Party::Scheduler, Party::Local]);
        let rules: Vec<Rule> = TO_CLIENT
            .iter()
            .map(|(kind, _, bytes)| Rule { kind: *kind, from, body_bytes_max: *bytes })
            .collect();
        let settings =
            Settings::new(dc_model::VERSIONS, std::sync::Arc::new(Rules::new(&rules).map_err(text)?));
        let keys = || {
            let endpoint = Endpoint::new(&KeyPair::read(&self.key).map_err(text)?).map_err(text)?;
            Ok(as_member(endpoint, PeersFile::open(&self.peers).map_err(text)?.peers()))
        };
        let search = Search { timeout: ASK, patience, ..Search::new(&self.places, settings) };
        search.run(keys).map_err(|missed: Missed<String>| text(missed))
    }
}

enum Unanswered {
    /// Another leader may answer.
    Lost(String),
    Failed(String),
}

impl From<dc_net::LinkError> for Unanswered {
    fn from(error: dc_net::LinkError) -> Self {
        if error.is_transient() { Self::Lost(text(error)) } else { Self::Failed(text(error)) }
    }
}

fn answer(mut conn: Conn, question: &FromClient) -> Result<ToClient, Unanswered> {
    let began = Instant::now();
    conn.send(question.kind(), &question.body()).map_err(|error| Unanswered::Failed(text(error)))?;
    loop {
        match conn.next_event()? {
            Some(Event::Frame { kind, body }) => {
                let answer = ToClient::decode(kind, body).map_err(|error| Unanswered::Failed(text(error)))?;
                conn.session().close("");
                let _ = conn.on_writable(now_ns());
                return Ok(answer);
            }
            Some(Event::Ended { text }) => return Err(Unanswered::Lost(text)),
            Some(_) => {}
            None => {
                let Some(left) = ASK.checked_sub(began.elapsed()) else {
                    return Err(Unanswered::Lost("it does not answer".to_owned()));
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
