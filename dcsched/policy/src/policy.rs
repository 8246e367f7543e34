//! A site's scheduling policy, as dc-queues(7) describes it. The daemon resolves user names and times of day; the core
//! sees only numbers and points on its own time axis.

use crate::budgets::BudgetPeriodStart;
use crate::duration::DurationEstimate;
use crate::features::NodeFeatures;
use crate::licenses::SiteLicense;
use crate::qos::QosPolicy;
use crate::reservations::OperatorReservation;
use crate::tmp_disks::NodeTmpDisks;
use dc_model::Tick;
use dc_model::cluster::control::QueueState;
use dc_model::cluster::definitions::QosChoice;
use dc_model::cluster::{BudgetPeriod, ChargeWeights, Limits, NearnessRequest};
use dcsched_fit::{SECOND_NS, ShapeRules, SiteSwitch};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, Range};

pub const DAY_NS: u64 = 86_400 * SECOND_NS;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SchedulingPolicy {
    /// The site's queues. Never empty: a site without queues has one without a name.
    pub queues: Vec<QueuePolicy>,
    pub accounts: AccountList,
    /// The settings of single users, by account and user. Those in the root account hold in all accounts.
    pub users: BTreeMap<(usize, u32), UserPolicy>,
    pub qos: Vec<QosPolicy>,
    pub licenses: Vec<SiteLicense>,
    /// The reservations of operators. The calendar has their times.
    pub operator_reservations: Vec<OperatorReservation>,
    pub features: NodeFeatures,
    pub node_weights: NodeWeights,
    pub tmp_disks: NodeTmpDisks,
    /// The site's network. Parents come before their children.
    pub switches: Vec<SiteSwitch>,
    /// The longest that a job waits for its `--switches`.
    pub switch_wait_max_s: u32,
    /// Whether a CPU of a script's request is a hardware thread, instead of a core.
    pub counts_threads: bool,
    /// How many cores one GPU counts as in fair share, in a queue without a price for GPUs.
    pub cores_per_gpu: u64,
    pub site_limits: Limits,
    /// The GPUs that limits name by type, such as `gpu:a100`. There are at most `LIMITED_GPU_TYPES_MAX`.
    pub limited_gpu_types: Vec<String>,
    pub age_weight: u64,
    pub size_weight: u64,
    pub share_weight: u64,
    /// The waiting time, in ns, at which the age factor of a job's priority has its full weight.
    pub age_max_ns: u64,
    /// After waiting this many ns at the head of its subqueue, a job is overdue and goes before all priorities.
    pub overdue_ns: u64,
    pub half_life_ns: u64,
    /// Maximum number of backfill reservations in a queue.
    pub backfill_depth: usize,
    /// Interval at which the usage of running jobs is journalled and waiting jobs are examined again.
    pub tick_ns: u64,
}

impl Default for SchedulingPolicy {
    fn default() -> Self {
        Self {
            queues: vec![QueuePolicy::default()],
            accounts: AccountList::default(),
            users: BTreeMap::new(),
            qos: Vec::new(),
            licenses: Vec::new(),
            operator_reservations: Vec::new(),
            features: NodeFeatures::default(),
            node_weights: NodeWeights::default(),
            tmp_disks: NodeTmpDisks::default(),
            switches: Vec::new(),
            switch_wait_max_s: 300,
            counts_threads: false,
            cores_per_gpu: 8,
            site_limits: Limits::default(),
            limited_gpu_types: Vec::new(),
            age_weight: 20_000,
            size_weight: 15_000,
            share_weight: 10_000,
            age_max_ns: 7 * DAY_NS,
            overdue_ns: 4 * DAY_NS,
            half_life_ns: 7 * DAY_NS,
            backfill_depth: 2,
            tick_ns: 60 * SECOND_NS,
        }
    }
}

/// Equality for names that are often empty: glibc's memcmp with AVX-512 is slow on the dangling pointer of an
/// empty string.
fn names_equal(a: &str, b: &str) -> bool {
    a.bytes().eq(b.bytes())
}

impl SchedulingPolicy {
    pub fn find_queue(&self, name: &str) -> Option<usize> {
        self.queues.iter().position(|queue| names_equal(&queue.name, name))
    }

    pub fn find_account(&self, name: &str) -> Option<usize> {
        if name.is_empty() { Some(0) } else { self.accounts.index_by_name.get(name).copied() }
    }

    /// A user's own settings in an account, then those in all accounts.
    pub fn entries_of_user(&self, account: usize, uid: u32) -> impl Iterator<Item = &UserPolicy> {
        [account, 0].into_iter().filter_map(move |account| self.users.get(&(account, uid)))
    }

    pub fn shares_of_user(&self, account: usize, uid: u32) -> u64 {
        match self.entries_of_user(account, uid).next() {
            Some(user) => user.shares.max(1),
            None => 1,
        }
    }

