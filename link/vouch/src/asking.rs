//! Asks the scheduler one question, from another process, over a connection of its own, with a timeout.

use dc_config::Place;
use dc_link::{
    Admission, Conn, Endpoint, Event, KeyPair, LocalPolicy, Parties, Party, PeersFile, Role, Rule, Rules,
    Session, Settings, Socket, UnixSeconds, connect_tcp, dial_local,
};
use dc_model::cluster::client::TO_CLIENT;
use dc_model::cluster::{FromClient, ToClient};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::User;
use std::net::ToSocketAddrs;
use std::os::fd::AsFd;
use std::path::PathBuf;

/// How long the scheduler may take to answer, in ns.
const ASK_NS: u64 = 3_000_000_000;
/// The user that a system's daemons run as.
const DAEMON_USER: &str = "dc";

/// The scheduler's addresses, and this side's files for TLS.
pub struct Asking {
    /// Possible addresses, tried in this order.
    pub places: Vec<Place>,
    pub key: PathBuf,
    pub peers: PathBuf,
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

impl Asking {
    /// The first answer to a question, which may be a refusal.
    ///
    /// # Errors
    /// One line: why the last address gave no answer.
    pub fn ask(&self, question: &FromClient) -> Result<ToClient, String> {
        let mut why = "no scheduler is named".to_owned();
        for place in &self.places {
            match self.ask_one(place, question) {
                Ok(answer) => return Ok(answer),
                Err(error) => why = format!("{place}: {error}"),
            }
        }
        Err(why)
    }

    fn ask_one(&self, place: &Place, question: &FromClient) -> Result<ToClient, String> {
        let end_ns = crate::now().saturating_add(ASK_NS);
        let mut conn = self.dial(place)?;
        loop {
            match conn.next_event().map_err(text)? {
                Some(Event::Up(_)) => conn.send(question.kind(), &question.body()).map_err(text)?,
                Some(Event::Frame { kind, body }) => {
                    let answer = ToClient::decode(kind, body).map_err(text)?;
                    conn.session().close("");
                    let _ = conn.on_writable(crate::now());
                    return Ok(answer);
                }
                Some(Event::Ended { text }) => return Err(text),
                Some(_) => {}
                None => {
                    let now = crate::now();
                    if now >= end_ns {
                        return Err("it does not answer".to_owned());
                    }
                    let mut flags = PollFlags::empty();
                    flags.set(PollFlags::POLLIN, conn.want_read());
                    flags.set(PollFlags::POLLOUT, conn.want_write());
                    let ms = end_ns.saturating_sub(now).div_ceil(1_000_000);
                    let timeout = PollTimeout::try_from(ms).unwrap_or(PollTimeout::MAX);
                    // An interrupted wait is no error: whatever has come is read.
                    let _ = poll(&mut [PollFd::new(conn.as_fd(), flags)], timeout);
                    let now = crate::now();
                    let turned = conn.on_writable(now).and_then(|()| conn.on_readable(now));
                    turned.and_then(|()| conn.on_tick(now)).map_err(text)?;
                }
            }
        }
    }

    fn dial(&self, place: &Place) -> Result<Conn, String> {
        let from = Parties::of(&[Party::Scheduler, Party::Local]);
        let rules: Vec<Rule> = TO_CLIENT
            .iter()
            .map(|(kind, _, bytes)| Rule { kind: *kind, from, body_bytes_max: *bytes })
            .collect();
        let settings =
            Settings::new(dc_model::VERSIONS, std::sync::Arc::new(Rules::new(&rules).map_err(text)?));
        let now = crate::now();
        match place {
            Place::Unix(path) => {
                let policy = match User::from_name(DAEMON_USER) {
                    Ok(Some(user)) => LocalPolicy::Listed(vec![user.uid.as_raw()]),
                    _ => LocalPolicy::Own,
                };
                let (stream, credentials) = dial_local(path, &policy).map_err(text)?;
                Ok(Conn::new(Socket::Unix(stream), Session::local(credentials, settings, now)))
            }
            Place::Tcp(at) => {
                let pair = KeyPair::read(&self.key).map_err(text)?;
                let endpoint = Endpoint::new(&pair).map_err(text)?;
                let peers = PeersFile::open(&self.peers).map_err(text)?.peers();
                let mut found = (at.host.as_str(), at.port).to_socket_addrs().map_err(text)?;
                let address = found.next().ok_or_else(|| format!("{} has no address", at.host))?;
                let admission = Admission::of(peers, &[Role::Scheduler]);
                let session = Session::dial(&endpoint, admission, settings, now, UnixSeconds::now());
                let socket = connect_tcp(address).map_err(text)?;
                Ok(Conn::new(Socket::Tcp(socket), session.map_err(text)?))
            }
        }
    }
}
