//! `dccron`: manages a user's table of recurring jobs, which the scheduler stores.

mod edit;
mod parse;

use super::{CliError, CommandPrinter, EXIT_PARTIAL_FAILURE, SchedulerArgs, batch, filter};
use clap::Parser;
use dc_cli::zone::{local_zone, zone_to_text};
use dc_client::{SchedulerConnection, enrol_for_nodes};
use dc_model::cluster::FromClient;
use dc_model::cluster::cron::{CRON_TABLE_BYTES_MAX, CRON_TEXT_BYTES_MAX, CronEntry, CronRequest, CronTable};
use dc_model::codec::ByteWriter;
use dc_sys::files::escaped;
use nix::unistd::getuid;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The variables that recurring jobs inherit from dccron.
const INHERITED_VARIABLES: [&str; 9] = [
    "HOME",
    "USER",
    "LOGNAME",
    "PATH",
    "LANG",
    dc_config::CONFIG_VARIABLE,
    dc_config::SCHEDULER_VARIABLE,
    "XDG_CONFIG_HOME",
    "XDG_STATE_HOME",
];

const EXAMPLES: &str = "Examples:
  dccron -e                                  # edit your table
  echo '30 2 * * * ./nightly.sh' | dccron -  # replace it: daily at 2:30
  dccron -l                                  # print it

dcqueue --cron lists the next runs. See dccron(1).";

#[derive(Parser, Debug)]
#[command(
    name = "dccron",
    version,
    about = "Keeps your table of recurring jobs in a cluster's scheduler",
    after_help = EXAMPLES,
    group = clap::ArgGroup::new("verb").required(true)
)]
pub(crate) struct DccronCli {
    /// Edit the table
    #[arg(short, long, group = "verb")]
    edit: bool,
    /// Print the table
    #[arg(short, long, group = "verb")]
    list: bool,
    /// Remove the table
    #[arg(short, long, group = "verb")]
    remove: bool,
    /// Replace the table by this file; - is standard input
    #[arg(group = "verb")]
    file: Option<PathBuf>,
    /// Print or remove this user's table; for operators
    #[arg(short, long, value_name = "USER", conflicts_with_all = ["edit", "file"])]
    user: Option<String>,
    #[command(flatten)]
    sched: SchedulerArgs,
}

/// Runs `dccron` and returns its exit status.
pub(crate) fn run(cli: DccronCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    if let Some(file) = &cli.file {
        let installed = read_cron_table(file).and_then(|text| cli.install_table(text, printer));
        return installed.map(|()| 0).map_err(|why| CliError::message(format!("{}: {why}", escaped(file))));
    }
    let uid = match filter::parse_users(cli.user.as_deref(), false)? {
        Some(users) if users.len() != 1 => return Err(CliError::message("-u wants one user, not a list")),
        users => users.and_then(|users| users.first().copied()),
    };
    let text = cli.send_cron_request(if cli.remove {
        CronRequest::Remove { uid }
    } else {
        CronRequest::Show { uid }
    })?;
    if cli.edit {
        edit::edit_table(&cli, &text, printer)?;
    } else if text.is_empty() {
        printer.print_error(&format!(
            "no table for {}: dccron -e makes one",
            filter::user_name(uid.unwrap_or(getuid().as_raw()))
        ))?;
        return Ok(EXIT_PARTIAL_FAILURE);
    } else if cli.list && uid.is_some() {
        text.lines().try_for_each(|line| printer.print_line(&line.replace('\t', " ")))?;
    } else if cli.list {
        printer.print_raw(&text)?;
    }
    Ok(0)
}

fn read_cron_table(file: &Path) -> Result<String, CliError> {
    let mut bytes = Vec::new();
    let mut take =
        |source: &mut dyn Read| source.take(CRON_TEXT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
    let read = if file == Path::new("-") {
        take(&mut io::stdin())
    } else {
        File::open(file).and_then(|mut it| take(&mut it))
    };
    if read.map_err(|error| CliError::message(format!("cannot read the table: {error}")))?
        > CRON_TEXT_BYTES_MAX
    {
        return Err(CliError::message(format!(
            "a table has at most {CRON_TEXT_BYTES_MAX} bytes: move long commands into scripts"
        )));
    }
    let text = dc_model::syntax::text::FileText::decode(&bytes).exact().map(String::from);
    let text = text.ok().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| CliError::message("it is not UTF-8 text: save it as UTF-8"))
}

/// Returns the base environment of recurring jobs, to which the table's variables are added.
fn base_environment() -> BTreeMap<OsString, OsString> {
    let inherited = batch::login_environment()
        .into_iter()
        .filter(|(name, _)| INHERITED_VARIABLES.iter().any(|it| name == it));
    inherited.chain([("SHELL".into(), "/bin/sh".into())]).collect()
}

impl DccronCli {
    /// Sends a request about a cron table to the scheduler, and returns the table's previous text.
    fn send_cron_request(&self, action: CronRequest) -> Result<String, CliError> {
        let mut connection = dc_client::SchedulerConnection::connect(&self.sched.scheduler_target()?)?;
        Ok(connection.request_text(|request| FromClient::Cron { request, action })?)
    }

    fn install_table(&self, text: String, printer: &mut CommandPrinter<'_>) -> Result<(), CliError> {
        if text.trim().is_empty() {
            return Err(CliError::message(
                "the new table is empty, so the old one stays; dccron -r removes it",
            ));
        }
        let zone = zone_to_text(&local_zone()).unwrap_or_default();
        let (lines, ignored) =
            parse::parse_cron_table(&text, base_environment(), &zone).map_err(CliError::message)?;
        if zone.is_empty()
            && let Some(given) = std::env::var_os("TZ")
            && lines.iter().any(|line| line.entry.zone.is_empty())
        {
            printer.print_error(&format!(
                "TZ={} is no name of a time zone, so the scheduler's zone is used: set CRON_TZ in the table",
                given.display()
            ))?;
        }
        if !ignored.is_empty() {
            printer.print_error(&format!("ignored, dc has no such options: {}", ignored.join(", ")))?;
        }
        let target = self.sched.scheduler_target()?;
        let mut connection = SchedulerConnection::connect(&target)?;
        let nodes = connection.all_nodes(&())?;
        if let Err(error) = enrol_for_nodes(&nodes, &mut connection, &target) {
            printer.print_error(&format!("a dcrun in a job may not reach the scheduler: {error}"))?;
        }
        let entries = lines.into_iter().map(|line| {
            let batch::options::BatchOptions { queue, account, policy, .. } = &line.options;
            let own = match policy.resolve(queue.as_deref(), account.as_deref()) {
                Ok((scheduling, Some(policy))) => {
                    Some(connection.queue_nodes(&scheduling, Some(&policy), &[], &())?)
                }
                _ => None,
            };
            let made = batch::build_stored_job(
                line.script,
                &line.options,
                line.vars,
                own.as_ref().unwrap_or(&nodes),
                &target,
            );
            let (resource_request, record) =
                made.map_err(|why| CliError::message(format!("line {}: {why}", line.entry.line)))?;
            Ok(CronEntry { resource_request, record, ..line.entry })
        });
        let table = CronTable { entries: entries.collect::<Result<_, CliError>>()?, text };
        connection.close();
        let mut w = ByteWriter::new();
        table.encode(&mut w);
        if w.bytes.len() > CRON_TABLE_BYTES_MAX {
            return Err(CliError::message(format!(
                "its jobs take more than {CRON_TABLE_BYTES_MAX} bytes: set long variables in scripts"
            )));
        }
        self.send_cron_request(CronRequest::Install(table)).map(drop)
    }
}
