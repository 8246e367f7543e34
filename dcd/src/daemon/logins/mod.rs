//! Admits ssh logins of users who have a job on this node, and ends them with the job (docs/design/ssh-logins.md). A
//! thread answers dc-exec's PAM steps at a socket, and asks the scheduler for the node's jobs through the event loop.

mod groups;
mod origin;

use super::{NodeStateDir, WorkerMessage};
use crate::data::caller::CallerLookup;
use crate::data::nodes::KnownNodes;
use dc_exec::LoginAnswer;
use dc_model::cluster::node_jobs::{JobOnNode, NodeJobList};
use dc_model::slurm::{DC_JOB_ID_VARIABLE, job_id};
use dc_model::wire::StarterHost;
use dc_net::{LocalListener, LocalSocketPolicy};
use dc_starter::client::dc_exec_client::DcExecClient;
use dc_sys::mailbox::Mailbox;
use groups::{JobRunKey, LoginGroups};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};
use tracing::warn;

/// How long a login waits for the scheduler; less than dc-exec waits for dcd.
const SCHEDULER_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the scheduler is asked while a login waits, while a job has had logins, and otherwise. The last keeps the
/// list ready for an outage.
const WAITING_ASK_INTERVAL: Duration = Duration::from_millis(250);
const LOGINS_ASK_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_ASK_INTERVAL: Duration = Duration::from_secs(5);
/// How long dc-exec, which only root runs at this socket, may take for its question.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a login's origin is looked up and asked.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// When that ends at the latest after the login's arrival, since it may have waited for others; less than dc-exec waits.
const LOOKUP_END: Duration = Duration::from_secs(4);
/// A question has a user's id, a host's name and a port.
const QUESTION_BYTES_MAX: usize = 4 + 255 + 6;

#[derive(Debug)]
pub enum LoginEvent {
    /// The scheduler's answer, and what the node enforces.
    Listed(NodeJobList, Box<StarterHost>),
    /// The question with this number could not be sent.
    NotAsked(u64),
    /// A job has come to the node or left it.
    JobsChanged,
}

#[derive(Debug)]
struct WaitingLogin {
    socket: UnixStream,
    uid: u32,
    /// The host and the port from which the login comes, with a space between them. Each may be empty.
    origin: String,
    /// The first question to the scheduler whose answer is newer than this login.
    question: u64,
    arrived: Instant,
}

impl WaitingLogin {
    fn choose_job(&self, jobs: Vec<JobOnNode>, callers: CallerLookup) -> Option<JobOnNode> {
        let (host, port) = self.origin.split_once(' ').unwrap_or_default();
        let port = port.parse().ok();
        let uid = self.uid;
        let ask = move |address: &str| callers.job_at(address, uid, port?);
        let deadline = (Instant::now() + LOOKUP_TIMEOUT).min(self.arrived + LOOKUP_END);
        origin::calling_job(jobs, host.to_owned(), ask, deadline)
    }
}

#[derive(Debug)]
struct LoginService {
    listener: Option<LocalListener>,
    event_loop: Mailbox<WorkerMessage>,
    groups: LoginGroups,
    callers: CallerLookup,
    waiting: Vec<WaitingLogin>,
    /// The node's jobs as last heard, oldest first.
    jobs: Vec<JobOnNode>,
    host: StarterHost,
    last_question: u64,
    /// `None`: the scheduler is asked at once.
    asked_at: Option<Instant>,
}

/// Starts the service if exec.conf has `ssh_socket`, or logins of an earlier dcd are left.
pub(super) fn start_login_service(
    exec: &DcExecClient,
    state: &NodeStateDir,
    nodes: KnownNodes,
    event_loop: Mailbox<WorkerMessage>,
) -> Option<Mailbox<LoginEvent>> {
    let refuses = |error: &dyn std::error::Error| warn!("users cannot log in to their jobs by ssh: {error}");
    let config =
        std::fs::read(dc_exec::CONFIG_PATH).ok().and_then(|it| dc_exec::DcExecConfig::parse(&it).ok());
    let listen = |path: std::path::PathBuf| {
        LocalListener::bind(&path, LocalSocketPolicy::Own).inspect_err(|error| refuses(error)).ok()
    };
    let listener = config.and_then(|it| it.ssh_socket).and_then(listen);
    let groups = LoginGroups::recover(exec.clone(), state.path(), state.jobs_dir());
    if listener.is_none() && groups.is_empty() {
        return None;
    }
    let service = LoginService {
        listener,
        event_loop,
        groups,
        callers: CallerLookup::new(nodes, exec.clone()),
        waiting: Vec::new(),
        jobs: Vec::new(),
        host: StarterHost::default(),
        last_question: 0,
        asked_at: None,
    };
    Mailbox::from_thread("logins", move |events| service.run(&events))
        .inspect_err(|error| refuses(error))
        .ok()
}

