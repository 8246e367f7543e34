//! The queues that would take a user's job.

use dc_model::JobId;
use dcsched_state::{JobEntry, Tables};

/// Says why a stored job cannot use an account, a queue or a QOS.
fn closed_text(what: &str, name: &str, exists: bool) -> String {
    let why = if exists { "is not open to the job's user" } else { "is not in dc.toml" };
    format!("{what} {name} {why}")
}

/// Why a stored job would not be admitted to a queue.
pub(crate) fn queue_refusal_reason(
    tables: &Tables,
    entry: &JobEntry,
    queue_name: &str,
) -> Option<(String, &'static str)> {
    const UPDATE_KEYS: &str = "queue=NAME or account=NAME";
    let policy = tables.queue_index.policy();
    let request = &entry.resource_request;
    let account_name = &request.scheduling.account;
    let Ok(account) = policy.choose_account(entry.uid, account_name) else {
        if account_name.is_empty() {
            return Some(("its user has access to no account".to_owned(), UPDATE_KEYS));
        }
        let exists = policy.find_account(account_name).is_some();
        return Some((closed_text("account", account_name, exists), UPDATE_KEYS));
    };
    // A job that was submitted before queues were configured belongs to the first queue.
    let queue_name = if queue_name.is_empty() { &policy.queues[0].name } else { queue_name };
    let Ok(queue) = policy.choose_queue(entry.uid, account, queue_name) else {
        let exists = policy.find_queue(queue_name).is_some();
        return Some((closed_text("queue", queue_name, exists), UPDATE_KEYS));
    };
    let asked = request.policy();
    if !asked.qos.is_empty() && policy.choose_qos((entry.uid, account, queue), asked).is_err() {
        let exists = policy.qos_of(asked).is_some();
        return Some((closed_text("QOS", &asked.qos, exists), "qos=NAME"));
    }
    policy.unavailable_resource_reason(entry.uid, account, request.policy.as_ref()?)
}

/// The queues that admit a multi-queue job that has not started, in the job's order.
pub(crate) fn candidate_queues(tables: &Tables, id: JobId) -> Vec<usize> {
    if !tables.is_queue_undecided(id) {
        return Vec::new();
    }
    let entry = &tables.jobs[id];
    let mut queues = Vec::new();
    for name in &entry.resource_request.policy().queues {
        if queue_refusal_reason(tables, entry, name).is_none() {
            queues.extend(tables.queue_index.policy().find_queue(name));
        }
    }
    queues
}
