//! `scontrol show config`: the keys of slurm.conf for which dc has an answer, each with the value under which Slurm
//! behaves as this cluster does. A key whose value differs between queues or nodes is left out.

use super::values::{NULL_TEXT, look_up_user, text_or};
use dc_cli::CliError;
use dc_cli::zone::local_now;
use dc_client::SchedulerConnection;
use dc_model::cluster::query::detail::{ClusterInfo, SchedulerFacts};
use dc_model::cluster::query::pending::PriorityFactors;
use dc_model::cluster::{LicenseRow, NodeRow};
use dc_model::node::gres::split_gres_name;
use dcrun_commands::CommandPrinter;
use std::collections::BTreeSet;

type Settings = Vec<(&'static str, String)>;

/// The keys of `scontrol show config` whose values do not depend on dc.toml.
const FIXED_SETTINGS: &[(&str, &str)] = &[
    ("AccountingStorageType", "accounting_storage/slurmdbd"),
    ("AcctGatherEnergyType", "acct_gather_energy/none"),
    ("AcctGatherProfileType", "acct_gather_profile/none"),
    ("AllowSpecResourcesUsage", "No"),
    ("BurstBufferType", NULL_TEXT),
    ("CliFilterPlugins", NULL_TEXT),
    ("CoreSpecPlugin", "core_spec/none"),
    ("DependencyParameters", "kill_invalid_depend"),
    ("EnforcePartLimits", "ANY"),
    ("FederationParameters", NULL_TEXT),
    ("JobAcctGatherType", "jobacct_gather/linux"),
    ("JobFileAppend", "0"),
    ("JobRequeue", "1"),
    ("KillOnBadExit", "0"),
    ("LaunchType", "launch/slurm"),
    ("MCSPlugin", "mcs/none"),
    ("MpiDefault", "pmix"),
    ("NodeFeaturesPlugins", NULL_TEXT),
    ("OverTimeLimit", "0 min"),
    ("PlugStackConfig", NULL_TEXT),
    ("PriorityType", "priority/multifactor"),
    ("SchedulerType", "sched/backfill"),
    ("SelectType", "select/cons_tres"),
    ("SelectTypeParameters", "CR_CORE_MEMORY"),
    ("SrunEpilog", NULL_TEXT),
    ("SrunProlog", NULL_TEXT),
    ("SwitchType", "switch/none"),
    ("TaskEpilog", NULL_TEXT),
    ("TaskProlog", NULL_TEXT),
    ("WaitTime", "0 sec"),
];

pub(super) fn print(
    connection: &mut SchedulerConnection,
    setup: &ClusterInfo,
    printer: &mut CommandPrinter<'_>,
) -> Result<(), CliError> {
    let mut settings: Settings =
        FIXED_SETTINGS.iter().map(|(key, value)| (*key, (*value).to_owned())).collect();
    settings.extend(cluster_settings(setup));
    settings.extend(scheduler_settings(setup.scheduler));
    settings.extend(priority_settings(connection.priority_factors(&[])?.0));
    settings.extend(node_settings(&connection.listed_nodes()?));
    settings.push(("Licenses", format_licenses(&connection.site_policy()?.licenses)));
    settings.sort_by_key(|(key, _)| key.to_ascii_lowercase());
    printer.print_line(&format!("Configuration data as of {}", local_now().strftime("%FT%T")))?;
    for (key, value) in settings {
        printer.print_line(&format!("{key:<23} = {value}"))?;
    }
    printer.print_line("")
}

fn format_seconds(ms: u64) -> String {
    format!("{} sec", ms / 1000)
}

fn cluster_settings(setup: &ClusterInfo) -> Settings {
    vec![
        ("ClusterName", setup.name.clone()),
        ("MaxArraySize", setup.tasks_max.to_string()),
        ("MaxJobCount", setup.jobs_max.to_string()),
        ("MinJobAge", format_seconds(setup.min_job_age_ms)),
        ("SlurmdTimeout", format_seconds(setup.lease_ms)),
        ("SLURM_VERSION", crate::slurm_release().to_owned()),
    ]
}

fn scheduler_settings(facts: SchedulerFacts) -> Settings {
    let grace_ms = facts.grace_max_ms.min(dcrun_run::request::DEFAULT_GRACE.as_millis() as u64);
    let (preempt_type, preempt_mode) =
        if facts.has_preemption { ("preempt/partition_prio", "REQUEUE") } else { ("preempt/none", "OFF") };
    vec![
        ("KillWait", format_seconds(grace_ms)),
        ("PreemptMode", preempt_mode.to_owned()),
        ("PreemptType", preempt_type.to_owned()),
        ("SlurmUser", format!("{}({})", look_up_user(facts.uid).name, facts.uid)),
    ]
}

fn priority_settings(weights: PriorityFactors) -> Settings {
    vec![
        ("PriorityWeightAge", weights.age.to_string()),
        ("PriorityWeightAssoc", "0".to_owned()),
        ("PriorityWeightFairShare", weights.fair_share.to_string()),
        ("PriorityWeightJobSize", weights.size.to_string()),
        ("PriorityWeightPartition", weights.queue.to_string()),
        ("PriorityWeightQOS", weights.qos.to_string()),
    ]
}

fn node_settings(nodes: &[NodeRow]) -> Settings {
    let devices = nodes.iter().flat_map(|node| node.resources.iter());
    let kinds: BTreeSet<&str> = devices.map(|(name, _)| split_gres_name(name).0).collect();
    // Of the devices, the accounting keeps only the GPUs.
    let gpus = if kinds.contains(dc_model::node::gres::GPU_KIND) { ",gres/gpu" } else { "" };
    let mut settings = vec![
        ("AccountingStorageTRES", format!("cpu,mem,node,billing,fs/disk{gpus}")),
        ("GresTypes", text_or(&Vec::from_iter(kinds).join(","), NULL_TEXT)),
    ];
    let enforced = nodes.iter().filter_map(|node| node.enforced);
    let plugins: BTreeSet<&str> = enforced
        .map(
            |limits| {
                if limits.cores || limits.memory { "task/cgroup,task/affinity" } else { "task/affinity" }
            },
        )
        .collect();
    if let [plugin] = Vec::from_iter(plugins)[..] {
        settings.push(("TaskPlugin", plugin.to_owned()));
    }
    settings
}

fn format_licenses(licenses: &[LicenseRow]) -> String {
    let counts: Vec<_> =
        licenses.iter().map(|license| format!("{}:{}", license.name, license.total)).collect();
    text_or(&counts.join(","), NULL_TEXT)
}
