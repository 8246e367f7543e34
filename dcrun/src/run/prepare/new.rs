//! Makes a new job for this machine, or its plan. Slow steps are started first, and the job's directory is made last,
//! when all of the user's input has been checked.

use super::draft::{Checked, Draft, Site, spreads, uuid};
use super::learned::{self, Learning};
use super::machine::Machine;
use super::plan::{Cores, Plan, predict_on_copies};
use super::{Offer, Outlook, Ready, SetupError, Surroundings, broadcast, claim, fit, mpi};
use crate::run::request::{NewJob, Verbosity, View, Work};
use crate::run::ui::show::picture;
use crate::words;
use dc_client::environment::Environment;
use dc_domain::Domain;
use dc_host::draw::amount::{count, counted, percent};
use dc_host::topology::Found;
use dc_model::args::Entry;
use dc_model::job::{FileIdentity, JobRecord};
use dc_model::wire::Hello;
use dc_model::{JobUuid, SubtaskId};
use dc_sys::files::NewFile;
use dcsched_core::job::{Job, JobSpec};
use std::path::Path;

/// Makes the job, its directory and its starter.
///
/// # Errors
/// If any step fails. Nothing is then left behind.
pub fn new(
    job: &NewJob,
    directory: Option<&Path>,
    view: &View,
    at: &Surroundings,
    machine: &mut Machine,
) -> Result<Ready, SetupError> {
    let uuid = uuid()?;
    if job.work == Work::Plain && job.options.items.is_none() {
        // If nothing else determines the number of ranks, the starter need not wait for the rest.
        machine.call_crew(job.ranks.unwrap_or(1), uuid)?;
    }
    let made = make_job(uuid, job, directory, view, at, machine);
    if made.is_err() {
        machine.dismiss();
    }
    made
}

fn make_job(
    uuid: JobUuid,
    job: &NewJob,
    directory: Option<&Path>,
    view: &View,
    at: &Surroundings,
    machine: &mut Machine,
) -> Result<Ready, SetupError> {
    let mut draft = Draft::new(uuid, job, Checked::of(job, view, at)?, view, at, Site::Here(machine))?;
    let files = broadcast::name(&job.nodes.bcast, &at.cwd, &mut draft.record)?;
    let record = &draft.record;
    let inventory = fit::inventory(record)?;
    if fit::is_asked_for(record) {
        fit::fit(&mut JobSpec::of(record, machine.topology()?), record, machine.is_here())?;
    }
    let input = draft.input(at)?;
    let (memory_max_bytes, devices) = (fit::memory_max_bytes(record, machine.is_here()), inventory.devices);
    let spec = |record: &JobRecord, topology| JobSpec {
        memory_max_bytes,
        devices: devices.clone(),
        ..JobSpec::of(record, topology)
    };
    if record.options.mpi.is_some() {
        mpi::check_gang(&spec(record, machine.topology()?))?;
    }
    let home = draft.create(directory, &files, at)?;
    let record = &draft.record;
    let others =
        machine.topology().and_then(|topology| Ok((topology, machine.crew(record.options.ranks, uuid)?)));
    let (topology, crew) = match others {
        Ok(others) => others,
        Err(error) => {
            let _ = home.spool.remove(); // Only what was just made is in it; the first error is the one to tell.
            return Err(error);
        }
    };
    let mut spec = spec(record, topology);
    let mut claimed = claim::claim(&mut spec, record, &inventory.host.gpus, at);
    claimed.details.extend(inherited(&draft.environment, &spec.topology));
    let outlook = Outlook::of_new(&draft, &Cores::here(&spec), view, at);
    let prepared = draft.prepared(input, outlook, view);
    let mut hello = Hello::of(&prepared.record, home.spool.path(), &prepared.inputs);
    (hello.streams.fresh, hello.host) = (true, inventory.host);
    hello.broadcast_dir = broadcast::directory(home.spool.dir(), &prepared.record);
    let job = Job::new(spec).learned(prepared.outlook.seed());
    Ok(Ready { prepared, job, home, crew, hello, named_spool: directory.is_some(), claimed })
}

/// A planned job, for `--plan`.
#[derive(Debug)]
pub struct Planned {
    pub record: JobRecord,
    pub plan: Plan,
    /// This machine. A plan for a cluster has its nodes.
    pub found: Found,
    pub domain: Option<Domain>,
    /// The file that the subtasks come from.
    pub source: Option<FileIdentity>,
}

