//! Submissions, subscribers, deadlines and stops of jobs; draining of nodes.

use super::allocation::LiveAllocation;
use super::durable::Kept;
use super::gather::Gather;
use super::outage::DEFERRAL_NS;
use super::{Action, Cluster, JobId, NodeId, Request, Submission, Told};
use crate::job::{Event as JobEvent, Job, JobPhase};
use dc_model::cluster::ClusterRecord;
use dc_model::{StopReason, Tick, exit};

impl Cluster {
    /// Accepts a new job, or answers with the existing one of the same key.
    pub(super) fn on_submit(
        &mut self,
        now: Tick,
        request: Request,
        mut job: Submission,
        out: &mut Vec<Action>,
    ) {
        if let Some(id) = self.durable.by_key.get(&(job.uid, job.key)).copied() {
            self.answer(request, id, out);
            return;
        }
        let refused = |text: &str| Action::Refused { request, status: exit::DC_ERROR, text: text.to_owned() };
        if !self.has_space {
            out.push(refused(
                "the scheduler's disk is full: no new jobs are taken until there is space; try again later",
            ));
            return;
        }
        // Steps are exempt from the limit: a running script would continue without the work of a refused srun.
        if job.wants.step.is_none() && self.durable.jobs.len() - self.ended.len() >= self.config.jobs_max {
            out.push(refused(
                "the scheduler has as many jobs as it takes (jobs_max in dc.toml): try again later",
            ));
            return;
        }
        let is_in_array =
            job.wants.allocation.is_some_and(|id| self.is_array(id)) && job.wants.step.is_none();
        job.wants.array_task = job.wants.array_task.filter(|_| is_in_array);
        let mut gather = None;
        let allocation = match job.wants.allocation {
            _ if job.wants.step.is_some() || job.told.spec().options.is_step => self.admit_step(&mut job),
            Some(of) if self.is_merging(of) => {
                self.admit_gather(of, &mut job).map(|pools| gather = Some((of, pools)))
            }
            Some(id) => self.check_allocation(id, job.uid).and_then(|()| self.check_parent_task(&job.wants)),
            None => Ok(()),
        };
        if let Some(script) = job.wants.allocation.filter(|_| allocation.is_err()) {
            self.note_step_denied(job.uid, script, job.wants.parent_task(), out);
        }
        let waits = || self.check_waits(&job.wants.waits.after, JobId::MAX);
        let admitted = allocation.and_then(|()| waits()).and_then(|()| self.admit(&mut job));
        if let Err(text) = admitted.and_then(|()| self.check_fits(&job)) {
            out.push(Action::Refused { request, status: exit::DC_ERROR, text });
            return;
        }
        if job.wants.state.is_empty() && self.durable.by_uuid.contains_key(&job.uuid) {
            out.push(refused(
                "a job with this uuid was already submitted with another key: submit it as a new job",
            ));
            return;
        }
        if let Err(id) = self.forget_run(job.uuid, job.uid, out) {
            let text = format!("the same job has not ended yet: dcrun --attach {id} follows it");
            out.push(Action::Refused { request, status: exit::RUNS_ALREADY, text });
            return;
        }
        let (id, waits) = (self.durable.last_job + 1, !job.wants.waits.is_empty());
        let record = ClusterRecord::Submitted {
            job: id,
            uuid: job.uuid,
            key: job.key,
            uid: job.uid,
            wants: job.wants.clone(),
            record: job.record.clone(),
        };
        let Submission { uuid, key, uid, wants, record: bytes, told } = job;
        let stored = self.durable.bases.store(uid, bytes);
        self.durable.insert_job(
            id,
            Kept {
                uuid,
                key,
                uid,
                wants,
                record: stored,
                incidents: None,
                began: None,
                over: None,
                replayed: None,
            },
        );
        if self.durable.begin_allocation(id) {
            self.allocations.insert(id, LiveAllocation::default());
        }
        self.gathers.extend(gather.map(|(of, pools)| (of, Gather { id, pools })));
        self.append(record, 0, out);
        self.submitted.push_back((self.seq, request, id));
        match told {
            Told::Small(spec) if self.may_sleep(&spec, waits) => self.put_to_sleep(now, id),
            Told::Small(spec) => self.begin(now, id, Job::new(*spec), out),
            Told::Large(job) => self.begin(now, id, *job, out),
        }
    }

    /// Answers a repeated submission with the existing job, once that is on disk.
    fn answer(&mut self, request: Request, id: JobId, out: &mut Vec<Action>) {
        match self.submitted.iter().find(|(.., job)| *job == id).map(|(seq, ..)| *seq) {
            Some(seq) => {
                let at = self.submitted.partition_point(|(other, ..)| *other <= seq);
                self.submitted.insert(at, (seq, request, id));
            }
            None => {
                let Some(kept) = self.durable.jobs.get(&id) else { return };
                out.push(Action::Accepted { request, job: id, uuid: kept.uuid });
            }
        }
    }

