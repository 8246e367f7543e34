//! Opens starters and launches ranks. A launch is the last of several messages to its node, and needs the earlier ones.

use super::Daemon;
use crate::daemon::clock;
use crate::daemon::error::DaemonError;
use crate::daemon::nodes::{launch, notices, preemption, slurm_variables};
use crate::daemon::services::time_limit_warnings::LATE_LAUNCH_NS;
use dc_job::job::GangMember;
use dc_job::job::launch_order::gang_launch_order;
use dc_model::cluster::ToNode;
use dc_model::job::JobRecord;
use dc_model::wire::{AttemptLaunch, ToStarter};
use dc_model::{Attempt, Restart, SubtaskId};
use dcsched_core::cluster::{JobId, NodeId, Target};
use tracing::{debug, error, warn};

impl Daemon {
    /// Has a node start a starter for a job.
    pub(super) fn open_starter(&mut self, node: NodeId, job: JobId) {
        let Some(described) = self.job_cache.decoded_job(&self.core, job) else {
            error!(%job, "its record cannot be read any more");
            return;
        };
        let is_first = self.job_cache.record_starter_node(job, node);
        let place = self.links.starter_placement(&self.core, node, job);
        let Some(view) = self.core.tables().job(job) else { return };
        // The earlier runs of a resumed job may have written this node's output files.
        let is_first = is_first && view.resource_request().resume_state.is_empty();
        // A single script is the only writer of its files, and truncates them itself.
        let is_single_script = view.is_script() && described.record.options.array.is_none();
        if is_first
            && !is_single_script
            && !self.links.has_reached_a_node(job)
            && described.record.truncates_shared_output()
        {
            self.links.output_clocks.want(view.uuid());
        }
        let open = launch::open_message(&self.core, &self.settings, &view, &described, node, is_first, place);
        self.links.open_starter(&mut self.connections, node, job, view.uuid(), &open);
        // Subscribers must know the node before a decision names it.
        self.subscriptions.on_node_changed(node);
    }

    pub(super) fn launch_attempt(
        &mut self,
        node: NodeId,
        job: JobId,
        record: &JobRecord,
        mut order: AttemptLaunch,
    ) -> Result<(), DaemonError> {
        let AttemptLaunch { subtask, attempt, .. } = order;
        let Some(view) = self.core.tables().job(job) else { return Ok(()) };
        let is_late = match self.journal.aux_state().ledger.running_attempt(job, subtask) {
            Some(running) => clock::now().saturating_sub(running.since) > LATE_LAUNCH_NS,
            None => false,
        };
        if is_late && record.options.array.is_some() && view.time_limit_ns().is_none() {
            // The node counts a task's time limit from its launch, so its warnings and its run time must do so too.
            self.accounting.on_late_task_launch(
                &self.core,
                &self.job_cache,
                &mut self.journal,
                job,
                subtask,
            )?;
            self.attempts.on_started(job, subtask);
            self.warnings.on_ended(job, Some(subtask));
        }
        launch::apply_task_time_limit(&self.core, &view, &mut order);
        if view.launch_waits_for_journal(subtask) {
            self.links.hold_frames_until_durable(&self.journal, record.uuid);
        }
        launch::limit_to_memory_max(&self.core, job, node, &mut order);
        slurm_variables::add_script_variables(
            &self.core,
            &self.settings.name,
            &view,
            node,
            record,
            &mut order,
        );
        if let Some(notice) = notices::rerun_notice(&self.core, &view, node, subtask, attempt) {
            self.queue_for_starter(node, record.uuid, &notice);
        }
        self.prepare_restart(node, job, subtask, attempt, true);
        debug!(%job, %subtask, %attempt, %node, "launch");
        self.warnings.plan_for_attempt(&self.core, &self.journal.aux_state().ledger, job, subtask);
        self.warnings.on_launch(&self.core, job);
        self.links.send_job_nodes(&mut self.connections, &self.core, node, job);
        self.links.send_addresses_before_restart(
            &mut self.connections,
            &self.core,
            &self.listeners,
            node,
            attempt,
        );
        if order.predecessor.is_none() {
            self.links.unanswered_launches.on_launch(clock::now(), node, job);
        }
        self.links.ask_for_output_clock(&mut self.connections, node, record.uuid, &order);
        self.queue_for_starter(node, record.uuid, &ToStarter::Launch(Box::new(order)));
        // A task may have changed while its launch waited for a prolog.
        if self.core.tables().continues_after_gap(Target::subtask(job, subtask))
            && let Some((_, order)) = self.core.tables().task_order(job, subtask)
        {
            self.queue_for_starter(node, record.uuid, &ToStarter::Task(order));
        }
        Ok(())
    }

