//! Saves a run's timings for later predictions. They are only hints: a failure to save them does not change the exit
//! status.

use super::{Backend, Run};
use crate::run::prepare::SetupError;
use crate::run::prepare::learned::{Kept, Saving};
use crate::run::ui::events::Event;
use crate::run::ui::reporter::Front;
use crate::run::ui::show;
use crate::signals::let_end;
use dc_model::exit;
use dc_spool::cost::CostError;

impl<B: Backend> Run<B> {
    /// Saves the kernel's measured time per cell.
    pub(super) fn keep_taught(&mut self) {
        let front = self.backend.front();
        let kept = self.learning.as_ref().map(|it| it.keep(front.job.taught(), front.account.core_ns()));
        kept.and_then(Result::err).iter().for_each(|error| tell_trouble(front, error));
    }

    /// Saves the times of individual subtasks, after a success.
    pub(super) fn keep_times(&mut self, job_status: u8) -> Kept {
        let front = &*self.backend.front();
        let save = front.view.save_cost.as_deref();
        let Some(learning) = self.learning.as_mut().filter(|_| job_status == exit::OK) else {
            let unsaved =
                save.map(|_| SetupError::Cost("--save-cost: nothing is written for this run".to_owned()));
            return Kept { unsaved, ..Kept::default() };
        };
        if front.record.options.node.mpi_time && !front.account.is_work_known() {
            front.say_if_not_quiet(
                "not every rank has told its time outside MPI: it must link MPI as a shared library, and call MPI_Finalize",
            );
        }
        let host = |node| front.job.host(node).to_owned();
        let_end(|| learning.keep_times(&front.record, &front.account, &host, save))
    }
}

pub(super) fn tell_kept(front: &Front, kept: &Kept) {
    kept.trouble.iter().for_each(|error| tell_trouble(front, error));
    if let Some(saving @ Saving { split, predicted_ns, saved_ns }) = &kept.saving {
        front.say_if_not_quiet(show::report::saving(saving));
        front.event(|| Event::Learned { split, predicted_ns: *predicted_ns, saved_ns: *saved_ns });
    }
    kept.unsaved.iter().for_each(|error| front.say(error.to_string()));
}

fn tell_trouble(front: &Front, error: &CostError) {
    front.tell_detail(|| format!("cannot save this run's timings for predictions: {error}"));
}
