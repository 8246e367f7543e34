//! The jobs that occupy this node ([`dc_model::cluster::occupancy`]), and when their prologs and epilogs run.
//! docs/design/occupancy-states.md has the table.

mod files;
mod table;

pub use table::NodeOccupancies;

use super::hooks::{job_variables, run_once};
use super::{NodeDaemon, WorkerMessage};
use dc_model::cluster::FromNode;
use dc_model::cluster::occupancy::{OccupancyOrder, OccupancyPhase, OccupancyReport};
use files::JobHook;
use table::{NodeOccupancy, OccupancyStage};
use tracing::{info, warn};

/// How long an epilog waits for starters that only have output to deliver, in ns.
const STARTER_EXIT_WAIT_NS: u64 = 3_000_000_000;

/// Until when the epilog of a job waits for a starter that has only output left. A starter whose reader has died stays
/// much longer, and must not delay the epilog of each later job.
fn end_of_wait_for_output(job_ended_ns: u64, starter_idle_since_ns: Option<u64>) -> u64 {
    let since_ns = starter_idle_since_ns.unwrap_or(job_ended_ns);
    since_ns.min(job_ended_ns) + STARTER_EXIT_WAIT_NS
}

impl NodeDaemon {
    /// Starts the hooks that are due, and tells the scheduler of changes.
    pub(super) fn advance_occupancies(&mut self, now: u64) {
        for number in self.system.occupancies.waiting() {
            let Some(entry) = self.system.occupancies.get(number) else { continue };
            match entry.stage {
                OccupancyStage::BeforeProlog if self.may_run_prolog(entry) => {
                    self.start_hook(number, JobHook::Prolog)
                }
                OccupancyStage::Running if self.epilog_due_ns(entry).is_some_and(|due| due <= now) => {
                    self.start_hook(number, JobHook::Epilog)
                }
                _ => {}
            }
        }
    }

    pub(super) fn occupancies_deadline_ns(&self) -> Option<u64> {
        let waiting = self.system.occupancies.all().filter(|it| it.stage == OccupancyStage::Running);
        waiting.filter_map(|entry| self.epilog_due_ns(entry)).min()
    }

    fn may_run_prolog(&self, entry: &NodeOccupancy) -> bool {
        let is_over = |number: &u64| {
            self.system
                .occupancies
                .get(*number)
                .is_none_or(|it| it.stage == OccupancyStage::Done || it.record.end.is_none())
        };
        let is_closing =
            self.agent.jobs.get(&entry.record.occupancy.uuid).is_some_and(|job| job.is_closing());
        (entry.record.end.is_some() || !is_closing) && entry.earlier_epilogs.iter().all(is_over)
    }

    /// When an epilog runs at the latest. It waits for the job's starter, and for those that are closing, among which
    /// are the job's steps. `None` while the job has not left.
    fn epilog_due_ns(&self, entry: &NodeOccupancy) -> Option<u64> {
        let (ended_ns, own) = (entry.ended_ns?, entry.record.occupancy.uuid);
        if self.system.settings.hooks.epilog.is_none() {
            return Some(0);
        }
        let has_left = self.system.occupancies.current().all(|it| it.uuid != own);
        let stall_ns = self.system.settings.stall_timeout_ns();
        let mut due_ns = 0;
        for (uuid, job) in &self.agent.jobs {
            let is_awaited = job.is_closing() || *uuid == own && has_left;
            if is_awaited && job.may_have_processes() {
                due_ns = due_ns.max(ended_ns + stall_ns.max(STARTER_EXIT_WAIT_NS));
            } else if is_awaited {
                due_ns = due_ns.max(end_of_wait_for_output(ended_ns, job.idle_since_ns()));
            }
        }
        Some(due_ns)
    }

