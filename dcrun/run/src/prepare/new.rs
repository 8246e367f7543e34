//! Makes a new job for this machine, or its plan. Slow steps are started first, and the job's directory is made last,
//! when all of the user's input has been checked.
//!
//! The job exists once its file `job` has been renamed into place. Only then are its cores chosen among the host's
//! other dcruns, and claimed.

use super::draft::{CheckedJobFiles, ExecutionSite, JobDraft, generate_job_uuid, spans_nodes};
use super::files::broadcast;
use super::learned::{self, KernelTimingStore};
use super::plan::{JobPlan, PredictionCores, predict_on_identical_nodes};
use super::resources::machine::LocalMachine;
use super::resources::{claim, fit};
use super::{ClusterOffer, JobSetupError, ReadyLocalJob, RunPrediction, mpi};
use crate::messages;
use crate::process_env::ProcessEnv;
use crate::request::{NewJobRequest, RunOptions, SubtaskSource, Verbosity};
use dc_client::environment::InheritedEnvironment;
use dc_domain::Domain;
use dc_host::topology::DiscoveredTopology;
use dc_job::job::{Job, JobSpec};
use dc_model::args::SubtaskArgEntry;
use dc_model::format::{count_with_noun, format_count, format_percent};
use dc_model::job::{FileIdentity, JobRecord};
use dc_model::wire::StarterHello;
use dc_model::{JobUuid, SubtaskId};
use std::path::Path;

/// Creates a new job on this machine, with its directory and its starter.
///
/// # Errors
/// If any step fails. Nothing is then left behind.
pub(crate) fn new(
    uuid: Option<JobUuid>,
    job: &NewJobRequest,
    directory: Option<&Path>,
    run_options: &RunOptions,
    at: &ProcessEnv,
    machine: &mut LocalMachine,
) -> Result<ReadyLocalJob, JobSetupError> {
    let uuid = match uuid {
        Some(uuid) => uuid,
        None => generate_job_uuid()?,
    };
    if job.work == SubtaskSource::Plain && job.options.items.is_none() {
        // If nothing else determines the number of ranks, the starter need not wait for the rest.
        machine.prelaunch_starter(job.ranks.unwrap_or(1), uuid)?;
    }
    let built = build_local_job(uuid, job, directory, run_options, at, machine);
    if built.is_err() {
        machine.discard_starter();
    }
    built
}

fn build_local_job(
    uuid: JobUuid,
    job: &NewJobRequest,
    directory: Option<&Path>,
    run_options: &RunOptions,
    at: &ProcessEnv,
    machine: &mut LocalMachine,
) -> Result<ReadyLocalJob, JobSetupError> {
    let mut draft = JobDraft::new(
        uuid,
        job,
        CheckedJobFiles::for_run(job, run_options, at)?,
        run_options,
        at,
        ExecutionSite::Local(machine),
    )?;
    draft.prepare_to_run(at)?;
    let files = broadcast::add_files_to_record(&job.nodes.bcast, &at.cwd, &mut draft.record)?;
    let record = &draft.record;
    let inventory = fit::check_device_inventory(record)?;
    if fit::needs_fit_check(record) {
        fit::check_fits_machine(
            &mut JobSpec::from_record(record, machine.topology()?),
            record,
            machine.is_real_machine(),
        )?;
    }
    let input = draft.stdin_source(at)?;
    let (memory_max_bytes, devices) =
        (fit::memory_max_bytes(record, machine.is_real_machine()), inventory.devices);
    let spec = |record: &JobRecord, topology| JobSpec {
        memory_max_bytes,
        devices: devices.clone(),
        ..JobSpec::from_record(record, topology)
    };
    if record.options.mpi.is_some() {
        mpi::check_gang(&spec(record, machine.topology()?))?;
    }
    let home = draft.create_directory(directory, &files, at)?;
    let record = &draft.record;
    let others = machine
        .topology()
        .and_then(|topology| Ok((topology, machine.take_or_launch_starter(record.options.ranks, uuid)?)));
    let (topology, starter) = match others {
        Ok(others) => others,
        Err(error) => {
            let _ = home.spool.remove(); // Only what was just made is in it; the first error is the one to tell.
            return Err(error);
        }
    };
    let mut spec = spec(record, topology);
    let mut claimed = claim::claim(&mut spec, record, &inventory.host.gpus, at);
    claimed.verbose_lines.extend(inherited_env_notes(&draft.environment, &spec.topology));
    let prediction = RunPrediction::for_new_job(&draft, &PredictionCores::local(&spec), run_options, at);
    let mut prepared = draft.into_prepared(input, prediction, run_options);
    if !inventory.host.enforced.memory && fit::needs_memory(&prepared.record) {
        let text = "--mem is not enforced here, and only decides how many subtasks run at once: DC_ENFORCE=memory sets a limit";
        prepared.warnings.push(text.to_owned());
    }
    let mut hello = StarterHello::from_record(&prepared.record, home.spool.path(), &prepared.inputs);
    (hello.streams.is_first_open, hello.host) = (true, inventory.host);
    hello.broadcast_dir = broadcast::broadcast_dir(home.spool.dir(), &prepared.record);
    let job = Job::new(spec).with_cost_model(prepared.prediction.initial_cost_model());
    Ok(ReadyLocalJob { prepared, job, home, starter, hello, named_spool: directory.is_some(), claimed })
}

