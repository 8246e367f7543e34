//! Searches for nodes on which a job stays within its limits, if what it holds depends on the kinds of its nodes.

use dc_model::NodeId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The most choices of nodes that one search tries. The search runs in the scheduler's event loop.
const CHOICES_MAX: usize = 64;

/// What a job could take of one node, or what it takes.
pub trait OnNode {
    fn node(&self) -> NodeId;
}

/// Returns the first layout that `is_allowed`. Rooms with the same key are of one kind, and the earlier ones are taken
/// first. `lay_out` places the job on some of the rooms that it is given.
///
/// A layout within the limits must have fewer nodes of some kind than one that exceeds them. So each choice is the most
/// nodes of each kind, and one that exceeds a limit leads to a further choice for each kind that it has used.
pub(crate) fn search_by_kinds<'a, Room: OnNode, Part: OnNode, Key: Ord>(
    rooms: &'a [Room],
    key_of: impl Fn(&'a Room) -> Key,
    lay_out: impl Fn(Vec<&'a Room>) -> Option<Vec<Part>>,
    is_allowed: impl Fn(&[Part]) -> bool,
) -> Option<Vec<Part>> {
    let mut kinds = BTreeMap::new();
    let mut kind_of = BTreeMap::new();
    for room in rooms {
        let next = kinds.len();
        kind_of.insert(room.node(), *kinds.entry(key_of(room)).or_insert(next));
    }
    let mut choices = VecDeque::from([vec![rooms.len(); kinds.len()]]);
    let mut seen = BTreeSet::new();
    for _ in 0..CHOICES_MAX {
        let choice = choices.pop_front()?;
        let mut left_of_kind = choice.clone();
        let mut chosen = Vec::new();
        for room in rooms {
            let left = &mut left_of_kind[kind_of[&room.node()]];
            if *left > 0 {
                *left -= 1;
                chosen.push(room);
            }
        }
        let Some(mut layout) = lay_out(chosen) else { continue };
        if is_allowed(&layout) {
            return Some(layout);
        }
        layout.sort_by_key(|part| kind_of[&part.node()]);
        for of_kind in layout.chunk_by(|one, other| kind_of[&one.node()] == kind_of[&other.node()]) {
            // The limits may allow much fewer nodes of this kind, even without the others.
            let counts = Vec::from_iter(1..of_kind.len());
            let allowed = counts.partition_point(|count| is_allowed(&of_kind[..*count]));
            let mut next = choice.clone();
            next[kind_of[&of_kind[0].node()]] = allowed;
            if seen.insert(next.clone()) {
                choices.push_back(next);
            }
        }
    }
    None
}