    /// The limits of all tables.
    pub fn all_limits(&self) -> impl Iterator<Item = &Limits> {
        let mut all = vec![&self.site_limits];
        all.extend(self.queues.iter().map(|queue| &queue.limits));
        all.extend(self.accounts.iter().map(|account| &account.limits));
        all.extend(self.users.values().map(|user| &user.limits));
        all.extend(self.qos.iter().map(|qos| &qos.limits));
        all.into_iter()
    }

    /// Whether lists of users and accounts both admit a user in an account.
    pub fn lists_admit_user(
        &self,
        users: &AllowList<u32>,
        accounts: &AllowList<String>,
        uid: u32,
        account: usize,
    ) -> bool {
        users.contains(&uid)
            && (*accounts == AllowList::All
                || self.account_ancestry(account).any(|at| accounts.contains(&self.accounts[at].name)))
    }

    /// An account and its ancestors, without the root.
    pub fn account_ancestry(&self, account: usize) -> impl Iterator<Item = usize> + '_ {
        std::iter::successors(Some(account), |at| Some(self.accounts[*at].parent)).take_while(|at| *at > 0)
    }
}

/// The operator's order of nodes: jobs get those with the lowest weight first.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeWeights {
    pub by_node: BTreeMap<String, u32>,
    pub of_others: u32,
}

impl NodeWeights {
    #[must_use]
    pub fn of(&self, node: &str) -> u32 {
        self.by_node.get(node).copied().unwrap_or(self.of_others)
    }
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum AllowList<T> {
    #[default]
    All,
    Only(BTreeSet<T>),
}

impl<T: Ord> AllowList<T> {
    pub fn contains(&self, item: &T) -> bool {
        match self {
            Self::All => true,
            Self::Only(items) => items.contains(item),
        }
    }

    /// The items that are named; none for [`AllowList::All`].
    pub fn listed(&self) -> impl Iterator<Item = &T> {
        let items = match self {
            Self::All => None,
            Self::Only(items) => Some(items),
        };
        items.into_iter().flatten()
    }
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct QueuePolicy {
    pub name: String,
    pub state: QueueState,
    pub nodes: AllowList<String>,
    pub users: AllowList<u32>,
    /// Admitted accounts, including their descendants.
    pub accounts: AllowList<String>,
    /// The jobs of a higher tier go before all of a lower one.
    pub tier: u32,
    pub priority: u64,
    pub time_default_ns: Option<u64>,
    pub shape_rules: ShapeRules,
    pub charge_weights: ChargeWeights,
    /// Indices of the queues that this queue preempts. They form no cycle.
    pub preempts: Vec<usize>,
    /// How long the queue's jobs may take to checkpoint when they are preempted or move.
    pub preempt_grace_ns: u64,
    /// How long the queue's jobs run before they may be preempted.
    pub preempt_after_ns: u64,
    /// Whether the queue's jobs get their `--signal` when they are preempted.
    pub sends_signal_at_preemption: bool,
    /// The index of a QOS whose limits hold for the queue's jobs too.
    pub qos: Option<usize>,
    pub limits: Limits,
}

/// The site's accounts. The first is the root, without a name. Parents come before their children.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AccountList {
    accounts: Vec<AccountPolicy>,
    index_by_name: BTreeMap<String, usize>,
    /// Pairs of a user and an account that lists the user. An account that is open to all is paired with `None`.
    members: BTreeSet<(Option<u32>, usize)>,
}

impl AccountList {
    /// Adds an account and returns its index.
    pub fn push(&mut self, account: AccountPolicy) -> usize {
        let at = self.accounts.len();
        match &account.users {
            AllowList::All => self.members.extend([(None, at)]),
            AllowList::Only(uids) => self.members.extend(uids.iter().map(|uid| (Some(*uid), at))),
        }
        self.index_by_name.insert(account.name.clone(), at);
        self.accounts.push(account);
        at
    }

    pub fn admit(&mut self, account: usize, uid: u32) {
        if let AllowList::Only(uids) = &mut self.accounts[account].users {
            uids.insert(uid);
            self.members.insert((Some(uid), account));
        }
    }

    pub fn make_default(&mut self, account: usize, uid: u32) {
        self.accounts[account].default_for.insert(uid);
    }

    /// The accounts that admit a user, the default first.
    pub fn of_user(&self, uid: u32) -> Vec<usize> {
        let mut own = Vec::new();
        for member in [None, Some(uid)] {
            own.extend(self.members.range((member, 0)..(member, usize::MAX)).map(|(_, account)| *account));
        }
        own.sort_unstable();
        if let Some(default) = own.iter().position(|at| self.accounts[*at].default_for.contains(&uid)) {
            own[..=default].rotate_right(1);
        }
        own
    }

