//! The scheduling policy tables that dc-queues(7) describes. Times are in ms. `None` stands for a key's keyword, such
//! as "all".

mod accounts;
pub(crate) mod keys;
pub(crate) mod kinds;
mod limits;
mod site;
mod switches;

pub use kinds::{WeeklyHours, format_memory_rule, group_name};
pub use site::{LicenseSettings, Recurrence, ReservationSettings};
pub use switches::SwitchSettings;

use crate::choices::AllocationUnit;
use crate::kinds::ValueKind;
use crate::reader::{ConfigReader, ConfigSection};
use crate::{AnyConfigKey, ConfigKey, EffectiveSetting};
use accounts::DefinedNames;
use dc_model::cluster::definitions::{
    ACCOUNTS_MAX, Definitions, QOS_MAX, QosChoice, USERS_MAX, UserDefinition,
};
use dc_model::cluster::limits::LIMITED_GPU_TYPES_MAX;
use dc_model::cluster::{ChargeWeights, LimitResource, LimitScope, Limits, MemoryRequest, PolicyRequest};
use jiff::civil::DateTime;
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;

/// Limit on the number of queues in dc.toml; the same limit applies to reservations and maintenance windows.
const QUEUES_MAX: usize = 100;
const LICENSES_MAX: usize = 1000;

#[derive(Clone, PartialEq, Debug)]
pub struct PolicySettings {
    pub priority: PrioritySettings,
    /// A limit that is "auto" is missing here.
    pub limits: Limits,
    pub connections_per_user: Option<u64>,
    pub queues: Vec<QueueSettings>,
    pub definitions: Definitions,
    pub licenses: Vec<LicenseSettings>,
    /// Parents come before their children.
    pub switches: Vec<SwitchSettings>,
    pub reservations: Vec<ReservationSettings>,
    pub maintenance: Vec<MaintenanceSettings>,
    /// The effective settings of each repeated table of dc.toml, such as `[[queues]]`.
    pub(crate) tables: RepeatedTables,
}

