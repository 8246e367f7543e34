//! The placeholder job that holds the allocation of salloc, or of an srun outside a job. Its script only waits, and
//! ends on a signal or when this process is gone.

use super::sbatch::{error, meaning};
use crate::commands::batch::options::Options;
use crate::commands::batch::record::From;
use crate::commands::batch::request::Request;
use crate::commands::batch::script::Script;
use crate::commands::{SchedArgs, filter};
use crate::run::prepare::Surroundings;
use crate::signals::Signals;
use dc_cli::Failed;
use dc_cli::say;
use dc_client::environment::is_of_script;
use dc_client::follow::{Follower, Update};
use dc_client::mailbox::Mailbox;
use dc_client::{
    ALLOCATION_VARIABLE, ClusterError, Connection, Interrupt, Named, PATIENCE_BEFORE, Submission, Target,
};
use dc_model::cluster::client::WhichJob;
use dc_model::cluster::{FromClient, Inquiry};
use dc_model::slurm::job_and_task;
use dc_model::{Record, exit};
use nix::libc::{SIGTERM, SIGURG, SIGWINCH};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::ffi::OsString;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The placeholder's script: SIGURG ends it with success, SIGWINCH with failure. Both are ignored until their traps are
/// set, so they can be sent repeatedly.
const SCRIPT: &str = "trap : HUP INT USR1 USR2; trap 'kill $!; exit 0' URG; trap 'kill $!; exit 1' WINCH; \
                      while :; do sleep 86400 & wait; kill $!; done";
const SIGNAL_AGAIN: Duration = Duration::from_millis(50);
/// How long a job may wait for cores before the user is told that it is queued.
const TOLD_AFTER: Duration = Duration::from_secs(1);
/// Variables that describe the script's own process. Commands outside the script do not get them.
const OF_SCRIPT_ONLY: [&str; 5] =
    ["SLURM_PROCID", "SLURM_LOCALID", "SLURM_NODEID", "SLURM_GTIDS", "SLURM_CPUS_ON_NODE"];

pub type Variables = Vec<(OsString, OsString)>;

/// A placeholder job that has been granted its cores.
pub struct Holder {
    pub id: u64,
    pub variables: Variables,
    /// Sends the thread that follows the job whether to end it with success.
    verdict: Mailbox<bool>,
    /// Receives the job's exit status.
    pub ended: Mailbox<u8>,
    thread: std::thread::JoinHandle<()>,
}

/// A placeholder job that has been submitted and waits for cores.
pub struct Pending {
    pub id: u64,
    target: Arc<Target>,
    follower: Follower,
}

/// Finds the scheduler for a command that runs in this allocation.
pub fn target(at: &Surroundings, allocation: Option<u64>) -> Result<Target, Failed> {
    let var = |name: &str| match allocation.filter(|_| name == ALLOCATION_VARIABLE) {
        Some(id) => Some(id.to_string().into()),
        None => at.var(name).map(ToOwned::to_owned),
    };
    let found = Target::find(Named::Elsewhere, &dc_config::Surroundings::of(var), var, &at.cwd)?;
    let target = found.map_or_else(|| SchedArgs::default().target(), Ok)?;
    Ok(Target { outage_wait: Some(super::outage::WAIT), ..target })
}

/// Fetches the environment variables for a command in the running job with this `SLURM_JOB_ID`.
pub fn variables(target: &Target, id: u64, signals: &Signals) -> Result<Variables, ClusterError> {
    let (job, task) = job_and_task(id);
    let ask = |connection: &mut Connection| {
        connection.order(|request| FromClient::Inquire { request, inquiry: Inquiry::Variables { job, task } })
    };
    let (_, text) = Connection::until_answered(None, target, PATIENCE_BEFORE, signals, ask)?;
    let all = text.split('\0').filter_map(|entry| entry.split_once('='));
    Ok(all
        .filter(|(name, _)| !OF_SCRIPT_ONLY.contains(name))
        .map(|(name, value)| (name.into(), value.into()))
        .collect())
}

/// Replaces the variables of the enclosing job with `variables`.
pub fn enter(at: &mut Surroundings, variables: &Variables) {
    let is_old = |name: &OsString| {
        is_of_script(name)
            || ["SLURM_NTASKS", "SLURM_NPROCS"].iter().chain(&OF_SCRIPT_ONLY).any(|old| name == old)
            || variables.iter().any(|(new, _)| new == name)
    };
    at.vars.retain(|(name, _)| !is_old(name));
    at.vars.extend(variables.iter().cloned());
}

impl Pending {
    /// Submits the placeholder job, and also returns its number of tasks. A detached job stays until it is cancelled.
    pub fn submit(
        options: &Options,
        at: &Surroundings,
        name: &str,
        is_detached: bool,
    ) -> Result<(Self, u32), Failed> {
        let mut options =
            Options { error: None, input: None, export: None, no_requeue: true, ..options.clone() };
        (options.output, options.chdir) = (Some("/dev/null".to_owned()), Some("/".to_owned()));
        meaning::apply(&mut options, name)?.iter().for_each(|text| say(name, &format!("Warning: {text}")));
        let (ticket, policy) =
            options.policy.read(options.queue.as_deref(), options.account.as_deref()).map_err(error)?;
        let (target, named) =
            (target(at, None)?, filter::hosts(options.nodelist.iter().chain(&options.exclude))?);
        let nodes =
            |connection: &mut Connection| connection.queue_nodes(&ticket, policy.as_deref(), &named, &());
        let (connection, nodes) = Connection::until_answered(None, &target, PATIENCE_BEFORE, &(), nodes)?;
        let vars = at.vars.iter().filter(|(name, _)| name == "PATH").cloned().collect();
        let from = From { cwd: at.cwd.clone(), vars, scheduler: None, config: None };
        let Request { record, mut wants, layout, .. } =
            Request::new(&Script::wrap(SCRIPT.as_ref()), &[], &options, &nodes, from)?;
        wants.detached = is_detached;
        let (connection, accepted, attached) =
            Submission::new(&record, wants)?.send_and_attach(connection, &target, &())?;
        accepted.warning.iter().for_each(|text| say(name, &format!("Warning: {text}")));
        let target = Arc::new(target);
        let follower = Follower::new(connection, Arc::clone(&target), record.uuid, attached)?;
        Ok((Self { id: accepted.id, target, follower }, layout.tasks))
    }

