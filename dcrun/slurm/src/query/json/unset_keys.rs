//! The keys of Slurm's JSON for which dc has no value, by the type of what stands in its place.

use serde_json::{Value, json};

#[derive(Clone, Copy)]
pub(super) enum Unset {
    Date,
    False,
    List,
    Number,
    Object,
    Text,
    Zero,
}

/// The paths of each type are separated by blanks.
type UnsetKeys = &'static [(Unset, &'static str)];

pub(super) fn add(mut object: Value, keys: UnsetKeys) -> Value {
    for (kind, paths) in keys {
        for path in paths.split(' ') {
            let entry = super::entry(&mut object, path);
            debug_assert!(entry.is_null(), "{path} has a value");
            *entry = match kind {
                Unset::Date => super::date(0),
                Unset::False => json!(false),
                Unset::List => json!([]),
                Unset::Number => super::unset(),
                Unset::Object => json!({}),
                Unset::Text => json!(""),
                Unset::Zero => json!(0),
            };
        }
    }
    object
}

pub(super) const DOCUMENT: UnsetKeys = &[
    (Unset::Date, "last_backfill"),
    (Unset::Text, "meta/client/source meta/plugin/accounting_storage meta/plugin/name meta/plugin/type"),
];

pub(super) const JOB: UnsetKeys = &[
    (
        Unset::Date,
        "last_sched_evaluation pre_sus_time preempt_time preemptable_time resize_time suspend_time",
    ),
    (Unset::False, "reboot"),
    (Unset::List, "flags job_size_str power/flags priority_by_partition"),
    (
        Unset::Number,
        "cores_per_socket cpu_frequency_governor cpu_frequency_maximum cpu_frequency_minimum delay_boot \
         max_cpus minimum_tmp_disk_per_node sockets_per_node tasks_per_board tasks_per_core \
         tasks_per_socket threads_per_core",
    ),
    (
        Unset::Text,
        "admin_comment allocating_node batch_features burst_buffer burst_buffer_state cluster_features \
         container container_id cron extra failed_node federation_origin federation_siblings_active \
         federation_siblings_viable het_job_id_set mcs_label network prefer selinux_context \
         system_comment tres_bind tres_freq tres_per_socket",
    ),
    (Unset::Zero, "association_id core_spec segment_size sockets_per_board thread_spec"),
];

pub(super) const STEP: UnsetKeys = &[
    (Unset::Number, "cpu/frequency/governor cpu/frequency/max cpu/frequency/min"),
    (
        Unset::Text,
        "container container_id network reserved_ports srun/host stderr stderr_expanded stdin \
         stdin_expanded stdout stdout_expanded submit_line task/distribution tres/allocation tres/binding \
         tres/frequency tres/per/cpu tres/per/memory tres/per/node tres/per/socket tres/per/step \
         tres/per/task",
    ),
    (Unset::Zero, "srun/pid"),
];

pub(super) const ACCOUNTED_JOB: UnsetKeys = &[
    (Unset::List, "wckey/flags"),
    (Unset::Number, "het/job_offset"),
    (
        Unset::Text,
        "association/partition block comment/administrator comment/system container extra failed_node \
         kill_request_user mcs/label qosreq script used_gres",
    ),
    (
        Unset::Zero,
        "array/limits/max/running/tasks association/id het/job_id reservation/id segment_size \
         time/system/microseconds time/system/seconds time/user/microseconds time/user/seconds",
    ),
];

pub(super) const ACCOUNTED_STEP: UnsetKeys = &[
    (Unset::Number, "CPU/requested_frequency/max CPU/requested_frequency/min statistics/energy/consumed"),
    (
        Unset::Text,
        "CPU/governor kill_request_user pid step/stderr step/stderr_expanded step/stdin \
         step/stdin_expanded step/stdout step/stdout_expanded task/distribution",
    ),
    (
        Unset::Zero,
        "statistics/CPU/actual_frequency time/system/microseconds time/system/seconds \
         time/user/microseconds time/user/seconds",
    ),
];

pub(super) const NODE: UnsetKeys = &[
    (
        Unset::Date,
        "boot_time last_busy reason_changed_at resume_after slurmd_start_time tls_cert_last_renewal",
    ),
    (Unset::List, "cert_flags"),
    (Unset::Number, "energy/current_watts"),
    (Unset::Object, "external_sensors power"),
    (
        Unset::Text,
        "architecture burstbuffer_network_address comment extra gpu_spec gres_drained instance_id \
         instance_type mcs_label operating_system owner reason_set_by_user reservation specialized_cpus \
         topology",
    ),
    (
        Unset::Zero,
        "cpu_binding energy/average_watts energy/base_consumed_energy energy/consumed_energy \
         energy/last_collected energy/previous_consumed_energy port res_cores_per_gpu specialized_cores \
         specialized_memory tres_weighted",
    ),
];

pub(super) const PARTITION: UnsetKeys = &[
    (Unset::List, "maximums/oversubscribe/flags select_type"),
    (Unset::Number, "maximums/over_time_limit suspend_time timeouts/resume timeouts/suspend"),
    (
        Unset::Text,
        "accounts/deny alternate defaults/job node_sets nodes/allowed_allocation qos/assigned qos/deny \
         topology tres/billing_weights",
    ),
    (Unset::Zero, "cpus/task_binding grace_time"),
];

pub(super) const NODE_GROUP: UnsetKeys = &[
    (Unset::Text, "comment extra reason/user reservation resource_spec/cpus"),
    (Unset::Zero, "port reason/time resource_spec/memory"),
];

pub(super) const RESERVATION: UnsetKeys = &[
    (Unset::List, "core_specializations"),
    (Unset::Number, "purge_completed/time watts"),
    (Unset::Text, "burst_buffer features groups licenses partition tres"),
    (Unset::Zero, "core_count max_start_delay"),
];

pub(super) const LICENSE: UnsetKeys = &[(Unset::Zero, "LastConsumed LastDeficit LastUpdate")];

pub(super) const SHARE: UnsetKeys = &[
    (Unset::List, "tres/group_minutes tres/run_seconds tres/usage"),
    (Unset::Number, "effective_usage fairshare/level shares_normalized"),
    (Unset::Text, "partition"),
    (Unset::Zero, "id"),
];
