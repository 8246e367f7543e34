//! Worlds with a queue that preempts: their rules, and the checkers of the scheduler's victims.

use crate::any::{Wanted, uuid};
use crate::run::{SECOND, World};
use crate::violation::Violation;
use dc_model::cluster::ClusterRecord;
use dc_model::{Outcome, Record};
use dcsched::sim::Random;
use dcsched_core::cluster::{Calendar, Event, Policy, Queue};

const URGENT: &str = "urgent";

pub fn rules() -> Event {
    let queues = vec![
        Queue { name: "main".to_owned(), preempt_grace_ns: 2 * SECOND, ..Queue::default() },
        Queue { name: URGENT.to_owned(), preempts: vec![0], ..Queue::default() },
    ];
    Event::Policy(Box::new((Policy { queues, ..Policy::default() }, Calendar::default())))
}

pub fn make_some_urgent(random: &mut Random, jobs: &mut [Wanted]) {
    jobs.iter_mut().filter(|_| random.chance(400)).for_each(|job| job.wants.ticket.queue = URGENT.to_owned());
}

impl World {
    /// A preemption excuses the loss of its attempts. Their stops wait for the disk, as those of dcsched do.
    pub fn check_preemption(&mut self, record: &ClusterRecord) {
        let (ClusterRecord::Preempted { job, .. }
        | ClusterRecord::Changed { job, .. }
        | ClusterRecord::Job { job, .. }) = record
        else {
            return;
        };
        let Some(at) = self.index_of(*job).filter(|_| self.faults.preempts) else { return };
        let script = self.jobs[at].step_of.map(|(script, _)| script);
        match record {
            ClusterRecord::Preempted { subtask, by, .. } => {
                let is_urgent = |at: usize| self.jobs[at].wants.ticket.queue == URGENT;
                let is_right =
                    !is_urgent(at) && script.is_none() && self.index_of(*by).is_some_and(is_urgent);
                self.checker.require(is_right, Violation::WronglyPreempted(at));
                self.checker.count(if subtask.is_some() { "subtasks preempted" } else { "jobs preempted" });
                for (_, run) in self
                    .checker
                    .runs
                    .iter_mut()
                    .filter(|(key, _)| key.0 == at && subtask.is_none_or(|it| it == key.1))
                {
                    (run.is_excused, run.is_preempted) = (true, true);
                }
            }
            ClusterRecord::Job {
                record: Record::AttemptFailed { subtask, attempt, outcome, .. }, ..
            } => {
                let is_own = matches!(outcome, Outcome::Exited(_)) || self.jobs[at].wants.no_requeue;
                let is_counted = !is_own
                    && self.checker.runs.get(&(at, *subtask, *attempt)).is_some_and(|run| run.is_preempted);
                return self
                    .checker
                    .require(!is_counted || self.faults.loses_nodes(), Violation::PreemptionCounted(at));
            }
            ClusterRecord::Changed { change, .. } if change.requeue => {}
            ClusterRecord::Job { record: Record::Stopping { .. }, .. } if script.is_some() => {}
            _ => return,
        }
        if let Some(scheduler) = &mut self.scheduler {
            scheduler.marks.insert(uuid(at), self.disk.records.len() + 1);
        }
    }
}
