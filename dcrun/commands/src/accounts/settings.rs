//! Applies one `KEY=VALUE` to an account, user or QOS. Keys have Slurm's names or those of dc.toml.

use super::error::SettingError;
use dc_model::cluster::definitions::{AccountDefinition, Definition, QosDefinition, QosOverride};
use dc_model::cluster::{BudgetPeriod, LimitResource, LimitScope, LimitTable, Limits};
use dc_model::syntax::sacctmgr::{LimitValueError, apply_name_list, find_limit_key, parse_amount};
use std::collections::BTreeSet;

/// `Fairshare=parent`, as a dump has it.
const SHARES_OF_PARENT: &str = "2147483647";
const TEXT_BYTES_MAX: usize = 1024;

/// Slurm's settings that dc does not have, with the values that ask for nothing. -1 clears each of them.
const IDLE_SETTINGS: &[(&str, &str)] = &[
    ("adminlevel", "none"),
    ("priority", "0"),
    ("preemptmode", "cluster requeue"),
    ("usagefactor limitfactor", "1 1.0 1.000000"),
    (
        "grpwall grptresrunmins grptresmins grpjobsaccrue maxjobsaccrue maxtrespernode maxtresmins maxtresminsperjob \
         mintres mintresperjob usagethreshold partition defaultwckey wckeys",
        "",
    ),
];

/// A key in lower case and without underscores, so that `default_qos` and `DefaultQOS` are one.
pub(super) fn plain_key(key: &str) -> String {
    key.to_ascii_lowercase().replace('_', "")
}

fn parse_number(value: &str, default: u64) -> Result<u64, SettingError> {
    if value == "-1" {
        return Ok(default);
    }
    let number: u32 = value.parse().map_err(|_| LimitValueError::Count)?;
    Ok(number.into())
}

fn parse_text(value: &str) -> Result<String, SettingError> {
    // A dump quotes a text, and has no escapes.
    if value.len() > TEXT_BYTES_MAX
        || value.contains(char::is_control)
        || value.contains('\'') && value.contains('"')
    {
        return Err(SettingError::Wanted(
            "one line of at most 1024 bytes, with at most one kind of quotation marks",
        ));
    }
    Ok(value.to_owned())
}

/// Whether the value makes a user or an account take part in fair share as its parent does.
pub(super) fn is_shares_of_parent(key: &str, value: &str) -> bool {
    is_shares_key(&plain_key(key)) && (value.eq_ignore_ascii_case("parent") || value == SHARES_OF_PARENT)
}

fn is_shares_key(key: &str) -> bool {
    matches!(key, "fairshare" | "share" | "shares")
}

/// Finds a limit by a key of dc.toml, such as `per_user.memory` or `cores_per_user`.
fn limit_of_toml_key(key: &str, table: LimitTable) -> Option<(LimitScope, LimitResource)> {
    use LimitResource::{Cores, Gpus, Jobs, Running, Time};
    for scope in LimitScope::ALL {
        if let Some(name) = key.strip_prefix(scope.key()).and_then(|rest| rest.strip_prefix('.')) {
            return Some((scope, LimitResource::parse(name)?));
        }
        let is_named = |resource: &LimitResource| table.short_key(scope, resource).as_deref() == Some(key);
        if let Some(resource) = [Time, Jobs, Running, Cores, Gpus].into_iter().find(is_named) {
            return Some((scope, resource));
        }
    }
    None
}

fn set_limit(
    limits: &mut Limits,
    table: LimitTable,
    (key, value): (&str, &str),
    cpus_per_core: u64,
) -> Result<(), SettingError> {
    let is_zero = value.contains('0') && value.chars().all(|c| "0:-".contains(c));
    if is_zero && (plain_key(key).starts_with("maxwall") || key.contains("time")) {
        return Err(SettingError::Wanted(
            "a time above 0, or -1 for no limit; MaxJobs=0 keeps jobs from starting",
        ));
    }
    if let Some((scope, resource)) = limit_of_toml_key(key, table) {
        let max = parse_amount(&resource, value, 1)?;
        limits.set(scope, resource, max);
        return Ok(());
    }
    if let Some(limit_key) = find_limit_key(key, table == LimitTable::Qos) {
        for change in limit_key.parse(value, cpus_per_core) {
            let (resource, max) = change?;
            limits.set(limit_key.scope, resource, max);
        }
        return Ok(());
    }
    let key = plain_key(key);
    let Some((_, idle)) =
        IDLE_SETTINGS.iter().find(|(keys, _)| keys.split_whitespace().any(|known| known == key))
    else {
        return Err(SettingError::Unknown);
    };
    let is_idle = |item: &str| {
        item.is_empty() || item.ends_with("-1") || idle.split(' ').any(|word| word.eq_ignore_ascii_case(item))
    };
    if value.split(',').all(is_idle) { Ok(()) } else { Err(SettingError::Unknown) }
}

