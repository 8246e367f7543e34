//! dcweb's connection to the scheduler, reopened when it is lost.

use crate::error::{HttpError, Result};
use crate::lock;
use dc_client::{ClusterError, SchedulerConnection, SchedulerTarget};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::{Uid, User, geteuid};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// For this long after a failed connect to the scheduler, requests get the same error without a new try.
const RECONNECT_DELAY: Duration = Duration::from_millis(300);

type SchedulerResult<T> = std::result::Result<T, ClusterError>;

#[derive(Default)]
struct SharedSchedulerConnection {
    connection: Option<SchedulerConnection>,
    last_failure: Option<(Instant, HttpError)>,
}

pub struct WebSchedulerClient {
    pub target: Arc<SchedulerTarget>,
    is_site: bool,
    is_operator: AtomicBool,
    shared: Mutex<SharedSchedulerConnection>,
    user_name_cache: Mutex<HashMap<u32, String>>,
}

impl WebSchedulerClient {
    pub fn new(target: SchedulerTarget, is_site: bool) -> Self {
        let is_daemon = User::from_name("dc").ok().flatten().is_some_and(|user| user.uid == geteuid());
        let is_operator = AtomicBool::new(geteuid().is_root() || is_daemon);
        Self {
            target: Arc::new(target),
            is_site,
            is_operator,
            shared: Mutex::default(),
            user_name_cache: Mutex::default(),
        }
    }

    /// Whether this user is the cluster's operator, as far as dcweb knows. The scheduler authorizes each request
    /// itself.
    pub fn is_operator(&self) -> bool {
        self.is_operator.load(Ordering::Relaxed)
    }

    /// Whether this user may watch and control the jobs of `owner`.
    pub fn may_watch(&self, owner: u32) -> bool {
        owner == geteuid().as_raw() || self.is_operator()
    }

    pub fn check_unprivileged(&self) -> Result<()> {
        // Connecting reveals the scheduler's user. If the scheduler is down, each later connection repeats the check.
        let _ = self.connect();
        self.refuse_privileged_site()
    }

    fn refuse_privileged_site(&self) -> Result<()> {
        let message = "--site does not run as root or as the scheduler's user: give it an account of its own";
        if self.is_site && self.is_operator() { Err(HttpError::unavailable(message)) } else { Ok(()) }
    }

    /// Opens a separate connection to the scheduler, for a request that must not be repeated or that takes long.
    pub fn connect(&self) -> Result<SchedulerConnection> {
        self.refuse_privileged_site()?;
        let connection = SchedulerConnection::connect(&self.target)?;
        let is_own =
            || getsockopt(&connection, PeerCredentials).is_ok_and(|peer| peer.uid() == geteuid().as_raw());
        self.is_operator.fetch_or(connection.is_local() && is_own(), Ordering::Relaxed);
        self.refuse_privileged_site().map(|()| connection)
    }

    /// Runs a read-only query on the scheduler connection that all requests share, reconnecting if needed.
    pub fn query<T>(&self, question: impl Fn(&mut SchedulerConnection) -> SchedulerResult<T>) -> Result<T> {
        let mut shared = lock(&self.shared);
        if let Some((_, error)) =
            shared.last_failure.as_ref().filter(|(at, _)| at.elapsed() < RECONNECT_DELAY)
        {
            return Err(error.clone());
        }
        let is_broken = |answer: &SchedulerResult<T>| {
            answer.as_ref().is_err_and(|it| !matches!(it, ClusterError::Refused { .. }))
        };
        // Reconnect if needed: the scheduler may have closed an old connection, or restarted.
        let dialled = match shared.connection.as_mut().map(&question) {
            Some(answer) if !is_broken(&answer) => return Ok(answer?),
            // The connection has already searched for a leader.
            Some(Err(error @ ClusterError::NoLeader { .. })) => Err(error.into()),
            _ => self.connect(),
        };
        shared.connection = None;
        let mut connection =
            dialled.inspect_err(|error| shared.last_failure = Some((Instant::now(), error.clone())))?;
        let answer = question(&mut connection);
        shared.connection = if is_broken(&answer) { None } else { Some(connection) };
        Ok(answer?)
    }

    /// Like [`WebSchedulerClient::query`], but a refusal is `None`: the scheduler keeps no such data.
    pub fn query_if_supported<T>(
        &self,
        question: impl Fn(&mut SchedulerConnection) -> SchedulerResult<T>,
    ) -> Result<Option<T>> {
        self.query(|connection| match question(connection) {
            Err(ClusterError::Refused { .. }) => Ok(None),
            answer => answer.map(Some),
        })
    }

    pub fn user_name(&self, uid: u32) -> String {
        lock(&self.user_name_cache)
            .entry(uid)
            .or_insert_with(|| dc_client::user_name(Uid::from_raw(uid)))
            .clone()
    }
}
