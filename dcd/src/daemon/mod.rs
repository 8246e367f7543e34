//! dcd, the node daemon. It connects to dcsched, reports the node and what runs on it, keeps a starter for
//! each job, and passes messages between dcsched and the starters. One event loop; blocking calls run in
//! worker threads. dcd makes no scheduling decisions.
//!
//! Starters keep running when dcd dies or is stopped, and the next dcd finds them.

pub mod agent;
mod backoff;
mod blocking;
mod copies;
pub mod ephemeral;
mod error;
mod facts;
mod hook;
mod hooks;
mod job_files;
mod reload;
mod settings;
mod state_dir;
mod streams;
mod system;
mod turn;
mod uplink;
mod vouch;
mod workers;

pub use error::DaemonError;
pub use settings::{PeerPort, Settings};
pub use state_dir::{StateDir, StateError};
pub use turn::Ending;

use crate::data::PortEvent;
use crate::data::copies::Copies;
use agent::{Agent, Inherited};
use dc_host::topology::Found;
use dc_model::JobUuid;
use dc_net::Name;
use dc_node_client::clock;
use dc_starter::client;
use dc_starter::client::privileged::Privileged;
use dc_starter::client::{ConnectError, JobDirs, Life};
use facts::Facts;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use streams::Streams;
use uplink::{Identities, Uplink};
use workers::Workers;

/// Results and messages from other threads to the loop.
#[derive(Debug)]
enum Answer {
    /// Opening a job has succeeded or failed.
    Opened {
        job: JobUuid,
        opened: Result<u64, agent::Refusal>,
    },
    /// Cleaning up after a starter has succeeded or failed.
    CleanedUp {
        job: JobUuid,
        did_remove: bool,
        cleaned: Result<Vec<PathBuf>, String>,
        /// The attempt-end reports that the starter saved.
        ends: Vec<dc_model::wire::FromStarter>,
    },
    /// Connecting to a starter has succeeded or failed.
    Reached {
        job: JobUuid,
        reached: Result<OwnedFd, ConnectError>,
    },
    Peer(PortEvent),
    /// A hook has ended; an error is the reason to drain the node.
    Hooked(hooks::Purpose, Result<(), String>),
    /// The search for checkpoints on other nodes has finished.
    Brought {
        job: JobUuid,
        number: u64,
    },
    /// The checkpoints offered in this part of a gang's exchange are copied, or need no copies.
    SetCopied {
        job: JobUuid,
        part: dc_model::wire::Fence,
    },
    /// A message for a job's user.
    Notice {
        job: JobUuid,
        text: String,
    },
    /// A search for the scheduler has ended.
    Searched(Box<uplink::Searched>),
    /// The loop of an ephemeral node has an event of its own.
    Woken,
}

#[derive(Debug)]
pub struct Daemon {
    agent: Agent<System>,
    system: System,
    configured: Option<reload::Configured>,
    signals: SignalFd,
}

/// The node's files, sockets and threads: the real implementation of [`agent::AgentHost`].
#[derive(Debug)]
struct System {
    settings: Settings,
    state: StateDir,
    facts: Facts,
    starter: PathBuf,
    /// dc-exec, which acts for other users' jobs where this process has no permission.
    exec: Option<Privileged>,
    identities: Option<Identities>,
    uplink: Uplink,
    workers: Workers<Answer>,
    hooks: hooks::State,
    streams: Streams,
    copies: Copies,
    /// Launches that wait for checkpoints.
    waiting: copies::Waiting,
    /// Address of the peer port.
    address: String,
    /// The environment variable that points jobs to the service of `vouch.rs`.
    vouch: Option<String>,
    spool_percent: dc_sys::files::Sampler<u8>,
    /// Set on an ephemeral node.
    guest: Option<ephemeral::Guest>,
}

/// The signals that dcd handles.
const SIGNALS: [Signal; 5] =
    [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT, Signal::SIGUSR1];

