//! Carries the exchanges about the gang's safe set of checkpoints between the pruner's thread and the other nodes.

use super::Starter;
use super::native::ExchangeWaiter;
use crate::checkpoint::safe_sets::{SAFE_SET_FENCE_GROUP, SafeSetAgreement, SafeSetContribution};
use dc_model::{Attempt, Restart};

impl Starter {
    /// Enables the pruning of a gang's checkpoints, once it restarts from this checkpoint set or from scratch.
    pub(super) fn start_pruning(&mut self, from: Option<Restart>) {
        let Some(attempt) = self.native_gang().map(|native| native.attempt) else { return };
        let Some(job) = &mut self.job else { return };
        job.start_checkpoint_agreement(SafeSetAgreement::new(attempt, from));
        if attempt > Attempt(1) {
            job.start_pruner(self.lookups.helper_events.clone());
        }
    }

    /// Sends this node's contribution to the agreement on the safe checkpoint set, even if it is the gang's only node:
    /// its dcd holds it back until it has made copies.
    pub(crate) fn send_safe_set_contribution(&mut self, attempt: Attempt, part: &SafeSetContribution) {
        if let Some(native) = self.native_gang().filter(|native| native.attempt == attempt) {
            native.waiters.insert(SAFE_SET_FENCE_GROUP, ExchangeWaiter::SafeSet);
            self.start_fence(SAFE_SET_FENCE_GROUP, None, part.encode());
        }
    }

    pub(super) fn on_safe_set_exchanged(&mut self, bytes: &[u8]) {
        match (SafeSetContribution::decode_all(bytes), &self.job) {
            (Ok(parts), Some(job)) => job.pruner.on_safe_set_contributions(parts),
            (Err(error), _) => self.on_bad_exchange(error),
            (_, None) => {}
        }
    }
}
