//! `sacctmgr list`: shows a user's accounts, the QOS and the cluster. Read-only, because accounts are defined in
//! dc.toml.

use super::table::{Field, Style, Table, field};
use super::{Common, ERROR, accepts, in_outage, values};
use crate::commands::{Said, filter};
use clap::Parser;
use dc_cli::Failed;
use dc_model::shown::shown;

#[derive(Parser, Debug)]
#[command(name = "sacctmgr", about = "Lists accounts of a dc cluster, as Slurm's sacctmgr does")]
pub struct Cli {
    /// list user|association|account|qos|cluster [NAME] [user=USERS] [account=ACCOUNTS] [withassoc] [format=FIELDS]
    #[arg(value_name = "COMMAND", required = true)]
    words: Vec<String>,
    /// A line for each account of a user
    #[arg(short = 's', long)]
    associations: bool,
    #[arg(short, long, alias = "readonly", short_alias = 'r', hide = true)]
    immediate: bool,
    #[command(flatten)]
    style: Style,
    #[command(flatten)]
    common: Common,
}

#[derive(Clone, Default)]
struct Row {
    cluster: String,
    account: String,
    user: String,
    default_account: String,
    qos: String,
}

const FIELDS: &[Field<Row>] = &[
    field("Account", 10, |it| it.account.clone()),
    field("Cluster", 10, |it| it.cluster.clone()),
    field("Def Acct", 10, |it| it.default_account.clone()),
    field("Name", 10, |it| it.qos.clone()),
    field("Partition", 10, |_| String::new()),
    field("QOS", 20, |it| it.qos.clone()),
    field("User", 10, |it| it.user.clone()),
];

pub fn run(cli: Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    let listed = list(&cli, said);
    in_outage(listed, said, |_| (cli.common.books_outage("sacctmgr"), ERROR))
}

fn list(cli: &Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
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
    let entity = entity.ok_or_else(|| Failed::own(only))?;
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
            _ => return Err(Failed::own(format!("Unknown condition: {}", shown(word)))),
        }
    }
    let usual = match entity {
        "users" if with_accounts => "User,Def,Cluster,Account,Partition,QOS",
        "users" => "User,Def",
        "associations" => "Cluster,Account,User,Partition,QOS",
        "accounts" => "Account",
        "qos" => "Name",
        _ => "Cluster",
    };
    let table = Table::parse(format.as_deref().unwrap_or(usual), FIELDS)?;
    let (mut connection, setup) = cli.common.dial()?;
    let mut all_qos: Vec<String> = connection.site()?.qos.into_iter().map(|it| it.name).collect();
    if all_qos.is_empty() {
        all_qos.push(dc_model::cluster::PolicyWants::DEFAULT_QOS.to_owned());
    }
    let blank = Row { cluster: setup.name.clone(), qos: all_qos.join(","), ..Row::default() };
    let mut rows = Vec::new();
    match entity {
        _ if !accepts(clusters, &setup.name) => {}
        "clusters" => rows.push(blank),
        "qos" => rows.extend(
            all_qos.into_iter().filter(|it| accepts(names, it)).map(|qos| Row { qos, ..blank.clone() }),
        ),
        "accounts" if users.is_none() => {
            let accounts = connection
                .standing()?
                .1
                .into_iter()
                .filter(|it| it.user.is_none() && accepts(names, &it.account));
            rows.extend(accounts.map(|it| Row { account: it.account, ..blank.clone() }));
        }
        _ => {
            for uid in filter::users(users, users.is_none())?.unwrap_or_default() {
                let accounts = connection.setup(uid)?.accounts;
                let default_account = accounts.first().cloned().unwrap_or_default();
                let user = Row { user: values::owner(uid).name, default_account, ..blank.clone() };
                let own = accounts.into_iter().filter(|it| accepts(names, it)).take(if with_accounts {
                    usize::MAX
                } else {
                    1
                });
                rows.extend(own.map(|account| Row { account, ..user.clone() }));
            }
        }
    }
    table.draw(said.out, &cli.style, rows)?;
    Ok(0)
}
