//! Scripts whose srun steps lose tasks with a node, or by a signal if the script has restart files. Such a run of the
//! script is stopped, and counts as interrupted whatever its status. docs/design/cluster-states.md has the table.

use crate::cluster::Cluster;
use crate::cluster::planning::preemption::stop_notes;
use dc_job::job::{JobAction, JobPhase};
use dc_model::cluster::{ClusterRecord, JobKind, RunId};
use dc_model::job::FailurePolicy;
use dc_model::wire::{EndReport, FromStarter};
use dc_model::{Attempt, JobId, NodeId, Outcome, SubtaskId, Tick};
use dcsched_state::{AllocationView, ClusterAction, JobView, Tables, script_subtask};
use std::collections::{BTreeMap, BTreeSet};

const SIGKILL: u8 = 9;
const SIGTERM: u8 = 15;
/// SIGILL, SIGABRT, SIGBUS, SIGFPE, SIGKILL and SIGSEGV. Users send the other signals to end a step on purpose.
const KILLING_SIGNALS: [u8; 6] = [4, 6, 7, 8, 9, 11];
/// After this many reruns of a script, a step that loses tasks fails instead of causing another, unless its node is
/// lost. A task may kill its own starter each time.
const SCRIPT_RERUNS_MAX: u32 = 8;

/// End reports of scripts that are held back because the scripts' steps still have tasks on other nodes. mpirun exits
/// as soon as one of its nodes dies, long before that node's lease ends.
#[derive(Default, Debug)]
pub(crate) struct DeferredScriptEnds {
    ends: BTreeMap<(JobId, SubtaskId), DeferredScriptEnd>,
    /// The script or task whose end waits for each step. An array can have thousands of ends here, so an event checks
    /// only those whose steps it has changed.
    waiting_for_step: BTreeMap<JobId, (JobId, SubtaskId)>,
    ends_to_check: BTreeSet<(JobId, SubtaskId)>,
    /// The ends of killed tasks, by step and task, that wait until a restarted scheduler has heard of their script.
    /// Whether a step was stopped for its script's end is not in the journal.
    killed_tasks: BTreeMap<(JobId, SubtaskId), ReportedEnd>,
}

#[derive(Clone, Debug)]
pub(crate) struct ReportedEnd {
    pub node: NodeId,
    received: Tick,
    report: FromStarter,
}

impl ReportedEnd {
    /// Returns the report, aged by its wait, and gives the accounting its measurements.
    pub(crate) fn release(self, now: Tick, out: &mut Vec<ClusterAction>) -> FromStarter {
        let report = self.report.with_added_age(now.saturating_sub(self.received));
        if let FromStarter::Ended(EndReport { usage, outcome, ran_ns, .. }) = report {
            out.push(ClusterAction::DeferredEnd { usage, outcome, ran_ns });
        }
        report
    }
}

/// The running steps for which the end of a script or task waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum AwaitedSteps {
    /// Steps with tasks on other nodes, and those of mpirun, which overlap. They may be lost unnoticed.
    AtRisk,
    /// Also all steps of an array's task. They need their grace period before their cores go to the next task.
    AtRiskOrInGrace,
}

#[derive(Clone, Debug)]
struct DeferredScriptEnd {
    reported: ReportedEnd,
    awaited: AwaitedSteps,
}

/// Whether a script restarts after a task of one of its srun steps has ended in this way.
fn restarts_after_task_end(script: &JobView<'_>, subtask: SubtaskId, outcome: Outcome) -> bool {
    let Some(job) = script.job() else { return false };
    let policy = job.spec().options.failure;
    let request = script.resource_request();
    let is_killed = match outcome {
        // `--retry-mem` runs the script again by its own rule.
        Outcome::OutOfMemory => !matches!(&request.shape, Some(shape) if shape.retry_mem_permille > 0),
        _ => match outcome.signal() {
            // A task that dies of its own `--signal` would do so in each run.
            Some(signal) if matches!(policy.warning, Some(warning) if warning.signal == signal) => false,
            Some(signal) => KILLING_SIGNALS.contains(&signal),
            None => false,
        },
    };
    let restarts = script.step_history().restarted_attempts(subtask).len();
    is_killed
        && policy.has_restart_files
        && !request.no_requeue
        && restarts < FailurePolicy::default().restarts as usize
}