/// A planned job, for `--plan`.
#[derive(Debug)]
pub(crate) struct PlannedJob {
    pub record: JobRecord,
    pub plan: JobPlan,
    /// This machine's topology. A plan for a cluster holds the cluster's nodes itself.
    pub machine: DiscoveredTopology,
    pub domain: Option<Domain>,
    /// The file that the subtasks come from.
    pub source: Option<FileIdentity>,
}

/// Plans a job for these nodes or this machine, without running or creating anything.
///
/// # Errors
/// If the request is invalid.
pub(crate) fn plan_without_running(
    job: &NewJobRequest,
    offer: Option<&ClusterOffer>,
    run_options: &RunOptions,
    at: &ProcessEnv,
    machine: &mut LocalMachine,
) -> Result<PlannedJob, JobSetupError> {
    let checked = CheckedJobFiles::for_plan(job, run_options, at)?;
    let has_kernel = checked.has_kernel;
    let site = match offer {
        Some(offer) => ExecutionSite::Cluster(offer),
        None => ExecutionSite::Local(machine),
    };
    let JobDraft { job, record, domain, list, better_split, .. } =
        JobDraft::new(JobUuid([0; 16]), job, checked, run_options, at, site)?;
    if run_options.verbosity > Verbosity::Quiet {
        list_parsing_note(&job, &record).iter().for_each(|line| messages::print_message(line));
        domain.iter().for_each(|found| messages::print_message(&effective_share_note(&found.domain)));
    }
    let found = machine.discovery()?.clone();
    let request = &job.nodes.node_request;
    let here;
    let cores = match offer {
        Some(offer) => offer.prediction_cores(&record, request),
        None => {
            here = spec_for_plan(&job, &record, machine, at)?;
            PredictionCores::local(&here)
        }
    };
    let learning = if has_kernel {
        let domain = domain.as_ref().map(|found| &found.domain);
        Some(KernelTimingStore::load(&record, domain, &cores.timing_topology(), at))
    } else {
        None
    };
    let known = learning.as_ref().and_then(|learning| learning.timings.as_ref());
    let plan = match offer.is_none() && spans_nodes(&job) {
        true => predict_on_identical_nodes(cores.spec(), request, known)
            .ok_or(mpi::MpiSetupError::Nodes { nodes: request.nodes_min, ranks: record.options.ranks })?,
        false => cores.predict(better_split, known),
    };
    if let Some(error) = learning.and_then(|learning| learning.error) {
        messages::print_message(&format!("no time is predicted: {error}"));
    }
    if let Some((file, found)) = job.split_options.picture.as_ref().zip(domain.as_ref()) {
        super::picture::write_plan_picture(&at.cwd.join(file), &record, found, at)?;
    }
    let (domain, identity) = domain.map(|found| (found.domain, found.file)).unzip();
    if let Some(file) = &run_options.save_cost {
        learned::write_stored_cost(&at.cwd.join(file), &record, domain.as_ref(), at)?;
    }
    Ok(PlannedJob { record, plan, machine: found, domain, source: identity.or(list) })
}

