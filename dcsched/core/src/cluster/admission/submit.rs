//! Submissions, subscribers, deadlines and stops of jobs; draining of nodes.

use crate::cluster::Tables;
use crate::cluster::admission::admit;

use crate::cluster::jobs::ended;
use crate::cluster::jobs::gather;
use crate::cluster::nodes::outage::TIME_LIMIT_DEFERRAL_NS;
use crate::cluster::preemption::stop_notes;
use crate::cluster::request::Request;
use crate::cluster::state::durable::JobEntry;
use crate::cluster::{
    ClientRequestId, Cluster, ClusterAction, DecodedSubmission, JobId, JobKind, JobSubmission, NodeId,
};
use dc_job::job::{Job, JobEvent, JobPhase};
use dc_model::cluster::ClusterRecord;
use dc_model::{StopReason, Tick, exit};

/// Updates how many clients subscribe to a job. After the last one leaves, a job that is not detached waits for a
/// while before it is stopped.
pub(crate) fn on_subscriber_count(tables: &mut Tables, now: Tick, id: JobId, count: u32) {
    let Some(entry) = tables.durable.jobs.get(&id) else { return };
    let (detached, lost) = (entry.resource_request.detached, tables.config.client_lost_ns);
    if tables.jobs.live.get(&id).is_none_or(|live| live.ended_at.is_some()) {
        return;
    }
    tables.pass.is_due |= entry.kind == JobKind::Interactive;
    tables.update_job_deadline(id, |live| {
        let had_subscriber = live.subscriber_count > 0;
        live.subscriber_count = count;
        live.had_subscriber |= had_subscriber;
        if count > 0 || detached {
            live.orphan_deadline = None;
        } else if had_subscriber || live.orphan_deadline.is_none() {
            live.orphan_deadline = Some(now.saturating_add(lost));
        }
    });
}

/// Stops a job at its time limit. While its run time is uncertain, the limit is checked again later.
pub(crate) fn on_time_limit_deadline(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    is_uncertain: bool,
) -> Vec<Request> {
    let mut requests = Vec::new();
    if tables.jobs.live.get(&id).and_then(|live| live.time_limit_deadline).is_some_and(|due| due <= now) {
        let later = is_uncertain.then_some(now + TIME_LIMIT_DEFERRAL_NS);
        tables.update_job_deadline(id, |live| live.time_limit_deadline = later);
        // A job that only waits for its user to come and merge holds no cores.
        let is_unwatched = tables.jobs.live.get(&id).is_some_and(|live| live.subscriber_count == 0);
        let awaits_merge = is_unwatched
            && tables.jobs().get(id).is_some_and(|view| view.phase() == dc_job::job::JobPhase::Merging);
        if later.is_none() && !awaits_merge && !tables.jobs().continues_after_gap(id) {
            requests.push(Request::StopJob { job: id, reason: StopReason::TimeLimit, why: String::new() });
        }
    }
    requests
}

/// Stops a job whose client has been gone for too long.
pub(crate) fn on_orphan_deadline(tables: &mut Tables, now: Tick, id: JobId) -> Vec<Request> {
    let mut requests = Vec::new();
    const SIGHUP: u8 = 1;
    if tables.jobs.live.get(&id).and_then(|live| live.orphan_deadline).is_none_or(|due| due > now) {
        return requests;
    }
    // A step's dcrun is paused with its script.
    let may_be_cut_off = tables.nodes().is_scheduler_isolated(now)
        || tables
            .jobs()
            .allocation_of(id)
            .is_some_and(|script| script != id && tables.nodes().may_be_paused(now, script));
    let later = may_be_cut_off.then(|| now + tables.config.client_lost_ns.max(TIME_LIMIT_DEFERRAL_NS));
    tables.update_job_deadline(id, |live| live.orphan_deadline = later);
    if later.is_none() {
        // The placeholder of an interactive job ignores SIGHUP.
        let (reason, command) = match tables.jobs().is_client_absent(id) {
            true => (crate::cluster::allocations::allocation::STOPPED_BY_SIGTERM, "srun or salloc"),
            false => (StopReason::Signal(SIGHUP), "dcrun"),
        };
        let s = tables.config.client_lost_ns / 1_000_000_000;
        let why = format!("no {command} has followed it for {s} s (client_lost in dc.toml)");
        requests.push(Request::StopJob { job: id, reason, why });
    }
    requests
}

