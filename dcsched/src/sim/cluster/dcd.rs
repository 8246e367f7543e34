//! The nodes' daemons: they connect, register, send heartbeats, and pass messages on to their starters.

use super::faults::Plant;
use super::link::{Down, Link, Up};
use super::node::{Process, Starter};
use super::run::{HEARTBEAT, LEASE, MS, SECOND, What, World};
use dc_model::{Attempt, SubtaskId, Tick};

impl World {
    pub(super) fn send_up(&mut self, at: usize, up: Up) {
        let epoch = self.epochs;
        let Some(link) = self.nodes[at].link.as_mut() else { return };
        let number = link.number;
        if let Some(delay) = link.delay(&mut self.random, self.queue.now, true) {
            self.queue.after(delay, What::ToScheduler(at, number, epoch, up));
        }
    }

    pub(super) fn dial(&mut self, at: usize) {
        let now = self.queue.now;
        let node = &mut self.nodes[at];
        if !node.has_dcd || node.link.is_some() {
            return;
        }
        let is_cut = node.cut_until.0 > now || node.cut_until.1 > now;
        if is_cut || self.scheduler.is_none() {
            let delay = self.random.between(100 * MS, 5 * SECOND);
            return self.queue.after(delay, What::Dial(at));
        }
        node.links += 1;
        node.link = Some(Link::new(node.links));
        (node.is_welcome, node.heard) = (false, now);
        node.registered = node.clock(now);
        let (starters, link) = (node.starters.clone(), node.links);
        self.send_up(at, Up::Register);
        // Starters answer independently: the reports of one may overtake the state of the next.
        let mut late = Vec::new();
        for (job, starter) in &starters {
            let held = if self.plant == Plant::SilentNode { Vec::new() } else { starter.held() };
            self.send_up(at, Up::Held(*job, starter.number, held));
            let is_early = self.random.chance(500);
            for (seq, report) in &starter.reports {
                let report = Up::Report(*job, starter.number, *seq, Box::new(report.clone()));
                if is_early { self.send_up(at, report) } else { late.push(report) }
            }
        }
        self.send_up(at, Up::Settled);
        late.into_iter().for_each(|report| self.send_up(at, report));
        self.queue.after(HEARTBEAT, What::Beat(at, link));
    }

    /// The node's side of a connection is closed.
    pub(super) fn hang_up(&mut self, at: usize) {
        let Some(link) = self.nodes[at].link.take() else { return };
        if self.scheduler.is_some() && !link.stalled.0 {
            let delay = self.random.between(MS, 50 * MS);
            let epoch = self.epochs;
            self.queue.after(delay, What::SchedulerLoses(at, link.number, epoch));
        }
        let delay = self.random.between(100 * MS, 5 * SECOND);
        self.queue.after(delay, What::Dial(at));
    }

    pub(super) fn beat(&mut self, at: usize, link: u64) {
        let now = self.queue.now;
        let node = &mut self.nodes[at];
        if !node.has_dcd || node.link.as_ref().is_none_or(|mine| mine.number != link) {
            return;
        }
        if now - node.heard > 4 * HEARTBEAT {
            return self.hang_up(at);
        }
        if node.is_welcome {
            node.heartbeats += 1;
            let (number, clock) = (node.heartbeats, node.clock(now));
            node.sent.insert(number, clock);
            self.send_up(at, Up::Heartbeat(number));
        }
        self.queue.after(HEARTBEAT, What::Beat(at, link));
    }

