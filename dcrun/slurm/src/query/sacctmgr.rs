//! `sacctmgr list`: shows a user's accounts, the QOS and the cluster. Read-only, because accounts are defined in
//! dc.toml.

use super::table::{SlurmTable, SlurmTableField, SlurmTableStyle, field};
use super::{SLURM_EXIT_ERROR, SlurmQueryArgs, filter_accepts, report_outage, values};
use clap::Parser;
use dc_cli::CliError;
use dc_model::syntax::escape::escaped;
use dcrun_commands::{CommandPrinter, filter};

#[derive(Parser, Debug)]
#[command(name = "sacctmgr", about = "Lists accounts of a dc cluster, as Slurm's sacctmgr does")]
pub(crate) struct SacctmgrCli {
    /// list user|association|account|qos|cluster [NAME] [user=USERS] [account=ACCOUNTS] [withassoc] [format=FIELDS]
    #[arg(value_name = "COMMAND", required = true)]
    words: Vec<String>,
    /// A line for each account of a user
    #[arg(short = 's', long)]
    associations: bool,
    #[arg(short, long, alias = "readonly", short_alias = 'r', hide = true)]
    immediate: bool,
    #[command(flatten)]
    style: SlurmTableStyle,
    #[command(flatten)]
    common: SlurmQueryArgs,
}

#[derive(Clone, Default)]
struct SacctmgrRow {
    cluster: String,
    account: String,
    user: String,
    default_account: String,
    qos: String,
}

const SACCTMGR_FIELDS: &[SlurmTableField<SacctmgrRow>] = &[
    field("Account", 10, |it| it.account.clone()),
    field("Cluster", 10, |it| it.cluster.clone()),
    field("Def Acct", 10, |it| it.default_account.clone()),
    field("Name", 10, |it| it.qos.clone()),
    field("Partition", 10, |_| String::new()),
    field("QOS", 20, |it| it.qos.clone()),
    field("User", 10, |it| it.user.clone()),
];

pub(crate) fn run(cli: SacctmgrCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let listed = list_entities(&cli, printer);
    report_outage(listed, printer, |_| (cli.common.accounting_outage_message("sacctmgr"), SLURM_EXIT_ERROR))
}

fn list_entities(cli: &SacctmgrCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let abbreviates = |word: &str, known: &str| word.len() >= 3 && known.starts_with(&word.to_lowercase());
    let entity = match &cli.words[..] {
        [verb, entity, ..] if abbreviates(verb, "list") || abbreviates(verb, "show") => {
            ["users", "associations", "accounts", "qos", "clusters"]
                .into_iter()
                .find(|it| abbreviates(entity, it))
        }
        _ => None,
    };
    let only = "only list user, association, account, qos and cluster work: accounts are set in dc.toml";
    let entity = entity.ok_or_else(|| CliError::message(only))?;
    let (mut format, mut users, mut names, mut clusters) = (None, None, None, None);
    let mut with_accounts = cli.associations || entity != "users";
    for word in cli.words[2..].iter().filter(|word| !word.eq_ignore_ascii_case("where")) {
        let (key, value) = word.split_once('=').unwrap_or(("name", word));
        match key {
            _ if abbreviates(word, "withassoc") => with_accounts = true,
            _ if abbreviates(key, "format") => {
                format = Some(value.to_lowercase().replace("defaultaccount", "def"))
            }
            _ if abbreviates(key, "users") || abbreviates(key, "names") && entity == "users" => {
                users = Some(value)
            }
            _ if abbreviates(key, "clusters") || abbreviates(key, "names") && entity == "clusters" => {
                clusters = Some(value)
            }
            _ if abbreviates(key, "names") || abbreviates(key, "accounts") => names = Some(value),
            _ => return Err(CliError::message(format!("Unknown condition: {}", escaped(word)))),
        }
    }
    let default_format = match entity {
        "users" if with_accounts => "User,Def,Cluster,Account,Partition,QOS",
        "users" => "User,Def",
        "associations" => "Cluster,Account,User,Partition,QOS",
        "accounts" => "Account",
        "qos" => "Name",
        _ => "Cluster",
    };
    let table = SlurmTable::parse(format.as_deref().unwrap_or(default_format), SACCTMGR_FIELDS)?;
    let (mut connection, setup) = cli.common.connect()?;
    let mut all_qos: Vec<String> = connection.site_policy()?.qos.into_iter().map(|it| it.name).collect();
    if all_qos.is_empty() {
        all_qos.push(dc_model::cluster::PolicyRequest::DEFAULT_QOS.to_owned());
    }
    let blank = SacctmgrRow { cluster: setup.name.clone(), qos: all_qos.join(","), ..SacctmgrRow::default() };
    let mut rows = Vec::new();
    match entity {
        _ if !filter_accepts(clusters, &setup.name) => {}
        "clusters" => rows.push(blank),
        "qos" => rows.extend(
            all_qos
                .into_iter()
                .filter(|it| filter_accepts(names, it))
                .map(|qos| SacctmgrRow { qos, ..blank.clone() }),
        ),
        "accounts" if users.is_none() => {
            let accounts = connection
                .queues_and_shares()?
                .1
                .into_iter()
                .filter(|it| it.user.is_none() && filter_accepts(names, &it.account));
            rows.extend(accounts.map(|it| SacctmgrRow { account: it.account, ..blank.clone() }));
        }
        _ => {
            for uid in filter::parse_users(users, users.is_none())?.unwrap_or_default() {
                let accounts = connection.cluster_setup(uid)?.accounts;
                let default_account = accounts.first().cloned().unwrap_or_default();
                let user =
                    SacctmgrRow { user: values::look_up_user(uid).name, default_account, ..blank.clone() };
                let own = accounts
                    .into_iter()
                    .filter(|it| filter_accepts(names, it))
                    .take(if with_accounts { usize::MAX } else { 1 });
                rows.extend(own.map(|account| SacctmgrRow { account, ..user.clone() }));
            }
        }
    }
    table.write_rows(printer.out, &cli.style, rows)?;
    Ok(0)
}
