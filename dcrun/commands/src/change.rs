//! `dcctl hold`, `release`, `requeue` and `update`: commands that change submitted jobs.

use super::batch::shape::{COUNT_MAX, parse_node_count_range};
use super::ctl::print_scheduler_answer;
use super::{CliError, CommandPrinter, SchedulerArgs, begin_time, filter};
use dc_cli::zone::local_now;
use dc_client::{ClusterError, SchedulerConnection};
use dc_model::GresCounts;
use dc_model::cluster::{
    Change, FromClient, Hold, MemoryRequest, PolicyChange, PolicyOptionTexts, PolicyRequest, SchedulingInfo,
    SizeChange, Waits,
};
use dc_model::job::Array;
use dc_model::syntax::timespec;
use dc_sys::files::escaped;
use dcrun_run::naming::{Purpose, ScheduledJob, with_job_numbers};
use std::sync::Arc;

pub(super) fn set_job_hold(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    jobs: &[String],
    held: Hold,
) -> Result<u8, CliError> {
    send_job_change(sched, printer, jobs, Change { held: Some(held), ..Change::default() })
}

pub(super) fn requeue_jobs(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    jobs: &[String],
    hold: bool,
) -> Result<u8, CliError> {
    let held = if hold { Some(Hold::ByUser) } else { None };
    send_job_change(sched, printer, jobs, Change { requeue: true, held, ..Change::default() })
}

/// Puts jobs before their owners' other waiting jobs, the first of them first.
pub(super) fn put_jobs_on_top(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    jobs: &[String],
) -> Result<u8, CliError> {
    let mut status = 0;
    for job in
        jobs.iter().flat_map(|list| filter::split_comma_list(list)).collect::<Vec<_>>().into_iter().rev()
    {
        let change = Change { top_rank: Some(0), ..Change::default() };
        status = status.max(send_job_change(sched, printer, &[job.to_owned()], change)?);
    }
    Ok(status)
}

pub(super) fn update_jobs(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    jobs: &[String],
    settings: &[String],
) -> Result<u8, CliError> {
    let mut change = Change::default();
    for setting in settings {
        let setting = if setting.to_ascii_lowercase().starts_with("dependency=") {
            let (key, list) = setting.split_once('=').unwrap_or((setting, ""));
            &format!("{key}={}", with_job_numbers(list, || sched.resolver())?)
        } else {
            setting
        };
        change = parse_update_setting(change, setting)?;
    }
    send_job_change(sched, printer, jobs, change)
}

fn send_job_change(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    jobs: &[String],
    change: Change,
) -> Result<u8, CliError> {
    let (mut ids, mut requests) = (Vec::new(), Vec::new());
    let purpose = if change.requeue { Purpose::Repeat } else { Purpose::Control };
    for ScheduledJob { id: job, mut tasks } in sched.resolve_jobs(jobs, purpose)? {
        let mut words = jobs.iter().flat_map(|list| crate::filter::split_comma_list(list));
        if change.requeue && tasks.is_none() && words.any(|word| word.parse() == Ok(job)) {
            tasks = own_task_with_number(job);
        }
        match tasks {
            None => ids.push(job),
            tasks => requests.push((vec![job], Change { tasks, ..change.clone() })),
        }
    }
    ids.sort_unstable();
    ids.dedup();
    if !ids.is_empty() {
        requests.insert(0, (ids, change));
    }
    if requests.is_empty() {
        return Err(CliError::message("say which jobs: dcqueue lists their numbers"));
    }
    let mut connection = sched.connect()?;
    dcrun_run::signals::block_sigterm_inside_job();
    let mut status = 0;
    for (jobs, change) in requests {
        status = status.max(print_scheduler_answer(printer, request_change(&mut connection, jobs, change))?);
    }
    Ok(status)
}

