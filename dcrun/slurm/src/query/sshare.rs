//! `sshare`: lists the shares and recent usage of accounts and their users.

use super::table::{SlurmTable, SlurmTableField, SlurmTableStyle, field};
use super::{SlurmQueryArgs, account_filter_accepts, json, report_outage, values};
use clap::Parser;
use dc_cli::CliError;
use dc_model::cluster::ShareRow;
use dcrun_commands::accounts::{self, AccountCatalog};
use dcrun_commands::{CommandPrinter, filter};
use std::collections::{BTreeMap, BTreeSet};

const UNKNOWN_FACTOR: u32 = u32::MAX;

/// sshare's exit status when the controller does not answer.
const EXIT_NO_SHARES: u8 = 255;

#[derive(Parser, Debug)]
#[command(name = "sshare", about = "Lists the shares of a dc cluster, as Slurm's sshare does")]
pub(crate) struct SshareCli {
    /// These accounts
    #[arg(short = 'A', long, value_name = "ACCOUNTS")]
    accounts: Option<String>,
    /// All users
    #[arg(short, long)]
    all: bool,
    /// Fields, such as Account%30,FairShare
    #[arg(
        short = 'o',
        long,
        value_name = "FIELDS",
        default_value = "Account,User,RawShares,RawUsage,FairShare"
    )]
    format: String,
    #[command(flatten)]
    json: json::JsonOption,
    /// These users [default: yourself]
    #[arg(short, long, value_name = "USERS")]
    users: Option<String>,
    /// Only the lines of users
    #[arg(short = 'U', long = "Users")]
    only_users: bool,
    #[command(flatten)]
    style: SlurmTableStyle,
    #[command(flatten)]
    common: SlurmQueryArgs,
}

/// A row with the shares and the usage of itself and its siblings together.
struct ShareLine {
    row: ShareRow,
    level_shares: u64,
    level_ms: u64,
}

fn format_fraction(part: u64, all: u64) -> String {
    format!("{:.6}", part as f64 / all.max(1) as f64)
}

/// The account whose shares a row divides with its siblings.
fn level_of(row: &ShareRow) -> &str {
    if row.user.is_some() { &row.account } else { &row.parent }
}

const SSHARE_FIELDS: &[SlurmTableField<ShareLine>] = &[
    field("Account", -20, |line| line.row.account.clone()),
    field("User", 10, |line| {
        line.row.user.map(|(uid, _)| values::look_up_user(uid).name).unwrap_or_default()
    }),
    field("RawShares", 10, |line| line.row.shares.to_string()),
    field("RawUsage", 11, |line| (line.row.recent_ms / 1000).to_string()),
    field("FairShare", 10, |line| {
        fair_share(&line.row).map(|factor| format!("{factor:.6}")).unwrap_or_default()
    }),
    field("NormShares", 11, |line| format_fraction(line.row.shares, line.level_shares)),
    field("EffectvUsage", 13, |line| format_fraction(line.row.recent_ms, line.level_ms)),
];

pub(crate) fn run(cli: SshareCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let listed = list_shares(&cli, printer);
    report_outage(listed, printer, |outage| {
        (format!("Couldn't get shares from controller: {outage}"), EXIT_NO_SHARES)
    })
}

/// Adds the users who have had no job, of whom the scheduler has no row, and puts each account before its children.
fn with_new_users(mut rows: Vec<ShareRow>, catalog: &AccountCatalog) -> Vec<ShareRow> {
    let listed = BTreeSet::from_iter(rows.iter().filter_map(|row| Some((row.account.clone(), row.user?.0))));
    for user in catalog.users().filter(|user| catalog.account(&user.account).is_some()) {
        // This host may not know the name.
        let uids = filter::parse_users(Some(&user.name), false).unwrap_or_default();
        for uid in uids.into_iter().flatten().filter(|uid| !listed.contains(&(user.account.clone(), *uid))) {
            let account = user.account.clone();
            rows.push(ShareRow {
                account,
                user: Some((uid, UNKNOWN_FACTOR)),
                shares: user.shares.max(1),
                ..ShareRow::default()
            });
        }
    }
    let places: BTreeMap<&str, usize> =
        catalog.tree().into_iter().map(|(_, account)| account.name.as_str()).zip(0..).collect();
    rows.sort_by_key(|row| places.get(row.account.as_str()).copied());
    rows
}

/// The fair-share factor of a user. It is known from the user's first job on.
pub(super) fn fair_share(row: &ShareRow) -> Option<f64> {
    match row.user? {
        (_, UNKNOWN_FACTOR) => None,
        (_, permille) => Some(f64::from(permille) / 1e3),
    }
}

fn list_shares(cli: &SshareCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let table = SlurmTable::parse(&cli.format, SSHARE_FIELDS)?;
    let uids = filter::parse_users(cli.users.as_deref(), cli.users.is_none() && !cli.all)?;
    let (mut connection, setup) = cli.common.connect()?;
    let shares = connection.queues_and_shares()?.1;
    let all = with_new_users(shares, &accounts::read_catalog(&mut connection, &[])?);
    let mut rows = all.clone();
    rows.retain(|row| {
        let has_wanted_user = match (row.user, &uids) {
            (Some((uid, _)), Some(uids)) => uids.contains(&uid),
            (Some(_), None) => true,
            (None, _) => !cli.only_users,
        };
        has_wanted_user && account_filter_accepts(cli.accounts.as_deref(), &row.account)
    });
    if cli.json.is_given() {
        return json::print_document(
            printer,
            &setup.name,
            "shares",
            &json::site::shares(&rows, &all, &setup.name),
        );
    }
    let mut levels: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for row in &all {
        let (shares, recent_ms) = levels.entry(level_of(row)).or_default();
        *shares += row.shares;
        *recent_ms = recent_ms.saturating_add(row.recent_ms);
    }
    let lines = rows.into_iter().map(|row| {
        let (level_shares, level_ms) = levels[level_of(&row)];
        ShareLine { row, level_shares, level_ms }
    });
    table.write_rows(printer.out, &cli.style, lines)?;
    Ok(0)
}
