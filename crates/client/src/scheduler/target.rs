//! Chooses the scheduler: from `--sched`, else from `DC_SCHED`, else from dc.toml.

use crate::ClusterError;
use dc_config::{
    HostPort, RelaySetting, SCHEDULER_VARIABLE, ServiceEndpoint, SiteConfig, UserDirs, are_several_schedulers,
};
use dc_sys::files::TMP_PREFIX;
use dc_vouch::VOUCH_VARIABLE;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The variable that holds the number of the allocation in which a batch script runs.
pub const ALLOCATION_VARIABLE: &str = "DC_ALLOCATION";

/// Where the scheduler's address comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SchedulerAddressSource<'a> {
    FromOption(&'a str),
    /// No option was given: `DC_SCHED` and dc.toml decide.
    FromEnvOrConfig,
}

/// The scheduler to use, and how to reach it.
#[derive(Clone, Debug)]
pub struct SchedulerTarget {
    /// The possible addresses of one scheduler, or those of several; never empty.
    pub addresses: Vec<ServiceEndpoint>,
    /// This client's key file, for TLS.
    pub key: PathBuf,
    /// The peers file, for TLS.
    pub peers: PathBuf,
    /// The socket of the enrolment proxy, which enrols the users of a login host.
    pub enrolment_socket: PathBuf,
    /// The timeout for connecting.
    pub connect_timeout: Duration,
    /// If set, how long to keep connecting to a scheduler that is down. Also applies when it is lost during a request
    /// that is safe to repeat.
    pub outage_wait: Option<Duration>,
    /// The relay for nodes that cannot be reached directly.
    pub relay: Option<HostPort>,
    /// Whether an option or a variable chose the scheduler, rather than dc.toml.
    pub is_explicit: bool,
    /// Whether dcrun started the scheduler, which is therefore temporary.
    pub is_private: bool,
    /// Whether this is the user's personal queue on this machine, which nothing has named.
    pub is_personal: bool,
    /// Whether this process runs in a batch script. If so, it waits for an absent scheduler without a limit.
    pub is_in_job: bool,
    /// The job that this process runs in, and the index of its task in an array.
    pub own_job: Option<(u64, Option<u32>)>,
    /// The allocation that jobs are submitted into.
    pub allocation: Option<u64>,
    /// If the user has no key on this node: the job for which the temporary `key` is valid.
    pub key_of_job: Option<u64>,
    /// Whether `key` is the node's, which may belong to another user.
    pub has_node_key: bool,
}

/// How long a job that merges waits for its scheduler. There is a limit, because it holds a core, and the submitter's
/// address of the scheduler may never work on its node.
const MERGE_OUTAGE_WAIT: Duration = Duration::from_secs(900);

/// The job that this process runs in, on a node whose dcd enrols the job's user.
struct NodeJobContext {
    id: u64,
    directory: PathBuf,
    schedulers: Vec<ServiceEndpoint>,
    socket: PathBuf,
    /// Whether the job merges the results of a detached one.
    is_merge: bool,
}

impl NodeJobContext {
    fn find(var: impl Fn(&str) -> Option<OsString>) -> Option<Self> {
        let vouch = var(VOUCH_VARIABLE)?;
        let (scheduler, socket) = vouch.to_str()?.split_once(' ')?;
        Some(Self {
            id: var("DC_JOB_ID")?.to_str()?.parse().ok()?,
            directory: var("DC_SPOOL")?.into(),
            schedulers: ServiceEndpoint::parse_list(scheduler, Path::new("/")).ok()?,
            socket: socket.into(),
            is_merge: var(dc_model::notify::MERGE_DIRECTORIES_VARIABLE).is_some(),
        })
    }

    fn apply_to_target(self, target: &mut SchedulerTarget, named: SchedulerAddressSource<'_>) {
        // The socket that dcbatch used may not exist on this host.
        let is_absent =
            |place: &ServiceEndpoint| matches!(place, ServiceEndpoint::Unix(path) if !path.exists());
        // dcbatch may also have recorded only the scheduler that was the leader then.
        let may_have_moved =
            named == SchedulerAddressSource::FromEnvOrConfig && are_several_schedulers(&self.schedulers);
        if (target.allocation.is_some() || self.is_merge)
            && (may_have_moved || target.addresses.iter().all(is_absent))
        {
            let others: Vec<_> =
                self.schedulers.into_iter().filter(|it| !target.addresses.contains(it)).collect();
            target.addresses.extend(others);
        }
        if !target.key.exists() || !target.peers.exists() {
            // With this prefix the files are removed with the job.
            let file = |name| self.directory.join(format!("{TMP_PREFIX}{name}-{}", self.id));
            (target.key, target.peers) = (file("key"), file("peers"));
            (target.enrolment_socket, target.key_of_job) = (self.socket, Some(self.id));
        }
    }
}

