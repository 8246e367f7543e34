//! Converts the associations of a dump into `[[accounts]]`.

use super::qos;
use super::sacctmgr::{AccountingDump, ROOT_ACCOUNT, SlurmAccount};
use super::setting::{NamedSettings, SettingList, SlurmSetting, is_among, parse_count};
use super::slurm_conf::SlurmConf;
use super::toml_table::TomlTable;
use std::collections::{BTreeMap, BTreeSet};

const ROOT_USER: &str = "root";
/// `Fairshare=parent`, as a dump has it too.
const SHARES_OF_PARENT: &str = "parent 2147483647";

/// What AccountingStorageEnforce makes Slurm enforce. What it does not enforce is not imported.
#[derive(Clone, Copy, Debug)]
pub struct AccountingEnforcement {
    associations: bool,
    pub limits: bool,
    pub qos: bool,
}

impl AccountingEnforcement {
    pub fn new(conf: &SlurmConf<'_>, dump: &AccountingDump) -> Self {
        let enforce = conf.global_or("AccountingStorageEnforce", "none");
        let has = |words| enforce.has(words) || enforce.has("all");
        let limits = has("limits limit safe 2");
        let qos = has("qos");
        let associations = limits || qos || has("associations wckeys 1");
        if has("safe") {
            enforce.lost("safe: dc starts jobs as long as any of a budget is left, and lets them finish.");
        }
        if has("wckeys") {
            enforce.lost("wckeys: dc does not check them.");
        }
        if dump.accounts.is_empty()
            && (associations || conf.global.mentions("AccountingStorageType", "accounting_storage/slurmdbd"))
        {
            conf.global_or("AccountingStorageType", "accounting_storage/none").to_do(
                "Accounts and QOS are in slurmdbd. Without them all users may submit, under any name of an account. \
                 Import again with --accounts and --qos; see dc-migrate(7).",
            );
        }
        let users = dump.accounts.iter().flat_map(|it| &it.users).chain(&dump.qos).map(|it| &it.settings);
        let all = dump.accounts.iter().map(|it| &it.settings).chain(users).flat_map(|it| &it.0);
        let is_limit = |key: &str| ["grp", "max", "min"].iter().any(|it| key.to_lowercase().starts_with(it));
        all.filter(|it| !limits && is_limit(&it.key)).for_each(|it| it.needless());
        Self { associations, limits, qos }
    }

    /// A limit's setting, if Slurm enforces it.
    pub fn limit<'a>(self, settings: &'a SettingList, keys: &str) -> Option<&'a SlurmSetting> {
        settings.get(keys).filter(|_| self.limits)
    }

    /// A limit on jobs. dc takes none of 0.
    pub fn job_limit(self, settings: &SettingList, keys: &str) -> Option<u64> {
        let limit = self.limit(settings, keys)?;
        let count = limit.number()?;
        if count == 0 {
            limit.lost("The least limit is 1. To keep users out, remove them from users.");
        }
        Some(count.max(1))
    }

    /// The cores and GPUs of a limit such as `cpu=64,gres/gpu=2`.
    pub fn cores_and_gpus(self, settings: &SettingList, keys: &str, cpus_per_core: u64) -> [Option<u64>; 2] {
        let Some(limit) = self.limit(settings, keys) else { return [None; 2] };
        let [cpus, gpus] = read_tres(limit, ["cpu", "gres/gpu"]);
        if cpus == Some(0) {
            limit.lost("The least limit is 1. To keep users out, remove them from users.");
        }
        [cpus.map(|it| (it / cpus_per_core).max(1)), gpus]
    }
}

/// The counts of some resources in a list such as `cpu=64,mem=1T`. The others are remarked on.
fn read_tres<const N: usize>(setting: &SlurmSetting, names: [&str; N]) -> [Option<u64>; N] {
    let mut counts = [None; N];
    for item in setting.items() {
        let (name, count) = item.split_once('=').unwrap_or((item, ""));
        match (names.iter().position(|it| is_among(name, it)), parse_count(count)) {
            _ if count == "-1" => {}
            (Some(at), Some(count)) => counts[at] = Some(count),
            (None, _) if !count.is_empty() => {
                setting.lost(&format!("{name}: dc limits only cores, and GPUs of all types together."));
            }
            _ => setting.invalid("wanted counts such as cpu=64,gres/gpu=2"),
        }
    }
    counts
}

#[derive(Clone, Copy)]
pub struct AccountTree<'a> {
    /// The root comes first. In dc.toml it is no parent, but an account beside its children.
    pub all: &'a [SlurmAccount],
    pub qos: &'a [NamedSettings],
    pub enforcement: AccountingEnforcement,
    pub cpus_per_core: u64,
}

