//! Submissions, subscribers, deadlines and stops of jobs; draining of nodes.

use crate::cluster::jobs::allocation::LiveAllocation;
use crate::cluster::nodes::outage::TIME_LIMIT_DEFERRAL_NS;
use crate::cluster::state::durable::JobEntry;
use crate::cluster::{
    ClientRequestId, Cluster, ClusterAction, DecodedSubmission, JobId, JobSubmission, NodeId,
};
use dc_job::job::{Job, JobEvent, JobPhase};
use dc_model::cluster::ClusterRecord;
use dc_model::{StopReason, Tick, exit};

impl Cluster {
    /// Accepts a submitted job, or answers with the existing job that has the same idempotency key.
    pub(crate) fn on_submit(
        &mut self,
        now: Tick,
        request: ClientRequestId,
        mut job: JobSubmission,
        out: &mut Vec<ClusterAction>,
    ) {
        if let Some(id) = self.durable.job_by_key.get(&(job.uid, job.key)).copied() {
            self.answer_repeated_submission(request, id, out);
            return;
        }
        let refused =
            |text: &str| ClusterAction::Refused { request, status: exit::DC_ERROR, text: text.to_owned() };
        if !self.has_disk_space {
            out.push(refused(
                "the scheduler's disk is full: no new jobs are taken until there is space; try again later",
            ));
            return;
        }
        // Steps are exempt from the limit: a running script would continue without the work of a refused srun.
        if job.resource_request.step.is_none()
            && self.durable.jobs.len() - self.ended_jobs.len() >= self.config.jobs_max
        {
            out.push(refused(
                "the scheduler has as many jobs as it takes (jobs_max in dc.toml): try again later",
            ));
            return;
        }
        let is_in_array = job.resource_request.allocation.is_some_and(|id| self.is_array(id))
            && job.resource_request.step.is_none();
        job.resource_request.array_task = job.resource_request.array_task.filter(|_| is_in_array);
        let mut gather = None;
        let allocation = match job.resource_request.allocation {
            _ if job.resource_request.step.is_some() || job.decoded.spec().options.is_step => {
                self.admit_step(&mut job)
            }
            Some(of) if self.takes_gather(of) => {
                self.admit_gather(of, &mut job).map(|pools| gather = Some((of, pools)))
            }
            Some(id) => self
                .check_allocation_accepts_jobs(id, job.uid)
                .and_then(|()| self.check_parent_task(&job.resource_request)),
            None => Ok(()),
        };
        if let Some(script) = job.resource_request.allocation.filter(|_| allocation.is_err()) {
            self.record_step_denied(job.uid, script, job.resource_request.parent_task(), out);
        }
        let waits = || self.check_dependencies(&job.resource_request.waits.after, JobId::MAX);
        let admitted = allocation.and_then(|()| waits()).and_then(|()| self.admit_job(&mut job));
        if let Err(text) = admitted.and_then(|()| self.check_job_fits(&job)) {
            out.push(ClusterAction::Refused { request, status: exit::DC_ERROR, text });
            return;
        }
        if job.resource_request.resume_state.is_empty() && self.durable.job_by_uuid.contains_key(&job.uuid) {
            out.push(refused(
                "a job with this uuid was already submitted with another key: submit it as a new job",
            ));
            return;
        }
        let done_steps = match self.durable.job_by_uuid.get(&job.uuid) {
            Some(resumed) => self.durable.jobs[resumed].incidents().steps.all_done_steps(),
            None => Vec::new(),
        };
        if let Err(id) = self.forget_previous_run(job.uuid, job.uid, out) {
            let text = format!("the same job has not ended yet: dcrun --attach {id} follows it");
            out.push(ClusterAction::Refused { request, status: exit::ALREADY_RUNNING, text });
            return;
        }
        let (id, waits) = (self.durable.last_job + 1, !job.resource_request.waits.is_empty());
        let record = ClusterRecord::Submitted {
            job: id,
            uuid: job.uuid,
            key: job.key,
            uid: job.uid,
            resource_request: job.resource_request.clone(),
            record: job.record.clone(),
        };
        let JobSubmission { uuid, key, uid, resource_request, record: bytes, decoded } = job;
        let stored = self.durable.record_bases.store(uid, bytes);
        self.durable.insert_job(
            id,
            JobEntry {
                uuid,
                key,
                uid,
                resource_request,
                record: stored,
                incidents: None,
                started_at: None,
                end: None,
                replayed: None,
            },
        );
        if self.durable.create_script_allocation(id) {
            self.allocations.insert(id, LiveAllocation::default());
        }
        if let Some((of, pools)) = gather {
            self.add_gather(of, id, pools);
        }
        self.append_to_journal(record, 0, out);
        for (subtask, step) in done_steps {
            self.commit_record(ClusterRecord::StepDone { job: id, subtask, step }, out);
        }
        self.unsynced_submissions.push_back((self.seq, request, id));
        match decoded {
            DecodedSubmission::Small(spec) if self.can_stay_undecoded(&spec, waits) => {
                self.add_undecoded_job(now, id)
            }
            DecodedSubmission::Small(spec) => self.start_job(now, id, Job::new(*spec), out),
            DecodedSubmission::Large(job) => self.start_job(now, id, *job, out),
        }
    }

    /// Answers a repeated submission with the existing job, once that is on disk.
    fn answer_repeated_submission(
        &mut self,
        request: ClientRequestId,
        id: JobId,
        out: &mut Vec<ClusterAction>,
    ) {
        match self.unsynced_submissions.iter().find(|(.., job)| *job == id).map(|(seq, ..)| *seq) {
            Some(seq) => {
                let at = self.unsynced_submissions.partition_point(|(other, ..)| *other <= seq);
                self.unsynced_submissions.insert(at, (seq, request, id));
            }
            None => {
                let Some(entry) = self.durable.jobs.get(&id) else { return };
                out.push(ClusterAction::Accepted { request, job: id, uuid: entry.uuid });
            }
        }
    }