impl SchedulerTarget {
    /// Finds the scheduler to use. Returns `None` if none is configured.
    pub fn find(
        named: SchedulerAddressSource<'_>,
        user_dirs: &UserDirs,
        var: impl Fn(&str) -> Option<OsString>,
        cwd: &Path,
    ) -> Result<Option<Self>, ClusterError> {
        let at =
            |what, given: &str| {
                let places = ServiceEndpoint::parse_list(given, cwd)
                    .map_err(|why| ClusterError::Address { what, given: given.to_owned(), why })?;
                // Load dc.toml anyway: it may name the key.
                let config = dc_config::load_without_policy(user_dirs)?;
                Ok(Some(Self::from_config(config, Some(places), &var)))
            };
        let job = NodeJobContext::find(&var);
        let found: Result<Option<Self>, ClusterError> = match named {
            SchedulerAddressSource::FromOption(given) => at("--sched", given),
            SchedulerAddressSource::FromEnvOrConfig => {
                match var(SCHEDULER_VARIABLE).filter(|value| !value.is_empty()) {
                    Some(given) => at(SCHEDULER_VARIABLE, &given.to_string_lossy()),
                    None => {
                        let config = dc_config::load_without_policy(user_dirs)?;
                        let of_node = |job: &NodeJobContext| {
                            Self::from_config(
                                SiteConfig::default_for(user_dirs),
                                Some(job.schedulers.clone()),
                                &var,
                            )
                        };
                        if config.has_scheduler {
                            Ok(Some(Self::from_config(config, None, &var)))
                        } else if let Some(job) = &job {
                            Ok(Some(of_node(job)))
                        } else {
                            Ok(Self::of_personal_queue(config, user_dirs, &var))
                        }
                    }
                }
            }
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
        if var(dc_model::notify::MERGE_DIRECTORIES_VARIABLE).is_some() {
            target.outage_wait = Some(MERGE_OUTAGE_WAIT);
        }
        if let Some(job) = job {
            job.apply_to_target(&mut target, named);
        }
        Ok(Some(target))
    }

    fn of_personal_queue(
        config: SiteConfig,
        user_dirs: &UserDirs,
        var: impl Fn(&str) -> Option<OsString>,
    ) -> Option<Self> {
        let queue = crate::PersonalQueue::of_user(user_dirs).filter(crate::PersonalQueue::is_running)?;
        let addresses = vec![ServiceEndpoint::Unix(queue.socket())];
        Some(Self { is_personal: true, ..Self::from_config(config, Some(addresses), var) })
    }

    fn from_config(
        config: SiteConfig,
        named: Option<Vec<ServiceEndpoint>>,
        var: impl Fn(&str) -> Option<OsString>,
    ) -> Self {
        let is_explicit = named.is_some();
        let node =
            super::node_key::node_with_usable_key(&config, var).filter(|_| !config.client.key.exists());
        let (mut client, has_node_key) = (config.client, node.is_some());
        if let Some(node) = node {
            (client.key, client.peers) = (node.key, node.peers);
            let others: Vec<_> =
                node.schedulers.into_iter().filter(|it| !client.schedulers.contains(it)).collect();
            client.schedulers.extend(others);
        }
        let relay = match config.streams.relay {
            RelaySetting::At(at) => Some(at),
            RelaySetting::None => None,
        };
        Self {
            addresses: named.unwrap_or(client.schedulers),
            key: client.key,
            peers: client.peers,
            enrolment_socket: config.submit.socket,
            connect_timeout: client.connect_timeout,
            outage_wait: None,
            relay,
            is_explicit,
            is_private: false,
            is_personal: false,
            is_in_job: false,
            own_job: None,
            allocation: None,
            key_of_job: None,
            has_node_key,
        }
    }

    /// Whether there are several schedulers, of which one leads.
    #[must_use]
    pub fn has_failover(&self) -> bool {
        are_several_schedulers(&self.addresses)
    }

    /// Formats the scheduler's address in the syntax of `--sched`.
    #[must_use]
    pub fn display_address(&self) -> String {
        dc_config::format_endpoints(if self.has_failover() {
            &self.addresses
        } else {
            self.addresses.get(..1).unwrap_or_default()
        })
    }
}
