//! What components and table operations ask of the cluster, and how it is done. They return requests instead of calling
//! each other, and the cluster performs each request completely before the next.

use super::admission::submit;
use super::allocations::allocation;
use super::control::{down, tasks};
use super::preemption::claims::{self, VictimCause};
use super::preemption::{preemptor, stop_notes};
use super::{Cluster, ClusterAction, JobId, NodeId, ProviderCommand, Target, moves};
use dc_job::job::{JobAction, JobEvent};
use dc_model::cluster::control::{ControlRecord, NodeReboot};
use dc_model::cluster::{Change, MoveCause};
use dc_model::{StopReason, SubtaskId, Tick};
use std::collections::BTreeSet;

#[derive(Debug)]
#[must_use]
pub(crate) enum Request {
    StepJob {
        job: JobId,
        events: Vec<JobEvent>,
    },
    /// Lets a decoded job act on its changed rules, such as a hold.
    RefreshJob(JobId),
    ApplyJobAction {
        job: JobId,
        action: JobAction,
    },
    StopJob {
        job: JobId,
        reason: StopReason,
        why: String,
    },
    CancelTasks {
        job: JobId,
        subtasks: Vec<SubtaskId>,
    },
    RequeueJob(JobId),
    /// Journals a change that has passed its checks, and acts on it.
    ChangeJob {
        job: JobId,
        change: Box<Change>,
    },
    SuspendTasks {
        job: JobId,
        subtasks: Vec<SubtaskId>,
    },
    EndSuspension(Target),
    RecordJobStart(JobId),
    RecordSuccessfulStart(JobId),
    UpdateTimeLimit(JobId),
    HoldBackIfWaiting(JobId),
    RecheckHeldJob(JobId),
    /// Lets go on what has waited for the epilog of this job on a node.
    OccupancyOver(JobId),
    RecheckBlockedTasks(JobId),
    /// Any later end of the running attempt of a script or task counts as a stop.
    RecordStopKnown(Target),
    FreeAllocation {
        job: JobId,
        reason: StopReason,
    },
    EndAllocationIfEmpty(JobId),
    /// Asks work to save, and stops it when it has or its grace period is over.
    AddVictim {
        key: Target,
        nodes: BTreeSet<NodeId>,
        cause: VictimCause,
        grace_end: Tick,
    },
    /// Takes the grace period of a preemption or a move from cancelled work.
    RevokeGrace(Target),
    RecordMove {
        key: Target,
        cause: MoveCause,
    },
    RecordControl(ControlRecord),
    /// Sorts a node among the free ones again, and tells its jobs if it has become usable or unusable.
    UpdateNode(NodeId),
    DrainNode {
        node: NodeId,
        reason: String,
    },
    ResumeNode(NodeId),
    SetNodeDown {
        node: NodeId,
        reason: String,
    },
    LoseNodeIfGoingDown(NodeId),
    SetReboot {
        node: NodeId,
        reboot: Option<NodeReboot>,
    },
    /// Sends the order once the journal is durable.
    SendReboot(NodeId),
    /// Runs the command once the journal is durable.
    RunProvider {
        provider: usize,
        command: ProviderCommand,
        node: NodeId,
    },
}

impl Request {
    pub fn step(job: JobId, events: impl IntoIterator<Item = JobEvent>) -> Self {
        Self::StepJob { job, events: events.into_iter().collect() }
    }
}

impl Cluster {
    pub(crate) fn perform(
        &mut self,
        now: Tick,
        requests: impl IntoIterator<Item = Request>,
        out: &mut Vec<ClusterAction>,
    ) {
        for request in requests {
            self.perform_one(now, request, out);
        }
    }

