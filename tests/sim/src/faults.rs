//! Faults of a cluster, their frequency, and planted bugs that the checkers must find.

use crate::features::SimFeatures;
use crate::features::hooks::NodeHooks;
use crate::node::SimNodeEvent;
use crate::run::{ClusterSimulation, LEASE, MS, SECOND, SimEvent, SimSchedulerEvent};
use crate::starter::SimStarter;
use dc_model::{JobUuid, Tick};
use dcsched_core::cluster::ClusterEvent;

/// The reason of an operator's drain.
pub const OPERATOR_DRAIN_REASON: &str = "maintenance";

/// How often faults happen, in 2,000 seconds.
#[derive(Clone, Copy, Debug)]
pub struct FaultRates {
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
    /// An operator reboots the nodes, stops the queue, or changes an array.
    pub operated: u32,
    /// Another node has the name of the first one; per thousand runs.
    pub duplicate_node: u32,
    /// A rank dies; per thousand launches.
    pub rank_killed: u32,
    /// The scheduler is cut off from all nodes.
    pub isolated: u32,
    /// The connection between dcd and a living starter breaks.
    pub socket_broken: u32,
    /// A user holds or requeues a job.
    pub job_changed: u32,
    /// Something crashes a moment after a launch, an end or a close; per thousand of these.
    pub targeted_crash: u32,
    /// Jobs fail to start on one node; per thousand runs.
    pub bad_node: u32,
    /// Ranks are killed at the end of the lease; per thousand runs. As often, they are killed after a short pause.
    pub harsh_lease_terms: u32,
    /// The scheduler's host has rebooted with a wrong clock; per thousand starts.
    pub wrong_clocks: u32,
    /// Some jobs are in a queue that preempts the others.
    pub preempts: bool,
    pub features: SimFeatures,
}

impl FaultRates {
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
        operated: 0,
        duplicate_node: 0,
        rank_killed: 0,
        isolated: 0,
        socket_broken: 0,
        job_changed: 0,
        targeted_crash: 0,
        bad_node: 0,
        harsh_lease_terms: 0,
        wrong_clocks: 0,
        preempts: false,
        features: SimFeatures::NONE,
    };

    /// Only the scheduler fails, and ranks are paused: no attempt may be lost.
    pub const OUTAGES: Self = Self { scheduler_killed: 80, isolated: 20, targeted_crash: 20, ..Self::NONE };

    /// Only daemons are replaced, mostly just as something is launched or ends.
    pub const RESTARTS: Self =
        Self { scheduler_killed: 30, handed_over: 60, dcd_killed: 30, targeted_crash: 60, ..Self::NONE };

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
        operated: 0,
        duplicate_node: 300,
        rank_killed: 30,
        isolated: 3,
        socket_broken: 15,
        job_changed: 80,
        targeted_crash: 20,
        bad_node: 200,
        harsh_lease_terms: 300,
        wrong_clocks: 0,
        preempts: false,
        features: SimFeatures::NONE,
    };

    /// These faults in a cluster with other features.
    #[must_use]
    pub const fn with(self, features: SimFeatures) -> Self {
        Self { features, ..self }
    }

    /// Whether the scheduler and all nodes work all the time, so that checks can set deadlines.
    pub(crate) fn is_undisturbed(self) -> bool {
        !self.loses_nodes() && self.scheduler_killed + self.bad_node + self.operated == 0 && !self.preempts
    }

    /// Whether the scheduler can have a reason to declare a node lost.
    pub(crate) fn loses_nodes(self) -> bool {
        self.dcd_killed + self.node_killed + self.node_paused + self.link_cut > 0
    }
}

