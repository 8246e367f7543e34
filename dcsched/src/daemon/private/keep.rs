//! The scheduler of a Slurm allocation. The first dcrun starts it, all share it, and it ends with the allocation or
//! after some time without work.

use super::agent::Agent;
use super::allocation::{self, Component};
use super::{Crew, Event, Events, Private, S, State, Wanted, files};
use dc_model::{StopReason, Tick};
use dc_net::private::door::{self, Answer, Ready, Request};
use dc_net::private::{ENDING, OwnDir, Ports, Seat, beside, write_secret};
use dcsched_core::cluster::Event as CoreEvent;
use dcsched_core::job::JobPhase;
use nix::sys::signal::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

/// The file beside the socket that scripts may hold locked, to keep the daemons.
pub const USERS: &str = "users";
const IDLE_S: u64 = 30;
/// After this time without a node, srun may be waiting for nodes that the job has lost.
const SLOW_S: u64 = 3;
/// How long a failed start waits for the command that has asked for it.
const FIRST_COMES: Duration = Duration::from_secs(10);
/// The delay after a failed accept, as when descriptors have run out.
const PAUSE: Duration = Duration::from_millis(100);

/// The commands that use this private cluster, or wait for its start or its end.
#[derive(Default)]
struct Users {
    waiting: BTreeMap<u64, UnixStream>,
    served: BTreeSet<u64>,
    /// Clients that wait for this process to exit.
    enders: Vec<UnixStream>,
}

impl Users {
    fn on_event(&mut self, event: Event) {
        match event {
            Event::Came(number, stream, Request::Use) => drop(self.waiting.insert(number, stream)),
            Event::Came(_, stream, Request::End) => self.enders.push(stream),
            Event::Left(number) => drop((self.waiting.remove(&number), self.served.remove(&number))),
            _ => {}
        }
    }

    fn answer(&mut self, answer: &Answer) {
        for (number, stream) in std::mem::take(&mut self.waiting) {
            door::answer(&stream, answer);
            self.served.insert(number);
        }
    }
}

/// Claims the allocation's socket name and continues in the background, unless another scheduler has it.
///
/// # Errors
/// Fails only on errors before the fork. Later failures are reported to the clients.
pub fn keep() -> Result<(), String> {
    let allocated = allocation::components()?;
    let Some(listener) = door::open().map_err(|error| format!("cannot make a socket: {error}"))? else {
        return Ok(());
    };
    let mut crew = Crew::new()?;
    // srun must be no descendant of the batch script: at SIGTERM it would kill the nodes before the ranks have saved.
    nix::unistd::daemon(false, false).map_err(|errno| format!("cannot fork: {}", errno.desc()))?;
    let events = crew.events.clone();
    beside("door", move || accept(&listener, &events)).map_err(|error| error.to_string())?;
    let allocated: Vec<_> = allocated.into_iter().flat_map(Component::by_gpus).collect();
    let mut users = Users::default();
    let (served, late) = match begin(&mut crew, &allocated) {
        Ok(mut private) => {
            (private.serve_allocation(&mut crew, allocated, &mut users), private.end(&mut crew))
        }
        Err(why) => (Err(why), crew.dismiss()),
    };
    late.into_iter().chain(crew.inbox.try_iter()).for_each(|event| users.on_event(event));
    if let Err(why) = served {
        while users.waiting.is_empty()
            && users.enders.is_empty()
            && let Ok(event) = crew.inbox.recv_timeout(FIRST_COMES)
        {
            users.on_event(event);
        }
        users.answer(&Answer::Failed(why));
    }
    Ok(())
}

fn accept(listener: &UnixListener, events: &Events) {
    for (number, stream) in (0..).zip(listener.incoming()) {
        let Ok(stream) = stream.inspect_err(|_| std::thread::sleep(PAUSE)) else { continue };
        let events = events.clone();
        let _ = beside("door", move || {
            let Ok((mut stream, request)) = door::request(stream) else { return };
            let Ok(copy) = stream.try_clone() else { return };
            events.send(Event::Came(number, copy, request));
            let _ = io::copy(&mut stream, &mut io::sink());
            events.send(Event::Left(number));
        });
    }
}

