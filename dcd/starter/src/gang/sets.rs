//! Carries the exchanges about the gang's safe set of checkpoints between the pruner's thread and the other nodes.

use super::Starter;
use super::native::Waiter;
use crate::safe_sets::{SAFE_SETS, SetAgreement, SetPart};
use dc_model::{Attempt, Restart};

impl Starter {
    /// Enables pruning, once the gang restarts from this set or from scratch.
    pub(super) fn begin_pruning(&mut self, from: Option<Restart>) {
        let Some(attempt) = self.native().map(|native| native.attempt) else { return };
        let Some(job) = &mut self.job else { return };
        job.begin_agreement(SetAgreement::new(attempt, from));
        if attempt > Attempt(1) {
            job.wake_keeper(self.lookups.way_back());
        }
    }

    /// Sends this node's contribution, even if it is the gang's only node: its dcd holds it back until it has made
    /// copies.
    pub(crate) fn on_set_part(&mut self, attempt: Attempt, part: &SetPart) {
        if let Some(native) = self.native().filter(|native| native.attempt == attempt) {
            native.waiters.insert(SAFE_SETS, Waiter::SafeSet);
            self.fence_of(SAFE_SETS, None, part.encode());
        }
    }

    pub(super) fn on_set_parts(&mut self, bytes: &[u8]) {
        match (SetPart::decode_all(bytes), &self.job) {
            (Ok(parts), Some(job)) => job.pruner.on_set_parts(parts),
            (Err(error), _) => self.on_bad_exchange(error),
            (_, None) => {}
        }
    }
}
