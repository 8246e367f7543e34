//! Accounts, users and QOS by command, for sacctmgr and dcctl. A command edits a copy of the definitions, and sends the
//! scheduler the difference.

mod catalog;
mod dump;
mod editor;
mod error;
mod request;
mod settings;
#[cfg(test)]
mod tests;

pub use catalog::{AccountCatalog, parent_name};
pub use dump::{format_budgets, format_dump};
pub use request::{ChangeRequest, Entity, Selection, Verb, abbreviates};

use super::list::CtlListArgs;
use super::{CliError, CommandPrinter, EXIT_PARTIAL_FAILURE, SchedulerArgs, filter};
use dc_cli::columns::TableColumn;
use dc_client::{DefineOutcome, SchedulerConnection};
use dc_model::cluster::definitions::{Definition, DefinitionChange, DefinitionKey};
use editor::AccountEditor;
use error::AccountError;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The most usual number of CPUs in a core of the site's nodes.
fn usual_cpus_per_core(connection: &mut SchedulerConnection) -> Result<u64, CliError> {
    let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
    for node in connection.listed_nodes()? {
        *counts.entry(node.cpus_per_core()).or_default() += 1;
    }
    match counts.into_iter().max_by_key(|(_, nodes)| *nodes) {
        Some((cpus, _)) => Ok(cpus.max(1).into()),
        None => Ok(1),
    }
}

/// Reads the definitions. The `named` users and the caller are looked up in Unix groups.
pub fn read_catalog(
    connection: &mut SchedulerConnection,
    named: &[String],
) -> Result<AccountCatalog, CliError> {
    let asked = [named, &[filter::user_name(nix::unistd::getuid().as_raw())]].concat();
    Ok(AccountCatalog::new(&connection.definitions()?, &asked, usual_cpus_per_core(connection)?))
}

