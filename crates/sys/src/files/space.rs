//! How full a file system is, measured without waiting for it.

use nix::sys::statvfs::statvfs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Returns how full the file system of `path` is, in percent of its blocks or inodes, whichever is larger. Rounded up
/// as by df: 1 to 100, or 0 if unknown.
#[must_use]
pub fn disk_used_percent(path: &Path) -> u8 {
    let Ok(stat) = statvfs(path) else { return 0 };
    let blocks =
        used_percent_rounded_up(stat.blocks().saturating_sub(stat.blocks_free()), stat.blocks_available());
    blocks
        .max(used_percent_rounded_up(stat.files().saturating_sub(stat.files_free()), stat.files_available()))
}

fn used_percent_rounded_up(used: u64, available: u64) -> u8 {
    match u128::from(used) + u128::from(available) {
        0 => 0,
        all => (100 * u128::from(used)).div_ceil(all).max(1) as u8,
    }
}

/// Repeats a measurement in a background thread and keeps the newest result, so that a hanging file system blocks no
/// event loop.
#[derive(Clone, Debug)]
pub struct BackgroundSampler<T>(Arc<Mutex<Option<T>>>);

impl<T: Copy + Send + 'static> BackgroundSampler<T> {
    /// Starts the thread that calls `measure` every `interval`. It ends after the last clone of the sampler is dropped.
    pub fn start(interval: Duration, measure: impl Fn() -> T + Send + 'static) -> Self {
        let newest = Arc::new(Mutex::new(None));
        let shared = Arc::downgrade(&newest);
        let _ = std::thread::Builder::new().name("disks".to_owned()).spawn(move || {
            while let Some(shared) = shared.upgrade() {
                let value = measure();
                drop(shared.lock().map(|mut newest| *newest = Some(value)));
                std::thread::sleep(interval);
            }
        });
        Self(newest)
    }

    /// Returns the newest measurement; `None` until the first one has finished.
    #[must_use]
    pub fn latest(&self) -> Option<T> {
        *self.0.lock().ok()?
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn used_percent_is_rounded_up() {
        let cases = [(0, 0), (0, 9), (891, 109), (9, 0), (u64::MAX, u64::MAX)];
        assert_eq!(
            cases.map(|(used, available)| super::used_percent_rounded_up(used, available)),
            [0, 1, 90, 100, 50]
        );
    }
}