/// The caller's task, if it is the last of this array. That task has the array's number, and means itself when it
/// requeues its number.
#[must_use]
pub fn own_task_with_number(job: u64) -> Option<Array> {
    let variable = |name| std::env::var(name).unwrap_or_default();
    let number = job.to_string();
    // Scripts assign to Slurm's variables, for example to shift the index.
    if variable(dc_model::slurm::DC_JOB_ID_VARIABLE) != number || variable("DC_ARRAY_JOB_ID") != number {
        return None;
    }
    Array::parse(&variable("DC_ARRAY_TASK_ID")).ok()
}

/// Sends a change of jobs, and returns the scheduler's answer.
pub fn request_change(
    connection: &mut SchedulerConnection,
    jobs: Vec<u64>,
    change: Change,
) -> Result<String, ClusterError> {
    let change = Box::new(change);
    connection.request_text(|request| FromClient::Change { request, jobs, change })
}

/// Parses one KEY=VALUE argument of `dcctl update` and adds it to `change`.
pub fn parse_update_setting(change: Change, setting: &String) -> Result<Change, CliError> {
    add_setting(change, setting).map_err(CliError::message)
}

fn add_setting(mut change: Change, setting: &String) -> Result<Change, String> {
    const KEYS_HINT: &str = "the keys are time, begin, dependency, name, priority, nice, queue, account, qos, reservation, constraint, licenses, \
        nodes, tasks, tasks-per-node, cpus-per-task, mem, mem-per-cpu, mincpus, gres, nodelist, exclude, throttle and requeue";
    let (key, value) = setting
        .split_once('=')
        .ok_or_else(|| format!("{}: wanted KEY=VALUE; {KEYS_HINT}", escaped(setting)))?;
    let wrong = |why: String| format!("{}: {why}", escaped(setting));
    match key.to_ascii_lowercase().as_str() {
        "time" | "timelimit" => {
            let limit = value.parse::<timespec::TimeLimit>().map_err(|error| wrong(error.to_string()))?;
            change.time_limit_ns = Some(limit.ns().unwrap_or(0));
        }
        "begin" | "starttime" => {
            change.begin_ns = Some(begin_time::relative_begin_to_delay(
                value,
                begin_time::parse_begin_time(value, &local_now())?,
            ))
        }
        "priority" => {
            let number = value.parse().map_err(|_| wrong(format!("wanted a number from 0 to {}", u32::MAX)));
            change.priority = Some(number?);
        }
        "nice" => change.nice = Some(value.parse().map_err(|_| wrong("wanted a whole number".to_owned()))?),
        "dependency" => {
            let waits = if value.is_empty() { Ok(Waits::default()) } else { Waits::parse(value) };
            change.others = Some(waits.map_err(|error| wrong(error.to_string()))?);
        }
        "name" | "jobname" if value.is_empty() => return Err(wrong("the name is empty".to_owned())),
        "name" | "jobname" => change.name = Some(value.to_owned()),
        "queue" | "partition" => {
            let (scheduling, policy) =
                PolicyOptionTexts { queue: Some(value), ..PolicyOptionTexts::default() }.parse()?;
            change.ticket.get_or_insert_default().queue = scheduling.queue;
            if let Some(policy) = policy {
                change.policy.get_or_insert_default().queues = Some(policy.queues.clone());
            }
        }
        "qos" => {
            let given = parse_policy(PolicyOptionTexts { qos: Some(value), ..Default::default() })?;
            changed_policy(&mut change).qos = Some(given.qos);
        }
        "reservation" | "reservationname" => {
            let given = parse_policy(PolicyOptionTexts { reservation: Some(value), ..Default::default() })?;
            changed_policy(&mut change).reservation = Some(given.reservation);
        }
        "constraint" | "features" => {
            let given = parse_policy(PolicyOptionTexts { constraint: Some(value), ..Default::default() })?;
            changed_policy(&mut change).constraint = Some(given.constraint);
        }
        "licenses" => {
            let given = parse_policy(PolicyOptionTexts { licenses: Some(value), ..Default::default() })?;
            changed_policy(&mut change).licenses = Some(given.licenses);
        }
        "account" => {
            change.ticket.get_or_insert_default().account =
                SchedulingInfo::from_names(None, Some(value))?.account
        }
        "requeue" => {
            change.no_requeue = match value {
                "0" => Some(true),
                "1" | "2" => Some(false),
                _ => return Err(wrong("wanted 0 or 1".to_owned())),
            }
        }
        "throttle" | "arraytaskthrottle" => {
            change.ranks_max = Some(
                value.parse().map_err(|_| wrong("wanted a number of tasks, or 0 for no limit".to_owned()))?,
            )
        }
        key => {
            change.ticket.get_or_insert_default();
            match parse_size_setting(change.size.get_or_insert_default(), key, value) {
                Some(parsed) => parsed.map_err(wrong)?,
                None => return Err(wrong(format!("there is no such key; {KEYS_HINT}"))),
            }
        }
    }
    Ok(change)
}