fn spec_for_plan(
    job: &NewJobRequest,
    record: &JobRecord,
    machine: &mut LocalMachine,
    at: &ProcessEnv,
) -> Result<JobSpec, JobSetupError> {
    let mut spec = JobSpec::from_record(record, machine.topology()?);
    fit::check_fits_machine(&mut spec, record, machine.is_real_machine())?;
    let inventory = fit::check_device_inventory(record)?;
    spec.devices = inventory.devices;
    if spec.is_gang() && !spans_nodes(job) {
        spec.options.ranks = mpi::check_gang(&spec)?;
    }
    // On a machine that is only described, there are no other dcruns to look at.
    if machine.require_real_machine().is_ok() && !spans_nodes(job) {
        claim::preview_claim(&mut spec, record, &inventory.host.gpus, at);
    }
    Ok(spec)
}

/// Returns a note on how a subtask list's line with a core count was parsed, because a number in the third column may
/// have been meant as an argument.
fn list_parsing_note(job: &NewJobRequest, record: &JobRecord) -> Option<String> {
    let is_list = matches!(job.work, SubtaskSource::List { .. }) && !job.auto_cores;
    let mut all = (0..).map(SubtaskId).zip(record.subtasks.iter());
    let (id, subtask) = all.find(|(_, subtask)| is_list && subtask.cores != job.options.cores)?;
    let arguments =
        subtask.args.iter().filter(|entry| matches!((*entry).into(), SubtaskArgEntry::Argument(_)));
    Some(format!(
        "subtask {} is read as {}, {} and {}; in a plain list an argument that is a number must be quoted",
        subtask.display_name(id),
        count_with_noun(subtask.cells, "cell", "cells"),
        count_with_noun(subtask.cores.into(), "core", "cores"),
        count_with_noun(arguments.count() as u64, "argument", "arguments"),
    ))
}

/// Describes the share of a grid that is computed, which reveals a mask with land and sea swapped.
fn effective_share_note(domain: &Domain) -> String {
    let (effective, cells) = (domain.effective_cells(), u64::from(domain.nx()) * u64::from(domain.ny()));
    format!(
        "{} of {} are effective ({}), in a grid of {} × {}",
        format_count(effective),
        count_with_noun(cells, "cell", "cells"),
        format_percent(effective, cells),
        domain.nx(),
        domain.ny()
    )
}

/// Other batch systems, each with the variable that it sets in its jobs.
pub(super) const OUTER_JOB_VARIABLES: [(&str, &str); 4] =
    [("Slurm", "SLURM_JOB_ID"), ("PBS", "PBS_JOBID"), ("Flux", "FLUX_JOB_ID"), ("LSF", "LSB_JOBID")];

/// Describes what the job inherits from the environment, for verbose output.
fn inherited_env_notes(environment: &InheritedEnvironment, topology: &dc_model::Topology) -> Vec<String> {
    let mut lines = vec![format!("CPUs {} are allowed, by this process's affinity", topology.cpus())];
    let value =
        |wanted: &str| environment.vars.iter().find(|(name, _)| name == wanted).map(|(_, value)| value);
    for (system, name) in OUTER_JOB_VARIABLES {
        if let Some(job) = value(name).filter(|job| Some(*job) != value(dc_model::slurm::DC_JOB_ID_VARIABLE))
        {
            let job = job.to_string_lossy().escape_debug().to_string();
            lines.push(format!("inside job {job} of {system}; its CPU variables are ignored"));
        }
    }
    if !environment.removed_names.is_empty() {
        let names = environment.removed_names.join(", ");
        lines.push(format!("variables of the outer job, removed from the ranks' environment: {names}"));
    }
    lines
}
