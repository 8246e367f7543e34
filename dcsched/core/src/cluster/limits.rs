//! Counts of jobs, subtasks, bytes, cores, GPUs and runs against the limits of users, queues, accounts and QOS.

use super::order::Order;
use super::policy::Limits;
use super::standing::Barrier;
use dc_model::cluster::Wants;

/// Jobs in allocations that a user may have, however low the limit on jobs is.
const STEPS_MIN: u64 = 1000;

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Load {
    pub jobs: u64,
    pub subtasks: u64,
    pub bytes: u64,
    pub cores: u64,
    pub gpus: u64,
    /// 1 for a job that has cores; for an array its running tasks.
    pub runs: u64,
}

/// A resource that a job holds only while it runs. At such a limit the job waits instead of being refused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Held {
    Cores,
    Gpus,
    Runs,
}

impl Held {
    pub const ALL: [Self; 3] = [Self::Cores, Self::Gpus, Self::Runs];

    /// The resource's name in messages, and in keys of dc.toml.
    fn words(self) -> (&'static str, &'static str) {
        [("cores", "cores"), ("GPUs", "gpus"), ("running jobs", "running")][self as usize]
    }
}

impl Load {
    /// The load of a job that has no cores.
    pub fn of(wants: &Wants, record_bytes: usize) -> Self {
        let bytes = (record_bytes + wants.inputs.len() + wants.state.len()) as u64;
        Self { jobs: 1, subtasks: wants.ticket.subtasks.into(), bytes, ..Self::default() }
    }

    /// Replaces one summand of this sum.
    pub fn replace(&mut self, old: Self, new: Self) {
        self.jobs = self.jobs - old.jobs + new.jobs;
        self.subtasks = self.subtasks - old.subtasks + new.subtasks;
        self.bytes = self.bytes - old.bytes + new.bytes;
        self.cores = self.cores - old.cores + new.cores;
        self.gpus = self.gpus - old.gpus + new.gpus;
        self.runs = self.runs - old.runs + new.runs;
    }
}

/// The jobs that a limit applies to. Queues, accounts, QOS and reservations are indices in the policy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Scope {
    User(u32),
    /// A user's jobs in allocations. They count separately, so that pending jobs do not make a running script fail.
    Steps(u32),
    UserIn(usize, u32),
    AccountIn(usize, usize),
    Account(usize),
    UserInQos(usize, u32),
    Qos(usize),
    /// The jobs in an operator's reservation. This scope has no limits.
    Reservation(usize),
}

#[derive(Debug)]
pub(super) struct Tally {
    scope: Scope,
    pub limits: Limits,
    pub load: Load,
}

impl Tally {
    /// The limit on this resource, if there is one, and the amount in use.
    pub fn limit(&self, kind: Held) -> Option<(u64, u64)> {
        match kind {
            Held::Cores => self.limits.cores.map(|max| (max, self.load.cores)),
            Held::Gpus => self.limits.gpus.map(|max| (max, self.load.gpus)),
            Held::Runs => self.limits.runs.map(|max| (max, self.load.runs)),
        }
    }

    pub fn is_exceeded(&self) -> bool {
        Held::ALL.into_iter().filter_map(|kind| self.limit(kind)).any(|(max, used)| used > max)
    }

    /// The closest of Slurm's reasons for a job that waits at this limit.
    fn code(&self, kind: Held) -> &'static str {
        let codes = match self.scope {
            Scope::UserIn(..) | Scope::UserInQos(..) => {
                ["QOSMaxCpuPerUserLimit", "QOSMaxGRESPerUser", "QOSMaxJobsPerUserLimit"]
            }
            Scope::AccountIn(..) => ["MaxCpuPerAccount", "MaxGRESPerAccount", "MaxJobsPerAccount"],
            Scope::Qos(_) => ["QOSGrpCpuLimit", "QOSGrpGRES", "QOSGrpJobsLimit"],
            _ => ["AssocGrpCpuLimit", "AssocGrpGRES", "AssocGrpJobsLimit"],
        };
        codes[kind as usize]
    }
}

