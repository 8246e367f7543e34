//! `sacctmgr list`: associations, users, accounts, QOS and the cluster.

use super::sacctmgr::SacctmgrCli;
use super::table::{SlurmTable, SlurmTableField, field};
use dc_cli::CliError;
use dc_model::cluster::Limits;
use dc_model::cluster::definitions::{AccountDefinition, QosDefinition, QosOverride, UserDefinition};
use dc_model::syntax::escape::escaped;
use dc_model::syntax::sacctmgr::{ROOT_ACCOUNT, find_limit_key, format_wall_time};
use dcrun_commands::CommandPrinter;
use dcrun_commands::accounts::{
    self, AccountCatalog, Entity, Selection, abbreviates, format_budgets, parent_name,
};

#[derive(Clone, Default)]
struct SacctmgrRow {
    cluster: String,
    cpus_per_core: u64,
    account: String,
    parent: String,
    description: String,
    organization: String,
    user: String,
    default_account: String,
    shares: String,
    budgets: String,
    qos: String,
    default_qos: String,
    limits: Limits,
    /// Set in the list of QOS.
    definition: Option<QosDefinition>,
}

impl SacctmgrRow {
    fn limit(&self, name: &str) -> String {
        match find_limit_key(name, self.definition.is_some()) {
            Some(key) => key.format(&self.limits, self.cpus_per_core),
            None => String::new(),
        }
    }

    fn of_qos(&self, format: fn(&QosDefinition) -> String) -> String {
        self.definition.as_ref().map(format).unwrap_or_default()
    }
}

macro_rules! limit_field {
    ($name:literal, $width:literal) => {
        field($name, $width, |row| row.limit($name))
    };
}

/// The value of a field that dc does not have.
fn empty(_: &SacctmgrRow) -> String {
    String::new()
}

const FIELDS: &[SlurmTableField<SacctmgrRow>] = &[
    field("Account", 10, |row| row.account.clone()),
    field("Admin", 9, |row| if row.user.is_empty() { String::new() } else { "None".to_owned() }),
    field("Cluster", 10, |row| row.cluster.clone()),
    field("Def Acct", 10, |row| row.default_account.clone()),
    field("Def QOS", 9, |row| row.default_qos.clone()),
    field("Descr", 20, |row| row.description.clone()),
    field("Flags", 40, |row| {
        row.of_qos(|qos| {
            if qos.overrides == QosOverride::Queues { "OverPartQOS".to_owned() } else { String::new() }
        })
    }),
    field("GraceTime", 10, |row| row.of_qos(|qos| format_wall_time(qos.preempt_grace_ms.unwrap_or(0)))),
    limit_field!("GrpCPUs", 8),
    field("GrpCPUMins", 11, |row| {
        row.budgets.split(',').find_map(|item| item.strip_prefix("cpu=")).unwrap_or_default().to_owned()
    }),
    limit_field!("GrpJobs", 7),
    limit_field!("GrpMem", 7),
    limit_field!("GrpNodes", 8),
    limit_field!("GrpSubmit", 9),
    limit_field!("GrpTRES", 13),
    field("GrpTRESMins", 13, |row| row.budgets.clone()),
    field("GrpTRESRunMins", 13, empty),
    field("GrpWall", 11, empty),
    limit_field!("MaxCPUs", 8),
    field("MaxCPUMins", 11, empty),
    limit_field!("MaxCPUsPU", 9),
    limit_field!("MaxJobs", 7),
    limit_field!("MaxJobsPA", 9),
    limit_field!("MaxJobsPU", 9),
    limit_field!("MaxNodes", 8),
    limit_field!("MaxNodesPU", 10),
    field("MaxSubmit", 9, |row| row.limit("MaxSubmitJobs")),
    limit_field!("MaxSubmitPA", 11),
    limit_field!("MaxSubmitPU", 11),
    limit_field!("MaxTRES", 13),
    field("MaxTRESMins", 13, empty),
    limit_field!("MaxTRESPA", 13),
    field("MaxTRESPerNode", 14, empty),
    limit_field!("MaxTRESPU", 13),
    limit_field!("MaxWall", 11),
    field("MinTRES", 13, empty),
    field("Name", 10, |row| row.qos.clone()),
    field("Org", 20, |row| row.organization.clone()),
    field("Partition", 10, empty),
    field("ParentName", 10, |row| row.parent.clone()),
    field("Preempt", 10, |row| row.of_qos(|qos| qos.preempts.join(","))),
    field("PreemptExemptTime", 19, |row| {
        row.of_qos(|qos| qos.preempt_after_ms.map(format_wall_time).unwrap_or_default())
    }),
    field("PreemptMode", 11, |row| row.of_qos(|_| "cluster".to_owned())),
    field("Priority", 10, |row| row.of_qos(|qos| qos.priority.to_string())),
    field("QOS", 20, |row| row.qos.clone()),
    field("Share", 9, |row| row.shares.clone()),
    field("User", 10, |row| row.user.clone()),
    field("UsageFactor", 11, |row| row.of_qos(|_| "1.000000".to_owned())),
    field("UsageThres", 10, empty),
];