impl<'a> AccountTree<'a> {
    /// Each user in each account, with the account's index. root is left out, since dc runs no jobs as root.
    pub fn associations(self) -> impl Iterator<Item = (usize, &'a NamedSettings)> {
        let all = self
            .all
            .iter()
            .enumerate()
            .flat_map(|(at, account)| account.users.iter().map(move |user| (at, user)));
        all.filter(|(_, user)| user.name.value != ROOT_USER)
    }

    /// An account and its ancestors, the root last.
    fn ancestry(self, account: usize) -> impl Iterator<Item = usize> {
        std::iter::successors(Some(account), move |at| self.all[*at].parent)
    }

    /// The settings of a user, and then those of the accounts above, from which Slurm inherits.
    pub fn inheritance(
        self,
        (account, user): (usize, &'a NamedSettings),
    ) -> impl Iterator<Item = &'a SettingList> {
        [&user.settings].into_iter().chain(self.ancestry(account).map(move |at| &self.all[at].settings))
    }

    /// Whether a list of accounts in dc.toml admits an account.
    pub fn is_covered(self, account: usize, list: &BTreeSet<usize>) -> bool {
        self.ancestry(account).any(|at| list.contains(&at) && (at > 0 || account == 0))
    }

    fn has_root_table(self) -> bool {
        self.all.len() > 1 && !self.enforcement.associations || self.associations().any(|it| it.0 == 0)
    }

