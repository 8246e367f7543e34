//! Carries out the core's actions: records go into the journal, messages to nodes and commands.

use super::requests::submission::{HelloSettings, ScriptMemoryLimit, encode_starter_hello};
use super::{Daemon, DaemonError, clock};
use dc_model::cluster::{ClusterRecord, MoveNote, ToClient, ToNode};
use dc_model::wire::ToStarter;
use dc_model::{JobUuid, Record};
use dcsched_core::cluster::{ClusterAction, JobId, NodeId, is_large_job};
use tracing::{debug, error, info, warn};

/// The frames queued for one starter are sent before the end of the loop iteration once they exceed this many bytes.
const STARTER_BATCH_BYTES: usize = 1 << 20;
/// The longest frame that a starter accepts.
const FRAME_BYTES_MAX: usize = (15 << 20) - 64;
/// Upper bound on the encoded size of a gang's rank, without its arguments.
const GANG_RANK_BYTES_MAX: usize = 4096;

/// Returns the name of a job option, if any, that a starter of this version lacks. It would run the job outside its
/// container, destroy a file, or signal the job script instead of its steps.
fn option_unknown_to(version: u16, record: &dc_model::job::JobRecord) -> Option<&'static str> {
    let options = &record.options;
    if options.has_container && version < dc_model::VERSION_7 {
        return Some("--container");
    }
    if let Some(option) = options.option_of_version_8().filter(|_| version < dc_model::VERSION_8) {
        return Some(option);
    }
    let is_for_steps = options.failure.warning.is_some_and(|it| !it.leaders_only) && options.array.is_some();
    (options.node.open_mode == Some(dc_model::job::OutputOpenMode::Append))
        .then_some("--open-mode")
        .or(is_for_steps.then_some("--signal"))
        .filter(|_| version < dc_model::VERSION_6)
}