/// A bug planted in the models around the core, which the checkers must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PlantedClusterBug {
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
    KilledReportedAsSuccess,
    /// A registering node does not report what it runs.
    SilentNode,
    /// The end of an older attempt is reported as that of the newest.
    LateEndAccepted,
    /// A node that was cut off carries out old launches when it is back.
    LateLaunch,
    /// A restarted scheduler does not know what allocations hold.
    AllocationCpusLost,
    /// After a reboot the scheduler believes its host's time of day.
    ClockTrusted,
    /// All nodes have one state directory, so a duplicate takes the place of the node whose name it has.
    DuplicateNodeAccepted,
    /// A new lease alone resumes paused ranks.
    ResumeByLease,
    /// Starters kill their ranks where the terms say pause.
    TermsIgnored,
    /// Starters stay after their job is closed.
    ByeIgnored,
    /// Submissions lose `--no-requeue`.
    NoRequeueDropped,
    /// Nodes report the end of a prolog when it starts.
    PrologNotAwaited,
    /// Nodes report the end of an epilog when it starts.
    EpilogNotAwaited,
    /// Submissions of scripts allow moves, whatever their owners have typed.
    MovesAlwaysAllowed,
    /// Submissions have a shorter `--time-min` than their owners have typed.
    TimeMinShortened,
    /// Submissions lose `--retry-mem`.
    RetryMemDropped,
    /// The scheduler takes a merge for done as soon as it has asked for it.
    MergeNotAwaited,
}

/// A function that injects a fault at the node with this index.
type FaultInjector = fn(&mut ClusterSimulation, usize);

impl ClusterSimulation {
    pub fn maybe_inject_fault(&mut self) {
        if self.queue.now > self.faults_end {
            return;
        }
        self.schedule_within(4 * SECOND, SimEvent::FaultChance);
        let (at, rates) = (self.random.below(self.nodes.len() as u64) as usize, self.faults);
        let faults: [(u32, FaultInjector); 13] = [
            (rates.scheduler_killed, |world, _| world.kill_scheduler()),
            (rates.handed_over, |world, _| world.hand_over()),
            (rates.isolated, |world, _| world.isolate_scheduler()),
            (rates.disk_full, |world, _| world.fill_disk()),
            (rates.job_changed, |world, _| world.change_random_job()),
            (rates.dcd_killed, Self::kill_dcd),
            (rates.starter_killed, Self::kill_starter),
            (rates.socket_broken, Self::break_socket),
            (rates.node_killed, Self::power_off),
            (rates.node_paused, Self::suspend_node),
            (rates.link_cut, Self::cut_link),
            (rates.drained, Self::drain),
            (rates.operated, |world, _| world.give_random_order()),
        ];
        let mut drawn = self.random.below(1000) as u32;
        for (rate, fault) in faults {
            if drawn < rate {
                return self.inject(fault, at);
            }
            drawn -= rate;
        }
    }

    fn inject(&mut self, fault: FaultInjector, at: usize) {
        if self.nodes[at].has_power && self.nodes[at].missed_events.is_none() {
            fault(self, at);
            self.plan_wakeups(at);
        }
    }

    fn log_fault(&mut self, what: &'static str, detail: impl std::fmt::Debug) {
        self.checker.count(what);
        self.trace(&(what, detail));
    }

    /// Sometimes schedules a crash within milliseconds. Faults at random times would hardly hit a launch, an end or a
    /// close.
    pub fn maybe_crash_soon(&mut self, at: usize) {
        if self.queue.now < self.faults_end && self.random.chance(self.faults.targeted_crash) {
            self.schedule_within(10 * MS, SimEvent::Crash(at));
        }
    }

    pub fn crash(&mut self, at: usize) {
        match self.random.below(6) {
            0 | 1 if self.faults.dcd_killed > 0 => self.inject(Self::kill_dcd, at),
            2 if self.faults.starter_killed > 0 => self.inject(Self::kill_starter, at),
            3 if self.faults.link_cut > 0 => self.inject(Self::cut_link, at),
            4 if self.faults.handed_over > 0 => self.hand_over(),
            _ => self.kill_scheduler(),
        }
    }