impl Order {
    /// Finds or creates the counter of a scope, and returns its index.
    pub(super) fn tally(&mut self, scope: Scope) -> usize {
        let (policy, half) = (&self.policy, |max: Option<u64>| max.map(|max| max.div_ceil(2)));
        *self.tally_index.entry(scope).or_insert_with(|| {
            let limits = match scope {
                Scope::User(_) => policy.user,
                Scope::Steps(_) => Limits {
                    jobs: half(policy.user.jobs).map(|max| max.max(STEPS_MIN)),
                    subtasks: half(policy.user.subtasks),
                    bytes: half(policy.user.bytes),
                    ..Limits::default()
                },
                Scope::UserIn(queue, _) => policy.queues[queue].per_user,
                Scope::AccountIn(queue, _) => policy.queues[queue].per_account,
                Scope::Account(account) => policy.accounts[account].limits,
                Scope::UserInQos(qos, _) => policy.qos[qos].per_user,
                Scope::Qos(qos) => policy.qos[qos].limits,
                Scope::Reservation(_) => Limits::default(),
            };
            self.tallies.push(Tally { scope, limits, load: Load::default() });
            self.tallies.len() - 1
        })
    }

    pub(super) fn load_of(&self, scope: Scope) -> Load {
        self.tally_index.get(&scope).map_or_else(Load::default, |at| self.tallies[*at].load)
    }

    pub(super) fn load_of_queue(&self, queue: usize) -> Load {
        let mut sum = Load::default();
        for (_, at) in self.tally_index.range(Scope::AccountIn(queue, 0)..Scope::AccountIn(queue + 1, 0)) {
            sum.replace(Load::default(), self.tallies[*at].load);
        }
        sum
    }

    /// Describes a limit for users, with its key in dc.toml.
    fn limit_text(&self, scope: Scope, (unit, what): (&str, &str), max: u64) -> String {
        let queue = |at: usize| &self.policy.queues[at].name;
        let (whose, key) = match scope {
            Scope::User(_) => ("a user".to_owned(), format!("limits.{what}")),
            Scope::Steps(_) => {
                ("the dcruns in a user's scripts".to_owned(), format!("half of limits.{what}"))
            }
            Scope::UserIn(at, _) => (format!("a user in queue {}", queue(at)), format!("{what}_per_user")),
            Scope::AccountIn(at, _) => {
                (format!("an account in queue {}", queue(at)), format!("{what}_per_account"))
            }
            Scope::Account(at) => {
                (format!("account {}", self.policy.accounts[at].name), format!("accounts.{what}"))
            }
            Scope::UserInQos(at, _) => {
                (format!("a user in QOS {}", self.policy.qos[at].name), format!("qos.{what}_per_user"))
            }
            Scope::Qos(at) => (format!("QOS {}", self.policy.qos[at].name), format!("qos.{what}")),
            Scope::Reservation(_) => ("a reservation".to_owned(), what.to_owned()),
        };
        format!("{whose} may have {max} {unit} ({key} in dc.toml)")
    }

    /// Refuses a job that would exceed a limit. The job's cores, GPUs and runs only need to fit while nothing else
    /// runs. `uncounted`: other jobs that arrive with it.
    pub(super) fn check_limits(&self, tallies: &[usize], uncounted: Load, job: Load) -> Result<(), String> {
        for Tally { scope, limits, load } in tallies.iter().map(|at| &self.tallies[*at]) {
            for (what, max, has, more) in [
                (("jobs", "jobs"), limits.jobs, load.jobs + uncounted.jobs, job.jobs),
                (("subtasks", "subtasks"), limits.subtasks, load.subtasks + uncounted.subtasks, job.subtasks),
                (("bytes", "bytes"), limits.bytes, load.bytes + uncounted.bytes, job.bytes),
                (Held::Cores.words(), limits.cores, 0, job.cores),
                (Held::Gpus.words(), limits.gpus, 0, job.gpus),
                (Held::Runs.words(), limits.runs, 0, job.runs),
            ] {
                let Some(max) = max.filter(|max| has + more > *max) else { continue };
                let limit = self.limit_text(*scope, what, max);
                return Err(if more > max {
                    format!("the job needs {more} {}, and {limit}: submit a smaller one", what.0)
                } else {
                    format!("{limit}, and {has} are in use: submit the job when others have ended")
                });
            }
        }
        Ok(())
    }

    /// The limit among these that keeps a job from getting the least that it needs.
    pub(super) fn limit_met(&self, tallies: &[usize], least: impl Fn(Held) -> u64) -> Option<Barrier> {
        let mut all = tallies.iter().flat_map(|at| Held::ALL.map(|kind| (&self.tallies[*at], kind)));
        all.find_map(|(tally, kind)| {
            let (max, used) =
                tally.limit(kind).filter(|(max, used)| max.saturating_sub(*used) < least(kind))?;
            let limit = self.limit_text(tally.scope, kind.words(), max);
            Some(Barrier { code: tally.code(kind), text: format!("{limit}, and {used} are in use") })
        })
    }
}
