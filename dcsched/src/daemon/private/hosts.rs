//! The scheduler of one dcrun, with a node on each host of a host file or of a PBS job.
//!
//! Warnings about hosts go to standard error. Standard output gets the socket's path, and a second line if hosts
//! cannot connect to each other; or one line that says why the job cannot start. Both are closed then.

use super::agent::{self, LaunchAgent};
use super::routes::{self, NodeRoute};
use super::{
    ExpectedNode, ExpectedNodeState, LaunchAgentPool, PrivateScheduler, PrivateSchedulerEvent, files,
};
use dc_config::UserDirs;
use dc_net::private::{
    AllowedTunnelPorts, NodeBootIdentity, NodeLaunchOrigin, PrivateDaemonDir, spawn_detached, write_secret,
};
use dcsched_core::cluster::ClusterEvent;
use nix::unistd::{User, dup2_stdout, geteuid};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

#[derive(Clone, Debug)]
pub struct HostFileEntry {
    /// The host as passed to the agent: `n1` or `ada@n1`.
    pub name: String,
    /// Maximum number of cores to use.
    pub slots: u32,
    /// The host's number for `pbsdsh -n`.
    pub index: usize,
}

#[derive(Clone, Debug)]
pub struct HostClusterPlan {
    /// The launch agent, such as ssh: the command that runs a program on a host, with its arguments before the host's
    /// name.
    pub agent: String,
    /// Minimum number of usable hosts.
    pub hosts_min: usize,
    pub hosts: Vec<HostFileEntry>,
    /// Directories and programs that each host must have.
    pub required_paths: Vec<PathBuf>,
}

struct HostCluster<'a> {
    plan: &'a HostClusterPlan,
    agent_pool: LaunchAgentPool,
    ports: AllowedTunnelPorts,
    routes: BTreeMap<usize, NodeRoute>,
    /// Holds the boot messages for nodes that have no stdin.
    boot_files_dir: Option<TempDir>,
    /// This process's stdout and stderr, kept until the reply to dcrun is written.
    streams: Option<(File, File)>,
}

/// Runs a private scheduler with a node on each host of `plan`, until standard input ends. Returns whether enough hosts
/// were usable.
///
/// # Errors
/// Fails only on errors that occur before a reply to dcrun is possible.
pub fn serve_hosts(plan: &HostClusterPlan) -> Result<bool, String> {
    let mut agent_pool = LaunchAgentPool::new()?;
    agent_pool.exit_timeout = Duration::from_secs(10);
    let take = || {
        let streams =
            (io::stdout().as_fd().try_clone_to_owned()?, io::stderr().as_fd().try_clone_to_owned()?);
        dup2_stdout(File::create("/dev/null")?)?;
        nix::unistd::dup2_stderr(io::stdout())?;
        let events = agent_pool.events.clone();
        spawn_detached("input", move || {
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            events.push(PrivateSchedulerEvent::ClientDisconnected(0));
        })?;
        io::Result::Ok((File::from(streams.0), File::from(streams.1)))
    };
    let streams = Some(take().map_err(|error| error.to_string())?);
    let mut cluster = HostCluster {
        plan,
        agent_pool,
        ports: AllowedTunnelPorts::default(),
        routes: BTreeMap::new(),
        boot_files_dir: None,
        streams,
    };
    let mut private = None;
    let served = cluster.open().and_then(|opened| {
        let private = private.insert(opened);
        cluster.start_nodes(private)?;
        cluster.serve(private)
    });
    if let Err(why) = &served {
        cluster.reply_to_dcrun(why);
        // dcrun waits for this end, and agents that have not answered never end.
        cluster.agent_pool.exit_timeout = Duration::from_secs(2);
    }
    cluster.boot_files_dir = None;
    drop(private.map(|private| private.shut_down(&mut cluster.agent_pool)));
    PrivateDaemonDir::remove_stale();
    Ok(served.is_ok())
}

/// Creates a directory that all hosts of a PBS job can see: in the user's state directory, or else in the job's working
/// directory.
fn create_shared_dir() -> Result<TempDir, String> {
    let make = |prefix: &str, dir: &Path| {
        std::fs::create_dir_all(dir).and_then(|()| tempfile::Builder::new().prefix(prefix).tempdir_in(dir))
    };
    let state =
        UserDirs::from_environment().state_home.and_then(|home| make("hosts.", &home.join("dc")).ok());
    let of_job = || std::path::absolute(std::env::var_os("PBS_O_WORKDIR").unwrap_or_else(|| ".".into()));
    if let Some(dir) = state {
        return Ok(dir);
    }
    of_job().and_then(|dir| make(".dc-hosts.", &dir)).map_err(|error| {
        format!("cannot make a directory for the nodes' keys: {error}; set XDG_STATE_HOME to one that all hosts share")
    })
}

