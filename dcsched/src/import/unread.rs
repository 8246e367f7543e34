//! The remark for each setting that no conversion has read.

use super::setting::{SlurmSetting, is_among};

pub const SCHEDULER_PARAMETERS_REMARK: &str =
    "dc's scheduler has no such parameters. reservations in [priority] is the depth of backfill.";

/// Keys for the workings of Slurm's own daemons, and for what dc finds out or does by itself.
const NEEDLESS_KEYS: &str = "
    AccountingStorageBackupHost AccountingStorageExternalHost AccountingStorageHost AccountingStorageLoc
    AccountingStorageParameters AccountingStoragePass AccountingStoragePort AccountingStorageTRES AccountingStorageType
    AccountingStorageUser AccountingStoreFlags AccountingStoreJobComment AcctGatherNodeFreq AllowedDevicesFile AuthAltParameters
    AuthInfo AuthType AutoDetect BatchStartTimeout BcastAddr BcastExclude BcastParameters CacheGroups CertmgrType
    CgroupAutomount CgroupMountpoint CgroupPlugin CgroupReleaseAgentDir CommunicationParameters CompleteWait
    ConstrainKmemSpace ConstrainSwapSpace CoreSpecPlugin Cores CPUs CredType CryptoType DebugFlags DefaultStorageHost
    DefaultStorageLoc DefaultStoragePass DefaultStoragePort DefaultStorageType DefaultStorageUser Description DisableRootJobs
    EioTimeout EnableControllers EpilogMsgTime GetEnvTimeout GresTypes GroupUpdateForce GroupUpdateTime
    HashPlugin ID IgnoreSystemd IgnoreSystemdOnFailure InactiveLimit JobAcctGatherFrequency JobAcctGatherParams
    JobAcctGatherType JobCheckpointDir JobCompHost JobCompLoc JobCompParams JobCompPass JobCompPort JobCompUser
    JobCredentialPrivateKey JobCredentialPublicCertificate KeepAliveTime LaunchType Links LogTimeFormat MaxDBDMsgs MaxJobId
    MaxKmemPercent MaxNodeCount MaxStepCount MaxSwapPercent MaxTasksPerNode MemorySwappiness MessageTimeout MinKmemSpace
    MinRAMSpace MpiParams Organization PluginDir Port PreemptExemptTime PrEpPlugins PriorityCalcPeriod ProctrackType Reason
    ReconfigFlags ResumeRate ResumeTimeout RoutePlugin SchedulerPort SchedulerTimeSlice ScronParameters SlurmctldAddr
    SlurmctldDebug SlurmctldLogFile SlurmctldParameters SlurmctldPidFile SlurmctldPort SlurmctldSyslogDebug SlurmctldTimeout
    SlurmdDebug SlurmdLogFile SlurmdPidFile SlurmdPort SlurmdSpoolDir SlurmdSyslogDebug SlurmdUser SlurmSchedLogFile
    SlurmSchedLogLevel SlurmUser SrunPortRange StateSaveLocation SuspendRate SuspendTime SuspendTimeout TaskAffinity
    TaskPluginParam TCPTimeout TLSType TopologyParam TreeWidth UnkillableStepTimeout X11Parameters
    DefCpuPerGPU DefMemPerCPU DefMemPerGPU DefMemPerNode MaxMemPerCPU MaxMemPerNode GraceTime DefaultAccount
    RestrictedCoresPerGPU";

/// Values that turn a setting off.
const OFF_VALUES: &str = "no n false 0 00:00:00 none off unlimited infinite -1 (null)";

const SUBMIT_FILTER: &str =
    "dc has no such limit. A program can refuse these jobs: submit_filter in [scheduler].";

