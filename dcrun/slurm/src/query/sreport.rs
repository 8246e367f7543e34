//! `sreport`: the use of the cluster in a period, in all and by account and user.

use super::table::{SlurmTable, SlurmTableField, SlurmTableStyle, field};
use super::{SLURM_EXIT_ERROR, SlurmQueryArgs, comma_list_items, filter_accepts, report_outage};
use clap::Parser;
use dc_cli::CliError;
use dc_cli::zone::local_now;
use dc_model::cluster::query::accounting::{AccountingQuery, AccountingTotals};
use dc_model::node::gres::GPU_KIND;
use dc_model::syntax::escape::escaped;
use dc_model::syntax::sacctmgr::ROOT_ACCOUNT;
use dcrun_commands::CommandPrinter;
use dcrun_commands::accounts::{self, AccountCatalog, abbreviates};
use dcrun_commands::acct::parse_query_time;
use jiff::ZonedDateTime;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Parser, Debug)]
#[command(name = "sreport", about = "Reports the use of a dc cluster, as Slurm's sreport does")]
pub(crate) struct SreportCli {
    /// cluster utilization|AccountUtilizationByUser|UserUtilizationByAccount, or user top; then start=TIME end=TIME
    #[arg(value_name = "REPORT", required = true)]
    words: Vec<String>,
    /// seconds, minutes, hours, percent, secper, minper or hourper
    #[arg(short, value_name = "UNIT", default_value = "minutes")]
    time_unit: String,
    /// cpu, gres/gpu and billing, with commas between
    #[arg(short = 'T', long, value_name = "RESOURCES")]
    tres: Option<String>,
    #[command(flatten)]
    style: SlurmTableStyle,
    #[command(flatten)]
    common: SlurmQueryArgs,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Report {
    Utilization,
    AccountsByUser,
    UsersByAccount,
    TopUsers,
}

const RESOURCES: [&str; 3] = ["cpu", "gres/gpu", "billing"];
/// The time of each of [`RESOURCES`], in ms.
type Use = [u64; 3];

fn add_use(sum: &mut Use, more: Use) {
    for (sum, more) in sum.iter_mut().zip(more) {
        *sum = sum.saturating_add(more);
    }
}

#[derive(Clone, Copy)]
struct TimeUnit {
    name: &'static str,
    ms: Option<u64>,
    has_percent: bool,
}

impl TimeUnit {
    fn parse(word: &str) -> Result<Self, CliError> {
        let unit = |name, ms, has_percent| Self { name, ms, has_percent };
        let units = [
            ("seconds", unit("Seconds", Some(1000), false)),
            ("minutes", unit("Minutes", Some(60_000), false)),
            ("hours", unit("Hours", Some(3_600_000), false)),
            ("percent", unit("Percentage of Total", None, true)),
            ("secper", unit("Seconds/Percentage of Total", Some(1000), true)),
            ("minper", unit("Minutes/Percentage of Total", Some(60_000), true)),
            ("hourper", unit("Hours/Percentage of Total", Some(3_600_000), true)),
        ];
        match units.into_iter().find(|(name, _)| !word.is_empty() && name.starts_with(&word.to_lowercase())) {
            Some((_, unit)) => Ok(unit),
            None => Err(CliError::message(format!(
                "-t {}: wanted seconds, minutes, hours or percent",
                escaped(word)
            ))),
        }
    }

    /// `all_ms` is what the cluster offers; a percentage of nothing is left out.
    fn format(self, ms: u64, all_ms: u64) -> String {
        let percent =
            if all_ms == 0 { String::new() } else { format!("{:.2}%", 100.0 * ms as f64 / all_ms as f64) };
        match self.ms {
            None => percent,
            Some(unit_ms) if self.has_percent => format!("{:.0}({percent})", ms as f64 / unit_ms as f64),
            Some(unit_ms) => format!("{:.0}", ms as f64 / unit_ms as f64),
        }
    }
}

#[derive(Default)]
struct ReportRow {
    cluster: String,
    account: String,
    login: String,
    resource: &'static str,
    used: String,
    idle: String,
    reported: String,
}

/// The value of a column that dc keeps no books of.
fn unknown(_: &ReportRow) -> String {
    String::new()
}

const FIELDS: &[SlurmTableField<ReportRow>] = &[
    field("Cluster", 9, |row| row.cluster.clone()),
    field("Account", 15, |row| row.account.clone()),
    field("Login", 9, |row| row.login.clone()),
    field("Proper Name", 15, |row| match nix::unistd::User::from_name(&row.login) {
        Ok(Some(user)) => user.gecos.to_string_lossy().split(',').next().unwrap_or_default().to_owned(),
        Ok(None) | Err(_) => String::new(),
    }),
    field("TRES Name", 14, |row| row.resource.to_owned()),
    field("Used", 8, |row| row.used.clone()),
    field("Energy", 8, unknown),
    field("Allocated", 8, |row| row.used.clone()),
    field("Down", 8, unknown),
    field("PLND Down", 8, unknown),
    field("Idle", 8, |row| row.idle.clone()),
    field("Planned", 8, unknown),
    field("Reported", 8, |row| row.reported.clone()),
];

#[derive(Default)]
struct ReportOptions<'a> {
    start: Option<&'a str>,
    end: Option<&'a str>,
    accounts: Option<&'a str>,
    users: Option<&'a str>,
    clusters: Option<&'a str>,
    format: Option<String>,
    top_count: Option<usize>,
    is_tree: bool,
    groups_accounts: bool,
}

