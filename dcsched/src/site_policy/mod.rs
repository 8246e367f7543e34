//! Converts the tables of dc-queues(7), and what commands have defined, into the core's policy.

mod calendar;
pub mod merge;
mod user_ids;

pub use user_ids::UserIds;

use calendar::{DatedRules, LocalClock};
use dc_config::policy::{PolicySettings, QueueSettings, group_name};
use dc_config::{NODES_MAX, SiteConfig, SocketUsers};
use dc_model::Tick;
use dc_model::cluster::definitions::{AccountDefinition, Definitions, QosDefinition, UserDefinition};
use dc_model::cluster::{LimitResource, LimitScope, Limits, PolicyRequest};
use dc_model::node::gres::GPU_KIND;
use dc_model::syntax::hostlist;
use dcsched_core::cluster::{
    AccountPolicy, AllowList, ClusterEvent, MaintenanceWindow, NodeFeatures, NodeTmpDisks, NodeWeights,
    OperatorReservation, QosPolicy, QueuePolicy, SchedulingPolicy, ShapeRules, SiteLicense, SiteSwitch,
    UserPolicy,
};
use jiff::ZonedDateTime;
use merge::{CommandDefinitions, MergedDefinitions};
use std::collections::{BTreeMap, BTreeSet};
use std::iter::zip;

const NS_PER_MS: u64 = 1_000_000;
/// Limit on the bytes of one user's jobs if dc.toml says "auto".
const DEFAULT_USER_BYTES_MAX: u64 = 1 << 30;
/// The most unknown users that get a warning each.
const NAMED_USERS_MAX: usize = 20;

#[derive(Clone, PartialEq, Debug)]
pub struct SitePolicy {
    pub policy: SchedulingPolicy,
    pub connections_per_user_max: Option<u64>,
    /// What is ignored, such as users whom this host does not know. A deleted user must not stop the scheduler.
    pub warnings: Vec<String>,
    dated: DatedRules,
}

fn to_allow_list<T: Ord>(items: Option<impl IntoIterator<Item = T>>) -> AllowList<T> {
    match items {
        Some(items) => AllowList::Only(items.into_iter().collect()),
        None => AllowList::All,
    }
}

fn node_allow_list(list: Option<&str>) -> AllowList<String> {
    to_allow_list(list.map(|list| hostlist::parse(list, NODES_MAX).unwrap_or_default()))
}

fn ms_to_ns(ms: u64) -> u64 {
    ms.saturating_mul(NS_PER_MS)
}

/// The value of a limit that is "auto": none where one user has the whole cluster.
fn auto_limit(config: &SiteConfig, value: u64) -> Option<u64> {
    if config.scheduler.users == SocketUsers::Own { None } else { Some(value) }
}

fn site_limits(config: &SiteConfig) -> Limits {
    let mut limits = config.policy.limits.clone();
    for (resource, value) in [
        (LimitResource::Jobs, config.scheduler.jobs_max.div_ceil(2)),
        (LimitResource::Subtasks, config.scheduler.subtasks_max.div_ceil(2)),
        (LimitResource::Bytes, DEFAULT_USER_BYTES_MAX),
    ] {
        let max = limits.get(LimitScope::User, resource.clone()).or(auto_limit(config, value));
        limits.set(LimitScope::User, resource, max);
    }
    limits
}

/// Converts the definitions, which name each other and users.
struct PolicyConverter<'a> {
    file: &'a PolicySettings,
    of_commands: &'a Definitions,
    users: &'a UserIds,
}

