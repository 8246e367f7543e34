//! Saves a run's timings for later predictions. They are only hints: a failure to save them does not change the exit
//! status.

use super::{Backend, RunLoop};
use crate::events::JsonEvent;
use crate::prepare::JobSetupError;
use crate::prepare::learned::{LearnedSplitAdvice, SlowNode, TimingSaveOutcome};
use crate::signals::with_signals_unblocked;
use crate::ui::reporter::Reporter;
use crate::ui::show;
use dc_model::exit;
use dc_spool::cost::CostStoreError;

impl<B: Backend> RunLoop<B> {
    /// Saves the kernel's measured time per cell.
    pub(super) fn save_cost_model(&mut self) {
        let reporter = self.backend.reporter();
        let saved = self
            .learning
            .as_ref()
            .map(|it| it.save_cost_model(reporter.job.measured_cost(), reporter.account.core_ns()));
        saved.and_then(Result::err).iter().for_each(|error| report_save_error(reporter, error));
    }

    /// Saves the measured run time of each subtask, if the job has succeeded.
    pub(super) fn save_subtask_times(&mut self, job_status: u8) -> TimingSaveOutcome {
        let reporter = &*self.backend.reporter();
        let save = reporter.run_options.save_cost.as_deref();
        let Some(learning) = self.learning.as_mut().filter(|_| job_status == exit::OK) else {
            let save_cost_error =
                save.map(|_| JobSetupError::Cost("--save-cost: nothing is written for this run".to_owned()));
            return TimingSaveOutcome { save_cost_error, ..TimingSaveOutcome::default() };
        };
        if reporter.record.options.node.mpi_time && !reporter.account.is_work_known() {
            reporter.print_unless_quiet(
                "not every rank has told its time outside MPI: it must link MPI as a shared library, and communicate and \
                 call MPI_Finalize in the thread of MPI_Init",
            );
        }
        let host = |node| reporter.job.node_name(node).to_owned();
        with_signals_unblocked(|| {
            learning.save_subtask_times(&reporter.record, &reporter.account, &host, save)
        })
    }
}

pub(super) fn report_saved_times(reporter: &Reporter, saved: &TimingSaveOutcome) {
    saved.store_error.iter().for_each(|error| report_save_error(reporter, error));
    for SlowNode { name, slowdown } in &saved.slow_nodes {
        reporter.print_unless_quiet(format!(
            "node {name} is slow: it took {slowdown:.2} times as long as others for the same work"
        ));
        reporter.emit_event(|| JsonEvent::SlowNode { node: name, slowdown: *slowdown });
    }
    match &saved.advice {
        Some(LearnedSplitAdvice::Proven(saving)) => {
            reporter.print_unless_quiet(show::report::saving_line(saving));
            reporter.emit_event(|| JsonEvent::Learned {
                split: &saving.split,
                predicted_ns: saving.predicted_ns,
                saved_ns: saving.saved_ns,
            });
        }
        Some(LearnedSplitAdvice::Untried { split }) => reporter.print_unless_quiet(format!(
            "the next run with --split {split} would cut by these times, and may be faster"
        )),
        None => {}
    }
    saved.save_cost_error.iter().for_each(|error| reporter.print(error.to_string()));
}

fn report_save_error(reporter: &Reporter, error: &CostStoreError) {
    reporter.print_verbose(|| format!("cannot save this run's timings for predictions: {error}"));
}