#[derive(Clone, Copy, Debug)]
pub enum Edit<'a> {
    Request(&'a ChangeRequest),
    /// The text of a dump.
    Load(&'a str),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EditOutcome {
    Done,
    /// All that was to be added exists, or nothing meets the conditions.
    NothingSelected,
    Declined,
}

/// As in Slurm, an account or a user stays while it has jobs.
fn check_no_jobs(connection: &mut SchedulerConnection, changes: &[DefinitionChange]) -> Result<(), CliError> {
    let is_removal = |change: &&DefinitionChange| matches!(change, DefinitionChange::Remove(_));
    let removed: BTreeSet<DefinitionKey> =
        changes.iter().filter(is_removal).map(DefinitionChange::key).collect();
    if removed.is_empty() {
        return Ok(());
    }
    let mut names = BTreeMap::new();
    for detail in connection.job_details(Default::default())? {
        let name = names.entry(detail.uid).or_insert_with(|| filter::user_name(detail.uid));
        let qos = DefinitionKey::Qos(detail.resource_request.policy().qos_name().to_owned());
        let account = detail.resource_request.scheduling.account.to_string();
        for key in [catalog::user_key(&account, name), DefinitionKey::Account(account), qos] {
            if removed.contains(&key) {
                return Err(AccountError::HasJob { key, job: detail.id }.into());
            }
        }
    }
    Ok(())
}

/// Makes a change. `confirm` is shown what it concerns, and may decline.
pub fn edit_definitions(
    connection: &mut SchedulerConnection,
    cluster: &str,
    edit: Edit<'_>,
    printer: &mut CommandPrinter<'_>,
    mut confirm: impl FnMut(&mut CommandPrinter<'_>, &[DefinitionKey]) -> Result<bool, CliError>,
) -> Result<EditOutcome, CliError> {
    let cpus_per_core = usual_cpus_per_core(connection)?;
    let mut site = connection.definitions()?;
    let mut confirmed = BTreeSet::new();
    let named_users = match edit {
        Edit::Request(request) => request.selection.users.as_slice(),
        Edit::Load(_) => &[],
    };
    loop {
        let mut editor = AccountEditor::new(AccountCatalog::new(&site, named_users, cpus_per_core));
        let mut keys = match edit {
            Edit::Request(request) => request.apply(&mut editor, cluster)?,
            Edit::Load(text) => dump::load_dump(&mut editor, text, cluster)?,
        };
        let changes = editor.changes()?;
        if matches!(edit, Edit::Load(_))
            || changes.iter().any(|change| matches!(change, DefinitionChange::Remove(_)))
        {
            keys = changes.iter().map(DefinitionChange::key).collect();
        }
        if keys.is_empty() {
            return Ok(EditOutcome::NothingSelected);
        }
        check_no_jobs(connection, &changes)?;
        if keys.iter().any(|key| !confirmed.contains(key)) && !confirm(printer, &keys)? {
            return Ok(EditOutcome::Declined);
        }
        confirmed.extend(keys);
        match connection.define(site.version, &changes)? {
            DefineOutcome::Outdated(newer) => site = *newer,
            DefineOutcome::Done(warnings) => {
                for warning in warnings.lines().map(str::to_owned).chain(editor.warnings()) {
                    printer.print_error(&format!("warning: {warning}"))?;
                }
                return Ok(EditOutcome::Done);
            }
        }
    }
}

#[derive(clap::Args, Debug)]
pub(super) struct DefinitionArgs {
    #[arg(value_name = "KIND", ignore_case = true)]
    entity: Entity,
    /// Names with commas between, account=NAME for a user, and settings as in dc.toml or sacctmgr
    #[arg(required = true, value_name = "NAMES|KEY=VALUE")]
    words: Vec<String>,
}

/// Runs `dcctl add`, `modify` or `delete`.
pub(super) fn change(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    verb: Verb,
    args: &DefinitionArgs,
) -> Result<u8, CliError> {
    let request = ChangeRequest::parse(verb, args.entity, &args.words)?;
    let mut connection = sched.connect()?;
    let cluster = connection.cluster_setup(nix::unistd::getuid().as_raw())?.name;
    let mut changed = Vec::new();
    let note = |_: &mut CommandPrinter<'_>, keys: &[DefinitionKey]| {
        changed = keys.to_vec();
        Ok(true)
    };
    let outcome = edit_definitions(&mut connection, &cluster, Edit::Request(&request), printer, note)?;
    let noun = args.entity.noun();
    let (done, nothing) = match verb {
        Verb::Add => ("added", format!("this {noun} exists already: dcctl modify changes it")),
        Verb::Modify => ("changed", format!("there is no such {noun}: dcctl accounts lists all")),
        Verb::Delete => ("deleted", format!("there is no such {noun}: dcctl accounts lists all")),
    };
    if outcome != EditOutcome::Done {
        printer.print_error(&nothing)?;
        return Ok(EXIT_PARTIAL_FAILURE);
    }
    for key in changed {
        let is_only_changed =
            verb == Verb::Delete && args.entity == Entity::Qos && !matches!(key, DefinitionKey::Qos(_));
        printer.print_line(&format!("{key} is {}", if is_only_changed { "changed" } else { done }))?;
    }
    Ok(0)
}

struct DefinitionRow {
    kind: &'static str,
    name: String,
    /// The account of a user, or the parent of an account.
    account: String,
    source: &'static str,
    settings: String,
}

const DEFINITION_COLUMNS: &[TableColumn<DefinitionRow>] = &[
    TableColumn::left_aligned("kind", |row| row.kind.to_owned()),
    TableColumn::left_aligned("name", |row| row.name.clone()),
    TableColumn::left_aligned("account", |row| row.account.clone()),
    TableColumn::left_aligned("source", |row| row.source.to_owned()),
    TableColumn::left_aligned("settings", |row| row.settings.clone()),
];

/// Runs `dcctl accounts`.
pub(super) fn list(
    sched: &SchedulerArgs,
    printer: &mut CommandPrinter<'_>,
    list: &CtlListArgs,
) -> Result<u8, CliError> {
    let catalog = read_catalog(&mut sched.connect()?, &[])?;
    let mut rows = Vec::new();
    for (key, definition) in &catalog.all {
        let (kind, name, account) = match definition {
            Definition::Qos(qos) => ("qos", &qos.name, String::new()),
            Definition::Account(account) => {
                ("account", &account.name, account.parent.clone().unwrap_or_default())
            }
            Definition::User(user) => ("user", &user.name, user.account.clone()),
        };
        let source = catalog.source(key);
        let settings = dump::format_settings(&catalog, definition).trim_start_matches(':').to_owned();
        rows.push(DefinitionRow { kind, name: name.clone(), account, source, settings });
    }
    let object = |row: &DefinitionRow| {
        json!({
            "kind": row.kind, "name": row.name, "account": row.account, "source": row.source, "settings": row.settings,
        })
    };
    list.print(printer, (DEFINITION_COLUMNS, &|_| true), &rows, ("definitions", object))
}
