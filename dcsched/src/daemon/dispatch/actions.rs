//! Carries out the core's actions: records go into the journal, messages to nodes and commands.

use super::Daemon;
use crate::daemon::clock_skew;
use crate::daemon::error::DaemonError;
use crate::daemon::node_names::node_name;
use crate::daemon::nodes::preemption::{self, VictimNotice};
use crate::daemon::nodes::{hook_variables, launch, notices};
use crate::daemon::providers::commands::run_provider_command;
use crate::daemon::services::{mail, notify};
use crate::daemon::subscriptions::job_failure_report;
use dc_job::job::launch_order::attempt_launch_order;
use dc_model::cluster::control::{ControlRecord, TaskChange};
use dc_model::cluster::occupancy::OccupancyOrder;
use dc_model::cluster::{ClusterRecord, MoveNote, ToNode};
use dc_model::wire::ToStarter;
use dc_model::{JobUuid, Record};
use dcsched_core::cluster::{Cluster, ClusterAction, JobId, JobKind, NodeId, is_large_job};
use tracing::{info, warn};

/// Logs the decisions that an operator may look for.
fn log_decision(core: &Cluster, decision: &ClusterRecord) {
    match decision {
        ClusterRecord::NodeSeen { node, name } => info!(node = name, number = %node, "a new node"),
        ClusterRecord::NodeUp { node } => info!(node = node_name(core, *node), "up"),
        ClusterRecord::NodeLost { node } if core.tables().shown_node_state(*node).is_none() => {
            warn!(node = node_name(core, *node), "lost: its lease has ended, its work goes to others");
        }
        ClusterRecord::NodeDrain { node, drain: true, reason } => {
            warn!(node = node_name(core, *node), reason, "drained")
        }
        ClusterRecord::Preempted { job, subtask, by, .. } => {
            info!(%job, subtask = subtask.map(|subtask| subtask.0), %by, "preempted");
        }
        ClusterRecord::MoveNoted { job, note: MoveNote::Stopped { subtask, cause, .. } } => {
            info!(%job, subtask = subtask.map(|subtask| subtask.0), ?cause, "moves");
        }
        ClusterRecord::Control { record: ControlRecord::Reboot { node, reboot: None } } => {
            info!(node = node_name(core, *node), "no reboot is pending");
        }
        ClusterRecord::Control {
            record: ControlRecord::Reboot { node, .. } | ControlRecord::Power { node, .. },
        } => {
            let text = core.status().node_control_text(*node);
            info!(node = node_name(core, *node), "{}", text.as_deref().unwrap_or("is on"));
        }
        _ => {}
    }
}

