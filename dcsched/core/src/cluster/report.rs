//! Starters' reports. A report is acknowledged once the decisions based on it are on disk.

use super::{Action, Cluster, JobId, NodeId};
use crate::job::Event as JobEvent;
use dc_model::wire::{FileFootprint, FromStarter};
use dc_model::{JobUuid, Tick};
use std::collections::{BTreeMap, VecDeque};

/// Reports that wait to be acknowledged.
#[derive(Clone, Default, Debug)]
pub(super) struct Acks {
    /// Reports with the journal sequence number that each waits for, in rising order.
    waiting: VecDeque<(u64, NodeId, JobUuid, u64, u64)>,
    /// The last report of each starter of a gang whose first ranks have ended. The starters keep these ends
    /// for a scheduler that restarts before the last rank's end.
    of_gangs: BTreeMap<JobId, BTreeMap<Starter, u64>>,
}

type Starter = (NodeId, JobUuid, u64);

impl Acks {
    pub fn last_seq(&self) -> Option<u64> {
        self.waiting.back().map(|(seq, ..)| *seq)
    }
}

impl Cluster {
    /// Passes a starter's report to the job.
    pub(super) fn on_report(
        &mut self,
        now: Tick,
        node: NodeId,
        uuid: JobUuid,
        (starter, number): (u64, u64),
        report: FromStarter,
        out: &mut Vec<Action>,
    ) {
        let id = self.durable.by_uuid.get(&uuid).copied();
        if let Some(id) = id
            && !self.defer_end(now, node, id, &report, out)
        {
            self.on_told(now, node, id, report, out);
        }
        if number == 0 {
            return;
        }
        match id.filter(|id| self.has_unrecorded_ends(*id)) {
            Some(id) => _ = self.acks.of_gangs.entry(id).or_default().insert((node, uuid, starter), number),
            None => self.acknowledge((node, uuid, starter), number, out),
        }
    }

    fn has_unrecorded_ends(&self, id: JobId) -> bool {
        self.jobs.get(&id).and_then(|live| live.job.as_ref()).is_some_and(|job| job.has_unrecorded_ends())
            || self.deferred_ends.has_job(id)
    }

    /// Acknowledges the reports of a gang once its end is recorded.
    pub(super) fn acknowledge_gang(&mut self, id: JobId, out: &mut Vec<Action>) {
        if self.acks.of_gangs.contains_key(&id) && !self.has_unrecorded_ends(id) {
            for (starter, number) in self.acks.of_gangs.remove(&id).unwrap_or_default() {
                self.acknowledge(starter, number, out);
            }
        }
    }

    fn acknowledge(&mut self, (node, uuid, starter): Starter, number: u64, out: &mut Vec<Action>) {
        if self.durable_seq >= self.seq {
            out.push(Action::Acknowledge { node, job: uuid, starter, seq: number });
        } else {
            self.acks.waiting.push_back((self.seq, node, uuid, starter, number));
        }
    }

    pub(super) fn on_told(
        &mut self,
        now: Tick,
        node: NodeId,
        id: JobId,
        report: FromStarter,
        out: &mut Vec<Action>,
    ) {
        match report {
            FromStarter::Started { subtask, attempt, from, .. } => {
                self.step_job(now, id, JobEvent::Started { subtask, attempt, from }, out);
                self.note_launch_arrived(id, subtask, attempt);
                self.note_started(now, node, id, subtask, out);
                self.note_running(now, id);
                if self.preemption.is_on() {
                    self.lift_preemption_bar(id, subtask, out);
                }
            }
            FromStarter::Saved { subtask, attempt, has_checkpoint } => {
                self.on_saved(id, subtask, attempt, has_checkpoint)
            }
            FromStarter::Paused { length_ns, age_ns } => {
                self.on_paused(now, node, id, (length_ns, age_ns), out)
            }
            FromStarter::Vacated { subtask, attempt, stays: true } => {
                let yields = JobEvent::Yield(self.must_yield(id, node).then_some(node));
                self.step_job_all(now, id, [yields, JobEvent::Asks { subtask, attempt }], out);
            }
            // Cores cannot leave a job before the end of their subtask is reported.
            FromStarter::Vacated { subtask, attempt, .. } if !self.must_yield(id, node) => {
                self.step_job(now, id, JobEvent::Vacated { subtask, attempt }, out);
            }
            FromStarter::Ended {
                subtask,
                attempt,
                outcome,
                ran_ns,
                stopped,
                checkpoint,
                progress_cells,
                result,
                usage,
                ..
            } => {
                // Most jobs have no incidents, and need none of the look-ups that concern those.
                let has_incidents = self.durable.jobs.get(&id).is_some_and(|kept| kept.incidents.is_some());
                let is_judged = has_incidents || !outcome.success();
                let is_heard = is_judged
                    && self
                        .job(id)
                        .and_then(|view| view.job())
                        .is_some_and(|job| job.is_heard(subtask, attempt));
                if is_heard && !stopped {
                    self.judge_start(now, id, subtask, outcome, out);
                }
                if !stopped
                    && outcome.is_start_failure()
                    && self.retry_elsewhere(now, node, id, (subtask, attempt), outcome, out)
                {
                    return self.on_end_reported(now, node, id, (subtask, attempt), out);
                }
                let last_run = self.note_last_run(now, id, ran_ns, (!stopped).then_some(usage.age_ns));
                let stopped = stopped
                    || has_incidents
                        && (self.knows_of_stop(id, subtask, attempt)
                            || self.has_lost_step(id, subtask, attempt));
                if is_heard && !stopped {
                    self.note_own_end(id, Some((subtask, attempt)), out);
                }
                let outcome = match stopped {
                    true if ran_ns == 0 && self.is_script(id) => super::start_failure::UNSTARTED,
                    true => outcome,
                    false => self.judged(id, outcome),
                };
                if outcome.success() && !stopped {
                    self.measure(node, id, subtask, ran_ns);
                } else if !stopped {
                    self.note_trouble(node, id, outcome);
                }
                if let Some(live) = self.jobs.get_mut(&id) {
                    live.has_checkpoints |= checkpoint.is_some();
                    live.started.remove(&subtask);
                    live.last_end = live.last_end.max(last_run);
                    self.reported_end = Some(live.last_end);
                }
                self.tell_node_memory(now, id, outcome, out);
                let was_launched = !matches!(outcome, dc_model::Outcome::NotLaunched { .. });
                let (kept_ns, worked_ns) = (usage.kept_ns, usage.worked_ns);
                let measured = JobEvent::Measured { subtask, attempt, ran_ns, kept_ns, worked_ns };
                let ended = JobEvent::Ended {
                    subtask,
                    attempt,
                    outcome,
                    ran_ns,
                    stopped,
                    checkpoint,
                    progress_cells,
                    result,
                };
                let peak = (outcome.success() && !stopped).then_some(JobEvent::Peak {
                    subtask,
                    attempt,
                    bytes: usage.peak_bytes,
                });
                if usage.footprint != FileFootprint::default() {
                    self.step_job(
                        now,
                        id,
                        JobEvent::Footprint { subtask, attempt, footprint: usage.footprint },
                        out,
                    );
                }
                let yields = JobEvent::Yield(self.must_yield(id, node).then_some(node));
                self.step_job_all(
                    now,
                    id,
                    was_launched.then_some(measured).into_iter().chain(peak).chain([ended, yields]),
                    out,
                );
                self.reported_end = None;
                self.on_end_reported(now, node, id, (subtask, attempt), out);
            }
            FromStarter::Notice { text } => {
                if let Some(live) = self.jobs.get_mut(&id).filter(|live| live.ended.is_none()) {
                    live.faults_mut().notice = text;
                }
            }
            _ => {}
        }
    }

