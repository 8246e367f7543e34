//! Reruns the jobs that have failed because they depended on a job that is rerun.

use super::earlier_job::{JobScheduler, KnownJob};
use super::launch::{collect_done_work, saved_command};
use super::{RerunError, RerunOrder, environment};
use crate::messages::print_message;
use crate::rerun_store;
use crate::rerun_store::{Reruns, SavedJob};
use dc_model::cluster::query::accounting::{AccountingQuery, NOT_ENDED_MS};
use dc_model::cluster::query::detail::NEVER_SATISFIED_REASON;
use dc_model::cluster::{After, When};
use dc_model::exit;
use std::collections::{HashMap, HashSet};
use std::process::Stdio;

/// `rerun` has just begun, or has been accepted by its scheduler.
pub(super) fn rerun_followers(
    earlier: &SavedJob,
    rerun: &SavedJob,
    order: &RerunOrder,
) -> Result<(), RerunError> {
    let Some(earlier_id) = earlier.id else { return Ok(()) };
    let mut candidates = rerun_store::jobs_mentioning("\"dependency\":\"after");
    sort_by_first_submission(&mut candidates);
    let mut reruns = Reruns::read();
    candidates.retain(|job| job.uuid != rerun.uuid && reruns.of(&job.uuid).is_empty());
    if candidates.is_empty() {
        return Ok(());
    }
    let Some(mut scheduler) = JobScheduler::connect(earlier, &std::env::vars_os().collect())? else {
        return Ok(());
    };
    let mut new_jobs = HashSet::from([rerun.uuid.clone()]);
    // A job was first submitted after all that it depends on, so one pass finds the followers of followers.
    for job in candidates {
        let Some(run) = scheduler.latest_run(&job)? else { continue };
        if run.status == Some(exit::OK) {
            let uses_results = |after: &After| after.job.0 == earlier_id && after.when != When::AfterNotOk;
            if scheduler.dependencies(&job)?.after.iter().any(uses_results) {
                order.say(&format!(
                    "job {0} ran after job {earlier_id}: dcrun --rerun {0} --all runs it again too",
                    run.id
                ));
            }
            continue;
        }
        if !has_lost_its_predecessor(&job, run, &new_jobs, &reruns, &mut scheduler)? {
            continue;
        }
        if rerun.id.is_none() {
            print_message(&format!(
                "job {0} does not follow a local rerun: type dcrun --rerun {0} afterwards",
                run.id
            ));
            continue;
        }
        if let Err(error) = follow(&job, run, order, &reruns, &mut scheduler) {
            print_message(&format!("job {} does not follow: {error}", run.id));
        }
        reruns = Reruns::read();
        if let Some(follower) = reruns.of(&job.uuid).pop() {
            order.say(&format!("job {} depended on it, and follows as job {}", run.id, follower.label()));
            new_jobs.insert(follower.uuid.clone());
        }
    }
    Ok(())
}

/// Moves each rerun to the place of the job that it stands for. `jobs` has the oldest first.
fn sort_by_first_submission(jobs: &mut [SavedJob]) {
    let mut places = HashMap::new();
    for (own_place, job) in jobs.iter().enumerate() {
        let inherited = job.replaces.as_ref().and_then(|earlier| places.get(earlier).copied());
        places.insert(job.uuid.clone(), inherited.unwrap_or(own_place));
    }
    jobs.sort_by_key(|job| places[&job.uuid]);
}

/// Whether a job could not run for the failure of one whose latest rerun is among `new_jobs`.
fn has_lost_its_predecessor(
    job: &SavedJob,
    run: KnownJob,
    new_jobs: &HashSet<String>,
    reruns: &Reruns,
    scheduler: &mut JobScheduler,
) -> Result<bool, RerunError> {
    let mut kinds = Vec::new();
    for after in scheduler.dependencies(job)?.after {
        if matches!(after.when, When::AfterOk | When::AfterCorr)
            && let Some(other) = scheduler.by_id(after.job.0)?
            && other.status != Some(exit::OK)
            && let Some(latest) = reruns.of(&other.uuid.to_string()).pop()
            && new_jobs.contains(&latest.uuid)
        {
            kinds.push(after.when);
        }
    }
    if kinds.is_empty() {
        return Ok(false);
    }
    // A job that its user has cancelled, or that has failed by itself, stays as it is.
    let has_lost_tasks = kinds.contains(&When::AfterCorr)
        && matches!(scheduler.row_of(run.id)?, Some(row) if row.status.is_none() || row.reason.starts_with("task "));
    if has_lost_tasks || scheduler.has_unmet_dependency(run.id)? {
        return Ok(true);
    }
    let query = AccountingQuery {
        ids: vec![run.id],
        without_steps: true,
        until_ms: NOT_ENDED_MS,
        ..Default::default()
    };
    let entries = scheduler.connection.accounting_entries(query)?;
    Ok(entries.iter().any(|entry| entry.cause == NEVER_SATISFIED_REASON))
}

fn follow(
    job: &SavedJob,
    run: KnownJob,
    leading: &RerunOrder,
    reruns: &Reruns,
    scheduler: &mut JobScheduler,
) -> Result<(), RerunError> {
    let dependency = scheduler.renewed_dependencies(job, reruns)?.to_string();
    // A job can only wait for older ones, so one that would wait for ever is replaced too.
    if run.status.is_none() && scheduler.has_unmet_dependency(run.id)? {
        scheduler.cancel(run.id)?;
    }
    let mut order = RerunOrder {
        is_follower: true,
        // What the follower has done was made from results that are computed again.
        all: leading.all,
        force: leading.force,
        options: job.options.clone(),
        dependency: Some(dependency),
        detach: true,
        quiet: true,
        ..RerunOrder::default()
    };
    collect_done_work(job, &mut order, Some(scheduler))?;
    let mut command = saved_command(job, order, environment::for_rerun(job, &[])?.variables)?;
    // Standard output has the number of the job that the user has named, and no other.
    if !command.stdout(Stdio::null()).status().map_err(RerunError::file(&job.command))?.success() {
        print_message(&format!("job {0} does not follow: correct that, then type dcrun --rerun {0}", run.id));
    }
    Ok(())
}
