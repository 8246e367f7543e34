//! Delivers each of the users' signals once. A signal is journalled with a number, and repeated at each registration of
//! its node until the starter has confirmed it. A starter ignores a number that it has seen.

use super::NodeLinks;
use super::starters::node_of_subtask;
use super::stop_signals::StopSignal;
use crate::daemon::error::DaemonError;
use crate::daemon::journal::SchedulerJournal;
use crate::daemon::journal::aux_state::pending_signals::{
    DeliveredSignals, NumberedSignal, PendingSignal, UserSignal,
};
use crate::daemon::net::connections::Connections;
use dc_model::SubtaskId;
use dc_model::cluster::ClusterRecord;
use dc_model::cluster::control::{ControlRecord, TaskChange};
use dcsched_core::cluster::{Cluster, JobId, JobView, NodeId};
use std::collections::BTreeSet;

pub struct SignalDelivery<'a> {
    links: &'a mut NodeLinks,
    connections: &'a mut Connections,
    core: &'a Cluster,
    journal: &'a mut SchedulerJournal,
}

impl<'a> SignalDelivery<'a> {
    pub fn new(
        links: &'a mut NodeLinks,
        connections: &'a mut Connections,
        core: &'a Cluster,
        journal: &'a mut SchedulerJournal,
    ) -> Self {
        Self { links, connections, core, journal }
    }

    /// Sends a signal to a job, or to one of its subtasks. Returns the number of nodes.
    pub fn send(&mut self, job: JobId, signal: UserSignal) -> Result<usize, DaemonError> {
        let Some(view) = self.core.tables().job(job).filter(|view| view.status().is_none()) else {
            return Ok(0);
        };
        self.note_stop_or_continue(&view, signal);
        let nodes = self.receivers(&view, signal);
        if nodes.is_empty() {
            return Ok(0);
        }
        // With the epoch in front, the numbers rise even if a crash erases the end of the journal.
        self.links.signal_count += 1;
        let number = (u64::from(self.journal.epoch()) << u32::BITS) + self.links.signal_count;
        let signal = NumberedSignal { number, signal };
        let pending = PendingSignal { job, nodes: nodes.iter().map(|node| node.0).collect(), signal };
        self.journal.append_aux_record(pending.to_record())?;
        for &node in &nodes {
            // Until a node has listed its jobs, earlier signals may wait for it, and those must come first.
            if matches!(self.links.facts(node), Some(facts) if facts.has_listed_jobs) {
                self.send_to_starter(&view, node, signal);
            }
        }
        Ok(nodes.len())
    }

    /// Call when a starter has confirmed the signals up to a number.
    pub fn on_delivered(&mut self, job: JobId, node: NodeId, number: u64) -> Result<(), DaemonError> {
        let oldest = self.journal.aux_state().pending_signals.of_starter(job, node).first();
        if matches!(oldest, Some(oldest) if oldest.number <= number) {
            self.journal.append_aux_record(DeliveredSignals { job, node: node.0, number }.to_record())?;
        }
        Ok(())
    }

    /// Call before a job gets a new starter on a node. The signals for the last one are not meant for its processes.
    pub fn on_new_starter(&mut self, job: JobId, node: NodeId) -> Result<(), DaemonError> {
        self.on_delivered(job, node, u64::MAX)
    }

    /// Sends a node that has listed its jobs the signals that it has not confirmed. Call this before new launches.
    pub fn on_jobs_listed(&mut self, node: NodeId) {
        self.links.node_facts.entry(node).or_default().has_listed_jobs = true;
        let mut repeated = Vec::new();
        for (job, receiver, signals) in self.journal.aux_state().pending_signals.iter() {
            if receiver == node {
                repeated.extend(signals.iter().map(|&signal| (job, signal)));
            }
        }
        for (job, signal) in repeated {
            if let Some(view) = self.core.tables().job(job) {
                self.send_to_starter(&view, node, signal);
            }
        }
    }

    /// Ends a user's SIGSTOP if this decision ends the suspension of a job or of tasks, since that continues all processes.
    pub fn on_decision(&mut self, decision: &ClusterRecord) -> Result<(), DaemonError> {
        let ClusterRecord::Control { record } = decision else { return Ok(()) };
        match record {
            ControlRecord::Suspended { job, since: None } => self.continue_if_stopped(*job, None),
            ControlRecord::TasksChanged { job, subtasks, change: TaskChange::Continued { .. } } => {
                subtasks.iter().try_for_each(|subtask| self.continue_if_stopped(*job, Some(*subtask)))
            }
            _ => Ok(()),
        }
    }

    /// Sends SIGCONT to a job or task, and to its steps, where a user's SIGSTOP holds.
    fn continue_if_stopped(&mut self, job: JobId, only: Option<SubtaskId>) -> Result<(), DaemonError> {
        let array = self.core.tables().job(job).and_then(|view| view.job()?.spec().options.array.as_ref());
        let task = only.and_then(|subtask| array?.index(subtask));
        let mut receivers = vec![(job, only)];
        receivers.extend(self.core.tables().steps_of(job, task).into_iter().map(|step| (step, None)));
        for (receiver, only) in receivers {
            if self.links.stop_signals.has_stopped_part(receiver) {
                let signal = nix::libc::SIGCONT as u8;
                self.send(
                    receiver,
                    UserSignal { signal, only, leaders_only: false, wants_checkpoint: false },
                )?;
            }
        }
        Ok(())
    }

    /// Notes the SIGSTOPs and SIGCONTs that the last scheduler could not deliver. They are newer than what the starters
    /// will report.
    pub fn on_scheduler_start(&mut self) {
        let mut all = Vec::new();
        for (job, _, signals) in self.journal.aux_state().pending_signals.iter() {
            all.extend(signals.iter().map(|&signal| (job, signal)));
        }
        all.sort_by_key(|(_, signal)| signal.number);
        for (job, NumberedSignal { signal, .. }) in all {
            if let Some(view) = self.core.tables().job(job) {
                self.note_stop_or_continue(&view, signal);
            }
        }
    }

    fn note_stop_or_continue(&mut self, view: &JobView<'_>, signal: UserSignal) {
        let Some(stop_signal) = StopSignal::from_number(signal.signal) else { return };
        let mut only = None;
        if let Some(subtask) = signal.only {
            let Some(job) = view.job() else { return };
            let Some(entry) = job.durable().subtasks.get(subtask.index()) else { return };
            only = Some((subtask, entry.attempt));
        }
        self.links.stop_signals.on_sent(view.id, only, stop_signal);
    }

    fn receivers(&self, view: &JobView<'_>, signal: UserSignal) -> BTreeSet<NodeId> {
        if let Some(subtask) = signal.only {
            return BTreeSet::from_iter(node_of_subtask(view, subtask));
        }
        let mut nodes = self.links.starter_nodes.get(&view.id).cloned().unwrap_or_default();
        // A restarted scheduler knows only from its journal where the job may still run.
        if let Some(job) = view.job() {
            let unreported = self.core.tables().unreported_nodes();
            for &node in &job.durable().nodes {
                if unreported.contains(&NodeId(node)) {
                    nodes.insert(NodeId(node));
                }
            }
        }
        nodes
    }

    fn send_to_starter(&mut self, view: &JobView<'_>, node: NodeId, signal: NumberedSignal) {
        if self.links.has_starter(view.id, node) {
            self.links.queue_for_starter(self.connections, node, view.uuid(), &signal.to_message());
        }
    }
}
