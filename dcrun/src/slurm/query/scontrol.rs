//! `scontrol`: shows and changes jobs and nodes.

use super::ids::{Id, Ids};
use super::job::{self, Job};
use super::state::PENDING;
use super::{Common, ERROR, bare_error, failed_call, in_outage, node_fields, show, values};
use crate::commands::{Said, change, filter};
use crate::slurm::outage::{LONG_WAIT, WAIT};
use clap::Parser;
use dc_cli::Failed;
use dc_client::{ClusterError, Connection};
use dc_model::cluster::detail::Selection;
use dc_model::cluster::{Change, FromClient, Hold};
use dc_model::job::Array;
use dc_model::shown::shown;
use dc_model::{hostlist, timespec};

const INVALID: &str = "Invalid job id specified";
/// Slurm's message for any job change that its controller has not answered.
const UNEXPECTED: &str = "Unexpected message received";
/// The subcommands, in the order in which abbreviations are tried.
const COMMANDS: &[&str] = &[
    "show",
    "hold",
    "uhold",
    "release",
    "requeue",
    "requeuehold",
    "update",
    "ping",
    "reconfigure",
    "create",
    "delete",
];
const ENTITIES: &[&str] = &[
    "config",
    "hostnames",
    "hostlist",
    "hostlistsorted",
    "jobs",
    "jobid",
    "licenses",
    "nodes",
    "nodename",
    "partitions",
    "partitionname",
    "reservations",
    "reservationname",
];

#[derive(Parser, Debug)]
#[command(
    name = "scontrol",
    about = "Shows and changes jobs and nodes of a dc cluster, as Slurm's scontrol does"
)]
pub struct Cli {
    /// show hostnames|hostlist|job|node|partition|reservation|licenses|config, hold, release, requeue, update, ping
    #[arg(value_name = "COMMAND", required = true)]
    words: Vec<String>,
    #[arg(short, long, alias = "hide", hide = true)]
    all: bool,
    #[arg(short, long, hide = true, action = clap::ArgAction::Count)]
    details: u8,
    /// Each record in one line
    #[arg(short, long)]
    oneliner: bool,
    #[arg(short = 'Q', long, hide = true)]
    quiet: bool,
    #[command(flatten)]
    common: Common,
}