impl DeferredScriptEnds {
    /// Defers the end of a script if steps must be over first. Returns the steps to stop; none if
    /// the end is not deferred.
    pub(crate) fn defer_script_end(
        &mut self,
        tables: &Tables,
        now: Tick,
        node: NodeId,
        id: JobId,
        report: &FromStarter,
    ) -> Vec<JobId> {
        let FromStarter::Ended(EndReport { subtask, attempt, stopped: false, .. }) = *report else {
            return Vec::new();
        };
        if !tables.steps.has_steps_of(id) {
            return Vec::new();
        }
        let awaited = AwaitedSteps::AtRiskOrInGrace;
        let steps = steps_before_end(tables, id, subtask, node, awaited);
        if steps.is_empty() {
            return Vec::new();
        }
        let is_current =
            matches!(tables.decoded_job(id), Some(job) if job.accepts_reports_of(subtask, attempt));
        if !is_current {
            return Vec::new();
        }
        let reported = ReportedEnd { node, received: now, report: report.clone() };
        self.ends.insert((id, subtask), DeferredScriptEnd { reported, awaited });
        for &step in &steps {
            self.waiting_for_step.insert(step, (id, subtask));
        }
        steps
    }

    /// Defers the end of a killed task of a stopped step while its script may have ended unnoticed, so that
    /// [`Self::on_task_killed`] decides the same whichever node reports first. Returns whether the end is deferred.
    pub(crate) fn defer_killed_task(
        &mut self,
        tables: &Tables,
        now: Tick,
        node: NodeId,
        step: JobId,
        report: &FromStarter,
    ) -> bool {
        let FromStarter::Ended(EndReport {
            subtask,
            stopped: true,
            outcome: Outcome::Signalled(SIGKILL),
            ..
        }) = *report
        else {
            return false;
        };
        if !self.is_script_unheard(tables, step) || !tables.is_being_stopped(step) {
            return false;
        }
        self.killed_tasks
            .insert((step, subtask), ReportedEnd { node, received: now, report: report.clone() });
        true
    }

    /// Whether a restarted scheduler is yet to learn if the script of a step runs or has ended.
    fn is_script_unheard(&self, tables: &Tables, step: JobId) -> bool {
        let Some((run, ..)) = tables.step_request_of(step) else { return false };
        let Some((subtask, attempt)) = current_script_run(tables, run.job, run.task) else { return false };
        let Some(script) = tables.decoded_job(run.job) else { return false };
        script.is_unreported(subtask, attempt) && !self.ends.contains_key(&(run.job, subtask))
    }

    /// Takes the next end of a killed task whose script has been heard of, with its step.
    pub(crate) fn take_due_killed_task(&mut self, tables: &Tables) -> Option<(JobId, ReportedEnd)> {
        let key = *self.killed_tasks.keys().find(|(step, _)| !self.is_script_unheard(tables, *step))?;
        let (step, _) = key;
        Some((step, self.killed_tasks.remove(&key)?))
    }

    pub(crate) fn on_job_changed(&mut self, id: JobId) {
        if let Some(script) = self.waiting_for_step.remove(&id) {
            self.ends_to_check.insert(script);
        }
    }

    /// Interrupts an ended script if a task of its step was killed while its node was away. The end of the node's lease
    /// may have killed the task, and the script may have ended only for that reason.
    pub(crate) fn on_task_killed(
        &self,
        tables: &mut Tables,
        step: JobId,
        node: NodeId,
        task: (SubtaskId, Attempt),
        out: &mut Vec<ClusterAction>,
    ) {
        let Some((run, ..)) = tables.step_request_of(step) else { return };
        let Some((subtask, _)) = current_script_run(tables, run.job, run.task) else { return };
        let Some(live_node) = tables.nodes.live(node) else { return };
        let was_away = matches!(live_node.outstanding_ends.get(&step), Some(ends) if ends.contains(&task));
        if was_away && self.ends.contains_key(&(run.job, subtask)) {
            interrupt_script(tables, step, node, out);
        }
    }

    /// Lets the ends on a node stop waiting for a grace period. If the node or a starter on it were lost first, tasks
    /// that have finished would run again.
    pub(crate) fn on_node_failing(&mut self, node: NodeId) {
        for (&script, end) in &mut self.ends {
            if end.reported.node == node {
                end.awaited = AwaitedSteps::AtRisk;
                self.ends_to_check.insert(script);
            }
        }
    }

    /// The next deferred end whose steps are over.
    pub(crate) fn next_due_end(&mut self, tables: &Tables) -> Option<((JobId, SubtaskId), ReportedEnd)> {
        while let Some((id, subtask)) = self.ends_to_check.pop_first() {
            let Some(end) = self.ends.get(&(id, subtask)) else { continue };
            let steps = steps_before_end(tables, id, subtask, end.reported.node, end.awaited);
            if steps.is_empty() {
                return Some(((id, subtask), end.reported.clone()));
            }
            for step in steps {
                self.waiting_for_step.insert(step, (id, subtask));
            }
        }
        None
    }

