//! Finds all results that a merge would refuse, so that one more run of their subtasks repairs the merge.

use crate::MergePart;
use crate::content::ResultContent;
use crate::grid::checked_block;
use dc_domain::Domain;
use dc_model::SubtaskId;
use dc_spool::result::ResultStore;

/// The subtasks whose results are missing, damaged, or not the committed ones; for a grid, also those whose number of
/// values does not fit their block, or whose type differs from the majority's. A result that is unreadable for a
/// possibly transient reason, such as a lack of memory, is not included. Nor are arrays of different shapes: it is
/// unknown which one is wrong, and another merge may take them all.
#[must_use]
pub fn unusable_results(parts: &[MergePart], results: &ResultStore, grid: Option<&Domain>) -> Vec<SubtaskId> {
    let found: Vec<ResultHealth> =
        parts.iter().map(|part| check_result(part, results, grid.is_some())).collect();
    let first = most_common_content(&found);
    let is_unfit = |(part, health): &(&MergePart, &ResultHealth)| match (health, grid, first) {
        (ResultHealth::Unusable, _, _) => true,
        (ResultHealth::Grid(content), Some(domain), Some(first)) => checked_block(part, domain)
            .and_then(|block| content.check_compatible(block, domain, first))
            .is_err(),
        _ => false,
    };
    parts.iter().zip(&found).filter(is_unfit).map(|(part, _)| part.subtask).collect()
}

/// The outcome of checking one result.
enum ResultHealth {
    /// The result is intact, or temporarily unreadable.
    PresumedIntact,
    Grid(ResultContent),
    Unusable,
}

fn check_result(part: &MergePart, results: &ResultStore, is_grid: bool) -> ResultHealth {
    let Some((attempt, meta)) = part.committed else { return ResultHealth::Unusable };
    match results.open_verified(part.subtask, attempt) {
        Ok(reader) if reader.meta() != meta => ResultHealth::Unusable,
        Ok(reader) if is_grid => {
            ResultContent::try_new(part, &reader).map_or(ResultHealth::Unusable, ResultHealth::Grid)
        }
        Err(error) if error.is_permanent() => ResultHealth::Unusable,
        _ => ResultHealth::PresumedIntact,
    }
}

/// Returns the content of a result whose variables are the most common among the results; on a tie, the first.
fn most_common_content(found: &[ResultHealth]) -> Option<&ResultContent> {
    let mut kinds: Vec<(String, usize, &ResultContent)> = Vec::new();
    for health in found {
        let ResultHealth::Grid(content) = health else { continue };
        let kind = content.variables_signature();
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
    use dc_model::GridBlock;

    #[test]
    fn all_unusable_results_are_listed_at_once() {
        let spool = TestSpool::new();
        let at = |x| Some(GridBlock { x0: x, y0: 0, x1: x + 1, y1: 2 });
        let f8 = (Dtype::F8, Layout::Effective, 1);
        let mut parts = vec![
            spool.add_result(0, at(0), (Dtype::F4, Layout::Effective, 1), &[0; 8]),
            spool.add_result(1, at(1), f8, &[0; 16]),
            spool.add_result(2, at(2), f8, &[0; 16]),
            spool.add_result(3, at(3), f8, &[0; 24]),
            spool.add_result(4, at(4), f8, &[0; 16]),
            spool.add_result(5, at(5), f8, &[0; 16]),
            spool.add_result(6, at(6), (Dtype::U1, Layout::Bytes, 1), &[0; 16]),
        ];
        spool.damage_result(4);
        parts[5].committed = None;
        let domain = Domain::from_mask(7, 2, |_, _| true).unwrap();
        let ids =
            |grid| unusable_results(&parts, &spool.results, grid).iter().map(|id| id.0).collect::<Vec<_>>();
        assert_eq!(ids(Some(&domain)), [0, 3, 4, 5, 6]);
        assert_eq!(ids(None), [4, 5]);
    }
}