type RepeatedTables = Vec<(&'static str, Vec<EffectiveSetting>)>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PrioritySettings {
    pub age: u64,
    pub size: u64,
    pub fair_share: u64,
    pub gpu_cores: u64,
    pub age_max: u64,
    pub half_life: u64,
    pub overdue: u64,
    pub reservations: u64,
    pub switch_wait_max: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueueSettings {
    pub name: String,
    /// A valid host list.
    pub nodes: Option<String>,
    pub users: Option<Vec<String>>,
    pub accounts: Option<Vec<String>>,
    pub hours: Option<Vec<WeeklyHours>>,
    pub state: dc_model::cluster::control::QueueState,
    pub tier: u64,
    pub priority: u64,
    pub time_default: Option<u64>,
    pub memory_default: Option<MemoryRequest>,
    pub memory_per_gpu: Option<u64>,
    pub memory_max: Option<MemoryRequest>,
    pub cores_per_gpu: Option<u64>,
    pub cores_per_node: Option<u64>,
    pub cores_kept_per_gpu: Option<u64>,
    pub allocates_whole_nodes: bool,
    pub nodes_max: Option<u64>,
    pub charge_weights: ChargeWeights,
    /// Names of other queues; none of them leads back to this one.
    pub preempts: Vec<String>,
    pub preempt_grace: u64,
    pub preempt_after: Option<u64>,
    pub preempt_signal: bool,
    /// The QOS whose limits hold for the queue's jobs too.
    pub qos: Option<String>,
    pub limits: Limits,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MaintenanceSettings {
    pub name: String,
    pub nodes: Option<String>,
    pub from: DateTime,
    pub until: DateTime,
    pub notice: u64,
    pub users: Option<Vec<String>>,
}

impl PolicySettings {
    pub(crate) fn read(reader: &mut ConfigReader<'_>) -> Self {
        let mut section = reader.section("priority");
        let priority = PrioritySettings {
            age: section.value(&keys::PRIORITY_AGE),
            size: section.value(&keys::PRIORITY_SIZE),
            fair_share: section.value(&keys::PRIORITY_FAIR_SHARE),
            gpu_cores: section.value(&keys::PRIORITY_GPU_CORES),
            age_max: section.value(&keys::PRIORITY_AGE_MAX),
            half_life: section.value(&keys::PRIORITY_HALF_LIFE),
            overdue: section.value(&keys::PRIORITY_OVERDUE),
            reservations: section.value(&keys::PRIORITY_RESERVATIONS),
            switch_wait_max: section.value(&keys::PRIORITY_SWITCH_WAIT_MAX),
        };
        section.finish();
        let mut section = reader.section("limits");
        let limits = read_site_limits(&mut section);
        let connections_per_user = section.value(&keys::LIMIT_CONNECTIONS);
        section.finish();

        let mut lists = TableLists { reader, tables: Vec::new(), offsets: BTreeMap::new() };
        let mut above = BTreeSet::new();
        let accounts = lists.read(&keys::ACCOUNT_NAME, ACCOUNTS_MAX, |section, name, _| {
            let account = accounts::read_account_table(section, name, &above);
            above.insert(account.name.clone());
            account
        });
        let account_names = DefinedNames::new("account", above.iter());
        let users = lists.read_users(&account_names);
        let queues = lists.read(&keys::QUEUE_NAME, QUEUES_MAX, |section, name, _| {
            read_queue_table(section, name, &account_names)
        });
        let qos = lists.read(&keys::QOS_NAME, QOS_MAX, |section, name, _| {
            accounts::read_qos_table(section, name, &account_names, &queues)
        });
        let licenses = lists.read(&keys::LICENSE_NAME, LICENSES_MAX, |section, name, _| {
            site::read_license_table(section, name)
        });
        let switches = switches::read_switch_tables(&mut lists);
        let reservations = lists.read(&keys::RESERVATION_NAME, QUEUES_MAX, |section, name, before| {
            site::read_reservation_table(section, name, &account_names, before)
        });
        let maintenance = lists.read(&keys::MAINTENANCE_NAME, QUEUES_MAX, |section, name, _| {
            read_maintenance_table(section, name)
        });
        let policy = Self {
            priority,
            limits,
            connections_per_user,
            queues,
            definitions: Definitions { accounts, users, qos },
            licenses,
            switches,
            reservations,
            maintenance,
            tables: std::mem::take(&mut lists.tables),
        };
        policy.check_preemption(&mut lists);
        policy.check_qos_names(&mut lists);
        if policy.limited_gpu_types().len() > LIMITED_GPU_TYPES_MAX {
            lists
                .reader
                .add_problem(0, format!("the limits name more than {LIMITED_GPU_TYPES_MAX} types of GPUs"));
        }
        policy
    }

    fn check_preemption(&self, lists: &mut TableLists<'_, '_>) {
        let of_queues = self.queues.iter().map(|queue| (&*queue.name, &*queue.preempts)).collect();
        for (at, queue) in self.queues.iter().enumerate() {
            let is_higher =
                |other: &&QueueSettings| other.tier > queue.tier && queue.preempts.contains(&other.name);
            if let Some(why) = preemption_problem("queue", &queue.name, &of_queues) {
                lists.add_problem("queues", at, "preempts", &why.to_string());
            } else if let Some(higher) = self.queues.iter().find(is_higher) {
                lists.add_problem("queues", at, "preempts", &format!("{} has a higher tier", higher.name));
            }
        }
        let of_qos = self.definitions.qos.iter().map(|qos| (&*qos.name, &*qos.preempts)).collect();
        for (at, qos) in self.definitions.qos.iter().enumerate() {
            if let Some(why) = preemption_problem("QOS", &qos.name, &of_qos) {
                lists.add_problem("qos", at, "preempts", &why.to_string());
            }
        }
    }

    fn check_qos_names(&self, lists: &mut TableLists<'_, '_>) {
        let Definitions { accounts, users, qos } = &self.definitions;
        let known = DefinedNames::new("QOS", qos.iter().map(|qos| &qos.name));
        let problem_of = |choice: &QosChoice| {
            let named = choice.allowed.iter().flatten().chain(&choice.default);
            known.problem(named.filter(|name| *name != PolicyRequest::DEFAULT_QOS))
        };
        for (at, account) in accounts.iter().enumerate() {
            if let Some(why) = problem_of(&account.qos) {
                lists.add_problem("accounts", at, "qos", &why);
            }
        }
        for (at, user) in users.iter().enumerate() {
            if let Some(why) = problem_of(&user.qos) {
                lists.add_problem("users", at, "qos", &why);
            }
        }
        for (at, queue) in self.queues.iter().enumerate() {
            if let Some(why) = known.problem(&queue.qos) {
                lists.add_problem("queues", at, "qos", &why);
            }
        }
    }

    /// Frees the texts that only [`crate::SiteConfig::to_toml`] needs. They are most of a large policy's memory.
    pub fn forget_effective_settings(&mut self) {
        self.tables = Vec::new();
    }

    /// The types of GPUs that any limit names.
    #[must_use]
    pub fn limited_gpu_types(&self) -> BTreeSet<&str> {
        let mut all = vec![&self.limits];
        all.extend(self.queues.iter().map(|queue| &queue.limits));
        all.extend(self.definitions.accounts.iter().map(|account| &account.limits));
        all.extend(self.definitions.users.iter().map(|user| &user.limits));
        all.extend(self.definitions.qos.iter().map(|qos| &qos.limits));
        all.into_iter().flat_map(Limits::gpu_types).collect()
    }

    /// The items of all lists of users: names, numbers, and groups as `@NAME`.
    pub fn listed_users(&self) -> impl Iterator<Item = &String> {
        let mut lists = Vec::new();
        lists.extend(self.queues.iter().flat_map(|queue| &queue.users));
        lists.extend(self.definitions.accounts.iter().flat_map(|account| &account.users));
        lists.extend(self.definitions.accounts.iter().map(|account| &account.default_for));
        lists.extend(self.definitions.qos.iter().flat_map(|qos| &qos.users));
        lists.extend(self.reservations.iter().flat_map(|reservation| &reservation.users));
        lists.extend(self.maintenance.iter().flat_map(|maintenance| &maintenance.users));
        lists.into_iter().flatten().chain(self.definitions.users.iter().map(|user| &user.name))
    }

    /// The Unix groups that any list of users names.
    #[must_use]
    pub fn group_names(&self) -> BTreeSet<String> {
        self.listed_users().filter_map(|item| group_name(item)).map(str::to_owned).collect()
    }

    /// The names of the repeated tables of dc.toml, such as `queues`, whose content differs in `new`.
    pub fn changed_tables(&self, new: &Self) -> impl Iterator<Item = String> {
        let tables = [
            ("queues", self.queues == new.queues),
            ("accounts", self.definitions.accounts == new.definitions.accounts),
            ("users", self.definitions.users == new.definitions.users),
            ("qos", self.definitions.qos == new.definitions.qos),
            ("licenses", self.licenses == new.licenses),
            ("switches", self.switches == new.switches),
            ("reservations", self.reservations == new.reservations),
            ("maintenance", self.maintenance == new.maintenance),
        ];
        tables.into_iter().filter(|(_, is_same)| !is_same).map(|(table, _)| table.to_owned())
    }
}

/// Reads the lists of tables in dc.toml, such as `[[queues]]`.
struct TableLists<'r, 'a> {
    reader: &'r mut ConfigReader<'a>,
    tables: RepeatedTables,
    /// The byte offsets of the tables that were read, by the name of their list.
    offsets: BTreeMap<&'static str, Vec<usize>>,
}

impl TableLists<'_, '_> {
    /// Reads all tables of one list. `read` gets a table, its name, and the tables before it.
    fn read<T, K: ValueKind<Value = String> + Sync>(
        &mut self,
        key: &'static ConfigKey<K>,
        max: usize,
        mut read: impl FnMut(&mut ConfigSection<'_, '_>, String, &[T]) -> T,
    ) -> Vec<T> {
        let mut names = BTreeSet::new();
        self.read_each(key.table, max, |section, before| {
            let name = read_required(section, key);
            if !name.is_empty() && !names.insert(name.clone()) {
                section.add_problem(
                    section.last_offset(),
                    format!("{}.name: {name} is defined twice", key.table),
                );
            }
            read(section, name, before)
        })
    }

    /// Reads `[[users]]`, in which a name may appear once for each account.
    fn read_users(&mut self, accounts: &DefinedNames) -> Vec<UserDefinition> {
        let mut known = BTreeSet::new();
        self.read_each(keys::USER_NAME.table, USERS_MAX, |section, _| {
            let name = read_required(section, &keys::USER_NAME);
            let user = accounts::read_user_table(section, name, accounts);
            if !known.insert((user.name.clone(), user.account.clone())) {
                let message = format!("users.name: {} is defined twice with the same account", user.name);
                section.add_problem(section.offset(), message);
            }
            user
        })
    }

    fn read_each<T>(
        &mut self,
        list: &'static str,
        max: usize,
        mut read: impl FnMut(&mut ConfigSection<'_, '_>, &[T]) -> T,
    ) -> Vec<T> {
        let mut all = Vec::new();
        for (at, table) in self.reader.take_table_list(list) {
            if all.len() == max {
                self.reader.add_problem(at, format!("there are more than {max} tables [[{list}]]"));
                break;
            }
            let first = self.reader.entries.len();
            let mut section = self.reader.list_section(list, at, table);
            all.push(read(&mut section, &all));
            section.finish();
            self.tables.push((list, self.reader.entries.split_off(first)));
            self.offsets.entry(list).or_default().push(at);
        }
        all
    }

    /// Records a problem with a key of the table that has this index in its list.
    fn add_problem(&mut self, list: &str, index: usize, key: &str, why: &str) {
        self.reader.add_problem(self.offsets[list][index], format!("{list}.{key}: {why}"));
    }
}

fn read_site_limits(section: &mut ConfigSection<'_, '_>) -> Limits {
    let short_forms = [
        (&keys::LIMIT_JOBS, LimitScope::User, LimitResource::Jobs),
        (&keys::LIMIT_SUBTASKS, LimitScope::User, LimitResource::Subtasks),
        (&keys::LIMIT_CORES, LimitScope::User, LimitResource::Cores),
        (&keys::LIMIT_GPUS, LimitScope::User, LimitResource::Gpus),
    ];
    let lists = [&keys::LIMIT_PER_JOB, &keys::LIMIT_PER_USER, &keys::LIMIT_PER_ACCOUNT, &keys::LIMIT_TOTAL];
    let mut limits = limits::read_limits(section, &lists, &short_forms, None);
    limits.set(LimitScope::User, LimitResource::Bytes, section.value(&keys::LIMIT_BYTES));
    limits
}

fn read_required<K: ValueKind>(section: &mut ConfigSection<'_, '_>, key: &'static ConfigKey<K>) -> K::Value
where
    ConfigKey<K>: AnyConfigKey,
{
    if !section.has_key(key) {
        section.add_problem(section.offset(), format!("[[{}]] needs the key `{}`", key.table, key.name));
    }
    section.value(key)
}

fn read_queue_limits(section: &mut ConfigSection<'_, '_>) -> Limits {
    use LimitResource::{Cores, Gpus, Jobs, Running};
    let time_max_ms = section.value(&keys::QUEUE_TIME_MAX);
    let short_forms = [
        (&keys::QUEUE_JOBS_PER_USER, LimitScope::User, Jobs),
        (&keys::QUEUE_RUNNING_PER_USER, LimitScope::User, Running),
        (&keys::QUEUE_CORES_PER_USER, LimitScope::User, Cores),
        (&keys::QUEUE_GPUS_PER_USER, LimitScope::User, Gpus),
        (&keys::QUEUE_JOBS_PER_ACCOUNT, LimitScope::Account, Jobs),
        (&keys::QUEUE_CORES_PER_ACCOUNT, LimitScope::Account, Cores),
        (&keys::QUEUE_GPUS_PER_ACCOUNT, LimitScope::Account, Gpus),
    ];
    let lists = [&keys::QUEUE_PER_JOB, &keys::QUEUE_PER_USER, &keys::QUEUE_PER_ACCOUNT, &keys::QUEUE_TOTAL];
    limits::read_limits(section, &lists, &short_forms, time_max_ms)
}

fn read_queue_table(
    section: &mut ConfigSection<'_, '_>,
    name: String,
    known: &DefinedNames,
) -> QueueSettings {
    let accounts = known.read_list(section, &keys::QUEUE_ACCOUNTS);
    let hours = section.value(&keys::QUEUE_HOURS);
    if hours.as_ref().is_some_and(Vec::is_empty) {
        section.add_problem(
            section.last_offset(),
            "queues.hours: with an empty list no job would ever start".to_owned(),
        );
    }
    let limits = read_queue_limits(section);
    let time_max = limits.time_max_ms();
    let time_default = section.value(&keys::QUEUE_TIME_DEFAULT);
    if time_max.is_some() && time_default > time_max {
        section.add_problem(section.last_offset(), "queues.time_default is longer than time_max".to_owned());
    }
    let (memory_max, memory_default) =
        (section.value(&keys::QUEUE_MEMORY_MAX), section.value(&keys::QUEUE_MEMORY_DEFAULT));
    if let Some(
        (MemoryRequest::PerNode(default), MemoryRequest::PerNode(max))
        | (MemoryRequest::PerCpu(default), MemoryRequest::PerCpu(max))
        | (MemoryRequest::PerGpu(default), MemoryRequest::PerGpu(max)),
    ) = memory_default.zip(memory_max)
        && default > max
    {
        section
            .add_problem(section.last_offset(), "queues.memory_default is more than memory_max".to_owned());
    }
    QueueSettings {
        name,
        nodes: section.value(&keys::QUEUE_NODES),
        users: section.value(&keys::QUEUE_USERS),
        accounts,
        hours,
        state: section.value(&keys::QUEUE_STATE),
        priority: section.value(&keys::QUEUE_PRIORITY),
        tier: section.value(&keys::QUEUE_TIER),
        time_default,
        memory_default,
        memory_per_gpu: section.value(&keys::QUEUE_MEMORY_PER_GPU),
        cores_per_node: section.value(&keys::QUEUE_CORES_PER_NODE),
        cores_kept_per_gpu: section.value(&keys::QUEUE_CORES_KEPT_PER_GPU),
        memory_max,
        cores_per_gpu: section.value(&keys::QUEUE_CORES_PER_GPU),
        allocates_whole_nodes: section.value(&keys::QUEUE_ALLOCATE) == AllocationUnit::Nodes,
        nodes_max: section.value(&keys::QUEUE_NODES_MAX),
        charge_weights: ChargeWeights {
            per_core: section.value(&keys::QUEUE_CHARGE_PER_CORE),
            per_gib: section.value(&keys::QUEUE_CHARGE_PER_GIB),
            per_gpu: section.value(&keys::QUEUE_CHARGE_PER_GPU),
        },
        preempts: section.value(&keys::QUEUE_PREEMPTS),
        preempt_grace: section.value(&keys::QUEUE_PREEMPT_GRACE),
        preempt_after: section.value(&keys::QUEUE_PREEMPT_AFTER),
        preempt_signal: section.value(&keys::QUEUE_PREEMPT_SIGNAL),
        qos: section.value(&keys::QUEUE_QOS),
        limits,
    }
}

/// A fault in the victims of a queue or QOS. `noun` says which of the two it is.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum PreemptionProblem {
    #[error("no {noun} is called {name}")]
    UnknownVictim { noun: &'static str, name: String },
    #[error("{name} preempts itself, or a {noun} that can preempt it")]
    Circle { noun: &'static str, name: String },
}

/// Finds what is wrong with the victims of a queue or QOS. `victims` has those of each one. Two that preempt each
/// other, even indirectly, would stop each other's jobs forever.
#[must_use]
pub fn preemption_problem(
    noun: &'static str,
    name: &str,
    victims: &BTreeMap<&str, &[String]>,
) -> Option<PreemptionProblem> {
    let victims_of = |name: &str| victims.get(name).copied().unwrap_or_default();
    if let Some(unknown) = victims_of(name).iter().find(|victim| !victims.contains_key(victim.as_str())) {
        return Some(PreemptionProblem::UnknownVictim { noun, name: unknown.clone() });
    }
    let mut open: Vec<&String> = victims_of(name).iter().collect();
    let mut seen = BTreeSet::new();
    while let Some(victim) = open.pop() {
        if victim == name {
            return Some(PreemptionProblem::Circle { noun, name: name.to_owned() });
        }
        if seen.insert(victim) {
            open.extend(victims_of(victim));
        }
    }
    None
}

fn read_maintenance_table(section: &mut ConfigSection<'_, '_>, name: String) -> MaintenanceSettings {
    let (from, until) =
        (read_required(section, &keys::MAINTENANCE_FROM), read_required(section, &keys::MAINTENANCE_UNTIL));
    if until <= from && until != DateTime::ZERO {
        section.add_problem(section.last_offset(), "maintenance.until must be later than from".to_owned());
    }
    MaintenanceSettings {
        name,
        nodes: section.value(&keys::MAINTENANCE_NODES),
        from,
        until,
        notice: section.value(&keys::MAINTENANCE_NOTICE),
        users: section.value(&keys::MAINTENANCE_USERS),
    }
}
