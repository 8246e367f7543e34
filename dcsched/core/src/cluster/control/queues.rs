//! The states of queues: that of dc.toml, unless an operator has set another since the file's last changed.

use crate::cluster::{Cluster, ClusterAction, PendingReason};
use dc_model::cluster::control::{ControlRecord, QueueState, QueueStateOverride};

impl Cluster {
    pub(crate) fn queue_state(&self, queue: usize) -> QueueState {
        let policy = &self.queue_index.policy.queues[queue];
        self.durable.control.queues.get(&policy.name).map_or(policy.state, |set| set.state)
    }

    pub(super) fn set_queue_state(&mut self, queue: usize, state: QueueState, out: &mut Vec<ClusterAction>) {
        let Some(policy) = self.queue_index.policy.queues.get(queue) else { return };
        let set = (state != policy.state).then_some(QueueStateOverride { state, configured: policy.state });
        self.record_control(ControlRecord::QueueState { queue: policy.name.clone(), set }, out);
        self.update_stopped_queues(out);
    }

    /// Drops the operators' states that dc.toml has outdated, and closes the queues in which no job may start.
    pub(crate) fn update_stopped_queues(&mut self, out: &mut Vec<ClusterAction>) {
        let policy = &self.queue_index.policy;
        let is_outdated = |(name, set): &(&String, &QueueStateOverride)| {
            policy.find_queue(name).is_none_or(|queue| policy.queues[queue].state != set.configured)
        };
        let outdated = self.durable.control.queues.iter().filter(is_outdated);
        for queue in outdated.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.record_control(ControlRecord::QueueState { queue, set: None }, out);
        }
        let all = 0..self.queue_index.policy.queues.len();
        self.queue_index.calendar.stopped_queues =
            all.filter(|it| !self.queue_state(*it).starts_jobs()).collect();
        self.needs_pass = true;
    }

    fn queue_title(&self, queue: usize) -> String {
        match &*self.queue_index.policy.queues[queue].name {
            "" => "the queue".to_owned(),
            name => format!("queue {name}"),
        }
    }

    pub(crate) fn check_queue_accepts_jobs(&self, queue: usize) -> Result<(), String> {
        match self.queue_state(queue) {
            state if state.accepts_jobs() => Ok(()),
            state => Err(format!(
                "{} takes no jobs (its state is {}): choose another with -p, or ask an operator",
                self.queue_title(queue),
                state.as_str()
            )),
        }
    }

    pub(crate) fn stopped_queue_reason(&self, queue: usize) -> Option<PendingReason> {
        let code = match self.queue_state(queue) {
            QueueState::Up | QueueState::Drain => return None,
            QueueState::Down => "PartitionDown",
            QueueState::Inactive => "PartitionInactive",
        };
        Some(PendingReason {
            code,
            text: format!("{} is stopped until an operator starts it", self.queue_title(queue)),
        })
    }
}
