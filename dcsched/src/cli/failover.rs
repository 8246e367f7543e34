//! `dcsched failover`: commands that ask etcd, and so work without a leader.

use super::place::{self, Place};
use super::{Failed, say};
use dc_model::cluster::members::Order;
use dc_model::cluster::{FromClient, ToClient};
use dc_model::exit;
use dc_sys::files::shown;
use dcsched::daemon::{self, Options, Settings};
use dcsched::failover::{self, Member, persist};
use dcsched_core::failover::{Term, members};
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

#[derive(clap::Args, Debug)]
pub struct Args {
    /// The configuration file, instead of the default dc.toml
    #[arg(long, value_name = "FILE", global = true)]
    config: Option<PathBuf>,
    /// For off: take this host's state as it is, because etcd is lost or was rolled back
    #[arg(long, global = true)]
    force: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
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

pub fn run(args: Args, out: &mut dyn Write) -> Result<u8, Failed> {
    if args.force && !matches!(args.command, Command::Off) {
        return Err(Failed::own("--force is for dcsched failover off only"));
    }
    let config = place::load(args.config.as_deref())?;
    let table = config
        .failover
        .as_ref()
        .ok_or_else(|| Failed::own("dc.toml has no [failover]: see dc-failover(7)"))?;
    dc_net::become_owner(&config.scheduler.state)?;
    let mut member = Member::of(&Options { config: args.config }, &config, table).map_err(Failed::own)?;
    match args.command {
        Command::Status => status(&mut member, out),
        Command::Forget { name } => forget(&mut member, &name, out),
        Command::Off => off(member, &Settings::of(&config).map_err(Failed::own)?, args.force, out),
    }
}

/// Lists the members. Watches the log head for up to one takeover time: only a change there shows that the leader is
/// alive.
fn status(member: &mut Member, out: &mut dyn Write) -> Result<u8, Failed> {
    let timing = member.timing;
    let mut read = || persist(|| member.log.overview()).map_err(Failed::own);
    let mut found = read()?;
    let Some(first) = found.head.clone().filter(|head| head.term != Term::Ended) else {
        say("etcd has no log of this cluster: the first dcsched with [failover] makes it");
        return Ok(1);
    };
    for _ in 0..timing.takeover_ns / timing.poll_ns() {
        if found.head.as_ref() == Some(&first) {
            std::thread::sleep(Duration::from_nanos(timing.poll_ns()));
            found = read()?;
        }
    }
    let head = found.head.unwrap_or_else(|| first.clone());
    let leads = head != first && head.term == Term::Held;
    let rows = members(&head, &found.reports);
    let width = rows.iter().map(|it| it.name.len()).max().unwrap_or(0).max("NAME".len());
    writeln!(out, "{:<width$}  {:<7}  {:>12}  {:>8}  VERSION", "NAME", "ROLE", "RECORD", "BEHIND")?;
    for it in &rows {
        let role = if it.is_leader && !leads { "lost" } else { it.role() };
        let (name, version) = (shown(&it.name).to_string(), shown(&it.version));
        writeln!(out, "{name:<width$}  {role:<7}  {:>12}  {:>8}  {version}", it.record, it.behind)?;
    }
    if !leads {
        let is_full = persist(|| member.log.is_full()).unwrap_or(false);
        let why = if is_full { format!("; {}", failover::FULL_TEXT) } else { String::new() };
        say(&format!("no member leads; the last leader was {}{why}", shown(&head.member)));
    }
    Ok(u8::from(!leads))
}

fn forget(member: &mut Member, name: &str, out: &mut dyn Write) -> Result<u8, Failed> {
    let found = persist(|| member.log.overview()).map_err(Failed::own)?;
    if found.reports.iter().all(|report| report.member != name) {
        say(&format!("no member is called {}: nothing was changed", shown(name)));
        return Ok(exit::OK);
    }
    persist(|| member.log.forget(name)).map_err(Failed::own)?;
    writeln!(out, "forgotten: {}; it is listed again if its dcsched runs", shown(name))?;
    Ok(exit::OK)
}

fn off(member: Member, settings: &Settings, force: bool, out: &mut dyn Write) -> Result<u8, Failed> {
    let failed = |failed: daemon::Failed| Failed::own(failed.to_string());
    let (record, trouble) = if force {
        failover::force_off(member, settings).map_err(failed)?
    } else {
        (failover::turn_off(member, settings).map_err(failed)?, None)
    };
    if force {
        say("unless this host was the last leader, run dcsched restore --in-place before the start");
    }
    if let Some(why) = trouble {
        say(&format!("{why}: never start the other members' dcscheds again with their present state"));
    }
    writeln!(
        out,
        "fail-over is off at record {record}: start dcsched here without [failover] to run alone, or with it for a new log"
    )?;
    Ok(exit::OK)
}

/// Runs a change of the peers or tokens. With fail-over it is made on the leader's host only, and counts once the
/// leader has committed it.
pub fn with_leader<T>(place: &Place, change: impl FnOnce() -> Result<T, Failed>) -> Result<T, Failed> {
    if !dcsched_store::is_member(&place.state) {
        return change();
    }
    let places =
        place.addresses.iter().filter(|it| matches!(it, dc_config::Place::Unix(_))).cloned().collect();
    let asking = dc_vouch::Asking { places, key: PathBuf::new(), peers: PathBuf::new() };
    let share = || match asking.ask(&FromClient::Failover { request: 1, order: Order::ShareKeys })? {
        ToClient::Refused { text, .. } => Err(text),
        _ => Ok(()),
    };
    share().map_err(|why: String| {
        Failed::own(format!(
            "keys and tokens are changed on the leader's host, which dcctl members names ({why})"
        ))
    })?;
    let changed = change()?;
    share().map_err(|why| {
        Failed::own(format!(
            "the leader has not confirmed the change ({why}): check dcsched peers on the next leader"
        ))
    })?;
    Ok(changed)
}
