//! The words after `add`, `modify`, `delete` and `list`: what they select, and what they set.

use super::catalog::{AccountCatalog, parent_name, user_key};
use super::editor::AccountEditor;
use super::error::{AccountError, SettingError};
use super::settings::plain_key;
use dc_model::cluster::definitions::{AccountDefinition, DefinitionKey, UserDefinition};
use dc_model::syntax::sacctmgr::{ROOT_ACCOUNT, split_setting};

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Entity {
    Account,
    User,
    Qos,
}

impl Entity {
    #[must_use]
    pub fn noun(self) -> &'static str {
        match self {
            Self::Account => "account",
            Self::User => "user",
            Self::Qos => "QOS",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verb {
    Add,
    Modify,
    Delete,
}

/// Whether a word is at least three letters of a keyword, in any case.
#[must_use]
pub fn abbreviates(word: &str, keyword: &str) -> bool {
    word.len() >= 3 && keyword.starts_with(&word.to_lowercase())
}

/// Conditions on accounts, users and QOS. An empty list accepts all.
#[derive(Default, Debug)]
pub struct Selection {
    pub accounts: Vec<String>,
    pub users: Vec<String>,
    pub qos: Vec<String>,
    pub clusters: Vec<String>,
    parents: Vec<String>,
    default_accounts: Vec<String>,
}

fn accepts(list: &[String], name: &str) -> bool {
    list.is_empty() || list.iter().any(|listed| listed == name || listed.to_lowercase() == name)
}

impl Selection {
    /// Adds a condition such as `account=a,b`, or a name of this entity. Returns false if it is neither.
    pub fn add(&mut self, entity: Entity, word: &str) -> bool {
        let (key, value) = word.split_once('=').unwrap_or(("name", word));
        let is = |keyword| abbreviates(key, keyword);
        let list = match entity {
            Entity::Account if is("names") => &mut self.accounts,
            Entity::User if is("names") => &mut self.users,
            Entity::Qos if is("names") => &mut self.qos,
            _ if is("clusters") => &mut self.clusters,
            Entity::Qos => return false,
            _ if is("accounts") || key.eq_ignore_ascii_case("acct") => &mut self.accounts,
            _ if is("users") => &mut self.users,
            _ if is("parents") => &mut self.parents,
            _ if plain_key(key) == "defaultaccount" => &mut self.default_accounts,
            _ => return false,
        };
        list.extend(value.split(',').map(|name| without_quotes(name.trim()).to_owned()));
        true
    }

    /// Adds the accounts below the named ones.
    pub fn add_sub_accounts(&mut self, catalog: &AccountCatalog) {
        let is_below = |account: &&AccountDefinition| {
            catalog.ancestry(&account.name).any(|above| accepts(&self.accounts, parent_name(above)))
        };
        let below: Vec<String> =
            catalog.accounts().filter(is_below).map(|account| account.name.clone()).collect();
        if !self.accounts.is_empty() {
            self.accounts.extend(below);
        }
    }

    #[must_use]
    pub fn has_cluster(&self, name: &str) -> bool {
        accepts(&self.clusters, name)
    }

    #[must_use]
    pub fn has_qos(&self, name: &str) -> bool {
        accepts(&self.qos, name)
    }

    #[must_use]
    pub fn has_account(&self, account: &AccountDefinition) -> bool {
        accepts(&self.accounts, &account.name) && accepts(&self.parents, parent_name(account))
    }

    #[must_use]
    pub fn has_user(&self, catalog: &AccountCatalog, user: &UserDefinition) -> bool {
        let has_default =
            || accepts(&self.default_accounts, catalog.default_account(&user.name).unwrap_or_default());
        let has_account = match catalog.account(&user.account) {
            Some(account) => self.has_account(account),
            None => accepts(&self.accounts, &user.account) && self.parents.is_empty(),
        };
        accepts(&self.users, &user.name) && has_account && (self.default_accounts.is_empty() || has_default())
    }

    /// What exists of the selected entities.
    fn keys(&self, entity: Entity, catalog: &AccountCatalog) -> Result<Vec<DefinitionKey>, AccountError> {
        let mut keys = Vec::new();
        match entity {
            Entity::Qos if !self.qos.is_empty() => {
                let named = catalog.qos().filter(|qos| self.has_qos(&qos.name));
                keys.extend(named.map(|qos| DefinitionKey::Qos(qos.name.clone())));
            }
            Entity::Account if !self.users.is_empty() => {
                return Err(AccountError::UnknownCondition("user".to_owned()));
            }
            Entity::Account if !(self.accounts.is_empty() && self.parents.is_empty()) => {
                let root = catalog.account(ROOT_ACCOUNT);
                let others = catalog.accounts().filter(|account| account.name != ROOT_ACCOUNT);
                let named = root.into_iter().chain(others).filter(|account| self.has_account(account));
                keys.extend(named.map(|account| DefinitionKey::Account(account.name.clone())));
            }
            Entity::User
                if !(self.users.is_empty()
                    && self.accounts.is_empty()
                    && self.default_accounts.is_empty()) =>
            {
                let named = catalog.users().filter(|user| self.has_user(catalog, user));
                keys.extend(named.map(|user| user_key(&user.account, &user.name)));
            }
            _ => return Err(AccountError::NoName(entity.noun())),
        }
        Ok(keys)
    }
}

/// Scripts quote values for sacctmgr, also where the shell keeps the quotes.
fn without_quotes(value: &str) -> &str {
    for quote in ['\'', '"'] {
        if let Some(inner) = value.strip_prefix(quote).and_then(|rest| rest.strip_suffix(quote)) {
            return inner;
        }
    }
    value
}

#[derive(Debug)]
pub struct ChangeRequest {
    pub verb: Verb,
    pub entity: Entity,
    pub selection: Selection,
    settings: Vec<(String, String)>,
}

impl ChangeRequest {
    /// Without `where` and `set`, names, accounts and clusters select, and all else is set.
    pub fn parse(verb: Verb, entity: Entity, words: &[String]) -> Result<Self, AccountError> {
        let mut request = Self { verb, entity, selection: Selection::default(), settings: Vec::new() };
        let has_set = verb == Verb::Modify && words.iter().any(|word| word.eq_ignore_ascii_case("set"));
        let mut is_after_set = false;
        for word in words {
            if word.eq_ignore_ascii_case("where") || word.eq_ignore_ascii_case("set") {
                is_after_set = word.eq_ignore_ascii_case("set");
                continue;
            }
            let unquoted =
                word.split_once('=').map(|(key, value)| format!("{key}={}", without_quotes(value)));
            let setting = unquoted.as_deref().and_then(split_setting);
            if let Some((key, _)) = &setting
                && !word.trim_start()[key.len()..].starts_with('=')
                && !matches!(&*plain_key(key), "qos" | "qoslevel" | "preempt" | "preempts" | "flags")
            {
                let why = SettingError::Wanted("= and the new value; only lists take += and -=");
                return Err(AccountError::Setting { setting: word.clone(), why });
            }
            let may_set = if has_set { is_after_set } else { verb != Verb::Delete };
            let is_setting = match &setting {
                Some(_) if has_set => is_after_set,
                Some((key, _)) => may_set && matches!(&*plain_key(key), "parent" | "defaultaccount"),
                None => false,
            };
            if !is_setting && request.selection.add(entity, word) {
                continue;
            }
            match setting {
                Some((key, value)) if may_set => request.settings.push((key.to_owned(), value)),
                _ => return Err(AccountError::UnknownCondition(word.clone())),
            }
        }
        if verb == Verb::Modify && request.settings.is_empty() {
            return Err(AccountError::NoSetting);
        }
        Ok(request)
    }

    fn keys_to_add(&self, editor: &AccountEditor) -> Result<Vec<DefinitionKey>, AccountError> {
        let Selection { accounts, users, qos, .. } = &self.selection;
        let mut accounts: Vec<String> = accounts.iter().map(|name| editor.account_name(name)).collect();
        let mut keys = Vec::new();
        match self.entity {
            Entity::Qos => keys.extend(qos.iter().map(|name| DefinitionKey::Qos(name.to_lowercase()))),
            Entity::Account => keys.extend(accounts.into_iter().map(DefinitionKey::Account)),
            Entity::User => {
                let default = self.settings.iter().find(|(key, _)| plain_key(key) == "defaultaccount");
                if accounts.is_empty() {
                    accounts.push(editor.account_name(&default.ok_or(AccountError::NoAccount)?.1));
                }
                for name in users {
                    keys.extend(accounts.iter().map(|account| user_key(account, name)));
                }
            }
        }
        if keys.is_empty() { Err(AccountError::NoName(self.entity.noun())) } else { Ok(keys) }
    }

    /// Makes the change in the editor, and returns what it has acted on.
    pub(super) fn apply(
        &self,
        editor: &mut AccountEditor,
        cluster: &str,
    ) -> Result<Vec<DefinitionKey>, AccountError> {
        if !self.selection.has_cluster(cluster) {
            return Err(AccountError::OtherCluster {
                name: self.selection.clusters.join(","),
                own: cluster.to_owned(),
            });
        }
        let mut keys = Vec::new();
        if self.verb == Verb::Add {
            for key in self.keys_to_add(editor)? {
                if !editor.exists(&key) {
                    editor.add(&key)?;
                    keys.push(key);
                } else if editor.grant_access(&key) {
                    keys.push(key);
                }
            }
        } else {
            keys = self.selection.keys(self.entity, editor.catalog())?;
        }
        for key in &keys {
            match self.verb {
                Verb::Delete => editor.delete(key)?,
                Verb::Add | Verb::Modify => editor.modify(key, &self.settings)?,
            }
        }
        Ok(keys)
    }

    /// `modify cluster` changes the root account.
    pub fn for_cluster(words: &[String]) -> Result<Self, AccountError> {
        let mut request = Self::parse(Verb::Modify, Entity::Account, words)?;
        let names = std::mem::replace(&mut request.selection.accounts, vec![ROOT_ACCOUNT.to_owned()]);
        request.selection.clusters.extend(names);
        Ok(request)
    }
}
