//! dcd, the node daemon. It connects to dcsched, reports the node and what runs on it, keeps a starter for
//! each job, and passes messages between dcsched and the starters. One event loop; blocking calls run in
//! worker threads. dcd makes no scheduling decisions.
//!
//! Starters keep running when dcd dies or is stopped, and the next dcd finds them.

pub mod agent;
mod backoff;
mod checkpoint_fetch;
mod checks;
mod closed_starters;
pub mod ephemeral;
mod error;
mod event_loop;
mod facts;
mod handover;
mod hardware;
mod hooks;
mod job_files;
mod job_setup;
mod logins;
pub(crate) mod memory;
mod occupancies;
mod reboot;
mod reload;
mod settings;
mod state_dir;
mod streams;
mod system;
mod uplink;
mod vouch;
mod workers;

pub use error::NodeDaemonError;
pub use event_loop::NodeDaemonExit;
pub use hooks::{HookCommand, supervise_hook};
pub use settings::{NodeSettings, PeerPortSettings};
pub use state_dir::{NodeStateDir, NodeStateDirError};

use crate::data::PeerPortEvent;
use crate::data::copies::CopyService;
use agent::{InheritedStarter, NodeAgent};
use dc_host::topology::DiscoveredTopology;
use dc_model::{Attempt, JobUuid, SubtaskId};
use dc_net::PeerName;
use dc_node_client::clock;
use dc_starter::client;
use dc_starter::client::dc_exec_client::DcExecClient;
use dc_starter::client::{NodeJobDirs, StarterConnectError, StarterLiveness};
use facts::NodeHostFacts;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use streams::AttachedCommands;
use uplink::{NodeCredentials, SchedulerUplink};
use workers::BlockingPool;

/// Results and messages from other threads to the loop.
#[derive(Debug)]
enum WorkerMessage {
    /// Setting up a job's directory and starter on this node has succeeded or failed.
    Opened {
        job: JobUuid,
        opened: Result<u64, agent::JobOpenRefusal>,
    },
    /// Cleaning up after a starter has succeeded or failed.
    CleanedUp {
        job: JobUuid,
        did_remove: bool,
        cleaned: Result<Vec<PathBuf>, String>,
        /// The attempt-end reports that the starter saved.
        ends: Vec<dc_model::wire::FromStarter>,
    },
    /// Killing one attempt has ended; `killed` says whether it had processes.
    AttemptKilled {
        job: JobUuid,
        attempt: (SubtaskId, Attempt),
        killed: std::io::Result<bool>,
    },
    /// Connecting to a starter has succeeded or failed.
    StarterConnected {
        job: JobUuid,
        reached: Result<OwnedFd, StarterConnectError>,
    },
    FromPeerPort(PeerPortEvent),
    GpusScanned(Box<hardware::GpuScan>),
    /// The reboot program has ended, or could not be run.
    RebootEnded(Result<(), String>),
    /// The prolog or the epilog of the occupancy with this number has ended; an error is the reason to drain the node.
    JobHookEnded(u64, Result<(), String>),
    HealthCheckEnded(Result<(), String>),
    FileSystemProbed(checks::FileSystemProbeResult),
    /// The search for checkpoints on other nodes has finished.
    CheckpointsFetched {
        job: JobUuid,
        number: u64,
    },
    /// The checkpoints offered in this part of a gang's MPI fence have been copied to the partner node, or need no
    /// copies.
    SetCopied {
        job: JobUuid,
        part: dc_model::wire::MpiFence,
    },
    /// A message for a job's user.
    Notice {
        job: JobUuid,
        text: String,
    },
    /// The service for ssh logins, or the guard of memory, wants the scheduler's list of this node's jobs.
    ListJobs {
        number: u64,
    },
    /// A search for the scheduler has ended.
    SchedulerSearched(Box<uplink::UplinkSearchResult>),
    /// Wakes the loop of an ephemeral node, which has an event of its own to handle.
    EphemeralEvent,
}

#[derive(Debug)]
pub struct NodeDaemon {
    agent: NodeAgent<NodeSystem>,
    system: NodeSystem,
    reloadable_config: Option<reload::ReloadableNodeConfig>,
    signals: SignalFd,
}

