//! When the prolog, the epilog and the health check run, and how a failure reaches dcsched, which drains the
//! node. docs/design/node-states.md has the table.

use super::hook_process::HookCommand;
use super::{NodeDaemon, NodeSystem, WorkerMessage};
use dc_model::JobUuid;
use dc_spool::layout::{DIR_MODE, FILE_MODE};
use dc_sys::files::{FileError, OpenDir};
use nix::unistd::User;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::warn;

/// The directory with a file for each job whose epilog is still to run; it holds the job's variables.
const EPILOGS_DIR: &str = "epilogs";

#[derive(Clone, Copy, Debug)]
pub enum HookKind {
    Prolog(JobUuid),
    Epilog(JobUuid),
    Health,
}

#[derive(Debug, Default)]
pub struct HookState {
    is_checking: bool,
    /// When the last health check ended.
    checked_ns: Option<u64>,
    epilogs: BTreeSet<JobUuid>,
}

impl HookState {
    pub fn awaits_first_health_check(&self) -> bool {
        self.is_checking && self.checked_ns.is_none()
    }

    pub fn is_in_epilog(&self, job: JobUuid) -> bool {
        self.epilogs.contains(&job)
    }
}

impl NodeDaemon {
    /// Runs the epilogs of jobs that ended while no dcd ran.
    pub(super) fn run_missed_epilogs(&mut self) {
        for marker_file in
            fs::read_dir(self.system.state.path().join(EPILOGS_DIR)).into_iter().flatten().flatten()
        {
            let job = marker_file.file_name().to_str().and_then(JobUuid::parse);
            if let Some(job) = job.filter(|job| !self.agent.jobs.contains_key(job)) {
                self.system.run_epilog(job);
            }
        }
    }

    pub(super) fn on_hook_ended(&mut self, kind: HookKind, ended: Result<(), String>, now: u64) {
        if let Err(reason) = &ended {
            warn!("{reason}");
            self.agent.request_drain(&mut self.system, reason.clone(), now);
        }
        match (kind, ended) {
            (HookKind::Prolog(_), Ok(())) => {}
            (HookKind::Prolog(job), Err(reason)) => {
                self.agent.on_opened(&mut self.system, job, Err(reason.into()), now);
            }
            (HookKind::Epilog(job), _) => {
                self.system.hooks.epilogs.remove(&job);
                self.agent.open_again(&mut self.system, job, now);
            }
            (HookKind::Health, _) => {
                (self.system.hooks.is_checking, self.system.hooks.checked_ns) = (false, Some(now))
            }
        }
    }
}

impl NodeSystem {
    pub(super) fn hook_command(&self, name: String, program: Option<&PathBuf>) -> Option<HookCommand> {
        Some(HookCommand {
            name,
            program: program?.clone(),
            env: vec![format!("DC_NODELIST={}", self.settings.name)],
            timeout: Duration::from_millis(self.settings.hooks.timeout_ms),
        })
    }

    /// Runs the job's prolog on a worker thread, and then calls `open` if the prolog succeeded.
    pub(super) fn run_prolog_then_open(
        &self,
        job: JobUuid,
        id: u64,
        uid: u32,
        open: impl FnOnce() -> WorkerMessage + Send + 'static,
    ) {
        let prolog = self.hook_command(format!("prolog of job {id}"), self.settings.hooks.prolog.as_ref());
        let state = self.settings.hooks.epilog.is_some().then(|| self.state.path().to_owned());
        if prolog.is_none() && state.is_none() {
            return self.workers.start(open);
        }
        self.workers.start_on_own_thread(move || {
            let env = job_variables(id, uid);
            let recorded = state.map_or(Ok(()), |state| record_pending_epilog(&state, job, &env));
            let recorded = recorded.map_err(|error| format!("epilog of job {id}: {error}"));
            match recorded
                .and_then(|()| prolog.map_or(Ok(()), |prolog| run_hook_with_job_variables(prolog, &env)))
            {
                Ok(()) => open(),
                failed => WorkerMessage::HookEnded(HookKind::Prolog(job), failed),
            }
        });
    }

    /// Runs the epilog, once no process of the job is left on this node.
    pub(super) fn run_epilog(&mut self, job: JobUuid) {
        let Some(mut epilog) =
            self.hook_command("epilog of job ".to_owned(), self.settings.hooks.epilog.as_ref())
        else {
            return;
        };
        if !self.hooks.epilogs.insert(job) {
            return;
        }
        let marker_file = self.state.path().join(EPILOGS_DIR).join(job.to_string());
        self.workers.start_on_own_thread(move || {
            let ended = fs::read_to_string(&marker_file).map_or(Ok(()), |env| {
                epilog.name.extend(env.lines().find_map(|line| line.strip_prefix("DC_JOB_ID=")));
                run_hook_with_job_variables(epilog, &env)
            });
            let _ = fs::remove_file(marker_file);
            WorkerMessage::HookEnded(HookKind::Epilog(job), ended)
        });
    }

    pub(super) fn health_check_due_ns(&self) -> Option<u64> {
        let hooks = &self.settings.hooks;
        let due = self.hooks.checked_ns.map_or(0, |last| last + hooks.health_interval_ms * 1_000_000);
        (hooks.health.is_some() && !self.hooks.is_checking).then_some(due)
    }

    pub(super) fn maybe_check_health(&mut self, now: u64) {
        if self.health_check_due_ns().is_some_and(|due| due <= now)
            && let Some(check) =
                self.hook_command("health check".to_owned(), self.settings.hooks.health.as_ref())
        {
            self.hooks.is_checking = true;
            self.workers.start_on_own_thread(move || WorkerMessage::HookEnded(HookKind::Health, check.run()));
        }
    }
}

/// Formats a job's environment variables for the prolog and epilog, one per line. The job's user controls none of their
/// values.
fn job_variables(id: u64, uid: u32) -> String {
    let user = User::from_uid(uid.into()).ok().flatten().map_or_else(|| uid.to_string(), |user| user.name);
    format!("DC_JOB_ID={id}\nDC_JOB_UID={uid}\nDC_JOB_USER={user}\n")
}

fn run_hook_with_job_variables(mut hook: HookCommand, job_variables: &str) -> Result<(), String> {
    hook.env.extend(job_variables.lines().map(str::to_owned));
    hook.run()
}

fn record_pending_epilog(state: &Path, job: JobUuid, job_variables: &str) -> Result<(), FileError> {
    let mut file = OpenDir::open(state)?.open_or_create_subdir(EPILOGS_DIR, DIR_MODE)?.new_file(FILE_MODE)?;
    file.append(job_variables.as_bytes())?;
    file.commit(job.to_string())
}
