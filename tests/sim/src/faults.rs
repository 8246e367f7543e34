//! Faults of a cluster, their frequency, and planted bugs that the checkers must find.

use crate::node::OnNode;
use crate::run::{LEASE, MS, OnScheduler, SECOND, What, World};
use crate::starter::Starter;
use dc_model::{JobUuid, Tick};
use dcsched_core::cluster::Event;

/// The reason of an operator's drain.
pub const BY_OPERATOR: &str = "maintenance";

/// How often faults happen, in 2,000 seconds.
#[derive(Clone, Copy, Debug)]
pub struct Faults {
    pub scheduler_killed: u32,
    /// The scheduler stops cleanly, and another one takes over at once.
    pub handed_over: u32,
    /// A dcd is killed; its starters survive.
    pub dcd_killed: u32,
    /// A starter is killed, and its ranks with it.
    pub starter_killed: u32,
    /// A node loses its power.
    pub node_killed: u32,
    /// A whole node is suspended for a while.
    pub node_paused: u32,
    /// A node's link is cut, both ways or one way.
    pub link_cut: u32,
    /// The disk is full for a while.
    pub disk_full: u32,
    /// An operator drains a node, resumes one, or forgets one.
    pub drained: u32,
    /// Another node has the name of the first one; per thousand runs.
    pub twin: u32,
    /// A rank dies; per thousand launches.
    pub rank_killed: u32,
    /// The scheduler is cut off from all nodes.
    pub isolated: u32,
    /// The connection between dcd and a living starter breaks.
    pub socket_broken: u32,
    /// A user holds or requeues a job.
    pub changed: u32,
    /// Something crashes a moment after a launch, an end or a close; per thousand of these.
    pub aimed: u32,
    /// Jobs fail to start on one node; per thousand runs.
    pub bad_node: u32,
    /// Ranks are killed at the end of the lease; per thousand runs. As often, they are killed after a short pause.
    pub harsh_terms: u32,
    /// The scheduler's host has rebooted with a wrong clock; per thousand starts.
    pub wrong_clocks: u32,
    /// Some jobs are in a queue that preempts the others.
    pub preempts: bool,
}

impl Faults {
    pub const NONE: Self = Self {
        scheduler_killed: 0,
        handed_over: 0,
        dcd_killed: 0,
        starter_killed: 0,
        node_killed: 0,
        node_paused: 0,
        link_cut: 0,
        disk_full: 0,
        drained: 0,
        twin: 0,
        rank_killed: 0,
        isolated: 0,
        socket_broken: 0,
        changed: 0,
        aimed: 0,
        bad_node: 0,
        harsh_terms: 0,
        wrong_clocks: 0,
        preempts: false,
    };

    /// Only the scheduler fails, and ranks are paused: no attempt may be lost.
    pub const OUTAGES: Self = Self { scheduler_killed: 80, isolated: 20, aimed: 20, ..Self::NONE };

    /// Only daemons are replaced, mostly just as something is launched or ends.
    pub const RESTARTS: Self =
        Self { scheduler_killed: 30, handed_over: 60, dcd_killed: 30, aimed: 60, ..Self::NONE };

    /// The only fault is that jobs fail to start on one node.
    pub const BAD_NODE: Self = Self { bad_node: 1000, ..Self::NONE };

    /// Everything fails now and then.
    pub const ALL: Self = Self {
        scheduler_killed: 30,
        handed_over: 15,
        dcd_killed: 30,
        starter_killed: 20,
        node_killed: 10,
        node_paused: 10,
        link_cut: 30,
        disk_full: 5,
        drained: 10,
        twin: 300,
        rank_killed: 30,
        isolated: 3,
        socket_broken: 15,
        changed: 80,
        aimed: 20,
        bad_node: 200,
        harsh_terms: 300,
        wrong_clocks: 0,
        preempts: false,
    };

