//! The settings of Open MPI and Hydra that are defaults of their launchers' options.

use super::hosts::is_in_batch_job;
use super::map_by::{MapBy, translate_bind_to};
use super::options::JobWideOptions;
use super::programs::Program;
use super::{has_own_shape, invalid};
use crate::cli::DcrunArgs;
use crate::hostfile::{NO_HOSTS_ERROR, read_hostfile};
use crate::launcher_options::LauncherOptionError;
use crate::process_env::ProcessEnv;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const MAPPING_SETTING: &str = "rmaps_base_mapping_policy";
/// The settings that give a number of ranks for each of a resource.
const PER_RESOURCE_SETTINGS: [(&str, &str); 2] =
    [("rmaps_ppr_n_pernode", "node"), ("rmaps_ppr_n_persocket", "socket")];

/// Open MPI's parameters: those of `--mca`, else of variables, else of the user's files.
fn open_mpi_settings(job: &JobWideOptions, at: &ProcessEnv) -> BTreeMap<String, String> {
    let variables = at.vars.iter().chain(&job.variables).filter_map(|(name, value)| {
        Some((name.to_str()?.strip_prefix("OMPI_MCA_")?.to_owned(), value.to_str()?.to_owned()))
    });
    let given: BTreeMap<String, String> = variables.collect();
    let files: Vec<PathBuf> = match given.get("mca_base_param_files").or(given.get("mca_param_files")) {
        // The first file wins.
        Some(list) => list.rsplit([':', ',']).map(PathBuf::from).collect(),
        None => at.var("HOME").iter().map(|home| Path::new(home).join(".openmpi/mca-params.conf")).collect(),
    };
    let tuning = given.get("mca_base_envar_file_prefix").into_iter().flat_map(|list| list.rsplit([':', ',']));
    let files: Vec<PathBuf> = files.into_iter().chain(tuning.map(PathBuf::from)).collect();
    let in_files = files.iter().flat_map(|file| dc_starter::read_open_mpi_parameters(file));
    let mut settings: BTreeMap<String, String> = in_files.chain(given).collect();
    settings.retain(|_, value| !value.is_empty());
    settings
}

/// Fills in the options that the command line leaves out. A line of Hydra takes nothing from Open MPI.
pub(crate) fn apply_settings(
    cli: &mut DcrunArgs,
    job: &mut JobWideOptions,
    programs: &[Program],
    at: &ProcessEnv,
) -> Result<(), LauncherOptionError> {
    if cli.kernel.is_empty() {
        return Ok(());
    }
    let settings = if job.is_hydras { BTreeMap::new() } else { open_mpi_settings(job, at) };
    let setting = |name: &str| settings.get(name).map(String::as_str);
    if let Some(list) = setting("mca_base_env_list") {
        let pairs = list.split(setting("mca_base_env_list_delimiter").unwrap_or(";"));
        let pairs = pairs.filter_map(|pair| pair.split_once('=')).filter(|(name, _)| !name.is_empty());
        job.variables.splice(..0, pairs.map(|(name, value)| (name.into(), value.into())));
    }
    let exported =
        settings.iter().filter_map(|(name, value)| Some((name.strip_prefix("-x ")?.trim(), value)));
    job.variables.splice(..0, exported.map(|(name, value)| (name.into(), value.into())));
    if job.bind_to.is_none() && cli.bind.is_none() {
        job.bind_to = setting("hwloc_base_binding_policy").map(translate_bind_to);
    }
    let is_mapped =
        job.map_by.unit.is_some() || job.map_by.ranks_each.is_some() || cli.distribution.is_some();
    let may_map = !is_mapped && !has_own_shape(cli) && cli.mpi.as_deref().is_none_or(|it| it == "native");
    let each = PER_RESOURCE_SETTINGS
        .iter()
        .find_map(|(name, unit)| Some(format!("ppr:{}:{unit}", setting(name).filter(|it| *it != "0")?)));
    if let Some(given) = setting(MAPPING_SETTING).or(each.as_deref()).filter(|_| may_map) {
        let mut default = MapBy::default();
        default.parse(given).map_err(|error| invalid(MAPPING_SETTING, error.to_string()))?;
        job.map_by = MapBy {
            cores: job.map_by.cores.or(default.cores.filter(|_| cli.cores.is_none())),
            forbids_oversubscription: job.map_by.forbids_oversubscription
                || default.forbids_oversubscription && !cli.oversubscribe,
            ..default
        };
    }
    let has_hosts = cli.hosts.hostfile.is_some()
        || !job.hosts.is_empty()
        || programs.iter().all(|program| !program.hosts.is_empty());
    if !has_hosts && cli.sched.is_none() && !cli.local && !cli.detach && cli.plan.is_none() {
        if let Some(list) = setting("orte_default_dash_host").filter(|_| !is_in_batch_job(at)) {
            job.hosts.push(list.to_owned());
            return Ok(());
        }
        // Open MPI is installed with a default file that has only comments.
        let is_empty =
            |path: &str| read_hostfile(path.as_ref()).is_err_and(|why| why.ends_with(NO_HOSTS_ERROR));
        let of_open_mpi = setting("orte_default_hostfile")
            .filter(|path| *path != "none" && !is_in_batch_job(at) && !is_empty(path));
        let of_hydra = at.var("HYDRA_HOST_FILE").filter(|path| !path.is_empty() && of_open_mpi.is_none());
        job.is_hydras |= of_hydra.is_some();
        cli.hosts.hostfile = of_open_mpi.map(PathBuf::from).or(of_hydra.map(PathBuf::from));
    }
    Ok(())
}
