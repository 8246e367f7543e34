//! The scheduler of one dcrun, with a node on each host of a host file or of a PBS job.
//!
//! Warnings about hosts go to standard error. Standard output gets the socket's path, and a second line if hosts
//! cannot connect to each other; or one line that says why the job cannot start. Both are closed then.

use super::agent::{self, Agent};
use super::routes::{self, Route};
use super::{Crew, Event, Private, State, Wanted, files};
use dc_config::Surroundings;
use dc_net::private::{Origin, OwnDir, Ports, Seat, beside, write_secret};
use dcsched_core::cluster::Event as CoreEvent;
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
pub struct Host {
    /// The host as passed to the agent: `n1` or `ada@n1`.
    pub name: String,
    /// Maximum number of cores to use.
    pub slots: u32,
    /// The host's number for `pbsdsh -n`.
    pub index: usize,
}

#[derive(Clone, Debug)]
pub struct HostPlan {
    /// The command that runs a program on a host, up to the host's name.
    pub agent: String,
    /// Minimum number of usable hosts.
    pub min: usize,
    pub hosts: Vec<Host>,
    /// Directories and programs that each host must have.
    pub needs: Vec<PathBuf>,
}

struct Lab<'a> {
    plan: &'a HostPlan,
    crew: Crew,
    ports: Ports,
    routes: BTreeMap<usize, Route>,
    /// Holds the boot messages for nodes that have no stdin.
    letters: Option<TempDir>,
    /// Stdout and stderr, until the reply is written.
    streams: Option<(File, File)>,
}

/// Serves until standard input ends. Returns whether enough hosts were there.
///
/// # Errors
/// Fails only on errors that occur before a reply is possible.
pub fn serve_hosts(plan: &HostPlan) -> Result<bool, String> {
    let mut crew = Crew::new()?;
    crew.patience = Duration::from_secs(10);
    let take = || {
        let streams =
            (io::stdout().as_fd().try_clone_to_owned()?, io::stderr().as_fd().try_clone_to_owned()?);
        dup2_stdout(File::create("/dev/null")?)?;
        nix::unistd::dup2_stderr(io::stdout())?;
        let events = crew.events.clone();
        beside("input", move || {
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            events.send(Event::Left(0));
        })?;
        io::Result::Ok((File::from(streams.0), File::from(streams.1)))
    };
    let streams = Some(take().map_err(|error| error.to_string())?);
    let mut lab =
        Lab { plan, crew, ports: Ports::default(), routes: BTreeMap::new(), letters: None, streams };
    let (served, private) = match lab.open() {
        Ok(mut private) => (lab.start_nodes(&private).and_then(|()| lab.serve(&mut private)), Some(private)),
        Err(why) => (Err(why), None),
    };
    served.as_ref().err().into_iter().for_each(|why| lab.answer(why));
    if served.is_err() {
        // dcrun waits for this end, and agents that have not answered never end.
        lab.crew.patience = Duration::from_secs(2);
    }
    lab.letters = None;
    drop(private.map(|private| private.end(&mut lab.crew)));
    OwnDir::sweep();
    Ok(served.is_ok())
}

/// A directory that all hosts of a PBS job see: the user's state, else the one of the job.
fn shared_directory() -> Result<TempDir, String> {
    let make = |prefix: &str, dir: &Path| {
        std::fs::create_dir_all(dir).and_then(|()| tempfile::Builder::new().prefix(prefix).tempdir_in(dir))
    };
    let state =
        Surroundings::of_environment().state_home.and_then(|home| make("hosts.", &home.join("dc")).ok());
    let of_job = || std::path::absolute(std::env::var_os("PBS_O_WORKDIR").unwrap_or_else(|| ".".into()));
    state.map_or_else(|| make(".dc-hosts.", &of_job()?), Ok).map_err(|error| {
        format!("cannot make a directory for the nodes' keys: {error}; set XDG_STATE_HOME to one that all hosts share")
    })
}