fn parse_policy(texts: PolicyOptionTexts<'_>) -> Result<PolicyRequest, String> {
    let (_, policy) = texts.parse()?;
    Ok(Arc::unwrap_or_clone(policy.unwrap_or_default()))
}

/// The part of a change that holds its policy. Such a change has a ticket too.
fn changed_policy(change: &mut Change) -> &mut PolicyChange {
    change.ticket.get_or_insert_default();
    change.policy.get_or_insert_default()
}

/// Parses a setting of a job's size, by dcbatch's name or Slurm's. Returns `None` for another key.
fn parse_size_setting(size: &mut SizeChange, key: &str, value: &str) -> Option<Result<(), String>> {
    let count = || {
        let number = value.parse().ok().filter(|number| (1..=COUNT_MAX).contains(number));
        number.map(Some).ok_or_else(|| format!("wanted a number from 1 to {COUNT_MAX}"))
    };
    let memory = |per: fn(u64) -> MemoryRequest| {
        let bytes = dc_model::syntax::size::parse(value).map_err(|error| error.to_string())?;
        Ok(Some(if bytes == 0 { MemoryRequest::All } else { per(bytes) }))
    };
    let hosts = || {
        let lists = if value.is_empty() { Vec::new() } else { vec![value.to_owned()] };
        let names =
            filter::expand_hosts(&lists).map_err(|_| "wanted a list of nodes such as n[1-4]".to_owned())?;
        Ok(Some(Vec::from_iter(names.into_iter().collect::<std::collections::BTreeSet<_>>())))
    };
    Some(match &*key.replace(['-', '_'], "") {
        "nodes" | "numnodes" | "reqnodes" => {
            let range =
                parse_node_count_range(value).map_err(|_| "wanted a number of nodes, or MIN-MAX".to_owned());
            range.map(|it| size.nodes = Some(it))
        }
        "tasks" | "ntasks" | "numtasks" => count().map(|it| size.tasks = it),
        "taskspernode" | "ntaskspernode" => count().map(|it| size.tasks_per_node = it),
        "cpuspertask" => count().map(|it| size.cpus_per_task = it),
        "cpus" | "numcpus" => count().map(|it| size.cpus = it),
        "mincpus" | "mincpusnode" => count().map(|it| size.cpus_per_node_min = it),
        "nodelist" | "reqnodelist" => hosts().map(|it| size.required_nodes = it),
        "exclude" | "excnodelist" => hosts().map(|it| size.excluded_nodes = it),
        "mem" | "minmemorynode" => memory(MemoryRequest::PerNode).map(|it| size.memory = it),
        "mempercpu" | "minmemorycpu" => memory(MemoryRequest::PerCpu).map(|it| size.memory = it),
        "gres" | "trespernode" => {
            let listed = Some(value).filter(|it| !["", "none"].contains(it));
            GresCounts::from_options(None, listed)
                .map(|counts| size.gres = Some(counts))
                .map_err(String::from)
        }
        _ => return None,
    })
}
