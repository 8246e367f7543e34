//! Work that is started early, in parallel with everything else: asking hwloc for the topology takes a
//! millisecond, and so does starting the starter.

use crate::prepare::JobSetupError;
use crate::starter::{StarterConnection, StarterExecutable};
use dc_host::topology::{self, DiscoveredTopology, TopologyCache, TopologyError, TopologySource};
use dc_model::{JobUuid, Topology};
use dc_spool::progress::ProgressSlots;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::thread::JoinHandle;

/// The result of work that runs in its own thread.
#[derive(Debug)]
enum BackgroundResult<T, E> {
    Running(JoinHandle<Result<T, E>>),
    Ready(T),
    /// The work failed and that was reported, or its result was taken.
    Gone,
}

impl<T: Send + 'static, E: Send + 'static> BackgroundResult<T, E> {
    fn start(
        name: &str,
        make: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Result<Self, JobSetupError> {
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(make);
        Ok(Self::Running(thread.map_err(JobSetupError::system("start a thread"))?))
    }

    fn wait(&mut self) -> Result<(), E> {
        match std::mem::replace(self, Self::Gone) {
            Self::Running(thread) => {
                if let Ok(built) = thread.join() {
                    *self = Self::Ready(built?);
                }
            }
            other => *self = other,
        }
        Ok(())
    }
}

/// This machine's topology and the job's starter, both prepared in the background while the command line is parsed and
/// the job's directory is created. The starter is launched early only if nothing can fail before it is needed.
#[derive(Debug)]
pub(crate) struct LocalMachine {
    source: TopologySource,
    discovery: BackgroundResult<DiscoveredTopology, TopologyError>,
    starter: BackgroundResult<PrelaunchedStarter, JobSetupError>,
}

impl LocalMachine {
    /// Starts topology discovery in the background. `cache`: the cache directory.
    pub(crate) fn start_discovery(
        source: TopologySource,
        cache: Option<PathBuf>,
    ) -> Result<Self, JobSetupError> {
        let cache = cache.and_then(|dir| TopologyCache::new(&source, &dir));
        if let Some(discovery) = cache.as_ref().and_then(TopologyCache::load) {
            return Ok(Self {
                source,
                discovery: BackgroundResult::Ready(discovery),
                starter: BackgroundResult::Gone,
            });
        }
        let asked = source.clone();
        let discovery = BackgroundResult::start("topology", move || match cache {
            Some(cache) => cache.discover_and_store(&asked),
            None => topology::discover_topology(&asked),
        })?;
        Ok(Self { source, discovery, starter: BackgroundResult::Gone })
    }

    /// Fails if the topology comes from a description of a machine rather than from this one, because no job can run
    /// there.
    pub(crate) fn require_real_machine(&self) -> Result<(), JobSetupError> {
        Ok(self.source.require_local_machine()?)
    }

    /// Whether the topology is this machine's, rather than that of a machine described for planning.
    #[must_use]
    pub(crate) fn is_real_machine(&self) -> bool {
        self.source.is_local_machine()
    }

    pub(crate) fn topology(&mut self) -> Result<Topology, JobSetupError> {
        Ok(self.discovery()?.topology.clone())
    }

    /// Waits for topology discovery and returns its result.
    pub(crate) fn discovery(&mut self) -> Result<&DiscoveredTopology, JobSetupError> {
        self.discovery.wait()?;
        match &self.discovery {
            BackgroundResult::Ready(found) => Ok(found),
            _ => Err(TopologyError::Load.into()),
        }
    }

    /// Starts launching a starter in the background.
    pub(crate) fn prelaunch_starter(&mut self, ranks: u32, job: JobUuid) -> Result<(), JobSetupError> {
        self.starter = BackgroundResult::start("crew", move || PrelaunchedStarter::start(ranks, job))?;
        Ok(())
    }

    /// Returns the prelaunched starter once it is ready, or launches one now.
    pub(crate) fn take_or_launch_starter(
        &mut self,
        ranks: u32,
        job: JobUuid,
    ) -> Result<PrelaunchedStarter, JobSetupError> {
        self.starter.wait()?;
        match std::mem::replace(&mut self.starter, BackgroundResult::Gone) {
            BackgroundResult::Ready(starter) => Ok(starter),
            _ => PrelaunchedStarter::start(ranks, job),
        }
    }

    /// Ends a starter that is not needed.
    pub(crate) fn discard_starter(&mut self) {
        // Other errors were reported already.
        let _ = self.starter.wait();
        if let BackgroundResult::Ready(starter) = std::mem::replace(&mut self.starter, BackgroundResult::Gone)
        {
            let _ = starter.link.kill_and_reap();
        }
    }
}

/// A starter that was started early, and what it shares with dcrun.
#[derive(Debug)]
pub(crate) struct PrelaunchedStarter {
    /// The starter's executable, for spawning a replacement.
    pub program: StarterExecutable,
    pub link: StarterConnection,
    pub output: UnixStream,
    /// Shared memory in which ranks report their progress.
    pub slots: ProgressSlots,
}

impl PrelaunchedStarter {
    /// Launches a starter for this many ranks.
    pub(crate) fn start(ranks: u32, job: JobUuid) -> Result<Self, JobSetupError> {
        let slots = ProgressSlots::create(ranks);
        let slots =
            slots.map_err(JobSetupError::system("make the progress file (it counts for ulimit -f)"))?;
        let program = StarterExecutable::new(dc_starter::spawn::find_starter_or_self()?);
        let (link, output) = StarterConnection::spawn(&program, slots.as_fd(), job)?;
        Ok(Self { program, link, output, slots })
    }
}
