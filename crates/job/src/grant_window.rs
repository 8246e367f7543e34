//! Sizes the grant window: enough grants ahead of the launches that cores never wait for a disk sync.

/// Smallest grant window, however fast the disk.
pub const GRANT_WINDOW_MIN: u32 = 64;
/// Largest grant window, however slow the disk.
const GRANT_WINDOW_MAX: u32 = 4096;
/// The grant window holds enough grants for the launches during this many disk syncs.
const GRANT_WINDOW_SYNCS: u64 = 4;

/// Launch rates are counted in launches per this many ns.
const LAUNCH_RATE_PERIOD_NS: u64 = 1_000_000_000_000;

/// The number of grants to keep ahead, computed from a job's launch rate and the disk's sync time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GrantWindow {
    /// The journal's group-commit delay, in ns.
    group_commit_ns: u64,
    /// Ranks that can run at once.
    slots: u32,
    /// Smoothed time of a sync, in ns.
    sync_ns: u64,
    launch_rate: u64,
    launches: u32,
    since_ns: u64,
    grants: u32,
}

fn moving_average(old: u64, new: u64) -> u64 {
    if old == 0 { new } else { (old - old / 4).saturating_add(new / 4) }
}

impl GrantWindow {
    /// Creates a grant window that stays at [`GRANT_WINDOW_MIN`] until the first sync. `group_commit_ns` is the
    /// group-commit delay, and `slots` the number of ranks that can run at once.
    #[must_use]
    pub fn new(group_commit_ns: u64, slots: u32) -> Self {
        Self {
            group_commit_ns,
            slots,
            sync_ns: 0,
            launch_rate: 0,
            launches: 0,
            since_ns: 0,
            grants: GRANT_WINDOW_MIN,
        }
    }

    /// Sets how many ranks can run at once; returns the new window if it has changed.
    pub fn set_slots(&mut self, slots: u32) -> Option<u32> {
        self.slots = slots;
        self.set_grants(self.grants)
    }

    pub fn on_launch(&mut self) {
        self.launches += 1;
    }

    /// Records the duration of a sync. Returns the new window if it has changed.
    pub fn on_sync(&mut self, now_ns: u64, sync_ns: u64) -> Option<u32> {
        self.sync_ns = moving_average(self.sync_ns, sync_ns);
        let passed_ns = now_ns.saturating_sub(self.since_ns).max(1);
        self.launch_rate =
            moving_average(self.launch_rate, u64::from(self.launches) * LAUNCH_RATE_PERIOD_NS / passed_ns);
        (self.launches, self.since_ns) = (0, now_ns);
        let ahead_ns = self.group_commit_ns + GRANT_WINDOW_SYNCS.saturating_mul(self.sync_ns);
        let grants =
            (u128::from(self.launch_rate) * u128::from(ahead_ns)).div_ceil(u128::from(LAUNCH_RATE_PERIOD_NS));
        self.set_grants(u32::try_from(grants).unwrap_or(GRANT_WINDOW_MAX))
    }

    fn set_grants(&mut self, grants: u32) -> Option<u32> {
        let grants = grants.max(GRANT_WINDOW_MIN).max(self.slots.saturating_mul(2)).min(GRANT_WINDOW_MAX);
        (std::mem::replace(&mut self.grants, grants) != grants).then_some(grants)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn grant_window_follows_sync_time_and_launch_rate() {
        let mut window = GrantWindow::new(10 * MS, 2);
        assert_eq!(window.on_sync(MS, MS / 10), None);
        (0..3000).for_each(|_| window.on_launch());
        assert_eq!(window.on_sync(1001 * MS, 50 * MS), Some(181));
        (0..300_000).for_each(|_| window.on_launch());
        assert_eq!(window.on_sync(2001 * MS, 1000 * MS), Some(4096));
        for at in 3..40 {
            window.on_sync(at * 1000 * MS, 0);
        }
        assert_eq!(window.grants, GRANT_WINDOW_MIN, "it follows them back");
        assert_eq!(window.set_slots(100), Some(200));
        assert_eq!(window.set_slots(9999), Some(4096));
        assert_eq!(GrantWindow::new(0, 40).on_sync(1, 0), Some(80));
    }
}
