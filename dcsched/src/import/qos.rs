//! Converts QOS into `[[qos]]`, and a partition's QOS into limits of its queue. In Slurm an association lists its QOS,
//! and in dc a QOS lists its users and accounts.

use super::accounts::{AccountTree, AccountingEnforcement};
use super::partitions::SlurmPartition;
use super::priority::PriorityWeights;
use super::setting::{NamedSettings, SettingList, SlurmSetting};
use super::toml_table::TomlTable;
use std::collections::BTreeSet;

const DEFAULT_QOS: &str = "normal";
// Each limit has one key in a dump, and another as a column.
pub const TIME_KEYS: &str = "MaxWall MaxWallDurationPerJob";
pub const USER_RUNS_KEYS: &str = "MaxJobsPU MaxJobsPerUser";
pub const USER_JOBS_KEYS: &str = "MaxSubmitPU MaxSubmitJobsPU MaxSubmitJobsPerUser";
const USER_TRES_KEYS: &str = "MaxTRESPU MaxTRESPerUser";

/// The QOS of one user in one account.
struct QosAccess<'a> {
    account: usize,
    user: &'a str,
    names: BTreeSet<String>,
}

/// A list with + and - changes the one that is inherited, and any other replaces it.
fn apply_qos_list(names: &mut BTreeSet<String>, list: &SlurmSetting) {
    if list.items().any(|it| !it.starts_with(['+', '-'])) {
        names.clear();
    }
    for item in list.items().map(str::to_lowercase) {
        match item.strip_prefix('-') {
            Some(name) => names.remove(name),
            None => names.insert(item.trim_start_matches('+').to_owned()),
        };
    }
}

fn read_access<'a>(accounts: AccountTree<'a>) -> Vec<QosAccess<'a>> {
    accounts.all.iter().for_each(|it| _ = it.settings.all("QOS DefaultQOS"));
    let read = |association: (usize, &'a NamedSettings)| {
        let lists: Vec<_> = accounts.inheritance(association).filter_map(|it| it.get("QOS")).collect();
        let mut names = BTreeSet::from([DEFAULT_QOS.to_owned()]);
        lists.into_iter().rev().for_each(|list| apply_qos_list(&mut names, list));
        let default = accounts.inheritance(association).find_map(|it| it.get("DefaultQOS"));
        let is_only_one = accounts.enforcement.qos && names.len() == 1;
        if let Some(default) = default.filter(|it| !it.is(DEFAULT_QOS) && !is_only_one) {
            default.lost(
                "A job without --qos gets normal if that admits it, and else the first QOS that does. Change the lists \
                 and the order of [[qos]], or set SBATCH_QOS in these users' profiles.",
            );
        }
        QosAccess { account: association.0, user: &association.1.name.value, names }
    };
    accounts.associations().map(read).collect()
}

/// Adds the lists of accounts and users that admit those with this QOS. Returns false if they admit others too.
fn add_access(name: &str, all: &[QosAccess<'_>], accounts: AccountTree<'_>, table: &mut TomlTable) -> bool {
    let (with, without): (Vec<_>, Vec<_>) = all.iter().partition(|it| it.names.contains(name));
    let users: BTreeSet<_> = with.iter().map(|it| it.user).collect();
    let listed: BTreeSet<_> = with.iter().map(|it| it.account).collect();
    let is_by_account = |it: &&QosAccess<'_>| accounts.is_covered(it.account, &listed);
    let is_by_user = |it: &&QosAccess<'_>| users.contains(it.user);
    let needs_users = without.iter().any(is_by_account);
    let needs_accounts = if needs_users { without.iter().any(is_by_user) } else { !without.is_empty() };
    if needs_users {
        table.list("users", Some(&users));
    }
    if needs_accounts {
        table.list("accounts", Some(accounts.names(&listed)));
    }
    !without.iter().any(|it| is_by_account(it) && is_by_user(it))
}

fn partition_admits(partition: &SlurmPartition<'_>, name: &str) -> bool {
    let is_denied = partition.settings.has("DenyQos", name);
    match partition.settings.get("AllowQos") {
        Some(allowed) if !allowed.is("ALL") => allowed.has(name),
        _ => !is_denied,
    }
}

#[derive(Clone, Copy)]
pub struct QosDefinitions<'a> {
    pub all: &'a [NamedSettings],
    pub enforcement: AccountingEnforcement,
    pub cpus_per_core: u64,
}

