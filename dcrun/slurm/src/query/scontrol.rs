//! `scontrol`: shows and changes jobs and nodes.

use super::ids::{SlurmJobIdFilter, SlurmJobSpec};
use super::job::{self, SlurmJobRow};
use super::scontrol_orders::{self, NodeUpdate, UpdateSettings};
use super::state::PENDING;
use super::{
    SLURM_EXIT_ERROR, SlurmQueryArgs, failed_call_message, json, node_fields, print_unprefixed_error,
    report_outage, show, values,
};
use crate::outage::{LONG_OUTAGE_TIMEOUT, OUTAGE_TIMEOUT};
use clap::Parser;
use dc_cli::CliError;
use dc_client::{ClusterError, SchedulerConnection};
use dc_model::cluster::control::OperatorOrder;
use dc_model::cluster::query::detail::JobDetailFilter;
use dc_model::cluster::{Change, FromClient, Hold};
use dc_model::job::Array;
use dc_model::syntax::escape::escaped;
use dc_model::syntax::{hostlist, timespec};
use dcrun_commands::{CommandPrinter, change, filter, orders};

const INVALID_JOB_ID_MESSAGE: &str = "Invalid job id specified";
/// Slurm's message for any job change that its controller has not answered.
const UNANSWERED_CHANGE_MESSAGE: &str = "Unexpected message received";
/// scontrol's subcommands, in the order in which abbreviations are tried.
const SCONTROL_COMMANDS: &[&str] = &[
    "show",
    "hold",
    "uhold",
    "release",
    "requeue",
    "requeuehold",
    "update",
    "ping",
    "reconfigure",
    "suspend",
    "resume",
    "reboot_nodes",
    "cancel_reboot",
    "create",
    "delete",
];
const SHOW_ENTITIES: &[&str] = &[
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
pub(crate) struct ScontrolCli {
    /// show hostnames|hostlist|job|node|partition|reservation|licenses|config, hold, release, requeue, update, suspend, resume, reboot, cancel_reboot, ping
    #[arg(value_name = "COMMAND", required = true)]
    words: Vec<String>,
    #[arg(short, long, alias = "hide", hide = true)]
    all: bool,
    #[arg(short, long, hide = true, action = clap::ArgAction::Count)]
    details: u8,
    /// With show and ping: one JSON document, as Slurm 25.05 prints it
    #[arg(long)]
    json: bool,
    /// Each record in one line
    #[arg(short, long)]
    oneliner: bool,
    #[arg(short = 'Q', long, hide = true)]
    quiet: bool,
    #[command(flatten)]
    common: SlurmQueryArgs,
}

/// Returns the keyword that a word abbreviates.
pub(super) fn expand_keyword(word: &str, known: &[&'static str]) -> Option<&'static str> {
    let word = word.to_lowercase();
    known
        .iter()
        .copied()
        .find(|it| word.len() >= 3 && it.starts_with(&word) || *it == word || word == "sh" && *it == "show")
}

pub(crate) fn run(cli: ScontrolCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let Some((command, rest)) = cli.words.split_first() else { return Ok(0) };
    let held = |held| Change { held: Some(held), ..Change::default() };
    let change = |printer: &mut CommandPrinter<'_>, more: &str, change: Change| {
        let ended = cli.change_jobs(rest, printer, |_| Ok(change.clone()));
        report_outage(ended, printer, |_| (format_unchanged_job_errors(rest, more), SLURM_EXIT_ERROR))
    };
    let suspend_error = format!("slurm_suspend error: {UNANSWERED_CHANGE_MESSAGE}\n");
    match expand_keyword(command, SCONTROL_COMMANDS) {
        Some("show") => cli.run_show(rest, printer),
        Some("hold" | "uhold") => change(printer, &suspend_error, held(Hold::ByUser)),
        Some("release") => change(printer, &suspend_error, held(Hold::No)),
        Some("requeue") => change(printer, "", Change { requeue: true, ..Change::default() }),
        Some("requeuehold") => change(printer, "", Change { requeue: true, ..held(Hold::ByUser) }),
        Some("update") => cli.run_update(rest, printer),
        Some(command @ ("suspend" | "resume")) => {
            let order = OperatorOrder::Suspend {
                jobs: orders::whole_jobs(rest)?,
                is_suspended: command == "suspend",
            };
            cli.send_order(printer, "slurm_suspend error", order)
        }
        Some("reboot_nodes") => {
            cli.send_order(printer, "scontrol_reboot_nodes error", scontrol_orders::reboot_order(rest)?)
        }
        Some("cancel_reboot") => {
            cli.send_order(printer, "slurm_update error", scontrol_orders::cancel_reboot_order(rest)?)
        }
        Some("ping") => cli.ping(printer),
        Some("reconfigure") => {
            cli.send_request(printer, "slurm_reconfigure error", |request| FromClient::Reload { request })
        }
        Some(_) => Err(CliError::message(
            "partitions and reservations are set in dc.toml: edit it, and run dcctl reload",
        )),
        None => print_unprefixed_error(printer, &format!("invalid keyword: {command}")),
    }
}

/// Formats Slurm's error line for each job in `words` that a scheduler outage left unchanged. The text `more` follows
/// each line.
fn format_unchanged_job_errors(words: &[String], more: &str) -> String {
    let jobs = words.iter().flat_map(|list| filter::split_comma_list(list));
    let jobs = jobs.map(|word| match word.split_once('=') {
        Some((_, value)) => value,
        None => word,
    });
    jobs.map(|job| format!("{UNANSWERED_CHANGE_MESSAGE} for job {}\n{more}", escaped(job))).collect()
}

/// Runs `show hostnames`, `hostlist` or `hostlistsorted`, which need no scheduler.
fn show_hosts(entity: &str, given: Option<String>, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let own = || ["SLURM_JOB_NODELIST", "SLURM_NODELIST"].iter().find_map(|name| std::env::var(name).ok());
    let mut list = given.or_else(|| own().filter(|_| entity == "hostnames")).unwrap_or_default();
    if entity != "hostnames" && list.starts_with('/') {
        list = std::fs::read_to_string(&list)
            .map_err(|why| CliError::message(format!("{}: {why}", escaped(&list))))?;
    }
    let lists: Vec<String> =
        list.split_whitespace().flat_map(filter::split_comma_list).map(str::to_owned).collect();
    let names = filter::expand_hosts(&lists)?;
    match entity {
        _ if names.is_empty() => return Err(CliError::message("host list is empty")),
        "hostnames" => names.iter().try_for_each(|name| printer.print_line(name))?,
        "hostlist" => printer.print_line(&hostlist::compress(&names))?,
        _ => printer.print_line(&values::format_host_list(names.iter().map(String::as_str)))?,
    }
    Ok(0)
}

/// Applies a relative time limit (`+TIME` or `-TIME`) to the job's current limit, and returns the result as
/// `MINUTES:SECONDS`. Other values are returned unchanged.
fn resolve_relative_limit(job: &SlurmJobRow, value: &str) -> Result<String, String> {
    let Some(span) = value.strip_prefix(['+', '-']) else { return Ok(value.to_owned()) };
    let ms = match timespec::parse(span).map_err(|error| error.to_string())? {
        Some(span) => span.ms,
        None => 0,
    };
    let old = job.detail.limit_ms;
    match if value.starts_with('+') { old.saturating_add(ms) } else { old.saturating_sub(ms) } / 1000 {
        _ if old == 0 => Err("the job has no time limit to change".to_owned()),
        0 => Err("the time limit is shorter than that".to_owned()),
        s => Ok(format!("{}:{:02}", s / 60, s % 60)),
    }
}

/// What `scontrol show` has found, in the form in which it is printed.
enum Records {
    Text(Vec<show::ScontrolRecord>),
    Json(Vec<serde_json::Value>),
}

impl Records {
    fn is_empty(&self) -> bool {
        match self {
            Self::Text(all) => all.is_empty(),
            Self::Json(all) => all.is_empty(),
        }
    }
}

impl ScontrolCli {
    /// Sends one request to the scheduler. `call` is the Slurm call that an outage message names.
    fn send_request(
        &self,
        printer: &mut CommandPrinter<'_>,
        call: &str,
        request: impl FnOnce(u64) -> FromClient,
    ) -> Result<u8, CliError> {
        let sent =
            self.common.connect().and_then(|(mut connection, _)| Ok(connection.request_text(request)?));
        report_outage(sent.map(|_| 0), printer, failed_call_message(call))
    }

    fn send_order(
        &self,
        printer: &mut CommandPrinter<'_>,
        call: &str,
        order: OperatorOrder,
    ) -> Result<u8, CliError> {
        let sent = self.common.connect().and_then(|(mut connection, _)| Ok(connection.send_order(order)?));
        report_outage(sent.map(|_| 0), printer, failed_call_message(call))
    }

    fn run_show(&self, words: &[String], printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
        let Some((first, rest)) = words.split_first() else {
            return print_unprefixed_error(printer, "too few arguments for keyword:show");
        };
        let (word, named) = match first.split_once('=') {
            Some((word, name)) => (word, Some(name)),
            None => (first.as_str(), None),
        };
        let Some(entity) = expand_keyword(word, SHOW_ENTITIES) else {
            return print_unprefixed_error(printer, &format!("invalid entity:{word} for keyword:show"));
        };
        if rest.len() + usize::from(named.is_some()) > 1 {
            return print_unprefixed_error(printer, "too many arguments for keyword:show");
        }
        let named = named.map(str::to_owned).or_else(|| rest.first().cloned());
        if entity.starts_with("host") {
            return show_hosts(entity, named, printer);
        }
        let call = match entity {
            "config" => "slurm_load_ctl_conf error",
            "jobs" | "jobid" => "slurm_load_jobs error",
            "nodes" | "nodename" => "slurm_load_node error",
            "partitions" | "partitionname" => "slurm_load_partitions error",
            "licenses" => "slurm_load_license error",
            _ => "slurm_load_reservations error",
        };
        let shown = self.show_entity(entity, named, printer);
        report_outage(shown, printer, failed_call_message(call))
    }

    fn show_entity(
        &self,
        entity: &str,
        named: Option<String>,
        printer: &mut CommandPrinter<'_>,
    ) -> Result<u8, CliError> {
        let wait =
            if entity.starts_with("job") && named.is_some() { LONG_OUTAGE_TIMEOUT } else { OUTAGE_TIMEOUT };
        let (mut connection, setup) = self.common.connect_within(Some(wait))?;
        let is_named = |name: &str| named.as_deref().is_none_or(|named| named == name);
        let cluster = setup.name.clone();
        let (key, records, none): (_, Records, _) = match entity {
            "config" if self.json => return Err(CliError::message("show config has no --json")),
            "config" => {
                printer.print_line(&format!(
                    "Configuration data as of {}",
                    jiff::Zoned::now().strftime("%FT%T")
                ))?;
                show::config_settings(&setup)
                    .iter()
                    .try_for_each(|(key, value)| printer.print_line(&format!("{key:<23} = {value}")))?;
                printer.print_line("")?;
                return self.ping(printer);
            }
            "jobs" | "jobid" => {
                let ids = SlurmJobIdFilter::parse(&named)
                    .map_err(|word| CliError::message(format!("Invalid job id: {}", escaped(word))))?;
                let selection = JobDetailFilter {
                    include_ended: true,
                    include_files: true,
                    ..JobDetailFilter::default()
                };
                let mut jobs = job::fetch_recent_jobs(&mut connection, setup.clone(), selection, &ids)?;
                jobs.sort_by_key(|job| (job.detail.id, job.single_task_index()));
                if let Some(name) = named.as_ref().filter(|_| jobs.is_empty()) {
                    let is_task = ids.job_ids().into_iter().any(|id| ids.selects_only_some_tasks(id));
                    if is_task && job::is_any_job_known(&mut connection, setup, &ids)? {
                        return printer
                            .print_line(&format!("Job {name} not found"))
                            .map(|()| SLURM_EXIT_ERROR);
                    }
                    return print_unprefixed_error(
                        printer,
                        &format!("slurm_load_jobs error: {INVALID_JOB_ID_MESSAGE}"),
                    );
                }
                job::add_expected_starts(&mut connection, &mut jobs)?;
                ("jobs", self.records(&jobs, show::job_record, json::jobs::job), "No jobs in the system")
            }
            "nodes" | "nodename" => {
                let (partitions, mut nodes) = node_fields::fetch_partitions(&mut connection, setup)?;
                let names = filter::expand_hosts(&named)?;
                if let Some(name) = names.iter().find(|name| nodes.iter().all(|node| node.row.name != **name))
                {
                    return printer.print_line(&format!("Node {name} not found")).map(|()| SLURM_EXIT_ERROR);
                }
                nodes.retain(|node| names.is_empty() || names.contains(&node.row.name));
                let records = self.records(
                    &nodes,
                    |node| show::node_record(node, &partitions),
                    |node| json::site::node(node, &partitions, &cluster),
                );
                ("nodes", records, "No nodes in the system")
            }
            "partitions" | "partitionname" => {
                let mut partitions = node_fields::fetch_partitions(&mut connection, setup)?.0;
                partitions.retain(|it| is_named(it.partition_name()));
                let records = self.records(&partitions, show::partition_record, json::site::partition);
                ("partitions", records, "No partitions in the system")
            }
            "licenses" => {
                let mut all = connection.site_policy()?.licenses;
                all.retain(|it| is_named(&it.name));
                let records = self.records(&all, show::license_record, json::site::license);
                ("licenses", records, "No licenses configured in Slurm.")
            }
            _ => {
                let mut all = connection.site_policy()?.reservations;
                all.retain(|it| is_named(&it.name));
                let records = self.records(&all, show::reservation_record, json::site::reservation);
                ("reservations", records, show::NO_RESERVATIONS_MESSAGE)
            }
        };
        match named.filter(|_| records.is_empty()) {
            Some(name) => {
                let kind =
                    ["Partition", "License", "Reservation"].into_iter().find(|it| entity[1..3] == it[1..3]);
                printer
                    .print_line(&format!("{} {name} not found", kind.unwrap_or_default()))
                    .map(|()| SLURM_EXIT_ERROR)
            }
            None => match records {
                Records::Json(all) => json::print_list(printer, &cluster, key, all.into_iter()),
                Records::Text(all) if all.is_empty() => printer.print_line(none).map(|()| 0),
                Records::Text(all) => all
                    .into_iter()
                    .try_for_each(|it| show::print_record(printer, it, self.oneliner))
                    .map(|()| 0),
            },
        }
    }

    fn records<T>(
        &self,
        rows: &[T],
        text: impl Fn(&T) -> show::ScontrolRecord,
        json: impl Fn(&T) -> serde_json::Value,
    ) -> Records {
        match self.json {
            true => Records::Json(rows.iter().map(json).collect()),
            false => Records::Text(rows.iter().map(text).collect()),
        }
    }

    fn ping(&self, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
        let answer = self.common.connect_within(None);
        let place = self.common.sched.scheduler_target().map(|target| match &answer {
            Ok((leader, _)) if target.has_failover() => leader.place().to_owned(),
            _ => target.display_address(),
        });
        let place = place.as_deref().unwrap_or("localhost");
        let (cluster, state) = match &answer {
            Ok((_, setup)) => (setup.name.as_str(), "UP"),
            Err(_) => ("", "DOWN"),
        };
        if self.json {
            json::print_list(printer, cluster, "pings", std::iter::once(json::site::ping(place, state)))?;
        } else {
            printer.print_line(&format!("Slurmctld(primary) at {place} is {state}"))?;
        }
        answer.map(|_| 0)
    }

    /// Changes the jobs that are selected by id or by `name=NAME`.
    fn change_jobs(
        &self,
        words: &[String],
        printer: &mut CommandPrinter<'_>,
        change_of: impl Fn(&SlurmJobRow) -> Result<Change, String>,
    ) -> Result<u8, CliError> {
        if words.iter().all(|word| word.is_empty()) {
            return print_unprefixed_error(printer, "too few arguments: name a job");
        }
        let (mut connection, setup) = self.common.connect()?;
        dcrun_run::signals::block_sigterm_inside_job();
        let mut status = 0;
        for word in words.iter().flat_map(|list| filter::split_comma_list(list)) {
            let (key, value) = word.split_once('=').unwrap_or(("job", word));
            let (mut selection, mut ids) = (JobDetailFilter::default(), Ok(SlurmJobIdFilter::default()));
            let value = value.to_owned();
            match key.to_lowercase().as_str() {
                "name" | "jobname" => selection.names.push(value.clone()),
                "job" | "jobid" if SlurmJobSpec::parse(&value).is_some_and(|id| id.step.is_none()) => {
                    ids = SlurmJobIdFilter::parse([&value])
                }
                _ => ids = Err(word),
            }
            let errors = match ids {
                Err(_) => vec![INVALID_JOB_ID_MESSAGE.to_owned()],
                Ok(ids) => {
                    let jobs = job::fetch_job_rows(&mut connection, setup.clone(), selection, &ids)?;
                    match jobs.is_empty() {
                        false => apply_job_change(&mut connection, &jobs, &ids, &change_of)?,
                        true if !ids.is_empty()
                            && job::is_any_job_known(&mut connection, setup.clone(), &ids)? =>
                        {
                            vec!["Job has already finished".to_owned()]
                        }
                        true => vec![INVALID_JOB_ID_MESSAGE.to_owned()],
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
                status = print_unprefixed_error(printer, &line)?;
            }
        }
        Ok(status)
    }

    fn update_nodes(
        &self,
        list: String,
        settings: UpdateSettings,
        printer: &mut CommandPrinter<'_>,
    ) -> Result<u8, CliError> {
        const CALL: &str = "slurm_update error";
        let (update, reason) = scontrol_orders::node_update(settings)?;
        if reason.is_empty() && matches!(update, NodeUpdate::Drain | NodeUpdate::Down) {
            return print_unprefixed_error(
                printer,
                "You must specify a reason when DOWNING or DRAINING a node. Request denied",
            );
        }
        let sent = self.common.connect().and_then(|(mut connection, _)| {
            let nodes = scontrol_orders::nodes_to_update(&mut connection, &list, update)?;
            Ok(match update {
                NodeUpdate::Down => connection.send_order(OperatorOrder::SetNodesDown { nodes, reason }),
                NodeUpdate::Power { is_on } => {
                    connection.send_order(OperatorOrder::SetPower { nodes, is_on })
                }
                NodeUpdate::Drain | NodeUpdate::Resume | NodeUpdate::ChangeReason => {
                    let drain = update != NodeUpdate::Resume;
                    connection.request_text(|request| FromClient::Drain {
                        request,
                        nodes,
                        drain,
                        reason,
                        moves_jobs: false,
                    })
                }
            }?)
        });
        report_outage(sent.map(|_| 0), printer, failed_call_message(CALL))
    }

    fn run_update(&self, words: &[String], printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
        let mut settings = UpdateSettings::parse(words)?;
        if let Some(nodes) = settings.take(&["nodename", "node"]) {
            return self.update_nodes(nodes, settings, printer);
        }
        let Some(jobs) = settings.take(&["jobid", "job"]) else {
            let wanted =
                "update wants JobId=ID, NodeName=NODES or PartitionName=NAME; all else is set in dc.toml";
            let name =
                settings.take(&["partitionname", "partition"]).ok_or_else(|| CliError::message(wanted))?;
            return self.send_order(
                printer,
                "slurm_update error",
                scontrol_orders::partition_order(name, settings)?,
            );
        };
        let settings = settings.0;
        if settings.is_empty() {
            return print_unprefixed_error(printer, "No changes specified");
        }
        let jobs = [jobs];
        let ended = self.change_jobs(&jobs, printer, |job| {
            settings.iter().try_fold(Change::default(), |mut change, (key, value)| {
                // In Slurm a job is held for as long as its priority is 0.
                if key == "priority" && value == "0" {
                    return Ok(Change { held: Some(Hold::ByUser), ..change });
                }
                if key == "priority" && job.detail.resource_request.waits.held != Hold::No {
                    change.held = Some(Hold::No);
                }
                let value =
                    if key == "timelimit" { resolve_relative_limit(job, value)? } else { value.clone() };
                let value = if key == "dependency" && value == "0" { "" } else { &value };
                change::parse_update_setting(change, &format!("{key}={value}"))
                    .map_err(|error| error.to_string())
            })
        });
        report_outage(ended, printer, |_| (format_unchanged_job_errors(&jobs, ""), SLURM_EXIT_ERROR))
    }
}

/// Sends the scheduler a change for each job that one scontrol argument selects. Returns the reasons why some were not
/// changed.
fn apply_job_change(
    connection: &mut SchedulerConnection,
    jobs: &[SlurmJobRow],
    ids: &SlurmJobIdFilter,
    change_of: impl Fn(&SlurmJobRow) -> Result<Change, String>,
) -> Result<Vec<String>, CliError> {
    let mut errors = Vec::new();
    for rows in jobs.chunk_by(|a, b| a.detail.id == b.detail.id) {
        let (job, id) = (&rows[0], rows[0].detail.id);
        let change = match change_of(job) {
            Ok(change)
                if change.held == Some(Hold::No)
                    && job.detail.resource_request.waits.held == Hold::No
                    && !rows.iter().any(|row| row.run.cause.starts_with("JobHeld")) =>
            {
                continue;
            }
            Ok(change) if change.requeue && job.detail.resource_request.is_interactive() => {
                Err("Only batch jobs are accepted or processed".to_owned())
            }
            Ok(change) if change.requeue && rows.iter().all(|row| row.state == PENDING) => {
                Err("Job is pending execution".to_owned())
            }
            Ok(change) if ids.selects_only_some_tasks(id) && change.ranks_max.is_none() => {
                let tasks = rows.iter().flat_map(|row| &row.run.tasks).flat_map(Array::indices);
                Ok(Change { tasks: Array::from_indices(tasks.collect()).ok(), ..change })
            }
            change => change,
        };
        let sent = change.map(|change| {
            connection.request_text(|request| FromClient::Change {
                request,
                jobs: vec![id],
                change: Box::new(change),
            })
        });
        match sent {
            Err(why) | Ok(Err(ClusterError::Refused { text: why, .. })) => errors.push(why),
            Ok(answer) => {
                let (answer, prefix) = (answer?, format!("job {id}: "));
                let warnings = answer.lines().filter(|line| line.starts_with(&prefix));
                warnings.for_each(|line| dc_cli::print_error_line("scontrol", &format!("Warning: {line}")));
            }
        }
    }
    Ok(errors)
}
