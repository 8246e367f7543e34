//! The enrolment proxy, by which a login host or a node has its users' keys recorded by the scheduler, without tokens.
//! A command connects to a Unix socket, so that the kernel identifies its user, and shows its key. The proxy forwards
//! both over TLS, with the host's own key. After that the command talks to the scheduler directly. Each connection has
//! a thread.

mod one_shot;

pub use one_shot::{OneShotError, OneShotSchedulerClient};

use dc_leader::now_ns as now;
use dc_model::cluster::client::ENROL_KIND;
use dc_model::cluster::{FromClient, ToClient};
use dc_model::exit;
use dc_net::{
    FrameRule, FrameRules, FrameSender, FrameSenderSet, LinkConn, LinkError, LinkEvent, LinkSession,
    LinkSettings, LocalListener, LocalSocketError, LocalSocketPolicy, StreamSocket, UnixPeerCredentials,
};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::{Uid, User};
use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use tracing::{debug, warn};

/// The environment variable that points client commands inside a job to the enrolment proxy. It holds the schedulers'
/// addresses, separated by commas, then a blank and the path of the proxy's socket.
pub const VOUCH_VARIABLE: &str = "DC_VOUCH";
/// Limit of simultaneous connections to the enrolment proxy: each has a thread, for some seconds.
const CONNECTIONS_MAX: usize = 64;
const CONNECTIONS_PER_USER_MAX: usize = 4;
/// How long a client may take to send its enrolment request and read the reply, not counting the scheduler's time, in
/// ns.
const CLIENT_TIMEOUT_NS: u64 = 5_000_000_000;
const HANDLER_STACK_BYTES: usize = 512 << 10;

