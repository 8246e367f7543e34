//! A site's accounts, users and QOS as a command sees them, with what each inherits.

use dc_model::cluster::definitions::{
    AccountDefinition, Definition, DefinitionKey, Definitions, QosChoice, QosDefinition, SiteDefinitions,
    UserDefinition,
};
use dc_model::cluster::{LimitScope, Limits, PolicyRequest};
use dc_model::syntax::sacctmgr::{ROOT_ACCOUNT, tres_name};
use nix::unistd::{Group, User, getgrouplist};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;

pub(super) fn user_key(account: &str, name: &str) -> DefinitionKey {
    DefinitionKey::User { account: account.to_owned(), name: name.to_owned() }
}

fn each_definition(definitions: &Definitions) -> impl Iterator<Item = Definition> {
    let accounts = definitions.accounts.iter().cloned().map(Definition::Account);
    let users = definitions.users.iter().cloned().map(Definition::User);
    accounts.chain(users).chain(definitions.qos.iter().cloned().map(Definition::Qos))
}

/// The definitions of dc.toml with names for the users that it lists by number.
fn with_user_names(file: &Definitions) -> Definitions {
    let mut file = file.clone();
    let mut names: Vec<&mut String> = file.users.iter_mut().map(|user| &mut user.name).collect();
    for account in &mut file.accounts {
        names.extend(account.users.iter_mut().flatten().chain(&mut account.default_for));
    }
    names.extend(file.qos.iter_mut().flat_map(|qos| qos.users.iter_mut().flatten()));
    for name in names {
        if let Ok(uid) = name.parse() {
            *name = crate::filter::user_name(uid);
        }
    }
    file
}

/// The members of the Unix groups that dc.toml names, each as `@NAME`. Besides those that a group lists, the users in
/// `asked` are looked up, since a group does not list those who have it as their first.
fn group_members(file: &Definitions, asked: &[String]) -> BTreeMap<String, BTreeSet<String>> {
    let of_accounts =
        file.accounts.iter().flat_map(|account| account.users.iter().flatten().chain(&account.default_for));
    let names = of_accounts.chain(file.qos.iter().flat_map(|qos| qos.users.iter().flatten()));
    let names: BTreeSet<&str> = names.filter_map(|name| name.strip_prefix('@')).collect();
    let mut members = BTreeMap::new();
    if names.is_empty() {
        return members;
    }
    let groups_of = |name: &String| {
        let user = User::from_name(name).ok()??;
        getgrouplist(&CString::new(name.as_str()).ok()?, user.gid).ok()
    };
    let asked: Vec<_> = asked.iter().map(|name| (name, groups_of(name).unwrap_or_default())).collect();
    for name in names {
        let found = match name.parse() {
            Ok(gid) => Group::from_gid(nix::unistd::Gid::from_raw(gid)),
            Err(_) => Group::from_name(name),
        };
        let Ok(Some(group)) = found else { continue };
        let mut users = BTreeSet::from_iter(group.mem);
        users.extend(
            asked.iter().filter(|(_, gids)| gids.contains(&group.gid)).map(|(user, _)| (*user).clone()),
        );
        members.insert(format!("@{name}"), users);
    }
    members
}

#[derive(Clone, Debug)]
pub struct AccountCatalog {
    /// The users that dc.toml lists in an account have entries too, and so has the default QOS.
    pub(super) all: BTreeMap<DefinitionKey, Definition>,
    of_file: BTreeSet<DefinitionKey>,
    of_commands: BTreeSet<DefinitionKey>,
    /// The definitions of commands that those of dc.toml replace.
    pub(super) replaced: BTreeSet<DefinitionKey>,
    /// The position of each account in the scheduler's order, in which a user's first account is the default.
    positions: BTreeMap<String, usize>,
    accounts_by_user: BTreeMap<String, BTreeSet<String>>,
    group_members: BTreeMap<String, BTreeSet<String>>,
    /// The accounts of dc.toml that have capital letters.
    pub(super) mixed_case_names: Vec<String>,
    /// Stands for Slurm's account above all others, unless one has that name.
    root: AccountDefinition,
    pub cpus_per_core: u64,
}

impl AccountCatalog {
    /// `asked` are users whose accounts are wanted even if no list names them.
    #[must_use]
    pub fn new(site: &SiteDefinitions, asked: &[String], cpus_per_core: u64) -> Self {
        let file = with_user_names(&site.of_file);
        let both = file.accounts.iter().chain(&site.of_commands.accounts);
        let mut catalog = Self {
            all: BTreeMap::new(),
            of_file: BTreeSet::new(),
            of_commands: each_definition(&site.of_commands).map(|definition| definition.key()).collect(),
            replaced: site.replaced.iter().cloned().collect(),
            positions: both.enumerate().map(|(at, account)| (account.name.clone(), at)).collect(),
            accounts_by_user: BTreeMap::new(),
            group_members: group_members(&file, asked),
            mixed_case_names: file
                .accounts
                .iter()
                .map(|account| account.name.clone())
                .filter(|name| name.contains(char::is_uppercase))
                .collect(),
            root: AccountDefinition::new(ROOT_ACCOUNT.to_owned()),
            cpus_per_core,
        };
        catalog.put(Definition::Qos(QosDefinition::new(PolicyRequest::DEFAULT_QOS.to_owned())));
        for definition in each_definition(&file) {
            catalog.of_file.insert(definition.key());
            catalog.put(definition);
        }
        for account in &file.accounts {
            catalog.add_listed_users(account, asked);
        }
        each_definition(&site.of_commands).for_each(|definition| catalog.put(definition));
        catalog
    }

