//! Resumes an ended cluster job, from the scheduler's saved state (`--resume JOB`) or from a directory that all nodes
//! see.

use super::Scheduler;
use super::submit::deliver;
use crate::error::Error;
use crate::run::event_loop::Session;
use crate::run::prepare::{Changes, Resumption, cluster};
use dc_client::{ClusterError, Target};
use dc_model::cluster::client::WhichJob;
use dc_model::cluster::{NodeWants, Ticket, Waits, Wants};
use dc_model::codec::{DecodeError, Reader};
use dc_model::exit;
use dc_spool::lock::Lock;
use dc_sys::files::Dir;
use dcsched_core::job::Durable;
use std::path::Path;

/// Takes the record and the last state of an ended job from the scheduler, and submits them again.
pub fn resume_job(
    mut session: Session<'_>,
    target: Target,
    id: u64,
    changes: Changes<'_>,
    detach: bool,
) -> Result<u8, Error> {
    let refused =
        |status, why: &str| Err(ClusterError::Refused { status, text: format!("job {id} {why}") }.into());
    let Scheduler { target, mut connection, .. } = Scheduler::with_nodes(target, &session)?;
    match connection.jobs(vec![id], true, &session.signals)?.first().map(|row| row.status) {
        Some(None) => {
            return refused(exit::RUNS_ALREADY, &format!("has not ended: dcrun --attach {id} follows it"));
        }
        Some(Some(exit::OK)) => return Ok(crate::run::tell_succeeded(&format!("job {id}"), &session.view)),
        _ => {}
    }
    let attached = connection.attach(WhichJob::Id(id), &session.signals)?;
    let mut record = attached.record().map_err(|error| connection.invalid(error))?;
    if record.is_short() {
        return refused(exit::DC_ERROR, "has no saved state to resume from: submit it again");
    }
    let state =
        Durable::decode(&mut Reader::new(&attached.state)).map_err(|error| connection.invalid(error))?;
    if state.entries.len() != record.subtasks.len() as usize {
        return Err(connection.invalid(DecodeError::Impossible("state")).into());
    }
    if detach && !attached.wants.detached {
        return refused(exit::DC_ERROR, "gives its output to dcrun: resume it without --detach");
    }
    // This connection would next deliver the end of the old run, so open a new one.
    connection.close();
    let scheduler = Scheduler::with_nodes(target, &session)?;
    record.options.node.resumed_job = Some(id);
    inherit(&mut session.view, &attached.wants);
    let site = (&scheduler.nodes[..], &attached.wants.nodes);
    let job = cluster::resume_kept((record, state), changes, site, &mut session.view, session.at)?;
    deliver(session, scheduler, job, (detach, &Waits::default()), None)
}

/// Inherits from the earlier run what the command line omits, except the reservation, which may be over.
fn inherit(view: &mut crate::run::request::View, before: &Wants) {
    let (old, mut policy) = (before.policy(), view.policy.as_deref().cloned().unwrap_or_default());
    if view.ticket == Ticket::default() {
        (view.ticket, policy.queues) = (before.ticket.clone(), old.queues.clone());
    }
    if policy.constraint.is_empty() {
        policy.constraint = old.constraint.clone();
    }
    if policy.qos.is_empty() {
        policy.qos.clone_from(&old.qos);
    }
    if policy.licenses.is_empty() {
        policy.licenses = old.licenses.clone();
    }
    view.policy = policy.shared();
}

/// # Errors
/// If the job cannot be resumed, is rejected, or cannot be followed.
pub fn resume_directory(
    mut session: Session<'_>,
    target: Target,
    directory: &Path,
    changes: Changes<'_>,
    wants: &NodeWants,
) -> Result<u8, Error> {
    let mut scheduler = Scheduler::with_nodes(target, &session)?;
    refuse_running(&mut scheduler, directory, &session)?;
    match cluster::resume(directory, changes, (&scheduler.nodes, wants), &mut session.view, session.at)? {
        Resumption::Ready(job) => {
            deliver(session, scheduler, job, (false, &Waits::default()), Some(directory))
        }
        Resumption::Succeeded { name } => {
            scheduler.connection.close();
            Ok(crate::run::tell_succeeded(&name, &session.view))
        }
    }
}

/// Refuses a directory whose dcrun was killed while the scheduler still runs its job: its files must not be changed
/// under its ranks. Any other problem of the directory is reported when it is opened.
fn refuse_running(
    scheduler: &mut Scheduler,
    directory: &Path,
    session: &Session<'_>,
) -> Result<(), ClusterError> {
    let dir = Dir::open(&session.at.cwd.join(directory)).ok().filter(|dir| !Lock::is_held(dir));
    let Some(record) = dir.and_then(|dir| dc_spool::job::load(&dir).ok()) else { return Ok(()) };
    let jobs = scheduler.connection.jobs(Vec::new(), false, &session.signals)?;
    let Some(job) = jobs.iter().find(|job| job.uuid == record.uuid && job.status.is_none()) else {
        return Ok(());
    };
    if record.options.items.is_some() {
        return crate::run::items::end_orphan(&mut scheduler.connection, job.id, &session.signals);
    }
    let text = format!("the same job has not ended yet: dcrun --attach {} follows it", job.id);
    Err(ClusterError::Refused { status: exit::RUNS_ALREADY, text })
}
