//! Which limits hold for a job: those of the site, and of its queue, QOS, user and accounts. LIMITS in dc-queues(7) says
//! which of them replace others.

use crate::duration::shorter;
use crate::pending_reason::display_duration;
use crate::policy::SchedulingPolicy;
use dc_model::cluster::definitions::QosOverride;
use dc_model::cluster::{LimitResource, LimitScope, LimitTable, Limits};
use dcsched_fit::{HeldResource, count};
use std::collections::BTreeSet;

const NS_PER_MS: u64 = 1_000_000;
/// A user may always have this many jobs inside allocations, however low the limit on jobs is.
const STEP_LIMIT_MIN: u64 = 1000;

/// A job's user, and its account, queue and QOS as indices in the policy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobMembership {
    pub uid: u32,
    pub account: usize,
    pub queue: usize,
    pub qos: Option<usize>,
}

/// Jobs that are counted together. Queues, accounts, QOS and reservations are indices in the policy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum JobGroup {
    All,
    User(u32),
    /// A user's jobs in allocations. They count separately, so that pending jobs do not make a running script fail.
    Steps(u32),
    /// The jobs of an account, without those of its descendants.
    OwnOfAccount(usize),
    Account(usize),
    UserInAccount(usize, u32),
    Queue(usize),
    UserInQueue(usize, u32),
    AccountInQueue(usize, usize),
    Qos(usize),
    UserInQos(usize, u32),
    AccountInQos(usize, usize),
    /// The jobs that name an operator's reservation.
    Reservation(usize),
    /// The jobs that name a reservation, and those that it attracts.
    MayUseReservation(usize),
    /// The running jobs that hold neither GPUs nor shards.
    WithoutGpus,
}

/// Whose limit it is. Limits are checked in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LimitSource {
    Site,
    Steps,
    Queue(usize),
    Account(usize),
    /// A user's own limit in an account; in all accounts if that is the root.
    User(usize),
    Qos(usize),
}

/// One limit, as it holds for the jobs of one [`JobMembership`].
#[derive(Clone, Debug)]
pub struct AppliedLimit {
    pub source: LimitSource,
    pub scope: LimitScope,
    pub resource: LimitResource,
    pub held: Option<HeldResource>,
    pub max: u64,
    /// The jobs that count against it; `None` for a limit on each job.
    pub group: Option<JobGroup>,
    /// Another limit holds in its place. The jobs still count against it, since it may hold for others.
    pub is_replaced: bool,
    is_set_by_command: bool,
}

type LimitKeys<'a> = BTreeSet<(LimitScope, &'a LimitResource)>;

fn keys_of(limits: &Limits) -> impl Iterator<Item = (LimitScope, &LimitResource)> {
    limits.iter().map(|(scope, resource, _)| (scope, resource))
}

fn group_of(source: LimitSource, scope: LimitScope, job: JobMembership) -> Option<JobGroup> {
    let JobMembership { uid, account, .. } = job;
    let group = match (source, scope) {
        (_, LimitScope::Job) => return None,
        (LimitSource::Steps, _) => JobGroup::Steps(uid),
        (LimitSource::Site, LimitScope::User) | (LimitSource::User(0), _) => JobGroup::User(uid),
        (LimitSource::Site, LimitScope::Account) => JobGroup::OwnOfAccount(account),
        (LimitSource::Site, LimitScope::Total) => JobGroup::All,
        (LimitSource::Queue(queue), LimitScope::User) => JobGroup::UserInQueue(queue, uid),
        (LimitSource::Queue(queue), LimitScope::Account) => JobGroup::AccountInQueue(queue, account),
        (LimitSource::Queue(queue), LimitScope::Total) => JobGroup::Queue(queue),
        (LimitSource::Account(_), LimitScope::User) | (LimitSource::User(_), _) => {
            JobGroup::UserInAccount(account, uid)
        }
        (LimitSource::Account(above), _) => JobGroup::Account(above),
        (LimitSource::Qos(qos), LimitScope::User) => JobGroup::UserInQos(qos, uid),
        (LimitSource::Qos(qos), LimitScope::Account) => JobGroup::AccountInQos(qos, account),
        (LimitSource::Qos(qos), LimitScope::Total) => JobGroup::Qos(qos),
    };
    Some(group)
}