impl HostCluster<'_> {
    fn warn(&mut self, host: usize, text: &str) {
        if let Some((_, errors)) = &mut self.streams {
            let _ = writeln!(errors, "{}: {text}", self.plan.hosts[host].name);
        }
    }

    fn reply_to_dcrun(&mut self, text: &str) {
        if let Some((mut output, _)) = self.streams.take() {
            let _ = writeln!(output, "{text}");
        }
    }

    fn open(&self) -> Result<PrivateScheduler, String> {
        let wanted = |(agent, host): (usize, &HostFileEntry)| {
            let name = host.name.rsplit('@').next().unwrap_or_default().to_owned();
            ExpectedNode {
                identity: NodeBootIdentity { host: host.name.clone(), name, key: String::new() },
                agent,
                state: ExpectedNodeState::Starting,
            }
        };
        let mut nodes: Vec<ExpectedNode> = self.plan.hosts.iter().enumerate().map(wanted).collect();
        let dir = PrivateDaemonDir::for_socket("hosts").map_err(|error| error.to_string())?;
        let daemon = files::open_private_scheduler(
            dir.path(),
            "hosts",
            nodes.iter_mut().map(|node| &mut node.identity).collect(),
            false,
        )?;
        self.ports.allow(daemon.listeners.tls_port());
        PrivateScheduler::new(daemon, dir, nodes, &self.agent_pool)
    }

    fn start_nodes(&mut self, private: &PrivateScheduler) -> Result<(), String> {
        let words: Vec<&str> = self.plan.agent.split_whitespace().collect();
        let (program, options) = words.split_first().ok_or("the agent is empty")?;
        let kind = Path::new(program).file_name().and_then(|name| name.to_str());
        // PBS gives its tasks no standard input.
        if matches!(kind, Some("pbsdsh" | "pbs_tmrsh")) {
            self.boot_files_dir = Some(create_shared_dir()?);
        }
        let user = (
            geteuid().as_raw(),
            User::from_uid(geteuid()).ok().flatten().map(|user| user.name).unwrap_or_default(),
        );
        let script = agent::dcd_bootstrap_script();
        for (index, (host, node)) in self.plan.hosts.iter().zip(&private.nodes).enumerate() {
            let origin = NodeLaunchOrigin::Host {
                cores: host.slots,
                user: user.clone(),
                required_paths: self.plan.required_paths.clone(),
            };
            let boot =
                files::boot_message(&private.daemon.listeners, vec![node.identity.clone()], origin).to_line();
            let mut command = Command::new(program);
            match kind {
                Some("pbsdsh") => command.args(options).args(["-n", &host.index.to_string(), "--"]),
                _ => command.args(options).arg(&host.name),
            };
            if let Some(boot_files_dir) = &self.boot_files_dir {
                let file = boot_files_dir.path().join(index.to_string());
                write_secret(&file, &boot).map_err(|error| format!("{}: {error}", file.display()))?;
                command.args(["/bin/sh", "-c", &script, "sh", "--from"]).arg(file).stdout(Stdio::null());
            } else {
                // These words mean the same to agents that pass them to a shell and to those that do not. bash reads
                // no further than the line that it runs.
                command.args(["bash", "-s"]).stdout(Stdio::piped());
            }
            let agent = LaunchAgent::start(&mut command, index, &self.agent_pool.events, &self.ports)?;
            let sent = if self.boot_files_dir.is_none() {
                agent.write_stdin(format!("{script}\n{boot}"))
            } else {
                Ok(())
            };
            self.agent_pool.agents.push(agent);
            sent?;
        }
        Ok(())
    }

    fn serve(&mut self, private: &mut PrivateScheduler) -> Result<(), String> {
        let mut is_probing = false;
        while !private.is_shutdown_grace_over() {
            let events = private.run_iteration(&self.agent_pool).map_err(|failed| failed.to_string())?;
            for event in events {
                match event {
                    PrivateSchedulerEvent::ClientDisconnected(_) => return Ok(()),
                    PrivateSchedulerEvent::NodeReported(host, report) if report.is_fatal => {
                        private.nodes[host].mark_failed(&report.text)
                    }
                    PrivateSchedulerEvent::NodeReported(host, report) => self.warn(host, &report.text),
                    PrivateSchedulerEvent::AgentEnded(host, why) => private.on_agent_ended(host, &why),
                    PrivateSchedulerEvent::RouteFound(host, Err(why)) => {
                        private.nodes[host].mark_failed(&why)
                    }
                    PrivateSchedulerEvent::RouteFound(host, Ok(route))
                        if private.nodes[host].is_awaited() =>
                    {
                        private.nodes[host].state = ExpectedNodeState::Up;
                        self.routes.insert(host, route);
                    }
                    PrivateSchedulerEvent::ProbeFinished(gap) => {
                        private.daemon.links.schedule_address_broadcast_at(private.last_iteration);
                        let socket = private.daemon.settings.socket.display();
                        self.reply_to_dcrun(
                            &gap.into_iter()
                                .fold(socket.to_string(), |socket, gap| format!("{socket}\n{gap}")),
                        );
                    }
                    _ => {}
                }
            }
            if !is_probing {
                private
                    .newly_registered_nodes()
                    .into_iter()
                    .try_for_each(|host| self.start_route_search(private, host))?;
                is_probing = !private.nodes.iter().any(ExpectedNode::is_awaited);
                if is_probing {
                    self.drain_failed_hosts(private)?;
                    self.start_connectivity_probe(private)?;
                }
            }
            // A node that registers announces its own address again, which replaces the route.
            if private.daemon.links.address_broadcast_due().is_some() {
                self.apply_routes(private);
            }
        }
        Ok(())
    }

    /// Looks for a route to a newly registered node, in a background thread.
    fn start_route_search(&mut self, private: &mut PrivateScheduler, host: usize) -> Result<(), String> {
        let announced = private.registered_node(host).and_then(|view| private.daemon.links.facts(view.id));
        let announced = announced.map(|facts| facts.address.clone()).unwrap_or_default();
        let name = private.nodes[host].identity.name.clone();
        let tunnel = self.agent_pool.agents[host].tunnel.clone();
        let ports = self.ports.clone();
        let events = self.agent_pool.events.clone();
        private.nodes[host].state = ExpectedNodeState::Routing;
        let find = move || {
            events.push(PrivateSchedulerEvent::RouteFound(
                host,
                routes::find_route_to_node(&name, &announced, &tunnel, &ports),
            ))
        };
        spawn_detached("route", find).map_err(|error| format!("cannot start a thread: {error}"))
    }

    fn apply_routes(&self, private: &mut PrivateScheduler) {
        for (host, route) in &self.routes {
            let Some(node) = private.registered_node(*host).map(|view| view.id) else { continue };
            if private.daemon.links.set_address(node, route.address.to_string()) {
                private.daemon.subscriptions.on_node_changed(node);
            }
        }
    }

    /// Warns about unusable hosts and drains them. Fails if too few are left.
    fn drain_failed_hosts(&mut self, private: &mut PrivateScheduler) -> Result<(), String> {
        for host in 0..private.nodes.len() {
            let ExpectedNodeState::Failed(why) = private.nodes[host].state.clone() else { continue };
            self.warn(host, &format!("no node: {why}"));
            self.agent_pool.agents[host].tunnel.close();
            if let Some(node) = private.registered_node(host).map(|view| view.id) {
                let drain = ClusterEvent::Drain {
                    node,
                    drain: true,
                    reason: crate::daemon::text::sanitize_line(&why),
                };
                private.daemon.step_core(drain).map_err(|failed| failed.to_string())?;
            }
        }
        match (self.routes.len(), private.nodes.len()) {
            (0, count) => Err(format!("none of {count} hosts can be used")),
            (usable, count) if usable < self.plan.hosts_min => {
                Err(format!("only {usable} of {count} hosts can be used; -N {usable} allows that"))
            }
            _ => Ok(()),
        }
    }

    fn start_connectivity_probe(&self, private: &mut PrivateScheduler) -> Result<(), String> {
        self.apply_routes(private);
        let member = |(host, route): (&usize, &NodeRoute)| {
            (
                private.nodes[*host].identity.name.clone(),
                self.agent_pool.agents[*host].tunnel.clone(),
                route.clone(),
            )
        };
        let ring: Vec<_> = self.routes.iter().map(member).collect();
        let events = self.agent_pool.events.clone();
        let probe =
            move || events.push(PrivateSchedulerEvent::ProbeFinished(routes::find_unreachable_pair(&ring)));
        spawn_detached("probe", probe).map_err(|error| format!("cannot start a thread: {error}"))
    }
}