    #[must_use]
    pub fn index_of(&self, name: &str) -> Option<usize> {
        self.index_by_name.get(name).copied()
    }
}

impl Default for AccountList {
    fn default() -> Self {
        Self {
            accounts: vec![AccountPolicy::default()],
            index_by_name: BTreeMap::new(),
            members: BTreeSet::new(),
        }
    }
}

impl Deref for AccountList {
    type Target = [AccountPolicy];

    fn deref(&self) -> &[AccountPolicy] {
        &self.accounts
    }
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct UserPolicy {
    pub shares: u64,
    pub qos: QosChoice,
    pub limits: Limits,
    pub is_made_by_command: bool,
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct AccountPolicy {
    pub name: String,
    /// Index in [`SchedulingPolicy::accounts`].
    pub parent: usize,
    pub users: AllowList<u32>,
    /// Those of its users whose jobs get it if they name no account.
    pub default_for: BTreeSet<u32>,
    pub shares: u64,
    /// The budget in charged core-minutes. It covers the account and its descendants together.
    pub budget_minutes: Option<u64>,
    pub gpu_budget_minutes: Option<u64>,
    pub budget_period: Option<BudgetPeriod>,
    pub qos: QosChoice,
    /// Whether the parent's limits for each job and each user hold where the account has none.
    pub inherits_limits: bool,
    pub limits: Limits,
    pub is_made_by_command: bool,
}

/// The site's scheduling rules that depend on the time of day: queue opening hours and maintenance windows. The daemon
/// renews them before they run out.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SiteCalendar {
    /// For each queue index, the times at which jobs may start, in rising order. `None` or absent means at any time.
    pub open_windows: Vec<Option<Vec<Range<Tick>>>>,
    pub maintenance: Vec<MaintenanceWindow>,
    /// The queues whose state lets no job start. The core sets this.
    pub stopped_queues: BTreeSet<usize>,
    /// The starts of the current and the next periods, of each kind that an account has.
    pub budget_periods: BTreeMap<BudgetPeriod, Vec<BudgetPeriodStart>>,
    /// From this time on the calendar lacks the repetitions of reservations.
    pub incomplete_from: Option<Tick>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MaintenanceWindow {
    pub name: String,
    pub nodes: AllowList<String>,
    pub during: Range<Tick>,
    /// Work of unknown length does not start within this time before the maintenance.
    pub notice_ns: u64,
    pub exempt_users: AllowList<u32>,
    /// Index in [`SchedulingPolicy::operator_reservations`], if this window is a reservation. Jobs that name it are
    /// exempt. A reservation that repeats has several windows, in rising order.
    pub reservation: Option<usize>,
}

impl MaintenanceWindow {
    pub fn title(&self) -> String {
        format!("{} {}", if self.reservation.is_some() { "reservation" } else { "maintenance" }, self.name)
    }

    /// Whether this maintenance window forbids starting work of this length on its nodes at `start`. `named` is the
    /// reservation that the job of user `uid` names.
    pub fn blocks_start(
        &self,
        (uid, named): (u32, Option<usize>),
        start: Tick,
        duration: DurationEstimate,
    ) -> bool {
        // Jobs may wait for a reservation, so only a maintenance may rely on a prediction.
        let predicted_ns = duration.predicted_ns.filter(|_| self.reservation.is_none());
        let length_ns = duration.limit_ns.or(predicted_ns);
        let end = start.saturating_add(length_ns.unwrap_or(self.notice_ns).max(1));
        let is_exempt = self.exempt_users.contains(&uid) || named.is_some() && named == self.reservation;
        start < self.during.end && end > self.during.start && !is_exempt
    }
}

impl SiteCalendar {
    /// The first time from `at` on at which a queue is open; `Tick::MAX` if none is known.
    pub fn queue_opens_at(&self, queue: usize, at: Tick) -> Tick {
        if self.stopped_queues.contains(&queue) {
            return Tick::MAX;
        }
        let Some(Some(windows)) = self.open_windows.get(queue) else { return at };
        match windows.iter().find(|window| window.end > at) {
            Some(window) => window.start.max(at),
            None => Tick::MAX,
        }
    }

    /// The next time at which a queue opens, a reservation or period starts, or a reservation or maintenance ends.
    pub fn next_opening(&self, now: Tick) -> Option<Tick> {
        let queue_starts = self.open_windows.iter().flatten().flatten().map(|window| window.start);
        let reservations = self.maintenance.iter().filter(|window| window.reservation.is_some());
        let reservation_starts = reservations.map(|window| window.during.start);
        let period_starts = self.budget_periods.values().flatten().map(|start| start.at);
        let ends = self.maintenance.iter().map(|window| window.during.end);
        let times = queue_starts.chain(reservation_starts).chain(period_starts).chain(ends);
        times.filter(|at| *at > now).min()
    }
}

impl SchedulingPolicy {
    /// How many seconds a job waits for its `--switches`.
    pub fn switch_wait_s(&self, request: NearnessRequest) -> u32 {
        request.switch_wait_s.unwrap_or(u32::MAX).min(self.switch_wait_max_s)
    }
}
