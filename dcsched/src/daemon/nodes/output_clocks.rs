//! The time at which a job starts, by the clock of the output files that its nodes share.
//!
//! A node truncates such a file if it was last written before that time. The time must precede all of the job's own output,
//! so the first node reads the clock while the job's launches wait. Without an answer the nodes use the time of the
//! submission, and keep what was written since. docs/design/cluster-states.md has the states.

use dc_model::{JobUuid, NodeId, Tick};
use std::collections::{BTreeMap, BTreeSet};

/// Launches wait this long for a node that neither answers nor is known to have failed.
const ANSWER_WAIT_NS: u64 = 10_000_000_000;

#[derive(Clone, Copy, Debug)]
struct Question {
    node: NodeId,
    due: Tick,
}

#[derive(Default, Debug)]
pub struct OutputClocks {
    /// The jobs that have shared output files and no launch yet.
    wanted: BTreeSet<JobUuid>,
    asked: BTreeMap<JobUuid, Question>,
    /// The answers, in ns since 1970, for starters that are opened later.
    known: BTreeMap<JobUuid, u64>,
}

impl OutputClocks {
    /// Notes a job with shared output files that has certainly written nothing.
    pub fn want(&mut self, job: JobUuid) {
        self.wanted.insert(job);
    }

    /// Notes a launch. Returns whether its node has to be asked.
    pub fn on_launch(&mut self, now: Tick, job: JobUuid, node: NodeId, can_answer: bool) -> bool {
        let asks = self.wanted.remove(&job) && can_answer;
        if asks {
            self.asked.insert(job, Question { node, due: now.saturating_add(ANSWER_WAIT_NS) });
        }
        asks
    }

    /// Whether a job's launches wait for an answer.
    pub fn is_awaited(&self, job: JobUuid) -> bool {
        self.asked.contains_key(&job)
    }

    /// Takes a node's answer, which is 0 if it could not read the clock. Returns whether the job's starters get that time.
    pub fn on_answer(&mut self, job: JobUuid, node: NodeId, now_ns: u64) -> bool {
        let is_valid = self.give_up_on_starter(job, node) && now_ns > 0;
        if is_valid {
            self.known.insert(job, now_ns);
        }
        is_valid
    }

    pub fn since_ns(&self, job: JobUuid) -> Option<u64> {
        self.known.get(&job).copied()
    }

    /// Stops waiting, because launches are sent. A later answer could be later than their output, and is ignored.
    pub fn give_up(&mut self, job: JobUuid) {
        self.asked.remove(&job);
    }

    /// Stops waiting for a job's starter on this node. Returns whether it had been asked.
    pub fn give_up_on_starter(&mut self, job: JobUuid, node: NodeId) -> bool {
        let is_asked = matches!(self.asked.get(&job), Some(question) if question.node == node);
        if is_asked {
            self.give_up(job);
        }
        is_asked
    }

    pub fn give_up_on_node(&mut self, node: NodeId) {
        self.asked.retain(|_, question| question.node != node);
    }

    pub fn give_up_overdue(&mut self, now: Tick) {
        self.asked.retain(|_, question| now < question.due);
    }

    pub fn next_due(&self) -> Option<Tick> {
        self.asked.values().map(|question| question.due).min()
    }

    pub fn on_job_ended(&mut self, job: JobUuid) {
        self.wanted.remove(&job);
        self.asked.remove(&job);
        self.known.remove(&job);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: JobUuid = JobUuid([1; 16]);
    const FIRST: NodeId = NodeId(1);
    const SECOND: NodeId = NodeId(2);

    fn after_launches_on_two_nodes() -> OutputClocks {
        let mut clocks = OutputClocks::default();
        clocks.want(JOB);
        assert!(clocks.on_launch(0, JOB, FIRST, true));
        assert!(!clocks.on_launch(0, JOB, SECOND, true));
        clocks
    }

    #[test]
    fn launches_wait_for_the_first_nodes_answer() {
        let mut clocks = after_launches_on_two_nodes();
        assert!(!clocks.on_answer(JOB, SECOND, 5));
        clocks.give_up_on_node(SECOND);
        clocks.give_up_overdue(ANSWER_WAIT_NS - 1);
        assert!(clocks.is_awaited(JOB));
        assert_eq!(clocks.next_due(), Some(ANSWER_WAIT_NS));
        assert!(clocks.on_answer(JOB, FIRST, 7));
        assert!(!clocks.is_awaited(JOB));
        assert!(!clocks.on_answer(JOB, FIRST, 9));
        assert_eq!(clocks.since_ns(JOB), Some(7));
        clocks.on_job_ended(JOB);
        assert_eq!(clocks.since_ns(JOB), None);
    }

    #[test]
    fn no_answer_counts_once_launches_may_have_left() {
        let ends_of_the_wait: [fn(&mut OutputClocks); 5] = [
            |clocks| clocks.give_up(JOB),
            |clocks| assert!(clocks.give_up_on_starter(JOB, FIRST)),
            |clocks| clocks.give_up_on_node(FIRST),
            |clocks| clocks.give_up_overdue(ANSWER_WAIT_NS),
            |clocks| assert!(!clocks.on_answer(JOB, FIRST, 0)),
        ];
        for end_the_wait in ends_of_the_wait {
            let mut clocks = after_launches_on_two_nodes();
            end_the_wait(&mut clocks);
            assert!(!clocks.is_awaited(JOB));
            assert!(!clocks.on_answer(JOB, FIRST, 7));
            assert_eq!(clocks.since_ns(JOB), None);
        }
    }

    #[test]
    fn no_node_is_asked_after_a_launch_on_an_old_one() {
        let mut clocks = OutputClocks::default();
        clocks.want(JOB);
        assert!(!clocks.on_launch(0, JOB, FIRST, false));
        assert!(!clocks.on_launch(0, JOB, SECOND, true));
        assert!(!clocks.is_awaited(JOB));
    }
}
