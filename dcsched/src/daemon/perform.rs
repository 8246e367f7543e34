//! Carries out the core's actions: records go into the journal, messages to nodes and commands.

use super::submission::{ScriptMemory, hello_frame};
use super::{Daemon, Failed, clock};
use dc_model::cluster::{ClusterRecord, ToClient, ToNode};
use dc_model::wire::ToStarter;
use dc_model::{JobUuid, Record};
use dcsched_core::cluster::{Action, JobId, NodeId, is_large};
use tracing::{debug, error, info, warn};

/// Frames queued for one starter are sent early above this many bytes.
const ORDER_BYTES: usize = 1 << 20;
/// The longest frame that a starter accepts.
const FRAME_BYTES_MAX: usize = (15 << 20) - 64;
/// Upper bound on the encoded size of a gang's rank, without its arguments.
const MEMBER_BYTES: usize = 4096;

/// Returns the job's option, if any, with which an older starter would destroy a file or signal the script instead of
/// its steps.
fn needs_version_6(record: &dc_model::job::JobRecord) -> Option<&'static str> {
    let options = &record.options;
    let is_for_steps = options.failure.warning.is_some_and(|it| !it.leaders_only) && options.array.is_some();
    (options.node.open_mode == Some(dc_model::job::OpenMode::Append))
        .then_some("--open-mode")
        .or(is_for_steps.then_some("--signal"))
}

