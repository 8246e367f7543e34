//! The states of queues: that of dc.toml, unless an operator has set another since the file's last changed.

use crate::cluster::Admission;
use crate::cluster::Queues;
use crate::cluster::Tables;
use crate::cluster::{ClusterAction, PendingReason};
use dc_model::cluster::control::{ControlRecord, QueueState, QueueStateOverride};

impl Admission<'_> {
    pub(crate) fn check_queue_accepts_jobs(self, queue: usize) -> Result<(), String> {
        match self.tables.queues().queue_state(queue) {
            state if state.accepts_jobs() => Ok(()),
            state => Err(format!(
                "{} takes no jobs (its state is {}): choose another with -p, or ask an operator",
                self.tables.queues().queue_title(queue),
                state.as_str()
            )),
        }
    }
}

impl Queues<'_> {
    pub(crate) fn queue_state(self, queue: usize) -> QueueState {
        let policy = &self.tables.queue_index.policy.queues[queue];
        self.tables.durable.control.queues.get(&policy.name).map_or(policy.state, |set| set.state)
    }

    fn queue_title(self, queue: usize) -> String {
        match &*self.tables.queue_index.policy.queues[queue].name {
            "" => "the queue".to_owned(),
            name => format!("queue {name}"),
        }
    }

    pub(crate) fn stopped_queue_reason(self, queue: usize) -> Option<PendingReason> {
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

pub(super) fn set_queue_state(
    tables: &mut Tables,
    queue: usize,
    state: QueueState,
    out: &mut Vec<ClusterAction>,
) {
    let Some(policy) = tables.queue_index.policy.queues.get(queue) else { return };
    let set = (state != policy.state).then_some(QueueStateOverride { state, configured: policy.state });
    tables.record_control(ControlRecord::QueueState { queue: policy.name.clone(), set }, out);
    update_stopped_queues(tables, out);
}

/// Drops the operators' states that dc.toml has outdated, and closes the queues in which no job may start.
pub(crate) fn update_stopped_queues(tables: &mut Tables, out: &mut Vec<ClusterAction>) {
    let policy = &tables.queue_index.policy;
    let is_outdated = |(name, set): &(&String, &QueueStateOverride)| {
        policy.find_queue(name).is_none_or(|queue| policy.queues[queue].state != set.configured)
    };
    let outdated = tables.durable.control.queues.iter().filter(is_outdated);
    for queue in outdated.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
        tables.record_control(ControlRecord::QueueState { queue, set: None }, out);
    }
    let all = 0..tables.queue_index.policy.queues.len();
    tables.queue_index.calendar.stopped_queues =
        all.filter(|it| !tables.queues().queue_state(*it).starts_jobs()).collect();
    tables.pass.is_due = true;
}