impl Daemon {
    pub(super) fn perform_action(&mut self, action: ClusterAction) -> Result<(), DaemonError> {
        match action {
            ClusterAction::Append { seq, job_seq, record } => self.append_decision(seq, job_seq, &record)?,
            // The journal is synced at the end of the loop iteration, once for all decisions.
            ClusterAction::Sync => {}
            ClusterAction::DeferredEnd { usage, outcome, ran_ns } => {
                (self.accounting.reported_usage, self.accounting.reported_run) =
                    (usage, Some((outcome, ran_ns)));
            }
            ClusterAction::Accepted { request, job, uuid } => {
                if let Some(asked) = self.pending_requests.remove(&request) {
                    self.warn_submitter(asked.connection, job, asked.remarks.warning);
                    let message = ToClient::Accepted { request: asked.request, id: job, uuid };
                    self.send_to_client(asked.connection, &message);
                }
            }
            ClusterAction::Refused { request, status, text } => {
                if let Some(asked) = self.pending_requests.remove(&request) {
                    let text = text + &asked.remarks.refusal_suffix;
                    // A script learns of its stop from the refusal of a step, so that stop must be on disk.
                    let message = ToClient::Refused { request: asked.request, status, text };
                    self.reply_when_durable(asked.connection, &message);
                }
            }
            ClusterAction::AllocationGranted { allocation } => info!(allocation, "allocation granted"),
            ClusterAction::AllocationEnded { allocation } => info!(allocation, "allocation ended"),
            ClusterAction::LookupFailed(failed) => error!("internal error, please report it: {failed}"),
            ClusterAction::WelcomeNode { name, node } => self.send_welcome(&name, node),
            ClusterAction::Disconnect { node } => {
                if let Some(connection) = self.node_connections.get(&node).copied() {
                    self.close_later(connection, "its lease has ended; it must register again");
                }
            }
            ClusterAction::RenewLease { node, number } => self.send_to_node(node, &ToNode::Lease { number }),
            ClusterAction::Occupancy { node, order } => self.send_occupancy_order(node, order),
            ClusterAction::OpenStarter { node, job } => self.launch_starter(node, job),
            ClusterAction::Launch { node, job, subtask, attempt, rank, placement, before, after } => {
                let Some(described) = self.job_cache.decoded_job(&self.core, job) else { return Ok(()) };
                let launch = dc_job::job::launch_order::attempt_launch_order(
                    &described.record,
                    subtask,
                    attempt,
                    rank,
                    &placement,
                    before,
                    after,
                );
                if let Some((mut launch, wants)) =
                    launch.zip(self.core.jobs().get(job).map(|view| view.resource_request()))
                {
                    launch.resources.time_limit_s =
                        wants.task_time_s.or(launch.resources.time_limit_s).filter(|seconds| *seconds > 0);
                    // A restarted scheduler must know whether these launches were sent.
                    if wants.no_requeue
                        || wants.has_task_allocations()
                        || self.core.jobs().get(job).is_some_and(|view| view.interruption(subtask).is_some())
                    {
                        self.job_cache
                            .launch_marks
                            .insert(described.record.uuid, self.journal.last_appended_record());
                    }
                    self.limit_to_memory_max(job, node, &mut launch);
                    self.add_script_variables(job, node, &described.record, &mut launch);
                    self.send_rerun_notice(node, job, subtask, attempt);
                    self.prepare_restart_after_preemption(node, job, (subtask, attempt), true);
                    debug!(job, %subtask, %attempt, node, "launch");
                    self.plan_time_limit_warnings(job, subtask);
                    self.send_job_nodes(node, job);
                    self.send_addresses_before_restart(node, attempt);
                    self.queue_for_starter(node, described.record.uuid, &ToStarter::Launch(Box::new(launch)));
                }
            }
            ClusterAction::LaunchGang { node, job, attempt, members, nodes, before } => {
                let Some(described) = self.job_cache.decoded_job(&self.core, job) else { return Ok(()) };
                let Some(launcher) = &described.inputs.launcher else {
                    warn!(job, "an MPI job without a launcher");
                    return Ok(());
                };
                let mut gang = dc_job::job::launch_order::gang_launch_order(
                    &described.record,
                    launcher,
                    attempt,
                    &members,
                    &nodes,
                    before,
                );
                gang.ranks
                    .iter_mut()
                    .flatten()
                    .for_each(|launch| self.limit_to_memory_max(job, node, launch));
                self.add_step_variables(job, node, &nodes, &described.record, &mut gang);
                if described.record.options.is_step {
                    // A restarted scheduler treats a step as unstarted if its launch is not in the journal.
                    self.job_cache
                        .launch_marks
                        .insert(described.record.uuid, self.journal.last_appended_record());
                }
                let launches = gang.ranks.iter().flatten();
                let bytes: usize = launches
                    .map(|launch| {
                        GANG_RANK_BYTES_MAX + launch.args.iter().map(|arg| arg.len() + 4).sum::<usize>()
                    })
                    .sum();
                if bytes > FRAME_BYTES_MAX {
                    error!(
                        job,
                        bytes, "the ranks of an MPI job do not fit into one message: it cannot be launched"
                    );
                    return Ok(());
                }
                debug!(job, %attempt, node, ranks = gang.ranks.len(), "launch a gang");
                self.replan_time_limit_warnings(job);
                if let Some(first) = gang.ranks.iter().flatten().next() {
                    self.prepare_restart_after_preemption(
                        node,
                        job,
                        (first.subtask, attempt),
                        first.rank.0 == 0,
                    );
                }
                self.send_gang_nodes(node, described.record.uuid, &nodes);
                self.send_addresses_before_restart(node, attempt);
                self.queue_for_starter(node, described.record.uuid, &ToStarter::Gang(Box::new(gang)));
            }
            ClusterAction::Stop { node, job, subtask, attempt, signal } => {
                self.send_stop_notice(node, job, subtask, attempt);
                self.queue_for_starter(node, job, &ToStarter::Stop { subtask, attempt, signal });
            }
            ClusterAction::DismissWorker { node, job, subtask, attempt } => {
                self.queue_for_starter(node, job, &ToStarter::Dismiss { subtask, attempt });
            }
            ClusterAction::RequestCheckpoint { node, job, subtask, attempt, within_ns } => {
                self.request_checkpoint(node, job, (subtask, attempt), within_ns)
            }
            ClusterAction::SendUserSignal { job, subtask } => self.send_user_signal_once(job, subtask),
            ClusterAction::Suspend { node, job, is_suspended } => {
                self.queue_for_starter(node, job, &ToStarter::Suspend { is_suspended })
            }
            ClusterAction::Reboot { node } => self.send_reboot(node),
            ClusterAction::RunProvider { provider, command, nodes } => {
                self.run_provider_command(provider, command, &nodes)
            }
            ClusterAction::Acknowledge { node, job, starter, seq } => {
                self.send_to_node(node, &ToNode::Acknowledge { job, starter, seq });
            }
            ClusterAction::CloseStarter { node, job, remove } => {
                self.flush_starter_outbox(node, job);
                if let Some(id) = self.core.jobs().job_by_uuid(job)
                    && let Some(nodes) = self.starter_nodes.get_mut(&id)
                {
                    nodes.remove(&node);
                }
                self.on_starter_gone(node, job);
                self.send_to_node(node, &ToNode::Close { job, remove });
                self.send_journal_position(node);
            }
            ClusterAction::JobDurable { job, seq } => self.subscribers.on_durable(job, seq),
            ClusterAction::Merge { job } => {
                self.subscribers.request_merge(job);
                self.assign_merge(job);
            }
            ClusterAction::Ended { job, status } => self.on_job_ended(job, status),
        }
        Ok(())
    }