impl Lab<'_> {
    fn warn(&mut self, host: usize, text: &str) {
        if let Some((_, errors)) = &mut self.streams {
            let _ = writeln!(errors, "{}: {text}", self.plan.hosts[host].name);
        }
    }

    fn answer(&mut self, text: &str) {
        if let Some((mut output, _)) = self.streams.take() {
            let _ = writeln!(output, "{text}");
        }
    }

    fn open(&self) -> Result<Private, String> {
        let wanted = |(agent, host): (usize, &Host)| {
            let name = host.name.rsplit('@').next().unwrap_or_default().to_owned();
            Wanted {
                seat: Seat { host: host.name.clone(), name, key: String::new() },
                agent,
                state: State::Starting,
            }
        };
        let mut nodes: Vec<Wanted> = self.plan.hosts.iter().enumerate().map(wanted).collect();
        let dir = OwnDir::for_socket("hosts")?;
        let daemon = files::open_in(
            dir.path(),
            "hosts",
            nodes.iter_mut().map(|node| &mut node.seat).collect(),
            false,
        )?;
        self.ports.allow(daemon.port());
        Private::new(daemon, dir, nodes, &self.crew)
    }

    fn start_nodes(&mut self, private: &Private) -> Result<(), String> {
        let words: Vec<&str> = self.plan.agent.split_whitespace().collect();
        let (program, options) = words.split_first().ok_or("the agent is empty")?;
        let kind = Path::new(program).file_name().and_then(|name| name.to_str());
        // PBS gives its tasks no standard input.
        self.letters = matches!(kind, Some("pbsdsh" | "pbs_tmrsh")).then(shared_directory).transpose()?;
        let user = (
            geteuid().as_raw(),
            User::from_uid(geteuid()).ok().flatten().map(|it| it.name).unwrap_or_default(),
        );
        let script = agent::script();
        for (index, (host, node)) in self.plan.hosts.iter().zip(&private.nodes).enumerate() {
            let origin =
                Origin::Host { cores: host.slots, user: user.clone(), needs: self.plan.needs.clone() };
            let boot = private.daemon.boot(vec![node.seat.clone()], origin).line();
            let mut command = Command::new(program);
            match kind {
                Some("pbsdsh") => command.args(options).args(["-n", &host.index.to_string(), "--"]),
                _ => command.args(options).arg(&host.name),
            };
            if let Some(letters) = &self.letters {
                let file = letters.path().join(index.to_string());
                write_secret(&file, &boot).map_err(|error| format!("{}: {error}", file.display()))?;
                command.args(["/bin/sh", "-c", &script, "sh", "--from"]).arg(file).stdout(Stdio::null());
            } else {
                // These words mean the same to agents that pass them to a shell and to those that do not. bash reads
                // no further than the line that it runs.
                command.args(["bash", "-s"]).stdout(Stdio::piped());
            }
            let agent = Agent::start(&mut command, index, &self.crew.events, &self.ports)?;
            let sent = if self.letters.is_none() { agent.send(format!("{script}\n{boot}")) } else { Ok(()) };
            self.crew.agents.push(agent);
            sent?;
        }
        Ok(())
    }

    fn serve(&mut self, private: &mut Private) -> Result<(), String> {
        let mut is_probing = false;
        while !private.is_overdue() {
            let events = private.turn(&self.crew).map_err(|failed| failed.to_string())?;
            for event in events {
                match event {
                    Event::Left(_) => return Ok(()),
                    Event::Reported(host, report) if report.is_fatal => {
                        private.nodes[host].fail(&report.text)
                    }
                    Event::Reported(host, report) => self.warn(host, &report.text),
                    Event::Ended(host, why) => private.on_agent_ended(host, &why),
                    Event::Routed(host, Err(why)) => private.nodes[host].fail(&why),
                    Event::Routed(host, Ok(route)) if private.nodes[host].is_awaited() => {
                        private.nodes[host].state = State::Up;
                        self.routes.insert(host, route);
                    }
                    Event::Probed(gap) => {
                        private.daemon.peers_due = Some(private.turned);
                        let socket = private.daemon.settings.socket.display();
                        self.answer(
                            &gap.into_iter()
                                .fold(socket.to_string(), |socket, gap| format!("{socket}\n{gap}")),
                        );
                    }
                    _ => {}
                }
            }
            if !is_probing {
                private.arrivals().into_iter().try_for_each(|host| self.route(private, host))?;
                is_probing = !private.nodes.iter().any(Wanted::is_awaited);
                if is_probing {
                    self.count_hosts(private)?;
                    self.probe(private)?;
                }
            }
            // A node that registers announces its own address again, which replaces the route.
            if private.daemon.peers_due.is_some() {
                self.apply_routes(private);
            }
        }
        Ok(())
    }

    /// Looks for a route to a newly registered node, in a background thread.
    fn route(&mut self, private: &mut Private, host: usize) -> Result<(), String> {
        let told = private.view(host).and_then(|view| private.daemon.facts.get(&view.id));
        let told = told.map(|facts| facts.address.clone()).unwrap_or_default();
        let (name, tunnel) = (private.nodes[host].seat.name.clone(), self.crew.agents[host].tunnel.clone());
        let (ports, events) = (self.ports.clone(), self.crew.events.clone());
        private.nodes[host].state = State::Routing;
        let find = move || events.send(Event::Routed(host, routes::find(&name, &told, &tunnel, &ports)));
        beside("route", find).map_err(|error| format!("cannot start a thread: {error}"))
    }

    fn apply_routes(&self, private: &mut Private) {
        for (host, route) in &self.routes {
            let Some(node) = private.view(*host).map(|view| view.id) else { continue };
            let address = route.address.to_string();
            if let Some(facts) = private.daemon.facts.get_mut(&node).filter(|facts| facts.address != address)
            {
                facts.address = address;
                private.daemon.followers.nodes.insert(node);
            }
        }
    }

    /// Warns about unusable hosts and drains them. Fails if too few are left.
    fn count_hosts(&mut self, private: &mut Private) -> Result<(), String> {
        for host in 0..private.nodes.len() {
            let State::Failed(why) = private.nodes[host].state.clone() else { continue };
            self.warn(host, &format!("no node: {why}"));
            self.crew.agents[host].tunnel.close();
            if let Some(node) = private.view(host).map(|view| view.id) {
                let drain =
                    CoreEvent::Drain { node, drain: true, reason: crate::daemon::clients::one_line(&why) };
                private.daemon.step(drain).map_err(|failed| failed.to_string())?;
            }
        }
        match (self.routes.len(), private.nodes.len()) {
            (0, count) => Err(format!("none of {count} hosts can be used")),
            (usable, count) if usable < self.plan.min => {
                Err(format!("only {usable} of {count} hosts can be used; -N {usable} allows that"))
            }
            _ => Ok(()),
        }
    }

    fn probe(&self, private: &mut Private) -> Result<(), String> {
        self.apply_routes(private);
        let member = |(host, route): (&usize, &Route)| {
            (private.nodes[*host].seat.name.clone(), self.crew.agents[*host].tunnel.clone(), route.clone())
        };
        let (ring, events): (Vec<_>, _) =
            (self.routes.iter().map(member).collect(), self.crew.events.clone());
        let probe = move || events.send(Event::Probed(routes::find_gap(&ring)));
        beside("probe", probe).map_err(|error| format!("cannot start a thread: {error}"))
    }
}
