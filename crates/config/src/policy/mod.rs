//! The scheduling policy tables that dc-queues(7) describes. Times are in ms. `None` stands for a key's keyword, such
//! as "all".

pub(crate) mod keys;
pub(crate) mod kinds;
mod site;
mod switches;

pub use kinds::{WeeklyHours, format_memory_rule, group_name};
pub use site::{LicenseSettings, QosSettings, ReservationSettings};
pub use switches::SwitchSettings;

use crate::choices::AllocationUnit;
use crate::kinds::{NameKind, ValueKind};
use crate::reader::{ConfigReader, ConfigSection};
use crate::{AnyConfigKey, ConfigKey, EffectiveSetting};
use dc_model::cluster::{BudgetPeriod, ChargeWeights, MemoryRequest};
use jiff::civil::DateTime;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// Limit on the number of queues in dc.toml; the same limit applies to QOS, reservations and maintenance windows.
const QUEUES_MAX: usize = 100;
const ACCOUNTS_MAX: usize = 5000;
const LICENSES_MAX: usize = 1000;

#[derive(Clone, PartialEq, Debug)]
pub struct PolicySettings {
    pub priority: PrioritySettings,
    pub limits: UserLimitSettings,
    pub queues: Vec<QueueSettings>,
    /// Parents come before their children.
    pub accounts: Vec<AccountSettings>,
    pub qos: Vec<QosSettings>,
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

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UserLimitSettings {
    pub jobs: Option<u64>,
    pub subtasks: Option<u64>,
    pub bytes: Option<u64>,
    pub cores: Option<u64>,
    pub gpus: Option<u64>,
    pub connections: Option<u64>,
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
    pub priority: u64,
    pub time_default: Option<u64>,
    pub time_max: Option<u64>,
    pub memory_default: Option<MemoryRequest>,
    pub memory_max: Option<MemoryRequest>,
    pub cores_per_gpu: Option<u64>,
    pub allocates_whole_nodes: bool,
    pub nodes_max: Option<u64>,
    pub charge_weights: ChargeWeights,
    /// Names of other queues; none of them leads back to this one.
    pub preempts: Vec<String>,
    pub preempt_grace: u64,
    pub preempt_after: Option<u64>,
    pub preempt_signal: bool,
    pub jobs_per_user: Option<u64>,
    pub running_per_user: Option<u64>,
    pub cores_per_user: Option<u64>,
    pub jobs_per_account: Option<u64>,
    pub cores_per_account: Option<u64>,
    pub gpus_per_user: Option<u64>,
    pub gpus_per_account: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AccountSettings {
    pub name: String,
    /// Index in [`PolicySettings::accounts`].
    pub parent: Option<usize>,
    pub users: Option<Vec<String>>,
    pub default_for: Vec<String>,
    pub shares: u64,
    pub budget: Option<u64>,
    pub gpu_budget: Option<u64>,
    pub budget_period: Option<BudgetPeriod>,
    pub jobs: Option<u64>,
    pub cores: Option<u64>,
    pub gpus: Option<u64>,
    pub time_max: Option<u64>,
    pub jobs_per_user: Option<u64>,
    pub running_per_user: Option<u64>,
    pub cores_per_user: Option<u64>,
    pub gpus_per_user: Option<u64>,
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
        let limits = UserLimitSettings {
            jobs: section.value(&keys::LIMIT_JOBS),
            subtasks: section.value(&keys::LIMIT_SUBTASKS),
            bytes: section.value(&keys::LIMIT_BYTES),
            cores: section.value(&keys::LIMIT_CORES),
            gpus: section.value(&keys::LIMIT_GPUS),
            connections: section.value(&keys::LIMIT_CONNECTIONS),
        };
        section.finish();
        let mut tables = Vec::new();
        let accounts = read_repeated_tables(
            reader,
            &mut tables,
            (&keys::ACCOUNT_NAME, ACCOUNTS_MAX),
            read_account_table,
        );
        let offsets = RefCell::new(Vec::new());
        let queues =
            read_repeated_tables(reader, &mut tables, (&keys::QUEUE_NAME, QUEUES_MAX), |it, name, _| {
                offsets.borrow_mut().push(it.offset());
                read_queue_table(it, name, &accounts)
            });
        let qos = read_repeated_tables(reader, &mut tables, (&keys::QOS_NAME, QUEUES_MAX), |it, name, _| {
            site::read_qos_table(it, name, &accounts, &queues)
        });
        let licenses =
            read_repeated_tables(reader, &mut tables, (&keys::LICENSE_NAME, LICENSES_MAX), |it, name, _| {
                site::read_license_table(it, name)
            });
        let switches = switches::read_switch_tables(reader, &mut tables);
        let reservations = read_repeated_tables(
            reader,
            &mut tables,
            (&keys::RESERVATION_NAME, QUEUES_MAX),
            |it, name, before| site::read_reservation_table(it, name, &accounts, before),
        );
        for (queue, at) in queues.iter().zip(offsets.into_inner()) {
            check_preemption_cycles(queue, &queues).unwrap_or_else(|why| reader.add_problem(at, why));
        }
        let maintenance = read_repeated_tables(
            reader,
            &mut tables,
            (&keys::MAINTENANCE_NAME, QUEUES_MAX),
            |it, name, _| read_maintenance_table(it, name),
        );
        Self {
            priority,
            limits,
            queues,
            accounts,
            qos,
            licenses,
            switches,
            reservations,
            maintenance,
            tables,
        }
    }

    /// The Unix groups that any list of users names.
    #[must_use]
    pub fn group_names(&self) -> BTreeSet<String> {
        let lists = (self.queues.iter().map(|it| &it.users))
            .chain(self.accounts.iter().map(|it| &it.users))
            .chain(self.qos.iter().map(|it| &it.users))
            .chain(self.reservations.iter().map(|it| &it.users))
            .chain(self.maintenance.iter().map(|it| &it.users));
        let items = lists.flatten().chain(self.accounts.iter().map(|it| &it.default_for)).flatten();
        items.filter_map(|item| group_name(item)).map(str::to_owned).collect()
    }

    /// The names of the repeated tables of dc.toml, such as `queues`, whose content differs in `new`.
    pub fn changed_tables(&self, new: &Self) -> impl Iterator<Item = String> {
        let tables = [
            ("queues", self.queues == new.queues),
            ("accounts", self.accounts == new.accounts),
            ("qos", self.qos == new.qos),
            ("licenses", self.licenses == new.licenses),
            ("switches", self.switches == new.switches),
            ("reservations", self.reservations == new.reservations),
            ("maintenance", self.maintenance == new.maintenance),
        ];
        tables.into_iter().filter(|(_, is_same)| !is_same).map(|(table, _)| table.to_owned())
    }
}

/// Reads all tables of one list in dc.toml, such as `[[queues]]`. `read` gets a table, its name, and the tables before
/// it.
fn read_repeated_tables<T, K: ValueKind<Value = String> + Sync>(
    reader: &mut ConfigReader<'_>,
    tables: &mut RepeatedTables,
    (key, max): (&'static ConfigKey<K>, usize),
    read: impl Fn(&mut ConfigSection<'_, '_>, String, &[T]) -> T,
) -> Vec<T> {
    let (mut all, mut names) = (Vec::new(), BTreeSet::new());
    for (at, table) in reader.take_table_list(key.table) {
        if all.len() == max {
            reader.add_problem(at, format!("there are more than {max} tables [[{}]]", key.table));
            break;
        }
        let first = reader.entries.len();
        let mut section = reader.list_section(key.table, at, table);
        let name = read_required(&mut section, key);
        if !name.is_empty() && !names.insert(name.clone()) {
            section
                .add_problem(section.last_offset(), format!("{}.name: {name} is defined twice", key.table));
        }
        all.push(read(&mut section, name, &all));
        section.finish();
        tables.push((key.table, reader.entries.split_off(first)));
    }
    all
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

fn read_known_accounts(
    section: &mut ConfigSection<'_, '_>,
    key: &'static ConfigKey<kinds::KeywordOrKind<kinds::ListKind<NameKind>>>,
    known: &[AccountSettings],
) -> Option<Vec<String>> {
    let accounts = section.value(key);
    if let Some(unknown) = accounts.iter().flatten().find(|name| known.iter().all(|it| it.name != **name)) {
        section.add_problem(
            section.last_offset(),
            format!("{}.accounts: no account is called {unknown}", key.table),
        );
    }
    accounts
}

fn read_account_table(
    section: &mut ConfigSection<'_, '_>,
    name: String,
    before: &[AccountSettings],
) -> AccountSettings {
    let named = section.value(&keys::ACCOUNT_PARENT);
    let parent = named.as_ref().and_then(|named| before.iter().position(|account| account.name == *named));
    if let (Some(named), None) = (named, parent) {
        section.add_problem(
            section.last_offset(),
            format!("accounts.parent: no account above this one is called {named}"),
        );
    }
    AccountSettings {
        name,
        parent,
        users: section.value(&keys::ACCOUNT_USERS),
        default_for: section.value(&keys::ACCOUNT_DEFAULT_FOR),
        shares: section.value(&keys::ACCOUNT_SHARES),
        budget: section.value(&keys::ACCOUNT_BUDGET),
        gpu_budget: section.value(&keys::ACCOUNT_GPU_BUDGET),
        budget_period: section.value(&keys::ACCOUNT_BUDGET_PERIOD),
        jobs: section.value(&keys::ACCOUNT_JOBS),
        cores: section.value(&keys::ACCOUNT_CORES),
        gpus: section.value(&keys::ACCOUNT_GPUS),
        time_max: section.value(&keys::ACCOUNT_TIME_MAX),
        jobs_per_user: section.value(&keys::ACCOUNT_JOBS_PER_USER),
        running_per_user: section.value(&keys::ACCOUNT_RUNNING_PER_USER),
        cores_per_user: section.value(&keys::ACCOUNT_CORES_PER_USER),
        gpus_per_user: section.value(&keys::ACCOUNT_GPUS_PER_USER),
    }
}

fn read_queue_table(
    section: &mut ConfigSection<'_, '_>,
    name: String,
    known: &[AccountSettings],
) -> QueueSettings {
    let accounts = read_known_accounts(section, &keys::QUEUE_ACCOUNTS, known);
    let hours = section.value(&keys::QUEUE_HOURS);
    if hours.as_ref().is_some_and(Vec::is_empty) {
        section.add_problem(
            section.last_offset(),
            "queues.hours: with an empty list no job would ever start".to_owned(),
        );
    }
    let (time_max, time_default) =
        (section.value(&keys::QUEUE_TIME_MAX), section.value(&keys::QUEUE_TIME_DEFAULT));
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
        time_default,
        time_max,
        memory_default,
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
        jobs_per_user: section.value(&keys::QUEUE_JOBS_PER_USER),
        running_per_user: section.value(&keys::QUEUE_RUNNING_PER_USER),
        cores_per_user: section.value(&keys::QUEUE_CORES_PER_USER),
        jobs_per_account: section.value(&keys::QUEUE_JOBS_PER_ACCOUNT),
        cores_per_account: section.value(&keys::QUEUE_CORES_PER_ACCOUNT),
        gpus_per_user: section.value(&keys::QUEUE_GPUS_PER_USER),
        gpus_per_account: section.value(&keys::QUEUE_GPUS_PER_ACCOUNT),
    }
}

/// Rejects preemption cycles: queues that preempt each other, even indirectly, would stop each other's jobs forever.
fn check_preemption_cycles(queue: &QueueSettings, all: &[QueueSettings]) -> Result<(), String> {
    let named = |name: &String| all.iter().find(|it| it.name == *name);
    if let Some(unknown) = queue.preempts.iter().find(|name| named(name).is_none()) {
        return Err(format!("queues.preempts: no queue is called {unknown}"));
    }
    let (mut open, mut seen): (Vec<_>, _) = (queue.preempts.iter().collect(), BTreeSet::new());
    while let Some(name) = open.pop() {
        if seen.insert(name) {
            open.extend(named(name).into_iter().flat_map(|it| &it.preempts));
        }
    }
    match seen.contains(&queue.name) {
        true => {
            Err(format!("queues.preempts: {} preempts itself, or a queue that can preempt it", queue.name))
        }
        false => Ok(()),
    }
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
