//! Changes a copy of a site's accounts, users and QOS, and says how the copy differs. No I/O.

use super::catalog::{AccountCatalog, user_key};
use super::error::AccountError;
use super::settings::{apply_setting, is_shares_of_parent, plain_key};
use dc_model::cluster::PolicyRequest;
use dc_model::cluster::definitions::{
    AccountDefinition, Definition, DefinitionChange, DefinitionKey, QosChoice, QosDefinition, UserDefinition,
};
use dc_model::syntax::sacctmgr::{ROOT_ACCOUNT, apply_name_list, is_relative_list};
use std::collections::BTreeSet;

pub(super) type Settings = [(String, String)];

pub struct AccountEditor {
    before: AccountCatalog,
    catalog: AccountCatalog,
    /// The definitions of commands that are deleted while those of dc.toml stay.
    deleted_replaced: BTreeSet<DefinitionKey>,
    warnings: BTreeSet<&'static str>,
}

fn root_key() -> DefinitionKey {
    DefinitionKey::Account(ROOT_ACCOUNT.to_owned())
}

fn qos_choice(definition: &mut Definition) -> Option<&mut QosChoice> {
    match definition {
        Definition::Account(account) => Some(&mut account.qos),
        Definition::User(user) => Some(&mut user.qos),
        Definition::Qos(_) => None,
    }
}

/// The account of an account or user, and the user's name.
fn association(key: &DefinitionKey) -> Option<(&str, Option<&str>)> {
    match key {
        DefinitionKey::Account(account) => Some((account, None)),
        DefinitionKey::User { account, name } => Some((account, Some(name))),
        DefinitionKey::Qos(_) => None,
    }
}

impl AccountEditor {
    #[must_use]
    pub fn new(catalog: AccountCatalog) -> Self {
        Self {
            before: catalog.clone(),
            catalog,
            deleted_replaced: BTreeSet::new(),
            warnings: BTreeSet::new(),
        }
    }

    #[must_use]
    pub fn catalog(&self) -> &AccountCatalog {
        &self.catalog
    }

    pub(super) fn exists(&self, key: &DefinitionKey) -> bool {
        self.catalog.all.contains_key(key) || *key == root_key()
    }

    /// Admits a user by name whom dc.toml admits as one of many. Returns whether there is such a user.
    pub(super) fn grant_access(&mut self, key: &DefinitionKey) -> bool {
        match self.catalog.all.get_mut(key) {
            Some(Definition::User(user)) => !std::mem::replace(&mut user.grants_access, true),
            _ => false,
        }
    }

    fn require(&self, key: DefinitionKey) -> Result<(), AccountError> {
        if self.exists(&key) { Ok(()) } else { Err(AccountError::Missing(key)) }
    }

    /// The parent that stands for Slurm's root: the account of that name if a command has made it.
    fn top_parent(&self) -> Option<String> {
        let is_of_commands =
            self.catalog.all.contains_key(&root_key()) && !self.catalog.is_of_file(&root_key());
        if is_of_commands { Some(ROOT_ACCOUNT.to_owned()) } else { None }
    }

    /// Makes the root an account, above those of commands, so that they inherit its settings.
    fn define_root(&mut self) {
        if self.catalog.all.contains_key(&root_key()) {
            return;
        }
        let mut top: Vec<AccountDefinition> = self.catalog.accounts().cloned().collect();
        top.retain(|account| account.parent.is_none());
        for account in top {
            if !self.catalog.is_of_file(&DefinitionKey::Account(account.name.clone())) {
                let parent = Some(ROOT_ACCOUNT.to_owned());
                self.catalog.put(Definition::Account(AccountDefinition { parent, ..account }));
            }
        }
        self.catalog.put(Definition::Account(AccountDefinition::new(ROOT_ACCOUNT.to_owned())));
    }

    /// The accounts of dc.toml stay the file's, so nothing that a command gives the root holds for them.
    fn warn_of_accounts_beside_root(&mut self) {
        let is_of_file = |account: &AccountDefinition| {
            account.name != ROOT_ACCOUNT
                && self.catalog.is_of_file(&DefinitionKey::Account(account.name.clone()))
        };
        if self.catalog.accounts().any(is_of_file) {
            self.warnings.insert(
                "what root has does not hold for the accounts of dc.toml and those below them: use [limits] there",
            );
        }
    }