/// Returns the keyword that a word abbreviates.
fn keyword(word: &str, known: &[&'static str]) -> Option<&'static str> {
    let word = word.to_lowercase();
    known
        .iter()
        .copied()
        .find(|it| word.len() >= 3 && it.starts_with(&word) || *it == word || word == "sh" && *it == "show")
}

pub fn run(cli: Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    let Some((command, rest)) = cli.words.split_first() else { return Ok(0) };
    let held = |held| Change { held: Some(held), ..Change::default() };
    let change = |said: &mut Said<'_>, more: &str, change: Change| {
        let ended = cli.change(rest, said, |_| Ok(change.clone()));
        in_outage(ended, said, |_| (unchanged(rest, more), ERROR))
    };
    let suspend_error = format!("slurm_suspend error: {UNEXPECTED}\n");
    match keyword(command, COMMANDS) {
        Some("show") => cli.show(rest, said),
        Some("hold" | "uhold") => change(said, &suspend_error, held(Hold::ByUser)),
        Some("release") => change(said, &suspend_error, held(Hold::No)),
        Some("requeue") => change(said, "", Change { requeue: true, ..Change::default() }),
        Some("requeuehold") => change(said, "", Change { requeue: true, ..held(Hold::ByUser) }),
        Some("update") => cli.update(rest, said),
        Some("ping") => cli.ping(said),
        Some("reconfigure") => {
            cli.order(said, "slurm_reconfigure error", |request| FromClient::Reload { request })
        }
        Some(_) => {
            Err(Failed::own("partitions and reservations are set in dc.toml: edit it, and run dcctl reload"))
        }
        None => bare_error(said, &format!("invalid keyword: {command}")),
    }
}

/// Formats Slurm's lines for jobs that an outage left unchanged. `more` follows each line.
fn unchanged(words: &[String], more: &str) -> String {
    let jobs = words.iter().flat_map(|list| filter::items(list));
    let jobs = jobs.map(|word| word.split_once('=').map_or(word, |(_, value)| value));
    jobs.map(|job| format!("{UNEXPECTED} for job {}\n{more}", shown(job))).collect()
}

/// Runs `show hostnames`, `hostlist` or `hostlistsorted`, which need no scheduler.
fn show_hosts(entity: &str, given: Option<String>, said: &mut Said<'_>) -> Result<u8, Failed> {
    let own = || ["SLURM_JOB_NODELIST", "SLURM_NODELIST"].iter().find_map(|name| std::env::var(name).ok());
    let mut list = given.or_else(|| own().filter(|_| entity == "hostnames")).unwrap_or_default();
    if entity != "hostnames" && list.starts_with('/') {
        list =
            std::fs::read_to_string(&list).map_err(|why| Failed::own(format!("{}: {why}", shown(&list))))?;
    }
    let lists: Vec<String> = list.split_whitespace().flat_map(filter::items).map(str::to_owned).collect();
    let names = filter::hosts(&lists)?;
    match entity {
        _ if names.is_empty() => return Err(Failed::own("host list is empty")),
        "hostnames" => names.iter().try_for_each(|name| said.line(name))?,
        "hostlist" => said.line(&hostlist::compress(&names))?,
        _ => said.line(&values::hosts(names.iter().map(String::as_str)))?,
    }
    Ok(0)
}

/// Resolves a relative time limit (`+TIME` or `-TIME`) to `MINUTES:SECONDS`.
fn changed_limit(job: &Job, value: &str) -> Result<String, String> {
    let Some(span) = value.strip_prefix(['+', '-']) else { return Ok(value.to_owned()) };
    let ms = timespec::parse(span).map_err(|error| error.to_string())?.map_or(0, |span| span.ms);
    let old = job.detail.limit_ms;
    match if value.starts_with('+') { old.saturating_add(ms) } else { old.saturating_sub(ms) } / 1000 {
        _ if old == 0 => Err("the job has no time limit to change".to_owned()),
        0 => Err("the time limit is shorter than that".to_owned()),
        s => Ok(format!("{}:{:02}", s / 60, s % 60)),
    }
}

impl Cli {
    /// Sends one request. `call` is Slurm's name for it in an outage message.
    fn order(
        &self,
        said: &mut Said<'_>,
        call: &str,
        request: impl FnOnce(u64) -> FromClient,
    ) -> Result<u8, Failed> {
        let sent = self.common.dial().and_then(|(mut connection, _)| Ok(connection.order(request)?));
        in_outage(sent.map(|_| 0), said, failed_call(call))
    }

    fn show(&self, words: &[String], said: &mut Said<'_>) -> Result<u8, Failed> {
        let Some((first, rest)) = words.split_first() else {
            return bare_error(said, "too few arguments for keyword:show");
        };
        let (word, named) = first.split_once('=').map_or((&**first, None), |(word, name)| (word, Some(name)));
        let Some(entity) = keyword(word, ENTITIES) else {
            return bare_error(said, &format!("invalid entity:{word} for keyword:show"));
        };
        if rest.len() + usize::from(named.is_some()) > 1 {
            return bare_error(said, "too many arguments for keyword:show");
        }
        let named = named.map(str::to_owned).or_else(|| rest.first().cloned());
        if entity.starts_with("host") {
            return show_hosts(entity, named, said);
        }
        let call = match entity {
            "config" => "slurm_load_ctl_conf error",
            "jobs" | "jobid" => "slurm_load_jobs error",
            "nodes" | "nodename" => "slurm_load_node error",
            "partitions" | "partitionname" => "slurm_load_partitions error",
            "licenses" => "slurm_load_license error",
            _ => "slurm_load_reservations error",
        };
        let shown = self.show_entity(entity, named, said);
        in_outage(shown, said, failed_call(call))
    }

    fn show_entity(&self, entity: &str, named: Option<String>, said: &mut Said<'_>) -> Result<u8, Failed> {
        let wait = if entity.starts_with("job") && named.is_some() { LONG_WAIT } else { WAIT };
        let (mut connection, setup) = self.common.dial_within(Some(wait))?;
        let is_named = |name: &str| named.as_deref().is_none_or(|named| named == name);
        let (records, none): (Vec<_>, _) = match entity {
            "config" => {
                said.line(&format!("Configuration data as of {}", jiff::Zoned::now().strftime("%FT%T")))?;
                show::config(&setup)
                    .iter()
                    .try_for_each(|(key, value)| said.line(&format!("{key:<23} = {value}")))?;
                said.line("")?;
                return self.ping(said);
            }
            "jobs" | "jobid" => {
                let ids = Ids::parse(&named)
                    .map_err(|word| Failed::own(format!("Invalid job id: {}", shown(word))))?;
                let selection = Selection { ended: true, files: true, ..Selection::default() };
                let mut jobs = job::list_recent(&mut connection, setup.clone(), selection, &ids)?;
                jobs.sort_by_key(|job| (job.detail.id, job.task()));
                if let Some(name) = named.as_ref().filter(|_| jobs.is_empty()) {
                    let is_task = ids.jobs().into_iter().any(|id| ids.names_tasks(id));
                    if is_task && job::is_known(&mut connection, setup, &ids)? {
                        return said.line(&format!("Job {name} not found")).map(|()| ERROR);
                    }
                    return bare_error(said, &format!("slurm_load_jobs error: {INVALID}"));
                }
                (jobs.iter().map(show::job).collect(), "No jobs in the system")
            }
            "nodes" | "nodename" => {
                let (partitions, mut nodes) = node_fields::partitions(&mut connection, setup)?;
                let names = filter::hosts(&named)?;
                if let Some(name) = names.iter().find(|name| nodes.iter().all(|node| node.row.name != **name))
                {
                    return said.line(&format!("Node {name} not found")).map(|()| ERROR);
                }
                nodes.retain(|node| names.is_empty() || names.contains(&node.row.name));
                (nodes.iter().map(|node| show::node(node, &partitions)).collect(), "No nodes in the system")
            }
            "partitions" | "partitionname" => {
                let mut partitions = node_fields::partitions(&mut connection, setup)?.0;
                partitions.retain(|it| is_named(it.name()));
                (partitions.iter().map(show::partition).collect(), "No partitions in the system")
            }
            "licenses" => {
                let all = connection.site()?.licenses.into_iter().filter(|it| is_named(&it.name));
                (all.map(|it| show::license(&it)).collect(), "No licenses configured in Slurm.")
            }
            _ => {
                let all = connection.site()?.reservations.into_iter().filter(|it| is_named(&it.name));
                (all.map(|it| show::reservation(&it)).collect(), show::NO_RESERVATIONS)
            }
        };
        match named.filter(|_| records.is_empty()) {
            Some(name) => {
                let kind =
                    ["Partition", "License", "Reservation"].into_iter().find(|it| entity[1..3] == it[1..3]);
                said.line(&format!("{} {name} not found", kind.unwrap_or_default())).map(|()| ERROR)
            }
            None if records.is_empty() => said.line(none).map(|()| 0),
            None => records
                .into_iter()
                .try_for_each(|record| show::print(said, record, self.oneliner))
                .map(|()| 0),
        }
    }

    fn ping(&self, said: &mut Said<'_>) -> Result<u8, Failed> {
        let answer = self.common.dial_within(None);
        let place = self.common.sched.target().map(|target| match &answer {
            Ok((leader, _)) if target.has_several() => leader.place().to_owned(),
            _ => target.shown(),
        });
        let state = if answer.is_ok() { "UP" } else { "DOWN" };
        said.line(&format!("Slurmctld(primary) at {} is {state}", place.as_deref().unwrap_or("localhost")))?;
        answer.map(|_| 0)
    }

    /// Changes the jobs that are selected by id or by `name=NAME`.
    fn change(
        &self,
        words: &[String],
        said: &mut Said<'_>,
        change_of: impl Fn(&Job) -> Result<Change, String>,
    ) -> Result<u8, Failed> {
        if words.iter().all(|word| word.is_empty()) {
            return bare_error(said, "too few arguments: name a job");
        }
        let (mut connection, setup) = self.common.dial()?;
        crate::signals::outlive_own_stop();
        let mut status = 0;
        for word in words.iter().flat_map(|list| filter::items(list)) {
            let (key, value) = word.split_once('=').unwrap_or(("job", word));
            let (mut selection, mut ids) = (Selection::default(), Ok(Ids::default()));
            let value = value.to_owned();
            match key.to_lowercase().as_str() {
                "name" | "jobname" => selection.names.push(value.clone()),
                "job" | "jobid" if Id::parse(&value).is_some_and(|id| id.step.is_none()) => {
                    ids = Ids::parse([&value])
                }
                _ => ids = Err(word),
            }
            let errors = match ids {
                Err(_) => vec![INVALID.to_owned()],
                Ok(ids) => {
                    let jobs = job::list(&mut connection, setup.clone(), selection, &ids)?;
                    match jobs.is_empty() {
                        false => apply(&mut connection, &jobs, &ids, &change_of)?,
                        true if !ids.is_empty() && job::is_known(&mut connection, setup.clone(), &ids)? => {
                            vec!["Job has already finished".to_owned()]
                        }
                        true => vec![INVALID.to_owned()],
                    }
                }
            };
            for why in errors {
                // Slurm's phrases begin with a capital, and dc's sentences do not.
                let is_slurms = why.starts_with(char::is_uppercase);
                let line = if is_slurms {
                    format!("{why} for job {value}")
                } else {
                    format!("scontrol: error: {why}")
                };
                status = bare_error(said, &line)?;
            }
        }
        Ok(status)
    }

    fn update(&self, words: &[String], said: &mut Said<'_>) -> Result<u8, Failed> {
        let (mut settings, mut words) = (Vec::new(), words.iter());
        while let Some(word) = words.next() {
            // `update job 12 …` is read as `job=12`.
            let pair = word.split_once('=').or_else(|| Some((word.as_str(), words.next()?.as_str())));
            let (key, value) = pair.ok_or_else(|| Failed::own(format!("Invalid input: {}", shown(word))))?;
            settings.push(match key.strip_suffix(['+', '-']) {
                Some(bare) => (bare.to_lowercase(), format!("{}{value}", &key[bare.len()..])),
                None => (key.to_lowercase(), value.to_owned()),
            });
        }
        let mut take = |keys: &[&str]| {
            settings.iter().position(|(key, _)| keys.contains(&key.as_str())).map(|at| settings.remove(at).1)
        };
        if let Some(nodes) = take(&["nodename", "node"]) {
            let (state, reason) = (take(&["state"]).unwrap_or_default().to_lowercase(), take(&["reason"]));
            let drain = match (state.as_str(), &reason) {
                ("drain", Some(_)) if settings.is_empty() => true,
                ("drain", None) => {
                    return bare_error(
                        said,
                        "You must specify a reason when DOWNING or DRAINING a node. Request denied",
                    );
                }
                ("resume" | "undrain" | "idle", _) if settings.is_empty() => false,
                _ => {
                    return Err(Failed::own(
                        "a node takes only State=DRAIN with Reason=TEXT, or State=RESUME",
                    ));
                }
            };
            let (nodes, reason) = (filter::hosts([&nodes])?, reason.unwrap_or_default());
            return self.order(said, "slurm_update error", |request| FromClient::Drain {
                request,
                nodes,
                drain,
                reason,
            });
        }
        let Some(jobs) = take(&["jobid", "job"]) else {
            return Err(Failed::own("update wants JobId=ID or NodeName=NODES; all else is set in dc.toml"));
        };
        if settings.is_empty() {
            return bare_error(said, "No changes specified");
        }
        let jobs = [jobs];
        let ended = self.change(&jobs, said, |job| {
            settings.iter().try_fold(Change::default(), |change, (key, value)| {
                let value = if key == "timelimit" { changed_limit(job, value)? } else { value.clone() };
                let value = if key == "dependency" && value == "0" { "" } else { &value };
                change::read(change, &format!("{key}={value}"))
            })
        });
        in_outage(ended, said, |_| (unchanged(&jobs, ""), ERROR))
    }
}

/// Changes the jobs that one argument selects. Returns the reasons why some were not changed.
fn apply(
    connection: &mut Connection,
    jobs: &[Job],
    ids: &Ids,
    change_of: impl Fn(&Job) -> Result<Change, String>,
) -> Result<Vec<String>, Failed> {
    let mut errors = Vec::new();
    for rows in jobs.chunk_by(|a, b| a.detail.id == b.detail.id) {
        let (job, id) = (&rows[0], rows[0].detail.id);
        let change = match change_of(job) {
            Ok(change) if change.held == Some(Hold::No) && job.detail.wants.waits.held == Hold::No => {
                continue;
            }
            Ok(change) if change.requeue && rows.iter().all(|row| row.state == PENDING) => {
                Err("Job is pending execution".to_owned())
            }
            Ok(change) if ids.names_tasks(id) => {
                let tasks = rows.iter().flat_map(|row| &row.run.tasks).flat_map(Array::indices);
                Ok(Change { tasks: Array::of(tasks.collect()).ok(), ..change })
            }
            change => change,
        };
        let sent = change.map(|mut change| {
            change.begin_ns =
                change.begin_ns.map(|ns| crate::commands::begin::for_version(ns, connection.version()));
            connection.order(|request| FromClient::Change {
                request,
                jobs: vec![id],
                change: Box::new(change),
            })
        });
        match sent {
            Err(why) | Ok(Err(ClusterError::Refused { text: why, .. })) => errors.push(why),
            Ok(answer) => drop(answer?),
        }
    }
    Ok(errors)
}