    /// Updates how many clients subscribe to a job. After the last one leaves, a job that is not detached waits for a
    /// while before it is stopped.
    pub(super) fn on_followers(&mut self, now: Tick, id: JobId, count: u32) {
        let Some(kept) = self.durable.jobs.get(&id) else { return };
        let (detached, lost) = (kept.wants.detached, self.config.client_lost_ns);
        if self.jobs.get(&id).is_none_or(|live| live.ended.is_some()) {
            return;
        }
        self.is_dirty |= super::interactive::is_interactive(&kept.wants);
        self.set_due(id, |live| {
            let was_followed = live.followers > 0;
            live.followers = count;
            live.was_followed |= was_followed;
            if count > 0 || detached {
                live.orphan_due = None;
            } else if was_followed || live.orphan_due.is_none() {
                live.orphan_due = Some(now.saturating_add(lost));
            }
        });
    }

    /// Handles a job's deadlines that have passed.
    pub(super) fn on_job_due(&mut self, now: Tick, id: JobId, out: &mut Vec<Action>) {
        if self.jobs.get(&id).and_then(|live| live.time_due).is_some_and(|due| due <= now) {
            let later = self.is_run_time_open(now, id).then_some(now + DEFERRAL_NS);
            self.set_due(id, |live| live.time_due = later);
            if later.is_none() {
                self.stop_job(now, id, StopReason::TimeLimit, String::new(), out);
            }
        }
        self.on_command_due(now, id, out);
        self.due_jobs.extend(self.jobs.get(&id).and_then(|live| live.due()).map(|due| (due, id)));
    }

    /// Stops a job whose client has been gone for too long.
    pub(super) fn on_command_due(&mut self, now: Tick, id: JobId, out: &mut Vec<Action>) {
        const SIGHUP: u8 = 1;
        if self.jobs.get(&id).and_then(|live| live.orphan_due).is_none_or(|due| due > now) {
            return;
        }
        // A step's dcrun is paused with its script.
        let may_be_cut_off = self.is_isolated(now)
            || self.allocation_of(id).is_some_and(|script| script != id && self.is_out_of_touch(now, script));
        let later = may_be_cut_off.then(|| now + self.config.client_lost_ns.max(DEFERRAL_NS));
        self.set_due(id, |live| live.orphan_due = later);
        if later.is_none() {
            // The placeholder of an interactive job ignores SIGHUP.
            let (reason, command) = match self.lacks_command(id) {
                true => (super::allocation::STOPPED, "srun or salloc"),
                false => (StopReason::Signal(SIGHUP), "dcrun"),
            };
            let s = self.config.client_lost_ns / 1_000_000_000;
            let why = format!("no {command} has followed it for {s} s (client_lost in dc.toml)");
            self.stop_job(now, id, reason, why, out);
        }
    }

    /// Cancels jobs, all before free cores are assigned, so that none of them starts because another has ended.
    pub(super) fn on_cancel(&mut self, now: Tick, jobs: Vec<JobId>, out: &mut Vec<Action>) {
        const SIGTERM: u8 = 15;
        jobs.into_iter()
            .for_each(|id| self.stop_job(now, id, StopReason::Signal(SIGTERM), String::new(), out));
    }

    /// Stops a job. `why` replaces earlier failures as the reported reason of its end.
    pub(super) fn stop_job(
        &mut self,
        now: Tick,
        id: JobId,
        reason: StopReason,
        why: String,
        out: &mut Vec<Action>,
    ) {
        if let Some(live) = self.jobs.get_mut(&id)
            && live.state().is_none_or(|state| state.phase() == JobPhase::Running)
        {
            live.faults_mut().trouble = why;
        }
        self.note_step_stopping(id, out);
        self.step_job(now, id, JobEvent::Stop { reason }, out);
        self.abandon_merge(now, id, out);
    }

    /// Ends the merge of a job that is being stopped, if no client is doing that merge.
    pub(super) fn abandon_merge(&mut self, now: Tick, id: JobId, out: &mut Vec<Action>) {
        let unfollowed = self.job(id).filter(|view| view.waits_for_merge() && view.followers() == 0);
        if unfollowed.is_some_and(|view| matches!(view.phase(), JobPhase::Stopping(_))) {
            self.step_job(now, id, JobEvent::MergeEnded { status: exit::DC_ERROR }, out);
        }
    }

    /// Records that the disk is full, or has space again.
    pub(super) fn on_space(&mut self, there_is: bool) {
        self.is_dirty |= there_is && !self.has_space;
        self.has_space = there_is;
    }

    /// Drains a node, so that nothing new starts there, or resumes it.
    pub(super) fn on_drain(
        &mut self,
        now: Tick,
        node: NodeId,
        drain: bool,
        reason: String,
        out: &mut Vec<Action>,
    ) {
        let Some(seen) = self.durable.nodes.get(&node) else { return };
        if !drain {
            // Whatever made the node refuse jobs may have been repaired.
            self.jobs.values_mut().filter_map(|live| live.faults.as_mut()).for_each(|faults| {
                faults.refused_by.remove(&node);
                faults.suspects.remove(&node);
            });
            self.nodes.entry(node).and_modify(|there| there.blamed_by.clear());
            self.is_dirty = true;
        }
        if seen.drained.as_ref() == drain.then_some(&reason) {
            return;
        }
        self.commit(ClusterRecord::NodeDrain { node, drain, reason }, out);
        self.tell_withdrawn(now, node, out);
        self.is_dirty = true;
    }
}