impl Daemon {
    pub(in crate::daemon) fn perform_action(&mut self, action: ClusterAction) -> Result<(), DaemonError> {
        match action {
            ClusterAction::Append { seq, job_seq, record } => self.append_decision(seq, job_seq, &record)?,
            // The journal is synced at the end of the loop iteration, once for all decisions.
            ClusterAction::Sync => {}
            ClusterAction::DeferredEnd { usage, outcome, ran_ns } => {
                self.accounting.note_reported_end(usage, outcome, ran_ns)
            }
            ClusterAction::Accepted { request, job, uuid } => {
                self.submissions.on_accepted(
                    &mut self.connections,
                    &self.core,
                    &self.settings,
                    request,
                    job,
                    uuid,
                );
            }
            ClusterAction::Refused { request, status, text } => {
                self.submissions.on_refused(&mut self.connections, &self.journal, request, status, text);
            }
            ClusterAction::AllocationGranted { allocation } => info!(%allocation, "allocation granted"),
            ClusterAction::AllocationEnded { allocation } => info!(%allocation, "allocation ended"),
            ClusterAction::WelcomeNode { name, node } => {
                let epoch = self.journal.epoch();
                if let Some(digest) =
                    self.links.send_welcome(&mut self.connections, &self.settings, epoch, &name, node)
                    && let Some(keys) = self.keys.keys_for_new_node(&self.listeners, digest)
                {
                    self.links.send_to_node(&mut self.connections, node, keys);
                }
            }
            ClusterAction::Disconnect { node } => {
                self.links.disconnect(
                    &mut self.connections,
                    node,
                    "its lease has ended; it must register again",
                );
            }
            ClusterAction::RenewLease { node, number } => self.send_to_node(node, &ToNode::Lease { number }),
            ClusterAction::Occupancy { node, mut order } => {
                if let OccupancyOrder::Begin(begin) = &mut order {
                    let cluster_name = &self.settings.name;
                    begin.variables = hook_variables::hook_variables(
                        &self.core,
                        &self.job_cache,
                        cluster_name,
                        node,
                        &begin.occupancy,
                    );
                }
                self.send_to_node(node, &ToNode::Occupancy(order));
            }
            ClusterAction::OpenStarter { node, job } => {
                self.signal_delivery().on_new_starter(job, node)?;
                self.open_starter(node, job);
            }
            ClusterAction::Launch { node, job, subtask, attempt, rank, placement, before, after } => {
                if let Some(described) = self.job_cache.decoded_job(&self.core, job)
                    && let Some(order) = attempt_launch_order(
                        &described.record,
                        subtask,
                        attempt,
                        rank,
                        &placement,
                        before,
                        after,
                    )
                {
                    self.launch_attempt(node, job, &described.record, order)?;
                }
            }
            ClusterAction::LaunchGang { node, job, attempt, members, nodes, before } => {
                self.launch_gang(node, job, attempt, &members, &nodes, before);
            }
            ClusterAction::Stop { node, job, subtask, attempt, signal } => {
                self.links.hold_frames_for_iteration(job);
                if let Some(notice) = notices::stop_notice(&self.core, job, subtask, attempt) {
                    self.queue_for_starter(node, job, &notice);
                }
                if i32::from(signal) != nix::libc::SIGKILL {
                    self.links.continue_before_stop(
                        &mut self.connections,
                        &self.core,
                        node,
                        job,
                        (subtask, attempt),
                    );
                }
                self.queue_for_starter(node, job, &ToStarter::Stop { subtask, attempt, signal });
            }
            ClusterAction::DismissWorker { node, job, subtask, attempt } => {
                self.queue_for_starter(node, job, &ToStarter::Dismiss { subtask, attempt });
            }
            ClusterAction::RequestCheckpoint { node, job, subtask, attempt, within_ns } => {
                let request = ToStarter::Save { subtask, attempt, within_ms: within_ns / 1_000_000 };
                self.queue_for_starter(node, job, &request);
            }
            ClusterAction::SendUserSignal { job, subtask } => {
                // As in Slurm, a run gets its `--signal` only once.
                if self.warnings.take_signal(job, subtask) {
                    self.send_user_signal(job, subtask)?;
                }
            }
            ClusterAction::Suspend { node, job, is_suspended } => {
                self.links.hold_frames_for_iteration(job);
                self.queue_for_starter(node, job, &ToStarter::Suspend { is_suspended });
            }
            ClusterAction::UpdateTask { node, job, order } => {
                self.links.hold_frames_for_iteration(job);
                self.queue_for_starter(node, job, &ToStarter::Task(order))
            }
            ClusterAction::Reboot { node, is_repeated: false } => self.send_to_node(node, &ToNode::Reboot),
            ClusterAction::Reboot { node, is_repeated: true } => {
                self.send_to_node(node, &ToNode::RepeatedReboot)
            }
            ClusterAction::RunProvider { provider, command, nodes } => {
                let provider = &self.config.command_providers[provider];
                run_provider_command(&self.core, &self.settings.name, provider, command, &nodes);
            }
            ClusterAction::Acknowledge { node, job, starter, seq } => {
                self.send_to_node(node, &ToNode::Acknowledge { job, starter, seq });
            }
            ClusterAction::CloseStarter { node, job, remove } => {
                self.links.close_starter(&mut self.connections, &self.core, node, job, remove);
                self.accounting.on_starter_gone(&self.core, node, job);
                self.links.send_journal_position(&mut self.connections, &self.core, &self.journal, node);
            }
            ClusterAction::JobDurable { job, seq } => self.subscriptions.on_durable(job, seq),
            ClusterAction::Merge { job } => {
                self.subscriptions.request_merge(job);
                self.node_merges.on_merge_due(job, crate::daemon::clock::now());
            }
            ClusterAction::Ended { job, status } => self.on_job_ended(job, status),
        }
        Ok(())
    }