/// Ends the merge of a job that is being stopped, if no client is doing that merge.
pub(crate) fn abandon_merge(tables: &mut Tables, id: JobId) -> Vec<Request> {
    let mut requests = Vec::new();
    let unfollowed =
        tables.jobs().get(id).filter(|view| view.waits_for_merge() && view.subscriber_count() == 0);
    if unfollowed.is_some_and(|view| matches!(view.phase(), JobPhase::Stopping(_))) {
        requests.push(Request::step(id, [JobEvent::MergeEnded { status: exit::DC_ERROR }]));
    }
    requests
}

/// Records that the disk is full, or has space again.
pub(crate) fn on_disk_space(tables: &mut Tables, has_space: bool) {
    tables.pass.is_due |= has_space && !tables.journal.has_disk_space();
    tables.journal.set_disk_space(has_space);
}

/// Drains a node, so that nothing new starts there, or resumes it.
pub(crate) fn on_drain(
    tables: &mut Tables,
    node: NodeId,
    drain: bool,
    reason: String,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    let Some(node_record) = tables.durable.nodes.get(&node) else { return requests };
    if !drain {
        // Whatever made the node refuse jobs may have been repaired.
        tables.jobs.live.values_mut().filter_map(|live| live.faults.as_mut()).for_each(|faults| {
            faults.refused_by.remove(&node);
            faults.suspect_nodes.remove(&node);
        });
        tables.nodes.live.entry(node).and_modify(|there| there.blamed_by.clear());
        tables.pass.is_due = true;
    }
    if node_record.drain_reason.as_ref() == drain.then_some(&reason) {
        return requests;
    }
    tables.commit_record(ClusterRecord::NodeDrain { node, drain, reason }, out);

    requests.push(Request::UpdateNode(node));
    tables.pass.is_due = true;
    requests
}

