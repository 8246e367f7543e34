//! The values that completion offers for the placeholders in the commands' help: jobs, queues, nodes and others.

use super::states::StateNames;
use super::{CliError, SchedulerArgs, acct, filter, info, queue};
use dc_cli::completion::{Candidate, WantedValue};
use dc_client::{JobState, SchedulerConnection};
use dc_model::cluster::JobRow;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long the shell may wait for a scheduler.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// The most jobs that are offered, the latest first.
const JOBS_MAX: usize = 1000;
const UPDATE_KEYS: &str = "time= begin= dependency= name= priority= queue= account= qos= reservation= constraint= licenses= \
     nodes= tasks= tasks-per-node= cpus-per-task= mem= mem-per-cpu= gres= throttle=";

/// Returns the candidates for a value of the command `name`. There are none if the scheduler does not answer.
pub fn look_up(name: &'static str, wanted: &WantedValue<'_>) -> Vec<Candidate> {
    let has = |options: &[&str]| wanted.words.iter().any(|word| options.contains(&word.as_str()));
    let is_of_subtasks = name == "dcqueue" && has(&["-s", "--subtasks"]);
    let words = match (wanted.placeholder, name) {
        ("STATES", "dcinfo") => StateNames::of_nodes().own,
        ("STATES", _) if is_of_subtasks => StateNames::of_subtasks().own,
        ("STATES", _) => StateNames::of_jobs().own,
        ("COLUMNS", "dcinfo") => info::column_names(),
        ("COLUMNS", "dcqueue") => queue::column_names(is_of_subtasks, has(&["--cron"])),
        ("COLUMNS", "dcacct") => acct::column_names(has(&["--by"])),
        ("KEY=VALUE", "dcctl") => UPDATE_KEYS.split(' ').collect(),
        _ => return ask_scheduler(name, wanted),
    };
    words.into_iter().map(|word| (word.to_owned(), String::new())).collect()
}

type Question = fn(&mut SchedulerConnection, &str) -> Result<Vec<Candidate>, CliError>;

fn ask_scheduler(name: &'static str, wanted: &WantedValue<'_>) -> Vec<Candidate> {
    let question: Question = match wanted.placeholder {
        "JOB" | "JOBS" => jobs,
        "NODE" | "NODES" | "HOSTS" => |connection, _| {
            Ok(connection
                .listed_nodes()?
                .into_iter()
                .map(|it| (it.name, it.state.as_str().to_owned()))
                .collect())
        },
        "QUEUE" | "QUEUES" => |it, _| Ok(plain(it.queues_and_shares()?.0.into_iter().map(|row| row.name))),
        "ACCOUNT" | "ACCOUNTS" => {
            |it, _| Ok(plain(it.queues_and_shares()?.1.into_iter().map(|row| row.account)))
        }
        "QOS" => |it, _| Ok(plain(it.site_policy()?.qos.into_iter().map(|row| row.name))),
        "RESERVATION" => |it, _| Ok(plain(it.site_policy()?.reservations.into_iter().map(|row| row.name))),
        "LICENSES" => |it, _| Ok(plain(it.site_policy()?.licenses.into_iter().map(|row| row.name))),
        "MEMBER" => |it, _| Ok(plain(it.failover_members()?.into_iter().map(|row| row.name))),
        "NAMES" => |it, _| Ok(plain(it.list_jobs(Vec::new(), false, &())?.into_iter().map(|row| row.name))),
        "USER" | "USERS" => |connection, _| {
            let uids: BTreeSet<_> =
                connection.list_jobs(Vec::new(), true, &())?.iter().map(|it| it.uid).collect();
            Ok(plain(uids.into_iter().map(filter::user_name)))
        },
        _ => return Vec::new(),
    };
    let after = wanted.words.iter().skip_while(|word| *word != "--sched").nth(1).map(String::as_str);
    let given = after.or_else(|| wanted.words.iter().find_map(|word| word.strip_prefix("--sched=")));
    let sched = SchedulerArgs { sched: given.map(str::to_owned), ..SchedulerArgs::default() };
    let (sender, receiver) = std::sync::mpsc::channel();
    let ask = move || drop(sender.send(sched.connect().and_then(|mut it| question(&mut it, name)).ok()));
    let asked = std::thread::Builder::new().spawn(ask).ok();
    asked.and_then(|_| receiver.recv_timeout(LOOK_UP_TIMEOUT).ok()?).unwrap_or_default()
}

fn plain(names: impl Iterator<Item = String>) -> Vec<Candidate> {
    names.collect::<BTreeSet<_>>().into_iter().map(|name| (name, String::new())).collect()
}

/// The user's own jobs, or everybody's if the user has none. Ended ones are offered where they can be looked at.
fn jobs(connection: &mut SchedulerConnection, command: &str) -> Result<Vec<Candidate>, CliError> {
    let mut rows = connection.list_jobs(Vec::new(), !["dccancel", "dcctl"].contains(&command), &())?;
    let uid = nix::unistd::getuid().as_raw();
    if rows.iter().any(|row| row.uid == uid) {
        rows.retain(|row| row.uid == uid);
    }
    let candidate =
        |row: &JobRow| (row.id.to_string(), format!("{} ({})", row.name, JobState::from_row(row).word()));
    let last = (dcrun_run::naming::LAST.to_owned(), "the latest job started here".to_owned());
    Ok(rows.iter().rev().take(JOBS_MAX).map(candidate).chain([last]).collect())
}