    /// Sends a job the limit to which its memory requests can grow: the largest node that it may use, or for a gang the
    /// smallest that it is on.
    fn tell_node_memory(&mut self, now: Tick, id: JobId, outcome: dc_model::Outcome, out: &mut Vec<Action>) {
        let Some(live) = self.jobs.get(&id) else { return };
        let Some(job) = live.job.as_ref().filter(|job| job.wants_node_memory(outcome)) else { return };
        let Some(kept) = self.durable.jobs.get(&id) else { return };
        let memory = |node: NodeId| {
            self.pool(id, node).filter(|pool| pool.all() >= job.most().cores).map(|pool| pool.memory_bytes())
        };
        let may_use = |node: &NodeId| {
            live.parts.cores_on(*node) > 0
                || self.is_usable(*node) && self.is_asked_for(id, &kept.wants.nodes, *node)
        };
        let bytes = match job.spec().is_gang() {
            true => live.parts.iter().filter_map(|(_, part)| memory(part.node)).min(),
            false => self.nodes.keys().copied().filter(may_use).filter_map(memory).max(),
        };
        self.step_job_all(now, id, bytes.map(|bytes| JobEvent::NodeMemory { bytes }), out);
    }

    /// Measures a node's speed by an attempt's run time, if the job's other attempts give an expected time.
    fn measure(&mut self, node: NodeId, id: JobId, subtask: dc_model::SubtaskId, ran_ns: u64) {
        let (Some(live), Some(node)) = (self.jobs.get(&id), self.nodes.get_mut(&node)) else { return };
        node.done += 1;
        let Some(job) = &live.job else { return };
        let Some(need) = job.spec().needs.get(subtask.index()) else { return };
        let cells = need.cells / u64::from(need.cores.max(1));
        if let Some(usual_ns) = job.cost().predict_ns(cells) {
            node.measure(ran_ns, usual_ns);
        }
    }

    /// Handles a completed journal sync: answers requests and acknowledges reports up to this sequence number.
    pub(super) fn on_durable(&mut self, now: Tick, seq: u64, out: &mut Vec<Action>) {
        self.durable_seq = self.durable_seq.max(seq);
        if let Some((_, since)) = self.syncing.take_if(|(last, _)| *last <= seq) {
            self.sync_ns = now.saturating_sub(since);
        }
        while let Some((at, request, job)) = self.submitted.front().copied() {
            if at > seq {
                break;
            }
            self.submitted.pop_front();
            if let Some(kept) = self.durable.jobs.get(&job) {
                out.push(Action::Accepted { request, job, uuid: kept.uuid });
            }
        }
        self.tell_allocated(out);
        let mut newest: BTreeMap<Starter, u64> = BTreeMap::new();
        while let Some((at, node, job, starter, number)) = self.acks.waiting.front().copied() {
            if at > seq {
                break;
            }
            self.acks.waiting.pop_front();
            newest.insert((node, job, starter), number);
        }
        for ((node, job, starter), number) in newest {
            out.push(Action::Acknowledge { node, job, starter, seq: number });
        }
        let mut jobs: BTreeMap<JobId, u64> = BTreeMap::new();
        while let Some((_, id, job_seq)) = self.pending.front().copied().filter(|(at, ..)| *at <= seq) {
            self.pending.pop_front();
            jobs.insert(id, job_seq);
        }
        for (job, seq) in jobs {
            out.push(Action::JobDurable { job, seq });
            let window = self.jobs.get_mut(&job).and_then(|live| live.window.on_sync(now, self.sync_ns));
            let window = window.map(|grants| JobEvent::Window { grants });
            self.step_job_all(now, job, window.into_iter().chain([JobEvent::Durable { seq }]), out);
        }
        self.note_usable(now, out);
    }
}
