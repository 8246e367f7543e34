//! Chooses the scheduler: from `--sched`, else from `DC_SCHED`, else from dc.toml.

use crate::ClusterError;
use dc_config::{Config, HostPort, Place, Relay, SCHEDULER_VARIABLE, Surroundings, are_several};
use dc_sys::files::TMP_PREFIX;
use dc_vouch::VOUCH_VARIABLE;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The variable that holds the number of the allocation in which a batch script runs.
pub const ALLOCATION_VARIABLE: &str = "DC_ALLOCATION";

/// Where the scheduler's address comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Named<'a> {
    Option(&'a str),
    /// No option was given: `DC_SCHED` and dc.toml decide.
    Elsewhere,
}

/// The scheduler to use, and how to reach it.
#[derive(Clone, Debug)]
pub struct Target {
    /// The possible addresses of one scheduler, or those of several; never empty.
    pub places: Vec<Place>,
    /// This client's key file, for TLS.
    pub key: PathBuf,
    /// The peers file, for TLS.
    pub peers: PathBuf,
    /// The socket of the enrolment proxy, which enrols the users of a login host.
    pub vouches: PathBuf,
    /// The timeout for connecting.
    pub timeout: Duration,
    /// If set, how long to keep connecting to a scheduler that is down. Also applies when it is lost during a request
    /// that is safe to repeat.
    pub outage_wait: Option<Duration>,
    /// The relay for nodes that cannot be reached directly.
    pub relay: Option<HostPort>,
    /// Whether an option or a variable chose the scheduler, rather than dc.toml.
    pub is_named: bool,
    /// Whether dcrun started the scheduler, which is therefore temporary.
    pub is_private: bool,
    /// Whether this process runs in a batch script. If so, it waits for an absent scheduler without a limit.
    pub is_in_job: bool,
    /// The job that this process runs in, and the index of its task in an array.
    pub own_job: Option<(u64, Option<u32>)>,
    /// The allocation that jobs are submitted into.
    pub allocation: Option<u64>,
    /// The job to which `key` is limited, if the user has no key on this node.
    pub key_of_job: Option<u64>,
}

/// The job that this process runs in, on a node whose dcd enrols the job's user.
struct InJob {
    id: u64,
    directory: PathBuf,
    schedulers: Vec<Place>,
    socket: PathBuf,
}

impl InJob {
    fn find(var: impl Fn(&str) -> Option<OsString>) -> Option<Self> {
        let vouch = var(VOUCH_VARIABLE)?;
        let (scheduler, socket) = vouch.to_str()?.split_once(' ')?;
        Some(Self {
            id: var("DC_JOB_ID")?.to_str()?.parse().ok()?,
            directory: var("DC_SPOOL")?.into(),
            schedulers: Place::parse_list(scheduler, Path::new("/")).ok()?,
            socket: socket.into(),
        })
    }

    fn apply(self, target: &mut Target, named: Named<'_>) {
        // The socket that dcbatch used may not exist on this host.
        let is_absent = |place: &Place| matches!(place, Place::Unix(path) if !path.exists());
        // dcbatch may also have recorded only the scheduler that was the leader then.
        let may_have_moved = named == Named::Elsewhere && are_several(&self.schedulers);
        if target.allocation.is_some() && (may_have_moved || target.places.iter().all(is_absent)) {
            let others: Vec<_> =
                self.schedulers.into_iter().filter(|it| !target.places.contains(it)).collect();
            target.places.extend(others);
        }
        if !target.key.exists() || !target.peers.exists() {
            // With this prefix the files are removed with the job.
            let file = |name| self.directory.join(format!("{TMP_PREFIX}{name}-{}", self.id));
            (target.key, target.peers) = (file("key"), file("peers"));
            (target.vouches, target.key_of_job) = (self.socket, Some(self.id));
        }
    }
}

impl Target {
    /// Finds the scheduler to use. Returns `None` if none is configured.
    pub fn find(
        named: Named<'_>,
        surroundings: &Surroundings,
        var: impl Fn(&str) -> Option<OsString>,
        cwd: &Path,
    ) -> Result<Option<Self>, ClusterError> {
        let at = |what, given: &str| {
            let places = Place::parse_list(given, cwd).map_err(|why| ClusterError::Address {
                what,
                given: given.to_owned(),
                why,
            })?;
            // Load dc.toml anyway: it may name the key, and an invalid file is always an error.
            let config = dc_config::load(surroundings)?;
            Ok(Some(Self::of(config, Some(places))))
        };
        let job = InJob::find(&var);
        let found: Result<Option<Self>, ClusterError> = match named {
            Named::Option(given) => at("--sched", given),
            Named::Elsewhere => match var(SCHEDULER_VARIABLE).filter(|value| !value.is_empty()) {
                Some(given) => at(SCHEDULER_VARIABLE, &given.to_string_lossy()),
                None => {
                    let config =
                        dc_config::find(surroundings)?.map(|file| dc_config::read(&file, surroundings));
                    let of_node = |job: &InJob| {
                        Self::of(Config::default_for(surroundings), Some(job.schedulers.clone()))
                    };
                    Ok(match config.transpose()?.filter(|config| config.has_scheduler) {
                        Some(config) => Some(Self::of(config, None)),
                        None => job.as_ref().map(of_node),
                    })
                }
            },
        };
        let Some(mut target) = found? else { return Ok(None) };
        let given = var(ALLOCATION_VARIABLE).filter(|value| !value.is_empty());
        let number = |given: OsString| {
            let number = given.to_str().and_then(|given| given.parse().ok());
            number.ok_or_else(|| ClusterError::Allocation { given: given.to_string_lossy().into_owned() })
        };
        target.allocation = given.map(number).transpose()?;
        target.is_in_job =
            var("DC_JOB_ID").is_some() && (target.allocation.is_some() || var("DC_ARRAY_TASK_ID").is_some());
        let task = var("DC_ARRAY_TASK_ID").and_then(|index| index.to_str()?.parse().ok());
        target.own_job = var("DC_JOB_ID").and_then(|id| Some((id.to_str()?.parse().ok()?, task)));
        if let Some(job) = job {
            job.apply(&mut target, named);
        }
        Ok(Some(target))
    }

    fn of(config: Config, named: Option<Vec<Place>>) -> Self {
        let is_named = named.is_some();
        let client = config.client;
        let relay = match config.streams.relay {
            Relay::At(at) => Some(at),
            Relay::None => None,
        };
        Self {
            places: named.unwrap_or(client.schedulers),
            key: client.key,
            peers: client.peers,
            vouches: config.submit.socket,
            timeout: client.connect_timeout,
            outage_wait: None,
            relay,
            is_named,
            is_private: false,
            is_in_job: false,
            own_job: None,
            allocation: None,
            key_of_job: None,
        }
    }

    /// Whether there are several schedulers, of which one leads.
    #[must_use]
    pub fn has_several(&self) -> bool {
        are_several(&self.places)
    }

    /// Formats the scheduler's address in the syntax of `--sched`.
    #[must_use]
    pub fn shown(&self) -> String {
        dc_config::joined(if self.has_several() {
            &self.places
        } else {
            self.places.get(..1).unwrap_or_default()
        })
    }
}