    /// Launches the `members` of a gang that run on `node`. `nodes` has the node of each rank.
    pub(super) fn launch_gang(
        &mut self,
        node: NodeId,
        job: JobId,
        attempt: Attempt,
        members: &[GangMember],
        nodes: &[u32],
        before: Option<Restart>,
    ) {
        let Some(described) = self.job_cache.decoded_job(&self.core, job) else { return };
        let record = &described.record;
        let Some(launcher) = &described.inputs.launcher else {
            warn!(%job, "an MPI job without a launcher");
            return;
        };
        let nodes = self.links.latest_gang.nodes(&self.core, job, record, nodes);
        let mut gang = gang_launch_order(record, launcher, attempt, members, &[], before);
        gang.nodes.clone_from(&nodes.indices);
        for order in gang.ranks.iter_mut().flatten() {
            launch::limit_to_memory_max(&self.core, job, node, order);
        }
        slurm_variables::add_step_variables(&self.core, job, node, &nodes, record, &mut gang);
        if record.options.is_step {
            // A restarted scheduler treats a step as unstarted if its launch is not in the journal.
            self.links.hold_frames_until_durable(&self.journal, record.uuid);
        }
        if !launch::fits_into_frame(job, &gang) {
            return;
        }
        debug!(%job, %attempt, %node, ranks = gang.ranks.len(), "launch a gang");
        self.replan_time_limit_warnings(job);
        self.warnings.on_launch(&self.core, job);
        if let Some(first) = gang.ranks.iter().flatten().next() {
            self.prepare_restart(node, job, first.subtask, attempt, first.rank.0 == 0);
            self.links.ask_for_output_clock(&mut self.connections, node, record.uuid, first);
        }
        self.links.unanswered_launches.on_launch(clock::now(), node, job);
        self.queue_for_starter(node, record.uuid, &nodes.names);
        self.links.send_addresses_before_restart(
            &mut self.connections,
            &self.core,
            &self.listeners,
            node,
            attempt,
        );
        self.queue_for_starter(node, record.uuid, &ToStarter::Gang(Box::new(gang)));
    }

    /// Has the node fetch checkpoints before a preempted, moved or rebalanced subtask or MPI job is launched there. With
    /// `prints_notice` this subtask writes the notice to a detached job's output.
    fn prepare_restart(
        &mut self,
        node: NodeId,
        job: JobId,
        subtask: SubtaskId,
        attempt: Attempt,
        prints_notice: bool,
    ) {
        let Some(view) = self.core.tables().job(job) else { return };
        if !preemption::needs_checkpoints_fetched(&self.core, &view, subtask, attempt) {
            return;
        }
        let uuid = view.uuid();
        if prints_notice
            && let Some(notice) = preemption::continuation_notice(&self.core, &view, node, subtask, attempt)
        {
            self.queue_for_starter(node, uuid, &notice);
        }
        self.links.broadcast_addresses_now(&mut self.connections, &self.core, &self.listeners);
        self.send_to_node(node, &ToNode::FetchCheckpoints { job: uuid });
    }
}
