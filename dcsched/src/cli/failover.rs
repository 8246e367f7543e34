//! `dcsched failover`: commands that ask etcd, and so work without a leader.

use super::state_paths::StatePaths;
use super::{CliError, print_notice, state_paths};
use dc_model::cluster::query::members::FailoverRequest;
use dc_model::cluster::{FromClient, ToClient};
use dc_model::exit;
use dc_sys::files::escaped;
use dcsched::daemon::replication::log::ETCD_FULL_MESSAGE;
use dcsched::daemon::replication::member::FailoverMember;
use dcsched::daemon::{self, DaemonOptions, DaemonSettings};
use dcsched::failover::{self, retry_etcd_request};
use dcsched_core::failover::{LeaderTerm, member_statuses};
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

#[derive(clap::Args, Debug)]
pub struct FailoverArgs {
    /// The configuration file, instead of the default dc.toml
    #[arg(long, value_name = "FILE", global = true)]
    config: Option<PathBuf>,
    /// For off: take this host's state as it is, because etcd is lost or was rolled back
    #[arg(long, global = true)]
    force: bool,
    #[command(subcommand)]
    command: FailoverCommand,
}

#[derive(clap::Subcommand, Debug)]
enum FailoverCommand {
    /// List the members as etcd knows them; status 1 if none leads
    Status,
    /// Remove a member that is gone for good
    Forget {
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// With all dcscheds stopped: take the rest of the log, and let this host go on alone
    Off,
}

pub fn run(args: FailoverArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    if args.force && !matches!(args.command, FailoverCommand::Off) {
        return Err(CliError::message("--force is for dcsched failover off only"));
    }
    let config = state_paths::load_config(args.config.as_deref())?;
    let table = config
        .failover
        .as_ref()
        .ok_or_else(|| CliError::message("dc.toml has no [failover]: see dc-failover(7)"))?;
    dc_net::switch_to_owner_of(&config.scheduler.state)?;
    let mut member = FailoverMember::from_config(&DaemonOptions { config: args.config }, &config, table)
        .map_err(CliError::message)?;
    match args.command {
        FailoverCommand::Status => print_status(&mut member, out),
        FailoverCommand::Forget { name } => forget_member(&mut member, &name, out),
        FailoverCommand::Off => disable_failover(
            member,
            &DaemonSettings::from_config(&config).map_err(CliError::message)?,
            args.force,
            out,
        ),
    }
}

/// Prints the members of the fail-over. Watches the head of the etcd log for up to one takeover time: only a change
/// there shows that the leader is alive.
fn print_status(member: &mut FailoverMember, out: &mut dyn Write) -> Result<u8, CliError> {
    let timing = member.timing;
    let mut read = || retry_etcd_request(|| member.log.read_overview()).map_err(CliError::message);
    let mut overview = read()?;
    let Some(first) = overview.head.clone().filter(|head| head.term != LeaderTerm::Ended) else {
        print_notice("etcd has no log of this cluster: the first dcsched with [failover] makes it");
        return Ok(1);
    };
    for _ in 0..timing.takeover_ns / timing.poll_ns() {
        if overview.head.as_ref() == Some(&first) {
            std::thread::sleep(Duration::from_nanos(timing.poll_ns()));
            overview = read()?;
        }
    }
    let head = overview.head.unwrap_or_else(|| first.clone());
    let leads = head != first && head.term == LeaderTerm::Held;
    let rows = member_statuses(&head, &overview.reports);
    let width = rows.iter().map(|it| it.name.len()).max().unwrap_or(0).max("NAME".len());
    writeln!(out, "{:<width$}  {:<7}  {:>12}  {:>8}  VERSION", "NAME", "ROLE", "RECORD", "BEHIND")?;
    for it in &rows {
        let role = if it.is_leader && !leads { "lost" } else { it.role() };
        let name = escaped(&it.name).to_string();
        let version = escaped(&it.version);
        writeln!(
            out,
            "{name:<width$}  {role:<7}  {:>12}  {:>8}  {version}",
            it.last_record, it.records_behind
        )?;
    }
    if !leads {
        let is_full = retry_etcd_request(|| member.log.is_full()).unwrap_or(false);
        let why = if is_full { format!("; {}", ETCD_FULL_MESSAGE) } else { String::new() };
        print_notice(&format!("no member leads; the last leader was {}{why}", escaped(&head.member)));
    }
    Ok(u8::from(!leads))
}

fn forget_member(member: &mut FailoverMember, name: &str, out: &mut dyn Write) -> Result<u8, CliError> {
    let overview = retry_etcd_request(|| member.log.read_overview()).map_err(CliError::message)?;
    if overview.reports.iter().all(|report| report.member != name) {
        print_notice(&format!("no member is called {}: nothing was changed", escaped(name)));
        return Ok(exit::OK);
    }
    retry_etcd_request(|| member.log.forget_member(name)).map_err(CliError::message)?;
    writeln!(out, "forgotten: {}; it is listed again if its dcsched runs", escaped(name))?;
    Ok(exit::OK)
}

fn disable_failover(
    member: FailoverMember,
    settings: &DaemonSettings,
    force: bool,
    out: &mut dyn Write,
) -> Result<u8, CliError> {
    let failed = |failed: daemon::DaemonError| CliError::message(failed.to_string());
    let (record, error) = if force {
        failover::force_failover_off(member, settings).map_err(failed)?
    } else {
        (failover::turn_off_failover(member, settings).map_err(failed)?, None)
    };
    if force {
        print_notice("unless this host was the last leader, run dcsched restore --in-place before the start");
    }
    if let Some(why) = error {
        print_notice(&format!(
            "{why}: never start the other members' dcscheds again with their present state"
        ));
    }
    writeln!(
        out,
        "fail-over is off at record {record}: start dcsched here without [failover] to run alone, or with it for a new log"
    )?;
    Ok(exit::OK)
}

/// Runs `change`, which edits the peers file or the tokens file. With fail-over this is allowed on the leader's host
/// only, and counts once the leader has committed it.
pub fn change_keys_via_leader<T>(
    place: &StatePaths,
    change: impl FnOnce() -> Result<T, CliError>,
) -> Result<T, CliError> {
    if !dcsched_store::is_failover_member(&place.state) {
        return change();
    }
    let addresses = place
        .addresses
        .iter()
        .filter(|it| matches!(it, dc_config::ServiceEndpoint::Unix(_)))
        .cloned()
        .collect();
    let asking = dc_vouch::OneShotSchedulerClient { addresses, key: PathBuf::new(), peers: PathBuf::new() };
    let share =
        || match asking.request(&FromClient::Failover { request: 1, order: FailoverRequest::ShareKeys }) {
            Ok(ToClient::Refused { text, .. }) => Err(text),
            Ok(_) => Ok(()),
            Err(error) => Err(error.to_string()),
        };
    share().map_err(|why: String| {
        CliError::message(format!(
            "keys and tokens are changed on the leader's host, which dcctl members names ({why})"
        ))
    })?;
    let changed = change()?;
    share().map_err(|why| {
        CliError::message(format!(
            "the leader has not confirmed the change ({why}): check dcsched peers on the next leader"
        ))
    })?;
    Ok(changed)
}
