//! The tables of accounts, users and QOS.

use super::QueueSettings;
use super::keys;
use super::kinds::{KeywordOrKind, ListKind};
use super::limits::read_limits;
use crate::key::ConfigKey;
use crate::kinds::NameKind;
use crate::reader::ConfigSection;
use dc_model::cluster::LimitResource::{Cores, Gpus, Jobs, Running};
use dc_model::cluster::LimitScope::{Total, User};
use dc_model::cluster::definitions::{AccountDefinition, QosChoice, QosDefinition, UserDefinition};
use std::collections::BTreeSet;

const MINUTES_PER_HOUR: u64 = 60;

/// The names of the accounts or of the QOS that a file defines.
pub(super) struct DefinedNames {
    noun: &'static str,
    names: BTreeSet<String>,
}

impl DefinedNames {
    pub fn new<'a>(noun: &'static str, names: impl Iterator<Item = &'a String>) -> Self {
        Self { noun, names: names.cloned().collect() }
    }

    /// Describes the first of these names that is not defined. A file that defines none may name those that commands
    /// define.
    pub fn problem<'a>(&self, named: impl IntoIterator<Item = &'a String>) -> Option<String> {
        if self.names.is_empty() {
            return None;
        }
        let unknown = named.into_iter().find(|name| !self.names.contains(*name))?;
        Some(format!("no {} is called {unknown}", self.noun))
    }

    pub fn read_list(
        &self,
        section: &mut ConfigSection<'_, '_>,
        key: &'static ConfigKey<KeywordOrKind<ListKind<NameKind>>>,
    ) -> Option<Vec<String>> {
        let list = section.value(key);
        if let Some(why) = self.problem(list.iter().flatten()) {
            section.add_problem(section.last_offset(), format!("{}.{}: {why}", key.table, key.name));
        }
        list
    }
}

/// Reads an account. `above` has the names of the accounts before it.
pub(super) fn read_account_table(
    section: &mut ConfigSection<'_, '_>,
    name: String,
    above: &BTreeSet<String>,
) -> AccountDefinition {
    let parent = section.value(&keys::ACCOUNT_PARENT);
    if let Some(parent) = &parent
        && !above.contains(parent)
    {
        let message = format!("accounts.parent: no account above this one is called {parent}");
        section.add_problem(section.last_offset(), message);
    }
    let time_max_ms = section.value(&keys::ACCOUNT_TIME_MAX);
    let short_forms = [
        (&keys::ACCOUNT_JOBS, Total, Jobs),
        (&keys::ACCOUNT_CORES, Total, Cores),
        (&keys::ACCOUNT_GPUS, Total, Gpus),
        (&keys::ACCOUNT_JOBS_PER_USER, User, Jobs),
        (&keys::ACCOUNT_RUNNING_PER_USER, User, Running),
        (&keys::ACCOUNT_CORES_PER_USER, User, Cores),
        (&keys::ACCOUNT_GPUS_PER_USER, User, Gpus),
    ];
    let lists = [&keys::ACCOUNT_PER_JOB, &keys::ACCOUNT_PER_USER, &keys::ACCOUNT_TOTAL];
    AccountDefinition {
        parent,
        users: section.value(&keys::ACCOUNT_USERS),
        default_for: section.value(&keys::ACCOUNT_DEFAULT_FOR),
        shares: section.value(&keys::ACCOUNT_SHARES),
        budget_minutes: section.value(&keys::ACCOUNT_BUDGET).map(|hours| hours * MINUTES_PER_HOUR),
        gpu_budget_minutes: section.value(&keys::ACCOUNT_GPU_BUDGET).map(|hours| hours * MINUTES_PER_HOUR),
        budget_period: section.value(&keys::ACCOUNT_BUDGET_PERIOD),
        qos: QosChoice {
            allowed: section.value(&keys::ACCOUNT_QOS),
            default: section.value(&keys::ACCOUNT_DEFAULT_QOS),
            is_relative: false,
        },
        inherits_limits: section.value(&keys::ACCOUNT_INHERIT_LIMITS),
        limits: read_limits(section, &lists, &short_forms, time_max_ms),
        ..AccountDefinition::new(name)
    }
}

pub(super) fn read_user_table(
    section: &mut ConfigSection<'_, '_>,
    name: String,
    accounts: &DefinedNames,
) -> UserDefinition {
    if name.starts_with('@') {
        let message = format!("users.name: {name} is a group: list it in the users of an account");
        section.add_problem(section.offset(), message);
    }
    let account = section.value(&keys::USER_ACCOUNT);
    if let Some(why) = accounts.problem(&account) {
        section.add_problem(section.last_offset(), format!("users.account: {why}"));
    }
    let lists = [&keys::USER_PER_JOB, &keys::USER_PER_USER, &keys::USER_TOTAL];
    UserDefinition {
        name,
        account: account.unwrap_or_default(),
        is_default_account: section.value(&keys::USER_DEFAULT),
        shares: section.value(&keys::USER_SHARES),
        qos: QosChoice {
            allowed: section.value(&keys::USER_QOS),
            default: section.value(&keys::USER_DEFAULT_QOS),
            is_relative: false,
        },
        limits: read_limits(section, &lists, &[], None),
        grants_access: true,
    }
}

pub(super) fn read_qos_table(
    section: &mut ConfigSection<'_, '_>,
    name: String,
    accounts: &DefinedNames,
    known_queues: &[QueueSettings],
) -> QosDefinition {
    let queues = section.value(&keys::QOS_QUEUES);
    let is_unknown = |name: &&String| known_queues.iter().all(|queue| queue.name != **name);
    if let Some(unknown) = queues.iter().flatten().find(is_unknown) {
        section.add_problem(section.last_offset(), format!("qos.queues: no queue is called {unknown}"));
    }
    let time_max_ms = section.value(&keys::QOS_TIME_MAX);
    let short_forms = [
        (&keys::QOS_JOBS_PER_USER, User, Jobs),
        (&keys::QOS_RUNNING_PER_USER, User, Running),
        (&keys::QOS_CORES_PER_USER, User, Cores),
        (&keys::QOS_GPUS_PER_USER, User, Gpus),
        (&keys::QOS_CORES, Total, Cores),
        (&keys::QOS_GPUS, Total, Gpus),
    ];
    let lists = [&keys::QOS_PER_JOB, &keys::QOS_PER_USER, &keys::QOS_PER_ACCOUNT, &keys::QOS_TOTAL];
    QosDefinition {
        name,
        description: String::new(),
        queues,
        users: section.value(&keys::QOS_USERS),
        accounts: accounts.read_list(section, &keys::QOS_ACCOUNTS),
        priority: section.value(&keys::QOS_PRIORITY),
        preempts: section.value(&keys::QOS_PREEMPTS),
        preempt_grace_ms: section.value(&keys::QOS_PREEMPT_GRACE),
        preempt_after_ms: section.value(&keys::QOS_PREEMPT_AFTER),
        overrides: section.value(&keys::QOS_OVERRIDES),
        limits: read_limits(section, &lists, &short_forms, time_max_ms),
    }
}