/// Collects the limits of one membership, from those that replace others to those that are replaced.
struct LimitCollector<'a> {
    policy: &'a SchedulingPolicy,
    job: JobMembership,
    applied: Vec<AppliedLimit>,
}

impl<'a> LimitCollector<'a> {
    fn add(
        &mut self,
        source: LimitSource,
        limits: &Limits,
        replaced: &LimitKeys<'_>,
        is_set_by_command: bool,
    ) {
        for (scope, resource, max) in limits.iter() {
            self.applied.push(AppliedLimit {
                source,
                scope,
                resource: resource.clone(),
                held: HeldResource::of_limit(resource, &self.policy.limited_gpu_types),
                max,
                group: group_of(source, scope, self.job),
                is_replaced: replaced.contains(&(scope, resource)),
                is_set_by_command,
            });
        }
    }

    /// Adds the limits of the queue's QOS and of the job's. Returns the limits of accounts and users that they replace.
    fn add_qos(&mut self) -> LimitKeys<'a> {
        let policy = self.policy;
        let mut both: Vec<usize> =
            policy.queues[self.job.queue].qos.into_iter().chain(self.job.qos).collect();
        both.dedup();
        if matches!(self.job.qos, Some(own) if policy.qos[own].overrides == QosOverride::Queues) {
            both.reverse();
        }
        let mut of_first = LimitKeys::new();
        let mut of_accounts = LimitKeys::new();
        for at in both {
            let qos = &policy.qos[at];
            self.add(LimitSource::Qos(at), &qos.limits, &of_first, qos.is_made_by_command);
            of_first.extend(keys_of(&qos.limits));
            if qos.overrides == QosOverride::Nothing {
                continue;
            }
            for (scope, resource) in keys_of(&qos.limits) {
                // As in Slurm, a QOS's limit for each account replaces an account's for each user.
                let scope = if scope == LimitScope::Account { LimitScope::User } else { scope };
                of_accounts.insert((scope, resource));
            }
        }
        of_accounts
    }

    /// Adds the user's own limits in an account, and notes those of the tables above that they replace.
    fn add_user(&mut self, account: usize, replaced: &mut LimitKeys<'a>) {
        let Some(user) = self.policy.users.get(&(account, self.job.uid)) else { return };
        self.add(LimitSource::User(account), &user.limits, replaced, user.is_made_by_command);
        replaced.extend(keys_of(&user.limits).filter(|(scope, _)| *scope != LimitScope::Total));
    }

    fn add_accounts(&mut self, mut replaced: LimitKeys<'a>) {
        let policy = self.policy;
        let mut is_inherited = true;
        for at in policy.account_ancestry(self.job.account) {
            let account = &policy.accounts[at];
            replaced.extend(
                keys_of(&account.limits).filter(|(scope, _)| *scope != LimitScope::Total && !is_inherited),
            );
            self.add(LimitSource::Account(at), &account.limits, &replaced, account.is_made_by_command);
            replaced.extend(keys_of(&account.limits).filter(|(scope, _)| *scope != LimitScope::Total));
            is_inherited &= account.inherits_limits;
        }
    }
}

impl SchedulingPolicy {
    /// All limits that the jobs of a membership count against.
    pub fn limits_of(&self, job: JobMembership) -> Vec<AppliedLimit> {
        let mut collector = LimitCollector { policy: self, job, applied: Vec::new() };
        let mut replaced = collector.add_qos();
        if job.account > 0 {
            collector.add_user(job.account, &mut replaced);
        }
        collector.add_user(0, &mut replaced);
        collector.add_accounts(replaced);
        let mut of_site = LimitKeys::new();
        if let Some(user) = self.users.get(&(0, job.uid)) {
            of_site.extend(keys_of(&user.limits).filter(|(scope, _)| *scope != LimitScope::Total));
        }
        collector.add(LimitSource::Site, &self.site_limits, &of_site, false);
        collector.add(
            LimitSource::Queue(job.queue),
            &self.queues[job.queue].limits,
            &LimitKeys::new(),
            false,
        );
        collector.applied.sort_by_key(|limit| limit.source);
        collector.applied
    }

