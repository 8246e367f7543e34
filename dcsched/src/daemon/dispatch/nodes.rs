//! Messages from nodes: registrations, heartbeats, and the reports of starters.

use super::Daemon;
use crate::daemon::clock;
use crate::daemon::error::DaemonError;
use crate::daemon::net::caller::HandlerError;
use crate::daemon::net::connections::{ConnectionId, NodeConnectionInfo};
use crate::daemon::node_names::node_name;
use crate::daemon::nodes::starters::decode_starter_report;
use crate::daemon::nodes::{registration, self_drain, silence};
use crate::daemon::text::sanitize_line;
use dc_model::cluster::node::{FromNode, NodeRegisterMessage};
use dc_model::cluster::node_jobs::NodeJobList;
use dc_model::cluster::{RankProgress, ToClient, ToNode};
use dc_model::wire::{EndReport, FromStarter, ToStarter};
use dc_model::{JobUuid, StopReason};
use dc_sys::files::escaped;
use dcsched_core::cluster::{ClusterEvent, ControlEvent, DuplicateNode, JobId, NodeId, Target};
use dcsched_core::cluster::{is_preemption_enabled, is_refused_by_nodes};
use tracing::warn;

const REBOOT_FAILURE_CHARS_MAX: usize = 200;

/// Whether subscribers are sent a starter's report.
fn is_for_subscribers(report: &FromStarter) -> bool {
    !matches!(
        report,
        FromStarter::Ready { .. }
            | FromStarter::CgroupCreated { .. }
            | FromStarter::Paused { .. }
            | FromStarter::Saved { .. }
            | FromStarter::Work { .. }
    )
}

impl Daemon {
    /// Handles a node's message. A refusal is the reason to close the connection.
    pub(in crate::daemon) fn on_node_message(
        &mut self,
        connection: ConnectionId,
        message: FromNode,
    ) -> Result<(), HandlerError> {
        if let FromNode::Register(register) = message {
            return self.on_node_registration(connection, *register);
        }
        let node =
            self.connections.node(connection).ok_or("a node must register before it sends other messages")?;
        self.links.unanswered_launches.forget_node(node);
        match message {
            FromNode::Register(_) => {}
            FromNode::Running { job, starter, attempts } => {
                let id = self.core.tables().job_by_uuid(job);
                if let Some(id) = id {
                    self.links.on_starter_listed(id, node);
                }
                self.step_core(ClusterEvent::AttemptsListed { node, job, starter, held: attempts })?;
                if let Some(id) = id {
                    self.replan_time_limit_warnings(id);
                    self.links.send_task_time_limit(&mut self.connections, &self.core, id, Some(node));
                }
                // Kills must precede the answer to the next heartbeat, which resumes the ranks.
                self.links.flush_starter_outbox(&mut self.connections, node, job);
            }
            FromNode::InventoryComplete => {
                self.signal_delivery().on_jobs_listed(node);
                self.step_core(ClusterEvent::ListingComplete { node })?;
                self.links.resend_stop_signals(&mut self.connections, &self.core, node);
            }
            FromNode::ListJobs { number } => {
                let is_complete = self.core.tables().is_node_ready(node)
                    && self.core.tables().unreported_nodes().is_empty();
                let mut jobs = self.core.tables().jobs_on_node(node);
                let mut bookings = Vec::new();
                if number == dc_model::cluster::node_jobs::BOOKINGS_QUESTION {
                    bookings = self.core.tables().memory_bookings(node);
                } else {
                    self.links.add_job_addresses(&self.core, node, &mut jobs);
                }
                self.send_to_node(node, &ToNode::Jobs(NodeJobList { number, is_complete, jobs, bookings }));
            }
            FromNode::Heartbeat {
                number,
                load_centi,
                ranks,
                memory_free_bytes,
                spool_percent,
                up_ns,
                unix_ms,
                ..
            } => {
                self.links.record_load(node, load_centi, ranks, spool_percent);
                self.links.record_free_memory(node, memory_free_bytes);
                // A node's first heartbeat precedes the end of its listing, and so all new work.
                if let Some(drain) = self.links.drain_for_hardware(&self.core, node) {
                    self.step_core(drain)?;
                }
                self.step_core(ClusterEvent::Heartbeat { node, number })?;
                if let Some(booted) = self.clocks.on_heartbeat(&self.core, node, up_ns, unix_ms) {
                    self.step_core(booted)?;
                }
                self.links.send_journal_position(&mut self.connections, &self.core, &self.journal, node);
            }
            FromNode::Report { job, starter, seq, frame } => {
                self.on_starter_report(node, job, starter, seq, frame)?
            }
            FromNode::Progress { job, ranks, polls_for_checkpoints } => {
                self.on_progress(node, job, ranks, polls_for_checkpoints)?
            }
            FromNode::Unhealthy { reason } => {
                if let Some(drain) = self_drain::drain_of_unhealthy_node(&self.core, node, &reason) {
                    self.step_core(drain)?;
                }
            }
            FromNode::ChecksPassed { health_resume } => {
                if let Some(resume) = self.links.resume_after_checks(&self.core, node, health_resume) {
                    self.step_core(resume)?;
                }
            }
            FromNode::Occupancy(report) => {
                // A failed prolog or epilog drains the node before the core learns that it has ended.
                if let Some(drain) = self_drain::drain_after_failed_hook(&self.core, node, &report) {
                    self.step_core(drain)?;
                }
                self.step_core(ClusterEvent::Occupancy { node, report })?;
            }
            FromNode::RebootFailed { reason } => {
                let reason = sanitize_line(&reason).chars().take(REBOOT_FAILURE_CHARS_MAX).collect();
                self.step_core(ClusterEvent::Control(ControlEvent::RebootFailed { node, reason }))?;
            }
            FromNode::Closed { job, asked, is_unused } => {
                if asked {
                    self.links.on_close_confirmed(node, job);
                } else {
                    self.links.forget_starter(&self.core, node, job);
                }
                self.accounting.on_starter_gone(&self.core, node, job);
                if is_unused {
                    self.step_core(ClusterEvent::UnusedDirectory { node, job })?;
                } else {
                    self.step_core(ClusterEvent::StarterClosed { node, job, asked })?;
                }
            }
            FromNode::CannotOpen { job, why, is_lasting } => {
                self.on_job_refused_by_node(node, job, why, is_lasting)?
            }
        }
        Ok(())
    }

