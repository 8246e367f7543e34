//! What the claims of preempting jobs leave to the job that has its turn.

use dc_model::{JobId, NodeId};
use dcsched_fit::ResourceAmount;
use dcsched_state::{PreemptionClaim, Tables};

/// The free resources of a node that the preemption claims of other jobs leave to this job; `None` if there are no
/// such claims. Where two jobs claim the same node, the older claim goes first, but only with what it has claimed.
pub(crate) fn unclaimed_node_resources(tables: &Tables, id: JobId, node: NodeId) -> Option<ResourceAmount> {
    if tables.pass.is_withdrawn(id, node) {
        return Some(ResourceAmount::default());
    }
    let applies =
        |claim: &&PreemptionClaim| claim.claimed.contains_key(&node) && !overrides_claim(tables, claim);
    let claims = tables.pass.claims().iter().filter(applies);
    let mut there = claims.map(|claim| (claim.priority_key.id, &claim.claimed[&node]));
    if there.clone().all(|(by, _)| by == id) {
        return None;
    }
    let pool = &tables.nodes.live(node)?.cores;
    let mut left =
        ResourceAmount::from_devices(pool.free_count(), pool.memory_free_bytes(), &pool.device_pool.free);
    while let Some((by, claimed)) = there.next() {
        if by == id {
            // Younger claims take from what is beyond the job's own claim.
            let beyond = left.without(claimed);
            let mut spare = beyond.clone();
            for (_, younger) in there {
                spare = spare.without(younger);
            }
            return Some(left.without(&beyond.without(&spare)));
        }
        left.subtract(claimed);
    }
    Some(left)
}

/// Whether the job being scheduled would preempt the owner of this preemption claim as soon as that had started. It
/// takes the claimed cores instead, so that no victim stops for a job that never runs.
pub(crate) fn overrides_claim(tables: &Tables, claim: &PreemptionClaim) -> bool {
    let Some(eligibility) = tables.pass.eligibility() else { return false };
    let index = &tables.queue_index;
    let own = index.subqueue(eligibility.priority_key.subqueue).preemption_class();
    let other = index.subqueue(claim.priority_key.subqueue).preemption_class();
    index.site().preempts(own, other)
        && index.site().preempt_after_ns(other) == 0
        && tables.pass.claim_of(eligibility.priority_key.id).is_none()
}

/// Drops the preemption claims on a node that the job being scheduled overrides. Their jobs search for victims
/// again.
pub(crate) fn override_preemption_claims(tables: &mut Tables, node: NodeId) {
    let is_lost =
        |claim: &&PreemptionClaim| claim.claimed.contains_key(&node) && overrides_claim(tables, claim);
    let lost: Vec<_> =
        tables.pass.claims().iter().filter(is_lost).map(|claim| claim.priority_key.id).collect();
    tables.pass.override_claims(&lost);
}