    /// The limits on the jobs that a user submits into allocations.
    pub fn limits_of_steps(&self, job: JobMembership) -> Vec<AppliedLimit> {
        let mut halves = Limits::default();
        for resource in [LimitResource::Jobs, LimitResource::Subtasks, LimitResource::Bytes] {
            let least = if resource == LimitResource::Jobs { STEP_LIMIT_MIN } else { 0 };
            if let Some(max) = self.site_limits.get(LimitScope::User, resource.clone()) {
                halves.add(LimitScope::User, resource, max.div_ceil(2).max(least));
            }
        }
        let mut collector = LimitCollector { policy: self, job, applied: Vec::new() };
        collector.add(LimitSource::Steps, &halves, &LimitKeys::new(), false);
        collector.applied
    }

    fn time_limits_of(&self, job: JobMembership) -> impl Iterator<Item = AppliedLimit> {
        self.limits_of(job)
            .into_iter()
            .filter(|limit| limit.resource == LimitResource::Time && !limit.is_replaced)
    }

    /// The longest time limit that a job may have.
    pub fn time_max_ns(&self, job: JobMembership) -> Option<u64> {
        self.time_limits_of(job).map(|limit| limit.max.saturating_mul(NS_PER_MS)).min()
    }

    /// The time limit of a job without `-t`.
    pub fn default_time_ns(&self, job: JobMembership) -> Option<u64> {
        shorter(self.queues[job.queue].time_default_ns, self.time_max_ns(job))
    }

    pub fn check_time_limit(&self, job: JobMembership, limit_ns: Option<u64>) -> Result<(), String> {
        for limit in self.time_limits_of(job) {
            let max_ns = limit.max.saturating_mul(NS_PER_MS);
            if matches!(limit_ns, Some(ns) if ns <= max_ns) {
                continue;
            }
            let (whose, remedy) = match limit.source {
                LimitSource::Site | LimitSource::Steps => ("the site".to_owned(), ""),
                LimitSource::User(_) => ("your user's entry".to_owned(), ""),
                LimitSource::Queue(at) => {
                    (format!("queue {}", self.queues[at].name), ", or choose another queue with -p")
                }
                LimitSource::Account(at) => {
                    (format!("account {}", self.accounts[at].name), ", or choose another account with -A")
                }
                LimitSource::Qos(at) if job.qos != Some(at) => {
                    (format!("the queue's QOS {}", self.qos[at].name), ", or choose another queue with -p")
                }
                LimitSource::Qos(at) => {
                    (format!("QOS {}", self.qos[at].name), ", or choose another with --qos")
                }
            };
            let max = display_duration(max_ns);
            return Err(format!(
                "{whose} allows a time limit of {max} ({}): lower -t{remedy}",
                limit.origin()
            ));
        }
        Ok(())
    }

    /// Describes a limit for users, and says where it is set.
    pub fn limit_text(&self, limit: &AppliedLimit) -> String {
        let table = match limit.source {
            LimitSource::Site | LimitSource::Steps | LimitSource::User(0) => None,
            LimitSource::Queue(at) => Some(format!("queue {}", self.queues[at].name)),
            LimitSource::Account(at) | LimitSource::User(at) => {
                Some(format!("account {}", self.accounts[at].name))
            }
            LimitSource::Qos(at) => Some(format!("QOS {}", self.qos[at].name)),
        };
        let who = match (limit.source, limit.scope) {
            (LimitSource::Steps, _) => Some("the dcruns in a user's scripts"),
            (LimitSource::User(_), LimitScope::Job) => Some("a job of this user"),
            (LimitSource::User(_), _) => Some("this user"),
            (_, LimitScope::Job) => Some("a job"),
            (_, LimitScope::User) => Some("a user"),
            (_, LimitScope::Account) => Some("an account"),
            (_, LimitScope::Total) => None,
        };
        let whose = match (who, table) {
            (Some(who), Some(table)) => format!("{who} in {table}"),
            (Some(who), None) => who.to_owned(),
            (None, Some(table)) => table,
            (None, None) => "all jobs together".to_owned(),
        };
        format!("{whose} may have {} ({})", limit.amount_text(limit.max), limit.origin())
    }
}