    /// Adds a definition without settings.
    pub(super) fn add(&mut self, key: &DefinitionKey) -> Result<(), AccountError> {
        let definition = match key.clone() {
            DefinitionKey::Qos(name) => Definition::Qos(QosDefinition::new(name)),
            DefinitionKey::Account(name) => Definition::Account(AccountDefinition {
                parent: self.top_parent(),
                ..AccountDefinition::new(name)
            }),
            DefinitionKey::User { account, name } => {
                self.require(DefinitionKey::Account(account.clone()))?;
                if account == ROOT_ACCOUNT {
                    self.define_root();
                }
                let is_default_account = self.catalog.default_account(&name).is_none();
                Definition::User(UserDefinition { is_default_account, ..UserDefinition::new(name, account) })
            }
        };
        self.catalog.put(definition);
        Ok(())
    }

    pub(super) fn modify(&mut self, key: &DefinitionKey, settings: &Settings) -> Result<(), AccountError> {
        for (name, value) in settings {
            let mut definition = match self.catalog.all.get(key) {
                Some(definition) => definition.clone(),
                None if *key == root_key() => {
                    Definition::Account(AccountDefinition::new(ROOT_ACCOUNT.to_owned()))
                }
                None => return Err(AccountError::Missing(key.clone())),
            };
            let unchanged = definition.clone();
            match (&*plain_key(name), &mut definition) {
                ("parent", Definition::Account(account)) => account.parent = self.parent(account, value)?,
                ("defaultaccount" | "default", Definition::User(user)) => {
                    self.set_default_account(&user.name, &self.account_name(value))?;
                    continue;
                }
                (
                    "qos" | "qoslevel" | "defaultqos" | "defqos",
                    Definition::Account(_) | Definition::User(_),
                ) => {
                    self.set_qos(&mut definition, plain_key(name).starts_with("def"), value)?;
                }
                _ => {
                    let applied = apply_setting(&mut definition, (name, value), self.catalog.cpus_per_core);
                    applied
                        .map_err(|why| AccountError::Setting { setting: format!("{name}={value}"), why })?;
                }
            }
            if self.catalog.cpus_per_core > 1
                && let (Definition::Account(new), Definition::Account(old)) = (&definition, &unchanged)
                && new.budget_minutes.is_some()
                && new.budget_minutes != old.budget_minutes
                && plain_key(name).starts_with("grp")
            {
                self.warnings.insert(
                    "a budget counts the charge of cores: for minutes of CPUs, a queue's charge_per_core must be a core's threads",
                );
            }
            if is_shares_of_parent(name, value) {
                self.warnings.insert(
                    "Fairshare=parent gives one share: dc weighs each user's and account's own usage",
                );
            }
            if definition != unchanged {
                if *key == root_key() {
                    self.define_root();
                    self.warn_of_accounts_beside_root();
                }
                self.catalog.put(definition);
            }
        }
        Ok(())
    }

    /// Slurm's names of accounts are in lower case, and those of dc.toml need not be.
    pub(super) fn account_name(&self, given: &str) -> String {
        if self.catalog.account(given).is_some() {
            return given.to_owned();
        }
        let lower = given.to_lowercase();
        let of_file = self.catalog.mixed_case_names.iter().find(|name| name.to_lowercase() == lower);
        of_file.cloned().unwrap_or(lower)
    }

    fn parent(&self, account: &AccountDefinition, given: &str) -> Result<Option<String>, AccountError> {
        let parent = self.account_name(given);
        self.require(DefinitionKey::Account(parent.clone()))?;
        if account.name == ROOT_ACCOUNT
            || self.catalog.ancestry(&parent).any(|above| above.name == account.name)
        {
            return Err(AccountError::Cycle(account.name.clone()));
        }
        if parent != ROOT_ACCOUNT {
            return Ok(Some(parent));
        }
        let is_at_top = super::catalog::parent_name(account) == ROOT_ACCOUNT;
        Ok(if is_at_top { account.parent.clone() } else { self.top_parent() })
    }

