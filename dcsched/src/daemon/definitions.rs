//! Requests that list and change the accounts, users and QOS of commands. The journal keeps them, so that standbys and
//! backups have them too.

use crate::daemon::journal::aux_state::definitions::DefinitionTable;
use crate::site_policy::merge::{MergedDefinitions, keys_of_file};
use dc_config::policy::PolicySettings;
use dc_model::cluster::definitions::{
    ACCOUNTS_MAX, Definition, DefinitionChange, DefinitionKey, QOS_MAX, SiteDefinitions, USERS_MAX,
};
use dc_model::cluster::{LimitResource, LimitScope};

/// The largest priority and number of shares. Sums of these must not overflow.
const NUMBER_MAX: u64 = u32::MAX as u64;

pub fn site_definitions(file: &PolicySettings, table: &DefinitionTable) -> SiteDefinitions {
    let MergedDefinitions { mut of_commands, stranded, replaced, .. } =
        MergedDefinitions::new(file, table.definitions());
    of_commands.accounts.extend(stranded.accounts);
    of_commands.users.extend(stranded.users);
    SiteDefinitions { version: table.version(), of_file: file.definitions.clone(), of_commands, replaced }
}

/// What is wrong with a definition by itself.
fn own_problem(definition: &Definition) -> Option<&'static str> {
    let (name, number, has_account_scope) = match definition {
        Definition::Qos(qos) => (&qos.name, qos.priority, true),
        Definition::Account(account) => (&account.name, account.shares, false),
        Definition::User(user) => (&user.name, user.shares, false),
    };
    if name.is_empty()
        || name.starts_with('@')
        || name.contains(|c: char| c.is_control() || " ,:='\"|*".contains(c))
    {
        return Some("this is no valid name");
    }
    if number > NUMBER_MAX {
        return Some("its shares or its priority are too large");
    }
    for (scope, resource, _) in definition.limits().iter() {
        let is_known = LimitResource::parse(&resource.to_string()).as_ref() == Some(resource);
        if !is_known || !resource.has_scope(scope) || scope == LimitScope::Account && !has_account_scope {
            return Some("it cannot have such a limit");
        }
    }
    None
}

/// Checks that changes leave valid definitions. An error is the text of the refusal.
pub fn check_changes(
    file: &PolicySettings,
    table: &DefinitionTable,
    changes: &[DefinitionChange],
) -> Result<(), String> {
    let file_keys = keys_of_file(&file.definitions);
    for change in changes {
        let key = change.key();
        // A definition that the file has replaced can still be removed.
        let is_leftover =
            matches!(change, DefinitionChange::Remove(_)) && table.definitions().contains_key(&key);
        let shown = key.to_string();
        if file_keys.contains(&key) && !is_leftover {
            return Err(format!("{shown} is defined in dc.toml: change it there, and run dcctl reload"));
        }
        if let DefinitionChange::Put(definition) = change
            && let Some(why) = own_problem(definition)
        {
            return Err(format!("{}: {why}", shown.escape_debug()));
        }
    }
    let mut changed = table.clone();
    changed.apply(changes.to_vec());
    let count = |is_of_kind: fn(&DefinitionKey) -> bool| {
        changed.definitions().keys().filter(|key| is_of_kind(key)).count()
    };
    for (noun, defined, max) in [
        ("QOS", count(|key| matches!(key, DefinitionKey::Qos(_))), QOS_MAX),
        ("accounts", count(|key| matches!(key, DefinitionKey::Account(_))), ACCOUNTS_MAX),
        ("users", count(|key| matches!(key, DefinitionKey::User { .. })), USERS_MAX),
    ] {
        if defined > max {
            return Err(format!("commands may define {max} {noun}: delete some first"));
        }
    }
    let mut problems = MergedDefinitions::new(file, changed.definitions()).problems;
    if !problems.is_empty() {
        // An edit of dc.toml may have caused problems before. They must not block every change.
        let before = MergedDefinitions::new(file, table.definitions()).problems;
        problems.retain(|problem| !before.contains(problem));
    }
    match problems.pop_first() {
        Some(problem) => Err(format!("{problem}; nothing was changed")),
        None => Ok(()),
    }
}