impl AppliedLimit {
    /// An amount of the limit's resource, with its unit.
    pub fn amount_text(&self, amount: u64) -> String {
        let unit = match &self.resource {
            LimitResource::Memory => return format!("{} of memory", self.resource.format_amount(amount)),
            LimitResource::Time => return format!("a time limit of {}", self.resource.format_amount(amount)),
            LimitResource::GpusOfType(gpu_type) => {
                return format!("{} of type {gpu_type}", count(amount, "GPU"));
            }
            LimitResource::Jobs => "job",
            LimitResource::Submitted => "submitted job",
            LimitResource::Subtasks => "subtask",
            LimitResource::Bytes => "byte",
            LimitResource::Running => "running job",
            LimitResource::Cores => "core",
            LimitResource::Nodes => "node",
            LimitResource::Gpus => "GPU",
            LimitResource::Shards => "shard",
        };
        count(amount, unit)
    }

    fn origin(&self) -> String {
        if self.is_set_by_command {
            return "set with sacctmgr or dcctl".to_owned();
        }
        let (table, prefix) = match self.source {
            LimitSource::Site => (LimitTable::Site, "limits."),
            LimitSource::Steps => (LimitTable::Site, "half of limits."),
            LimitSource::Queue(_) => (LimitTable::Queue, ""),
            LimitSource::Account(_) => (LimitTable::Account, "accounts."),
            LimitSource::User(_) => (LimitTable::User, "users."),
            LimitSource::Qos(_) => (LimitTable::Qos, "qos."),
        };
        let key = table.key(self.scope, &self.resource);
        let prefix = if key == "time_max" { "" } else { prefix };
        format!("{prefix}{key} in dc.toml")
    }

    /// The closest of Slurm's reasons for a job that waits at this limit.
    pub fn slurm_reason_code(&self) -> &'static str {
        let is_of_qos = matches!(self.source, LimitSource::Queue(_) | LimitSource::Qos(_));
        let [cores, memory, nodes, devices, runs] = match (is_of_qos, self.scope) {
            (true, LimitScope::Job) => [
                "QOSMaxCpuPerJobLimit",
                "QOSMaxMemoryPerJob",
                "QOSMaxNodePerJobLimit",
                "QOSMaxGRESPerJob",
                "None",
            ],
            (true, LimitScope::User) => [
                "QOSMaxCpuPerUserLimit",
                "QOSMaxMemoryPerUser",
                "QOSMaxNodePerUserLimit",
                "QOSMaxGRESPerUser",
                "QOSMaxJobsPerUserLimit",
            ],
            (_, LimitScope::Account) => [
                "MaxCpuPerAccount",
                "MaxMemoryPerAccount",
                "MaxNodePerAccount",
                "MaxGRESPerAccount",
                "MaxJobsPerAccount",
            ],
            (true, LimitScope::Total) => {
                ["QOSGrpCpuLimit", "QOSGrpMemLimit", "QOSGrpNodeLimit", "QOSGrpGRES", "QOSGrpJobsLimit"]
            }
            (false, LimitScope::Job) => [
                "AssocMaxCpuPerJobLimit",
                "AssocMaxMemPerJob",
                "AssocMaxNodePerJobLimit",
                "AssocMaxGRESPerJob",
                "None",
            ],
            (false, LimitScope::User) => [
                "AssocGrpCpuLimit",
                "AssocGrpMemLimit",
                "AssocGrpNodeLimit",
                "AssocGrpGRES",
                "AssocMaxJobsLimit",
            ],
            (false, LimitScope::Total) => [
                "AssocGrpCpuLimit",
                "AssocGrpMemLimit",
                "AssocGrpNodeLimit",
                "AssocGrpGRES",
                "AssocGrpJobsLimit",
            ],
        };
        match self.resource {
            LimitResource::Cores => cores,
            LimitResource::Memory => memory,
            LimitResource::Nodes => nodes,
            LimitResource::Running => runs,
            LimitResource::Time => match self.source {
                LimitSource::Queue(_) => "PartitionTimeLimit",
                LimitSource::Qos(_) => "QOSMaxWallDurationPerJobLimit",
                _ => "AssocMaxWallDurationPerJobLimit",
            },
            _ => devices,
        }
    }
}
