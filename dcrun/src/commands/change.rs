//! `dcctl hold`, `release`, `requeue` and `update`: commands that change submitted jobs.

use super::ctl::tell;
use super::{Failed, Said, SchedArgs, begin, filter};
use dc_client::Connection;
use dc_model::cluster::{Change, FromClient, Hold, PolicyTexts, Ticket, Waits};
use dc_model::job::Array;
use dc_model::timespec;
use dc_sys::files::shown;
use jiff::Zoned;

pub(super) fn hold(
    sched: &SchedArgs,
    said: &mut Said<'_>,
    jobs: &[String],
    held: Hold,
) -> Result<u8, Failed> {
    ask(sched, said, jobs, Change { held: Some(held), ..Change::default() })
}

pub(super) fn requeue(
    sched: &SchedArgs,
    said: &mut Said<'_>,
    jobs: &[String],
    hold: bool,
) -> Result<u8, Failed> {
    let held = hold.then_some(Hold::ByUser);
    ask(sched, said, jobs, Change { requeue: true, held, ..Change::default() })
}

pub(super) fn update(
    sched: &SchedArgs,
    said: &mut Said<'_>,
    jobs: &[String],
    settings: &[String],
) -> Result<u8, Failed> {
    let change = settings.iter().try_fold(Change::default(), read).map_err(Failed::own)?;
    ask(sched, said, jobs, change)
}

fn ask(sched: &SchedArgs, said: &mut Said<'_>, jobs: &[String], change: Change) -> Result<u8, Failed> {
    let (mut ids, mut requests) = (Vec::new(), Vec::new());
    for word in jobs.iter().flat_map(|list| filter::items(list)) {
        let (job, tasks) = match filter::tasks(word)? {
            Some((job, tasks)) => (job, Some(tasks)),
            None => {
                let (job, index) = dc_model::slurm::job_and_task(filter::job(word)?);
                (job, index.and_then(|index| Array::of(vec![index]).ok()))
            }
        };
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
        return Err(Failed::own("say which jobs: dcqueue lists their numbers"));
    }
    let mut connection = sched.dial()?;
    connection.check_release()?;
    requests.iter().try_for_each(|(_, change)| check_version(&mut connection, change))?;
    crate::signals::outlive_own_stop();
    let mut status = 0;
    for (jobs, change) in requests {
        let begin_ns = change.begin_ns.map(|ns| begin::for_version(ns, connection.version()));
        let change = Box::new(Change { begin_ns, ..change });
        status =
            status.max(tell(said, connection.order(|request| FromClient::Change { request, jobs, change }))?);
    }
    Ok(status)
}

/// Refuses a change that an older scheduler would misread.
pub(super) fn check_version(connection: &mut Connection, change: &Change) -> Result<(), Failed> {
    connection.check_policy(change.policy.is_some())?;
    let new = [
        ("priority", change.priority.is_some()),
        ("a single task", change.tasks.is_some()),
        ("this dependency", change.others.as_ref().is_some_and(Waits::needs_version_6)),
    ];
    match new.into_iter().find(|(_, is_used)| *is_used && connection.version() < dc_model::VERSION_6) {
        Some((what, _)) => Err(Failed::own(format!("{what}: the scheduler must be upgraded for it"))),
        None => Ok(()),
    }
}

/// Parses one KEY=VALUE setting and adds it to `change`. The error is a one-line message.
pub(crate) fn read(mut change: Change, setting: &String) -> Result<Change, String> {
    const KEYS: &str = "the keys are time, begin, dependency, name, priority, queue, account, qos, reservation, constraint and licenses";
    let (key, value) =
        setting.split_once('=').ok_or_else(|| format!("{}: wanted KEY=VALUE; {KEYS}", shown(setting)))?;
    let wrong = |why: String| format!("{}: {why}", shown(setting));
    match key.to_ascii_lowercase().as_str() {
        "time" | "timelimit" => {
            let limit = timespec::parse(value).map_err(|error| wrong(error.to_string()))?;
            change.time_limit_ns = Some(limit.map_or(0, |limit| limit.ms.saturating_mul(1_000_000)));
        }
        "begin" | "starttime" => {
            change.begin_ns = Some(begin::as_delay(value, begin::parse(value, &Zoned::now())?))
        }
        "priority" => {
            let number = value.parse().map_err(|_| wrong(format!("wanted a number from 0 to {}", u32::MAX)));
            change.priority = Some(number?);
        }
        "dependency" => {
            let waits = if value.is_empty() { Ok(Waits::default()) } else { Waits::parse(value) };
            change.others = Some(waits.map_err(|error| wrong(error.to_string()))?);
        }
        "name" | "jobname" if value.is_empty() => return Err(wrong("the name is empty".to_owned())),
        "name" | "jobname" => change.name = Some(value.to_owned()),
        "queue" | "partition" => {
            let (ticket, policy) = PolicyTexts { queue: Some(value), ..PolicyTexts::default() }.read()?;
            change.ticket.get_or_insert_default().queue = ticket.queue;
            if let Some(policy) = policy {
                change.policy.get_or_insert_default().queues = Some(policy.queues.clone());
            }
        }
        key @ ("qos" | "reservation" | "reservationname" | "constraint" | "features" | "licenses") => {
            let [qos, reservation, constraint, licenses] = [
                &["qos"][..],
                &["reservation", "reservationname"],
                &["constraint", "features"],
                &["licenses"],
            ]
            .map(|keys| keys.contains(&key).then_some(value));
            let texts = PolicyTexts { qos, reservation, constraint, licenses, ..PolicyTexts::default() };
            let (read, policy) = (texts.read()?.1.unwrap_or_default(), change.policy.get_or_insert_default());
            qos.inspect(|_| policy.qos = Some(read.qos.clone()));
            reservation.inspect(|_| policy.reservation = Some(read.reservation.clone()));
            constraint.inspect(|_| policy.constraint = Some(read.constraint.clone()));
            licenses.inspect(|_| policy.licenses = Some(read.licenses.clone()));
            change.ticket.get_or_insert_default();
        }
        "account" => {
            change.ticket.get_or_insert_default().account = Ticket::named(None, Some(value))?.account
        }
        _ => return Err(wrong(format!("there is no such key; {KEYS}"))),
    }
    Ok(change)
}