    /// Whether a job has reported ends that the journal lacks, so that its starters must keep their reports.
    pub(crate) fn has_unrecorded_ends(&self, tables: &Tables, id: JobId) -> bool {
        if matches!(tables.decoded_job(id), Some(job) if job.has_unrecorded_ends()) {
            return true;
        }
        let mut killed = self.killed_tasks.range((id, SubtaskId(0))..=(id, SubtaskId(u32::MAX)));
        killed.next().is_some() || !self.ends.is_empty() && self.has_end_of(id, None)
    }

    /// Whether a script, or one of these tasks of it, has ended and waits for its steps.
    pub(crate) fn has_end_of(&self, id: JobId, subtasks: Option<&[SubtaskId]>) -> bool {
        let mut ends = self.ends.range((id, SubtaskId(0))..=(id, SubtaskId(u32::MAX)));
        match subtasks {
            Some(subtasks) => ends.any(|((_, subtask), _)| subtasks.contains(subtask)),
            None => ends.next().is_some(),
        }
    }

    pub(crate) fn remove(&mut self, script: JobId, subtask: SubtaskId) {
        self.ends.remove(&(script, subtask));
    }
}

/// Whether a job is a step whose script is stopped and requeued if the step loses tasks.
pub(crate) fn does_step_loss_requeue_script(tables: &Tables, step: JobId) -> bool {
    let Some((run, ..)) = tables.step_request_of(step) else { return false };
    matches!(tables.jobs.get(run.job), Some(script) if !script.resource_request.no_kill)
}

/// The attempt of a script or task that runs, or may run, and is not being ended.
fn current_script_run(tables: &Tables, script: JobId, task: Option<u32>) -> Option<(SubtaskId, Attempt)> {
    let view = tables.job(script)?;
    if view.phase() != JobPhase::Running {
        return None;
    }
    let job = view.job()?;
    let subtask = script_subtask(job, task)?;
    let attempt = job.durable().subtasks.get(subtask.index())?.attempt;
    if !job.accepts_reports_of(subtask, attempt) || tables.is_being_requeued(script) {
        return None;
    }
    Some((subtask, attempt))
}

/// Whether a lost run of an array's task has steps of srun or dcrun that are not over. No task is launched until
/// they are, so a step never meets a later run than its own.
pub(crate) fn has_steps_of_lost_run(tables: &Tables, id: JobId) -> bool {
    let steps = &tables.steps;
    let Some(array) = tables.decoded_array(id) else { return false };
    let entry = &tables.jobs[id];
    let lost = entry.incidents().interruptions.awaiting_rerun();
    if lost.is_empty() {
        return false;
    }
    for inner in tables.allocation_for_job(id).flat_map(AllocationView::jobs) {
        if let Some(index) = tables.array_task_of(*inner)
            && let Some(subtask) = array.subtask(index)
            && lost.contains(&subtask)
            && tables.is_unfinished(*inner)
        {
            return true;
        }
    }
    let has_steps =
        |subtask: &SubtaskId| steps.steps_of_run(RunId::new(id, array.index(*subtask))).next().is_some();
    steps.has_steps_of(id) && lost.iter().any(has_steps)
}

/// The running steps that must be over before the end of a script or task on `node` counts.
fn steps_before_end(
    tables: &Tables,
    script: JobId,
    subtask: SubtaskId,
    node: NodeId,
    which: AwaitedSteps,
) -> Vec<JobId> {
    let Some(view) = tables.job(script) else { return Vec::new() };
    let Some(job) = view.job() else { return Vec::new() };
    let task = job.spec().options.array.as_ref().and_then(|array| array.index(subtask));
    let minds_losses = !view.resource_request().no_kill;
    let gives_grace = which == AwaitedSteps::AtRiskOrInGrace && task.is_some();
    let mut awaited = Vec::new();
    for id in tables.steps.steps_of_run(RunId::new(script, task)) {
        let Some(step) = tables.decoded_job(id) else { continue };
        let overlaps = matches!(tables.step_request_of(id), Some((.., request)) if request.overlaps);
        let may_be_lost = overlaps || step.durable().nodes.iter().any(|other| *other != node.0);
        if !step.is_idle() && (minds_losses && may_be_lost || gives_grace) {
            awaited.push(id);
        }
    }
    awaited
}