#[derive(Debug, thiserror::Error)]
pub enum ProxyOpenError {
    #[error(transparent)]
    Rules(#[from] dc_net::FrameRuleError),
    #[error(transparent)]
    Socket(#[from] LocalSocketError),
}

pub struct EnrolmentProxy {
    listener: LocalListener,
    settings: LinkSettings,
    scheduler: Arc<OneShotSchedulerClient>,
    active_by_user: Arc<Mutex<BTreeMap<u32, usize>>>,
}

impl EnrolmentProxy {
    /// Opens the enrolment proxy's Unix socket.
    pub fn open(
        socket: &Path,
        policy: LocalSocketPolicy,
        scheduler: OneShotSchedulerClient,
    ) -> Result<Self, ProxyOpenError> {
        let rules = [FrameRule {
            kind: ENROL_KIND,
            from: FrameSenderSet::new(&[FrameSender::Local]),
            body_bytes_max: dc_model::cluster::SHORT_BODY_BYTES_MAX,
        }];
        let rules = FrameRules::new(&rules)?;
        let settings = LinkSettings::new(Arc::new(rules));
        let listener = LocalListener::bind(socket, policy)?;
        Ok(Self { listener, settings, scheduler: Arc::new(scheduler), active_by_user: Arc::default() })
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        self.listener.path()
    }

    /// Waits for a client's connection and starts a thread to serve it. Also returns when `wakeup` is readable.
    pub fn accept_once(&self, wakeup: Option<BorrowedFd<'_>>) -> Result<(), LocalSocketError> {
        let fds = wakeup.into_iter().chain([self.listener.as_fd()]);
        // An interrupted wait is no error: whatever is ready is handled.
        let _ = poll(
            &mut fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect::<Vec<_>>(),
            PollTimeout::NONE,
        );
        match self.listener.accept() {
            Ok(Some((stream, who))) => {
                let session = LinkSession::local(who, self.settings.clone(), now());
                self.spawn_handler(LinkConn::new(StreamSocket::Unix(stream), session), who);
            }
            Ok(None) => {}
            Err(error @ LocalSocketError::User { .. }) => warn!("{error}"),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn spawn_handler(&self, conn: LinkConn, who: UnixPeerCredentials) {
        let Some(permit) = EnrolmentPermit::try_acquire(&self.active_by_user, who.uid) else {
            debug!(uid = who.uid, "refused a request: too many at once");
            return;
        };
        let scheduler = Arc::clone(&self.scheduler);
        let thread = std::thread::Builder::new().name("vouch".to_owned()).stack_size(HANDLER_STACK_BYTES);
        let spawned = thread.spawn(move || {
            let _permit = permit;
            if let Err(why) = serve_enrolment_request(conn, who, &scheduler) {
                debug!(uid = who.uid, "a command is not answered: {why}");
            }
        });
        if let Err(error) = spawned {
            warn!("a command is not answered: no thread for it: {error}");
        }
    }
}

/// Counts a handler thread against its user's limit until the thread ends, however it ends.
struct EnrolmentPermit(Arc<Mutex<BTreeMap<u32, usize>>>, u32);

impl EnrolmentPermit {
    fn try_acquire(active_by_user: &Arc<Mutex<BTreeMap<u32, usize>>>, uid: u32) -> Option<Self> {
        let mut counts = active_by_user.lock().unwrap_or_else(PoisonError::into_inner);
        let (all, of_user): (usize, _) = (counts.values().sum(), counts.get(&uid).copied().unwrap_or(0));
        if all >= CONNECTIONS_MAX || of_user >= CONNECTIONS_PER_USER_MAX {
            return None;
        }
        counts.insert(uid, of_user + 1);
        Some(Self(Arc::clone(active_by_user), uid))
    }
}

impl Drop for EnrolmentPermit {
    fn drop(&mut self) {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match counts.get_mut(&self.1) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&self.1)),
        }
    }
}

/// Serves one client of the enrolment proxy: forwards its request to the scheduler, and sends the reply back.
fn serve_enrolment_request(
    mut conn: LinkConn,
    who: UnixPeerCredentials,
    scheduler: &OneShotSchedulerClient,
) -> Result<(), String> {
    let text = |error: LinkError| error.to_string();
    let mut end_ns = now().saturating_add(CLIENT_TIMEOUT_NS);
    loop {
        let asked = match conn.next_event().map_err(text)? {
            Some(LinkEvent::Frame { kind, body }) => {
                Some(FromClient::decode(kind, body).map_err(|error| error.to_string())?)
            }
            Some(LinkEvent::Ended { .. }) => return Ok(()),
            Some(_) => continue,
            None => None,
        };
        if let Some(FromClient::Enrol(mut asked)) = asked {
            let request = asked.request;
            // The kernel names the user, whatever the command claims.
            let answer = match user_name(who.uid) {
                Ok(name) => {
                    asked.user = name;
                    let is_in_job = asked.job.is_some();
                    let answer =
                        scheduler.request(&FromClient::Enrol(asked)).map_err(|error| error.to_string());
                    // A job's command tries again after a closed connection, but not after a refusal.
                    if is_in_job { Ok(answer?) } else { answer }
                }
                Err(why) => Err(why),
            };
            let answer = answer.unwrap_or_else(|why| {
                warn!(uid = who.uid, "the scheduler could not be asked: {why}");
                let text = format!("this host could not vouch for its user: {why}");
                ToClient::Refused { request, status: exit::DC_ERROR, text }
            });
            conn.send(answer.kind(), &answer.body()).map_err(|error| error.to_string())?;
            conn.session().close("");
            end_ns = now().saturating_add(CLIENT_TIMEOUT_NS);
        }
        let now = self::now();
        if conn.is_finished() {
            return Ok(());
        }
        if now >= end_ns {
            return Err("it sends no request, or does not read the reply".to_owned());
        }
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::POLLIN, conn.want_read());
        flags.set(PollFlags::POLLOUT, conn.want_write());
        let ms = end_ns.saturating_sub(now).div_ceil(1_000_000);
        // An interrupted wait is no error: whatever has come is read.
        let _ = poll(
            &mut [PollFd::new(conn.as_fd(), flags)],
            PollTimeout::try_from(ms).unwrap_or(PollTimeout::MAX),
        );
        let now = self::now();
        conn.on_writable(now).and_then(|()| conn.on_readable(now)).map_err(text)?;
    }
}

fn user_name(uid: u32) -> Result<String, String> {
    match User::from_uid(Uid::from_raw(uid)) {
        Ok(Some(user)) => Ok(user.name),
        Ok(None) => Err(format!("user {uid} has no name here")),
        Err(errno) => Err(format!("user {uid} cannot be looked up: {}", errno.desc())),
    }
}
