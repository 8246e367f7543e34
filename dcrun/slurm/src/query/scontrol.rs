//! `scontrol`: shows and changes jobs and nodes.

use super::ids::SlurmJobIdFilter;
use super::job;
use super::scontrol_jobs::{INVALID_JOB_ID_MESSAGE, JobOperation};
use super::scontrol_orders::{self, NodeUpdate, UpdateSettings};
use super::{
    SLURM_EXIT_ERROR, SlurmQueryArgs, failed_call_message, json, node_fields, print_unprefixed_error,
    report_outage, scontrol_config, scontrol_details, scontrol_steps, scontrol_write, show, values,
};
use crate::outage::{LONG_OUTAGE_TIMEOUT, OUTAGE_TIMEOUT};
use clap::Parser;
use dc_cli::CliError;
use dc_model::cluster::FromClient;
use dc_model::cluster::control::OperatorOrder;
use dc_model::cluster::query::detail::JobDetailFilter;
use dc_model::syntax::escape::escaped;
use dc_model::syntax::hostlist;
use dcrun_commands::{CommandPrinter, filter};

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
    "write",
    "version",
    "top",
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
    "steps",
];

#[derive(Parser, Debug)]
#[command(
    name = "scontrol",
    about = "Shows and changes jobs and nodes of a dc cluster, as Slurm's scontrol does"
)]
pub(crate) struct ScontrolCli {
    /// show hostnames|hostlist|job|step|node|partition|reservation|licenses|config, write batch_script, hold, release, requeue, update, suspend, resume, reboot, cancel_reboot, ping, version
    #[arg(value_name = "COMMAND", required = true)]
    words: Vec<String>,
    #[arg(short, long, alias = "hide", hide = true)]
    all: bool,
    /// With show job: the CPUs, memory and devices on each node
    #[arg(short, long, action = clap::ArgAction::Count)]
    details: u8,
    #[command(flatten)]
    json: json::JsonOption,
    /// Each record in one line
    #[arg(short, long)]
    oneliner: bool,
    /// No message about what is not found, or was written
    #[arg(short = 'Q', long)]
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
    let change = |printer: &mut CommandPrinter<'_>, jobs: &[String], more: &str, operation| {
        let ended = cli.operate_on_jobs(jobs, printer, operation);
        report_outage(ended, printer, |_| (format_unchanged_job_errors(jobs, more), SLURM_EXIT_ERROR))
    };
    let suspend_error = format!("slurm_suspend error: {UNANSWERED_CHANGE_MESSAGE}\n");
    match expand_keyword(command, SCONTROL_COMMANDS) {
        Some("show") => cli.run_show(rest, printer),
        Some("hold" | "uhold") => change(printer, rest, &suspend_error, JobOperation::Hold),
        Some("release") => change(printer, rest, &suspend_error, JobOperation::Release),
        Some(command @ ("requeue" | "requeuehold")) => {
            let skips_completed =
                matches!(rest.first(), Some(word) if word.eq_ignore_ascii_case("incomplete"));
            let operation = JobOperation::Requeue { holds: command == "requeuehold", skips_completed };
            let mut jobs = Vec::new();
            for word in &rest[usize::from(skips_completed)..] {
                match word.to_lowercase().strip_prefix("state=") {
                    None => jobs.push(word.clone()),
                    Some("specialexit" | "se") if command == "requeuehold" => {
                        printer
                            .print_error("Warning: dc has no state SPECIAL_EXIT: a held job is PENDING")?;
                    }
                    Some(_) => {
                        return Err(CliError::message(format!("{command} does not take {}", escaped(word))));
                    }
                }
            }
            let status = change(printer, &jobs, "", operation)?;
            if status == 0 && command == "requeue" && std::io::IsTerminal::is_terminal(&std::io::stderr()) {
                printer.print_error(
                    "Warning: in dc a requeued job may start again at once: requeuehold makes it wait",
                )?;
            }
            Ok(status)
        }
        Some("top") => {
            // Each job goes before all others, so the first must be the last to move.
            let mut jobs: Vec<String> =
                rest.iter().flat_map(|list| filter::split_comma_list(list)).map(str::to_owned).collect();
            jobs.reverse();
            change(printer, &jobs, "", JobOperation::Top)
        }
        Some("update") => cli.run_update(rest, printer),
        Some(command @ ("suspend" | "resume")) => {
            let operation = if command == "suspend" { JobOperation::Suspend } else { JobOperation::Resume };
            let ended = cli.operate_on_jobs(rest, printer, operation);
            report_outage(ended, printer, failed_call_message("slurm_suspend error"))
        }
        Some("reboot_nodes") => {
            cli.send_order(printer, "scontrol_reboot_nodes error", scontrol_orders::reboot_order(rest)?)
        }
        Some("cancel_reboot") => {
            cli.send_order(printer, "slurm_update error", scontrol_orders::cancel_reboot_order(rest)?)
        }
        Some("write") => {
            let written = scontrol_write::run(rest, cli.quiet, &cli.common, printer);
            report_outage(written, printer, failed_call_message("job script retrieval failed"))
        }
        Some("version") => printer.print_line(crate::SLURM_VERSION).map(|()| 0),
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
        list = dc_sys::files::read_input_text(&list)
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
            "steps" => "slurm_get_job_steps error",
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
            "config" if self.json.is_given() => return Err(CliError::message("show config has no --json")),
            "config" => {
                scontrol_config::print(&mut connection, &setup, printer)?;
                return self.ping(printer);
            }
            "steps" => {
                let Some(steps) = scontrol_steps::fetch(&mut connection, setup, named.as_ref())? else {
                    let text = format!("slurm_get_job_steps error: {INVALID_JOB_ID_MESSAGE}");
                    return print_unprefixed_error(printer, &text);
                };
                (
                    "steps",
                    self.records(&steps, scontrol_steps::record, |step| json::jobs::step(step, &cluster)),
                    "No job steps in the system",
                )
            }
            "jobs" | "jobid" => {
                let ids = SlurmJobIdFilter::parse(&named)
                    .map_err(|word| CliError::message(format!("Invalid job id: {}", escaped(word))))?;
                let ids = ids.resolved(&mut connection)?;
                let selection = JobDetailFilter {
                    include_ended: true,
                    include_files: true,
                    include_held_nodes: self.details > 0 || self.json.is_given(),
                    ..JobDetailFilter::default()
                };
                let mut jobs = job::fetch_recent_jobs(&mut connection, setup.clone(), selection, &ids)?;
                jobs.sort_by_key(|job| (job.detail.id, job.single_task_index()));
                if let Some(name) = named.as_ref().filter(|_| jobs.is_empty()) {
                    let is_task = ids.job_ids().into_iter().any(|id| ids.selects_only_some_tasks(id));
                    if is_task && job::is_any_job_known(&mut connection, setup, &ids)? {
                        return self.report_not_found("Job", name, printer);
                    }
                    return print_unprefixed_error(
                        printer,
                        &format!("slurm_load_jobs error: {INVALID_JOB_ID_MESSAGE}"),
                    );
                }
                job::add_expected_starts(&mut connection, &mut jobs)?;
                (
                    "jobs",
                    self.records(&jobs, scontrol_details::job_record, json::jobs::job),
                    "No jobs in the system",
                )
            }
            "nodes" | "nodename" => {
                let (partitions, mut nodes) = node_fields::fetch_partitions(&mut connection, setup)?;
                let names = filter::expand_hosts(&named)?;
                if let Some(name) = names.iter().find(|name| nodes.iter().all(|node| node.row.name != **name))
                {
                    return self.report_not_found("Node", name, printer);
                }
                nodes.retain(|node| names.is_empty() || names.contains(&node.row.name));
                let records = self.records(
                    &nodes,
                    |node| scontrol_details::node_record(node, &partitions, self.details > 0),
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
                let kind = match key {
                    "steps" => "Job step",
                    "partitions" => "Partition",
                    "licenses" => "License",
                    _ => "Reservation",
                };
                self.report_not_found(kind, &name, printer)
            }
            None => match records {
                Records::Json(all) => json::print_list(printer, &cluster, key, all.into_iter()),
                Records::Text(all) if all.is_empty() && !self.quiet => printer.print_line(none).map(|()| 0),
                Records::Text(all) => all
                    .into_iter()
                    .try_for_each(|it| show::print_record(printer, it, self.oneliner))
                    .map(|()| 0),
            },
        }
    }

    fn report_not_found(
        &self,
        kind: &str,
        name: &str,
        printer: &mut CommandPrinter<'_>,
    ) -> Result<u8, CliError> {
        if !self.quiet {
            printer.print_line(&format!("{kind} {name} not found"))?;
        }
        Ok(SLURM_EXIT_ERROR)
    }

    fn records<T>(
        &self,
        rows: &[T],
        text: impl Fn(&T) -> show::ScontrolRecord,
        json: impl Fn(&T) -> serde_json::Value,
    ) -> Records {
        match self.json.is_given() {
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
        if self.json.is_given() {
            json::print_list(printer, cluster, "pings", std::iter::once(json::site::ping(place, state)))?;
        } else {
            printer.print_line(&format!("Slurmctld(primary) at {place} is {state}"))?;
        }
        answer.map(|_| 0)
    }

    /// Acts on the jobs that are selected by id or by `name=NAME`.
    fn operate_on_jobs(
        &self,
        words: &[String],
        printer: &mut CommandPrinter<'_>,
        operation: JobOperation<'_>,
    ) -> Result<u8, CliError> {
        if words.iter().all(|word| word.is_empty()) {
            return print_unprefixed_error(printer, "too few arguments: name a job");
        }
        let (mut connection, setup) = self.common.connect()?;
        dcrun_run::signals::block_sigterm_inside_job();
        let mut status = 0;
        for word in words.iter().flat_map(|list| filter::split_comma_list(list)) {
            for line in operation.apply(&mut connection, &setup, word)? {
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
        if settings.iter().any(|(key, value)| key == "priority" && value != "0") {
            printer
                .print_error("Warning: dc adds Priority to the job's own priority, and cannot lower that")?;
        }
        let jobs = [jobs];
        let ended = self.operate_on_jobs(&jobs, printer, JobOperation::Update(&settings));
        report_outage(ended, printer, |_| (format_unchanged_job_errors(&jobs, ""), SLURM_EXIT_ERROR))
    }
}
