//! The run of a batch script of dc that this process is in, as the scheduler knows it.

use crate::process_env::ProcessEnv;
use crate::signals::{has_received, with_signals_unblocked};
use dc_client::{
    ClusterError, REQUEST_RETRY_TIMEOUT, SchedulerAddressSource, SchedulerConnection, SchedulerTarget,
};
use dc_config::UserDirs;
use dc_model::cluster::script_run::{DoneStep, ScriptRunState};
use dc_model::cluster::{Change, FromClient};
use dc_model::job::Array;
use dc_model::{JobUuid, SubtaskId};
use nix::sys::signal::Signal;
use std::ffi::OsStr;
use std::time::Duration;

/// How long a command waits for the signal that stops its script. A request to save may come first.
const STOP_SIGNAL_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub struct ScriptRun {
    target: SchedulerTarget,
    job: JobUuid,
    subtask: SubtaskId,
}

impl ScriptRun {
    /// `None` outside a script of dc, and in a task of its steps.
    pub fn find(at: &ProcessEnv) -> Option<Self> {
        if !super::is_in_script(at) {
            return None;
        }
        let job = JobUuid::parse(at.var("DC_JOB_UUID")?.to_str()?)?;
        let subtask = SubtaskId(at.var("DC_SUBTASK")?.to_str()?.parse().ok()?);
        let var = |name: &str| at.var(name).map(OsStr::to_owned);
        let named = SchedulerAddressSource::FromEnvOrConfig;
        let target = SchedulerTarget::find(named, &UserDirs::from_variables(var), var, &at.cwd).ok()??;
        Some(Self { target, job, subtask })
    }

    /// Asks the scheduler, and waits for one that is away.
    fn ask<T>(
        &self,
        question: impl Fn(&mut SchedulerConnection) -> Result<T, ClusterError>,
    ) -> Result<T, ClusterError> {
        let retry = || {
            SchedulerConnection::retry_until_answered(
                None,
                &self.target,
                REQUEST_RETRY_TIMEOUT,
                &(),
                &question,
            )
        };
        let (connection, answer) = with_signals_unblocked(retry)?;
        connection.close();
        Ok(answer)
    }

    /// Fetches the script's state, with its finished steps of this command.
    pub(crate) fn state(&self, command: Option<u64>) -> Result<ScriptRunState, ClusterError> {
        self.ask(|connection| connection.script_run(self.job, self.subtask, command))
    }

    /// The time until the script's limit. Asks only once, and leaves this thread's signals blocked.
    pub(crate) fn time_left(&self) -> Option<Duration> {
        let mut connection = SchedulerConnection::connect(&self.target).ok()?;
        let state = connection.script_run(self.job, self.subtask, None).ok()?;
        connection.close();
        state.time_left_ns.map(Duration::from_nanos)
    }

    /// Returns once the scheduler has the step on disk.
    pub(crate) fn record_done_step(&self, step: &DoneStep) -> Result<(), ClusterError> {
        let send = |connection: &mut SchedulerConnection| {
            connection.request_text(|request| FromClient::StepDone {
                request,
                job: self.job,
                subtask: self.subtask,
                step: step.clone(),
            })?;
            Ok(())
        };
        // The first try keeps signals blocked, so that a stop of the script at this moment does not lose the record.
        match SchedulerConnection::connect(&self.target).and_then(|mut connection| send(&mut connection)) {
            Ok(()) => Ok(()),
            Err(_) => self.ask(send),
        }
    }

    /// Has the script, or this task of its array, stopped and queued again.
    pub(crate) fn requeue(&self) -> Result<(), ClusterError> {
        let Some((id, task)) = self.target.own_job else { return Ok(()) };
        let tasks = task.and_then(|index| Array::from_indices(vec![index]).ok());
        let change = Box::new(Change { requeue: true, tasks, ..Change::default() });
        self.ask(|connection| {
            connection.request_text(|request| FromClient::Change {
                request,
                jobs: vec![id],
                change: change.clone(),
            })
        })?;
        wait_for_stop_signal();
        Ok(())
    }

    /// Does not return while the script is about to be stopped for a killed or lost task of srun.
    pub fn wait_if_restarting(&self) {
        if !has_received(Signal::SIGTERM) && self.state(None).is_ok_and(|state| state.is_restarting) {
            wait_for_stop_signal();
        }
    }
}

/// Waits until the signal that stops the script ends this process, so that the script does not reach its next line.
fn wait_for_stop_signal() {
    if !has_received(Signal::SIGTERM) {
        with_signals_unblocked(|| std::thread::sleep(STOP_SIGNAL_TIMEOUT));
    }
}