impl<'a> QosDefinitions<'a> {
    fn find(self, name: &str) -> Option<&'a NamedSettings> {
        self.all.iter().find(|it| it.name.value.eq_ignore_ascii_case(name))
    }

    pub fn of_partition(self, partition: &SettingList) -> Option<&'a SettingList> {
        let name = partition.get("QOS").filter(|it| !it.is("N/A"))?;
        let qos = self.find(&name.value);
        if qos.is_none() {
            name.lost("The limits of this QOS are unknown. Import with --qos.");
        }
        qos.map(|it| &it.settings)
    }

    pub fn time_max_s(self, qos: &SettingList) -> Option<u64> {
        self.enforcement.limit(qos, TIME_KEYS)?.time_s()
    }

    fn add_cores_and_gpus(
        self,
        qos: &SettingList,
        (keys, suffix): (&str, &str),
        cpus_per_core: u64,
        table: &mut TomlTable,
    ) {
        let [cores, gpus] = self.enforcement.cores_and_gpus(qos, keys, cpus_per_core);
        table.count(&format!("cores{suffix}"), cores);
        table.count(&format!("gpus{suffix}"), gpus);
    }

    pub fn add_queue_limits(self, qos: &SettingList, cpus_per_core: u64, table: &mut TomlTable) {
        table.count("jobs_per_user", self.enforcement.job_limit(qos, USER_JOBS_KEYS));
        table.count("running_per_user", self.enforcement.job_limit(qos, USER_RUNS_KEYS));
        self.add_cores_and_gpus(qos, (USER_TRES_KEYS, "_per_user"), cpus_per_core, table);
        let jobs = self.enforcement.job_limit(qos, "MaxSubmitPA MaxSubmitJobsPA MaxSubmitJobsPerAccount");
        table.count("jobs_per_account", jobs);
        self.add_cores_and_gpus(qos, ("MaxTRESPA MaxTRESPerAccount", "_per_account"), cpus_per_core, table);
        if let Some(limit) = self.enforcement.limit(qos, "GrpTRES") {
            limit.lost("A queue has no such limit, so it holds only for jobs that have this QOS themselves.");
        }
    }

    fn add_limits(self, qos: &SettingList, table: &mut TomlTable) {
        table.time("time_max", self.time_max_s(qos));
        table.count("jobs_per_user", self.enforcement.job_limit(qos, USER_JOBS_KEYS));
        table.count("running_per_user", self.enforcement.job_limit(qos, USER_RUNS_KEYS));
        self.add_cores_and_gpus(qos, (USER_TRES_KEYS, "_per_user"), self.cpus_per_core, table);
        self.add_cores_and_gpus(qos, ("GrpTRES", ""), self.cpus_per_core, table);
    }

    pub fn tables(
        self,
        accounts: AccountTree<'_>,
        partitions: &[SlurmPartition<'_>],
        weights: &PriorityWeights,
    ) -> Vec<TomlTable> {
        let access = read_access(accounts);
        let mut names: BTreeSet<_> = self.all.iter().map(|it| it.name.value.to_lowercase()).collect();
        names.extend(access.iter().flat_map(|it| it.names.iter().cloned()));
        let lists = accounts
            .all
            .iter()
            .flat_map(|it| [&it.settings].into_iter().chain(it.users.iter().map(|it| &it.settings)));
        let lists: Vec<_> = lists.filter_map(|it| it.get("QOS")).collect();
        let naming = |name: &str| {
            let words = format!("{name} +{name} -{name}");
            lists.iter().filter(move |it| it.has(&words))
        };
        for list in partitions.iter().flat_map(|it| it.settings.all("AllowQos DenyQos")) {
            if names.is_empty() && !list.is("ALL") {
                list.lost(
                    "There are no QOS, so the queue admits any name. Import with --accounts and --qos.",
                );
            }
        }
        let mut tables = Vec::new();
        for name in &names {
            let mut table = TomlTable::named("[[qos]]", name);
            if self.enforcement.qos && !add_access(name, &access, accounts, &mut table) {
                let why = format!(
                    "QOS {name} admits each of its users in each of its accounts, which is more than in Slurm."
                );
                naming(name).for_each(|it| it.lost(&why));
            }
            let queues: Vec<_> =
                partitions.iter().filter(|it| partition_admits(it, name)).map(SlurmPartition::name).collect();
            if queues.len() < partitions.len() {
                table.list("queues", Some(queues));
            }
            match self.find(name) {
                Some(qos) => {
                    table.count("priority", weights.of_qos(&qos.settings));
                    self.add_limits(&qos.settings, &mut table);
                }
                None => naming(name).take(1).for_each(|it| {
                    it.to_do("The dump has no limits and priorities of QOS. Import with --qos.")
                }),
            }
            tables.push(table);
        }
        // The default QOS needs no table unless it has rules.
        let is_plain_default =
            |(name, table): &(String, TomlTable)| name == DEFAULT_QOS && table.has_only_a_name();
        names.into_iter().zip(tables).filter(|it| !is_plain_default(it)).map(|it| it.1).collect()
    }
}