fn set_budgets(account: &mut AccountDefinition, list: &str) -> Result<(), SettingError> {
    for item in list.split(',').filter(|item| !item.is_empty()) {
        let (name, minutes) = item.split_once('=').ok_or(LimitValueError::List)?;
        let minutes = parse_minutes(minutes, 1)?;
        match &*name.to_ascii_lowercase() {
            "cpu" => account.budget_minutes = minutes,
            "billing" => account.billing_minutes = minutes,
            "gres/gpu" => account.gpu_budget_minutes = minutes,
            _ => return Err(SettingError::Wanted("minutes of cpu, billing or gres/gpu")),
        }
    }

    Ok(())
}

fn parse_minutes(value: &str, minutes_per_unit: u64) -> Result<Option<u64>, SettingError> {
    /// The largest budget of dc.toml.
    const MINUTES_MAX: u64 = 60_000_000_000;
    if value == "-1" {
        return Ok(None);
    }
    let count: u64 = value.parse().map_err(|_| LimitValueError::Count)?;
    Ok(Some(count.saturating_mul(minutes_per_unit).min(MINUTES_MAX)))
}

fn keyword<T: Copy>(keywords: &[(&str, T)], value: &str, wanted: &'static str) -> Result<T, SettingError> {
    match keywords.iter().find(|(word, _)| word.eq_ignore_ascii_case(value)) {
        Some((_, meaning)) => Ok(*meaning),
        None => Err(SettingError::Wanted(wanted)),
    }
}

/// Returns false if the key is none of an account's own.
fn set_in_account(account: &mut AccountDefinition, key: &str, value: &str) -> Result<bool, SettingError> {
    match key {
        "description" | "descr" | "desc" => account.description = parse_text(value)?,
        "organization" | "org" => account.organization = parse_text(value)?,
        "grptresmins" => set_budgets(account, value)?,
        "grpcpumins" => account.budget_minutes = parse_minutes(value, 1)?,
        "budget" => account.budget_minutes = parse_minutes(value, 60)?,
        "gpubudget" => account.gpu_budget_minutes = parse_minutes(value, 60)?,
        "budgetperiod" if value == "-1" || value == "none" => account.budget_period = None,
        "budgetperiod" => {
            account.budget_period =
                Some(keyword(&BudgetPeriod::KEYWORDS, value, "day, week, month, quarter or year")?);
        }
        _ => return Ok(false),
    }
    Ok(true)
}

fn set_flags(qos: &mut QosDefinition, list: &str) -> Result<(), SettingError> {
    let mut flags = BTreeSet::new();
    if qos.overrides == QosOverride::Queues {
        flags.insert("overpartqos".to_owned());
    }
    apply_name_list(&mut flags, if list == "-1" { "" } else { list });
    qos.overrides = if flags.remove("overpartqos") { QosOverride::Queues } else { QosOverride::Accounts };
    // dc refuses each job that could never start under its limits.
    flags.remove("denyonlimit");
    if flags.is_empty() {
        Ok(())
    } else {
        Err(SettingError::Wanted("DenyOnLimit or OverPartQOS; dc has no other flags"))
    }
}

/// Returns false if the key is none of a QOS's own.
fn set_in_qos(qos: &mut QosDefinition, key: &str, value: &str) -> Result<bool, SettingError> {
    match key {
        "description" | "descr" | "desc" => qos.description = parse_text(value)?,
        "priority" => qos.priority = parse_number(value, 0)?,
        "preempt" | "preempts" => {
            let mut names = qos.preempts.iter().cloned().collect();
            apply_name_list(&mut names, value);
            qos.preempts = names.into_iter().collect();
        }
        "gracetime" if !value.contains(':') => {
            qos.preempt_grace_ms = Some(parse_number(value, 0)? * 1000).filter(|ms| *ms > 0);
        }
        "gracetime" | "preemptgrace" => qos.preempt_grace_ms = parse_amount(&LimitResource::Time, value, 1)?,
        "preemptexempttime" | "preemptafter" => {
            qos.preempt_after_ms = parse_amount(&LimitResource::Time, value, 1)?
        }
        "flags" => set_flags(qos, value)?,
        "overrides" => qos.overrides = keyword(&QosOverride::KEYWORDS, value, "none, accounts or queues")?,
        _ => return Ok(false),
    }
    Ok(true)
}

/// Applies a setting that concerns no other definition.
pub(super) fn apply_setting(
    definition: &mut Definition,
    (key, value): (&str, &str),
    cpus_per_core: u64,
) -> Result<(), SettingError> {
    let plain = plain_key(key);
    let shares = || if is_shares_of_parent(key, value) { Ok(1) } else { parse_number(value, 1) };
    match definition {
        Definition::Account(account) if is_shares_key(&plain) => account.shares = shares()?,
        Definition::User(user) if is_shares_key(&plain) => user.shares = shares()?,
        Definition::User(user) => set_limit(&mut user.limits, LimitTable::User, (key, value), cpus_per_core)?,
        Definition::Account(account) => {
            if !set_in_account(account, &plain, value)? {
                set_limit(&mut account.limits, LimitTable::Account, (key, value), cpus_per_core)?;
            }
        }
        Definition::Qos(qos) => {
            if !set_in_qos(qos, &plain, value)? {
                set_limit(&mut qos.limits, LimitTable::Qos, (key, value), cpus_per_core)?;
            }
        }
    }
    Ok(())
}