/// The node's files, sockets and threads: the real implementation of [`agent::AgentHost`].
#[derive(Debug)]
struct NodeSystem {
    settings: NodeSettings,
    state: NodeStateDir,
    facts: NodeHostFacts,
    hardware: hardware::NodeHardware,
    starter: PathBuf,
    /// dc-exec, which acts for other users' jobs where this process has no permission.
    exec: Option<DcExecClient>,
    identities: Option<NodeCredentials>,
    uplink: SchedulerUplink,
    workers: BlockingPool<WorkerMessage>,
    occupancies: occupancies::NodeOccupancies,
    checks: checks::NodeChecks,
    /// The directory of Slurm's commands for hooks, once one has needed it.
    slurm_commands: Option<PathBuf>,
    streams: AttachedCommands,
    copies: CopyService,
    /// Launches that wait for checkpoints.
    deferred_launches: checkpoint_fetch::DeferredLaunches,
    /// Address of the peer port, on which other nodes and client commands reach this node.
    address: String,
    /// The environment variable that points jobs to this node's enrolment proxy (`vouch.rs`).
    vouch_variable: Option<String>,
    /// The service for ssh logins, on a node that has one.
    logins: Option<dc_sys::mailbox::Mailbox<logins::LoginEvent>>,
    memory_guard: Option<memory::MemoryGuard>,
    spool_percent: dc_sys::files::BackgroundSampler<u8>,
    /// Extra state of an ephemeral node (one of a private cluster); `None` on other nodes.
    ephemeral_host: Option<ephemeral::EphemeralHost>,
}

/// The signals that dcd handles.
const HANDLED_SIGNALS: [Signal; 5] =
    [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT, Signal::SIGUSR1];

impl NodeDaemon {
    /// Opens the state directory and finds running starters. Blocks the handled signals in this thread, so
    /// call it before other threads are started.
    ///
    /// # Errors
    /// [`NodeDaemonError`]; nothing was changed then except the count of starts.
    pub fn start(settings: NodeSettings, found: DiscoveredTopology) -> Result<Self, NodeDaemonError> {
        let os = |what| move |source: std::io::Error| NodeDaemonError::Os { what, source };
        PeerName::parse(&settings.name)
            .map_err(|_| NodeDaemonError::Name { name: settings.name.escape_debug().to_string() })?;
        let starter = match &settings.starter {
            Some(path) => path.clone(),
            None => dc_starter::spawn::find_starter()?,
        };
        let exec = configured_dc_exec_client(&settings)?;
        let state = NodeStateDir::open_and_lock(&settings.state_dir, &settings.jobs_dir)?;
        let is_local = settings.schedulers.iter().all(|place| place.tcp().is_none());
        let identities = match is_local && settings.peer.is_none() {
            true => None,
            false => Some(NodeCredentials::read(&settings.key, &settings.peers)?),
        };
        let facts = NodeHostFacts::collect(found, &state, &settings)?;
        let mut mask: SigSet = HANDLED_SIGNALS.into_iter().collect();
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
            settings.name.bytes().fold(incarnation.start_count, |seed, b| seed.rotate_left(5) ^ u64::from(b))
                ^ u64::from(std::process::id()) << 32
                ^ clock::boottime_ns();
        let uplink = SchedulerUplink::new(&settings, seed)?;
        let workers = BlockingPool::new().map_err(os("create an eventfd"))?;
        let job_dirs = NodeJobDirs::new(state.jobs_dir(), exec.as_ref());
        let copies = checkpoint_fetch::start_replicator(
            &settings,
            &state,
            job_dirs,
            identities.as_ref(),
            workers.results.clone(),
        );
        let vouch_variable = vouch::start_enrolment_proxy(&settings, state.path());
        let logins = exec.as_ref().and_then(|exec| {
            logins::start_login_service(exec, &state, copies.known_nodes().clone(), workers.results.clone())
        });
        let close_wait_ns = u64::try_from(settings.close_wait.as_nanos()).unwrap_or(u64::MAX);
        let agent = NodeAgent::new(state.start_count(), facts.allowed_cpus(), close_wait_ns);
        let spool_percent = facts::start_disk_usage_sampler(state.jobs_dir().to_owned());
        let occupancies = occupancies::NodeOccupancies::load(state.path(), clock::boottime_ns());
        let memory_guard = match (facts.memory, &exec) {
            (Some(memory), Some(exec)) => memory::MemoryGuard::start(memory, exec, workers.results.clone()),
            _ => None,
        };
        let mut system = NodeSystem {
            memory_guard,
            settings,
            state,
            facts,
            hardware: hardware::NodeHardware::default(),
            starter,
            exec,
            identities,
            uplink,
            workers,
            occupancies,
            checks: checks::NodeChecks::default(),
            slurm_commands: None,
            streams: AttachedCommands::default(),
            copies,
            deferred_launches: checkpoint_fetch::DeferredLaunches::default(),
            address: String::new(),
            vouch_variable,
            logins,
            spool_percent,
            ephemeral_host: None,
        };
        system.address = system.open_peer_port()?;
        let mut daemon = Self { agent, system, reloadable_config: None, signals };
        daemon.recover_starters()?;
        Ok(daemon)
    }