/// Replaces the parts of a field's name that are shorter in its heading.
fn heading_of(name: &str) -> String {
    let mut name = name.to_lowercase();
    for (long, short) in [
        ("defaultaccount", "def_acct"),
        ("defaultqos", "def_qos"),
        ("defqos", "def_qos"),
        ("description", "descr"),
        ("organization", "org"),
        ("adminlevel", "admin"),
        ("fairshare", "share"),
        ("shares", "share"),
        ("qoslevel", "qos"),
        ("submitjobs", "submit"),
        ("duration", ""),
        ("perjob", ""),
        ("peruser", "pu"),
        ("peraccount", "pa"),
        ("grpmemory", "grpmem"),
        ("threshold", "thres"),
    ] {
        name = name.replace(long, short);
    }
    name
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Listed {
    Users,
    Associations,
    Accounts,
    Qos,
    Clusters,
}

#[derive(Default)]
struct ListOptions {
    selection: Selection,
    format: Option<String>,
    with_associations: bool,
    is_tree: bool,
    without_inherited: bool,
    with_sub_accounts: bool,
    has_only_defaults: bool,
}

impl ListOptions {
    fn parse(listed: Listed, words: &[String]) -> Result<Self, CliError> {
        let entity = match listed {
            Listed::Users => Entity::User,
            Listed::Qos => Entity::Qos,
            _ => Entity::Account,
        };
        let mut options = Self::default();
        for word in words.iter().filter(|word| !word.eq_ignore_ascii_case("where")) {
            let is_flag = |flag: &str| word.len() > 3 && abbreviates(word, flag);
            match word.split_once('=') {
                Some((key, fields)) if abbreviates(key, "format") => {
                    options.format = Some(heading_of(fields))
                }
                None if is_flag("withassociations") => options.with_associations = true,
                None if is_flag("tree") => options.is_tree = true,
                None if is_flag("woplimits") => options.without_inherited = true,
                None if is_flag("withsubaccounts") => options.with_sub_accounts = true,
                None if is_flag("onlydefaults") && word.len() > 4 => options.has_only_defaults = true,
                // dc has no coordinators, and keeps nothing that is deleted.
                None if is_flag("withcoordinators") || is_flag("withdeleted") => {}
                None if ["withrawqoslevel", "wolimits", "wopinfo"].into_iter().any(is_flag)
                    && word.len() > 4 =>
                {
                    return Err(CliError::message(format!("Unknown condition: {}", escaped(word))));
                }
                _ if options.selection.add(entity, word) => {}
                _ => return Err(CliError::message(format!("Unknown condition: {}", escaped(word)))),
            }
        }
        if listed == Listed::Clusters {
            let names = std::mem::take(&mut options.selection.accounts);
            options.selection.clusters.extend(names);
        }
        Ok(options)
    }

    fn default_format(&self, listed: Listed) -> &'static str {
        match listed {
            Listed::Users if self.with_associations => {
                "User,Def_Acct,Admin,Cluster,Account,Partition,Share,Priority,MaxJobs,MaxNodes,MaxCPUs,MaxSubmit,MaxWall,\
                 MaxCPUMins,QOS,Def_QOS"
            }
            Listed::Users => "User,Def_Acct,Admin",
            Listed::Associations => {
                "Cluster,Account,User,Partition,Share,Priority,GrpJobs,GrpTRES,GrpSubmit,GrpWall,GrpTRESMins,MaxJobs,\
                 MaxTRES,MaxTRESPerNode,MaxSubmit,MaxWall,MaxTRESMins,QOS,Def_QOS,GrpTRESRunMins"
            }
            Listed::Accounts if self.with_associations => {
                "Account,Descr,Org,Cluster,ParentName,User,Share,Priority,GrpJobs,GrpNodes,GrpCPUs,GrpMem,GrpSubmit,\
                 GrpWall,GrpCPUMins,MaxJobs,MaxNodes,MaxCPUs,MaxSubmit,MaxWall,MaxCPUMins,QOS,Def_QOS"
            }
            Listed::Accounts => "Account,Descr,Org",
            Listed::Qos => {
                "Name,Priority,GraceTime,Preempt,PreemptExemptTime,PreemptMode,Flags,UsageThres,UsageFactor,GrpTRES,\
                 GrpTRESMins,GrpTRESRunMins,GrpJobs,GrpSubmit,GrpWall,MaxTRES,MaxTRESPerNode,MaxTRESMins,MaxWall,\
                 MaxTRESPU,MaxJobsPU,MaxSubmitPU,MaxTRESPA,MaxJobsPA,MaxSubmitPA,MinTRES"
            }
            Listed::Clusters => {
                "Cluster,Share,GrpJobs,GrpTRES,GrpSubmit,MaxJobs,MaxTRES,MaxSubmit,MaxWall,QOS,Def_QOS"
            }
        }
    }
}