    /// Repairs and resumes all nodes after the last fault, as an operator would.
    pub fn repair_nodes(&mut self) {
        if self.queue.now < self.faults_end {
            return;
        }
        for at in 0..self.nodes.len() {
            if self.nodes[at].missed_events.is_none() && self.nodes[at].defect.take().is_some() {
                self.inject(Self::kill_dcd, at);
            }
        }
        let nodes = self.scheduler.iter().flat_map(|scheduler| scheduler.cluster.tables().all_nodes());
        for node in nodes.filter(|node| node.drain_reason().is_some()).map(|node| node.id).collect::<Vec<_>>()
        {
            self.step(ClusterEvent::Drain { node, drain: false, reason: String::new() });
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
        self.last_scheduler_stop = self.queue.now;
        if self.planted_bug == PlantedClusterBug::Nothing
            && let Err(violation) = self.disk.check_replay(&scheduler.cluster, self.config)
        {
            self.checker.fail(violation);
        }
        self.disk.crash(&mut self.random, self.planted_bug, &mut self.checker);
        self.log_fault("schedulers killed", self.disk.durable_count);
        // If the scheduler's host dies too, no connection is closed.
        let is_silent = self.random.chance(300);
        self.close_links(is_silent);
        // A reboot or a fail-over takes seconds.
        let length = self.outage_length().max(if is_silent { 2 * SECOND } else { 0 });
        self.queue.schedule_after(length, SimEvent::StartScheduler);
    }

    /// Stops the scheduler cleanly: all records reach the disk, and messages in transit are lost.
    fn hand_over(&mut self) {
        if self.scheduler.take().is_none() {
            return;
        }
        self.last_scheduler_stop = self.queue.now;
        self.log_fault("handovers", self.disk.records.len());
        self.disk.make_durable(self.disk.records.len(), &mut self.checker);
        self.close_links(false);
        self.schedule_within(500 * MS, SimEvent::StartScheduler);
    }

    /// Closes all connections to nodes. With `is_silent` the nodes do not notice.
    fn close_links(&mut self, is_silent: bool) {
        for at in 0..self.nodes.len() {
            self.links[at] = None;
            self.stall_link(at, true, is_silent);
            if let Some(link) = &self.nodes[at].link {
                self.deliver(at, link.number, None);
            }
        }
    }

    /// The scheduler can tell its own isolation from a dead node only if it was in contact with several nodes.
    fn isolate_scheduler(&mut self) {
        let now = self.queue.now;
        let links = self.nodes.iter().filter_map(|node| node.link.as_ref());
        if links.filter(|link| !link.has_fault && link.since + 3 * SECOND < now).count()
            < self.nodes.len().max(2)
        {
            return;
        }
        let until = now + self.outage_length();
        self.log_fault("schedulers isolated", until);
        for at in 0..self.nodes.len() {
            self.nodes[at].cut_until = until;
            self.stall_link(at, true, true);
        }
    }

    fn fill_disk(&mut self) {
        self.step(ClusterEvent::DiskSpace { has_space: false });
        self.schedule_within(20 * SECOND, SimEvent::Scheduler(self.epoch, SimSchedulerEvent::DiskSpace));
    }

    fn drain(&mut self, at: usize) {
        let Some(node) = self.node_id_of(at) else { return };
        let drain = self.random.chance(500);
        self.step(ClusterEvent::Drain { node, drain, reason: OPERATOR_DRAIN_REASON.to_owned() });
        self.step(ClusterEvent::ForgetNode { node });
    }

    /// Sometimes kills dcd between creating a job's directory and starting its starter. Returns whether it did.
    pub fn maybe_kill_opening_dcd(&mut self, at: usize, job: JobUuid) -> bool {
        let is_due = self.faults.dcd_killed > 0
            && self.queue.now < self.faults_end
            && self.random.chance(self.faults.targeted_crash / 2);
        if is_due {
            self.nodes[at].machine.directories.entry(job).or_default();
            self.kill_dcd(at);
        }
        is_due
    }

    fn kill_dcd(&mut self, at: usize) {
        if self.nodes[at].agent.take().is_some() {
            self.log_fault("dcds killed", at);
            self.hang_up(at);
            self.schedule_within(10 * SECOND, SimEvent::Node(at, SimNodeEvent::StartDcd));
        }
    }

    fn starters(&self, at: usize) -> Vec<JobUuid> {
        self.nodes[at].machine.starters.keys().copied().collect()
    }

    fn random_starter(&mut self, at: usize) -> Option<JobUuid> {
        let jobs = self.starters(at);
        jobs.get(self.random.below(jobs.len() as u64) as usize).copied()
    }

    /// Kills a starter. Its connection closes first, its listener and its lock a moment later.
    fn kill_starter(&mut self, at: usize) {
        let Some(job) = self.random_starter(at) else { return };
        self.log_fault("starters killed", (at, job));
        self.excuse_unsaved(at, job);
        self.with_starter(at, job, |starter, cx| {
            starter.started_attempts().into_iter().for_each(|key| cx.checker.on_halted(key));
            starter.processes.clear();
            (starter.socket, starter.dies_at) = (None, Some(cx.clock + cx.random.below(40 * MS)));
            cx.directory.has_leftovers = true;
        });
    }

    fn break_socket(&mut self, at: usize) {
        let Some(job) = self.random_starter(at) else { return };
        if self.with_starter(at, job, |starter, _| starter.socket.take()).flatten().is_some() {
            self.log_fault("starters' sockets broken", (at, job));
            self.nodes[at].sockets_broken += 1;
        }
    }

    fn power_off(&mut self, at: usize) {
        let is_diskless = self.random.chance(400);
        self.log_fault("nodes killed", (at, is_diskless));
        for job in self.starters(at) {
            self.excuse_unsaved(at, job);
            self.with_starter(at, job, |_, cx| cx.directory.has_leftovers = true);
            self.remove_starter(at, job);
        }
        self.stall_link(at, true, true);
        let node = &mut self.nodes[at];
        (node.has_power, node.agent, node.link) = (false, None, None);
        if let Some(hooks) = &mut node.machine.hooks {
            hooks.on_power_off(self.queue.now);
            if is_diskless {
                *hooks = NodeHooks::default();
            }
        }
        if is_diskless {
            node.state_dir_id = self.random.next_u64();
            node.machine.directories.clear();
        }
        self.checker.excuse_attempts(|_, run| run.node == at && (is_diskless || !run.has_started));
        self.schedule_within(4 * LEASE, SimEvent::PowerOn(at));
    }

    pub fn power_on(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        (node.has_power, node.boot, node.booted) = (true, node.boot + 1, self.queue.now);
        self.queue.schedule_after(SECOND, SimEvent::Node(at, SimNodeEvent::StartDcd));
    }

    fn suspend_node(&mut self, at: usize) {
        self.log_fault("nodes suspended", at);
        let node = &mut self.nodes[at];
        node.missed_events = Some(Vec::new());
        node.link.iter_mut().for_each(|link| link.has_fault = true);
        node.machine
            .starters
            .values()
            .flat_map(SimStarter::started_attempts)
            .for_each(|key| self.checker.on_halted(key));
        self.schedule_within(3 * LEASE, SimEvent::WakeUp(at));
    }

    /// Resumes a suspended node. Expired leases take effect before anything else runs.
    pub fn resume_node(&mut self, at: usize) {
        for job in self.starters(at) {
            self.with_starter(at, job, |starter, cx| {
                starter.check_lease(cx);
                if starter.paused_since().is_none() {
                    starter
                        .started_attempts()
                        .into_iter()
                        .for_each(|key| cx.checker.on_running(key, cx.jobs));
                }
            });
        }
        self.nodes[at].missed_events.take().into_iter().flatten().for_each(|event| self.on_node(at, event));
    }

    fn cut_link(&mut self, at: usize) {
        let (until, ways) = (self.queue.now + self.random.below(3 * LEASE), self.random.between(1, 3));
        self.log_fault("links cut", (at, ways));
        self.nodes[at].cut_until = self.nodes[at].cut_until.max(until);
        self.stall_link(at, ways & 1 != 0, ways & 2 != 0);
    }
}
