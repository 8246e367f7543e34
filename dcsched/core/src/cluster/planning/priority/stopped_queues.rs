//! The states of queues: that of dc.toml, unless an operator has set another since the file's last changed.

use dc_model::cluster::control::{ControlRecord, QueueState};
use dcsched_policy::PendingReason;
use dcsched_state::{ClusterAction, Tables};

pub(crate) fn check_queue_accepts_jobs(tables: &Tables, queue: usize) -> Result<(), String> {
    let state = queue_state(tables, queue);
    if state.accepts_jobs() {
        return Ok(());
    }
    Err(format!(
        "{} takes no jobs (its state is {}): choose another with -p, or ask an operator",
        queue_title(tables, queue),
        state.as_str()
    ))
}

pub(crate) fn queue_state(tables: &Tables, queue: usize) -> QueueState {
    let policy = &tables.queue_index.policy().queues[queue];
    match tables.durable.control.queues.get(&policy.name) {
        Some(set) => set.state,
        None => policy.state,
    }
}

fn queue_title(tables: &Tables, queue: usize) -> String {
    match &*tables.queue_index.policy().queues[queue].name {
        "" => "the queue".to_owned(),
        name => format!("queue {name}"),
    }
}

pub(crate) fn stopped_queue_reason(tables: &Tables, queue: usize) -> Option<PendingReason> {
    let code = match queue_state(tables, queue) {
        QueueState::Up | QueueState::Drain => return None,
        QueueState::Down => "PartitionDown",
        QueueState::Inactive => "PartitionInactive",
    };
    Some(PendingReason {
        code,
        text: format!("{} is stopped until an operator starts it", queue_title(tables, queue)),
    })
}

/// Drops the operators' states that dc.toml has outdated, and closes the queues in which no job may start.
pub(crate) fn update_stopped_queues(tables: &mut Tables, out: &mut Vec<ClusterAction>) {
    let policy = tables.queue_index.policy();
    let mut outdated = Vec::new();
    for (name, set) in &tables.durable.control.queues {
        let is_outdated = match policy.find_queue(name) {
            Some(queue) => policy.queues[queue].state != set.configured,
            None => true,
        };
        if is_outdated {
            outdated.push(name.clone());
        }
    }
    for queue in outdated {
        tables.record_control(ControlRecord::QueueState { queue, set: None }, out);
    }
    let all = 0..tables.queue_index.policy().queues.len();
    let stopped = all.filter(|queue| !queue_state(tables, *queue).starts_jobs());
    tables.queue_index.set_stopped_queues(stopped.collect());
    tables.pass.request_pass();
}
