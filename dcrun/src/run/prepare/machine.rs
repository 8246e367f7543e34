//! Work that is started early, in parallel with everything else: asking hwloc for the topology takes a
//! millisecond, and so does starting the starter.

use super::SetupError;
use crate::run::backend::local::starter::{Link, Program};
use dc_host::topology::{self, Cache, Found, Source, TopologyError};
use dc_model::{JobUuid, Topology};
use dc_spool::progress::Slots;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::thread::JoinHandle;

/// The result of work that runs in its own thread.
#[derive(Debug)]
enum Pending<T, E> {
    Coming(JoinHandle<Result<T, E>>),
    Here(T),
    /// The work failed and that was reported, or its result was taken.
    Gone,
}

impl<T: Send + 'static, E: Send + 'static> Pending<T, E> {
    fn start(name: &str, make: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<Self, SetupError> {
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(make);
        Ok(Self::Coming(thread.map_err(SetupError::system("start a thread"))?))
    }

    fn wait(&mut self) -> Result<(), E> {
        match std::mem::replace(self, Self::Gone) {
            Self::Coming(thread) => {
                if let Ok(made) = thread.join() {
                    *self = Self::Here(made?);
                }
            }
            other => *self = other,
        }
        Ok(())
    }
}

/// The topology and, where nothing can go wrong before it is needed, the starter: prepared while the command
/// line is read and the job's directory is made.
#[derive(Debug)]
pub struct Machine {
    source: Source,
    found: Pending<Found, TopologyError>,
    crew: Pending<Crew, SetupError>,
}

impl Machine {
    /// Starts topology discovery in the background. `cache`: the cache directory.
    pub fn ask(source: Source, cache: Option<PathBuf>) -> Result<Self, SetupError> {
        let cache = cache.and_then(|dir| Cache::of(&source, &dir));
        if let Some(found) = cache.as_ref().and_then(Cache::found) {
            return Ok(Self { source, found: Pending::Here(found), crew: Pending::Gone });
        }
        let asked = source.clone();
        let found = Pending::start("topology", move || match cache {
            Some(cache) => cache.discover(&asked),
            None => topology::discover(&asked),
        })?;
        Ok(Self { source, found, crew: Pending::Gone })
    }

    /// Refuses to run on a machine that is only described.
    pub fn must_be_here(&self) -> Result<(), SetupError> {
        Ok(self.source.must_be_here()?)
    }

    /// Whether the machine is this one, and not a described one.
    #[must_use]
    pub fn is_here(&self) -> bool {
        self.source.is_here()
    }

    pub fn topology(&mut self) -> Result<Topology, SetupError> {
        Ok(self.found()?.topology.clone())
    }

    /// Waits for topology discovery and returns its result.
    pub fn found(&mut self) -> Result<&Found, SetupError> {
        self.found.wait()?;
        match &self.found {
            Pending::Here(found) => Ok(found),
            _ => Err(TopologyError::Load.into()),
        }
    }

    /// Starts launching a starter in the background.
    pub fn call_crew(&mut self, ranks: u32, job: JobUuid) -> Result<(), SetupError> {
        self.crew = Pending::start("crew", move || Crew::start(ranks, job))?;
        Ok(())
    }

    /// Waits for the starter, or starts one now.
    pub fn crew(&mut self, ranks: u32, job: JobUuid) -> Result<Crew, SetupError> {
        self.crew.wait()?;
        match std::mem::replace(&mut self.crew, Pending::Gone) {
            Pending::Here(crew) => Ok(crew),
            _ => Crew::start(ranks, job),
        }
    }

    /// Ends a starter that is not needed.
    pub fn dismiss(&mut self) {
        // Other errors were reported already.
        let _ = self.crew.wait();
        if let Pending::Here(crew) = std::mem::replace(&mut self.crew, Pending::Gone) {
            let _ = crew.link.bury();
        }
    }
}

/// A starter that was started early, and what it shares with dcrun.
#[derive(Debug)]
pub struct Crew {
    /// The starter's executable, for spawning a replacement.
    pub program: Program,
    pub link: Link,
    pub output: UnixStream,
    /// Shared memory in which ranks report their progress.
    pub slots: Slots,
}

impl Crew {
    /// Launches a starter for this many ranks.
    pub fn start(ranks: u32, job: JobUuid) -> Result<Self, SetupError> {
        let slots = Slots::create(ranks);
        let slots = slots.map_err(SetupError::system("make the progress file (it counts for ulimit -f)"))?;
        let program = Program::new(dc_starter::spawn::find_starter_or_self()?);
        let (link, output) = Link::start(&program, slots.as_fd(), job)?;
        Ok(Self { program, link, output, slots })
    }
}