impl PolicyConverter<'_> {
    fn user_list(&self, items: Option<&Vec<String>>) -> AllowList<u32> {
        to_allow_list(items.map(|items| self.users.uids_of(items)))
    }

    fn qos_index(&self, name: &str) -> Option<usize> {
        self.file.definitions.qos.iter().chain(&self.of_commands.qos).position(|qos| qos.name == name)
    }

    fn queue(&self, queue: &QueueSettings) -> QueuePolicy {
        let queue_index = |name: &String| self.file.queues.iter().position(|other| other.name == *name);
        QueuePolicy {
            name: queue.name.clone(),
            state: queue.state,
            nodes: node_allow_list(queue.nodes.as_deref()),
            users: self.user_list(queue.users.as_ref()),
            accounts: to_allow_list(queue.accounts.clone()),
            tier: queue.tier as u32,
            priority: queue.priority,
            time_default_ns: queue.time_default.map(ms_to_ns).or(queue.limits.time_max_ms().map(ms_to_ns)),
            shape_rules: ShapeRules {
                memory_default: queue.memory_default.unwrap_or_default(),
                memory_max: queue.memory_max.unwrap_or_default(),
                cores_per_gpu: queue.cores_per_gpu.unwrap_or(0) as u32,
                has_whole_nodes: queue.allocates_whole_nodes,
                nodes_max: queue.nodes_max.unwrap_or(0) as u32,
                memory_per_gpu: queue.memory_per_gpu.unwrap_or(0),
                cores_per_node_max: queue.cores_per_node.unwrap_or(0) as u32,
                cores_kept_per_gpu: queue.cores_kept_per_gpu.unwrap_or(0) as u32,
            },
            charge_weights: queue.charge_weights,
            preempts: queue.preempts.iter().filter_map(queue_index).collect(),
            preempt_grace_ns: ms_to_ns(queue.preempt_grace),
            preempt_after_ns: ms_to_ns(queue.preempt_after.unwrap_or(0)),
            sends_signal_at_preemption: queue.preempt_signal,
            qos: queue.qos.as_ref().and_then(|name| self.qos_index(name)),
            limits: queue.limits.clone(),
        }
    }

    fn add_account(
        &self,
        policy: &mut SchedulingPolicy,
        account: &AccountDefinition,
        is_made_by_command: bool,
    ) {
        let parent = account.parent.as_ref().and_then(|name| policy.accounts.index_of(name));
        policy.accounts.push(AccountPolicy {
            name: account.name.clone(),
            parent: parent.unwrap_or(0),
            users: self.user_list(account.users.as_ref()),
            default_for: self.users.uids_of(&account.default_for),
            shares: account.shares,
            budget_minutes: account.budget_minutes.into_iter().chain(account.billing_minutes).min(),
            gpu_budget_minutes: account.gpu_budget_minutes,
            budget_period: account.budget_period,
            qos: account.qos.clone(),
            inherits_limits: account.inherits_limits,
            limits: account.limits.clone(),
            is_made_by_command,
        });
    }

    fn add_user(&self, policy: &mut SchedulingPolicy, user: &UserDefinition, is_made_by_command: bool) {
        let Some(uid) = self.users.uid_of(&user.name) else { return };
        let at = if user.account.is_empty() { Some(0) } else { policy.accounts.index_of(&user.account) };
        let Some(at) = at else { return };
        if user.grants_access {
            policy.accounts.admit(at, uid);
        }
        if user.is_default_account {
            policy.accounts.make_default(at, uid);
        }
        let own = UserPolicy {
            shares: user.shares,
            qos: user.qos.clone(),
            limits: user.limits.clone(),
            is_made_by_command,
        };
        policy.users.entry((at, uid)).or_insert(own);
    }

    fn qos(&self, qos: &QosDefinition, is_made_by_command: bool) -> QosPolicy {
        QosPolicy {
            name: qos.name.clone(),
            users: self.user_list(qos.users.as_ref()),
            accounts: to_allow_list(qos.accounts.clone()),
            queues: to_allow_list(qos.queues.clone()),
            priority: qos.priority,
            preempts: qos.preempts.iter().filter_map(|name| self.qos_index(name)).collect(),
            preempt_grace_ns: qos.preempt_grace_ms.map(ms_to_ns),
            preempt_after_ns: qos.preempt_after_ms.map(ms_to_ns),
            overrides: qos.overrides,
            limits: qos.limits.clone(),
            is_made_by_command,
        }
    }

    fn add_definitions(&self, policy: &mut SchedulingPolicy) {
        let both = [(&self.file.definitions, false), (self.of_commands, true)];
        let mut gpu_types = self.file.limited_gpu_types();
        for (definitions, is_made_by_command) in both {
            for account in &definitions.accounts {
                self.add_account(policy, account, is_made_by_command);
                gpu_types.extend(account.limits.gpu_types());
            }
            for qos in &definitions.qos {
                policy.qos.push(self.qos(qos, is_made_by_command));
                gpu_types.extend(qos.limits.gpu_types());
            }
        }
        for (definitions, is_made_by_command) in both {
            for user in &definitions.users {
                self.add_user(policy, user, is_made_by_command);
                gpu_types.extend(user.limits.gpu_types());
            }
        }
        policy.limited_gpu_types = gpu_types.into_iter().map(|name| format!("{GPU_KIND}:{name}")).collect();
    }

    fn add_reservations(&self, policy: &mut SchedulingPolicy) -> DatedRules {
        let window = |name: &str, nodes: Option<&str>, notice_ms: u64| MaintenanceWindow {
            name: name.to_owned(),
            nodes: node_allow_list(nodes),
            during: 0..0,
            notice_ns: ms_to_ns(notice_ms),
            exempt_users: AllowList::Only(BTreeSet::new()),
            reservation: None,
        };
        let mut dated = DatedRules {
            hours: self.file.queues.iter().map(|queue| queue.hours.clone()).collect(),
            maintenance: Vec::new(),
            reservations: Vec::new(),
            budget_periods: policy.accounts.iter().filter_map(|account| account.budget_period).collect(),
        };
        for maintenance in &self.file.maintenance {
            let mut closed = window(&maintenance.name, maintenance.nodes.as_deref(), maintenance.notice);
            closed.exempt_users = self.user_list(maintenance.users.as_ref());
            dated.maintenance.push((maintenance.from..maintenance.until, closed));
        }
        for (at, reservation) in self.file.reservations.iter().enumerate() {
            let mut closed = window(&reservation.name, Some(&reservation.nodes), reservation.notice);
            closed.reservation = Some(at);
            policy.operator_reservations.push(OperatorReservation {
                name: reservation.name.clone(),
                nodes: closed.nodes.clone(),
                users: self.user_list(reservation.users.as_ref()),
                accounts: to_allow_list(reservation.accounts.clone()),
                cores: reservation.cores.map(|cores| cores as u32),
                is_magnetic: reservation.is_magnetic,
            });
            dated.reservations.push((reservation.clone(), closed));
        }
        dated
    }

    fn unknown_user_warnings(&self) -> Vec<String> {
        let is_unknown = |item: &&String| group_name(item).is_none() && self.users.uid_of(item).is_none();
        let of_file: BTreeSet<&String> = self.file.listed_users().filter(is_unknown).collect();
        let of_commands: BTreeSet<&String> =
            self.of_commands.users.iter().map(|user| &user.name).filter(is_unknown).collect();
        let mut warnings = Vec::new();
        for (source, names) in [("dc.toml", of_file), ("a command", of_commands)] {
            for name in names.iter().take(NAMED_USERS_MAX) {
                warnings.push(format!("{source} names {name}, and this host has no such user: ignored"));
            }
            if names.len() > NAMED_USERS_MAX {
                warnings.push(format!("{source} names {} more unknown users", names.len() - NAMED_USERS_MAX));
            }
        }
        warnings
    }

    /// A dc.toml without accounts or QOS may name those of commands, so its reader cannot check these names.
    fn unknown_name_warnings(&self, policy: &SchedulingPolicy) -> BTreeSet<String> {
        let Definitions { accounts, users, qos } = &self.file.definitions;
        let mut account_names: Vec<&String> = users.iter().map(|user| &user.account).collect();
        account_names.extend(self.file.queues.iter().flat_map(|queue| queue.accounts.iter().flatten()));
        account_names.extend(qos.iter().flat_map(|qos| qos.accounts.iter().flatten()));
        account_names.extend(
            self.file.reservations.iter().flat_map(|reservation| reservation.accounts.iter().flatten()),
        );
        account_names.retain(|name| !name.is_empty() && policy.accounts.index_of(name).is_none());
        let mut qos_names: Vec<&String> = self.file.queues.iter().flat_map(|queue| &queue.qos).collect();
        for choice in accounts.iter().map(|account| &account.qos).chain(users.iter().map(|user| &user.qos)) {
            qos_names.extend(choice.allowed.iter().flatten().chain(&choice.default));
        }
        qos_names.retain(|name| *name != PolicyRequest::DEFAULT_QOS && self.qos_index(name).is_none());
        let of_accounts =
            account_names.iter().map(|name| format!("dc.toml names account {name}, which does not exist"));
        of_accounts
            .chain(qos_names.iter().map(|name| format!("dc.toml names QOS {name}, which does not exist")))
            .collect()
    }
}

