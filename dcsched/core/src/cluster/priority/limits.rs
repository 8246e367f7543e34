//! Counts of jobs, subtasks, bytes, cores, GPUs and runs against the limits of users, queues, accounts and QOS.

use super::charge::UsageRates;
use super::policy::{JobLimits, SchedulingPolicy};
use super::queue_index::QueueIndex;
use crate::cluster::query::status::PendingReason;
use crate::cluster::query::wording::{count, count_is};
use dc_model::cluster::ResourceRequest;
use std::collections::BTreeMap;

/// A user may always have this many jobs inside allocations, however low the limit on jobs is.
const STEP_LIMIT_MIN: u64 = 1000;

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct JobLoad {
    pub jobs: u64,
    pub subtasks: u64,
    pub bytes: u64,
    pub cores: u64,
    pub gpus: u64,
    /// The count against limits on running jobs: 1 for a job that has cores; for an array its running tasks.
    pub runs: u64,
    pub rates: UsageRates,
}

/// A resource that a job holds only while it runs. At such a limit the job waits instead of being refused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum LimitedResource {
    Cores,
    Gpus,
    Runs,
}

impl LimitedResource {
    pub const ALL: [Self; 3] = [Self::Cores, Self::Gpus, Self::Runs];

    /// The resource's name in messages, and in keys of dc.toml.
    fn unit_and_config_key(self) -> (&'static str, &'static str) {
        match self {
            Self::Cores => ("core", "cores"),
            Self::Gpus => ("GPU", "gpus"),
            Self::Runs => ("running job", "running"),
        }
    }
}

impl JobLoad {
    /// The load of a job that has no cores.
    pub fn from_request(request: &ResourceRequest, record_bytes: usize) -> Self {
        let bytes = (record_bytes + request.inputs.len() + request.resume_state.len()) as u64;
        Self { jobs: 1, subtasks: request.scheduling.subtasks.into(), bytes, ..Self::default() }
    }

    /// Updates a total load: subtracts one job's `old` load and adds its `new` one.
    pub fn replace(&mut self, old: Self, new: Self) {
        self.jobs = self.jobs - old.jobs + new.jobs;
        self.subtasks = self.subtasks - old.subtasks + new.subtasks;
        self.bytes = self.bytes - old.bytes + new.bytes;
        self.cores = self.cores - old.cores + new.cores;
        self.gpus = self.gpus - old.gpus + new.gpus;
        self.runs = self.runs - old.runs + new.runs;
        self.rates.0 = [0, 1, 2].map(|at| self.rates.0[at] - old.rates.0[at] + new.rates.0[at]);
    }
}

/// The jobs that a limit applies to. Queues, accounts, QOS and reservations are indices in the policy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum LimitScope {
    User(u32),
    /// A user's jobs in allocations. They count separately, so that pending jobs do not make a running script fail.
    Steps(u32),
    UserInQueue(usize, u32),
    AccountInQueue(usize, usize),
    Account(usize),
    UserInAccount(usize, u32),
    UserInQos(usize, u32),
    Qos(usize),
    /// The jobs in an operator's reservation. This scope has no limits.
    Reservation(usize),
}

#[derive(Debug)]
pub(crate) struct LimitCounter {
    scope: LimitScope,
    pub limits: JobLimits,
    pub load: JobLoad,
}

impl LimitCounter {
    /// The limit on this resource, if there is one, and the amount in use.
    pub fn limit_and_usage(&self, kind: LimitedResource) -> Option<(u64, u64)> {
        match kind {
            LimitedResource::Cores => self.limits.cores.map(|max| (max, self.load.cores)),
            LimitedResource::Gpus => self.limits.gpus.map(|max| (max, self.load.gpus)),
            LimitedResource::Runs => self.limits.runs.map(|max| (max, self.load.runs)),
        }
    }

    pub fn is_exceeded(&self) -> bool {
        LimitedResource::ALL
            .into_iter()
            .filter_map(|kind| self.limit_and_usage(kind))
            .any(|(max, used)| used > max)
    }

    /// The closest of Slurm's reasons for a job that waits at this limit.
    fn slurm_reason_code(&self, kind: LimitedResource) -> &'static str {
        let codes = match self.scope {
            LimitScope::UserInQueue(..) | LimitScope::UserInQos(..) => {
                ["QOSMaxCpuPerUserLimit", "QOSMaxGRESPerUser", "QOSMaxJobsPerUserLimit"]
            }
            LimitScope::AccountInQueue(..) => ["MaxCpuPerAccount", "MaxGRESPerAccount", "MaxJobsPerAccount"],
            LimitScope::UserInAccount(..) => ["AssocGrpCpuLimit", "AssocGrpGRES", "AssocMaxJobsLimit"],
            LimitScope::Qos(_) => ["QOSGrpCpuLimit", "QOSGrpGRES", "QOSGrpJobsLimit"],
            _ => ["AssocGrpCpuLimit", "AssocGrpGRES", "AssocGrpJobsLimit"],
        };
        codes[kind as usize]
    }
}

#[derive(Default, Debug)]
pub(crate) struct LimitCounters {
    limit_counters: Vec<LimitCounter>,
    counter_by_scope: BTreeMap<LimitScope, usize>,
}

impl LimitCounters {
    #[inline]
    pub(super) fn counter(&self, at: usize) -> &LimitCounter {
        &self.limit_counters[at]
    }

    #[inline]
    pub(super) fn update_load(&mut self, counter: usize, old: JobLoad, new: JobLoad) {
        self.limit_counters[counter].load.replace(old, new);
    }