    /// The names for a list of accounts in dc.toml, without those that their ancestors cover.
    pub fn names(self, list: &BTreeSet<usize>) -> Vec<&'a str> {
        let is_needed = |at: &&usize| match self.all[**at].parent {
            Some(parent) => parent == 0 || !self.is_covered(parent, list),
            None => self.has_root_table(),
        };
        list.iter().filter(is_needed).map(|at| &*self.all[*at].name).collect()
    }

    /// The accounts that a partition admits; `None` for all.
    pub fn admitted_by(self, partition: &SettingList) -> Option<Vec<&'a str>> {
        let allowed = partition.get("AllowAccounts").filter(|it| !it.is("ALL"));
        let denied = partition.get("DenyAccounts");
        let setting = allowed.or(denied)?;
        if self.all.len() < 2 {
            setting.lost(
                "There are no accounts, so the queue admits all. Import with --accounts, or set its users.",
            );
            return None;
        }
        let named: BTreeSet<_> = (0..self.all.len()).filter(|at| setting.has(&self.all[*at].name)).collect();
        if allowed.is_some() {
            return Some(self.names(&named));
        }
        // A listed account admits its descendants, so those above a denied one cannot be listed.
        let above: BTreeSet<_> =
            named.iter().flat_map(|at| self.ancestry(*at).skip(1)).filter(|at| *at > 0).collect();
        if above.iter().any(|at| !self.all[*at].users.is_empty() && !self.is_covered(*at, &named)) {
            setting.lost("The queue does not admit the parents of these accounts either. Move their users.");
        }
        Some(self.names(
            &(0..self.all.len()).filter(|at| !self.is_covered(*at, &named) && !above.contains(at)).collect(),
        ))
    }

    /// The settings that have an account's limit for each user: those of its users if all have the same one, and else the
    /// nearest of the account and its ancestors, if the limit is of the kind that users inherit.
    fn settings_with_user_limit(
        self,
        account: usize,
        keys: &str,
        is_inherited: bool,
    ) -> Option<&'a SettingList> {
        let users = self.all[account].users.iter().filter(|it| it.name.value != ROOT_USER);
        let values: BTreeSet<_> =
            users.clone().map(|it| it.settings.peek(keys).map(|it| &it.value)).collect();
        let of_users = users.filter(|_| values.len() == 1 && !values.contains(&None)).map(|it| &it.settings);
        let of_accounts = self.ancestry(account).filter(|_| is_inherited).map(|at| &self.all[at].settings);
        let all: Vec<_> = of_users.chain(of_accounts).filter(|it| it.get(keys).is_some()).collect();
        all.first().copied()
    }

    fn add_user_limits(self, account: usize, table: &mut TomlTable) {
        let inherited = |keys, qos_keys| {
            let settings = self.settings_with_user_limit(account, keys, true)?;
            let limit = self.enforcement.limit(settings, keys)?;
            if self.qos.iter().any(|it| it.settings.peek(qos_keys).is_some()) {
                limit.lost("In Slurm the same limit of a job's QOS replaces this one. In dc both hold.");
            }
            Some(settings)
        };
        let keys = "MaxWall MaxWallDuration MaxWallDurationPerJob";
        table.time("time_max", inherited(keys, qos::TIME_KEYS).and_then(|it| it.time_s(keys)));
        for (key, keys, qos_keys) in [
            ("jobs_per_user", "MaxSubmitJobs", qos::USER_JOBS_KEYS),
            ("running_per_user", "MaxJobs", qos::USER_RUNS_KEYS),
        ] {
            table.count(key, inherited(keys, qos_keys).and_then(|it| self.enforcement.job_limit(it, keys)));
        }
        if let Some(settings) = self.settings_with_user_limit(account, "GrpTRES", false) {
            let [cores, gpus] = self.enforcement.cores_and_gpus(settings, "GrpTRES", self.cpus_per_core);
            table.count("cores_per_user", cores);
            table.count("gpus_per_user", gpus);
        }
    }

    pub fn tables(self, conf: &SlurmConf<'_>) -> Vec<TomlTable> {
        let mut order: Vec<_> = (1..self.all.len()).collect();
        if self.has_root_table() {
            order.push(0);
        }
        let mut first_accounts = BTreeMap::new();
        let mut tables = Vec::new();
        for user in self.all.iter().flat_map(|it| &it.users).filter(|it| it.name.value == ROOT_USER) {
            user.settings.mark_read();
            user.name.lost("dc runs no jobs as root.");
        }
        for at in order {
            let account = &self.all[at];
            let mut table = TomlTable::named("[[accounts]]", &self.all[at].name);
            table.text("parent", account.parent.filter(|at| *at > 0).map(|at| &self.all[at].name));
            let mut users = BTreeSet::new();
            let mut default_for = BTreeSet::new();
            for NamedSettings { name, settings } in
                account.users.iter().filter(|it| it.name.value != ROOT_USER)
            {
                users.insert(&name.value);
                // Without default_for a user's first account is the default.
                let is_first = *first_accounts.entry(&name.value).or_insert(at) == at;
                if settings.has("DefaultAccount", &account.name) && !is_first {
                    default_for.insert(&name.value);
                }
            }
            match account.name == ROOT_ACCOUNT && !self.enforcement.associations {
                true => table.text("users", Some("all")),
                false => table.list_if_any("users", &Vec::from_iter(users)),
            }
            table.list_if_any("default_for", &Vec::from_iter(default_for));
            remark_on_user_shares(account);
            if at > 0 {
                self.add_shares_and_limits(&account.settings, &mut table);
                self.add_budgets(conf, &account.settings, &mut table);
            }
            self.add_user_limits(at, &mut table);
            tables.push(table);
        }
        tables
    }

    fn add_shares_and_limits(self, settings: &SettingList, table: &mut TomlTable) {
        match settings.get("Fairshare Shares") {
            Some(shares) if shares.is(SHARES_OF_PARENT) => {
                shares.lost(
                    "An account has shares of its own among its parent's accounts, here 1. Set shares.",
                );
            }
            shares => table.count("shares", shares.and_then(SlurmSetting::number).filter(|it| *it > 1)),
        }
        table.count("jobs", self.enforcement.job_limit(settings, "GrpSubmitJobs GrpSubmit"));
        let [cores, gpus] = self.enforcement.cores_and_gpus(settings, "GrpTRES", self.cpus_per_core);
        table.count("cores", cores);
        table.count("gpus", gpus);
    }

    fn add_budgets(self, conf: &SlurmConf<'_>, settings: &SettingList, table: &mut TomlTable) {
        let Some(limit) = self.enforcement.limit(settings, "GrpTRESMins") else { return };
        let [billing, cpus, gpus] =
            read_tres(limit, ["billing", "cpu", "gres/gpu"]).map(|it| it.map(|it| it.div_ceil(60)));
        table.count("budget", billing.into_iter().chain(cpus).min());
        table.count("gpu_budget", gpus);
        limit.to_do(
            "dc begins without past usage: lower the budgets by what sshare shows. They count the charge, and used \
             hours do not decay.",
        );
        let Some(reset) = conf.global.get("PriorityUsageResetPeriod") else { return };
        let periods = [
            ("daily", "day"),
            ("weekly", "week"),
            ("monthly", "month"),
            ("quarterly", "quarter"),
            ("yearly", "year"),
        ];
        table.text("budget_period", periods.into_iter().find(|it| reset.is(it.0)).map(|it| it.1));
    }
}

fn remark_on_user_shares(account: &SlurmAccount) {
    let shares = account.users.iter().map(|it| it.settings.get("Fairshare Shares"));
    let mut values = BTreeSet::new();
    for setting in shares.clone() {
        values.insert(match setting {
            Some(setting) => setting.value.as_str(),
            None => "1",
        });
    }
    for shares in shares.flatten().filter(|it| it.is(SHARES_OF_PARENT) || values.len() > 1 && !it.is("1")) {
        shares.lost("The users of an account have one share each. Give this user an account below it.");
    }
}