fn begin(crew: &mut Crew, allocated: &[Component]) -> Result<Private, String> {
    let (mut nodes, mut names) = (Vec::new(), BTreeSet::new());
    for (agent, component) in allocated.iter().enumerate() {
        // srun takes longest, so it goes first.
        crew.agents.push(Agent::start(&mut component.srun(true), agent, &crew.events, &Ports::default())?);
        for (host, _) in &component.nodes {
            // Two components may share a host.
            let name = if names.insert(host) { host.clone() } else { format!("{host}-{agent}") };
            let seat = Seat { host: host.clone(), name, key: String::new() };
            nodes.push(Wanted { seat, agent, state: State::Starting });
        }
    }
    let job = std::env::var("SLURM_JOB_ID").ok().and_then(|job| job.parse::<u64>().ok()).unwrap_or(0);
    let dir = OwnDir::for_socket(&job.to_string())?;
    write_secret(&dir.path().join(USERS), "").map_err(|error| error.to_string())?;
    let seats = nodes.iter_mut().map(|node| &mut node.seat).collect();
    let daemon = files::open_in(dir.path(), &format!("slurm-{job}"), seats, true)?;
    let private = Private::new(daemon, dir, nodes, crew)?;
    (0..).zip(allocated).try_for_each(|(agent, component)| private.boot_step(crew, agent, component))?;
    let _ = beside("sweep", OwnDir::sweep);
    Ok(private)
}

impl Private {
    fn boot_step(&self, crew: &Crew, agent: usize, component: &Component) -> Result<(), String> {
        let seats = self.nodes.iter().filter(|node| node.agent == agent).map(|node| node.seat.clone());
        crew.agents[agent].send(self.daemon.boot(seats.collect(), component.origin(false)).line())
    }

    /// Serves the allocation until it ends or is idle. An error says why no node has started.
    fn serve_allocation(
        &mut self,
        crew: &mut Crew,
        allocated: Vec<Component>,
        users: &mut Users,
    ) -> Result<(), String> {
        let ready = self.await_steps(crew, &allocated, users)?;
        let answer = Answer::Ready(ready);
        let (mut used, mut looked, mut last_job) = (self.turned, self.turned, 0);
        let (mut is_terminated, mut awaits_slurm) = (false, false);
        self.daemon.peers_due = Some(self.turned);
        while users.enders.is_empty() {
            // The next command starts new daemons.
            if self.ending.is_none() {
                users.answer(&answer);
            }
            let core = &self.daemon.core;
            if !users.served.is_empty() || core.jobs_unended() > 0 || core.last_job() != last_job {
                (used, last_job) = (self.turned, core.last_job());
            }
            // Commands that were signalled need the scheduler to stop their jobs.
            let has_ended =
                self.ending.is_some() && users.served.is_empty() || self.is_overdue() && !awaits_slurm;
            if has_ended || self.is_idle(&mut used) {
                break;
            }
            let Ok(events) = self.turn(crew) else { break };
            if !is_terminated && (!events.is_empty() || self.turned >= looked + super::TICK_NS) {
                looked = self.turned;
                is_terminated = self.notice_sigterm(&crew.events);
                awaits_slurm = is_terminated;
            }
            for event in events {
                match event {
                    // Slurm does not requeue a job that ends by itself in its grace time.
                    Event::Terminated { is_preempted: true } => {}
                    Event::Terminated { is_preempted: false } => {
                        (awaits_slurm, self.ending) = (false, Some(self.turned));
                        self.stop_jobs();
                    }
                    other => users.on_event(other),
                }
            }
        }
        Ok(())
    }

