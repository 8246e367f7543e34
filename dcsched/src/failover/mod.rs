//! Fail-over: several dcscheds share their journal through etcd. Each begins as a standby, and becomes the daemon
//! when it takes over. A leader that steps down executes itself again, since its memory holds decisions that were
//! never committed. The rules are in `dcsched_core::failover` and docs/design/failover-states.md.

mod disable;
mod log_follower;
mod standby;
mod standby_state;

pub use disable::{force_failover_off, retry_etcd_request, turn_off_failover};

use crate::daemon::replication::leader::{EtcdMirror, FailoverLeader};
use crate::daemon::replication::maintenance;
use crate::daemon::replication::member::FailoverMember;
use crate::daemon::{DaemonError, DaemonLeadership, DaemonStartup, MetricsServer, OpenedSchedulerState};
use dc_config::FailoverSettings;
use dcsched_store::JournalStore;
use log_follower::LogFollower;
use nix::errno::Errno;
use standby_state::StandbyState;
use std::ffi::{CString, OsString};
use std::os::unix::ffi::OsStringExt;
use std::sync::Arc;
use tracing::{info, warn};

/// Runs dcsched as a member of a fail-over, first as a standby and then perhaps as the leader, until a signal ends it.
pub(crate) fn run(mut start: DaemonStartup, failover: &FailoverSettings) -> Result<(), DaemonError> {
    // Resolved at once: after an upgrade this path is the new program, and the running one has no name.
    let program =
        std::env::current_exe().map_err(|error| DaemonError::System(format!("its own path: {error}")))?;
    let member =
        FailoverMember::from_config(&start.options, &start.config, failover).map_err(DaemonError::Startup)?;
    let copy = StandbyState::open(&start.settings)?;
    let read_ms = start.elapsed_ms();
    let metrics = MetricsServer::start(&start.settings).map_err(DaemonError::Startup)?;
    let mut follower = LogFollower::new(member, copy)?;
    let claimed =
        standby::StandbyLoop::new(&mut follower, &start.settings).run(&mut start.signals, &metrics)?;
    let previous = follower.standby.head().map(|head| head.member.clone());
    let LogFollower { member, copy: StandbyState { replica, replay, keys, snapshot_bytes, .. }, .. } =
        follower;
    let Some(claimed) = claimed else {
        info!("the standby exits");
        return Ok(replica.close()?);
    };
    match &previous {
        Some(previous) => {
            info!(epoch = claimed.head.end.position.epoch, "{} takes over from {previous}", member.name)
        }
        None => {
            info!(
                epoch = claimed.head.end.position.epoch,
                "{} takes over, with a new log in etcd", member.name
            )
        }
    }
    let leader = FailoverLeader::new(&member, &claimed);
    let store = JournalStore::start(replica, Some(Box::new(EtcdMirror(Arc::clone(&leader)))))?;
    let leadership =
        DaemonLeadership::new(Arc::clone(&leader), keys, previous.filter(|name| *name != member.name));
    maintenance::start_maintenance_thread(member, Arc::clone(&leader), failover.compact)
        .map_err(|error| DaemonError::System(format!("a thread: {error}")))?;
    let opened = OpenedSchedulerState {
        store,
        replay,
        snapshot_bytes,
        read_ms,
        axis: claimed.axis,
        metrics,
        leadership: Some(leadership),
    };
    let step_down = |why: String| {
        warn!("steps down: {why}");
        // Signals stay blocked, so one that arrives meanwhile reaches the standby.
        DaemonError::System(format!("cannot execute {}: {}", program.display(), reexec(&program).desc()))
    };
    // The daemon is not dropped before the step down: that would wait for its disk.
    let mut daemon = None;
    let mut served = start.into_daemon(opened).and_then(|started| daemon.insert(started).serve());
    if served.is_ok()
        && let Some(daemon) = daemon.take()
    {
        served = daemon.shut_down();
    }
    match served {
        Err(DaemonError::StepsDown(why)) if leader.status().is_ending => {
            warn!("exits: {why}");
            Ok(())
        }
        Err(DaemonError::StepsDown(why)) => Err(step_down(why)),
        other => other,
    }
}

/// Executes `program` with this process's arguments. Unlike the standard library's `exec`, keeps the signal mask.
fn reexec(program: &std::path::Path) -> Errno {
    let text = |text: OsString| CString::new(text.into_vec()).unwrap_or_default();
    let args: Vec<_> = std::env::args_os().map(text).collect();
    let Err(errno) = nix::unistd::execv(&text(program.into()), &args);
    errno
}