/// Rewrites Slurm's dates MMDD[YY] and MM/DD[/YY] as YYYY-MM-DD. Any other text stays.
fn with_year_first(given: &str, now: &ZonedDateTime) -> String {
    let parts: Vec<&str> = match given.len() {
        4 | 6 if given.bytes().all(|byte| byte.is_ascii_digit()) => {
            (0..given.len()).step_by(2).map(|at| &given[at..at + 2]).collect()
        }
        _ => given.split('/').collect(),
    };
    let numbers: Result<Vec<i16>, _> = parts.iter().map(|part| part.parse()).collect();
    match numbers.as_deref() {
        Ok([month, day]) => format!("{}-{month:02}-{day:02}", now.year()),
        Ok([month, day, year]) => format!("{}-{month:02}-{day:02}", 2000 + year % 100),
        _ => given.to_owned(),
    }
}

fn has_account(filter: Option<&str>, account: &str) -> bool {
    filter.is_none() || comma_list_items(filter).any(|name| name.eq_ignore_ascii_case(account))
}

impl<'a> ReportOptions<'a> {
    fn parse(words: &'a [String]) -> Result<Self, CliError> {
        let mut options = Self::default();
        for word in words {
            let invalid = || CliError::message(format!("Unknown condition: {}", escaped(word)));
            let (key, value) = word.split_once('=').unwrap_or((word, ""));
            let is = |keyword| abbreviates(key, keyword);
            match () {
                _ if is("start") => options.start = Some(value),
                _ if is("end") => options.end = Some(value),
                _ if is("accounts") => options.accounts = Some(value),
                _ if is("users") => options.users = Some(value),
                _ if is("clusters") => options.clusters = Some(value),
                _ if is("format") => {
                    options.format =
                        Some(value.to_lowercase().replace("accounts", "account").replace("tresname", "tres"));
                }
                _ if is("topcount") => options.top_count = Some(value.parse().map_err(|_| invalid())?),
                _ if is("tree") => options.is_tree = true,
                _ if is("group") => options.groups_accounts = true,
                _ => return Err(invalid()),
            }
        }
        Ok(options)
    }

    /// The period in ms since 1970. As in Slurm it is yesterday by default, and it ends no later than now.
    fn period(&self, now: &ZonedDateTime) -> Result<[u64; 2], CliError> {
        let ms = |given: &str| match parse_query_time(&with_year_first(given, now), now) {
            Some(time) => Ok(time.min(now.timestamp()).as_millisecond().max(0).cast_unsigned()),
            None => {
                Err(CliError::message(format!("{}: wanted a time such as 2026-03-01 or now", escaped(given))))
            }
        };
        let start_ms = ms(self.start.unwrap_or("yesterday"))?;
        let end_ms = match (self.end, ms("today")?) {
            (Some(given), _) => ms(given)?,
            (None, midnight_ms) if midnight_ms > start_ms => midnight_ms,
            (None, _) => ms("now")?,
        };
        if end_ms <= start_ms {
            return Err(CliError::message("the period is empty: give a start before now, and a later end"));
        }
        Ok([start_ms, end_ms])
    }
}

/// One line of a report, before it is split by resource.
struct UseLine {
    account: String,
    user: String,
    used: Use,
}