impl Daemon {
    pub(super) fn perform(&mut self, action: Action) -> Result<(), Failed> {
        match action {
            Action::Append { seq, job_seq, record } => self.append(seq, job_seq, &record)?,
            // The journal is synced at the end of the loop iteration, once for all decisions.
            Action::Sync => {}
            Action::DeferredEnd { usage, outcome, ran_ns } => {
                (self.books.reported, self.books.reported_run) = (usage, Some((outcome, ran_ns)));
            }
            Action::Accepted { request, job, uuid } => {
                if let Some(asked) = self.requests.remove(&request) {
                    self.warn_submitter(asked.link, job, asked.grace_warning);
                    let message = ToClient::Accepted { request: asked.request, id: job, uuid };
                    self.send_client(asked.link, &message);
                }
            }
            Action::Refused { request, status, text } => {
                if let Some(asked) = self.requests.remove(&request) {
                    // A script learns of its stop from the refusal of a step, so that stop must be on disk.
                    let message = ToClient::Refused { request: asked.request, status, text };
                    self.answer_durably(asked.link, &message);
                }
            }
            Action::Allocated { allocation, .. } => debug!(allocation, "allocation stored"),
            Action::Granted { allocation } => info!(allocation, "allocation granted"),
            Action::AllocationEnded { allocation } => info!(allocation, "allocation ended"),
            Action::Welcome { name, node } => self.welcome(&name, node),
            Action::Disconnect { node } => {
                if let Some(link) = self.by_node.get(&node).copied() {
                    self.doom(link, "its lease has ended; it must register again");
                }
            }
            Action::Lease { node, number } => self.send_node(node, &ToNode::Lease { number }),
            Action::Open { node, job } => self.open_job(node, job),
            Action::Launch { node, job, subtask, attempt, rank, placement, before, after } => {
                let Some(described) = self.known.described(&self.core, job) else { return Ok(()) };
                let launch = dcsched_core::job::order::launch(
                    &described.record,
                    subtask,
                    attempt,
                    rank,
                    &placement,
                    before,
                    after,
                );
                if let Some((mut launch, wants)) = launch.zip(self.core.job(job).map(|view| view.wants())) {
                    launch.resources.time_s =
                        wants.task_time_s.or(launch.resources.time_s).filter(|seconds| *seconds > 0);
                    // A restarted scheduler must know whether these launches were sent.
                    if wants.no_requeue
                        || self.core.job(job).is_some_and(|view| view.interruption(subtask).is_some())
                    {
                        self.known.launch_marks.insert(described.record.uuid, self.journal.mark());
                    }
                    self.add_script_variables(job, node, &described.record, &mut launch);
                    self.remark_on_launch(node, job, subtask, attempt);
                    self.resume_preempted(node, job, (subtask, attempt), true);
                    debug!(job, %subtask, %attempt, node, "launch");
                    self.plan_warnings(job, subtask);
                    self.tell_nodes_of_job(node, job);
                    self.send_peers_for_restart(node, attempt);
                    self.order(node, described.record.uuid, &ToStarter::Launch(Box::new(launch)));
                }
            }
            Action::LaunchGang { node, job, attempt, members, nodes, before } => {
                let Some(described) = self.known.described(&self.core, job) else { return Ok(()) };
                let Some(launcher) = &described.inputs.launcher else {
                    warn!(job, "an MPI job without a launcher");
                    return Ok(());
                };
                let mut gang = dcsched_core::job::order::gang(
                    &described.record,
                    launcher,
                    attempt,
                    &members,
                    &nodes,
                    before,
                );
                self.add_step_variables(job, node, &nodes, &mut gang);
                if described.record.options.is_step {
                    // A restarted scheduler treats a step as unstarted if its launch is not in the journal.
                    self.known.launch_marks.insert(described.record.uuid, self.journal.mark());
                }
                let launches = gang.ranks.iter().flatten();
                let bytes: usize = launches
                    .map(|launch| MEMBER_BYTES + launch.args.iter().map(|arg| arg.len() + 4).sum::<usize>())
                    .sum();
                if bytes > FRAME_BYTES_MAX {
                    error!(
                        job,
                        bytes, "the ranks of an MPI job do not fit into one message: it cannot be launched"
                    );
                    return Ok(());
                }
                debug!(job, %attempt, node, ranks = gang.ranks.len(), "launch a gang");
                self.plan_warnings_again(job);
                if let Some(first) = gang.ranks.iter().flatten().next() {
                    self.resume_preempted(node, job, (first.subtask, attempt), first.rank.0 == 0);
                }
                self.tell_nodes_of_gang(node, described.record.uuid, &nodes);
                self.send_peers_for_restart(node, attempt);
                self.order(node, described.record.uuid, &ToStarter::Gang(Box::new(gang)));
            }
            Action::Stop { node, job, subtask, attempt, signal } => {
                self.remark_on_stop(node, job, subtask, attempt);
                self.order(node, job, &ToStarter::Stop { subtask, attempt, signal });
            }
            Action::Dismiss { node, job, subtask, attempt } => {
                self.order(node, job, &ToStarter::Dismiss { subtask, attempt });
            }
            Action::Save { node, job, subtask, attempt, within_ns } => {
                self.ask_to_save(node, job, (subtask, attempt), within_ns)
            }
            Action::Acknowledge { node, job, starter, seq } => {
                self.send_node(node, &ToNode::Acknowledge { job, starter, seq });
            }
            Action::Close { node, job, remove } => {
                self.send_orders(node, job);
                if let Some(id) = self.core.job_by_uuid(job)
                    && let Some(nodes) = self.opened.get_mut(&id)
                {
                    nodes.remove(&node);
                }
                self.send_node(node, &ToNode::Close { job, remove });
                self.tell_position(node);
            }
            Action::JobDurable { job, seq } => self.followers.on_durable(job, seq),
            Action::Merge { job } => {
                self.followers.want_merge(job);
                self.ask_to_merge(job);
            }
            Action::Ended { job, status } => self.on_job_ended(job, status),
        }
        Ok(())
    }

