//! Persistent workers, which wait in `dc_next`. Each keeps its slot and cores, and either gets the next subtask as a
//! successor or is dismissed. The journal does not distinguish these launches from others.

use super::durable::JobPhase;
use super::event::Action;
use super::{Job, Running};
use dc_model::{Attempt, SubtaskId};

impl Job {
    pub(super) fn on_asks(&mut self, subtask: SubtaskId, attempt: Attempt) {
        if self.is_running(subtask, attempt) {
            self.live.asking.insert(subtask, attempt);
        }
    }

    /// Answers the waiting workers. The queue keeps its order: a worker is dismissed if the first subtask needs
    /// different cores or memory.
    pub(super) fn want_answers(&mut self, out: &mut Vec<Action>) {
        let launches = self.durable.phase == JobPhase::Running
            && !(self.is_paused || self.rules.is_held || self.yields)
            && self.gang.is_none();
        let mut from = SubtaskId(0);
        while let Some((&subtask, &attempt)) = self.live.asking.range(from..).next() {
            from = SubtaskId(subtask.0 + 1);
            let is_unanswered = |it: &&Running| it.attempt == attempt && it.follower.is_none();
            let Some(ahead) = self.live.seated(subtask).filter(is_unanswered).cloned() else {
                self.live.asking.remove(&subtask);
                continue;
            };
            if launches && self.live.is_held_up() {
                return;
            }
            // A prelaunched attempt cannot have a successor, so wait for its predecessor to end.
            if launches && ahead.behind.is_some() {
                continue;
            }
            self.live.asking.remove(&subtask);
            match launches.then(|| self.live.try_follow_one(&self.spec, &ahead)).flatten() {
                Some((next, rank)) => {
                    self.launch(next, rank, ahead.placement, Some((subtask, attempt)), out);
                    self.want_grants(out);
                }
                None => out.push(Action::Dismiss { subtask, attempt, part: ahead.placement.part }),
            }
        }
    }
}