    /// Waits until each node has registered or failed: a job is planned for the nodes that are there.
    fn await_steps(
        &mut self,
        crew: &mut Crew,
        allocated: &[Component],
        users: &mut Users,
    ) -> Result<Ready, String> {
        let mut look = Some(self.began + SLOW_S * S);
        while self.nodes.iter().any(Wanted::is_awaited) {
            if look.take_if(|at| *at <= self.turned).is_some() {
                for (agent, component) in allocated.iter().enumerate() {
                    if self.is_silent(agent) && component.clone().drop_lost_nodes() {
                        crew.agents[agent].abort();
                    }
                }
            }
            if !users.enders.is_empty() {
                return Err("they were told to end".to_owned());
            }
            let events = self.turn(crew).map_err(|failed| failed.to_string())?;
            self.arrivals().into_iter().for_each(|index| self.nodes[index].state = State::Up);
            for event in events {
                match event {
                    Event::Reported(agent, report) if report.is_fatal => {
                        let is_meant =
                            |node: &&mut Wanted| node.agent == agent && node.seat.host == report.host;
                        self.nodes.iter_mut().filter(is_meant).for_each(|node| node.fail(&report.text));
                    }
                    Event::Ended(agent, why) => self.on_step_ended(crew, agent, &allocated[agent], &why)?,
                    other => users.on_event(other),
                }
            }
        }
        self.compare(allocated)
    }

    /// Whether no node of this srun has registered or failed.
    fn is_silent(&self, agent: usize) -> bool {
        self.nodes.iter().filter(|node| node.agent == agent).all(Wanted::is_awaited)
    }

    /// srun refuses or waits if it is asked for more nodes than the job has left: it is tried once more without the lost ones.
    fn on_step_ended(
        &mut self,
        crew: &mut Crew,
        agent: usize,
        component: &Component,
        why: &str,
    ) -> Result<(), String> {
        let (mut left, is_its) = (component.clone(), |node: &Wanted| node.agent == agent);
        if !(self.is_silent(agent) && left.drop_lost_nodes()) {
            self.on_agent_ended(agent, why);
            return Ok(());
        }
        let is_lost =
            |node: &&mut Wanted| is_its(node) && left.nodes.iter().all(|(host, _)| *host != node.seat.host);
        self.nodes.iter_mut().filter(is_lost).for_each(|node| node.fail("the job has lost this node"));
        let again = Agent::start(&mut left.srun(true), agent, &crew.events, &Ports::default())?;
        std::mem::replace(&mut crew.agents[agent], again).kill();
        self.ending = None;
        self.boot_step(crew, agent, &left)
    }

    fn is_idle(&self, used: &mut Tick) -> bool {
        let is_held = || File::open(self.dir.path().join(USERS)).is_ok_and(|file| file.try_lock().is_err());
        if self.turned > *used + IDLE_S * S && is_held() {
            *used = self.turned;
        }
        self.turned > *used + IDLE_S * S
    }

    /// Whether a node has received SIGTERM, and so stopped its ranks. If so, asks Slurm for the cause in the
    /// background.
    fn notice_sigterm(&mut self, events: &Events) -> bool {
        if self.daemon.core.nodes().all(|node| node.drained() != Some(ENDING)) {
            return false;
        }
        self.ending.get_or_insert(self.turned);
        let events = events.clone();
        beside("scontrol", move || {
            events.send(Event::Terminated { is_preempted: allocation::is_preempted() })
        })
        .is_ok()
    }

    /// Stops all jobs as if their dcruns had received SIGTERM.
    fn stop_jobs(&mut self) {
        let core = &self.daemon.core;
        let runs = |job: &u64| {
            core.job(*job).is_some_and(|view| matches!(view.phase(), JobPhase::New | JobPhase::Running))
        };
        for job in core.jobs().filter(runs).collect::<Vec<_>>() {
            // A journal that has failed ends the next turn.
            let _ =
                self.daemon.step(CoreEvent::Stop { job, reason: StopReason::Signal(Signal::SIGTERM as u8) });
        }
    }
}