struct RowBuilder<'a> {
    catalog: &'a AccountCatalog,
    options: &'a ListOptions,
    blank: SacctmgrRow,
}

impl RowBuilder<'_> {
    fn association(&self, account: &AccountDefinition, user: Option<&UserDefinition>) -> SacctmgrRow {
        let name = user.map(|user| user.name.as_str());
        let text_or = |text: &str, default: &str| if text.is_empty() { default } else { text }.to_owned();
        let organization = if account.parent.as_deref().unwrap_or(ROOT_ACCOUNT) == ROOT_ACCOUNT {
            &account.name
        } else {
            parent_name(account)
        };
        let mut row = SacctmgrRow {
            account: account.name.clone(),
            description: text_or(&account.description, &account.name),
            organization: text_or(&account.organization, organization),
            qos: Vec::from_iter(self.catalog.allowed_qos(&account.name, name)).join(","),
            default_qos: self.catalog.default_qos(&account.name, name).unwrap_or_default().to_owned(),
            limits: self.catalog.limits(&account.name, name),
            ..self.blank.clone()
        };
        let own_limits = if let Some(user) = user {
            row.user.clone_from(&user.name);
            row.default_account = self.catalog.default_account(&user.name).unwrap_or_default().to_owned();
            row.shares = user.shares.to_string();
            &user.limits
        } else {
            row.parent = parent_name(account).to_owned();
            row.shares = account.shares.to_string();
            row.budgets = format_budgets(account);
            &account.limits
        };
        if self.options.without_inherited {
            row.limits = own_limits.clone();
        }
        row
    }

    /// The row of an account, and those of its users. `depth` is its depth in the tree.
    fn add_account(
        &self,
        (depth, account): (usize, &AccountDefinition),
        with_users: bool,
        rows: &mut Vec<SacctmgrRow>,
    ) {
        let selection = &self.options.selection;
        let indented = |row: SacctmgrRow, depth: usize| {
            let indent = " ".repeat(if self.options.is_tree { depth } else { 0 });
            SacctmgrRow { account: indent + &row.account, ..row }
        };
        let mut users =
            self.catalog.users_of(&account.name).filter(|user| selection.has_user(self.catalog, user));
        let has_own_row = selection.users.is_empty() || selection.users.contains(&String::new());
        if selection.has_account(account) && (has_own_row || !with_users && users.next().is_some()) {
            rows.push(indented(self.association(account, None), depth));
        }
        if with_users {
            rows.extend(users.map(|user| indented(self.association(account, Some(user)), depth + 1)));
        }
    }

    fn rows(&self, listed: Listed) -> Vec<SacctmgrRow> {
        let Self { catalog, options, blank } = self;
        let mut rows = Vec::new();
        match listed {
            Listed::Clusters => {
                rows.extend(catalog.account(ROOT_ACCOUNT).map(|root| self.association(root, None)))
            }
            Listed::Qos => {
                for qos in catalog.qos().filter(|qos| options.selection.has_qos(&qos.name)) {
                    rows.push(SacctmgrRow {
                        qos: qos.name.clone(),
                        description: qos.description.clone(),
                        limits: qos.limits.clone(),
                        definition: Some(qos.clone()),
                        ..blank.clone()
                    });
                }
            }
            Listed::Associations | Listed::Accounts => {
                let mut accounts = catalog.tree();
                if listed == Listed::Accounts {
                    accounts.sort_by_key(|(_, account)| &account.name);
                }
                for account in accounts {
                    self.add_account(
                        account,
                        listed == Listed::Associations || options.with_associations,
                        &mut rows,
                    );
                }
            }
            Listed::Users => {
                let mut users: Vec<_> =
                    catalog.users().filter(|user| options.selection.has_user(catalog, user)).collect();
                users.sort_by_key(|user| &user.name);
                if !options.with_associations {
                    users.dedup_by_key(|user| &user.name);
                }
                for user in users {
                    rows.extend(
                        catalog.account(&user.account).map(|account| self.association(account, Some(user))),
                    );
                }
            }
        }
        rows
    }
}

