//! Finds all results that a merge would refuse, so that one more run of their subtasks repairs the merge.

use crate::Part;
use crate::content::Content;
use crate::grid::try_block;
use dc_domain::Domain;
use dc_model::SubtaskId;
use dc_spool::result::Results;

/// The subtasks whose results are missing, damaged, or not the committed ones; for a grid, also those whose number of
/// values does not fit their block, or whose type differs from the majority's. A result that is unreadable for a
/// possibly transient reason, such as a lack of memory, is not included. Nor are arrays of different shapes: it is
/// unknown which one is wrong, and another merge may take them all.
#[must_use]
pub fn unfit(parts: &[Part], results: &Results, grid: Option<&Domain>) -> Vec<SubtaskId> {
    let found: Vec<Sound> = parts.iter().map(|part| look(part, results, grid.is_some())).collect();
    let first = most(&found);
    let is_unfit = |(part, sound): &(&Part, &Sound)| match (sound, grid, first) {
        (Sound::No, _, _) => true,
        (Sound::Grid(content), Some(domain), Some(first)) => {
            try_block(part, domain).and_then(|block| content.try_fits(block, domain, first)).is_err()
        }
        _ => false,
    };
    parts.iter().zip(&found).filter(is_unfit).map(|(part, _)| part.subtask).collect()
}

/// The outcome of checking one result.
enum Sound {
    /// The result is intact, or temporarily unreadable.
    Perhaps,
    Grid(Content),
    No,
}

fn look(part: &Part, results: &Results, is_grid: bool) -> Sound {
    let Some((attempt, meta)) = part.committed else { return Sound::No };
    match results.open_verified(part.subtask, attempt) {
        Ok(reader) if reader.meta() != meta => Sound::No,
        Ok(reader) if is_grid => Content::try_new(part, &reader).map_or(Sound::No, Sound::Grid),
        Err(error) if error.is_lasting() => Sound::No,
        _ => Sound::Perhaps,
    }
}

/// A result with the most common variables; on a tie, the first.
fn most(found: &[Sound]) -> Option<&Content> {
    let mut kinds: Vec<(String, usize, &Content)> = Vec::new();
    for sound in found {
        let Sound::Grid(content) = sound else { continue };
        let kind = content.kind();
        match kinds.iter_mut().find(|(known, _, _)| *known == kind) {
            Some((_, count, _)) => *count += 1,
            None => kinds.push((kind, 1, content)),
        }
    }
    kinds.into_iter().rev().max_by_key(|(_, count, _)| *count).map(|(_, _, content)| content)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_spool::TestSpool;
    use crate::{Dtype, Layout};
    use dc_model::Block;

    #[test]
    fn all_that_a_merge_refuses_are_named_at_once() {
        let spool = TestSpool::new();
        let at = |x| Some(Block { x0: x, y0: 0, x1: x + 1, y1: 2 });
        let f8 = (Dtype::F8, Layout::Effective, 1);
        let mut parts = vec![
            spool.add(0, at(0), (Dtype::F4, Layout::Effective, 1), &[0; 8]),
            spool.add(1, at(1), f8, &[0; 16]),
            spool.add(2, at(2), f8, &[0; 16]),
            spool.add(3, at(3), f8, &[0; 24]),
            spool.add(4, at(4), f8, &[0; 16]),
            spool.add(5, at(5), f8, &[0; 16]),
            spool.add(6, at(6), (Dtype::U1, Layout::Bytes, 1), &[0; 16]),
        ];
        spool.damage(4);
        parts[5].committed = None;
        let domain = Domain::from_mask(7, 2, |_, _| true).unwrap();
        let ids = |grid| unfit(&parts, &spool.results, grid).iter().map(|id| id.0).collect::<Vec<_>>();
        assert_eq!(ids(Some(&domain)), [0, 3, 4, 5, 6]);
        assert_eq!(ids(None), [4, 5]);
    }
}