    pub(super) fn on_down(&mut self, at: usize, down: Down) {
        let now = self.queue.now;
        let node = &mut self.nodes[at];
        node.heard = now;
        // Orders from before its lease ended are void.
        let is_over = node.is_welcome && node.clock(now) >= node.lease_until;
        if is_over && self.plant != Plant::LateLaunch {
            return self.hang_up(at);
        }
        match down {
            Down::Welcome => {
                node.is_welcome = true;
                let until = node.registered + LEASE;
                self.lease(at, until);
            }
            Down::Lease(number) => {
                let node = &mut self.nodes[at];
                let Some(mut sent) = node.sent.remove(&number) else { return };
                node.sent.retain(|other, _| *other > number);
                if self.plant == Plant::LeaseFromReceipt {
                    sent = node.clock(now) + LEASE / 2;
                }
                self.lease(at, sent + LEASE);
            }
            Down::Open(job) => {
                let node = &mut self.nodes[at];
                if node.starters.contains_key(&job) {
                    return;
                }
                node.starters_ever += 1;
                let number = node.starters_ever;
                let lease_until = node.lease_until;
                let wait = node.until(now, lease_until);
                node.starters.insert(job, Starter { number, lease_until, ..Starter::default() });
                self.queue.after(wait, What::LeaseEnds(at, job, number));
            }
            Down::Launch { job, subtask, attempt, rank, cpus, cells, after } => {
                // A dead starter was reported, and messages that were on their way to it are dropped.
                let Some(starter) = self.nodes[at].starters.get_mut(&job) else { return };
                if starter.newest.get(&subtask).is_some_and(|newest| *newest >= attempt) {
                    return;
                }
                starter.newest.insert(subtask, attempt);
                self.processes += 1;
                let is_there = |(ahead, of): &(SubtaskId, Attempt)| {
                    starter.processes.get(ahead).is_some_and(|process| process.attempt == *of)
                };
                let behind = after.filter(is_there);
                let number = self.processes;
                let process = Process { attempt, rank, cpus, cells, behind, is_stopped: false, number };
                starter.processes.insert(subtask, process);
                if behind.is_none() {
                    self.begin(at, job, subtask);
                }
            }
            Down::Stop(job, subtask, attempt) => {
                let Some(starter) = self.nodes[at].starters.get_mut(&job) else { return };
                let Some(process) = starter.processes.get_mut(&subtask) else { return };
                if process.attempt == attempt {
                    process.is_stopped = true;
                    let number = process.number;
                    self.queue.after(MS, What::Ends(at, job, subtask, number));
                }
            }
            Down::Acknowledge(job, number, seq) => {
                let starter = self.nodes[at].starters.get_mut(&job);
                if let Some(starter) = starter.filter(|starter| starter.number == number) {
                    starter.reports.retain(|(told, _)| *told > seq);
                }
            }
            Down::Close(job) => {
                self.kill_starter(at, job);
                self.send_up(at, Up::Closed(job, true));
            }
        }
    }

    /// Extends the lease of the node and all its starters to `until`, by its clock.
    pub(super) fn lease(&mut self, at: usize, until: Tick) {
        let node = &mut self.nodes[at];
        node.lease_until = node.lease_until.max(until);
        let wait = node.until(self.queue.now, until);
        let mut planned = Vec::new();
        for (job, starter) in &mut node.starters {
            starter.lease_until = starter.lease_until.max(until);
            planned.push((*job, starter.number));
        }
        for (job, starter) in planned {
            self.queue.after(wait, What::LeaseEnds(at, job, starter));
        }
    }

    pub(super) fn resume(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if !node.is_paused {
            return;
        }
        node.is_paused = false;
        if !node.has_power {
            node.missed.clear();
            return;
        }
        // Expired timers fire before anything else is done.
        let over: Vec<_> = node.starters.iter().map(|(job, starter)| (*job, starter.number)).collect();
        over.into_iter().for_each(|(job, starter)| self.lease_ends(at, job, starter));
        let node = &mut self.nodes[at];
        let mut processes = Vec::new();
        for (job, starter) in &node.starters {
            for (subtask, process) in starter.processes.iter().filter(|(_, process)| process.behind.is_none())
            {
                processes.push(((*job, *subtask), process.attempt, process.cpus.clone()));
            }
        }
        let (name, missed) = (node.name.clone(), std::mem::take(&mut node.missed));
        self.checker.on_pause(&name, &processes, false);
        missed.into_iter().for_each(|what| self.happen(what));
    }
}