    pub(super) fn set_default_account(&mut self, user: &str, account: &str) -> Result<(), AccountError> {
        if !self.exists(&user_key(account, user)) {
            return Err(AccountError::NotInAccount { user: user.to_owned(), account: account.to_owned() });
        }
        if self.catalog.default_account(user) == Some(account) {
            return Ok(());
        }
        let entries: Vec<UserDefinition> = self.catalog.entries_of_user(user).cloned().collect();
        for entry in entries {
            if !self.catalog.is_of_file(&user_key(&entry.account, user)) {
                let is_default_account = entry.account == account;
                self.catalog.put(Definition::User(UserDefinition { is_default_account, ..entry }));
            }
        }
        if self.catalog.default_account(user) != Some(account) {
            return Err(AccountError::DefaultOfFile(user.to_owned()));
        }
        Ok(())
    }

    /// An account's users, and the accounts below it with theirs.
    fn keys_below(&self, name: &str) -> Vec<DefinitionKey> {
        let mut keys = Vec::new();
        for account in self.catalog.accounts() {
            if self.catalog.ancestry(&account.name).any(|above| above.name == name) {
                keys.extend(
                    self.catalog.users_of(&account.name).map(|user| user_key(&user.account, &user.name)),
                );
                if account.name != name {
                    keys.push(DefinitionKey::Account(account.name.clone()));
                }
            }
        }
        keys
    }

    fn set_qos(
        &mut self,
        definition: &mut Definition,
        is_default: bool,
        list: &str,
    ) -> Result<(), AccountError> {
        let key = definition.key();
        let (Some((account, user)), Some(choice)) = (association(&key), qos_choice(definition)) else {
            return Ok(());
        };
        let is_cleared = list.is_empty() || list == "-1";
        for item in list.split(',').filter(|_| !is_cleared) {
            self.require(DefinitionKey::Qos(item.trim().trim_start_matches(['+', '-']).to_lowercase()))?;
        }
        if is_default {
            choice.default = if is_cleared { None } else { Some(list.to_lowercase()) };
            return Ok(());
        }
        let mut names = self.catalog.allowed_qos(account, user);
        apply_name_list(&mut names, list);
        choice.is_relative =
            !is_cleared && is_relative_list(list) && (choice.allowed.is_none() || choice.is_relative);
        if is_cleared {
            choice.allowed = None;
        } else if !matches!(&choice.allowed, Some(own) if names == own.iter().cloned().collect()) {
            choice.allowed = Some(names.into_iter().collect());
        }
        if user.is_none() && !is_cleared && is_relative_list(list) {
            let mut heirs = self.keys_below(account);
            heirs.retain(|below| self.inherits_qos_from(below, account));
            self.change_qos_lists(heirs, list);
        }
        Ok(())
    }

    /// Whether neither a definition nor an account between it and `above` has a fixed list of QOS.
    fn inherits_qos_from(&self, key: &DefinitionKey, above: &str) -> bool {
        let is_fixed = |choice: &QosChoice| choice.allowed.is_some() && !choice.is_relative;
        let Some((account, _)) = association(key) else { return false };
        let mut between = self.catalog.ancestry(account).take_while(|account| account.name != above);
        !between.any(|account| is_fixed(&account.qos))
            && !matches!(&self.catalog.all[key], Definition::User(user) if is_fixed(&user.qos))
    }

    /// Applies a list with + and - to those of these definitions that have a list of their own.
    fn change_qos_lists(&mut self, keys: Vec<DefinitionKey>, list: &str) {
        for key in keys {
            let mut definition = self.catalog.all[&key].clone();
            let own = match &mut definition {
                Definition::Qos(qos) => Some(&mut qos.preempts),
                other => qos_choice(other).and_then(|choice| choice.allowed.as_mut()),
            };
            let Some(own) = own else { continue };
            let before: BTreeSet<String> = own.iter().cloned().collect();
            let mut names = before.clone();
            apply_name_list(&mut names, list);
            if names != before {
                *own = names.into_iter().collect();
                self.catalog.put(definition);
            }
        }
    }