/// The part of the policy that names no user, account or QOS.
fn policy_without_definitions(config: &SiteConfig) -> SchedulingPolicy {
    let file = &config.policy;
    let (usual_features, features) = config.node_features();
    let (usual_weight, weights) = config.node_weights();
    let (usual_tmp_bytes, tmp_disks) = config.node_tmp_disks();
    SchedulingPolicy {
        licenses: file
            .licenses
            .iter()
            .map(|license| SiteLicense { name: license.name.clone(), count: license.count })
            .collect(),
        features: NodeFeatures::new(
            usual_features.to_vec(),
            features.map(|(node, names)| (node.to_string(), names.into())).collect(),
        ),
        tmp_disks: NodeTmpDisks::new(
            usual_tmp_bytes,
            tmp_disks.map(|(node, bytes)| (node.to_string(), bytes)).collect(),
        ),
        node_weights: NodeWeights {
            by_node: weights.map(|(node, weight)| (node.to_string(), weight as u32)).collect(),
            of_others: usual_weight as u32,
        },
        switches: file
            .switches
            .iter()
            .map(|switch| SiteSwitch { nodes: switch.nodes.clone(), parent: switch.parent })
            .collect(),
        switch_wait_max_s: (file.priority.switch_wait_max / 1000) as u32,
        counts_threads: config.scheduler.counts_threads,
        cores_per_gpu: file.priority.gpu_cores,
        site_limits: site_limits(config),
        age_weight: file.priority.age,
        size_weight: file.priority.size,
        share_weight: file.priority.fair_share,
        age_max_ns: ms_to_ns(file.priority.age_max),
        overdue_ns: ms_to_ns(file.priority.overdue),
        half_life_ns: ms_to_ns(file.priority.half_life),
        backfill_depth: file.priority.reservations as usize,
        ..SchedulingPolicy::default()
    }
}