    /// Updates how many clients subscribe to a job. After the last one leaves, a job that is not detached waits for a
    /// while before it is stopped.
    pub(crate) fn on_subscriber_count(&mut self, now: Tick, id: JobId, count: u32) {
        let Some(entry) = self.durable.jobs.get(&id) else { return };
        let (detached, lost) = (entry.resource_request.detached, self.config.client_lost_ns);
        if self.jobs.get(&id).is_none_or(|live| live.ended_at.is_some()) {
            return;
        }
        self.needs_pass |= entry.resource_request.is_interactive();
        self.update_job_deadline(id, |live| {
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

    /// Handles a job's deadlines that have passed.
    pub(crate) fn on_job_deadline(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        if self.jobs.get(&id).and_then(|live| live.time_limit_deadline).is_some_and(|due| due <= now) {
            let later = self.is_run_time_uncertain(now, id).then_some(now + TIME_LIMIT_DEFERRAL_NS);
            self.update_job_deadline(id, |live| live.time_limit_deadline = later);
            // A job that only waits for its user to come and merge holds no cores.
            let is_unwatched = self.jobs.get(&id).is_some_and(|live| live.subscriber_count == 0);
            let awaits_merge = is_unwatched
                && self.job(id).is_some_and(|view| view.phase() == dc_job::job::JobPhase::Merging);
            if later.is_none() && !awaits_merge && !self.continues_after_gap(id) {
                self.stop_job(now, id, StopReason::TimeLimit, String::new(), out);
            }
        }
        self.on_orphan_deadline(now, id, out);
        self.job_deadlines
            .extend(self.jobs.get(&id).and_then(|live| live.next_deadline()).map(|due| (due, id)));
    }

    /// Stops a job whose client has been gone for too long.
    pub(crate) fn on_orphan_deadline(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        const SIGHUP: u8 = 1;
        if self.jobs.get(&id).and_then(|live| live.orphan_deadline).is_none_or(|due| due > now) {
            return;
        }
        // A step's dcrun is paused with its script.
        let may_be_cut_off = self.is_scheduler_isolated(now)
            || self.allocation_of(id).is_some_and(|script| script != id && self.may_be_paused(now, script));
        let later = may_be_cut_off.then(|| now + self.config.client_lost_ns.max(TIME_LIMIT_DEFERRAL_NS));
        self.update_job_deadline(id, |live| live.orphan_deadline = later);
        if later.is_none() {
            // The placeholder of an interactive job ignores SIGHUP.
            let (reason, command) = match self.is_client_absent(id) {
                true => (crate::cluster::jobs::allocation::STOPPED_BY_SIGTERM, "srun or salloc"),
                false => (StopReason::Signal(SIGHUP), "dcrun"),
            };
            let s = self.config.client_lost_ns / 1_000_000_000;
            let why = format!("no {command} has followed it for {s} s (client_lost in dc.toml)");
            self.stop_job(now, id, reason, why, out);
        }
    }

    /// Cancels jobs, all before free cores are assigned, so that none of them starts because another has ended.
    pub(crate) fn on_cancel(&mut self, now: Tick, jobs: Vec<JobId>, out: &mut Vec<ClusterAction>) {
        const SIGTERM: u8 = 15;
        for id in jobs {
            self.revoke_preempt_grace((id, None), out);
            self.stop_job(now, id, StopReason::Signal(SIGTERM), String::new(), out);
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
        if let Some(live) = self.jobs.get_mut(&id)
            && live.state().is_none_or(|state| state.phase() == JobPhase::Running)
        {
            live.faults_mut().failure_reason = why;
        }
        self.end_suspension(now, id, out);
        self.on_step_stopping(id, out);
        self.step_job(now, id, JobEvent::Stop { reason }, out);
        self.abandon_merge(now, id, out);
    }

    /// Ends the merge of a job that is being stopped, if no client is doing that merge.
    pub(crate) fn abandon_merge(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        let unfollowed = self.job(id).filter(|view| view.waits_for_merge() && view.subscriber_count() == 0);
        if unfollowed.is_some_and(|view| matches!(view.phase(), JobPhase::Stopping(_))) {
            self.step_job(now, id, JobEvent::MergeEnded { status: exit::DC_ERROR }, out);
        }
    }

    /// Records that the disk is full, or has space again.
    pub(crate) fn on_disk_space(&mut self, has_space: bool) {
        self.needs_pass |= has_space && !self.has_disk_space;
        self.has_disk_space = has_space;
    }

    /// Drains a node, so that nothing new starts there, or resumes it.
    pub(crate) fn on_drain(
        &mut self,
        now: Tick,
        node: NodeId,
        drain: bool,
        reason: String,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(node_record) = self.durable.nodes.get(&node) else { return };
        if !drain {
            // Whatever made the node refuse jobs may have been repaired.
            self.jobs.values_mut().filter_map(|live| live.faults.as_mut()).for_each(|faults| {
                faults.refused_by.remove(&node);
                faults.suspect_nodes.remove(&node);
            });
            self.nodes.entry(node).and_modify(|there| there.blamed_by.clear());
            self.needs_pass = true;
        }
        if node_record.drain_reason.as_ref() == drain.then_some(&reason) {
            return;
        }
        self.commit_record(ClusterRecord::NodeDrain { node, drain, reason }, out);
        self.update_node_tier(node);
        self.notify_node_usability(now, node, out);
        self.needs_pass = true;
    }
}
