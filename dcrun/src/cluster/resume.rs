//! `--resume JOB`: takes the record and the last state of an ended job from the scheduler, and submits them again.

use super::{ATTACH, Asked, ClusterError, deliver, enrol_for, until_nodes};
use crate::error::Error;
use crate::setup;
use dc_model::cluster::client::{FromClient, ToClient, WhichJob};
use dc_model::cluster::{Ticket, Waits};
use dc_model::codec::{DecodeError, Reader};
use dc_model::job::MergeTarget;
use dc_model::{Topology, exit};
use dc_spool::files::Dir;
use dc_spool::lock::Lock;
use dcsched_core::job::{Durable, Job, JobSpec};
use std::path::Path;

const LIST: u64 = 4;

/// `anew`: the values of `--force` and `--merge`.
pub fn resume(
    mut asked: Asked<'_>,
    id: u64,
    anew: (bool, &[MergeTarget]),
    detach: bool,
) -> Result<u8, Error> {
    let refused =
        |status, why: &str| Err(ClusterError::Refused { status, text: format!("job {id} {why}") }.into());
    let (mut wire, _) = until_nodes(&asked)?;
    let place = wire.place().to_owned();
    let foreign = |source| ClusterError::Foreign { place: place.clone(), source };
    let list = FromClient::ListJobs { request: LIST, ids: vec![id], ended: true };
    if let ToClient::Jobs { jobs, .. } = wire.ask(&list, LIST, &asked.signals)?
        && let Some(row) = jobs.first()
    {
        match row.status {
            None => {
                return refused(
                    exit::RUNS_ALREADY,
                    &format!("has not ended: dcrun --attach {id} follows it"),
                );
            }
            Some(exit::OK) => return Ok(crate::tell_succeeded(&format!("job {id}"), &asked.view)),
            Some(_) => {}
        }
    }
    let attach = FromClient::Attach { request: ATTACH, job: WhichJob::Id(id), after: 0 };
    let ToClient::Attached { wants, record, state, .. } = wire.ask(&attach, ATTACH, &asked.signals)? else {
        return Err(ClusterError::Silent { place }.into());
    };
    let mut record =
        dc_spool::job::decode(&record).map_err(|_| foreign(DecodeError::Impossible("job record")))?;
    if record.is_short() {
        return refused(exit::DC_ERROR, "has no saved state to resume from: submit it again");
    }
    let spec = JobSpec::of(&record, Topology::uniform(1, 1, 1));
    let state = Durable::decode(&mut Reader::new(&state)).map_err(foreign)?;
    if state.entries.len() != spec.needs.len() {
        return Err(foreign(DecodeError::Impossible("state")).into());
    }
    // The end of the old run is on its way on this connection.
    wire.close();
    let (mut wire, nodes) = until_nodes(&asked)?;
    enrol_for(&nodes, &mut wire, &asked.target)?;
    if detach && !wants.detached {
        return refused(exit::DC_ERROR, "gives its output to dcrun: resume it without --detach");
    }
    record.options.node.resumed_job = Some(id);
    if asked.view.ticket == Ticket::default() {
        asked.view.ticket = wants.ticket.clone();
    }
    let of_array = record.options.array.as_ref().map(|_| record.env.clone());
    let mut made = setup::from_record(record, &wants.nodes, anew, &mut asked.view, asked.at)?;
    if let Some(env) = of_array {
        // Its variables of Slurm come from dcbatch, not from an outer job.
        made.record.env = env;
    }
    made.state = Job::resumed(spec, state).hand_back();
    deliver(asked, made, (detach, &Waits::default()), None, wire, nodes)
}

/// Refuses a directory whose dcrun was killed while the scheduler still runs its job: its files must not be changed
/// under its ranks. Any other problem of the directory is reported when it is opened.
pub(super) fn refuse_running(
    wire: &mut super::Wire,
    directory: &Path,
    asked: &Asked<'_>,
) -> Result<(), ClusterError> {
    let dir = Dir::open(&asked.at.cwd.join(directory)).ok().filter(|dir| !Lock::is_held(dir));
    let Some(record) = dir.and_then(|dir| dc_spool::job::load(&dir).ok()) else { return Ok(()) };
    let jobs = wire.jobs(LIST, Vec::new(), false, &asked.signals)?;
    let Some(job) = jobs.iter().find(|job| job.uuid == record.uuid && job.status.is_none()) else {
        return Ok(());
    };
    let text = format!("the same job has not ended yet: dcrun --attach {} follows it", job.id);
    Err(ClusterError::Refused { status: exit::RUNS_ALREADY, text })
}