impl SitePolicy {
    /// The policy of a dc.toml alone.
    #[must_use]
    pub fn from_config(config: &SiteConfig) -> Self {
        Self::new(config, &CommandDefinitions::new(), &mut UserIds::default())
    }

    /// Looks up the users that `users` does not have, which may take long.
    #[must_use]
    pub fn new(config: &SiteConfig, of_commands: &CommandDefinitions, users: &mut UserIds) -> Self {
        let file = &config.policy;
        let MergedDefinitions { of_commands, problems, .. } = MergedDefinitions::new(file, of_commands);
        users.look_up(file.listed_users().chain(of_commands.users.iter().map(|user| &user.name)));
        let converter = PolicyConverter { file, of_commands: &of_commands, users };
        let mut policy = policy_without_definitions(config);
        if !file.queues.is_empty() {
            policy.queues = file.queues.iter().map(|queue| converter.queue(queue)).collect();
        }
        converter.add_definitions(&mut policy);
        let dated = converter.add_reservations(&mut policy);
        let mut warnings = converter.unknown_user_warnings();
        warnings.extend(converter.unknown_name_warnings(&policy));
        warnings.extend(problems.into_iter().map(|problem| format!("a command has defined {problem}")));
        let connections_per_user_max =
            file.connections_per_user.or(auto_limit(config, config.scheduler.connections_max / 2));
        Self { policy, connections_per_user_max, warnings, dated }
    }

