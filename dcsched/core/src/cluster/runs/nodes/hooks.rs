//! What follows from a node's reports on prologs and epilogs.

use super::start_failure::{self, abandoned_end_event, outcome_of_stop_before_start};
use crate::cluster::Cluster;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::preemption::preemptor;
use crate::cluster::runs::jobs::{allocation, replacement};
use crate::cluster::runs::occupancy::end;
use crate::cluster::runs::occupancy::launches::{inner_jobs_on, release_of_task};
use dc_model::cluster::occupancy::{OccupancyPhase, OccupancyReport, OccupancyState};
use dc_model::cluster::{JobKind, RunId, Target};
use dc_model::{JobId, NodeId, Outcome, StopReason, SubtaskId, Tick};
use dcsched_state::{ClusterAction, OccupancyKey, Tables};

const SIGTERM: u8 = 15;

/// Makes a running script or task wait for another node in place of this one.
fn give_up_further_node(tables: &mut Tables, run: RunId, node: NodeId, out: &mut Vec<ClusterAction>) {
    allocation::request_replacement_node(tables, run.job, node, out);
    if let Some(task) = tables.allocation_for_run(run)
        && let Some(Target { subtask: Some(subtask), .. }) = task.target()
        && task.holdings().skip(1).any(|holding| holding.node == node)
    {
        replacement::give_up_node(tables, run.job, subtask, node);
    }
}

impl Cluster {
    /// Whether a launch of a job, or of this subtask of it, waits for a prolog.
    #[must_use]
    pub fn waits_for_prolog(&self, job: JobId, only: Option<SubtaskId>) -> bool {
        self.held_launches.has_launch_of(job, only)
    }

    /// Takes a node from the jobs that waited for its prolog. The daemon has drained it.
    pub(crate) fn on_prolog_failed(
        &mut self,
        now: Tick,
        node: NodeId,
        occupant: RunId,
        why: &str,
        out: &mut Vec<ClusterAction>,
    ) {
        let id = occupant.job;
        let is_script = self.tables.is_script(id);
        let (scripts, mut others) = self.held_launches.drop_for_failed_prolog(occupant, node, is_script);
        others.extend(inner_jobs_on(&self.tables, occupant, node));
        // The ranks of a gang on other nodes are stopped by the loss of this one.
        self.held_launches.release_launches(&mut Effects::new(&mut self.tables, out), occupant);
        for other in others {
            // The job may have been forgotten while its launch waited.
            let Some(view) = self.tables.job(other) else { continue };
            self.on_node_refused_job(now, node, view.uuid(), why.to_owned(), out);
        }
        if !is_script {
            return;
        }
        start_failure::exclude_node(&mut self.tables, id, node, None, why.to_owned());
        preemptor::bar_from_preempting(&mut self.tables, id, None, out);
        let runs = match self.tables.decoded_job(id) {
            Some(job) => scripts.is_empty() && !job.is_idle(),
            None => false,
        };
        if runs {
            give_up_further_node(&mut self.tables, occupant, node, out);
        }
        // An srun or salloc has already got its list of nodes.
        let entry = &self.tables.jobs[id];
        let must_end = entry.kind == JobKind::Interactive && !(entry.resource_request.no_kill && runs);
        let release = scripts.first().and_then(|(subtask, _)| release_of_task(&self.tables, id, *subtask));
        let mut events = start_failure::unstarted_events(&self.tables, id, node, scripts);
        events.extend(release);
        self.step_job_with_events(now, id, events, out);
        if must_end {
            if let Some(live) = self.tables.jobs.live_mut(id) {
                live.faults_mut().is_node_down = true;
            }
            let why = format!("{}: {why}", self.tables.node_name(node));
            self.stop_job(now, id, StopReason::Error, why, out);
        }
    }

    /// Ends the attempts whose launches were withdrawn, and the occupancies that waited for the journal.
    pub(crate) fn advance_occupancies(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        self.held_launches.release_launches_of_continued_jobs(&mut Effects::new(&mut self.tables, out));
        while let Some((id, attempt)) = self.held_launches.pop_withdrawn() {
            let (subtask, _) = attempt;
            let outcome = outcome_of_stop_before_start(&self.tables, id, attempt);
            if self.tables.job_kind(id) == Some(JobKind::Array) {
                // The epilog of any other job gets the job's status.
                end::record_status_for_epilogs(&mut self.tables, id, subtask, Outcome::Signalled(SIGTERM));
            }
            let mut events = vec![abandoned_end_event(attempt, outcome)];
            events.extend(release_of_task(&self.tables, id, subtask));
            self.step_job_with_events(now, id, events, out);
        }
        self.forget_drained_occupancies(out);
    }

    pub(crate) fn on_occupancy_report(
        &mut self,
        now: Tick,
        node: NodeId,
        report: OccupancyReport,
        out: &mut Vec<ClusterAction>,
    ) {
        match report {
            OccupancyReport::List(all) => {
                if let Some(live) = self.tables.nodes.live(node)
                    && !live.has_listed_attempts()
                {
                    self.tables.occupancies.on_listed(node, all);
                }
            }
            OccupancyReport::Changed { number, state } => {
                self.on_occupancy_changed(now, (node, number), &state, out)
            }
        }
    }

    fn on_occupancy_changed(
        &mut self,
        now: Tick,
        (node, number): OccupancyKey,
        state: &OccupancyState,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(live) = self.tables.occupancies.get_mut((node, number)) else { return };
        live.set_state(state);
        let occupant = live.occupant();
        let phase = live.phase;
        if !self.tables.occupancies.is_tracked(node) {
            return;
        }
        match phase {
            OccupancyPhase::Running if state.failure.is_empty() => {
                self.held_launches.release_launches(&mut Effects::new(&mut self.tables, out), occupant)
            }
            OccupancyPhase::Running => self.on_prolog_failed(now, node, occupant, &state.failure, out),
            OccupancyPhase::Done => {
                self.on_epilog_ended((node, number), out);
            }
            OccupancyPhase::Prolog | OccupancyPhase::Epilog => {}
        }
    }
}
