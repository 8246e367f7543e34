//! Hands each event to the code of its subject, and does what is due after any event.

pub(crate) mod pass;
pub(crate) mod place;
pub(crate) mod start;
pub(crate) mod submit;

use crate::cluster::Cluster;
use crate::cluster::event::ClusterEvent;
use crate::cluster::planning::admission::admit::policy_hold_reason;
use crate::cluster::planning::admission::submit::on_disk_space;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::moves::gaps;
use crate::cluster::planning::preemption::{stop_notes, unsaved_work};
use crate::cluster::planning::priority::fair_share;
use crate::cluster::planning::priority::refresh::{advance_queue_clock, on_policy_changed};
use crate::cluster::planning::rules::site_rules::next_reservation_end;
use crate::cluster::runs::downtime::outage;
use crate::cluster::runs::jobs::allocation::STOPPED_BY_SIGTERM;
use crate::cluster::runs::jobs::ended::{self, on_command_failed};
use crate::cluster::runs::jobs::{deadlines, killed_steps, starters};
use crate::cluster::runs::nodes::registration::on_forget_node;
use crate::cluster::runs::nodes::time_axis;
use dc_job::job::JobEvent;
use dc_model::Tick;
use dc_model::cluster::{ClusterRecord, Target};
use dcsched_state::ClusterAction;

impl Cluster {
    /// Handles one event and appends the resulting actions to `out`, in order. `now` must never decrease.
    pub fn step(&mut self, now: Tick, event: ClusterEvent, out: &mut Vec<ClusterAction>) {
        self.tables.nodes.renew_leases_after_suspension(now, &self.tables.config);
        advance_queue_clock(&mut self.tables, now, out);
        let is_contact = matches!(
            event,
            ClusterEvent::Start | ClusterEvent::Registered(_) | ClusterEvent::Heartbeat { .. }
        );
        let is_refused = match &event {
            ClusterEvent::Registered(node) => self.tables.duplicate_node(node, now).is_some(),
            _ => false,
        };
        if is_contact && self.tables.is_scheduler_isolated(now) {
            outage::on_outage_over(&mut self.tables, now);
        }
        let changes_nodes = matches!(
            event,
            ClusterEvent::Start | ClusterEvent::Registered(_) | ClusterEvent::ForgetNode { .. }
        );
        let is_last = matches!(event, ClusterEvent::ShuttingDown);
        self.dispatch(now, event, out);
        if is_last {
            return;
        }
        if is_refused {
            self.tables.nodes.on_refused_contact(now);
        } else if is_contact {
            self.tables.nodes.on_contact(now);
        }
        if changes_nodes {
            self.tables.queue_index.drop_queue_sizes();
        }
        if self.has_started {
            self.after_event(now, out);
        }
        self.tables.journal.start_timing_sync(now);
    }

