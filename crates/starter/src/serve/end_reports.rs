//! Saves the exit status of batch scripts in the job's directory while dcd has not acknowledged it, so that a reboot
//! does not lose it.

use super::ServingState;
use crate::client::saved_ends;
use crate::control::socket::ControlSocket;
use crate::table::AttemptTable;
use crate::table::state_machine::AttemptState;
use crate::timers::{StarterTimer, StarterTimers};
use std::time::{Duration, Instant};

/// Delay before a batch script's end report is saved to disk. Most reports are acknowledged sooner, and then cost no
/// write.
const END_REPORT_SAVE_DELAY: Duration = Duration::from_millis(20);

/// Sets a timer to save a script's newest report to disk. That report is the end of an attempt that ended by itself.
pub fn schedule_end_report_save(control: &ControlSocket, timers: &mut StarterTimers) {
    let seq = control.report_log().next_seq() - 1;
    timers.set(Instant::now() + END_REPORT_SAVE_DELAY, StarterTimer::SaveEnds(seq));
}

impl ServingState {
    /// Saves all unacknowledged end reports, unless report `seq` is already acknowledged or saved.
    pub fn save_end_reports(&mut self, seq: u64, table: &AttemptTable, control: &mut ControlSocket) {
        if seq > control.report_log().acked_seq().max(self.saved_seq) {
            self.write_end_reports(table, control);
        }
    }

    /// Saves the unacknowledged end reports, and those of scripts that have exited and left no busy process. A monitor
    /// loop delays such a script's report, but is no reason to run it again after a reboot.
    pub fn write_end_reports(&mut self, table: &AttemptTable, control: &mut ControlSocket) {
        let log = control.report_log();
        self.saved_seq = log.next_seq() - 1;
        let lingering = table.values().filter(|entry| entry.state == AttemptState::Lingering);
        let exited = lingering.filter_map(|entry| {
            let age = entry.leftovers.as_ref()?.age_if_not_busy()?;
            Some(entry.end_message()?.with_added_age(age.as_nanos() as u64))
        });
        if let Err(error) = saved_ends::save(&self.dir, log.natural_ends().chain(exited)) {
            control.send_notice(format!(
                "the script's exit status is not saved, and a reboot would lose it: {error}"
            ));
        }
    }
}