/// Each account with the use of those below it, and then its users.
fn lines_by_account(
    lines: Vec<UseLine>,
    catalog: &AccountCatalog,
    options: &ReportOptions<'_>,
) -> Vec<UseLine> {
    // The path of names from the root sorts a parent before its users, and these before its children.
    let mut tree: BTreeMap<(Vec<String>, String), Use> = BTreeMap::new();
    for line in lines {
        let mut path: Vec<String> = catalog.ancestry(&line.account).map(|above| above.name.clone()).collect();
        if path.is_empty() {
            path.push(line.account);
        }
        if path.last().map(String::as_str) != Some(ROOT_ACCOUNT) {
            path.push(ROOT_ACCOUNT.to_owned());
        }
        path.reverse();
        for depth in (0..path.len()).filter(|_| options.users.is_none()) {
            add_use(tree.entry((path[..=depth].to_vec(), String::new())).or_default(), line.used);
        }
        add_use(tree.entry((path, line.user)).or_default(), line.used);
    }
    let mut lines = Vec::new();
    for ((path, user), used) in tree {
        if path.iter().any(|name| has_account(options.accounts, name)) {
            let depth = if options.is_tree { path.len() - usize::from(user.is_empty()) } else { 0 };
            lines.push(UseLine { account: " ".repeat(depth) + &path[path.len() - 1], user, used });
        }
    }
    lines
}

/// One line for each user, with all of the user's accounts.
fn lines_by_user(lines: Vec<UseLine>) -> Vec<UseLine> {
    let mut users: BTreeMap<String, (BTreeSet<String>, Use)> = BTreeMap::new();
    for line in lines {
        let (accounts, used) = users.entry(line.user).or_default();
        accounts.insert(line.account);
        add_use(used, line.used);
    }
    let line = |(user, (accounts, used))| UseLine {
        account: Vec::from_iter::<BTreeSet<_>>(accounts).join(","),
        user,
        used,
    };
    users.into_iter().map(line).collect()
}

impl Report {
    fn parse(words: &[String]) -> Result<Self, CliError> {
        let reports = [
            ("cluster", "utilization", Self::Utilization),
            ("cluster", "accountutilizationbyuser", Self::AccountsByUser),
            ("cluster", "userutilizationbyaccount", Self::UsersByAccount),
            ("user", "topusage", Self::TopUsers),
            ("user", "topuser", Self::TopUsers),
        ];
        for (kind, name, report) in reports {
            if matches!(words, [first, second, ..] if abbreviates(first, kind) && abbreviates(second, name)) {
                return Ok(report);
            }
        }
        Err(CliError::message(
            "the reports are cluster utilization, cluster AccountUtilizationByUser, cluster UserUtilizationByAccount \
             and user top; dcacct --by has other sums",
        ))
    }

    fn title_and_format(self, top_count: usize) -> (String, &'static str) {
        let of_users = "Cluster,Login,Proper,Account,TRES,Used,Energy";
        match self {
            Self::Utilization => {
                ("Cluster Utilization".into(), "Cluster,TRES,Allocated,Down,PLND,Idle,Planned,Reported")
            }
            Self::AccountsByUser => {
                ("Cluster/Account/User Utilization".into(), "Cluster,Account,Login,Proper,TRES,Used,Energy")
            }
            Self::UsersByAccount => ("Cluster/User/Account Utilization".into(), of_users),
            Self::TopUsers => (format!("Top {top_count} Users"), of_users),
        }
    }

    fn lines(
        self,
        sums: Vec<AccountingTotals>,
        catalog: &AccountCatalog,
        options: &ReportOptions<'_>,
    ) -> Vec<UseLine> {
        let mut lines = Vec::new();
        for sum in sums.into_iter().filter(|sum| filter_accepts(options.users, &sum.user)) {
            let account = if sum.account.is_empty() { ROOT_ACCOUNT.to_owned() } else { sum.account };
            lines.push(UseLine {
                account,
                user: sum.user,
                used: [sum.allocated_cpu_ms, sum.gpu_ms, sum.billing_ms],
            });
        }
        lines.retain(|line| line.used != [0; 3]);
        if self == Self::AccountsByUser {
            return lines_by_account(lines, catalog, options);
        }
        lines.retain(|line| {
            has_account(options.accounts, &line.account)
                || catalog.ancestry(&line.account).any(|above| has_account(options.accounts, &above.name))
        });
        if self == Self::Utilization {
            let mut used = Use::default();
            lines.iter().for_each(|line| add_use(&mut used, line.used));
            return vec![UseLine { account: String::new(), user: String::new(), used }];
        }
        if options.groups_accounts { lines_by_user(lines) } else { lines }
    }
}