    fn dispatch(&mut self, now: Tick, event: ClusterEvent, out: &mut Vec<ClusterAction>) {
        // A job may have been forgotten since the event was sent. All that follows can index the job that it handles.
        if event.job().is_some_and(|job| !self.tables.jobs.contains(job)) {
            return;
        }
        match event {
            ClusterEvent::Start => self.on_start(now, out),
            ClusterEvent::ShuttingDown => fair_share::save_all_usage(&mut self.tables, out),
            ClusterEvent::Deadline => {}
            ClusterEvent::Resumed { last, is_guessed } => {
                self.downtime.on_resumed(last.min(now));
                time_axis::on_scheduler_resumed(&mut self.tables, now, last, is_guessed, out)
            }
            ClusterEvent::Booted { node, at } => time_axis::on_node_booted(&mut self.tables, node, at, out),
            ClusterEvent::Stalled => outage::on_outage_over(&mut self.tables, now),
            ClusterEvent::Policy(rules) => {
                let (policy, calendar) = *rules;
                if policy != *self.tables.queue_index.policy() {
                    self.preemption.take_classes_awaiting_proof();
                }
                for id in on_policy_changed(&mut self.tables, policy, calendar, out) {
                    if policy_hold_reason(&self.tables, id).is_some() {
                        self.hold_back_if_waiting(id);
                    }
                    self.dependencies.recheck_held_job(&self.tables, id);
                }
            }
            ClusterEvent::Durable { seq } => self.on_durable(now, seq, out),
            ClusterEvent::DiskSpace { has_space } => on_disk_space(&mut self.tables, has_space),
            ClusterEvent::Registered(registration) => self.on_node_registered(now, *registration, out),
            ClusterEvent::AttemptsListed { node, job, starter, held } => {
                self.on_attempts_listed(now, node, job, starter, held, out)
            }
            ClusterEvent::ListingComplete { node } => self.on_listing_complete(now, node, out),
            ClusterEvent::Occupancy { node, report } => self.on_occupancy_report(now, node, report, out),
            ClusterEvent::Heartbeat { node, number } => {
                self.on_heartbeat(now, node, number, out);
            }
            ClusterEvent::NodeDisconnected { node } => {
                self.process_deferred_ends(now, Some(node), out);
                self.on_node_disconnected(now, node, out);
            }
            ClusterEvent::StarterReport { node, job, starter, seq, report } => {
                self.on_starter_report(now, node, job, (starter, seq), *report, out);
            }
            ClusterEvent::StarterClosed { node, job, asked } => {
                if !asked {
                    self.process_deferred_ends(now, Some(node), out);
                }
                self.on_starter_closed(now, node, job, asked, out);
            }
            ClusterEvent::UnusedDirectory { node, job } => {
                starters::on_unused_directory(&mut self.tables, node, job, out)
            }
            ClusterEvent::NodeRefusedJob { node, job, why } => {
                if let Some(id) = self.tables.job_by_uuid(job) {
                    self.tables.set_has_starter(id, node, false);
                }
                self.on_node_refused_job(now, node, job, why, out)
            }
            ClusterEvent::Submit { request, job } => self.on_submit(now, request, *job, out),
            ClusterEvent::FoundStopped(target) => {
                deadlines::wait_for_stopped_clients(&mut self.tables, target)
            }
            ClusterEvent::SubscriberCount { job, count } => {
                if count > 0 {
                    stop_notes::on_step_subscribed(&mut self.tables, job, out);
                }
                deadlines::on_subscriber_count(&mut self.tables, now, job, count);
                self.abandon_merge(now, job, None, out);
            }
            ClusterEvent::Stop { job, reason } => {
                // The srun or dcrun of a step passes on the SIGTERM of its script's preemption.
                let is_step = matches!(self.tables.allocation_of(job), Some(script) if script != job);
                if !is_step || reason != STOPPED_BY_SIGTERM {
                    self.revoke_grace(Target::whole(job), out);
                }
                killed_steps::on_stop_requested(&mut self.tables, job);
                self.stop_job(now, job, reason, String::new(), out);
            }
            ClusterEvent::Cancel { mut jobs } => {
                jobs.retain(|job| self.tables.jobs.contains(*job));
                for job in jobs {
                    self.revoke_grace(Target::whole(job), out);
                    killed_steps::on_stop_requested(&mut self.tables, job);
                    self.stop_job(now, job, STOPPED_BY_SIGTERM, String::new(), out);
                }
            }
            ClusterEvent::CancelTasks { job, subtasks } => {
                for subtask in &subtasks {
                    self.revoke_grace(Target::subtask(job, *subtask), out);
                }
                self.cancel_tasks(now, job, subtasks, out);
            }
            ClusterEvent::StepDone { job, subtask, step } => {
                self.tables.commit_record(ClusterRecord::StepDone { job, subtask, step }, out);
            }
            ClusterEvent::StopKnown { job, subtask } => {
                stop_notes::record_stop_known(&mut self.tables, job, subtask, out)
            }
            ClusterEvent::Change { job, change } => self.on_change(now, job, change, out),
            ClusterEvent::Checkpoints { job, progress, polls_for_checkpoints } => {
                self.record_use_of_checkpoints(now, job, &progress, polls_for_checkpoints, out);
                let has_news = unsaved_work::on_checkpoint_counts(
                    &mut self.tables,
                    now,
                    job,
                    &progress,
                    polls_for_checkpoints,
                );
                if has_news && !self.moves.is_empty() {
                    self.tables.pass.request_pass();
                }
                gaps::maybe_record_can_save(&mut self.tables, job, out);
            }
            ClusterEvent::TimeAxis { boot, offset_ns } => {
                if self.tables.durable.axis != Some((boot, offset_ns)) {
                    self.tables.commit_record(ClusterRecord::Axis { boot, offset_ns }, out);
                }
            }
            ClusterEvent::Horizon { job, left_ns } => {
                self.step_job(now, job, JobEvent::Horizon { left_ns }, out);
            }
            ClusterEvent::ResultsRefused { job, subtasks } => {
                self.step_job(now, job, JobEvent::ResultsRefused { subtasks }, out);
            }
            ClusterEvent::ResultsLost { job, subtasks } => {
                self.step_job(now, job, JobEvent::ResultsLost { subtasks }, out);
            }
            ClusterEvent::MergeEnded { job, status } => {
                self.step_job(now, job, JobEvent::MergeEnded { status }, out);
            }
            ClusterEvent::CommandFailed { job, outcome } => on_command_failed(&mut self.tables, job, outcome),
            ClusterEvent::Drain { node, drain, reason } => {
                self.on_drain(now, node, drain, reason, out);
            }
            ClusterEvent::MoveJobs { nodes } => {
                self.moves.on_move_jobs(&mut Effects::new(&mut self.tables, out), &nodes)
            }
            ClusterEvent::Control(event) => self.on_control(now, event, out),
            ClusterEvent::ForgetJob { job } => self.forget_early(job, out),
            ClusterEvent::ForgetNode { node } => on_forget_node(&mut self.tables, node, out),
        }
    }