    /// Whether the scheduler can have a reason to declare a node lost.
    pub(crate) fn loses_nodes(self) -> bool {
        self.dcd_killed + self.node_killed + self.node_paused + self.link_cut > 0
    }
}

/// A bug planted in the models around the core, which the checkers must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Plant {
    Nothing,
    /// The journal reports records as durable too early.
    EarlyAcknowledgement,
    /// A crash loses a record that was synced.
    LostRecord,
    /// Starters neither pause nor kill their ranks when the lease ends.
    NoLeaseKill,
    /// Starters count the lease from the answer's arrival.
    LeaseFromReceipt,
    /// The scheduler gives a lost node's work to others before the lease has surely ended.
    NoMargin,
    /// Starters report a rank that they have killed as successful.
    KilledEndedWell,
    /// A registering node does not report what it runs.
    SilentNode,
    /// The end of an older attempt is reported as that of the newest.
    LateEndAccepted,
    /// A node that was cut off carries out old launches when it is back.
    LateLaunch,
    /// A restarted scheduler does not know what allocations hold.
    LostHold,
    /// After a reboot the scheduler believes its host's time of day.
    ClockTrusted,
    /// All nodes have one state directory, so a duplicate takes the place of the node whose name it has.
    TwinTaken,
    /// A new lease alone resumes paused ranks.
    ResumeByLease,
    /// Starters kill their ranks where the terms say pause.
    TermsIgnored,
    /// Starters stay after their job is closed.
    ByeIgnored,
    /// Submissions lose `--no-requeue`.
    NoRequeueDropped,
}

/// A function that injects a fault at the node with this index.
type Fault = fn(&mut World, usize);

impl World {
    pub fn chance(&mut self) {
        if self.queue.now > self.faults_end {
            return;
        }
        self.within(4 * SECOND, What::Chance);
        let (at, rates) = (self.random.below(self.nodes.len() as u64) as usize, self.faults);
        let faults: [(u32, Fault); 12] = [
            (rates.scheduler_killed, |world, _| world.kill_scheduler()),
            (rates.handed_over, |world, _| world.hand_over()),
            (rates.isolated, |world, _| world.isolate()),
            (rates.disk_full, |world, _| world.fill_disk()),
            (rates.changed, |world, _| world.change_any()),
            (rates.dcd_killed, Self::kill_dcd),
            (rates.starter_killed, Self::kill_starter),
            (rates.socket_broken, Self::break_socket),
            (rates.node_killed, Self::power_off),
            (rates.node_paused, Self::suspend),
            (rates.link_cut, Self::cut),
            (rates.drained, Self::drain),
        ];
        let mut drawn = self.random.below(1000) as u32;
        for (rate, fault) in faults {
            if drawn < rate {
                return self.inject(fault, at);
            }
            drawn -= rate;
        }
    }

    fn inject(&mut self, fault: Fault, at: usize) {
        if self.nodes[at].has_power && self.nodes[at].missed.is_none() {
            fault(self, at);
            self.plan_wakes(at);
        }
    }

    fn note(&mut self, what: &'static str, detail: impl std::fmt::Debug) {
        self.checker.count(what);
        self.trace(&(what, detail));
    }

    /// Sometimes schedules a crash within milliseconds. Faults at random times would hardly hit a launch, an end or a
    /// close.
    pub fn maybe_crash_soon(&mut self, at: usize) {
        if self.queue.now < self.faults_end && self.random.chance(self.faults.aimed) {
            self.within(10 * MS, What::Crash(at));
        }
    }

    pub fn crash(&mut self, at: usize) {
        match self.random.below(6) {
            0 | 1 if self.faults.dcd_killed > 0 => self.inject(Self::kill_dcd, at),
            2 if self.faults.starter_killed > 0 => self.inject(Self::kill_starter, at),
            3 if self.faults.link_cut > 0 => self.inject(Self::cut, at),
            4 if self.faults.handed_over > 0 => self.hand_over(),
            _ => self.kill_scheduler(),
        }
    }