    fn recover_starters(&mut self) -> Result<(), NodeDaemonError> {
        let Self { agent, system, .. } = self;
        let found =
            client::find_starters(system.state.jobs_dir(), system.exec.as_ref()).map_err(|source| {
                NodeDaemonError::Jobs { path: job_setup::escaped(system.state.jobs_dir()), source }
            })?;
        job_setup::remove_stale_starter_numbers(&system.state.starter_numbers_dir(), system.state.jobs_dir());
        let has_jobs = found.iter().any(|it| it.liveness == StarterLiveness::Alive);
        system.hardware = hardware::NodeHardware::discover(&system.settings, has_jobs, clock::boottime_ns());
        let now = clock::boottime_ns();
        let mut handed_over = handover::take(system.state.path());
        for client::DiscoveredJobDir { job, job_dir, liveness } in found {
            system.copies.on_job_inherited(&job_dir, liveness == StarterLiveness::Alive);
            let was_closed =
                closed_starters::ClosedMarker::of_job(&system.state.starter_numbers_dir(), job).is_set();
            let starter = match liveness {
                StarterLiveness::Absent => {
                    system.remove_reader_marker(job);
                    let ends = client::saved_ends::load(&job_dir);
                    let has_number =
                        job_setup::read_starter_number(&job_dir, &system.state.starter_numbers_dir())
                            .is_some();
                    if !was_closed && (has_number || !ends.is_empty()) {
                        InheritedStarter::Absent(ends)
                    } else {
                        InheritedStarter::Unused
                    }
                }
                StarterLiveness::Alive => InheritedStarter::Alive {
                    number: job_setup::read_starter_number(&job_dir, &system.state.starter_numbers_dir()),
                    had_reader: system.reader_marker_path(job).exists(),
                    was_closed,
                    attempts: handed_over.remove(&job),
                },
                StarterLiveness::Dead => InheritedStarter::Dead,
            };
            agent.recover_job(system, job_dir, starter, now);
        }
        Ok(())
    }
}

/// Returns a client for the privileged helper dc-exec, if dc.toml names one. Not allowed with a synthetic topology,
/// which is for one user's experiments.
fn configured_dc_exec_client(settings: &NodeSettings) -> Result<Option<DcExecClient>, NodeDaemonError> {
    let Some(path) = &settings.exec else { return Ok(None) };
    if settings.synthetic {
        return Err(NodeDaemonError::Exec("node.exec cannot be combined with a synthetic node.topology"));
    }
    if settings.shared_dir.is_some() {
        return Err(NodeDaemonError::Exec(
            "node.exec cannot be combined with checkpoints.keep = \"shared\": the directories there would \
             not belong to the users",
        ));
    }
    if nix::unistd::geteuid().is_root() {
        return Err(NodeDaemonError::Exec(
            "node.exec is for a dcd that runs as a user of its own, and this one runs as root: start it as user dc, or leave node.exec out",
        ));
    }
    Ok(Some(DcExecClient::new(path)))
}