impl Daemon {
    /// Opens the state directory and finds running starters. Blocks the handled signals in this thread, so
    /// call it before other threads are started.
    ///
    /// # Errors
    /// [`NodeDaemonError`]; nothing was changed then except the count of starts.
    pub fn begin(settings: Settings, found: Found) -> Result<Self, DaemonError> {
        let os = |what| move |source: std::io::Error| DaemonError::Os { what, source };
        Name::parse(&settings.name)
            .map_err(|_| DaemonError::Name { name: settings.name.escape_debug().to_string() })?;
        let starter = match &settings.starter {
            Some(path) => path.clone(),
            None => dc_starter::spawn::find_starter()?,
        };
        let exec = exec_of(&settings)?;
        let state = StateDir::take(&settings.state_dir, &settings.jobs_dir)?;
        let is_local = settings.schedulers.iter().all(|place| place.tcp().is_none());
        let identities = match is_local && settings.peer.is_none() {
            true => None,
            false => Some(Identities::read(&settings.key, &settings.peers)?),
        };
        let facts = Facts::look(found, &state, &settings)?;
        let mut mask: SigSet = SIGNALS.into_iter().collect();
        // A script that runs dcd in a Slurm job ignores it, so that dcd stays while the ranks save.
        if dc_host::process::ignored_signals().contains(Signal::SIGTERM) {
            mask.remove(Signal::SIGTERM);
        }
        mask.thread_block().map_err(|errno| os("block signals")(errno.into()))?;
        let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)
            .map_err(|errno| os("take signals")(errno.into()))?;
        let incarnation = facts.incarnation();
        // Only has to differ between nodes and starts.
        let seed =
            settings.name.bytes().fold(incarnation.start, |seed, b| seed.rotate_left(5) ^ u64::from(b))
                ^ u64::from(std::process::id()) << 32
                ^ clock::boottime_ns();
        let uplink = Uplink::new(&settings, seed)?;
        let workers = Workers::new().map_err(os("create an eventfd"))?;
        let job_dirs = JobDirs::new(state.jobs(), exec.as_ref());
        let copies = copies::begin(&settings, &state, job_dirs, identities.as_ref(), workers.sender());
        let vouch = vouch::start(&settings, state.path());
        let close_wait_ns = u64::try_from(settings.close_wait.as_nanos()).unwrap_or(u64::MAX);
        let agent = Agent::new(state.start(), facts.allowed(), close_wait_ns);
        let spool_percent = facts::watch_disk(state.jobs().to_owned());
        let mut system = System {
            settings,
            state,
            facts,
            starter,
            exec,
            identities,
            uplink,
            workers,
            hooks: hooks::State::default(),
            streams: Streams::default(),
            copies,
            waiting: copies::Waiting::default(),
            address: String::new(),
            vouch,
            spool_percent,
            guest: None,
        };
        system.address = system.open_port()?;
        let mut daemon = Self { agent, system, configured: None, signals };
        daemon.find_starters()?;
        daemon.run_missed_epilogs();
        Ok(daemon)
    }

    fn find_starters(&mut self) -> Result<(), DaemonError> {
        let Self { agent, system, .. } = self;
        let found = client::find_with(system.state.jobs(), system.exec.as_ref())
            .map_err(|source| DaemonError::Jobs { path: blocking::escaped(system.state.jobs()), source })?;
        blocking::sweep_numbers_dir(&system.state.numbers_dir(), system.state.jobs());
        let now = clock::boottime_ns();
        for client::Found { job, job_dir, life } in found {
            system.copies.on_inherited(&job_dir, life == Life::Alive);
            let starter = match life {
                Life::Absent => {
                    system.forget_reader(job);
                    let ends = client::ends::load(&job_dir);
                    let has_number = blocking::number(&job_dir, &system.state.numbers_dir()).is_some();
                    if has_number || !ends.is_empty() {
                        Inherited::Absent(ends)
                    } else {
                        Inherited::NeverStarted
                    }
                }
                Life::Alive => Inherited::Alive {
                    number: blocking::number(&job_dir, &system.state.numbers_dir()),
                    had_reader: system.reader_note(job).exists(),
                },
                Life::Dead => Inherited::Dead,
            };
            agent.inherit(system, job_dir, starter, now);
        }
        Ok(())
    }
}

/// The configured dc-exec. Not allowed with a synthetic topology, which is for one user's experiments.
fn exec_of(settings: &Settings) -> Result<Option<Privileged>, DaemonError> {
    let Some(path) = &settings.exec else { return Ok(None) };
    if settings.synthetic {
        return Err(DaemonError::Exec("node.exec cannot be combined with a synthetic node.topology"));
    }
    if settings.shared_dir.is_some() {
        return Err(DaemonError::Exec(
            "node.exec cannot be combined with checkpoints.keep = \"shared\": the directories there would \
             not belong to the users",
        ));
    }
    if nix::unistd::geteuid().is_root() {
        return Err(DaemonError::Exec(
            "node.exec is for a dcd that runs as a user of its own, and this one runs as root: start it as user dc, or leave node.exec out",
        ));
    }
    Ok(Some(Privileged::new(path)))
}
