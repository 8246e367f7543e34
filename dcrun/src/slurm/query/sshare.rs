//! `sshare`: lists the shares and recent usage of accounts and their users.

use super::table::{Field, Style, Table, field};
use super::{Common, accepts, in_outage, values};
use crate::commands::{Said, filter};
use clap::Parser;
use dc_cli::Failed;
use dc_model::cluster::ShareRow;

/// sshare's exit status when the controller does not answer.
const NO_SHARES: u8 = 255;

#[derive(Parser, Debug)]
#[command(name = "sshare", about = "Lists the shares of a dc cluster, as Slurm's sshare does")]
pub struct Cli {
    /// These accounts
    #[arg(short = 'A', long, value_name = "ACCOUNTS")]
    accounts: Option<String>,
    /// All users
    #[arg(short, long)]
    all: bool,
    /// Fields, such as Account%30,FairShare
    #[arg(short = 'o', long, value_name = "FIELDS", default_value = "all")]
    format: String,
    /// These users [default: yourself]
    #[arg(short, long, value_name = "USERS")]
    users: Option<String>,
    /// Only the lines of users
    #[arg(short = 'U', long = "Users")]
    only_users: bool,
    #[command(flatten)]
    style: Style,
    #[command(flatten)]
    common: Common,
}

const FIELDS: &[Field<ShareRow>] = &[
    field("Account", -20, |it| it.account.clone()),
    field("User", 10, |it| it.user.map(|(uid, _)| values::owner(uid).name).unwrap_or_default()),
    field("RawShares", 10, |it| it.shares.to_string()),
    field("RawUsage", 11, |it| (it.recent_ms / 1000).to_string()),
    field("FairShare", 10, |it| {
        it.user.map(|(_, fair)| format!("{:.6}", f64::from(fair) / 1e3)).unwrap_or_default()
    }),
];

pub fn run(cli: Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    let listed = list(&cli, said);
    in_outage(listed, said, |outage| (format!("Couldn't get shares from controller: {outage}"), NO_SHARES))
}

fn list(cli: &Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    let table = Table::parse(&cli.format, FIELDS)?;
    let uids = filter::users(cli.users.as_deref(), cli.users.is_none() && !cli.all)?;
    let mut rows = cli.common.dial()?.0.standing()?.1;
    rows.retain(|row| {
        accepts(cli.accounts.as_deref(), &row.account)
            && row
                .user
                .map_or(!cli.only_users, |(uid, _)| uids.as_ref().is_none_or(|uids| uids.contains(&uid)))
    });
    table.draw(said.out, &cli.style, rows)?;
    Ok(0)
}