pub(crate) fn run(cli: SreportCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let shown = cli.print_report(printer);
    report_outage(shown, printer, |_| (cli.common.accounting_outage_message("sreport"), SLURM_EXIT_ERROR))
}

impl SreportCli {
    /// The positions in [`RESOURCES`] of those that are asked for.
    fn resources(&self) -> Result<Vec<usize>, CliError> {
        let mut positions = Vec::new();
        for name in comma_list_items(Some(self.tres.as_deref().unwrap_or("cpu"))) {
            match RESOURCES.iter().position(|known| known.eq_ignore_ascii_case(name)) {
                Some(position) => positions.push(position),
                None if name.eq_ignore_ascii_case("all") => positions.extend(0..RESOURCES.len()),
                None => {
                    return Err(CliError::message(format!(
                        "-T {}: dc sums cpu, gres/gpu and billing",
                        escaped(name)
                    )));
                }
            }
        }
        Ok(positions)
    }

    fn heading(&self, title: &str, [start_ms, end_ms]: [u64; 2], report: Report, unit: TimeUnit) -> String {
        let date = |ms| super::values::format_date(ms, "1970-01-01T00:00:00");
        let seconds = (end_ms - start_ms) / 1000;
        let length = if report == Report::Utilization { String::new() } else { format!(" ({seconds} secs)") };
        let resource = match (unit.ms, &self.tres) {
            (None, _) => "",
            (_, None) => "CPU ",
            (_, Some(_)) => "TRES ",
        };
        let rule = "-".repeat(80);
        let period = format!("{} - {}{length}", date(start_ms), date(end_ms - 1));
        format!("{rule}\n{title} {period}\nUsage reported in {resource}{}\n{rule}\n", unit.name)
    }

    fn print_report(&self, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
        let report = Report::parse(&self.words)?;
        let options = ReportOptions::parse(&self.words[2..])?;
        let unit = TimeUnit::parse(&self.time_unit)?;
        let resources = self.resources()?;
        let [start_ms, end_ms] = options.period(&local_now())?;
        let top_count = options.top_count.unwrap_or(10);
        let (title, format) = report.title_and_format(top_count);
        let format = format.replace(if self.tres.is_some() { ",Energy" } else { ",TRES" }, "");
        let mut table = SlurmTable::parse(options.format.as_deref().unwrap_or(&format), FIELDS)?;

        let (mut connection, setup) = self.common.connect()?;
        let catalog = accounts::read_catalog(&mut connection, &[])?;
        let group_by = vec!["account".to_owned(), "user".to_owned()];
        let query =
            AccountingQuery { start_key: [start_ms, 0, 0], until_ms: end_ms, group_by, ..Default::default() };
        let mut lines = report.lines(connection.accounting_sums(query)?, &catalog, &options);
        lines.retain(|_| filter_accepts(options.clusters, &setup.name));
        if report != Report::AccountsByUser {
            lines.sort_by_key(|line| Reverse(line.used[resources.first().copied().unwrap_or(0)]));
        }
        if report == Report::TopUsers {
            lines.truncate(top_count);
        }
        let mut offered = Use::default();
        for node in connection.listed_nodes()? {
            let counts = [node.cores * node.cpus_per_core(), node.resources.get(GPU_KIND).unwrap_or(0), 0];
            add_use(&mut offered, counts.map(|count| u64::from(count).saturating_mul(end_ms - start_ms)));
        }
        let mut rows = Vec::new();
        for (line, &at) in lines.iter().flat_map(|line| resources.iter().map(move |at| (line, at))) {
            let of_offered = |ms| if offered[at] == 0 { String::new() } else { unit.format(ms, offered[at]) };
            rows.push(ReportRow {
                cluster: setup.name.clone(),
                account: line.account.clone(),
                login: line.user.clone(),
                resource: RESOURCES[at],
                used: unit.format(line.used[at], offered[at]),
                idle: of_offered(offered[at].saturating_sub(line.used[at])),
                reported: of_offered(offered[at]),
            });
        }
        if !self.style.noheader {
            printer.print_raw(&self.heading(&title, [start_ms, end_ms], report, unit))?;
        }
        if options.is_tree {
            table.align_as_tree("Account");
        }
        table.fit(&["Used", "Allocated", "Idle", "Reported"], &rows);
        table.write_rows(printer.out, &self.style, rows)?;
        Ok(0)
    }
}
