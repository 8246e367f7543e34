//! Converts the associations of a dump into `[[accounts]]` and `[[users]]`.

use super::sacctmgr::{AccountingDump, SlurmAccount};
use super::setting::{NamedSettings, SettingList, SlurmSetting, is_among, parse_count};
use super::slurm_conf::SlurmConf;
use super::toml_table::TomlTable;
use dc_model::cluster::{LimitScope, Limits, PolicyRequest};
use dc_model::syntax::sacctmgr::{LimitValueError, ROOT_ACCOUNT, apply_name_list, limit_keys};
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
    /// Whether a job starts only if it fits into what is left of a budget.
    is_safe: bool,
}

impl AccountingEnforcement {
    pub fn new(conf: &SlurmConf<'_>, dump: &AccountingDump) -> Self {
        let enforce = conf.global_or("AccountingStorageEnforce", "none");
        let has = |words| enforce.has(words) || enforce.has("all");
        let limits = has("limits limit safe 2");
        let qos = has("qos");
        let associations = limits || qos || has("associations wckeys 1");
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
        Self { associations, limits, qos, is_safe: has("safe") }
    }

    /// A limit's setting, if Slurm enforces it.
    pub fn limit<'a>(self, settings: &'a SettingList, keys: &str) -> Option<&'a SlurmSetting> {
        settings.get(keys).filter(|_| self.limits)
    }

    /// The limits of an association or a QOS that Slurm enforces.
    pub fn limits(self, settings: &SettingList, is_of_qos: bool, cpus_per_core: u64) -> Limits {
        let mut limits = Limits::default();
        for key in limit_keys(is_of_qos) {
            let Some(setting) = self.limit(settings, key.names) else { continue };
            for change in key.parse(&setting.value, cpus_per_core) {
                match change {
                    Ok((resource, max)) => limits.set(key.scope, resource, max),
                    Err(unknown @ LimitValueError::UnknownResource(_)) => {
                        setting.lost(&format!("{unknown}."))
                    }
                    Err(error) => setting.invalid(&error.to_string()),
                }
            }
        }
        limits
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
                setting.lost(&format!(
                    "{name}: dc has budgets of the charge, and of GPUs of all types together."
                ));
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

    /// The QOS of an account, and the default among them.
    fn qos_of(self, account: usize) -> QosSettings {
        let ancestry: Vec<usize> = self.ancestry(account).collect();
        let mut qos = QosSettings::default();
        for at in ancestry.into_iter().rev() {
            qos = qos.with(&self.all[at].settings);
        }
        qos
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

    fn add_qos(self, own: &QosSettings, inherited: Option<&QosSettings>, table: &mut TomlTable) {
        if self.enforcement.qos && Some(&own.names) != inherited.map(|above| &above.names) {
            table.list("qos", Some(&own.names));
        }
        if own.default.as_ref() != inherited.and_then(|above| above.default.as_ref()) {
            table.text("default_qos", own.default.as_ref());
        }
    }

    /// An account's limits. The root is no parent in dc.toml, so its children get its limits for each job and user.
    fn limits_of(self, account: usize) -> Limits {
        let read = |at: usize| self.enforcement.limits(&self.all[at].settings, false, self.cpus_per_core);
        let mut limits = Limits::default();
        if self.all[account].parent.unwrap_or(0) == 0 {
            for (scope, resource, max) in read(0).iter().filter(|(scope, ..)| *scope != LimitScope::Total) {
                limits.set(scope, resource.clone(), Some(max));
            }
        }
        if account > 0 {
            read(account)
                .iter()
                .for_each(|(scope, resource, max)| limits.set(scope, resource.clone(), Some(max)));
        }
        limits
    }

    /// The limits of the cluster's line on all jobs together.
    pub fn total_limits(self) -> Limits {
        let mut limits = Limits::default();
        for root in self.all.iter().take(1) {
            let all = self.enforcement.limits(&root.settings, false, self.cpus_per_core);
            for (scope, resource, max) in all.iter().filter(|(scope, ..)| *scope == LimitScope::Total) {
                limits.add(scope, resource.clone(), max);
            }
        }
        limits
    }

    /// The tables of an account's users that have settings of their own.
    fn user_tables(self, at: usize) -> Vec<TomlTable> {
        let account = &self.all[at];
        let of_account = self.qos_of(at);
        let mut names = BTreeSet::new();
        let mut tables = Vec::new();
        for NamedSettings { name, settings } in
            account.users.iter().filter(|user| user.name.value != ROOT_USER)
        {
            if !names.insert(&name.value) {
                settings.mark_read();
                name.lost(
                    "A user has the same settings in all queues of an account: those of the first line.",
                );
                continue;
            }
            let mut own = TomlTable::new("[[users]]");
            add_shares(settings, &mut own);
            self.add_qos(&of_account.clone().with(settings), Some(&of_account), &mut own);
            own.limits(&self.enforcement.limits(settings, false, self.cpus_per_core));
            if !own.is_empty() {
                let mut table = TomlTable::named("[[users]]", &name.value);
                table.text("account", Some(&account.name));
                table.append(own);
                tables.push(table);
            }
        }
        tables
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
        for &at in &order {
            let account = &self.all[at];
            let parent = account.parent.filter(|parent| *parent > 0);
            let mut table = TomlTable::named("[[accounts]]", &account.name);
            table.text("parent", parent.map(|parent| &self.all[parent].name));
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
            if at > 0 {
                add_shares(&account.settings, &mut table);
                self.add_budgets(conf, &account.settings, &mut table);
            }
            self.add_qos(&self.qos_of(at), parent.map(|parent| self.qos_of(parent)).as_ref(), &mut table);
            if parent.is_some() && self.enforcement.limits {
                table.plain("inherit_limits", Some(true));
            }
            table.limits(&self.limits_of(at));
            tables.push(table);
        }
        tables.extend(order.into_iter().flat_map(|at| self.user_tables(at)));
        tables
    }

    fn add_budgets(self, conf: &SlurmConf<'_>, settings: &SettingList, table: &mut TomlTable) {
        let Some(limit) = self.enforcement.limit(settings, "GrpTRESMins") else { return };
        let [billing, cpus, gpus] =
            read_tres(limit, ["billing", "cpu", "gres/gpu"]).map(|it| it.map(|it| it.div_ceil(60)));
        table.count("budget", billing.into_iter().chain(cpus).min());
        table.count("gpu_budget", gpus);
        limit.to_do(
            "dc begins without past usage: lower the budgets by what sshare shows. They count the charge in whole hours, and used \
             hours do not decay.",
        );
        if !self.enforcement.is_safe {
            limit.lost("As with AccountingStorageEnforce=safe, a job starts only if it fits into the rest, and then ends by itself.");
        }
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

fn add_shares(settings: &SettingList, table: &mut TomlTable) {
    match settings.get("Fairshare Shares") {
        Some(shares) if shares.is(SHARES_OF_PARENT) => {
            shares.lost("Each account and user has shares of its own, here 1. Set shares.");
        }
        shares => table.count("shares", shares.and_then(SlurmSetting::number).filter(|count| *count > 1)),
    }
}

/// The QOS of an association, with what it inherits.
#[derive(Clone)]
struct QosSettings {
    names: BTreeSet<String>,
    default: Option<String>,
}

impl Default for QosSettings {
    fn default() -> Self {
        Self { names: BTreeSet::from([PolicyRequest::DEFAULT_QOS.to_owned()]), default: None }
    }
}

impl QosSettings {
    fn with(mut self, settings: &SettingList) -> Self {
        if let Some(list) = settings.get("QOS") {
            apply_name_list(&mut self.names, &list.value);
        }
        if let Some(default) = settings.get("DefaultQOS") {
            self.default = Some(default.value.to_lowercase());
        }
        self
    }
}