pub(super) fn list(
    cli: &SacctmgrCli,
    words: &[String],
    printer: &mut CommandPrinter<'_>,
) -> Result<u8, CliError> {
    let entities = [
        ("users", Listed::Users),
        ("associations", Listed::Associations),
        ("accounts", Listed::Accounts),
        ("qos", Listed::Qos),
        ("clusters", Listed::Clusters),
    ];
    let first = words.first().map(String::as_str).unwrap_or_default();
    let Some((_, listed)) = entities.into_iter().find(|(name, _)| abbreviates(first, name)) else {
        return Err(CliError::message("list takes user, association, account, qos or cluster"));
    };
    let mut options = ListOptions::parse(listed, &words[1..])?;
    options.with_associations |= cli.associations;
    let mut table =
        SlurmTable::parse(options.format.as_deref().unwrap_or(options.default_format(listed)), FIELDS)?;
    if options.is_tree {
        table.align_as_tree("Account");
    }
    let (mut connection, setup) = cli.common.connect()?;
    for user in &mut options.selection.users {
        if let Ok(uid) = user.parse() {
            *user = dcrun_commands::filter::user_name(uid);
        }
    }
    let catalog = accounts::read_catalog(&mut connection, &options.selection.users)?;
    if options.with_sub_accounts {
        options.selection.add_sub_accounts(&catalog);
    }
    let mut rows = Vec::new();
    if options.selection.has_cluster(&setup.name) {
        let blank = SacctmgrRow {
            cluster: setup.name,
            cpus_per_core: catalog.cpus_per_core,
            ..SacctmgrRow::default()
        };
        rows = RowBuilder { catalog: &catalog, options: &options, blank }.rows(listed);
    }
    rows.retain(|row| !options.has_only_defaults || row.account.trim_start() == row.default_account);
    table.write_rows(printer.out, &cli.style, rows)?;
    Ok(0)
}
