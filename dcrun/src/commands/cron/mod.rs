//! `dccron`: manages a user's table of recurring jobs, which the scheduler stores.

mod edit;
mod lines;

use super::{Failed, NOT_ALL, Said, SchedArgs, batch, filter};
use clap::Parser;
use dc_client::{Connection, enrol_for};
use dc_model::cluster::FromClient;
use dc_model::cluster::cron::{Ask, Entry, TABLE_BYTES_MAX, TEXT_BYTES_MAX, Table};
use dc_model::codec::Writer;
use dc_sys::files::shown;
use jiff::tz::TimeZone;
use nix::unistd::getuid;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The variables that recurring jobs inherit from dccron.
const INHERITED: [&str; 9] = [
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

#[derive(Parser, Debug)]
#[command(
    name = "dccron",
    version,
    about = "Keeps your table of recurring jobs in a cluster's scheduler",
    after_help = "See dccron(1).",
    group = clap::ArgGroup::new("verb").required(true)
)]
pub struct Cli {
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
    sched: SchedArgs,
}

/// Runs `dccron` and returns its exit status.
pub fn run(cli: Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    if let Some(file) = &cli.file {
        let installed = read(file).and_then(|text| cli.install(text, said));
        return installed.map(|()| 0).map_err(|why| Failed::own(format!("{}: {why}", shown(file))));
    }
    let uid = match filter::users(cli.user.as_deref(), false)? {
        Some(users) if users.len() != 1 => return Err(Failed::own("-u wants one user")),
        users => users.and_then(|users| users.first().copied()),
    };
    let text = cli.ask(if cli.remove { Ask::Remove { uid } } else { Ask::Show { uid } })?;
    if cli.edit {
        edit::run(&cli, &text, said)?;
    } else if text.is_empty() {
        said.complain(&format!("no table for {}", filter::user_name(uid.unwrap_or(getuid().as_raw()))))?;
        return Ok(NOT_ALL);
    } else if cli.list && uid.is_some() {
        text.lines().try_for_each(|line| said.line(&line.replace('\t', " ")))?;
    } else if cli.list {
        said.text(&text)?;
    }
    Ok(0)
}

fn read(file: &Path) -> Result<String, Failed> {
    let mut bytes = Vec::new();
    let mut take = |source: &mut dyn Read| source.take(TEXT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
    let read = if file == Path::new("-") {
        take(&mut io::stdin())
    } else {
        File::open(file).and_then(|mut it| take(&mut it))
    };
    if read.map_err(|error| Failed::own(error.to_string()))? > TEXT_BYTES_MAX {
        return Err(Failed::own(format!(
            "a table has at most {TEXT_BYTES_MAX} bytes: move long commands into scripts"
        )));
    }
    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| Failed::own("it is not UTF-8 text: save it as UTF-8"))
}

/// Returns the base environment of recurring jobs, to which the table's variables are added.
fn environment() -> BTreeMap<OsString, OsString> {
    let inherited =
        batch::login_environment().into_iter().filter(|(name, _)| INHERITED.iter().any(|it| name == it));
    inherited.chain([("SHELL".into(), "/bin/sh".into())]).collect()
}

impl Cli {
    /// Sends a cron request, and returns the table's previous text.
    fn ask(&self, ask: Ask) -> Result<String, Failed> {
        let mut connection = dc_client::Connection::dial(&self.sched.target()?)?;
        connection.check_release()?;
        Ok(connection.order(|request| FromClient::Cron { request, ask })?)
    }

    fn install(&self, text: String, said: &mut Said<'_>) -> Result<(), Failed> {
        if text.trim().is_empty() {
            return Err(Failed::own("the new table is empty, so the old one stays; dccron -r removes it"));
        }
        let zone = TimeZone::system();
        let (lines, ignored) =
            lines::parse(&text, environment(), zone.iana_name().unwrap_or_default()).map_err(Failed::own)?;
        if !ignored.is_empty() {
            said.complain(&format!("ignored, dc has no such options: {}", ignored.join(", ")))?;
        }
        let target = self.sched.target()?;
        let mut connection = Connection::dial(&target)?;
        connection.check_release()?;
        let nodes = connection.all_nodes(&())?;
        if let Err(error) = enrol_for(&nodes, &mut connection, &target) {
            said.complain(&format!("a dcrun in a job may not reach the scheduler: {error}"))?;
        }
        let entries = lines.into_iter().map(|line| {
            let batch::options::Options { queue, account, policy, .. } = &line.options;
            let own = match policy.read(queue.as_deref(), account.as_deref()) {
                Ok((ticket, Some(policy))) => {
                    Some(connection.queue_nodes(&ticket, Some(&policy), &[], &())?)
                }
                _ => None,
            };
            let made = batch::of_script(
                line.script,
                &line.options,
                line.vars,
                own.as_ref().unwrap_or(&nodes),
                &target,
            );
            let (wants, record) =
                made.map_err(|why| Failed::own(format!("line {}: {why}", line.entry.line)))?;
            Ok(Entry { wants, record, ..line.entry })
        });
        let table = Table { entries: entries.collect::<Result<_, Failed>>()?, text };
        connection.close();
        let mut w = Writer::new();
        table.encode(&mut w);
        if w.bytes.len() > TABLE_BYTES_MAX {
            return Err(Failed::own(format!(
                "its jobs take more than {TABLE_BYTES_MAX} bytes: set long variables in scripts"
            )));
        }
        self.ask(Ask::Install(table)).map(drop)
    }
}