/// Keys that change behaviour; further items of their values that do not; and the remark.
const LOST_KEYS: &[(&str, &str, &str)] = &[
    (
        "AcctGatherEnergyType AcctGatherFilesystemType AcctGatherInterconnectType AcctGatherInfinibandType AcctGatherProfileType ExtSensorsType ExtSensorsFreq",
        "",
        "dc measures CPU time, memory and GPUs; see dc-usage(7).",
    ),
    (
        "AdminLevel Coordinator",
        "",
        "Operators are root and the user dc on the head, and they edit dc.toml. Use sudo.",
    ),
    ("AllocNodes", "ALL", "Jobs may be submitted from every login host."),
    ("AllowedRAMSpace MaxRAMPercent", "100", "A job's limit is the memory that it asks for."),
    ("AllowedSwapSpace", "", "A job with a limit on its memory gets no swap."),
    ("Alternate", "", "A job stays in the queues that it names. -p takes several."),
    ("AuthAltTypes", "", "dc does not serve slurmrestd's clients. dcweb(1) has a REST interface."),
    ("BurstBufferType", "", "dc has no burst buffers, and refuses jobs that ask for one."),
    (
        "CoreSpecCount CpuSpecList AllowSpecResourcesUsage",
        "",
        "Jobs get all cores. List theirs as cpus in [[nodes]], by the numbers of lscpu.",
    ),
    ("EnforcePartLimits", "ANY YES", "A job that names several queues is accepted if it fits one of them."),
    ("CheckpointType", "", "dc restarts programs from their own checkpoints; see dc-restart-files(7)."),
    ("CpuBind", "cores", "Tasks are bound to their cores. Set SLURM_CPU_BIND in the site's profile."),
    (
        "CpuFreqDef CpuFreqGovernors PowerPlugin PowerParameters",
        "",
        "dc does not set frequencies or cap power. Use the prolog.",
    ),
    ("DependencyParameters", "kill_invalid_depend", "A job whose dependency can never be met ends."),
    (
        "ExclusiveUser ExclusiveTopo",
        "",
        "Jobs of several users share nodes. allocate = \"nodes\" gives each script its own.",
    ),
    (
        "FastSchedule SlurmdParameters",
        "1",
        "dc counts each node's cores itself, and drains a node with less than its memory or resources. Compare dcinfo with sinfo.",
    ),
    ("FederationParameters", "", "dc has no federations."),
    ("FirstJobId", "1", "Job numbers begin at 1, so new output may replace old slurm-NUMBER.out files."),
    ("Flags", "CountOnly nvidia_gpu_env amd_gpu_env", "dc has no such flags."),
    (
        "GrpWall GrpTRESRunMins GrpJobsAccrue GrpTRESMins GrpCPUMins GrpCPURunMins",
        "",
        "dc has no such limit in this place. An account has budgets, and may be that of one user.",
    ),
    ("HealthCheckNodeState", "ANY CYCLE", "The check runs on all nodes, idle or busy."),
    ("Hidden", "", "All users see all queues."),
    (
        "InteractiveStepOptions SallocDefaultCommand LaunchParameters",
        "enable_nss_slurm disable_send_gids send_gids",
        "srun and salloc have no settings: salloc runs its shell where it is typed. See dc-srun(1).",
    ),
    (
        "JobCompType",
        "",
        "Ended jobs are in the accounting database: export them with dcacct --json or sacct.",
    ),
    (
        "JobContainerType NamespaceType",
        "",
        "Each script has a private TMPDIR below job_tmp_dir; /tmp itself is shared.",
    ),
    ("JobFileAppend", "", "Output files are truncated. Set SBATCH_OPEN_MODE=append in the site's profile."),
    (
        "JobSubmitPlugins CliFilterPlugins",
        "",
        "dc runs no plugins and no Lua. Write the rules as a program, and name it as submit_filter in [scheduler].",
    ),
    ("KillOnBadExit", "", "Set SLURM_KILL_BAD_EXIT=1 in the site's profile."),
    ("LLN", "", "Scripts get the fullest nodes that have room."),
    ("MailDomain", "", "Mail goes to the user's name. Let the mail server add the domain."),
    ("MaxArraySize", "", "dc limits the tasks of all of a user's jobs together: set subtasks in [limits]."),
    (
        "MaxCPUsPerSocket MaxTRESPerNode MaxTRESMins MaxTRESMinsPerJob MinTRES MinTRESPerJob",
        "",
        SUBMIT_FILTER,
    ),
    ("MinNodes", "1", SUBMIT_FILTER),
    (
        "MCSPlugin MCSParameters PrivateData",
        "cloud",
        "All users see all jobs, though not their scripts, directories and output.",
    ),
    (
        "MpiDefault",
        "pmix pmix_v2 pmix_v3 pmix_v4 pmix_v5",
        "Tasks get PMI-1 and PMIx. Programs that are linked with Slurm's libpmi2 do not start.",
    ),
    ("NodeFeaturesPlugins", "", "Features are fixed in [[nodes]]."),
    (
        "OverTimeLimit ResvOverRun",
        "",
        "A job is stopped at its limit, and has grace_max of [scheduler] to end.",
    ),
    ("Partition", "", "The user may use this account in all queues. Set users or accounts in [[queues]]."),
    ("PlugStackConfig", "", "dc has no SPANK plugins. It has the options of pyxis: see dc-containers(7)."),
    (
        "PreemptType PreemptMode Preempt PreemptParameters",
        "cluster",
        "Jobs take no turns on a core. Set preempts in [[queues]] or [[qos]]; see dc-preemption(7).",
    ),
    ("Fairshare", "1", "Only accounts and their users have shares."),
    (
        "PriorityFavorSmall PriorityFlags PriorityParameters PriorityWeightAssoc PriorityWeightTRES PrioritySiteFactorPlugin FairShareDampeningFactor Priority",
        "FAIR_TREE MAX_TRES NO_NORMAL_ALL NO_NORMAL_PART NO_NORMAL_QOS CALCULATE_RUNNING",
        "A priority is the sum of age, size, fair share, queue and QOS; see ORDER in dc-queues(7). dcsched simulate tries it.",
    ),
    (
        "PriorityUsageResetPeriod",
        "",
        "Usage for fair share is never reset; it halves every half_life of [priority].",
    ),
    (
        "PrologFlags",
        "Alloc NoHold X11 Serial DeferBatch",
        "ssh to a job's nodes needs a line for PAM; see dc-ssh(7).",
    ),
    (
        "PrologSlurmctld EpilogSlurmctld ResvProlog ResvEpilog SlurmctldPrimaryOnProg SlurmctldPrimaryOffProg",
        "",
        "The scheduler runs no such program. Move the work into the nodes' prolog and epilog, or into command of [alarms].",
    ),
    (
        "PropagateResourceLimits PropagateResourceLimitsExcept PropagatePrioProcess VSizeFactor",
        "ALL",
        "Jobs get the soft limits that propagate of [node] names. For fixed ones see limit.NAME in dc-exec(8).",
    ),
    ("ReqResv", "", "The queue admits jobs without a reservation too. Limit its users."),
    ("RequeueExit RequeueExitHold", "", "Let the script call scontrol requeue."),
    ("ReturnToService", "1 2", "A node is used again as soon as it is back."),
    ("SchedulerParameters", "", SCHEDULER_PARAMETERS_REMARK),
    ("SchedulerType", "sched/backfill", "dc always backfills."),
    ("SelectTypeParameters", "", "dc gives out cores and memory in all queues."),
    (
        "SrunProlog SrunEpilog TaskProlog TaskEpilog",
        "",
        "Steps and tasks have no prolog or epilog. Set variables in the site's profile, and move other work into the nodes' prolog and epilog.",
    ),
    ("SuspendExcStates", "", "dc stops the nodes of a provider when they are idle."),
    ("SwitchType SwitchParameters", "", "dc does not configure the network for jobs."),
    (
        "TopologyPlugin",
        "topology/default topology/flat",
        "Only topology/tree is imported, from the topology.conf beside slurm.conf. Describe the network in [[switches]].",
    ),
    ("TrackWCKey WCKeys DefaultWCKey", "", "dc does not record wckeys. Use accounts."),
    ("UnkillableStepProgram", "", "dc drains the node, and command of [alarms] can report that."),
    (
        "UsageFactor UsageThres UsageThreshold LimitFactor",
        "1 1.000000",
        "Only queues have prices: set charge_per_core in [[queues]].",
    ),
    ("UsePAM", "", "Jobs get no PAM session. For limits see limit.NAME in dc-exec(8)."),
    ("WaitTime", "", "Set SLURM_WAIT in the site's profile."),
];

pub fn remark_on(setting: &SlurmSetting) {
    if is_among(&setting.key, NEEDLESS_KEYS) {
        return setting.needless();
    }
    let Some((_, harmless, why)) = LOST_KEYS.iter().find(|it| is_among(&setting.key, it.0)) else {
        return setting.lost("dcsched import does not know this key. See whether dc.toml(5) has one for it.");
    };
    // A limit of 0 forbids, and these settings do something when they are off.
    let is_strict =
        is_among(&setting.key, "ReturnToService FastSchedule UsageFactor PropagateResourceLimits")
            || setting.is("0") && ["grp", "max"].iter().any(|it| setting.key.to_lowercase().starts_with(it));
    let is_off = |item: &str| !is_strict && is_among(item.rsplit('/').next().unwrap_or_default(), OFF_VALUES);
    if setting.items().all(|item| is_off(item) || is_among(item, harmless)) {
        setting.needless()
    } else {
        setting.lost(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_has_one_remark() {
        let mut seen = std::collections::BTreeSet::new();
        for key in LOST_KEYS.iter().map(|it| it.0).chain([NEEDLESS_KEYS]).flat_map(str::split_whitespace) {
            assert!(seen.insert(key.to_lowercase()), "{key}");
        }
    }
}
