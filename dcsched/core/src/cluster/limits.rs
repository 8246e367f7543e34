//! Counts of jobs, subtasks, bytes and cores against the limits of users, queues and accounts.

use super::order::{Line, Order};
use super::policy::Limits;
use dc_model::cluster::Wants;

/// Jobs in allocations that a user may have, however low the limit on jobs is.
const STEPS_MIN: u64 = 1000;

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Load {
    pub jobs: u64,
    pub subtasks: u64,
    pub bytes: u64,
    pub cores: u64,
}

impl Load {
    /// Of a job without cores.
    pub fn of(wants: &Wants, record_bytes: usize) -> Self {
        let bytes = (record_bytes + wants.inputs.len() + wants.state.len()) as u64;
        Self { jobs: 1, subtasks: wants.ticket.subtasks.into(), bytes, cores: 0 }
    }

    /// Replaces one summand of this sum.
    pub fn replace(&mut self, old: Self, new: Self) {
        self.jobs = self.jobs - old.jobs + new.jobs;
        self.subtasks = self.subtasks - old.subtasks + new.subtasks;
        self.bytes = self.bytes - old.bytes + new.bytes;
        self.cores = self.cores - old.cores + new.cores;
    }
}

/// The jobs that a limit applies to. Queues and accounts are indices in the policy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Scope {
    User(u32),
    /// A user's jobs in allocations. They count apart, so that waiting jobs do not make a running script fail.
    Steps(u32),
    UserIn(usize, u32),
    AccountIn(usize, usize),
    Account(usize),
}

#[derive(Debug)]
pub(super) struct Tally {
    scope: Scope,
    pub limits: Limits,
    pub load: Load,
}

impl Tally {
    pub fn cores_left(&self) -> u64 {
        self.limits.cores.map_or(u64::MAX, |max| max.saturating_sub(self.load.cores))
    }
}

impl Order {
    /// Finds or creates a tally.
    pub(super) fn tally(&mut self, scope: Scope) -> usize {
        let (policy, half) = (&self.policy, |max: Option<u64>| max.map(|max| max.div_ceil(2)));
        *self.tally_index.entry(scope).or_insert_with(|| {
            let limits = match scope {
                Scope::User(_) => policy.user,
                Scope::Steps(_) => Limits {
                    jobs: half(policy.user.jobs).map(|max| max.max(STEPS_MIN)),
                    subtasks: half(policy.user.subtasks),
                    bytes: half(policy.user.bytes),
                    cores: None,
                },
                Scope::UserIn(queue, _) => policy.queues[queue].per_user,
                Scope::AccountIn(queue, _) => policy.queues[queue].per_account,
                Scope::Account(account) => policy.accounts[account].limits,
            };
            self.tallies.push(Tally { scope, limits, load: Load::default() });
            self.tallies.len() - 1
        })
    }

    pub(super) fn load_of_queue(&self, queue: usize) -> Load {
        let mut sum = Load::default();
        for (_, at) in self.tally_index.range(Scope::AccountIn(queue, 0)..Scope::AccountIn(queue + 1, 0)) {
            sum.replace(Load::default(), self.tallies[*at].load);
        }
        sum
    }

    /// A limit in words, with its key.
    fn limit_text(&self, scope: Scope, what: &str, max: u64) -> String {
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
        };
        format!("{whose} may have {max} {what} ({key} in dc.toml)")
    }

    /// Refuses a job that would exceed a limit. Its cores only need to fit while nothing else runs.
    /// `uncounted`: other jobs that arrive with it.
    pub(super) fn check_limits(&self, tallies: &[usize], uncounted: Load, job: Load) -> Result<(), String> {
        for Tally { scope, limits, load } in tallies.iter().map(|at| &self.tallies[*at]) {
            for (what, max, has, more) in [
                ("jobs", limits.jobs, load.jobs + uncounted.jobs, job.jobs),
                ("subtasks", limits.subtasks, load.subtasks + uncounted.subtasks, job.subtasks),
                ("bytes", limits.bytes, load.bytes + uncounted.bytes, job.bytes),
                ("cores", limits.cores, 0, job.cores),
            ] {
                let Some(max) = max.filter(|max| has + more > *max) else { continue };
                let limit = self.limit_text(*scope, what, max);
                return Err(if more > max {
                    format!("the job needs {more} {what}, and {limit}: submit a smaller one")
                } else {
                    format!("{limit}, and {has} are in use: submit the job when others have ended")
                });
            }
        }
        Ok(())
    }

    /// The limit that keeps a line from getting this many more cores, in words.
    pub(super) fn core_limit_met(&self, line: &Line, cores: u64) -> Option<String> {
        let tally = line.tallies.iter().map(|at| &self.tallies[*at]).find(|it| it.cores_left() < cores)?;
        let limit = self.limit_text(tally.scope, "cores", tally.limits.cores?);
        Some(format!("{limit}, and {} are in use", tally.load.cores))
    }
}
