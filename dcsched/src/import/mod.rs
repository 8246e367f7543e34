//! `dcsched import`: converts the files of a Slurm site into a dc.toml.
//!
//! `slurm_conf` and `sacctmgr` read the files into settings, each of which remembers whether it was read and what was
//! remarked on it. The other modules each convert one subject. `unread` has a remark for whatever they leave, so that
//! `report` names every setting that is not carried over.

mod accounts;
mod daemons;
mod gres;
mod nodes;
mod partitions;
mod power;
mod priority;
mod qos;
mod report;
mod reservations;
mod resources;
mod sacctmgr;
mod setting;
mod slurm_conf;
mod toml_table;
mod topology;
mod unread;

use accounts::{AccountTree, AccountingEnforcement};
use nodes::SlurmNodes;
use priority::PriorityWeights;
use qos::QosDefinitions;
use resources::ResourceRules;
use setting::SettingLog;
use slurm_conf::SlurmConf;
use std::path::Path;

pub struct SlurmSiteFiles<'a> {
    pub slurm_conf: &'a Path,
    /// The output of `sacctmgr dump`.
    pub accounts: Option<&'a Path>,
    /// The output of `sacctmgr -P show qos`.
    pub qos: Option<&'a Path>,
    /// The output of `scontrol show reservation`.
    pub reservations: Option<&'a Path>,
}

pub struct ImportedSite {
    pub dc_toml: String,
    /// A few lines for standard error.
    pub summary: Vec<String>,
}

/// Converts a site whose nodes will have dc-exec at this path.
///
/// # Errors
/// One line for a file that cannot be read, or for each invalid value.
pub fn import_slurm_site(files: &SlurmSiteFiles<'_>, dc_exec: &Path) -> Result<ImportedSite, String> {
    let log = SettingLog::default();
    let conf = SlurmConf::read(files.slurm_conf, &log)?;
    let mut dump =
        files.accounts.map(|path| sacctmgr::read_dump(path, &log)).transpose()?.unwrap_or_default();
    if let Some(path) = files.qos {
        dump.add_qos(sacctmgr::read_qos_table(path, &log)?);
    }

    let nodes = SlurmNodes::new(&conf);
    let resources = ResourceRules::new(&conf, &nodes);
    let partitions = partitions::read_partitions(&conf, &nodes);
    let enforcement = AccountingEnforcement::new(&conf, &dump);
    let cpus_per_core = nodes::usual_cpus_per_core(&nodes.all);
    let accounts = AccountTree { all: &dump.accounts, enforcement, cpus_per_core };
    let qos = QosDefinitions { conf: &conf, all: &dump.qos, enforcement, cpus_per_core };
    let weights = PriorityWeights::new(&conf, &partitions, &dump.qos);
    let queues = partitions::QueueConverter { conf: &conf, resources, accounts, qos, weights: &weights };

    let mut limits = daemons::limits_table(&conf);
    limits.limits(&accounts.total_limits());
    let mut tables = vec![
        daemons::cluster_table(&conf),
        daemons::scheduler_table(&conf, resources),
        weights.priority_table(&conf),
        limits,
        daemons::node_table(&conf, resources, dc_exec),
    ];
    tables.extend(nodes.tables());
    tables.extend(topology::switch_tables(&conf, &nodes));
    tables.extend(power::power_tables(&conf, &nodes, &partitions));
    tables.extend(queues.tables(&partitions));
    tables.extend(accounts.tables(&conf));
    tables.extend(qos.tables(accounts, &partitions, &weights));
    tables.extend(daemons::license_tables(&conf));
    if let Some(path) = files.reservations {
        for reservation in reservations::read_reservations(path, &log)? {
            tables.extend(reservations::table(&reservation, &nodes));
        }
    }

    let settings = log.into_settings();
    settings.iter().filter(|it| !it.is_read()).for_each(|it| unread::remark_on(it));
    report::check_values(&settings)?;
    let text: String = tables.iter().map(ToString::to_string).collect();
    Ok(ImportedSite {
        dc_toml: report::opening_comments(files.slurm_conf, &settings) + &text,
        summary: report::summary(&tables, &settings),
    })
}