    /// Waits until the job runs, and returns its variables. Calls `notify` if that takes a while.
    pub fn wait(
        &mut self,
        patience_s: Option<u32>,
        signals: &Signals,
        tell: impl FnOnce(),
    ) -> Result<Variables, Failed> {
        let (began, id, mut tell) = (Instant::now(), self.id, Some(tell));
        let revoked = format!("Job allocation {id} has been revoked");
        let failed = loop {
            for update in self.follower.turn() {
                match update {
                    Update::Record(_, Record::Launched { .. }) | Update::State(..) => {
                        // The job may have been stopped meanwhile; then its end is the next update.
                        match variables(&self.target, id, signals) {
                            Err(ClusterError::Refused { .. } | ClusterError::Signal(_)) => {}
                            found => return Ok(found?),
                        }
                    }
                    Update::Ended(_) => return Err(Failed::Status(1, revoked)),
                    Update::Failed(why) => return Err(Failed::own(why.to_string())),
                    _ => {}
                }
            }
            if signals.interrupted().is_some() {
                break Failed::Status(1, revoked);
            }
            if patience_s.is_some_and(|seconds| began.elapsed().as_secs() >= seconds.max(1).into()) {
                break Failed::own("Requested nodes are busy");
            }
            if let Some(tell) = tell.take_if(|_| began.elapsed() >= TOLD_AFTER) {
                tell();
            }
            self.pause(signals.as_fd(), TOLD_AFTER / 4);
        };
        let job = WhichJob::Id(id);
        Connection::dial(&self.target)?.order(|request| FromClient::Stop {
            request,
            job,
            reason: 3,
            signal: SIGTERM as u8,
        })?;
        Err(failed)
    }

    fn pause(&mut self, bell: BorrowedFd<'_>, most: Duration) {
        self.follower.flush();
        let (connection, timeout) = self.follower.interest();
        let timeout = PollTimeout::try_from(timeout.min(most)).unwrap_or(PollTimeout::MAX);
        // Errors such as EINTR are ignored: the caller checks all inputs next.
        let _ = poll(&mut [connection, PollFd::new(bell, PollFlags::POLLIN)], timeout);
    }

    /// Follows the job until it ends, and returns its status. A message in `success_mailbox` ends it.
    fn follow(mut self, verdict: &Mailbox<bool>) -> u8 {
        let (mut verdicts, mut sent) = (Vec::new(), None::<Instant>);
        loop {
            for update in self.follower.turn() {
                match update {
                    Update::Ended(status) => return status,
                    Update::Failed(_) => return exit::DC_ERROR,
                    _ => {}
                }
            }
            verdict.drain(&mut verdicts);
            let is_due =
                self.follower.is_connected() && sent.is_none_or(|sent| sent.elapsed() >= SIGNAL_AGAIN);
            if let Some(has_succeeded) = verdicts.first().filter(|_| is_due) {
                self.follower.signal(if *has_succeeded { SIGURG } else { SIGWINCH } as u8, true, false);
                sent = Some(Instant::now());
            }
            if !verdicts.is_empty() {
                self.follower.limit_patience();
            }
            self.pause(verdict.as_fd(), if verdicts.is_empty() { Duration::MAX } else { SIGNAL_AGAIN });
        }
    }

    /// Starts a thread that keeps following the running job.
    pub fn keep(self, variables: Variables) -> Result<Holder, Failed> {
        let no_thread = |why| Failed::own(format!("cannot follow the job: {why}"));
        let (id, verdict, ended) =
            (self.id, Mailbox::new().map_err(no_thread)?, Mailbox::new().map_err(no_thread)?);
        let (theirs, told) = (verdict.clone(), ended.clone());
        let thread =
            std::thread::Builder::new().spawn(move || told.push(self.follow(&theirs))).map_err(no_thread)?;
        Ok(Holder { id, variables, verdict, ended, thread })
    }
}

impl Holder {
    /// Submits the job and waits for it, with srun's messages.
    pub fn acquire(
        options: &Options,
        at: &Surroundings,
        name: &str,
        is_quiet: bool,
        patience_s: Option<u32>,
        signals: &Signals,
    ) -> Result<Self, Failed> {
        let (mut pending, _) = Pending::submit(options, at, name, false)?;
        let (id, mut has_waited) = (pending.id, false);
        let tell = |text: &str| (!is_quiet).then(|| say(name, &format!("job {id} {text}")));
        let variables = pending
            .wait(patience_s, signals, || has_waited = tell("queued and waiting for resources").is_some())?;
        if has_waited {
            tell("has been allocated resources");
        }
        pending.keep(variables)
    }

    /// Ends the placeholder job, and waits until it has ended.
    pub fn release(self, has_succeeded: bool) {
        self.verdict.push(has_succeeded);
        let _ = crate::signals::let_end(|| self.thread.join());
    }
}
