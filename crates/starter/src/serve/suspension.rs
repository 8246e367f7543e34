//! Detects that this process was suspended, as Slurm does to all processes of a job, and then allows one lease length
//! for a renewal. Used only where the scheduler waits for suspended nodes.

use super::lease::boottime_ns;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const SUSPENSION_TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The gap between two ticks of the detector's thread above which this process counts as having been suspended, in
/// nanoseconds.
const SUSPENSION_GAP_NS: u64 = 6_000_000_000;

#[derive(Debug, Default)]
struct SuspensionTimes {
    ticked_ns: u64,
    woke_ns: Option<u64>,
    lease_ns: u64,
}

#[derive(Clone, Debug)]
pub struct SuspensionDetector(Option<Arc<Mutex<SuspensionTimes>>>);

impl SuspensionDetector {
    /// Starts the detector's thread, if this node may be suspended.
    pub fn watch() -> std::io::Result<Self> {
        if std::env::var_os(dc_model::cluster::SUSPENDABLE_VARIABLE).is_none() {
            return Ok(Self(None));
        }
        let suspension = Self(Some(Arc::new(Mutex::new(SuspensionTimes {
            ticked_ns: boottime_ns(),
            ..SuspensionTimes::default()
        }))));
        let ticking = suspension.clone();
        std::thread::Builder::new().name("suspension".to_owned()).spawn(move || {
            loop {
                std::thread::sleep(SUSPENSION_TICK_INTERVAL);
                ticking.extension_until_ns();
            }
        })?;
        Ok(suspension)
    }

    pub fn set_lease_length(&self, lease_ns: u64) {
        if let Some(times) = &self.0 {
            times.lock().unwrap_or_else(PoisonError::into_inner).lease_ns = lease_ns;
        }
    }

    /// Returns until when the lease is extended because a suspension of this process has just ended, by CLOCK_BOOTTIME.
    pub fn extension_until_ns(&self) -> Option<u64> {
        let mut times = self.0.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner);
        let now_ns = boottime_ns();
        if now_ns.saturating_sub(std::mem::replace(&mut times.ticked_ns, now_ns)) > SUSPENSION_GAP_NS {
            times.woke_ns = Some(now_ns);
        }
        Some(times.woke_ns?.saturating_add(times.lease_ns)).filter(|until_ns| *until_ns > now_ns)
    }
}