    fn append(&mut self, seq: u64, job_seq: u64, record: &ClusterRecord) -> Result<(), Failed> {
        match record {
            ClusterRecord::Job { job, record } => {
                let cells = |subtask: dc_model::SubtaskId| {
                    let view = self.core.job(*job);
                    view.and_then(|view| view.job()?.spec().needs.get(subtask.index()).map(|need| need.cells))
                        .unwrap_or(0)
                };
                self.known.on_record(*job, record, cells);
                self.note_running(*job, record);
                // A detached job may never have a subscriber, so its decisions are not kept. A late subscriber gets
                // the state.
                let is_detached = || self.core.job(*job).is_some_and(|view| view.wants().detached);
                if self.followers.knows(*job) || !is_detached() {
                    self.followers.on_record(*job, job_seq, record);
                }
            }
            ClusterRecord::Forgotten { job } => {
                self.known.on_forgotten(*job);
                self.followers.forget_job(*job);
            }
            ClusterRecord::NodeSeen { node, name } => info!(node = name, number = node, "a new node"),
            ClusterRecord::NodeUp { node } => {
                info!(node = self.node_name(*node), "up");
                self.followers.nodes.insert(*node);
            }
            ClusterRecord::NodeLost { node } => {
                warn!(node = self.node_name(*node), "lost: its lease has ended, its work goes to others");
                // A merge must not wait for results that were there.
                self.followers.nodes.insert(*node);
            }
            ClusterRecord::NodeForgotten { node } => {
                self.facts.remove(node);
                self.clocks.on_forgotten(*node);
            }
            ClusterRecord::AxisGap { error_ns: Some(ns), .. } if *ns != 0 => self.on_axis_corrected(*ns),
            ClusterRecord::NodeDrain { node, drain: true, reason } => {
                warn!(node = self.node_name(*node), reason, "drained")
            }
            ClusterRecord::Paused { job, .. } | ClusterRecord::Changed { job, .. } => {
                self.plan_warnings_again(*job)
            }
            ClusterRecord::Requeued { job } => self.warnings.on_ended(*job, None),
            ClusterRecord::Preempted { job, subtask, by, .. } => {
                self.plan_warnings_again(*job);
                self.tell_preempted(*job, *subtask, *by);
            }
            ClusterRecord::Submitted { .. }
            | ClusterRecord::Interrupted { .. }
            | ClusterRecord::StepLost { .. }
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
            | ClusterRecord::Timed { .. }
            | ClusterRecord::LeaseTold { .. }
            | ClusterRecord::NodeHome { .. }
            | ClusterRecord::NodeDrain { .. }
            | ClusterRecord::Allocation { .. }
            | ClusterRecord::AllocationHolds { .. }
            | ClusterRecord::AllocationBegan { .. }
            | ClusterRecord::AllocationFreed { .. }
            | ClusterRecord::AllocationEnded { .. } => {}
        }
        self.account_for(record)?;
        self.journal.append(seq, record)?;
        self.mail_for(record);
        let awaited = match record {
            // After a crash that lost this record, the new run would be stopped too.
            ClusterRecord::Requeued { job } => Some(job),
            // Without these the stop would count as a failure of an MPI job.
            ClusterRecord::Changed { job, change } if change.requeue => Some(job),
            ClusterRecord::Preempted { job, .. } => Some(job),
            ClusterRecord::Job { job, record: Record::Stopping { .. } } => {
                let wants = self.core.job(*job).map(|view| view.wants());
                let script = wants.and_then(|wants| self.core.job(wants.allocation?));
                // Without it the stop of an srun would count as the failure of a node.
                let is_srun = wants.is_some_and(|wants| wants.step.is_some());
                (is_srun || script.is_some_and(|script| script.wants().waits.is_requeued)).then_some(job)
            }
            _ => None,
        };
        if let Some(view) = awaited.and_then(|job| self.core.job(*job)) {
            self.known.launch_marks.insert(view.uuid(), self.journal.mark());
        }
        Ok(())
    }

    /// Tracks the start times of attempts, for listings.
    fn note_running(&mut self, job: JobId, record: &Record) {
        match record {
            // `Started` is recorded only if the attempt's restart point was not known before.
            Record::Launched { subtask, .. } | Record::Started { subtask, .. } => {
                self.started.insert((job, *subtask), clock::now());
            }
            Record::Done { subtask, .. }
            | Record::AttemptFailed { subtask, .. }
            | Record::GivenUp { subtask, .. } => {
                self.started.remove(&(job, *subtask));
                self.progress.forget(job, *subtask);
                self.warnings.on_ended(job, Some(*subtask));
            }
            _ => {}
        }
    }

