//! Accounts and QOS may be named in any case, as in Slurm. Requests get the site's spelling when they arrive.

use dc_model::cluster::{FromClient, ResourceRequest, SchedulerQuery};
use dcsched_core::cluster::SchedulingPolicy;
use std::sync::Arc;

/// The name that differs from `given` only in case, unless one is equal to it.
fn other_spelling<'a>(given: &str, mut names: impl Iterator<Item = &'a String> + Clone) -> Option<String> {
    if given.is_empty() || names.clone().any(|name| name == given) {
        return None;
    }
    names.find(|name| name.eq_ignore_ascii_case(given)).cloned()
}

fn correct_account(name: &mut String, site: &SchedulingPolicy) {
    if let Some(spelling) = other_spelling(name, site.accounts.iter().map(|account| &account.name)) {
        *name = spelling;
    }
}

fn correct_qos(name: &mut String, site: &SchedulingPolicy) {
    if let Some(spelling) = other_spelling(name, site.qos.iter().map(|qos| &qos.name)) {
        *name = spelling;
    }
}

fn correct_job(request: &mut ResourceRequest, site: &SchedulingPolicy) {
    correct_account(&mut request.scheduling.account, site);
    if let Some(policy) = &mut request.policy {
        correct_qos(&mut Arc::make_mut(policy).qos, site);
    }
}

pub fn correct_case_of_names(message: &mut FromClient, site: &SchedulingPolicy) {
    use SchedulerQuery::{Nodes, NodesFor, TestSubmit};
    match message {
        FromClient::Submit { resource_request, .. }
        | FromClient::Query { query: TestSubmit { resource_request, .. }, .. } => {
            correct_job(resource_request, site)
        }
        FromClient::Query { query: Nodes(scheduling), .. } => correct_account(&mut scheduling.account, site),
        FromClient::Query { query: NodesFor(scheduling, policy), .. } => {
            correct_account(&mut scheduling.account, site);
            correct_qos(&mut policy.qos, site);
        }
        FromClient::Change { change, .. } => {
            if let Some(scheduling) = &mut change.ticket {
                correct_account(&mut scheduling.account, site);
            }
            if let Some(policy) = &mut change.policy
                && let Some(name) = &mut policy.qos
            {
                correct_qos(name, site);
            }
        }
        _ => {}
    }
}