impl LoginService {
    fn run(mut self, events: &Mailbox<LoginEvent>) {
        loop {
            let wait = self.ask_if_due();
            let fds = self.listener.iter().map(AsFd::as_fd).chain([events.as_fd()]);
            let mut fds: Vec<_> = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
            // Errors such as EINTR are ignored: all inputs are checked next.
            let _ = poll(
                &mut fds,
                PollTimeout::try_from(wait + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX),
            );
            events.take().into_iter().for_each(|event| self.on_event(event));
            self.accept_logins();
            let now = Instant::now();
            self.answer_logins(
                |login, _| login.arrived + SCHEDULER_TIMEOUT <= now,
                &LoginAnswer::NoScheduler,
            );
        }
    }

    /// Returns the time until the next question.
    fn ask_if_due(&mut self) -> Duration {
        let interval = match (self.waiting.is_empty(), self.groups.is_empty()) {
            (false, _) => WAITING_ASK_INTERVAL,
            (true, false) => LOGINS_ASK_INTERVAL,
            (true, true) => IDLE_ASK_INTERVAL,
        };
        if let Some(left) = self.asked_at.and_then(|at| interval.checked_sub(at.elapsed())) {
            return left;
        }
        self.last_question += 1;
        self.asked_at = Some(Instant::now());
        self.event_loop.push(WorkerMessage::ListJobs { number: self.last_question });
        interval
    }

    fn on_event(&mut self, event: LoginEvent) {
        match event {
            LoginEvent::Listed(NodeJobList { number, is_complete, jobs, .. }, host) => {
                let is_listed =
                    |old: &JobOnNode| jobs.iter().any(|it| JobRunKey::of(it) == JobRunKey::of(old));
                self.jobs.retain(|old| !is_complete && !is_listed(old));
                self.jobs.extend(jobs);
                self.host = *host;
                if is_complete {
                    self.groups.update(&self.jobs, &self.host);
                }
                let is_decided =
                    |login: &WaitingLogin, has_job| login.question <= number && (has_job || is_complete);
                self.answer_logins(is_decided, &LoginAnswer::NoJob);
            }
            LoginEvent::NotAsked(number) => {
                self.answer_logins(
                    |login, has_job| login.question <= number && has_job,
                    &LoginAnswer::NoScheduler,
                );
            }
            LoginEvent::JobsChanged if self.groups.is_empty() => {}
            LoginEvent::JobsChanged => self.asked_at = None,
        }
    }

    fn accept_logins(&mut self) {
        while let Some(accepted) = self.listener.as_ref().and_then(|it| it.accept().transpose()) {
            let Ok((socket, _)) = accepted else {
                // Without a free descriptor the listener stays readable.
                return std::thread::sleep(WAITING_ASK_INTERVAL);
            };
            if let Ok((uid, origin)) = read_question(&socket) {
                let question = self.last_question + 1;
                self.waiting.push(WaitingLogin { socket, uid, origin, question, arrived: Instant::now() });
                self.asked_at = None;
            }
        }
    }

    /// Answers the logins that `is_due` selects, given whether the user has a known job. The others get `refusal`.
    fn answer_logins(&mut self, is_due: impl Fn(&WaitingLogin, bool) -> bool, refusal: &LoginAnswer) {
        for mut login in std::mem::take(&mut self.waiting) {
            let own: Vec<_> = self.jobs.iter().filter(|job| job.uid == login.uid).cloned().collect();
            if is_due(&login, !own.is_empty()) {
                let answer = match login.choose_job(own, self.callers.clone()) {
                    Some(job) => self.admit(&job),
                    None => refusal.clone(),
                };
                // dc-exec may have given up.
                let _ = login.socket.write_all(answer.to_string().as_bytes());
            } else {
                self.waiting.push(login);
            }
        }
    }

    fn admit(&mut self, job: &JobOnNode) -> LoginAnswer {
        let group = match self.groups.prepare(job, &self.host) {
            Ok(group) => group.0,
            Err(error) => {
                warn!(id = job.id, "refuses an ssh login to the job: {error}");
                return LoginAnswer::Failed;
            }
        };
        let number = if job.number > 0 { job.number } else { job_id(job.id, job.task) };
        let of_slurm = ["SLURM_JOB_ID", DC_JOB_ID_VARIABLE].map(|name| format!("{name}={number}"));
        let variables = of_slurm.into_iter().chain([format!("DC_JOB_ID={}", job.id)]);
        LoginAnswer::Admitted { group, variables: variables.collect() }
    }
}

/// Reads the id of the user who logs in, and the login's origin. dc-exec sends both in one call.
fn read_question(mut socket: &UnixStream) -> io::Result<(u32, String)> {
    let mut bytes = [0; QUESTION_BYTES_MAX];
    socket.set_nonblocking(false)?;
    socket.set_read_timeout(Some(QUESTION_TIMEOUT))?;
    let length = socket.read(&mut bytes)?;
    let (uid, origin) = bytes[..length].split_first_chunk().ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok((u32::from_le_bytes(*uid), String::from_utf8_lossy(origin).into_owned()))
}