    fn perform_one(&mut self, now: Tick, request: Request, out: &mut Vec<ClusterAction>) {
        match request {
            Request::StepJob { job, events } => self.step_job_with_events(now, job, events, out),
            Request::RefreshJob(job) => self.refresh_job_rules(now, job, out),
            Request::ApplyJobAction { job, action } => self.apply_job_action(now, job, action, out),
            Request::StopJob { job, reason, why } => self.stop_job(now, job, reason, why, out),
            Request::CancelTasks { job, subtasks } => {
                let requests = stop_notes::cancel_tasks(&mut self.tables, job, subtasks, out);
                self.perform(now, requests, out);
            }
            Request::RequeueJob(job) => {
                self.on_change(now, job, Box::new(Change { requeue: true, ..Change::default() }), out);
                self.resolve_dependencies(now, out);
            }
            Request::ChangeJob { job, change } => self.commit_change(now, job, change, out),
            Request::SuspendTasks { job, subtasks } => {
                let requests = tasks::suspend_tasks(&mut self.tables, now, job, subtasks, out);
                self.perform(now, requests, out);
            }
            Request::EndSuspension(key) => self.end_suspension(now, key, out),
            Request::RecordJobStart(job) => self.record_job_start(now, job, out),
            Request::RecordSuccessfulStart(job) => {
                preemptor::record_successful_start(&mut self.tables, now, job)
            }
            Request::UpdateTimeLimit(job) => self.tables.set_time_limit_deadline(now, job),
            Request::HoldBackIfWaiting(job) => _ = self.hold_back_if_waiting(job),
            Request::OccupancyOver(job) => self.dependencies.on_occupancy_over(&self.tables, job),
            Request::RecheckHeldJob(job) => self.dependencies.recheck_held_job(&self.tables, job),
            Request::RecordStopKnown(Target { job, subtask }) => {
                crate::cluster::preemption::stop_notes::record_stop_known(
                    &mut self.tables,
                    job,
                    subtask,
                    out,
                );
            }
            Request::RecheckBlockedTasks(job) => self.dependencies.track_aftercorr(&self.tables, job),
            Request::FreeAllocation { job, reason } => {
                let requests = allocation::free_allocation(&mut self.tables, job, reason, out);
                self.perform(now, requests, out);
            }
            Request::EndAllocationIfEmpty(job) => {
                allocation::maybe_end_allocation(&mut self.tables, job, out)
            }
            Request::AddVictim { key, nodes, cause, grace_end } => {
                if !self.preemption.victims().contains_key(&key) {
                    // Suspended processes could not save.
                    if let Some(subtask) = key.subtask
                        && self.tables.is_suspended(key.job)
                    {
                        let requests = tasks::continue_tasks_of_suspended_array(
                            &mut self.tables,
                            now,
                            key.job,
                            &[subtask],
                            out,
                        );
                        self.perform(now, requests, out);
                    }
                    self.end_suspension(now, key, out);
                }
                self.preemption.add_victim(&mut self.tables.effects(out), key, nodes, cause, grace_end);
            }
            Request::RevokeGrace(key) => {
                let may_be_moving = self.moves.may_be_moving(&self.tables, key.job);
                claims::revoke_preempt_grace(&self.tables, key, may_be_moving, out);
            }
            Request::RecordMove { key, cause } => moves::record_move(&mut self.tables, now, key, cause, out),
            Request::RecordControl(record) => self.tables.record_control(record, out),
            Request::UpdateNode(node) => {
                self.tables.update_node_tier(node);
                self.notify_node_usability(now, node, out);
            }
            Request::DrainNode { node, reason } => {
                let requests = submit::on_drain(&mut self.tables, node, true, reason, out);
                self.perform(now, requests, out);
            }
            Request::ResumeNode(node) => {
                let requests = submit::on_drain(&mut self.tables, node, false, String::new(), out);
                self.perform(now, requests, out);
            }
            Request::SetNodeDown { node, reason } => {
                let requests = down::set_node_down(&self.tables, node, reason);
                self.perform(now, requests, out);
            }
            Request::LoseNodeIfGoingDown(node) => {
                if self.tables.is_node_going_down(node) {
                    self.tables.nodes.revoke_lease(node);
                    self.on_lease_ended(now, node, out);
                }
            }
            Request::SetReboot { node, reboot } => {
                self.tables.record_control(ControlRecord::Reboot { node, reboot }, out);
                if self.tables.is_emptied_for_reboot(node) {
                    self.moves.add(node);
                    self.tables.pass.request_pass();
                }
                self.perform_one(now, Request::UpdateNode(node), out);
            }
            Request::SendReboot(node) => {
                self.reboot_timers.queue_reboot_order(&self.tables, node);
                self.tables.journal.request_sync(out);
            }
            Request::RunProvider { provider, command, node } => {
                self.power.queue_command(&mut self.tables.effects(out), provider, command, node)
            }
        }
    }
}