    fn append_decision(&mut self, seq: u64, job_seq: u64, record: &ClusterRecord) -> Result<(), DaemonError> {
        match record {
            ClusterRecord::Job { job, record } => {
                let cells = |subtask: dc_model::SubtaskId| {
                    let view = self.core.jobs().get(*job);
                    view.and_then(|view| view.job()?.spec().needs.get(subtask.index()).map(|need| need.cells))
                        .unwrap_or(0)
                };
                self.job_cache.on_record(*job, record, cells);
                self.track_running_attempts(*job, record);
                // A detached job may never have a subscriber, so its decisions are not kept. A late subscriber gets
                // the state.
                let is_detached =
                    || self.core.jobs().get(*job).is_some_and(|view| view.resource_request().detached);
                if self.subscribers.is_tracking(*job) || !is_detached() {
                    self.subscribers.on_record(*job, job_seq, record);
                }
            }
            ClusterRecord::Forgotten { job } => {
                self.job_cache.on_forgotten(*job);
                self.subscribers.forget_job(*job);
            }
            ClusterRecord::NodeSeen { node, name } => info!(node = name, number = node, "a new node"),
            ClusterRecord::NodeUp { node } => {
                info!(node = self.node_name(*node), "up");
                self.subscribers.changed_nodes.insert(*node);
            }
            ClusterRecord::NodeLost { node } => {
                if self.core.nodes().shown_node_state(*node).is_none() {
                    warn!(node = self.node_name(*node), "lost: its lease has ended, its work goes to others");
                }
                // A merge must not wait for results that were there.
                self.subscribers.changed_nodes.insert(*node);
            }
            ClusterRecord::NodeForgotten { node } => {
                self.node_facts.remove(node);
                self.usage.on_node_forgotten(*node);
                self.clocks.on_forgotten(*node);
            }
            ClusterRecord::AxisGap { error_ns: Some(ns), .. } if *ns != 0 => self.on_time_axis_corrected(*ns),
            ClusterRecord::NodeDrain { node, drain: true, reason } => {
                warn!(node = self.node_name(*node), reason, "drained")
            }
            ClusterRecord::Paused { job, .. } | ClusterRecord::Changed { job, .. } => {
                self.replan_time_limit_warnings(*job)
            }
            ClusterRecord::Requeued { job } => self.warnings.on_ended(*job, None),
            ClusterRecord::Preempted { job, subtask, by, .. } => {
                self.replan_time_limit_warnings(*job);
                self.notify_preempted(*job, *subtask, *by);
            }
            ClusterRecord::Control { record } => self.on_control_record(record),
            ClusterRecord::MoveNoted { job, note } => self.on_move_noted(*job, *note),
            ClusterRecord::Submitted { .. }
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
        self.account_for_decision(record)?;
        self.journal.append(seq, record)?;
        self.queue_mail_for_decision(record);
        let awaited = match record {
            // After a crash that lost this record, the new run would be stopped too.
            ClusterRecord::Requeued { job } => Some(job),
            // Without these the stop would count as a failure of an MPI job.
            ClusterRecord::Changed { job, change } if change.requeue => Some(job),
            ClusterRecord::Preempted { job, .. }
            | ClusterRecord::MoveNoted { job, note: MoveNote::GapTaken { .. } | MoveNote::Stopped { .. } } => {
                Some(job)
            }
            ClusterRecord::Job { job, record: Record::Stopping { .. } } => {
                let wants = self.core.jobs().get(*job).map(|view| view.resource_request());
                let script = wants.and_then(|wants| self.core.jobs().get(wants.allocation?));
                // Without it the stop of an srun would count as the failure of a node.
                let is_srun = wants.is_some_and(|wants| wants.step.is_some());
                (is_srun || script.is_some_and(|script| script.resource_request().waits.is_requeued))
                    .then_some(job)
            }
            _ => None,
        };
        if let Some(view) = awaited.and_then(|job| self.core.jobs().get(*job)) {
            self.job_cache.launch_marks.insert(view.uuid(), self.journal.last_appended_record());
        }
        Ok(())
    }

    /// Tracks the start times of attempts, for listings.
    fn track_running_attempts(&mut self, job: JobId, record: &Record) {
        match record {
            // `Started` is recorded only if the attempt's restart point was not known before.
            Record::Launched { subtask, .. } | Record::Started { subtask, .. } => {
                self.attempt_start_times.insert((job, *subtask), clock::now());
            }
            Record::Done { subtask, .. }
            | Record::AttemptFailed { subtask, .. }
            | Record::GivenUp { subtask, .. } => {
                self.attempt_start_times.remove(&(job, *subtask));
                self.progress.forget(job, *subtask);
                self.warnings.on_ended(job, Some(*subtask));
            }
            _ => {}
        }
    }

    /// Gives a rank that has no request for memory the limit of its queue. Inside a script, that of the script holds.
    fn limit_to_memory_max(&self, job: JobId, node: NodeId, launch: &mut dc_model::wire::AttemptLaunch) {
        let is_inside =
            || self.core.jobs().get(job).is_some_and(|view| view.resource_request().allocation.is_some());
        let gpus = dc_model::node::gres::gpu_indices(&launch.resources.devices).len() as u64;
        if launch.resources.mem_bytes == 0
            && let Some(bytes) =
                self.core.allocations().queue_memory_max(job, node, launch.cores.max(1), gpus)
            && !is_inside()
        {
            launch.resources.mem_bytes = bytes;
        }
    }

    /// Has a node start a starter for a job.
    fn launch_starter(&mut self, node: NodeId, job: JobId) {
        let Some(described) = self.job_cache.decoded_job(&self.core, job) else {
            error!(job, "its record cannot be read any more");
            return;
        };
        let version = self.node_facts.get(&node).map_or(0, |facts| facts.version);
        if let Some(option) = option_unknown_to(version, &described.record) {
            return self.outdated_nodes.push((node, described.record.uuid, option));
        }
        let (fresh, place) =
            (self.job_cache.record_starter_node(job, node), self.starter_placement(node, job));
        let Some(view) = self.core.jobs().get(job) else { return };
        let uuid = view.uuid();

        let script = view
            .resource_request()
            .allocation
            .and_then(|id| self.core.jobs().get(id))
            .filter(|it| it.is_script());
        let memory = match script.filter(|script| script.job().is_some()) {
            Some(script) => {
                let task = view.resource_request().parent_task();
                let bytes = self.core.allocations().script_memory_limit(script.id, task, node);
                let own = view.resource_request().step.as_ref().map_or(0, |step| step.mem_bytes);
                let cpus = self.core.allocations().bound_cpus_of_script(script.id, task, node);
                let task_key = task.map(|index| dc_model::wire::ScriptMemory::task_key(index, &cpus));
                ScriptMemoryLimit::OfParent(
                    dc_model::wire::ScriptMemory { script: script.uuid(), task_key, bytes },
                    own,
                )
            }
            None if view.is_script() => ScriptMemoryLimit::Own,
            None => ScriptMemoryLimit::None,
        };
        let settings = HelloSettings {
            tmp_dir: self.settings.job_tmp_dir.as_deref(),
            grace_max_ms: self.settings.grace_max_ms,
            silence_look_ms: super::nodes::silence::look_interval_of(&self.core, &view),
        };
        let message = ToNode::Open {
            job: uuid,
            id: job,
            uid: view.uid(),
            record: dc_spool::job::encode(&described.record.abridged_for_node()),
            hello: encode_starter_hello(&described.record, &described.inputs, fresh, place, memory, settings),
        };
        self.flush_starter_outbox(node, uuid);
        self.send_to_node(node, &message);
        self.starter_nodes.entry(job).or_default().insert(node);
        if self.suspended_jobs.contains(&job) {
            const SIGSTOP: u8 = 19;
            let hold = ToStarter::Signal {
                signal: SIGSTOP,
                only: None,
                leaders_only: false,
                wants_checkpoint: false,
            };
            self.queue_for_starter(node, uuid, &hold);
        }
        // Subscribers must know the node before a decision names it.
        self.subscribers.changed_nodes.insert(node);
    }

    /// Reports to the core that nodes refuse the jobs for which their dcd is too old, so that those jobs move to other
    /// nodes or fail.
    pub(super) fn refuse_for_outdated_nodes(&mut self) -> Result<(), DaemonError> {
        while let Some((node, job, option)) = self.outdated_nodes.pop() {
            let why = format!("its dcd must be upgraded for {option}");
            self.step_core(dcsched_core::cluster::ClusterEvent::NodeRefusedJob { node, job, why })?;
        }
        Ok(())
    }

    /// Queues a frame for a starter, to be sent at the end of the loop iteration.
    pub(super) fn queue_for_starter(&mut self, node: NodeId, job: JobUuid, message: &ToStarter) {
        let version = self.node_facts.get(&node).map_or(0, |facts| facts.version);
        if !self.node_connections.contains_key(&node) || !message.is_supported_by(version) {
            return;
        }
        let mut frame = Vec::new();
        message.encode(&mut frame);
        if frame.len() > FRAME_BYTES_MAX {
            error!(%job, bytes = frame.len(), "a message to a node is too long to send");
            return;
        }
        let waiting = self.starter_outbox.get(&(node, job)).map_or(0, Vec::len);
        if waiting > 0 && waiting + frame.len() > STARTER_BATCH_BYTES {
            self.flush_starter_outbox(node, job);
        }
        self.starter_outbox.entry((node, job)).or_default().extend_from_slice(&frame);
    }

    /// Sends the queued frames of one starter.
    pub(super) fn flush_starter_outbox(&mut self, node: NodeId, job: JobUuid) {
        if let Some(frames) = self.starter_outbox.remove(&(node, job)) {
            self.send_to_node(node, &ToNode::StarterFrames { job, frames });
        }
    }

    /// Sends the queued frames of all starters.
    pub(super) fn flush_all_starter_outboxes(&mut self) {
        self.job_cache.launch_marks.retain(|_, mark| !self.journal.is_durable(*mark));
        for ((node, job), frames) in std::mem::take(&mut self.starter_outbox) {
            if self.job_cache.launch_marks.contains_key(&job) {
                self.starter_outbox.insert((node, job), frames);
            } else {
                self.send_to_node(node, &ToNode::StarterFrames { job, frames });
            }
        }
    }

    fn on_job_ended(&mut self, job: JobId, status: u8) {
        let Some(view) = self.core.jobs().get(job) else { return };
        let (uuid, subtasks) = (view.uuid(), u64::from(self.job_cache.job_size(job).subtasks));
        let reason = view.end_reason();
        if !reason.is_empty() && !self.starter_nodes.contains_key(&job) {
            // The job never reached a node that could report the reason.
            let frame = super::subscriptions::attach::job_failure_frame(job, reason);
            self.forward_to_subscribers(job, &ToClient::Report { job: uuid, node: 0, frame });
        }
        info!(job, status, "ended");
        self.job_cache.on_ended(job, uuid, subtasks);
        self.needs_heap_trim |= is_large_job(subtasks as usize);
        self.suspended_jobs.remove(&job);
        self.starter_nodes.remove(&job);
        self.sent_node_lists.on_ended(job);
        self.fences.on_ended(uuid);
        self.silences.on_job_ended(job);
        self.progress.forget_job(job);
        self.warnings.on_ended(job, None);
        let range = (uuid, 0, 0)..=(uuid, NodeId::MAX, u64::MAX);
        let old: Vec<_> = self.last_forwarded_reports.range(range).map(|(key, _)| *key).collect();
        for key in old {
            self.last_forwarded_reports.remove(&key);
        }
        self.subscribers.on_ended(job, status);
    }
}