impl Cluster {
    /// Accepts a submitted job, or answers with the existing job that has the same idempotency key.
    pub(crate) fn on_submit(
        &mut self,
        now: Tick,
        request: ClientRequestId,
        mut job: JobSubmission,
        out: &mut Vec<ClusterAction>,
    ) {
        if let Some(id) = self.tables.durable.job_by_key.get(&(job.uid, job.key)).copied() {
            match self.unsynced_submissions.seq_of(|(_, job)| *job == id) {
                Some(seq) => self.unsynced_submissions.push(seq, (request, id)),
                None => out.push(ClusterAction::Accepted {
                    request,
                    job: id,
                    uuid: self.tables.durable.jobs[&id].uuid,
                }),
            }
            return;
        }
        let refused =
            |text: &str| ClusterAction::Refused { request, status: exit::DC_ERROR, text: text.to_owned() };
        if !self.tables.journal.has_disk_space() {
            out.push(refused(
                "the scheduler's disk is full: no new jobs are taken until there is space; try again later",
            ));
            return;
        }
        // Steps are exempt from the limit: a running script would continue without the work of a refused srun.
        if job.resource_request.step.is_none()
            && self.tables.durable.jobs.len() - self.tables.jobs.ended.len() >= self.tables.config.jobs_max
        {
            out.push(refused(
                "the scheduler has as many jobs as it takes (jobs_max in dc.toml): try again later",
            ));
            return;
        }
        let is_in_array = job
            .resource_request
            .allocation
            .is_some_and(|id| self.tables.jobs().decoded_kind(id) == Some(JobKind::Array))
            && job.resource_request.step.is_none();
        job.resource_request.array_task = job.resource_request.array_task.filter(|_| is_in_array);
        let mut gather = None;
        let allocation = match job.resource_request.allocation {
            _ if job.resource_request.step.is_some() || job.decoded.spec().options.is_step => {
                self.tables.admission().admit_step(&mut job)
            }
            Some(of) if self.tables.allocations().takes_gather(of) => {
                self.tables.admission().admit_gather(of, &mut job).map(|pools| gather = Some((of, pools)))
            }
            Some(id) => self
                .tables
                .admission()
                .check_allocation_accepts_jobs(id, job.uid)
                .and_then(|()| self.tables.admission().check_parent_task(&job.resource_request)),
            None => Ok(()),
        };
        if let Some(script) = job.resource_request.allocation.filter(|_| allocation.is_err()) {
            stop_notes::record_step_denied(
                &mut self.tables,
                job.uid,
                script,
                job.resource_request.parent_task(),
                out,
            );
        }
        let waits =
            || self.tables.admission().check_dependencies(&job.resource_request.waits.after, JobId::MAX);
        let admitted =
            allocation.and_then(|()| waits()).and_then(|()| admit::admit_job(&mut self.tables, &mut job));
        if let Err(text) = admitted.and_then(|()| self.tables.admission().check_job_fits(&job)) {
            out.push(ClusterAction::Refused { request, status: exit::DC_ERROR, text });
            return;
        }
        if job.resource_request.resume_state.is_empty()
            && self.tables.durable.job_by_uuid.contains_key(&job.uuid)
        {
            out.push(refused(
                "a job with this uuid was already submitted with another key: submit it as a new job",
            ));
            return;
        }
        let done_steps = match self.tables.durable.job_by_uuid.get(&job.uuid) {
            Some(resumed) => self.tables.durable.jobs[resumed].incidents().steps.all_done_steps(),
            None => Vec::new(),
        };
        if let Err(id) = ended::forget_previous_run(&mut self.tables, job.uuid, job.uid, out) {
            let text = format!("the same job has not ended yet: dcrun --attach {id} follows it");
            out.push(ClusterAction::Refused { request, status: exit::ALREADY_RUNNING, text });
            return;
        }
        let (id, waits) = (self.tables.durable.last_job + 1, !job.resource_request.waits.is_empty());
        let record = ClusterRecord::Submitted {
            job: id,
            uuid: job.uuid,
            key: job.key,
            uid: job.uid,
            resource_request: job.resource_request.clone(),
            record: job.record.clone(),
        };
        let JobSubmission { uuid, key, uid, resource_request, record: bytes, decoded } = job;
        let stored = self.tables.durable.record_bases.store(uid, bytes);
        let kind = self.tables.durable.kind_of(&resource_request);
        self.tables.durable.insert_job(
            id,
            JobEntry {
                uuid,
                key,
                uid,
                kind,
                resource_request,
                record: stored,
                incidents: None,
                started_at: None,
                end: None,
                replayed: None,
            },
        );
        self.tables.durable.complete_kind(id, decoded.spec());
        if self.tables.durable.create_script_allocation(id) {
            self.tables.allocations.add_own(id);
        }
        if let Some((of, pools)) = gather {
            gather::add_gather(&mut self.tables, of, id, pools);
        }
        self.tables.journal.append(record, 0, out);
        for (subtask, step) in done_steps {
            self.tables.commit_record(ClusterRecord::StepDone { job: id, subtask, step }, out);
        }
        self.unsynced_submissions.push(self.tables.journal.seq(), (request, id));
        match decoded {
            DecodedSubmission::Small(spec) if self.tables.jobs().can_stay_undecoded(&spec, waits) => {
                self.add_undecoded_job(now, id)
            }
            DecodedSubmission::Small(spec) => self.start_job(now, id, Job::new(*spec), out),
            DecodedSubmission::Large(job) => self.start_job(now, id, *job, out),
        }
    }

    /// Stops a job. `why` replaces earlier failures as the reported reason of its end.
    pub(crate) fn stop_job(
        &mut self,
        now: Tick,
        id: JobId,
        reason: StopReason,
        why: String,
        out: &mut Vec<ClusterAction>,
    ) {
        if let Some(live) = self.tables.jobs.live.get_mut(&id)
            && live.state().is_none_or(|state| state.phase() == JobPhase::Running)
        {
            live.faults_mut().failure_reason = why;
        }
        self.end_suspension(now, id, out);
        stop_notes::on_step_stopping(&mut self.tables, id, out);
        self.step_job(now, id, JobEvent::Stop { reason }, out);
        let requests = abandon_merge(&mut self.tables, id);
        self.perform(now, requests, out);
    }
}
