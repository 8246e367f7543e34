//! Fail-over: several dcscheds share their journal through etcd. Each begins as a standby, and becomes the daemon
//! when it takes over. A leader that steps down executes itself again, since its memory holds decisions that were
//! never committed. The rules are in `dcsched_core::failover` and docs/design/failover-states.md.

mod compaction;
mod copy;
pub mod doorman;
mod follower;
mod keeper;
pub(crate) mod keys;
pub(crate) mod leader;
mod log;
mod member;
mod off;
mod standby;

pub use log::FULL_TEXT;
pub use member::Member;
pub use off::{force_off, persist, turn_off};

use crate::daemon::{Failed, Leading, Metrics, Opened, Start};
use copy::StateCopy;
use dc_config::Failover;
use dcsched_store::Store;
use follower::Follower;
use leader::{Leader, ToLog};
use nix::errno::Errno;
use std::ffi::{CString, OsString};
use std::os::unix::ffi::OsStringExt;
use std::sync::Arc;
use tracing::{info, warn};

/// Why new jobs are refused while a member's lag fills the log.
pub(crate) fn blocked_text(member: &str) -> String {
    format!(
        "no new jobs are taken: standby {member} is too far behind; repair it, or run dcsched failover forget {member}"
    )
}

/// Runs as a member until a signal ends it.
pub(crate) fn run(mut start: Start, failover: &Failover) -> Result<(), Failed> {
    // Resolved at once: after an upgrade this path is the new program, and the running one has no name.
    let program =
        std::env::current_exe().map_err(|error| Failed::System(format!("its own path: {error}")))?;
    let member = Member::of(&start.options, &start.config, failover).map_err(Failed::Begin)?;
    let copy = StateCopy::open(&start.settings)?;
    let read_ms = start.elapsed_ms();
    let metrics = Metrics::start(&start.settings).map_err(Failed::Begin)?;
    let mut follower = Follower::new(member, copy)?;
    let claimed = standby::Loop::new(&mut follower, &start.settings).run(&mut start.signals, &metrics)?;
    let previous = follower.standby.head().map(|head| head.member.clone());
    let Follower { member, copy: StateCopy { replica, replay, keys, snapshot_bytes, .. }, .. } = follower;
    let Some(claimed) = claimed else {
        info!("the standby exits");
        return Ok(replica.close()?);
    };
    match &previous {
        Some(previous) => {
            info!(epoch = claimed.head.end.at.epoch, "{} takes over from {previous}", member.name)
        }
        None => {
            info!(epoch = claimed.head.end.at.epoch, "{} takes over, with a new log in etcd", member.name)
        }
    }
    let leader = Leader::new(&member, &claimed);
    let store = Store::start(replica, Some(Box::new(ToLog(Arc::clone(&leader)))))?;
    let leading = Leading::new(Arc::clone(&leader), keys, previous.filter(|name| *name != member.name));
    keeper::start(member, Arc::clone(&leader), failover.compact)
        .map_err(|error| Failed::System(format!("a thread: {error}")))?;
    let opened = Opened {
        store,
        replay,
        snapshot_bytes,
        read_ms,
        axis: claimed.axis,
        metrics,
        leading: Some(leading),
    };
    let step_down = |why: String| {
        warn!("steps down: {why}");
        // Signals stay blocked, so one that arrives meanwhile reaches the standby.
        Failed::System(format!("cannot execute {}: {}", program.display(), execute(&program).desc()))
    };
    // The daemon is not dropped before the step down: that would wait for its disk.
    let mut daemon = None;
    let served = start.begin(opened).and_then(|it| daemon.insert(it).serve());
    match served.and_then(|()| daemon.take().map_or(Ok(()), crate::daemon::Daemon::end)) {
        Err(Failed::StepsDown(why)) if leader.status().is_ending => {
            warn!("exits: {why}");
            Ok(())
        }
        Err(Failed::StepsDown(why)) => Err(step_down(why)),
        other => other,
    }
}

/// Executes `program` with this process's arguments. Unlike the standard library's `exec`, keeps the signal mask.
fn execute(program: &std::path::Path) -> Errno {
    let text = |text: OsString| CString::new(text.into_vec()).unwrap_or_default();
    let args: Vec<_> = std::env::args_os().map(text).collect();
    let Err(errno) = nix::unistd::execv(&text(program.into()), &args);
    errno
}