    /// Deletes a definition, with what is below it.
    pub(super) fn delete(&mut self, key: &DefinitionKey) -> Result<(), AccountError> {
        match key {
            _ if self.catalog.replaced.contains(key) => {
                self.deleted_replaced.insert(key.clone());
                self.warnings.insert("only the definition of a command is deleted; that of dc.toml stays");
                return Ok(());
            }
            DefinitionKey::Qos(name) if name == PolicyRequest::DEFAULT_QOS => {
                return Err(AccountError::Permanent(key.clone()));
            }
            DefinitionKey::Account(name) if name == ROOT_ACCOUNT && !self.is_only_account(key) => {
                return Err(AccountError::Permanent(key.clone()));
            }
            _ if self.catalog.is_of_file(key) => return Err(AccountError::OfFile(key.clone())),
            DefinitionKey::Qos(name) => {
                self.change_qos_lists(self.catalog.all.keys().cloned().collect(), &format!("-{name}"));
            }
            DefinitionKey::Account(name) => {
                self.keys_below(name).iter().for_each(|below| self.catalog.remove(below))
            }
            DefinitionKey::User { account, .. } => {
                let is_group = |name: &String| name.starts_with('@');
                let users = self.catalog.account(account).map(|own| own.users.as_deref());
                if matches!(users, Some(None)) || users.flatten().unwrap_or_default().iter().any(is_group) {
                    self.warnings
                        .insert("dc.toml may still admit the user, as a member of a group or as one of all");
                }
            }
        }
        self.catalog.remove(key);
        Ok(())
    }

    /// A site whose only account is the root must be able to go back to having none.
    fn is_only_account(&self, key: &DefinitionKey) -> bool {
        self.catalog.all.contains_key(key) && self.catalog.accounts().count() == 1
    }

    fn check_default_qos(&self) -> Result<(), AccountError> {
        let lacks_default = |catalog: &AccountCatalog, account: &str, user: Option<&str>| {
            let default = catalog.default_qos(account, user)?;
            if catalog.allowed_qos(account, user).contains(default) { None } else { Some(default.to_owned()) }
        };
        for key in self.catalog.all.keys() {
            if let Some((account, user)) = association(key).filter(|(account, _)| !account.is_empty())
                && let Some(qos) = lacks_default(&self.catalog, account, user)
                && !(self.before.all.contains_key(key)
                    && lacks_default(&self.before, account, user).is_some())
            {
                return Err(AccountError::DefaultQos { key: key.clone(), qos });
            }
        }
        Ok(())
    }

    /// The changes, in an order in which each needs only those before it.
    pub(super) fn changes(&self) -> Result<Vec<DefinitionChange>, AccountError> {
        let depth = |catalog: &AccountCatalog, key: &DefinitionKey| match key {
            DefinitionKey::Qos(_) => 0,
            DefinitionKey::Account(name) => catalog.ancestry(name).count(),
            DefinitionKey::User { .. } => usize::MAX,
        };
        let mut put: Vec<(&DefinitionKey, &Definition)> = self.catalog.all.iter().collect();
        put.retain(|(key, definition)| {
            self.before.all.get(key) != Some(definition) || self.catalog.is_undefined_victim(key)
        });
        put.sort_by_cached_key(|(key, _)| depth(&self.catalog, key));
        let mut removed: Vec<&DefinitionKey> = self.before.all.keys().collect();
        removed.retain(|key| !self.catalog.all.contains_key(key));
        removed.sort_by_cached_key(|key| std::cmp::Reverse(depth(&self.before, key)));
        let mut changes: Vec<_> =
            put.into_iter().map(|(_, new)| DefinitionChange::Put(new.clone())).collect();
        changes.extend(removed.into_iter().cloned().map(DefinitionChange::Remove));
        if let Some(key) = changes.iter().map(DefinitionChange::key).find(|key| self.before.is_of_file(key)) {
            return Err(AccountError::OfFile(key));
        }
        self.check_default_qos()?;
        changes.extend(self.deleted_replaced.iter().cloned().map(DefinitionChange::Remove));
        Ok(changes)
    }

    /// The account above another one whose budget that one has used, if it is no longer below it.
    fn refunded_account(&self, account: &AccountDefinition) -> Option<&str> {
        let has_budget = |above: &&AccountDefinition| {
            above.budget_minutes.or(above.billing_minutes).or(above.gpu_budget_minutes).is_some()
        };
        let is_left = |above: &&AccountDefinition| {
            self.catalog.account(&above.name).is_some()
                && !self.catalog.ancestry(&account.name).any(|still| still.name == above.name)
        };
        self.before
            .ancestry(&account.name)
            .skip(1)
            .filter(has_budget)
            .find(is_left)
            .map(|above| above.name.as_str())
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings: Vec<String> = self.warnings.iter().map(|text| (*text).to_owned()).collect();
        for account in self.before.accounts() {
            if let Some(above) = self.refunded_account(account) {
                warnings.push(format!(
                    "what {} has used no longer counts against the budget of {above}: lower that by as much",
                    account.name
                ));
            }
        }
        warnings
    }
}