    /// Has a node start a starter for a job.
    fn open_job(&mut self, node: NodeId, job: JobId) {
        let Some(described) = self.known.described(&self.core, job) else {
            error!(job, "its record cannot be read any more");
            return;
        };
        let version = self.facts.get(&node).map_or(0, |facts| facts.version);
        if let Some(option) = needs_version_6(&described.record).filter(|_| version < dc_model::VERSION_6) {
            return self.outdated.push((node, described.record.uuid, option));
        }
        let (fresh, place) = (self.known.on_opened(job, node), self.place(node, job));
        let Some(view) = self.core.job(job) else { return };
        let uuid = view.uuid();

        let script = view.wants().allocation.and_then(|id| self.core.job(id)).filter(|it| it.is_script());
        let memory = match script.and_then(|script| script.job()) {
            Some(script) => {
                let limits =
                    [script.most().mem_bytes, view.wants().step.as_ref().map_or(0, |step| step.mem_bytes)];
                ScriptMemory::OfParent(limits.into_iter().filter(|bytes| *bytes > 0).min().unwrap_or(0))
            }
            None if view.is_script() => ScriptMemory::Own,
            None => ScriptMemory::None,
        };
        let (tmp_dir, grace_max_ms) = (self.settings.job_tmp_dir.as_deref(), self.settings.grace_max_ms);
        let message = ToNode::Open {
            job: uuid,
            id: job,
            uid: view.uid(),
            record: dc_spool::job::encode(&described.record.of_node()),
            hello: hello_frame(
                &described.record,
                &described.inputs,
                fresh,
                place,
                memory,
                tmp_dir,
                grace_max_ms,
            ),
        };
        self.send_orders(node, uuid);
        self.send_node(node, &message);
        self.opened.entry(job).or_default().insert(node);
        if self.held.contains(&job) {
            const SIGSTOP: u8 = 19;
            let hold = ToStarter::Signal {
                signal: SIGSTOP,
                only: None,
                leaders_only: false,
                wants_checkpoint: false,
            };
            self.order(node, uuid, &hold);
        }
        // Subscribers must know the node before a decision names it.
        self.followers.nodes.insert(node);
    }

    /// Refuses jobs on behalf of nodes that are too old for them, so that they move to other nodes or fail.
    pub(super) fn refuse_for_outdated(&mut self) -> Result<(), Failed> {
        while let Some((node, job, option)) = self.outdated.pop() {
            let why = format!("its dcd must be upgraded for {option}");
            self.step(dcsched_core::cluster::Event::CannotOpen { node, job, why })?;
        }
        Ok(())
    }

    /// Queues a frame for a starter, to be sent at the end of the loop iteration.
    pub(super) fn order(&mut self, node: NodeId, job: JobUuid, message: &ToStarter) {
        let version = self.facts.get(&node).map_or(0, |facts| facts.version);
        if !self.by_node.contains_key(&node) || !message.is_known_to(version) {
            return;
        }
        let mut frame = Vec::new();
        message.encode(&mut frame);
        if frame.len() > FRAME_BYTES_MAX {
            error!(%job, bytes = frame.len(), "a message to a node is too long to send");
            return;
        }
        let waiting = self.orders.get(&(node, job)).map_or(0, Vec::len);
        if waiting > 0 && waiting + frame.len() > ORDER_BYTES {
            self.send_orders(node, job);
        }
        self.orders.entry((node, job)).or_default().extend_from_slice(&frame);
    }

    /// Sends the queued frames of one starter.
    pub(super) fn send_orders(&mut self, node: NodeId, job: JobUuid) {
        if let Some(frames) = self.orders.remove(&(node, job)) {
            self.send_node(node, &ToNode::Order { job, frames });
        }
    }

    /// Sends the queued frames of all starters.
    pub(super) fn send_all_orders(&mut self) {
        self.known.launch_marks.retain(|_, mark| !self.journal.is_durable(*mark));
        for ((node, job), frames) in std::mem::take(&mut self.orders) {
            if self.known.launch_marks.contains_key(&job) {
                self.orders.insert((node, job), frames);
            } else {
                self.send_node(node, &ToNode::Order { job, frames });
            }
        }
    }

    fn on_job_ended(&mut self, job: JobId, status: u8) {
        let Some(view) = self.core.job(job) else { return };
        let (uuid, subtasks) = (view.uuid(), u64::from(self.known.outline(job).subtasks));
        let reason = view.reason_of_end();
        if !reason.is_empty() && !self.opened.contains_key(&job) {
            // The job never reached a node that could report the reason.
            let frame = super::attach::failed(job, reason);
            self.pass_to_followers(job, &ToClient::Report { job: uuid, node: 0, frame });
        }
        info!(job, status, "ended");
        self.known.on_ended(job, uuid, subtasks);
        self.has_freed |= is_large(subtasks as usize);
        self.held.remove(&job);
        self.opened.remove(&job);
        self.places.on_ended(job);
        self.fences.on_ended(uuid);
        self.progress.forget_job(job);
        self.warnings.on_ended(job, None);
        let range = (uuid, 0, 0)..=(uuid, NodeId::MAX, u64::MAX);
        let old: Vec<_> = self.passed_on.range(range).map(|(key, _)| *key).collect();
        for key in old {
            self.passed_on.remove(&key);
        }
        self.followers.on_ended(job, status);
    }
}
