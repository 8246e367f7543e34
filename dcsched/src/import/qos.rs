//! Converts QOS into `[[qos]]`. Accounts and users list the QOS that they may use, as in Slurm.

use super::accounts::{AccountTree, AccountingEnforcement};
use super::daemons::{DAY_S, GRACE_S};
use super::partitions::SlurmPartition;
use super::priority::PriorityWeights;
use super::setting::{NamedSettings, SettingList, SlurmSetting};
use super::slurm_conf::SlurmConf;
use super::toml_table::TomlTable;
use dc_model::cluster::{Limits, PolicyRequest};
use std::collections::BTreeMap;

fn partition_admits(partition: &SlurmPartition<'_>, name: &str) -> bool {
    let is_denied = partition.settings.has("DenyQos", name);
    match partition.settings.get("AllowQos") {
        Some(allowed) if !allowed.is("ALL") => allowed.has(name),
        _ => !is_denied,
    }
}

/// The QOS that associations name, each with the first setting that does.
fn named_qos(accounts: AccountTree<'_>) -> BTreeMap<String, &SlurmSetting> {
    let mut names = BTreeMap::new();
    for account in accounts.all {
        let of_users = account.users.iter().map(|user| &user.settings);
        for list in [&account.settings].into_iter().chain(of_users).flat_map(|own| own.all("QOS DefaultQOS"))
        {
            for item in list.items() {
                names.entry(item.trim_start_matches(['+', '-']).to_lowercase()).or_insert(list);
            }
        }
    }
    names
}

#[derive(Clone, Copy)]
pub struct QosDefinitions<'a> {
    pub conf: &'a SlurmConf<'a>,
    pub all: &'a [NamedSettings],
    pub enforcement: AccountingEnforcement,
    pub cpus_per_core: u64,
}

impl<'a> QosDefinitions<'a> {
    fn find(self, name: &str) -> Option<&'a NamedSettings> {
        self.all.iter().find(|qos| qos.name.value.eq_ignore_ascii_case(name))
    }

    /// The name of the QOS whose limits hold in a partition, if it has any.
    pub fn of_partition(self, partition: &SettingList) -> Option<String> {
        let name = partition.get("QOS").filter(|name| !name.is("N/A"))?;
        let Some(qos) = self.find(&name.value) else {
            name.lost("The limits of this QOS are unknown. Import with --qos.");
            return None;
        };
        if self.limits(&qos.settings) == Limits::default() { None } else { Some(name.value.to_lowercase()) }
    }

    fn limits(self, qos: &SettingList) -> Limits {
        self.enforcement.limits(qos, true, self.cpus_per_core)
    }

    fn add_limits(self, qos: &SettingList, table: &mut TomlTable) {
        let limits = self.limits(qos);
        if let Some(flags) = qos.get("Flags") {
            flags.lose_items_except(
                "DenyOnLimit OverPartQOS",
                "dc has no such flag. A QOS cannot lift a queue's limits.",
            );
        }
        if limits != Limits::default() {
            table
                .text("overrides", Some(if qos.has("Flags", "OverPartQOS") { "queues" } else { "accounts" }));
        }
        table.limits(&limits);
    }

    /// A QOS's setting of how its jobs are preempted, or else the cluster's. `None` if they are not.
    fn preempt_mode(self, qos: &'a NamedSettings) -> Option<&'a SlurmSetting> {
        let own = qos.settings.get("PreemptMode").filter(|mode| !mode.is("cluster"));
        own.or(self.conf.global.get("PreemptMode")).filter(|mode| mode.has("cancel requeue suspend"))
    }

    fn victims_of(self, qos: &'a NamedSettings) -> Vec<String> {
        let names = qos.settings.get("Preempt").into_iter().flat_map(SlurmSetting::items);
        let is_victim = |name: &&str| self.find(name).and_then(|victim| self.preempt_mode(victim)).is_some();
        let mut victims: Vec<String> = names.filter(is_victim).map(str::to_lowercase).collect();
        if victims.contains(&qos.name.value.to_lowercase()) {
            qos.settings
                .all("Preempt")
                .iter()
                .for_each(|list| list.lost("The jobs of one QOS do not preempt each other."));
            victims.retain(|name| !name.eq_ignore_ascii_case(&qos.name.value));
        }
        victims
    }

    fn add_preemption(self, qos: &'a NamedSettings, table: &mut TomlTable) {
        let global = &self.conf.global;
        if !global.mentions("PreemptType", "preempt/qos") {
            qos.settings.needless("Preempt PreemptMode");
            return;
        }
        global.get("PreemptType");
        table.list_if_any("preempts", &self.victims_of(qos));
        let name = qos.name.value.to_lowercase();
        let Some(mode) = self.preempt_mode(qos) else { return };
        if !self.all.iter().any(|other| self.victims_of(other).contains(&name)) {
            return;
        }
        mode.lose_items_except("requeue", "dc stops a preempted job and requeues it; see dc-preemption(7).");
        let grace_s = match qos.settings.get("GraceTime") {
            Some(time) if time.value.contains(':') => time.time_s(),
            Some(seconds) => seconds.number(),
            None => None,
        };
        let grace_s = grace_s.unwrap_or(0) + global.number("KillWait").unwrap_or(GRACE_S);
        table.time("preempt_grace", Some(grace_s.min(DAY_S)));
        table.time(
            "preempt_after",
            qos.settings.time_s("PreemptExemptTime").or(global.time_s("PreemptExemptTime")),
        );
    }

    pub fn tables(
        self,
        accounts: AccountTree<'_>,
        partitions: &[SlurmPartition<'_>],
        weights: &PriorityWeights,
    ) -> Vec<TomlTable> {
        let mut names: BTreeMap<String, Option<&SlurmSetting>> = BTreeMap::new();
        if !accounts.all.is_empty() {
            names.insert(PolicyRequest::DEFAULT_QOS.to_owned(), None);
        }
        names.extend(named_qos(accounts).into_iter().map(|(name, list)| (name, Some(list))));
        names.extend(self.all.iter().map(|qos| (qos.name.value.to_lowercase(), None)));
        for list in partitions.iter().flat_map(|partition| partition.settings.all("AllowQos DenyQos")) {
            if names.is_empty() && !list.is("ALL") {
                list.lost(
                    "There are no QOS, so the queue admits any name. Import with --accounts and --qos.",
                );
            }
        }
        let mut tables = Vec::new();
        for (name, named_by) in &names {
            let mut table = TomlTable::named("[[qos]]", name);
            let admitting = partitions.iter().filter(|partition| partition_admits(partition, name));
            let queues: Vec<_> = admitting.map(SlurmPartition::name).collect();
            if queues.len() < partitions.len() {
                table.list("queues", Some(queues));
            }
            if let Some(qos) = self.find(name) {
                table.count("priority", weights.of_qos(&qos.settings));
                self.add_preemption(qos, &mut table);
                self.add_limits(&qos.settings, &mut table);
            }
            if let Some(list) = named_by {
                list.to_do("The dump has no limits and priorities of QOS. Import with --qos.");
            }
            // The default QOS needs no table unless it has rules, or another preempts it.
            let is_victim = || self.all.iter().any(|other| other.settings.mentions("Preempt", name));
            if name != PolicyRequest::DEFAULT_QOS || !table.has_only_a_name() || is_victim() {
                tables.push(table);
            }
        }
        tables
    }
}
