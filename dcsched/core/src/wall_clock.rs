//! Decides which host's wall clock to trust. A clock is represented by its offset from the scheduler's monotonic time
//! axis, so setting a clock shows as a changed offset. docs/design/time-states.md has the table.

/// Two wall clocks agree if they differ by no more than this many ns.
pub const CLOCK_TOLERANCE_NS: u64 = 30_000_000_000;

#[must_use]
pub fn clocks_agree(a: i64, b: i64) -> bool {
    a.abs_diff(b) <= CLOCK_TOLERANCE_NS
}

fn count_agreeing_clocks(nodes: &[i64], clock: i64) -> usize {
    nodes.iter().filter(|node| clocks_agree(**node, clock)).count()
}

/// Whether the cluster's date should follow the scheduler's own clock after that clock has jumped. Nodes never move the
/// date by themselves.
#[must_use]
pub fn should_follow_own_clock(date: i64, own: i64, nodes: &[i64]) -> bool {
    nodes.is_empty() || count_agreeing_clocks(nodes, own) >= count_agreeing_clocks(nodes, date).max(1)
}

/// The reference clock for alarms: the cluster's date, unless most hosts agree on another time.
#[must_use]
pub fn reference_clock(date: i64, nodes: &mut [i64]) -> i64 {
    nodes.sort_unstable();
    let hosts = nodes.len() + 1;
    let median = nodes.get(nodes.len() / 2).copied().filter(|median| !clocks_agree(*median, date));
    median.filter(|median| 2 * count_agreeing_clocks(nodes, *median) > hosts).unwrap_or(date)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO_HOURS_NS: i64 = 7_200_000_000_000;

    #[test]
    fn clock_jump_is_followed_only_if_nodes_agree() {
        for (nodes, follows) in [
            (&[][..], true),
            (&[0], false),
            (&[-TWO_HOURS_NS], false),
            (&[TWO_HOURS_NS], true),
            (&[TWO_HOURS_NS, 0], true),
            (&[TWO_HOURS_NS, 0, 0], false),
        ] {
            assert_eq!(should_follow_own_clock(0, TWO_HOURS_NS, nodes), follows, "{nodes:?}");
        }
    }

    #[test]
    fn only_host_majority_overrides_cluster_date() {
        for (nodes, right) in [
            (&[][..], 0),
            (&[TWO_HOURS_NS], 0),
            (&[TWO_HOURS_NS, 0], 0),
            (&[TWO_HOURS_NS, -TWO_HOURS_NS], 0),
            (&[TWO_HOURS_NS, TWO_HOURS_NS], TWO_HOURS_NS),
        ] {
            assert_eq!(reference_clock(0, &mut nodes.to_vec()), right, "{nodes:?}");
        }
    }
}
