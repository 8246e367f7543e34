//! Writes and reads the file of `sacctmgr dump`.

use super::catalog::{AccountCatalog, parent_name, user_key};
use super::editor::AccountEditor;
use super::error::AccountError;
use super::settings::plain_key;
use dc_model::cluster::definitions::{
    AccountDefinition, Definition, DefinitionKey, QosChoice, QosDefinition, QosOverride,
};
use dc_model::cluster::{BudgetPeriod, LimitResource, Limits, PolicyRequest};
use dc_model::syntax::sacctmgr::{DumpLine, ROOT_ACCOUNT, format_wall_time, limit_keys};
use std::collections::BTreeSet;

fn quoted(text: &str) -> String {
    if text.contains('\'') { format!("\"{text}\"") } else { format!("'{text}'") }
}

/// The settings of one line. Those that Slurm does not have get the keys of dc.toml.
struct DumpedSettings {
    text: String,
    cpus_per_core: u64,
    all_qos: Vec<String>,
}

impl DumpedSettings {
    fn add(&mut self, key: &str, value: &str) {
        if !value.is_empty() {
            self.text += &format!(":{key}={value}");
        }
    }

    fn add_text(&mut self, key: &str, text: &str) {
        if !text.is_empty() {
            self.add(key, &quoted(text));
        }
    }

    fn add_limits(&mut self, limits: &Limits, is_of_qos: bool) {
        for key in limit_keys(is_of_qos).filter(|key| !key.is_part_of_tres()) {
            self.add(key.dump_name(), &key.format(limits, self.cpus_per_core));
        }
        for (scope, resource, max) in limits.iter() {
            let mut alone = Limits::default();
            alone.set(scope, resource.clone(), Some(max));
            if limit_keys(is_of_qos).all(|key| key.format(&alone, 1).is_empty()) {
                let amount = resource.format_amount(max);
                let key = format!("{}.{resource}", scope.key());
                let has_colon = matches!(resource, LimitResource::GpusOfType(_));
                self.add(&if has_colon { quoted(&key) } else { key }, &amount);
            }
        }
    }

    fn add_association(&mut self, shares: u64, limits: &Limits, qos: &QosChoice) {
        self.add_text("DefaultQOS", qos.default.as_deref().unwrap_or_default());
        self.add("Fairshare", &shares.to_string());
        self.add_limits(limits, false);
        let Some(allowed) = &qos.allowed else { return };
        let mut names = self.all_qos.clone();
        names.retain(|name| allowed.contains(name));
        // An empty list would stand for the inherited one.
        if names.is_empty() || qos.is_relative {
            let with_sign =
                |name: &String| format!("{}{name}", if allowed.contains(name) { '+' } else { '-' });
            names = self.all_qos.iter().map(with_sign).collect();
        }
        self.add_text("QOS", &names.join(","));
    }

    fn add_account(&mut self, account: &AccountDefinition) {
        self.add_text("Description", &account.description);
        self.add_text("Organization", &account.organization);
        self.add("GrpTRESMins", &format_budgets(account));
        if let Some((word, _)) =
            BudgetPeriod::KEYWORDS.iter().find(|(_, period)| Some(*period) == account.budget_period)
        {
            self.add("budget_period", word);
        }
        self.add_association(account.shares, &account.limits, &account.qos);
    }

    fn add_qos(&mut self, qos: &QosDefinition) {
        self.add_text("Description", &qos.description);
        match qos.overrides {
            QosOverride::Nothing => self.add("overrides", "none"),
            QosOverride::Accounts => {}
            QosOverride::Queues => self.add_text("Flags", "OverPartQOS"),
        }
        self.add("GraceTime", &qos.preempt_grace_ms.map(format_wall_time).unwrap_or_default());
        self.add_limits(&qos.limits, true);
        self.add("PreemptExemptTime", &qos.preempt_after_ms.map(format_wall_time).unwrap_or_default());
        self.add("Priority", &qos.priority.to_string());
        self.add_text("Preempt", &qos.preempts.join(","));
    }
}

/// An account's budgets as Slurm's GrpTRESMins.
#[must_use]
pub fn format_budgets(account: &AccountDefinition) -> String {
    let mut items = Vec::new();
    items.extend(account.budget_minutes.map(|minutes| format!("cpu={minutes}")));
    items.extend(account.billing_minutes.map(|minutes| format!("billing={minutes}")));
    items.extend(account.gpu_budget_minutes.map(|minutes| format!("gres/gpu={minutes}")));
    items.join(",")
}