    /// Repairs and resumes all nodes after the last fault, as an operator would.
    pub fn repair(&mut self) {
        if self.queue.now < self.faults_end {
            return;
        }
        for at in 0..self.nodes.len() {
            if self.nodes[at].missed.is_none() && self.nodes[at].defect.take().is_some() {
                self.inject(Self::kill_dcd, at);
            }
        }
        let nodes = self.scheduler.iter().flat_map(|scheduler| scheduler.cluster.nodes());
        for node in nodes.filter(|node| node.drained().is_some()).map(|node| node.id).collect::<Vec<_>>() {
            self.step(Event::Drain { node, drain: false, reason: String::new() });
        }
    }

    fn outage_length(&mut self) -> Tick {
        if !self.random.chance(250) {
            return self.random.below(8 * SECOND);
        }
        self.checker.count("outages of up to 12 leases");
        self.random.between(LEASE, 12 * LEASE)
    }

    fn kill_scheduler(&mut self) {
        let Some(scheduler) = self.scheduler.take() else { return };
        if self.plant == Plant::Nothing
            && let Err(violation) = self.disk.check_replay(&scheduler.cluster, self.config)
        {
            self.checker.fail(violation);
        }
        self.disk.crash(&mut self.random, self.plant, &mut self.checker);
        self.note("schedulers killed", self.disk.durable);
        // If the scheduler's host dies too, no connection is closed.
        let is_silent = self.random.chance(300);
        self.close_links(is_silent);
        // A reboot or a fail-over takes seconds.
        let length = self.outage_length().max(if is_silent { 2 * SECOND } else { 0 });
        self.queue.after(length, What::StartScheduler);
    }

    /// Stops the scheduler cleanly: all records reach the disk, and messages in transit are lost.
    fn hand_over(&mut self) {
        if self.scheduler.take().is_none() {
            return;
        }
        self.note("handovers", self.disk.records.len());
        self.disk.make_durable(self.disk.records.len(), &mut self.checker);
        self.close_links(false);
        self.within(500 * MS, What::StartScheduler);
    }

    /// Closes all connections to nodes. With `is_silent` the nodes do not notice.
    fn close_links(&mut self, is_silent: bool) {
        for at in 0..self.nodes.len() {
            self.links[at] = None;
            self.stall(at, true, is_silent);
            if let Some(link) = &self.nodes[at].link {
                self.deliver(at, link.number, None);
            }
        }
    }

    /// The scheduler can tell its own isolation from a dead node only if it was in contact with several nodes.
    fn isolate(&mut self) {
        let now = self.queue.now;
        let links = self.nodes.iter().filter_map(|node| node.link.as_ref());
        if links.filter(|link| !link.is_troubled && link.since + 3 * SECOND < now).count()
            < self.nodes.len().max(2)
        {
            return;
        }
        let until = now + self.outage_length();
        self.note("schedulers isolated", until);
        for at in 0..self.nodes.len() {
            self.nodes[at].cut_until = until;
            self.stall(at, true, true);
        }
    }

    fn fill_disk(&mut self) {
        self.step(Event::Space { there_is: false });
        self.within(20 * SECOND, What::Scheduler(self.epochs, OnScheduler::Space));
    }

    fn drain(&mut self, at: usize) {
        let Some(node) = self.number_of(at) else { return };
        let drain = self.random.chance(500);
        self.step(Event::Drain { node, drain, reason: BY_OPERATOR.to_owned() });
        self.step(Event::Forget { node });
    }

    /// Sometimes kills dcd between creating a job's directory and starting its starter. Returns whether it did.
    pub fn maybe_kill_opening_dcd(&mut self, at: usize, job: JobUuid) -> bool {
        let is_due = self.faults.dcd_killed > 0
            && self.queue.now < self.faults_end
            && self.random.chance(self.faults.aimed / 2);
        if is_due {
            self.nodes[at].machine.directories.entry(job).or_default();
            self.kill_dcd(at);
        }
        is_due
    }