    /// Finds or creates the counter of the load within a limit's scope, and returns its index.
    pub(super) fn counter_for_scope(&mut self, policy: &SchedulingPolicy, scope: LimitScope) -> usize {
        let half = |max: Option<u64>| max.map(|max| max.div_ceil(2));
        *self.counter_by_scope.entry(scope).or_insert_with(|| {
            let limits = match scope {
                LimitScope::User(_) => policy.user_limits,
                LimitScope::Steps(_) => JobLimits {
                    jobs: half(policy.user_limits.jobs).map(|max| max.max(STEP_LIMIT_MIN)),
                    subtasks: half(policy.user_limits.subtasks),
                    bytes: half(policy.user_limits.bytes),
                    ..JobLimits::default()
                },
                LimitScope::UserInQueue(queue, _) => policy.queues[queue].per_user,
                LimitScope::AccountInQueue(queue, _) => policy.queues[queue].per_account,
                LimitScope::Account(account) => policy.accounts[account].limits,
                LimitScope::UserInAccount(account, _) => policy.accounts[account].per_user,
                LimitScope::UserInQos(qos, _) => policy.qos[qos].per_user,
                LimitScope::Qos(qos) => policy.qos[qos].limits,
                LimitScope::Reservation(_) => JobLimits::default(),
            };
            self.limit_counters.push(LimitCounter { scope, limits, load: JobLoad::default() });
            self.limit_counters.len() - 1
        })
    }

    pub(crate) fn load_of_scope(&self, scope: LimitScope) -> JobLoad {
        match self.counter_by_scope.get(&scope) {
            Some(at) => self.limit_counters[*at].load,
            None => JobLoad::default(),
        }
    }

    pub(crate) fn load_of_queue(&self, queue: usize) -> JobLoad {
        let mut sum = JobLoad::default();
        let accounts = LimitScope::AccountInQueue(queue, 0)..LimitScope::AccountInQueue(queue + 1, 0);
        for (_, at) in self.counter_by_scope.range(accounts) {
            sum.replace(JobLoad::default(), self.limit_counters[*at].load);
        }
        sum
    }
}

impl QueueIndex {
    /// Describes a limit for users, with its key in dc.toml.
    fn limit_text(&self, scope: LimitScope, (unit, what): (&str, &str), max: u64) -> String {
        let queue = |at: usize| &self.policy().queues[at].name;
        let (whose, key) = match scope {
            LimitScope::User(_) => ("a user".to_owned(), format!("limits.{what}")),
            LimitScope::Steps(_) => {
                ("the dcruns in a user's scripts".to_owned(), format!("half of limits.{what}"))
            }
            LimitScope::UserInQueue(at, _) => {
                (format!("a user in queue {}", queue(at)), format!("{what}_per_user"))
            }
            LimitScope::AccountInQueue(at, _) => {
                (format!("an account in queue {}", queue(at)), format!("{what}_per_account"))
            }
            LimitScope::Account(at) => {
                (format!("account {}", self.policy().accounts[at].name), format!("accounts.{what}"))
            }
            LimitScope::UserInAccount(at, _) => (
                format!("a user in account {}", self.policy().accounts[at].name),
                format!("accounts.{what}_per_user"),
            ),
            LimitScope::UserInQos(at, _) => {
                (format!("a user in QOS {}", self.policy().qos[at].name), format!("qos.{what}_per_user"))
            }
            LimitScope::Qos(at) => (format!("QOS {}", self.policy().qos[at].name), format!("qos.{what}")),
            LimitScope::Reservation(_) => ("a reservation".to_owned(), what.to_owned()),
        };
        format!("{whose} may have {} ({key} in dc.toml)", count(max, unit))
    }

    /// Refuses a job that would exceed a limit. The job's cores, GPUs and runs only need to fit while nothing else
    /// runs. `uncounted`: other jobs that arrive with it.
    pub(crate) fn check_limits(
        &self,
        limit_counters: &[usize],
        uncounted: JobLoad,
        job: JobLoad,
    ) -> Result<(), String> {
        for LimitCounter { scope, limits, load } in limit_counters.iter().map(|at| self.limit_counter(*at)) {
            for ((unit, key), max, has, more) in [
                (("job", "jobs"), limits.jobs, load.jobs + uncounted.jobs, job.jobs),
                (("subtask", "subtasks"), limits.subtasks, load.subtasks + uncounted.subtasks, job.subtasks),
                (("byte", "bytes"), limits.bytes, load.bytes + uncounted.bytes, job.bytes),
                (LimitedResource::Cores.unit_and_config_key(), limits.cores, 0, job.cores),
                (LimitedResource::Gpus.unit_and_config_key(), limits.gpus, 0, job.gpus),
                (LimitedResource::Runs.unit_and_config_key(), limits.runs, 0, job.runs),
            ] {
                let Some(max) = max.filter(|max| has + more > *max) else { continue };
                let limit = self.limit_text(*scope, (unit, key), max);
                return Err(if more > max {
                    format!("the job needs {}, and {limit}: submit a smaller one", count(more, unit))
                } else {
                    format!("{limit}, and {} in use: submit the job when others have ended", count_is(has))
                });
            }
        }
        Ok(())
    }

    /// Returns the pending reason if one of these limits leaves a job less than the least that it needs.
    pub(crate) fn blocking_limit_reason(
        &self,
        limit_counters: &[usize],
        least: impl Fn(LimitedResource) -> u64,
    ) -> Option<PendingReason> {
        for at in limit_counters {
            let counter = self.limit_counter(*at);
            for kind in LimitedResource::ALL {
                if let Some((max, used)) = counter.limit_and_usage(kind)
                    && max.saturating_sub(used) < least(kind)
                {
                    let limit = self.limit_text(counter.scope, kind.unit_and_config_key(), max);
                    let text = format!("{limit}, and {} in use", count_is(used));
                    return Some(PendingReason { code: counter.slurm_reason_code(kind), text });
                }
            }
        }
        None
    }
}