    fn on_node_registration(
        &mut self,
        connection: ConnectionId,
        register: NodeRegisterMessage,
    ) -> Result<(), HandlerError> {
        let Some(peer) = self.connections.get(connection) else { return Ok(()) };
        registration::check_identity(peer, self.settings.own_uid, &register.name)?;
        self.links.check_journal_position(&mut self.connections, &self.core, &mut self.journal, &register)?;
        registration::check_epoch_seen_by_node(&register, self.journal.epoch())?;
        let NodeRegisterMessage { incarnation, keys_digest, up_ns, .. } = register;
        let info = NodeConnectionInfo { name: register.name.clone(), incarnation, keys_digest };
        self.connections.mark_registering(connection, info);
        let registration = registration::registration_for_core(&register);
        if let Some(duplicate) = self.core.tables().duplicate_node(&registration, clock::now()) {
            let why = self.links.refuse_duplicate_node(
                &self.connections,
                &self.core,
                connection,
                &registration,
                duplicate,
            );
            if duplicate == DuplicateNode::HasLease {
                // The old lease must end also if no other node is heard.
                self.step_core(ClusterEvent::Registered(registration))?;
            }
            return Err(why.into());
        }
        if let Some(old) = self.links.existing_node_connection(&self.core, &register.name) {
            self.close_connection(old, Some("the node has registered again"))?;
        }
        self.links.begin_registration(&self.connections, connection, &register);
        self.step_core(ClusterEvent::Registered(registration))?;
        let accepted = self.links.finish_registration(&mut self.connections, connection, register);
        let node = accepted.ok_or("the node was not accepted")?;
        self.clocks.on_registered(node, up_ns);
        self.update_provider_usage(clock::now());
        self.subscriptions.on_node_changed(node);
        Ok(())
    }