/// Interrupts the script of a step that has lost tasks on `node`, or cannot start without that node. Returns
/// whether the script is being stopped because of the loss.
pub(crate) fn interrupt_script(
    tables: &mut Tables,
    step: JobId,
    node: NodeId,
    out: &mut Vec<ClusterAction>,
) -> bool {
    let Some(request) = tables.jobs.get(step).map(|entry| &entry.resource_request) else {
        return false;
    };
    let (Some(id), task) = (request.allocation, request.parent_task()) else { return false };
    if tables.is_being_stopped(id) && does_step_loss_requeue_script(tables, step) {
        // The script may have ended before the signal of its stop, but without this step's work.
        let subtask = tables.script_of(step, task).and_then(|(_, subtask)| subtask);
        stop_notes::record_stop_known(tables, id, subtask, out);
    }
    let Some((subtask, attempt)) = current_script_run(tables, id, task) else {
        invalidate_late_end(tables, id, task, node, out);
        return false;
    };
    if tables.has_lost_step(id, subtask, attempt) {
        return true;
    }
    let script = tables.view_of(id);
    if script.resource_request().no_kill {
        return false;
    }
    let is_lost = !tables.is_node_in_service(node) || !tables.script_holds_node(id, node);
    let reruns = match script.interruption(subtask) {
        Some(interruption) => interruption.reruns,
        None => 0,
    };
    if !is_lost && (reruns >= SCRIPT_RERUNS_MAX || tables.has_node_refused(node, step)) {
        return false;
    }
    tables.commit_record(ClusterRecord::StepLost { job: id, subtask, attempt, node }, out);
    let why = format!("its step {step} has lost node {}", tables.node_name(node));
    let live = &mut tables.jobs[id].live;
    live.faults_mut().failure_reason = why;
    tables.jobs.request_script_check(id);
    true
}

/// Journals a lost step for a script's abandoned run, so that the run does not count as completed when its node
/// comes back. It may have ended only because its step had.
fn invalidate_late_end(
    tables: &mut Tables,
    id: JobId,
    task: Option<u32>,
    node: NodeId,
    out: &mut Vec<ClusterAction>,
) {
    let Some(script) = tables.job(id) else { return };
    if script.phase() != JobPhase::Running || script.resource_request().no_kill {
        return;
    }
    if let Some(job) = script.job()
        && let Some(subtask) = script_subtask(job, task)
        && let Some(interruption) = script.interruption(subtask)
        && let Some(attempt) = interruption.attempt
        && !tables.has_lost_step(id, subtask, attempt)
    {
        tables.commit_record(ClusterRecord::StepLost { job: id, subtask, attempt, node }, out);
    }
}

impl Cluster {
    /// Restarts a script with restart files if this end, which dc has not caused, is that of a killed srun task.
    pub(crate) fn maybe_restart_script(
        &mut self,
        now: Tick,
        step: JobId,
        node: NodeId,
        outcome: Outcome,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some((RunId { job: id, task }, ..)) = self.tables.step_request_of(step) else { return };
        let Some((subtask, attempt)) = current_script_run(&self.tables, id, task) else { return };
        let script = self.tables.view_of(id);
        let is_ending = self.tables.is_being_stopped(step)
            || script.is_cancelled(subtask)
            || self.tables.has_lost_step(id, subtask, attempt)
            || self.tables.attempt_knows_of_stop(id, subtask, attempt);
        if is_ending || !restarts_after_task_end(&script, subtask, outcome) {
            return;
        }
        let uuid = script.uuid();
        self.tables.commit_record(ClusterRecord::StepKilled { job: id, subtask, attempt, node }, out);
        if let Some((node, order)) = self.tables.task_order(id, subtask) {
            out.push(ClusterAction::UpdateTask { node, job: uuid, order });
        }
        self.tables.jobs.request_script_check(id);
        self.stop_interrupted_runs(now, id, out);
    }

    /// Lets an array rerun a lost task, after the last step of a script or task has ended.
    pub(crate) fn allow_lost_task_rerun(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        if self.tables.decoded_kind(id) == Some(JobKind::Array)
            && !self.tables.jobs[id].incidents().interruptions.is_empty()
        {
            self.refresh_job_rules(now, id, out);
        }
    }

    /// Sends SIGTERM, once each, to the runs of a script that have lost a step. After a scheduler restart such a run
    /// may be adopted only later.
    pub(crate) fn stop_interrupted_runs(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        let Some(job) = self.tables.decoded_job(id) else { return };
        let entry = &self.tables.jobs[id];
        let mut stops = Vec::new();
        for (&subtask, &(attempt, _)) in &entry.incidents().lost_steps {
            let Some(running) = job.running(subtask) else { continue };
            if running.attempt != attempt {
                continue;
            }
            let placement = &running.placement;
            let Some(live_node) = self.tables.nodes.live(NodeId(placement.node)) else { continue };
            let is_stopped = matches!(live_node.stop_signals.get(&id), Some(stops) if stops.contains_key(&(subtask, attempt)));
            if !is_stopped {
                stops.push(JobAction::Stop {
                    subtask,
                    attempt,
                    node_share: placement.node_share,
                    signal: SIGTERM,
                });
            }
        }
        for action in stops {
            self.apply_job_action(now, id, action, out);
        }
    }
}