    pub(super) fn send_to_node(&mut self, node: NodeId, message: &ToNode) {
        self.links.send_to_node(&mut self.connections, node, message);
    }

    pub(super) fn queue_for_starter(&mut self, node: NodeId, job: JobUuid, message: &ToStarter) {
        self.links.queue_for_starter(&mut self.connections, node, job, message);
    }

    fn append_decision(
        &mut self,
        seq: u64,
        job_seq: u64,
        decision: &ClusterRecord,
    ) -> Result<(), DaemonError> {
        log_decision(&self.core, decision);
        self.announce_decision(job_seq, decision);
        self.statistics.on_decision(&self.core, decision);
        if let ClusterRecord::Job { job, record: Record::Ended { status } } = *decision
            && let Some(view) = self.core.tables().job(job)
        {
            notify::journal_notification(&mut self.journal, &self.core, &self.job_cache, &view, status)?;
            self.metrics.on_ended(view.end_state(status));
            self.statistics.on_ended(&view, view.end_state(status));
        }
        self.accounting.account_for_decision(&self.core, &self.job_cache, &mut self.journal, decision)?;
        self.journal.append(seq, decision, &self.core)?;
        if let ClusterRecord::Control { record: ControlRecord::TasksChanged { job, subtasks, change } } =
            decision
            && !matches!(change, TaskChange::RunEnded | TaskChange::MemoryRaised | TaskChange::Requeued)
        {
            // The ledger has the start of a task's clock, so it must have seen the record.
            for subtask in subtasks {
                self.warnings.plan_for_attempt(&self.core, &self.journal.aux_state().ledger, *job, *subtask);
            }
        }
        self.signal_delivery().on_decision(decision)?;
        if let Some(mail) = mail::mail_for_decision(&self.core, &self.job_cache, &self.settings, decision) {
            self.mails.push(&self.journal, mail);
        }
        if let Some(view) = launch::job_that_awaits(&self.core, decision) {
            self.links.hold_frames_until_durable(&self.journal, view.uuid());
        }
        Ok(())
    }

