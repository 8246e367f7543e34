//! Converts the settings of slurmctld and slurmd into `[cluster]`, `[scheduler]`, `[limits]`, `[node]` and `[[licenses]]`.

use super::resources::ResourceRules;
use super::setting::{SlurmSetting, is_among, parse_count};
use super::slurm_conf::SlurmConf;
use super::toml_table::{TIME_MAX_S, TomlTable};
use std::collections::BTreeMap;
use std::path::Path;

/// The ports of dc-setup(8).
const SCHEDULER_PORT: u16 = 7700;
const NODE_PORT: u16 = 7701;
const HOUR_S: u64 = 3600;
pub const DAY_S: u64 = 24 * HOUR_S;
/// The default of `DC_GRACE`, and of KillWait.
pub const GRACE_S: u64 = 30;
pub const RUNS_AS_DC: &str = "dcsched runs this program as the user dc, without privileges and without access to /home. \
     See that it works so.";

fn program_name(setting: &SlurmSetting) -> &str {
    setting.value.rsplit('/').next().unwrap_or_default()
}

pub fn cluster_table(conf: &SlurmConf<'_>) -> TomlTable {
    let mut table = TomlTable::new("[cluster]");
    table.text("name", conf.global.get("ClusterName").map(|it| it.value.to_lowercase()));
    table
}

/// The name or address of the first controller.
fn head_host(conf: &SlurmConf<'_>) -> String {
    let mut hosts = conf.global.all("SlurmctldHost");
    hosts.extend(conf.global.get("ControlMachine"));
    let first = match hosts.first() {
        Some(host) => host.value.as_str(),
        None => "",
    };
    let backups =
        hosts.iter().enumerate().filter(|(at, it)| *at > 0 || it.value.contains(',')).map(|it| *it.1);
    for backup in backups.chain(conf.global.all("BackupController BackupAddr")) {
        backup
            .to_do("Set up the first head, and then add the others as dc-failover(7) shows. It takes three.");
    }
    let first = first.split(',').next().unwrap_or_default().trim_end_matches(')');
    let address = conf.global.get("ControlAddr").and_then(|it| it.items().next());
    let host = match (address, first.split_once('(')) {
        (Some(address), _) | (None, Some((_, address))) => address,
        (None, None) => first,
    };
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

fn add_mail(conf: &SlurmConf<'_>, table: &mut TomlTable) {
    let program = conf.global_or("MailProg", "/bin/mail");
    let name = program_name(&program);
    if is_among(name, "true false") {
        program.needless();
    } else if is_among(name, "mail mailx s-nail smail") {
        table.text("mail_server", Some("localhost:25"));
        if program.line.is_some() {
            program.to_do("dcsched sends mail by SMTP. Correct mail_server if the head has no mail server.");
        }
    } else {
        table.text("mail_command", Some(&program.value));
        program.to_do(RUNS_AS_DC);
    }
}

pub fn scheduler_table(conf: &SlurmConf<'_>, resources: ResourceRules) -> TomlTable {
    let global = &conf.global;
    let mut table = TomlTable::new("[scheduler]");
    table.text("address", Some(format!("{}:{SCHEDULER_PORT}", head_host(conf))));
    table.text("listen", Some(format!("*:{SCHEDULER_PORT}")));
    table.text("users", Some("everyone"));
    if resources.counts_threads {
        table.text("cpu", Some("thread"));
    }
    table.time(
        "lease",
        global.number("SlurmdTimeout").map(|it| if it == 0 { HOUR_S } else { it.min(HOUR_S) }),
    );
    let grace_s = global.number("KillWait").filter(|it| *it != GRACE_S);
    table.time("grace_max", grace_s.map(|it| it.min(DAY_S)));
    if let Some(wait) = global.get("KillWait").filter(|_| grace_s > Some(GRACE_S)) {
        wait.lost("This is the most that a job can ask for by DC_GRACE. Set that in the site's profile, or jobs get 30 s.");
    }
    table.count("jobs_max", global.positive("MaxJobCount").map(|it| it.min(10_000_000)));
    table.time("min_job_age", global.number("MinJobAge").map(|it| if it == 0 { TIME_MAX_S } else { it }));
    match global.get("TmpFS").filter(|it| !it.is("/tmp")) {
        Some(dir) if dir.value.contains('%') => {
            dir.lost("job_tmp_dir in [scheduler] is the same on all nodes. Set it.")
        }
        dir => table.text("job_tmp_dir", dir.map(|it| &it.value)),
    }
    add_mail(conf, &mut table);
    table.time(
        "reboot_timeout",
        global.get("RebootProgram").and(global.positive("ResumeTimeout")).map(|it| it.min(DAY_S)),
    );
    if let Some(requeue) = global.get("JobRequeue").filter(|it| !it.is_yes()) {
        requeue
            .lost("A script that loses its node or is preempted is requeued. Set SBATCH_NO_REQUEUE=1 in the site's profile.");
    }
    table
}

pub fn limits_table(conf: &SlurmConf<'_>) -> TomlTable {
    let mut table = TomlTable::new("[limits]");
    // dc's default would keep a user to half of jobs_max.
    table.count("jobs", conf.global.positive("MaxJobCount"));
    table
}

/// Adds one of the nodes' programs, and returns its setting if there is one that dc can run.
fn add_hook<'a>(
    conf: &'a SlurmConf<'_>,
    table: &mut TomlTable,
    (slurm_key, key): (&str, &str),
) -> Option<&'a SlurmSetting> {
    let all = conf.global.all(slurm_key);
    let program = conf.global.get(slurm_key)?;
    if all.len() > 1 {
        let why = format!(
            "dc takes one path. Put these programs into a directory, and name that as {key} in [node] and as root_hook \
             in /etc/dc/exec.conf."
        );
        all.iter().for_each(|it| it.lost(&why));
        return None;
    }
    table.text(key, Some(&program.value));
    let runs_as_root = match conf.global.get("SlurmdUser") {
        Some(user) => user.is("root 0"),
        None => true,
    };
    if runs_as_root {
        program.to_do(&format!(
            "Slurm runs this as root. dc does so if /etc/dc/exec.conf on each node has this line; see dc-exec(8).\n\
             root_hook = {}",
            program.value
        ));
    }
    Some(program)
}

