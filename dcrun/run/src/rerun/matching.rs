//! Pairs today's rows with those of an earlier job. There is no I/O here.

use std::collections::{HashMap, VecDeque};

/// What a rerun does with one of today's rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RowFate {
    /// The row has the result of the earlier row at this position.
    Kept(usize),
    /// The earlier job had the row, and has not done it.
    Again,
    New,
}

/// `earlier` has the key of each row, and whether it is done. Equal rows count separately: they are paired in their
/// order, and where some were deleted, those that are not done go first.
pub(super) fn match_rows(earlier: &[(u128, bool)], today: &[u128]) -> Vec<RowFate> {
    let mut surplus: HashMap<u128, isize> = HashMap::new();
    for (key, _) in earlier {
        *surplus.entry(*key).or_default() += 1;
    }
    for key in today {
        *surplus.entry(*key).or_default() -= 1;
    }
    let mut fates: HashMap<u128, VecDeque<RowFate>> = HashMap::new();
    for (position, &(key, is_done)) in earlier.iter().enumerate() {
        let deleted = surplus.entry(key).or_default();
        if is_done {
            fates.entry(key).or_default().push_back(RowFate::Kept(position));
        } else if *deleted > 0 {
            *deleted -= 1;
        } else {
            fates.entry(key).or_default().push_back(RowFate::Again);
        }
    }
    let mut next_fate = |key| fates.get_mut(key)?.pop_front();
    today.iter().map(|key| next_fate(key).unwrap_or(RowFate::New)).collect()
}

#[cfg(test)]
mod tests {
    use super::RowFate::{Again, Kept, New};
    use super::*;

    #[test]
    fn rows_are_found_wherever_they_have_moved() {
        assert_eq!(match_rows(&[(1, true), (2, false), (3, true)], &[4, 3, 2]), [New, Kept(2), Again]);
    }

    #[test]
    fn equal_rows_count_separately() {
        let earlier = [(7, true), (7, false), (7, true)];
        assert_eq!(match_rows(&earlier, &[7; 4]), [Kept(0), Again, Kept(2), New]);
        assert_eq!(match_rows(&earlier, &[7; 2]), [Kept(0), Kept(2)]);
        assert_eq!(match_rows(&earlier, &[7]), [Kept(0)]);
    }
}