    fn start_hook(&mut self, number: u64, hook: JobHook) {
        let system = &mut self.system;
        let Some(entry) = system.occupancies.get_mut(number) else { return };
        let record = entry.record.clone();
        let (stage, program, end) = match hook {
            JobHook::Prolog => {
                let is_needed = record.needs_prolog && record.end.is_none();
                (OccupancyStage::Prolog, system.settings.hooks.prolog.clone().filter(|_| is_needed), None)
            }
            JobHook::Epilog => (OccupancyStage::Epilog, system.settings.hooks.epilog.clone(), record.end),
        };
        entry.stage = stage;
        let failure = entry.failure.clone();
        let task = record.occupancy.task.map(|index| format!("_{index}")).unwrap_or_default();
        let name = format!("{} of job {}{task}", hook.name(), record.occupancy.job);
        let env = job_variables(&record, end, &system.hardware.inventory.host);
        let command = program.map(|it| system.hook_command(name, &it, Some(record.occupancy.uid), env));
        let (files, has_epilog) = (system.occupancies.files.clone(), system.settings.hooks.epilog.is_some());
        system.workers.start_on_own_thread(move || {
            let ended = match hook {
                JobHook::Prolog if !failure.is_empty() => Err(failure),
                JobHook::Prolog if has_epilog => files.sync(number),
                _ => Ok(()),
            };
            let ended = ended.and_then(|()| run_once(command.as_ref(), &files.result_path(number, hook)));
            WorkerMessage::JobHookEnded(number, ended)
        });
    }

    pub(super) fn on_job_hook_ended(&mut self, number: u64, ended: Result<(), String>, now: u64) {
        let Some(entry) = self.system.occupancies.get_mut(number) else { return };
        let was_prolog = entry.stage == OccupancyStage::Prolog;
        entry.stage = if was_prolog { OccupancyStage::Running } else { OccupancyStage::Done };
        if let Err(reason) = ended {
            warn!("{reason}");
            entry.failure = reason;
        }
        let mut state = entry.state();
        if !state.failure.is_empty()
            && let Some(drain) = self.system.checks.check_disks(now)
        {
            self.agent.send_if_accepted(&mut self.system, &drain, now);
        }
        if was_prolog {
            // The scheduler learns from this phase that the prolog has ended, also if it has ordered the end since.
            state.phase = OccupancyPhase::Running;
        }
        let report = FromNode::Occupancy(OccupancyReport::Changed { number, state });
        if self.system.occupancies.is_listed {
            self.agent.send_if_accepted(&mut self.system, &report, now);
        }
    }
}

impl super::NodeSystem {
    /// The list of occupancies for a scheduler that has just accepted this node, if this node needs orders for them.
    pub(super) fn list_occupancies(&mut self) -> Option<FromNode> {
        let mut all = Vec::new();
        for entry in self.occupancies.all() {
            all.push((entry.record.occupancy.clone(), entry.state()));
        }
        self.occupancies.is_listed = self.settings.needs_occupancies() || !all.is_empty();
        self.occupancies.is_listed.then_some(FromNode::Occupancy(OccupancyReport::List(all)))
    }

    pub(super) fn on_occupancy_order(&mut self, order: OccupancyOrder, now: u64) {
        match order {
            OccupancyOrder::Begin(record) => {
                info!(job = %record.occupancy.job, task = record.occupancy.task, "occupies this node");
                self.occupancies.begin(*record, self.settings.exec.is_some());
            }
            OccupancyOrder::End { number, status } => self.occupancies.end(number, status, now),
            OccupancyOrder::Forget { number } => self.occupancies.forget(number),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_output_of_an_earlier_job_delays_no_epilog() {
        let ended_ns = 10 * STARTER_EXIT_WAIT_NS;
        let long_before_ns = ended_ns - STARTER_EXIT_WAIT_NS;
        assert_eq!(end_of_wait_for_output(ended_ns, Some(long_before_ns)), ended_ns);
        for idle_since_ns in [None, Some(ended_ns), Some(2 * ended_ns)] {
            assert_eq!(end_of_wait_for_output(ended_ns, idle_since_ns), ended_ns + STARTER_EXIT_WAIT_NS);
        }
    }
}