pub fn node_table(conf: &SlurmConf<'_>, resources: ResourceRules, dc_exec: &Path) -> TomlTable {
    let global = &conf.global;
    let mut table = TomlTable::new("[node]");
    table.text("exec", Some(dc_exec.to_string_lossy().replace('%', "%%")));
    table.text("listen", Some(format!("*:{NODE_PORT}")));
    table.text("enforce", Some(resources.enforced_limits()));
    let hooks = [("Prolog", "prolog"), ("Epilog", "epilog")].map(|keys| add_hook(conf, &mut table, keys));
    // Slurm's default is no limit, and an hour is dc's longest.
    let timeout_s = global.positive("PrologEpilogTimeout PrologTimeout EpilogTimeout").unwrap_or(HOUR_S);
    if hooks.iter().any(Option::is_some) {
        table.time("hook_timeout", Some(timeout_s.min(HOUR_S)));
    }
    match global.get("RebootProgram") {
        Some(program) if global.mentions("SlurmctldParameters", "reboot_from_controller") => {
            program.lost("dc reboots from the node. Set reboot in [node], and name it as root_hook in /etc/dc/exec.conf.")
        }
        Some(program) if program.value.contains(' ') => {
            program.lost("dc takes one path. Put this line into a script, and name that as reboot in [node] and as root_hook in /etc/dc/exec.conf.")
        }
        _ => drop(add_hook(conf, &mut table, ("RebootProgram", "reboot"))),
    }
    match global.positive("HealthCheckInterval") {
        None => global.needless("HealthCheckProgram HealthCheckInterval"),
        Some(interval_s) => {
            if let Some(check) = add_hook(conf, &mut table, ("HealthCheckProgram", "health")) {
                table.time("health_interval", Some(interval_s.min(DAY_S)));
                // NHC resumes the nodes that it has drained.
                if program_name(check).starts_with("nhc") {
                    table.plain("health_resume", Some(true));
                }
                check.to_do(
                    "dc drains a node whose check ends with another status than 0; Slurm ignores the status.",
                );
            }
        }
    }
    table
}

pub fn license_tables(conf: &SlurmConf<'_>) -> Vec<TomlTable> {
    let Some(licenses) = conf.global.get("Licenses") else { return Vec::new() };
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for item in licenses.items().flat_map(|it| it.split(';')) {
        let (name, count) = item.split_once([':', '*']).unwrap_or((item, "1"));
        match parse_count(count) {
            Some(count) => *counts.entry(name).or_default() += count,
            None => licenses.invalid("wanted NAME:COUNT with commas between"),
        }
    }
    let table = |(name, count)| {
        let mut table = TomlTable::named("[[licenses]]", name);
        table.count("count", Some(count));
        table
    };
    counts.into_iter().map(table).collect()
}