    fn add_listed_users(&mut self, account: &AccountDefinition, asked: &[String]) {
        let mut names = BTreeSet::new();
        for name in account.users.as_deref().unwrap_or(asked) {
            match self.group_members.get(name) {
                Some(members) => names.extend(members.iter().cloned()),
                None if name.starts_with('@') => {}
                None => drop(names.insert(name.clone())),
            }
        }
        for name in names {
            let key = user_key(&account.name, &name);
            let is_listed = account.users.iter().flatten().any(|listed| *listed == name);
            if !self.all.contains_key(&key) {
                let user = UserDefinition::new(name, account.name.clone());
                self.put(Definition::User(UserDefinition { grants_access: is_listed, ..user }));
            }
            // A command may give settings to a user whom dc.toml admits only as one of many.
            if is_listed {
                self.of_file.insert(key);
            }
        }
    }

    pub(super) fn put(&mut self, definition: Definition) {
        if let Definition::User(user) = &definition
            && !user.account.is_empty()
        {
            self.accounts_by_user.entry(user.name.clone()).or_default().insert(user.account.clone());
        }
        self.all.insert(definition.key(), definition);
    }

    pub(super) fn remove(&mut self, key: &DefinitionKey) {
        if let DefinitionKey::User { account, name } = key
            && let Some(accounts) = self.accounts_by_user.get_mut(name)
        {
            accounts.remove(account);
        }
        self.all.remove(key);
    }

    #[must_use]
    pub fn is_of_file(&self, key: &DefinitionKey) -> bool {
        self.of_file.contains(key)
    }

    /// Whether this is the default QOS, which has no definition at the scheduler, and another QOS preempts it.
    pub(super) fn is_undefined_victim(&self, key: &DefinitionKey) -> bool {
        let DefinitionKey::Qos(name) = key else { return false };
        let is_defined = self.of_file.contains(key) || self.of_commands.contains(key);
        name == PolicyRequest::DEFAULT_QOS && !is_defined && self.qos().any(|qos| qos.preempts.contains(name))
    }

    #[must_use]
    pub fn has_definitions_of_file(&self) -> bool {
        !self.of_file.is_empty()
    }

    /// Whether a user is in an account by name, and not only as a member of a group or as one of all.
    pub(super) fn is_named(&self, user: &UserDefinition) -> bool {
        let key = user_key(&user.account, &user.name);
        self.of_file.contains(&key)
            || self.of_commands.contains(&key)
            || !self.is_of_file(&DefinitionKey::Account(user.account.clone()))
    }