    fn kill_dcd(&mut self, at: usize) {
        if self.nodes[at].agent.take().is_some() {
            self.note("dcds killed", at);
            self.hang_up(at);
            self.within(10 * SECOND, What::Node(at, OnNode::StartDcd));
        }
    }

    fn starters(&self, at: usize) -> Vec<JobUuid> {
        self.nodes[at].machine.starters.keys().copied().collect()
    }

    fn any_starter(&mut self, at: usize) -> Option<JobUuid> {
        let jobs = self.starters(at);
        jobs.get(self.random.below(jobs.len() as u64) as usize).copied()
    }

    /// Kills a starter. Its connection closes first, its listener and its lock a moment later.
    fn kill_starter(&mut self, at: usize) {
        let Some(job) = self.any_starter(at) else { return };
        self.note("starters killed", (at, job));
        self.excuse_unsaved(at, job);
        self.with_starter(at, job, |starter, cx| {
            starter.begun().into_iter().for_each(|key| cx.checker.on_halted(key));
            starter.processes.clear();
            (starter.socket, starter.dies) = (None, Some(cx.clock + cx.random.below(40 * MS)));
            cx.directory.has_remains = true;
        });
    }

    fn break_socket(&mut self, at: usize) {
        let Some(job) = self.any_starter(at) else { return };
        if self.with_starter(at, job, |starter, _| starter.socket.take()).flatten().is_some() {
            self.note("starters' sockets broken", (at, job));
            self.nodes[at].sockets_broken += 1;
        }
    }

    fn power_off(&mut self, at: usize) {
        let is_diskless = self.random.chance(400);
        self.note("nodes killed", (at, is_diskless));
        for job in self.starters(at) {
            self.excuse_unsaved(at, job);
            self.with_starter(at, job, |_, cx| cx.directory.has_remains = true);
            self.remove_starter(at, job);
        }
        self.stall(at, true, true);
        let node = &mut self.nodes[at];
        (node.has_power, node.agent, node.link) = (false, None, None);
        if is_diskless {
            node.home = self.random.bits();
            node.machine.directories.clear();
        }
        self.checker.excuse(|_, run| run.node == at && (is_diskless || !run.has_begun));
        self.within(4 * LEASE, What::PowerOn(at));
    }

    pub fn power_on(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        (node.has_power, node.boot, node.booted) = (true, node.boot + 1, self.queue.now);
        self.queue.after(SECOND, What::Node(at, OnNode::StartDcd));
    }

    fn suspend(&mut self, at: usize) {
        self.note("nodes suspended", at);
        let node = &mut self.nodes[at];
        node.missed = Some(Vec::new());
        node.link.iter_mut().for_each(|link| link.is_troubled = true);
        node.machine.starters.values().flat_map(Starter::begun).for_each(|key| self.checker.on_halted(key));
        self.within(3 * LEASE, What::WakeUp(at));
    }

    /// Resumes a suspended node. Expired leases take effect before anything else runs.
    pub fn wake_up(&mut self, at: usize) {
        for job in self.starters(at) {
            self.with_starter(at, job, |starter, cx| {
                starter.check_lease(cx);
                if starter.paused_since().is_none() {
                    starter.begun().into_iter().for_each(|key| cx.checker.on_running(key, cx.jobs));
                }
            });
        }
        self.nodes[at].missed.take().into_iter().flatten().for_each(|event| self.on_node(at, event));
    }

    fn cut(&mut self, at: usize) {
        let (until, ways) = (self.queue.now + self.random.below(3 * LEASE), self.random.between(1, 3));
        self.note("links cut", (at, ways));
        self.nodes[at].cut_until = self.nodes[at].cut_until.max(until);
        self.stall(at, ways & 1 != 0, ways & 2 != 0);
    }
}
