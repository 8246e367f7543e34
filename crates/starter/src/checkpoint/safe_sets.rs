//! How the nodes of a gang agree on a *safe* set of checkpoints: one that every node has, and has copied. A node keeps
//! it until a newer one is safe, however far its ranks run ahead. No I/O; docs/design/starter-states.md has the states.

use dc_model::codec::{ByteFormat, ByteLayout, ByteReader, ByteWriter, DecodeError};
use dc_model::{Attempt, Restart, SubtaskId};

/// The fence group number that a gang's nodes use for their exchanges about the safe checkpoint set.
pub const SAFE_SET_FENCE_GROUP: u64 = u64::MAX - 1;

/// One node's contribution to an exchange about the safe checkpoint set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SafeSetContribution {
    /// The set that the node offers, or its newest one.
    pub set: Restart,
    pub safe: Option<Restart>,
    /// In an offer, the node's subtasks: its dcd copies their files of both sets before it forwards the contribution.
    pub subtasks: Vec<SubtaskId>,
}

struct SafeSetFormat;
impl ByteFormat for SafeSetFormat {}

dc_model::layouts! { SafeSetFormat;
    struct SafeSetContribution { set, safe, subtasks }
}

impl SafeSetContribution {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut w = ByteWriter::new();
        SafeSetFormat::put(self, &mut w);
        w.bytes
    }

    /// Decodes concatenated contributions.
    pub fn decode_all(bytes: &[u8]) -> Result<Vec<Self>, DecodeError> {
        let r = &mut ByteReader::new(bytes);
        let mut parts = Vec::new();
        while !r.rest().is_empty() {
            parts.push(SafeSetFormat::get(r)?);
        }
        Ok(parts)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SafeSetPhase {
    /// The ranks restart from this set, which has to be copied from their new nodes.
    Resumed(Restart),
    /// Waits for the attempt's first set after the given one, to offer it next.
    Waiting(Option<Restart>),
    Offered(Restart),
    /// The other nodes have answered this node's offer of this checkpoint set.
    Answered(Restart),
    /// This set was announced to the other nodes as the newest on this node.
    Comparing(Restart),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SafeSetAgreement {
    pub attempt: Attempt,
    safe: Option<Restart>,
    phase: SafeSetPhase,
}

impl SafeSetAgreement {
    /// Starts the agreement for an attempt of a gang. `from` is the checkpoint set from which the attempt restarts.
    #[must_use]
    pub fn new(attempt: Attempt, from: Option<Restart>) -> Self {
        let phase = match from {
            Some(set) => SafeSetPhase::Resumed(set),
            None => SafeSetPhase::Waiting(None),
        };
        Self { attempt, safe: from, phase }
    }

    /// Returns this node's contribution to the next exchange, if one is due. `sets` are the complete local sets, oldest
    /// first.
    pub fn next_contribution(
        &mut self,
        subtasks: &[SubtaskId],
        sets: &[Restart],
        is_valid: impl Fn(Restart) -> bool,
    ) -> Option<SafeSetContribution> {
        let set = match self.phase {
            SafeSetPhase::Resumed(set) => set,
            SafeSetPhase::Waiting(after) => self.sets_after(sets, after).find(|set| is_valid(*set))?,
            SafeSetPhase::Answered(offered) => {
                let newest = self.sets_after(sets, Some(offered)).last().unwrap_or(offered);
                self.phase = SafeSetPhase::Comparing(newest);
                return Some(SafeSetContribution { set: newest, safe: None, subtasks: Vec::new() });
            }
            SafeSetPhase::Offered(_) | SafeSetPhase::Comparing(_) => return None,
        };
        self.phase = SafeSetPhase::Offered(set);
        Some(SafeSetContribution {
            set,
            safe: self.safe.filter(|safe| *safe != set),
            subtasks: subtasks.to_vec(),
        })
    }

    /// Takes the next step of the safe-set agreement, given the contributions of all nodes to the last exchange.
    pub fn on_answer(&mut self, parts: &[SafeSetContribution]) {
        match self.phase {
            SafeSetPhase::Offered(set) => {
                if parts.iter().all(|part| part.set == set) {
                    self.safe = Some(set);
                }
                self.phase = SafeSetPhase::Answered(set);
            }
            // No node has pruned a set that the fastest one has yet to write.
            SafeSetPhase::Comparing(_) => {
                self.phase = SafeSetPhase::Waiting(parts.iter().map(|part| part.set).max());
            }
            _ => {}
        }
    }

    /// The checkpoint sets that must not be pruned: the safe one, and the one that may become safe next.
    #[must_use]
    pub fn protected_sets(&self, sets: &[Restart]) -> Vec<Restart> {
        let next = match self.phase {
            SafeSetPhase::Offered(set) => Some(set),
            SafeSetPhase::Comparing(newest) => self.sets_after(sets, Some(newest)).next(),
            _ => None,
        };
        self.safe.into_iter().chain(next).collect()
    }

    /// Whether the nodes are comparing their newest checkpoint sets, so that any of the latest sets may turn out to be
    /// the next one to offer.
    #[must_use]
    pub fn is_comparing_newest_sets(&self) -> bool {
        matches!(self.phase, SafeSetPhase::Comparing(_))
    }

    fn sets_after<'a>(
        &self,
        sets: &'a [Restart],
        after: Option<Restart>,
    ) -> impl Iterator<Item = Restart> + use<'a> {
        let attempt = self.attempt;
        sets.iter().copied().filter(move |set| set.attempt == attempt && Some(*set) > after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(step: u64) -> Restart {
        Restart { attempt: Attempt(1), step }
    }

    /// Simulates nodes that save a set at these intervals, and keep two besides the held ones. Returns the last safe
    /// set.
    fn simulate_agreement(intervals: [u64; 2], damaged: u64) -> Option<Restart> {
        let mut nodes =
            intervals.map(|every| (every, SafeSetAgreement::new(Attempt(1), None), Vec::new(), None));
        for tick in 1..=2000 {
            for (index, (every, agreement, sets, part)) in nodes.iter_mut().enumerate() {
                sets.extend((tick % *every == 0).then(|| at(tick / *every)));
                let is_valid = |set| index == 0 || set != at(damaged);
                *part = agreement.next_contribution(&[SubtaskId(0)], sets, is_valid).or(part.take());
                let (held, newest) = (agreement.protected_sets(sets), sets.iter().nth_back(1).copied());
                sets.retain(|set| held.contains(set) || Some(*set) >= newest);
                assert!(sets.len() <= 4);
            }
            if nodes.iter().all(|node| node.3.is_some()) {
                let bytes: Vec<u8> =
                    nodes.iter_mut().flat_map(|node| node.3.take().unwrap().encode()).collect();
                nodes
                    .iter_mut()
                    .for_each(|node| node.1.on_answer(&SafeSetContribution::decode_all(&bytes).unwrap()));
            }
            let safe = nodes[0].1.safe;
            assert_ne!(safe, Some(at(damaged)));
            assert!(safe.is_none_or(|safe| nodes.iter().all(|node| node.2.contains(&safe))), "tick {tick}");
        }
        nodes[0].1.safe
    }

    #[test]
    fn safe_set_advances_past_damaged_set() {
        assert_eq!([0, 7].map(|damaged| simulate_agreement([10, 10], damaged)), [Some(at(200)); 2]);
    }

    #[test]
    fn safe_set_advances_while_one_node_runs_ahead() {
        assert!(simulate_agreement([1, 5], 0) > Some(at(100)));
    }
}