    /// This policy with the members of Unix groups in the lists of users that name these groups. `settings` are those
    /// that it was made from.
    #[must_use]
    pub fn with_group_members(&self, settings: &PolicySettings, members: &BTreeMap<&str, Vec<u32>>) -> Self {
        let members_of = |names: &[String]| -> Vec<u32> {
            let groups = names.iter().filter_map(|name| members.get(group_name(name)?));
            groups.flatten().copied().collect()
        };
        let admit = |list: &mut AllowList<u32>, names: &Option<Vec<String>>| {
            if let (AllowList::Only(uids), Some(names)) = (list, names) {
                uids.extend(members_of(names));
            }
        };
        let mut all = self.clone();
        let SchedulingPolicy { queues, accounts, qos, operator_reservations, .. } = &mut all.policy;
        for (queue, set) in zip(queues, &settings.queues) {
            admit(&mut queue.users, &set.users);
        }
        for (qos, set) in zip(qos, &settings.definitions.qos) {
            admit(&mut qos.users, &set.users);
        }
        for (reservation, set) in zip(operator_reservations, &settings.reservations) {
            admit(&mut reservation.users, &set.users);
        }
        for ((_, window), set) in zip(&mut all.dated.maintenance, &settings.maintenance) {
            admit(&mut window.exempt_users, &set.users);
        }
        for (account, set) in zip(1..accounts.len(), &settings.definitions.accounts) {
            for uid in members_of(set.users.as_deref().unwrap_or_default()) {
                accounts.admit(account, uid);
            }
            for uid in members_of(&set.default_for) {
                accounts.make_default(account, uid);
            }
        }
        all
    }

    /// Returns the names of all nodes that are listed by a queue, a reservation or a maintenance window.
    #[must_use]
    pub fn node_names(&self) -> BTreeSet<&str> {
        let mut lists: Vec<_> = self.policy.queues.iter().map(|queue| &queue.nodes).collect();
        lists.extend(self.dated.maintenance.iter().map(|(_, window)| &window.nodes));
        lists.extend(self.policy.operator_reservations.iter().map(|reservation| &reservation.nodes));
        lists.into_iter().flat_map(AllowList::listed).map(String::as_str).collect()
    }

    /// Returns the event that applies this policy. `local` and `now` are the same instant.
    #[must_use]
    pub fn into_cluster_event(self, local: &ZonedDateTime, now: Tick) -> ClusterEvent {
        let calendar = self.dated.calendar(&LocalClock { local, now });
        ClusterEvent::Policy(Box::new((self.policy, calendar)))
    }
}

#[cfg(test)]
mod tests {
    use super::calendar::first_day_of;
    use super::*;
    use dc_model::cluster::BudgetPeriod;

    fn rules(text: &str) -> SitePolicy {
        SitePolicy::from_config(
            &SiteConfig::parse("/dc.toml".as_ref(), text.as_bytes(), &Default::default()).unwrap(),
        )
    }

    #[test]
    fn empty_config_yields_default_policy() {
        assert_eq!(rules("").policy, SchedulingPolicy::default());
    }

    #[test]
    fn periods_begin_with_the_calendar() {
        let firsts =
            BudgetPeriod::KEYWORDS.map(|it| first_day_of(it.1, jiff::civil::date(2027, 12, 31)).to_string());
        assert_eq!(firsts, ["2027-12-31", "2027-12-27", "2027-12-01", "2027-10-01", "2027-01-01"]);
    }

    #[test]
    fn charge_weights_are_exact_or_refused() {
        let text = |weight| format!("[[queues]]\nname = 'a'\ncharge_per_gib = {weight}");
        let read = ["0.007", "1_000"].map(|it| rules(&text(it)).policy.queues[0].charge_weights.per_gib);
        assert_eq!(read, [7, 1_000_000]);
        for bad in ["-1", "0.0004", "nan", "inf", "10001", "'2'"] {
            assert!(
                SiteConfig::parse("/dc.toml".as_ref(), text(bad).as_bytes(), &Default::default()).is_err()
            );
        }
    }

    #[test]
    fn night_window_is_shorter_when_dst_starts() {
        const HOUR: u64 = 3_600_000 * NS_PER_MS;
        let zone = jiff::tz::TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let saturday = jiff::civil::date(2027, 3, 27).to_zoned_datetime(zone).unwrap();
        let event = rules("[[queues]]\nname = 'night'\nhours = ['Sat-Sun 20:00-06:00']")
            .into_cluster_event(&saturday, 0);
        let ClusterEvent::Policy(both) = event else { panic!() };
        let hours = both.1.open_windows[0].iter().flatten().map(|it| (it.start / HOUR, it.end / HOUR));
        assert_eq!(hours.take(3).collect::<Vec<_>>(), [(20, 29), (43, 53), (187, 197)]);
    }
}