    /// Tells the components that follow jobs and nodes of a decision.
    fn announce_decision(&mut self, job_seq: u64, decision: &ClusterRecord) {
        match *decision {
            ClusterRecord::Job { job, ref record } => {
                self.job_cache.on_record(&self.core, job, record);
                match *record {
                    // `Started` is recorded only if the attempt's restart point was not known before.
                    Record::Launched { subtask, .. } | Record::Started { subtask, .. } => {
                        self.attempts.on_started(job, subtask)
                    }
                    Record::Done { subtask, .. }
                    | Record::AttemptFailed { subtask, .. }
                    | Record::GivenUp { subtask, .. } => {
                        self.attempts.on_ended(job, subtask);
                        self.warnings.on_ended(job, Some(subtask));
                        // A script's next run must not start with the SIGSTOP of this one.
                        if matches!(self.core.tables().job(job), Some(view) if view.kind() == JobKind::Script)
                        {
                            self.links.stop_signals.on_job_ended(job);
                        }
                    }
                    _ => {}
                }
                self.subscriptions.on_record(&self.core, job, job_seq, record);
            }
            ClusterRecord::Forgotten { job } => {
                self.job_cache.on_forgotten(job);
                self.subscriptions.on_job_forgotten(job);
            }
            // A merge must not wait for results that were on a lost node.
            ClusterRecord::NodeUp { node } | ClusterRecord::NodeLost { node } => {
                self.links.unanswered_launches.forget_node(node);
                self.subscriptions.on_node_changed(node)
            }
            ClusterRecord::NodeForgotten { node } => {
                self.links.forget_node(node);
                self.accounting.on_node_forgotten(node);
                self.clocks.on_forgotten(node);
            }
            ClusterRecord::AxisGap { error_ns: Some(ns), .. } if ns != 0 => {
                clock_skew::correct_date(ns);
                self.calendar_due = 0;
            }
            ClusterRecord::Paused { job, .. }
            | ClusterRecord::Changed { job, .. }
            | ClusterRecord::Control { record: ControlRecord::Suspended { job, .. } } => {
                self.replan_time_limit_warnings(job)
            }
            ClusterRecord::Requeued { job } => self.warnings.on_ended(job, None),
            ClusterRecord::Preempted { job, subtask, by, .. } => {
                self.replan_time_limit_warnings(job);
                self.notify_victim(preemption::preemption_notice(&self.core, job, subtask, by));
            }
            ClusterRecord::MoveNoted { job, note } => {
                self.replan_time_limit_warnings(job);
                if let MoveNote::Stopped { subtask, cause, .. } = note {
                    self.notify_victim(preemption::move_notice(&self.core, job, subtask, cause));
                }
            }
            ClusterRecord::Submitted { .. }
            | ClusterRecord::Control { .. }
            | ClusterRecord::MoveOrdered { .. }
            | ClusterRecord::Interrupted { .. }
            | ClusterRecord::StepLost { .. }
            | ClusterRecord::StepKilled { .. }
            | ClusterRecord::StepDone { .. }
            | ClusterRecord::Rerun { .. }
            | ClusterRecord::StopNoted { .. }
            | ClusterRecord::PreemptionBar { .. }
            | ClusterRecord::Restored { .. }
            | ClusterRecord::AllocationDrops { .. }
            | ClusterRecord::JobBegan { .. }
            | ClusterRecord::JobOver { .. }
            | ClusterRecord::WaitOver { .. }
            | ClusterRecord::FilesKept { .. }
            | ClusterRecord::Axis { .. }
            | ClusterRecord::AxisGap { .. }
            | ClusterRecord::NodeSeen { .. }
            | ClusterRecord::NodeBooted { .. }
            | ClusterRecord::NodeDown { .. }
            | ClusterRecord::Charged { .. }
            | ClusterRecord::PeriodBegan { .. }
            | ClusterRecord::Timed { .. }
            | ClusterRecord::LeaseTold { .. }
            | ClusterRecord::NodeHome { .. }
            | ClusterRecord::NodeSized { .. }
            | ClusterRecord::NodeDrain { .. }
            | ClusterRecord::Allocation { .. }
            | ClusterRecord::AllocationHolds { .. }
            | ClusterRecord::TaskHolds { .. }
            | ClusterRecord::AllocationBegan { .. }
            | ClusterRecord::AllocationFreed { .. }
            | ClusterRecord::AllocationEnded { .. } => {}
        }
    }

    pub(super) fn replan_time_limit_warnings(&mut self, job: JobId) {
        self.warnings.plan_for_job(&self.core, &self.journal.aux_state().ledger, job);
    }

    fn notify_victim(&mut self, notice: Option<VictimNotice>) {
        match notice {
            Some(VictimNotice::ToStarters(job, notices)) => {
                for (node, notice) in notices {
                    self.queue_for_starter(node, job, &notice);
                }
            }
            Some(VictimNotice::ToSubscribers(job, node, text)) => {
                self.subscriptions.send_notice(&mut self.connections, &self.core, node, job, text);
            }
            None => {}
        }
    }

    fn on_job_ended(&mut self, job: JobId, status: u8) {
        let Some(view) = self.core.tables().job(job) else { return };
        let subtasks = self.job_cache.job_size(job).subtasks;
        if !view.end_reason().is_empty() && !self.links.has_reached_a_node(job) {
            // No node could report the reason.
            self.subscriptions.forward(
                &mut self.connections,
                job,
                &job_failure_report(&view, view.end_reason()),
            );
        }
        info!(%job, status, "ended");
        self.job_cache.on_ended(job, subtasks.into());
        self.needs_heap_trim |= is_large_job(subtasks as usize);
        self.links.on_job_ended(job, view.uuid());
        self.silences.on_job_ended(job.0);
        self.attempts.on_job_ended(job);
        self.warnings.on_ended(job, None);
        self.subscriptions.on_job_ended(job, status);
    }
}
