//! Joins the accounts, users and QOS of dc.toml with those that commands have made.

use dc_config::policy::{PolicySettings, preemption_problem};
use dc_model::cluster::definitions::{Definition, DefinitionKey, Definitions, QosChoice};
use dc_model::cluster::limits::LIMITED_GPU_TYPES_MAX;
use dc_model::cluster::{Limits, PolicyRequest};
use std::collections::{BTreeMap, BTreeSet};

pub type CommandDefinitions = BTreeMap<DefinitionKey, Definition>;

/// The definitions of commands that fit to a dc.toml, and what is wrong with the others.
#[derive(Default, Debug)]
pub struct MergedDefinitions {
    pub of_commands: Definitions,
    /// Accounts and users below an account that is gone. They have no effect, but commands can move or delete them.
    pub stranded: Definitions,
    /// What dc.toml defines too.
    pub replaced: Vec<DefinitionKey>,
    pub problems: BTreeSet<String>,
}

/// The keys of all that a dc.toml defines, with the users that its accounts list.
#[must_use]
pub fn keys_of_file(file: &Definitions) -> BTreeSet<DefinitionKey> {
    let user_key =
        |account: &str, name: &str| DefinitionKey::User { account: account.into(), name: name.into() };
    let mut keys = BTreeSet::new();
    for account in &file.accounts {
        keys.insert(DefinitionKey::Account(account.name.clone()));
        keys.extend(account.users.iter().flatten().map(|name| user_key(&account.name, name)));
    }
    keys.extend(file.users.iter().map(|user| user_key(&user.account, &user.name)));
    keys.extend(file.qos.iter().map(|qos| DefinitionKey::Qos(qos.name.clone())));
    keys
}

struct Merger<'a> {
    merged: MergedDefinitions,
    gpu_types: BTreeSet<&'a str>,
}

impl<'a> Merger<'a> {
    fn leave_out(&mut self, key: &DefinitionKey, why: &str) {
        self.merged.problems.insert(format!("{key}: {why}"));
    }

    /// Whether the scheduler can count the types of GPUs that these limits name, besides those before.
    fn has_room_for(&mut self, limits: &'a Limits) -> bool {
        let new: Vec<&str> = limits.gpu_types().filter(|name| !self.gpu_types.contains(name)).collect();
        let has_room = self.gpu_types.len() + BTreeSet::from_iter(&new).len() <= LIMITED_GPU_TYPES_MAX;
        if has_room {
            self.gpu_types.extend(new);
        }
        has_room
    }

    fn check_qos_names(&mut self, file: &Definitions) {
        let Definitions { accounts, users, qos } = &self.merged.of_commands;
        let victims: BTreeMap<&str, &[String]> =
            file.qos.iter().chain(qos).map(|qos| (&*qos.name, &*qos.preempts)).collect();
        let unknown = |choice: &QosChoice| {
            let mut named = choice.allowed.iter().flatten().chain(&choice.default);
            let name = named
                .find(|name| *name != PolicyRequest::DEFAULT_QOS && !victims.contains_key(name.as_str()))?;
            Some(format!("no QOS is called {name}"))
        };
        let problems = &mut self.merged.problems;
        for account in accounts {
            problems.extend(unknown(&account.qos).map(|why| format!("account {}: {why}", account.name)));
        }
        for user in users {
            problems.extend(unknown(&user.qos).map(|why| format!("user {}: {why}", user.name)));
        }
        for qos in qos {
            problems.extend(
                preemption_problem("QOS", &qos.name, &victims).map(|why| format!("QOS {}: {why}", qos.name)),
            );
        }
    }
}

impl MergedDefinitions {
    /// Leaves out what the file defines too, and accounts and users whose account is gone.
    #[must_use]
    pub fn new(file: &PolicySettings, of_commands: &CommandDefinitions) -> Self {
        if of_commands.is_empty() {
            return Self::default();
        }
        let mut merger = Merger { merged: Self::default(), gpu_types: file.limited_gpu_types() };
        let file_keys = keys_of_file(&file.definitions);
        let mut children: BTreeMap<Option<&str>, Vec<_>> = BTreeMap::new();
        let mut users = Vec::new();
        for (key, definition) in of_commands {
            if file_keys.contains(key) {
                merger.merged.replaced.push(key.clone());
                merger.leave_out(key, "dc.toml defines it too, and the file holds; run dcctl delete for it");
            } else if !merger.has_room_for(definition.limits()) {
                merger.leave_out(
                    key,
                    &format!("the limits name more than {LIMITED_GPU_TYPES_MAX} types of GPUs"),
                );
            } else {
                match definition {
                    Definition::Qos(qos) => merger.merged.of_commands.qos.push(qos.clone()),
                    Definition::Account(account) => {
                        children.entry(account.parent.as_deref()).or_default().push(account)
                    }
                    Definition::User(user) => users.push((key, user)),
                }
            }
        }
        let mut known: BTreeSet<&str> =
            file.definitions.accounts.iter().map(|account| &*account.name).collect();
        let mut parents: Vec<Option<&str>> = known.iter().copied().map(Some).chain([None]).collect();
        while let Some(parent) = parents.pop() {
            for account in children.remove(&parent).unwrap_or_default() {
                known.insert(&account.name);
                parents.push(Some(&account.name));
                merger.merged.of_commands.accounts.push(account.clone());
            }
        }
        for (parent, orphans) in children {
            let why = format!("its parent {} does not exist, or is below it", parent.unwrap_or_default());
            for account in orphans {
                merger.merged.stranded.accounts.push(account.clone());
                merger.leave_out(&DefinitionKey::Account(account.name.clone()), &why);
            }
        }
        for (key, user) in users {
            if user.account.is_empty() || known.contains(&*user.account) {
                merger.merged.of_commands.users.push(user.clone());
            } else {
                merger.merged.stranded.users.push(user.clone());
                merger.leave_out(key, "the account does not exist");
            }
        }
        merger.check_qos_names(&file.definitions);
        merger.merged
    }
}
