//! Writes down the times of a detached job's blocks, for the next dcrun to learn from.

use crate::table::AttemptEntry;
use dc_model::wire::{OutputSink, StarterHello};
use dc_spool::cost::{BlockTime, CostDir};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

#[derive(Default, Debug)]
pub struct BlockTimeLog {
    /// Whether dcrun does not expect times of this job, or this node does not see its directory.
    has_failed: bool,
}

impl BlockTimeLog {
    pub fn on_attempt_ended(&mut self, hello: &StarterHello, entry: &AttemptEntry, is_gang: bool) {
        if self.has_failed || hello.streams.stderr == OutputSink::Dcrun {
            return;
        }
        let Some(time) = block_time(hello, entry, is_gang) else { return };
        let variable = |name: &str| {
            let value = hello.env.iter().find_map(|it| it.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
            value.map(|it| OsStr::from_bytes(it).to_owned())
        };
        self.has_failed = match CostDir::of_user(variable) {
            Some(dir) => dir.add_detached_time(hello.job, &time).is_err(),
            None => true,
        };
    }
}

fn block_time(hello: &StarterHello, entry: &AttemptEntry, is_gang: bool) -> Option<BlockTime> {
    let report = entry.report.as_ref().filter(|it| it.outcome.is_success() && !it.stopped)?;
    // The ranks of a gang resume at the same step, so that their times keep their ratios.
    let ns = match (is_gang, &entry.restart_checkpoint) {
        (true, _) => Some(report.usage.worked_ns).filter(|ns| *ns > 0)?,
        (false, None) => report.ran_ns,
        (false, Some(_)) => return None,
    };
    Some(BlockTime {
        block: entry.launch.block?,
        node: String::from_utf8_lossy(&hello.placement.as_ref()?.host).into_owned(),
        rank: entry.launch.rank.0,
        cpu: entry.launch.cpus.iter().next(),
        ns: ns.saturating_mul(entry.launch.cores.max(1).into()),
    })
}
