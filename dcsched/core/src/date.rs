//! Decides which host's wall clock to trust. A clock is represented by its offset from the scheduler's monotonic time
//! axis, so setting a clock shows as a changed offset. docs/design/time-states.md has the table.

/// Clocks that differ by no more than this agree.
pub const TOLERANCE_NS: u64 = 30_000_000_000;

#[must_use]
pub fn agree(a: i64, b: i64) -> bool {
    a.abs_diff(b) <= TOLERANCE_NS
}

fn count_agreeing(nodes: &[i64], clock: i64) -> usize {
    nodes.iter().filter(|node| agree(**node, clock)).count()
}

/// Whether the cluster's date should follow the scheduler's own clock after that clock has jumped. Nodes never move the
/// date by themselves.
#[must_use]
pub fn follows_own(date: i64, own: i64, nodes: &[i64]) -> bool {
    nodes.is_empty() || count_agreeing(nodes, own) >= count_agreeing(nodes, date).max(1)
}

/// The reference clock for alarms: the cluster's date, unless most hosts agree on another time.
#[must_use]
pub fn reference(date: i64, nodes: &mut [i64]) -> i64 {
    nodes.sort_unstable();
    let hosts = nodes.len() + 1;
    let median = nodes.get(nodes.len() / 2).copied().filter(|median| !agree(*median, date));
    median.filter(|median| 2 * count_agreeing(nodes, *median) > hosts).unwrap_or(date)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OFF: i64 = 7_200_000_000_000;

    #[test]
    fn a_clock_that_was_set_needs_the_nodes_behind_it() {
        for (nodes, follows) in [
            (&[][..], true),
            (&[0], false),
            (&[-OFF], false),
            (&[OFF], true),
            (&[OFF, 0], true),
            (&[OFF, 0, 0], false),
        ] {
            assert_eq!(follows_own(0, OFF, nodes), follows, "{nodes:?}");
        }
    }

    #[test]
    fn only_a_majority_puts_the_date_in_the_wrong() {
        for (nodes, right) in
            [(&[][..], 0), (&[OFF], 0), (&[OFF, 0], 0), (&[OFF, -OFF], 0), (&[OFF, OFF], OFF)]
        {
            assert_eq!(reference(0, &mut nodes.to_vec()), right, "{nodes:?}");
        }
    }
}