    /// Does what is due after any event: deadlines, dependencies, a scheduling pass, and the sync that answers wait for.
    fn after_event(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        self.on_deadlines(now, out);
        self.process_deferred_ends(now, None, out);
        if time_axis::accepts_outage_estimate(&self.tables, self.power.has_providers()) {
            self.close_axis_gap(now, 0, out);
        }
        self.downtime.update_stalls(&mut Effects::new(&mut self.tables, out), now);
        self.stop_jobs_of_ended_reservations(now, out);
        self.advance_occupancies(now, out);
        // Dependent jobs must see how a job ended before that job is forgotten.
        self.resolve_aftercorr(now, out);
        self.resolve_dependencies(now, out);
        self.move_scripts_off_bad_nodes(now, out);
        ended::expire_ended_jobs(&mut self.tables, now, |id| self.dependencies.is_epilog_awaited(id), out);
        self.check_controlled_nodes(now, out);
        self.run_scheduling_pass(now, out);
        self.send_occupancy_orders(out);
        let awaited_seq = self.unsynced_submissions.last_seq().max(self.acks.last_seq());
        self.tables.journal.request_sync_of(awaited_seq, out);
    }

    /// When the next [`ClusterEvent::Deadline`] is needed, if no other event comes first.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Tick> {
        let tables = &self.tables;
        let first_end =
            tables.jobs.ended().oldest().filter(|(_, id)| !self.dependencies.is_epilog_awaited(*id));
        let mut expiry = first_end.map(|(since, _)| since.saturating_add(tables.config.ended_retention_ns));
        if let Some((since, _)) = tables.jobs.ended().oldest_requeueable() {
            expiry = expiry.min(Some(since.saturating_add(tables.config.min_job_age_ns)));
        }
        let mut start_time = self.dependencies.next_start_time();
        if (expiry.is_some() || start_time.is_some()) && tables.is_outage_length_estimated() {
            expiry = None;
            start_time = None;
        }
        let deadlines = [
            tables.nodes.leases().next_expiry(),
            tables.jobs.next_deadline(),
            tables.queue_index.next_deadline(),
            expiry,
            start_time,
            tables.pass.next_deadline(),
            self.downtime.next_deadline(),
            self.node_check_due(),
            self.held_launches.next_deadline(),
            next_reservation_end(tables).map(|(end, _)| end),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn on_deadlines(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        while let Some(node) = self.tables.nodes.pop_expired_lease(now) {
            if self.tables.should_extend_expired_leases(now) {
                let config = &self.tables.config;
                self.tables.nodes.grant_lease(now, node, config.lease_ns, config);
            } else {
                self.on_lease_ended(now, node, out);
            }
        }
        while let Some(job) = self.tables.jobs.pop_due_job(now) {
            let is_uncertain = self.downtime.is_run_time_uncertain(&self.tables, now, job);
            let has_allocation = self.tables.durable.allocations.contains_key(&job);
            if has_allocation {
                self.on_allocation_deadline(now, job, is_uncertain, out);
            } else {
                self.on_time_limit_deadline(now, job, is_uncertain, out);
            }
            self.on_orphan_deadline(now, job, out);
            if deadlines::take_due_block_check(&mut self.tables, now, job) {
                self.step_job(now, job, JobEvent::Deadline, out);
            }
            if !has_allocation
                && let Some(live) = self.tables.jobs.live(job)
                && let Some(due) = live.next_deadline()
            {
                self.tables.jobs.add_deadline(due, job);
            }
        }
    }
}