/// The settings of a definition, each after a colon.
pub(super) fn format_settings(catalog: &AccountCatalog, definition: &Definition) -> String {
    let all_qos = catalog.qos().map(|qos| qos.name.clone()).collect();
    let mut settings = DumpedSettings { text: String::new(), cpus_per_core: catalog.cpus_per_core, all_qos };
    match definition {
        Definition::Qos(qos) => settings.add_qos(qos),
        Definition::Account(account) => settings.add_account(account),
        Definition::User(user) => {
            settings.add_text("DefaultAccount", catalog.default_account(&user.name).unwrap_or_default());
            settings.add_association(user.shares, &user.limits, &user.qos);
        }
    }
    settings.text
}

#[must_use]
pub fn format_dump(catalog: &AccountCatalog, cluster: &str) -> String {
    let line = |title: &str, name: &str, definition: Definition| {
        format!("{title} - {}{}\n", quoted(name), format_settings(catalog, &definition))
    };
    let mut text = String::new();
    for qos in catalog.qos().filter(|qos| **qos != QosDefinition::new(PolicyRequest::DEFAULT_QOS.to_owned()))
    {
        text += &line("QOS", &qos.name, Definition::Qos(qos.clone()));
    }
    let tree = catalog.tree();
    let mut by_parent: Vec<&AccountDefinition> = tree.iter().map(|(_, account)| *account).collect();
    by_parent.sort_by_key(|account| parent_name(account));
    for (_, account) in &tree {
        if account.name == ROOT_ACCOUNT {
            text += &line("Cluster", cluster, Definition::Account((*account).clone()));
        }
        let mut below = String::new();
        for user in catalog.users_of(&account.name).filter(|user| catalog.is_named(user)) {
            below += &line("User", &user.name, Definition::User(user.clone()));
        }
        let first = by_parent.partition_point(|other| parent_name(other) < account.name.as_str());
        for child in by_parent[first..].iter().take_while(|other| parent_name(other) == account.name) {
            below += &line("Account", &child.name, Definition::Account((*child).clone()));
        }
        if !below.is_empty() {
            text += &format!("Parent - {}\n{below}", quoted(&account.name));
        }
    }
    text
}

/// Adds and changes what the lines of a dump say.
struct DumpLoader<'a> {
    editor: &'a mut AccountEditor,
    cluster: &'a str,
    parent: String,
    /// Settings that may name what a later line adds, with their line.
    later: Vec<(usize, DefinitionKey, (String, String))>,
    keys: BTreeSet<DefinitionKey>,
}

impl DumpLoader<'_> {
    fn load_line(&mut self, number: usize, line: &str) -> Result<(), AccountError> {
        let DumpLine { title, name, mut settings } =
            DumpLine::parse(line).ok_or(AccountError::MalformedLine)?;
        let key = match &*title.to_lowercase() {
            "cluster" | "machine" if !name.eq_ignore_ascii_case(self.cluster) => {
                return Err(AccountError::OtherCluster { name, own: self.cluster.to_owned() });
            }
            "cluster" | "machine" => DefinitionKey::Account(ROOT_ACCOUNT.to_owned()),
            "parent" => {
                self.parent = self.editor.account_name(&name);
                return Ok(());
            }
            "account" | "project" => {
                settings.insert(0, ("parent".to_owned(), self.parent.clone()));
                DefinitionKey::Account(self.editor.account_name(&name))
            }
            // Slurm has root in this account for its own sake.
            "user" if name == "root" && settings.iter().any(|(key, _)| plain_key(key) == "adminlevel") => {
                return Ok(());
            }
            "user" => user_key(&self.parent, &name),
            "qos" => DefinitionKey::Qos(name.to_lowercase()),
            _ => return Err(AccountError::MalformedLine),
        };
        if !self.editor.exists(&key) {
            self.editor.add(&key)?;
        }
        // Slurm writes this for a user whose default association was deleted.
        settings.retain(|(name, value)| plain_key(name) != "defaultaccount" || value != "(null)");
        let names_others =
            |(name, _): &mut (String, String)| matches!(&*plain_key(name), "defaultaccount" | "preempt");
        self.later
            .extend(settings.extract_if(.., names_others).map(|setting| (number, key.clone(), setting)));
        self.editor.modify(&key, &settings)?;
        self.keys.insert(key);
        Ok(())
    }
}

/// Loads a dump into the editor. Nothing is deleted, and settings that a line does not have stay.
pub(super) fn load_dump(
    editor: &mut AccountEditor,
    text: &str,
    cluster: &str,
) -> Result<Vec<DefinitionKey>, AccountError> {
    let in_line = |line| move |why| AccountError::InLine { line, why: Box::new(why) };
    let parent = ROOT_ACCOUNT.to_owned();
    let mut loader = DumpLoader { editor, cluster, parent, later: Vec::new(), keys: BTreeSet::new() };
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if !line.is_empty() && !line.starts_with('#') {
            loader.load_line(number, line).map_err(in_line(number))?;
        }
    }
    for (number, key, setting) in loader.later {
        loader.editor.modify(&key, &[setting]).map_err(in_line(number))?;
    }
    Ok(loader.keys.into_iter().collect())
}