    /// What has defined an account, user or QOS.
    pub(super) fn source(&self, key: &DefinitionKey) -> &'static str {
        match key {
            _ if self.of_commands.contains(key) => "command",
            DefinitionKey::Qos(_) if !self.is_of_file(key) => "default",
            _ => "dc.toml",
        }
    }

    #[must_use]
    pub fn account(&self, name: &str) -> Option<&AccountDefinition> {
        match self.all.get(&DefinitionKey::Account(name.to_owned())) {
            Some(Definition::Account(account)) => Some(account),
            _ if name == ROOT_ACCOUNT => Some(&self.root),
            _ => None,
        }
    }

    /// The accounts that are defined, by their names.
    pub fn accounts(&self) -> impl Iterator<Item = &AccountDefinition> {
        self.all.values().filter_map(|definition| match definition {
            Definition::Account(account) => Some(account),
            _ => None,
        })
    }

    /// Each user in each account, by account and name.
    pub fn users(&self) -> impl Iterator<Item = &UserDefinition> {
        self.all.values().filter_map(|definition| match definition {
            Definition::User(user) if !user.account.is_empty() => Some(user),
            _ => None,
        })
    }

    pub fn users_of<'a>(&'a self, account: &'a str) -> impl Iterator<Item = &'a UserDefinition> {
        self.all.range(user_key(account, "")..).map_while(move |(_, definition)| match definition {
            Definition::User(user) if user.account == account => Some(user),
            _ => None,
        })
    }

    pub fn qos(&self) -> impl Iterator<Item = &QosDefinition> {
        self.all.values().map_while(|definition| match definition {
            Definition::Qos(qos) => Some(qos),
            _ => None,
        })
    }

    fn user(&self, account: &str, name: &str) -> Option<&UserDefinition> {
        match self.all.get(&user_key(account, name)) {
            Some(Definition::User(user)) => Some(user),
            _ => None,
        }
    }

    pub fn entries_of_user<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a UserDefinition> {
        self.accounts_by_user
            .get(name)
            .into_iter()
            .flatten()
            .filter_map(move |account| self.user(account, name))
    }

    /// An account and those that it inherits from. An edit of dc.toml can leave accounts in a circle.
    pub fn ancestry(&self, name: &str) -> impl Iterator<Item = &AccountDefinition> {
        std::iter::successors(self.account(name), |account| self.account(account.parent.as_deref()?))
            .take(self.all.len() + 1)
    }

    /// The root and all accounts, each before its children, with its depth.
    #[must_use]
    pub fn tree(&self) -> Vec<(usize, &AccountDefinition)> {
        let mut children: BTreeMap<&str, Vec<&AccountDefinition>> = BTreeMap::new();
        for account in self.accounts().filter(|account| account.name != ROOT_ACCOUNT) {
            children.entry(parent_name(account)).or_default().push(account);
        }
        let mut tree = Vec::new();
        let mut pending = vec![(0, self.account(ROOT_ACCOUNT).unwrap_or(&self.root))];
        while let Some((depth, account)) = pending.pop() {
            tree.push((depth, account));
            let own = children.remove(&*account.name).unwrap_or_default();
            pending.extend(own.into_iter().rev().map(|child| (depth + 1, child)));
        }
        tree
    }

    fn is_listed(&self, list: &[String], user: &str) -> bool {
        let has_member =
            |name: &String| matches!(self.group_members.get(name), Some(members) if members.contains(user));
        list.iter().any(|name| name == user || has_member(name))
    }

    /// The account that a user's jobs get without `-A`.
    #[must_use]
    pub fn default_account<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        let rank = |user: &&UserDefinition| {
            let is_listed =
                matches!(self.account(&user.account), Some(own) if self.is_listed(&own.default_for, name));
            (
                !(is_listed || user.is_default_account),
                self.positions.get(&user.account).unwrap_or(&usize::MAX),
            )
        };
        self.entries_of_user(name).min_by_key(rank).map(|user| user.account.as_str())
    }

    /// A user's settings in an account, and those for all accounts.
    fn own_entries(&self, account: &str, user: Option<&str>) -> impl Iterator<Item = &UserDefinition> {
        [account, ""].map(|account| self.user(account, user?)).into_iter().flatten()
    }

    fn qos_choices(&self, account: &str, user: Option<&str>) -> impl Iterator<Item = &QosChoice> {
        let of_user = self.own_entries(account, user).map(|entry| &entry.qos);
        of_user.chain(self.ancestry(account).map(|above| &above.qos))
    }

    /// The QOS that the scheduler accepts in an account: of one user, or else of all its users.
    #[must_use]
    pub fn allowed_qos(&self, account: &str, user: Option<&str>) -> BTreeSet<String> {
        if let Some(listed) = self.qos_choices(account, user).find_map(|choice| choice.allowed.as_ref()) {
            let exists = |name: &&String| self.all.contains_key(&DefinitionKey::Qos((*name).clone()));
            return listed.iter().filter(exists).cloned().collect();
        }
        let admits = |qos: &&QosDefinition| {
            let has_user = match (&qos.users, user) {
                (None, _) => true,
                (Some(users), Some(user)) => self.is_listed(users, user),
                (Some(_), None) => false,
            };
            match &qos.accounts {
                Some(accounts) => {
                    has_user && self.ancestry(account).any(|above| accounts.contains(&above.name))
                }
                None => has_user,
            }
        };
        self.qos().filter(admits).map(|qos| qos.name.clone()).collect()
    }

    #[must_use]
    pub fn default_qos(&self, account: &str, user: Option<&str>) -> Option<&str> {
        self.qos_choices(account, user).find_map(|choice| choice.default.as_deref())
    }

    /// The limits of an account or of a user in it, with those for each job and each user that it inherits.
    #[must_use]
    pub fn limits(&self, account: &str, user: Option<&str>) -> Limits {
        let mut sources: Vec<(&Limits, bool)> =
            self.own_entries(account, user).map(|own| (&own.limits, true)).collect();
        for above in self.ancestry(account) {
            sources.push((&above.limits, sources.is_empty() && user.is_none()));
            if !above.inherits_limits {
                break;
            }
        }
        let mut limits = Limits::default();
        for (source, is_own) in sources.into_iter().rev() {
            for (scope, resource, max) in
                source.iter().filter(|(scope, ..)| is_own || *scope != LimitScope::Total)
            {
                limits.set(scope, resource.clone(), Some(max));
            }
        }
        // Slurm has no key for what each user of an account may hold, but it has one for what this user may.
        for (scope, resource, max) in limits.clone().iter() {
            if user.is_some() && scope == LimitScope::User && tres_name(resource).is_some() {
                limits.add(LimitScope::Total, resource.clone(), max);
            }
        }
        limits
    }
}

/// The name of an account's parent, as Slurm has it.
#[must_use]
pub fn parent_name(account: &AccountDefinition) -> &str {
    match &account.parent {
        _ if account.name == ROOT_ACCOUNT => "",
        Some(parent) => parent,
        None => ROOT_ACCOUNT,
    }
}