/// Plans a job for these nodes or this machine, without running or creating anything.
///
/// # Errors
/// If the request is invalid.
pub fn plan_only(
    job: &NewJob,
    offer: Option<&Offer>,
    view: &View,
    at: &Surroundings,
    machine: &mut Machine,
) -> Result<Planned, SetupError> {
    let checked = Checked::for_plan(job, view, at)?;
    let has_kernel = checked.has_kernel;
    let site = offer.map_or(Site::Here(machine), Site::Cluster);
    let Draft { job, record, domain, list, better_split, .. } =
        Draft::new(JobUuid([0; 16]), job, checked, view, at, site)?;
    if view.verbosity > Verbosity::Quiet {
        reading(&job, &record).iter().for_each(|line| words::say(line));
        domain.iter().for_each(|found| words::say(&share(&found.domain)));
    }
    let (found, wants) = (machine.found()?.clone(), &job.nodes.wants);
    let here;
    let cores = match offer {
        Some(offer) => offer.cores_for(&record, wants),
        None => {
            here = spec_for_plan(&job, &record, machine, at)?;
            Cores::here(&here)
        }
    };
    let learning = has_kernel
        .then(|| Learning::look(&record, domain.as_ref().map(|found| &found.domain), &cores.shape(), at));
    let known = learning.as_ref().and_then(|learning| learning.known.as_ref());
    let plan = match offer.is_none() && spreads(&job) {
        true => predict_on_copies(cores.spec(), wants, known)
            .ok_or(mpi::MpiError::Nodes { nodes: wants.nodes_min, ranks: record.options.ranks })?,
        false => cores.predict(better_split, known),
    };
    if let Some(trouble) = learning.and_then(|learning| learning.trouble) {
        words::say(&format!("no time is predicted: {trouble}"));
    }
    let (domain, identity) = domain.map(|found| (found.domain, found.file)).unzip();
    if let Some(file) = &view.save_cost {
        learned::save_known(&at.cwd.join(file), &record, domain.as_ref(), at)?;
    }
    if let Some((file, domain)) = job.cutting.picture.as_ref().zip(domain.as_ref()) {
        draw(&at.cwd.join(file), &record, domain)?;
    }
    Ok(Planned { record, plan, found, domain, source: identity.or(list) })
}

fn draw(file: &Path, record: &JobRecord, domain: &Domain) -> Result<(), SetupError> {
    let blocks: Vec<_> =
        record.subtasks.iter().take(record.of_first_program()).filter_map(|it| it.block).collect();
    let mut bytes = Vec::new();
    picture::write(domain, &blocks, &mut bytes).map_err(SetupError::system("draw the plan"))?;
    let written =
        NewFile::at_target(file).and_then(|mut new| new.append(&bytes).and_then(|()| new.commit_target()));
    written.map_err(|error| SetupError::Cost(format!("--picture: {error}")))
}

fn spec_for_plan(
    job: &NewJob,
    record: &JobRecord,
    machine: &mut Machine,
    at: &Surroundings,
) -> Result<JobSpec, SetupError> {
    let mut spec = JobSpec::of(record, machine.topology()?);
    fit::fit(&mut spec, record, machine.is_here())?;
    let inventory = fit::inventory(record)?;
    spec.devices = inventory.devices;
    if spec.is_gang() && !spreads(job) {
        spec.options.ranks = mpi::check_gang(&spec)?;
    }
    // On a machine that is only described, there are no other dcruns to look at.
    if machine.must_be_here().is_ok() && !spreads(job) {
        claim::look(&mut spec, record, &inventory.host.gpus, at);
    }
    Ok(spec)
}

/// Explains how a list line with cores was parsed: a number in the third column may have been meant as an argument.
fn reading(job: &NewJob, record: &JobRecord) -> Option<String> {
    let is_list = matches!(job.work, Work::List { .. }) && !job.auto_cores;
    let mut all = (0..).map(SubtaskId).zip(record.subtasks.iter());
    let (id, subtask) = all.find(|(_, subtask)| is_list && subtask.cores != job.options.cores)?;
    let arguments = subtask.args.iter().filter(|entry| matches!((*entry).into(), Entry::Argument(_)));
    Some(format!(
        "subtask {} is read as {}, {} and {}; in a plain list an argument that is a number must be quoted",
        subtask.shown(id),
        counted(subtask.cells, "cell", "cells"),
        counted(subtask.cores.into(), "core", "cores"),
        counted(arguments.count() as u64, "argument", "arguments"),
    ))
}

/// Describes the share of a grid that is computed, which reveals a mask with land and sea swapped.
fn share(domain: &Domain) -> String {
    let (effective, cells) = (domain.effective(), u64::from(domain.nx()) * u64::from(domain.ny()));
    format!(
        "{} of {} are effective ({} %), in a grid of {} × {}",
        count(effective),
        counted(cells, "cell", "cells"),
        percent(effective, cells),
        domain.nx(),
        domain.ny()
    )
}

/// Describes what the job inherits from the environment, for verbose output.
fn inherited(environment: &Environment, topology: &dc_model::Topology) -> Vec<String> {
    let mut lines = vec![format!("CPUs {} are allowed, by this process's affinity", topology.cpus())];
    let value =
        |wanted: &str| environment.vars.iter().find(|(name, _)| name == wanted).map(|(_, value)| value);
    let around =
        [("Slurm", "SLURM_JOB_ID"), ("PBS", "PBS_JOBID"), ("Flux", "FLUX_JOB_ID"), ("LSF", "LSB_JOBID")];
    for (system, name) in around {
        if let Some(job) = value(name).filter(|job| Some(*job) != value(dc_model::slurm::OWN_JOB)) {
            let job = job.to_string_lossy().escape_debug().to_string();
            lines.push(format!("inside job {job} of {system}; its CPU variables are ignored"));
        }
    }
    if !environment.stripped.is_empty() {
        let names = environment.stripped.join(", ");
        lines.push(format!("variables of the outer job, removed from the ranks' environment: {names}"));
    }
    lines
}