    fn on_job_refused_by_node(
        &mut self,
        node: NodeId,
        job: JobUuid,
        why: String,
        is_lasting: bool,
    ) -> Result<(), DaemonError> {
        self.links.forget_starter(&self.core, node, job);
        self.accounting.on_starter_gone(&self.core, node, job);
        let name = node_name(&self.core, node);
        warn!("{name} cannot run job {job}: {}", escaped(&why));
        let notice = format!("{name} cannot run this job: {why}");
        self.subscriptions.send_notice(&mut self.connections, &self.core, node, job, notice);
        self.step_core(ClusterEvent::NodeRefusedJob { node, job, why })?;
        // A job that no node can run would wait for ever. A node that has drained itself tries it again when it returns.
        if is_lasting
            && self.core.tables().is_node_in_service(node)
            && let Some(id) = self.core.tables().job_by_uuid(job)
            && is_refused_by_nodes(self.core.tables(), id)
        {
            self.step_core(ClusterEvent::Stop { job: id, reason: StopReason::Error })?;
        }
        Ok(())
    }

    fn on_starter_report(
        &mut self,
        node: NodeId,
        job: JobUuid,
        starter: u64,
        seq: u64,
        frame: Vec<u8>,
    ) -> Result<(), HandlerError> {
        let report = decode_starter_report(&frame)
            .map_err(|why| format!("a starter's report cannot be read: {why}"))?;
        match report {
            FromStarter::Fence(part) => {
                self.links.on_fence(&mut self.connections, &self.core, node, job, part)
            }
            FromStarter::Usage(sample) => {
                self.accounting.on_usage_sample(&self.core, &mut self.journal, node, starter, job, sample)?;
            }
            FromStarter::StoppedBySignal { only } => {
                if let Some(id) = self.core.tables().job_by_uuid(job)
                    && matches!(self.core.tables().job(id), Some(view) if view.status().is_none())
                {
                    self.links.stop_signals.on_reported_stop(id, only);
                    let subtask = only.map(|(subtask, _)| subtask);
                    self.step_core(ClusterEvent::FoundStopped(Target { job: id, subtask }))?;
                }
            }
            FromStarter::SignalDelivered { number } => {
                if let Some(id) = self.core.tables().job_by_uuid(job) {
                    self.signal_delivery().on_delivered(id, node, number)?;
                }
            }
            FromStarter::OutputClock { now_ns } => {
                self.links.on_output_clock(&mut self.connections, &self.core, node, job, now_ns)
            }
            FromStarter::Silences(_) | FromStarter::Stacks { .. } => {
                for (part, order) in
                    silence::judge_report(&mut self.silences, &self.core, &self.job_cache, node, job, report)
                {
                    if let Some(view) = self.core.tables().job(JobId(part.job)) {
                        self.queue_for_starter(
                            NodeId(part.node),
                            view.uuid(),
                            &ToStarter::Silence { ranks: part.ranks, order },
                        );
                    }
                }
            }
            _ => {
                let id = self.core.tables().job_by_uuid(job);
                let is_new = self.links.note_report(&self.core, node, job, starter, seq);
                if is_new
                    && is_for_subscribers(&report)
                    && let Some(id) = id
                {
                    self.subscriptions.forward(
                        &mut self.connections,
                        id,
                        &ToClient::Report { job, node: node.0, frame },
                    );
                }
                if let FromStarter::Ended(EndReport { usage, outcome, ran_ns, .. }) = report {
                    self.accounting.note_reported_end(usage, outcome, ran_ns);
                }
                self.step_core(ClusterEvent::StarterReport {
                    node,
                    job,
                    starter,
                    seq,
                    report: Box::new(report),
                })?;
            }
        }
        Ok(())
    }

    fn on_progress(
        &mut self,
        node: NodeId,
        uuid: JobUuid,
        mut ranks: Vec<RankProgress>,
        polls_for_checkpoints: bool,
    ) -> Result<(), DaemonError> {
        let Some(job) = self.core.tables().job_by_uuid(uuid) else { return Ok(()) };
        self.attempts.record_progress(&self.core, node, job, &mut ranks);
        if ranks.is_empty() {
            return Ok(());
        }
        // The core needs the checkpoint counts if a queue preempts, and learns from them that a kernel uses dc.
        let saves = polls_for_checkpoints || ranks.iter().any(|rank| rank.checkpoints > 0);
        if saves || is_preemption_enabled(self.core.tables()) {
            self.step_core(ClusterEvent::Checkpoints {
                job,
                progress: ranks.clone(),
                polls_for_checkpoints,
            })?;
        }
        self.subscriptions.forward(&mut self.connections, job, &ToClient::Progress { job: uuid, ranks });
        Ok(())
    }
}
