//! The fields of squeue, in the order of `%all`.

use super::format::{SlurmFormatField, field};
use super::job::{self, SlurmJobRow};
use super::state::{CANCELLED, COMPLETED, PENDING};
use super::values::{
    NULL_TEXT, SlurmSizeUnit, format_date, format_host_list, format_size, format_time_limit, look_up_user,
    text_or,
};
use dc_model::GresCounts;
use dc_model::cluster::JobAnnotations;
use dc_model::format::format_clock;
use std::collections::BTreeSet;

/// The squeue fields for which the scheduler must also send a job's files (`JobDetailFilter::include_files`).
pub(crate) const FIELDS_NEEDING_FILES: &[&str] =
    &["Command", "WorkDir", "StdIn", "StdOut", "StdErr", "NumTasks", "cpus-per-task"];
/// The squeue fields that need the expected starts of pending jobs.
pub(crate) const FIELDS_NEEDING_STARTS: &[&str] = &["EndTime", "SchedNodes", "StartTime"];
const NOT_AVAILABLE: &str = "N/A";

fn annotation_or_null(job: &SlurmJobRow, text: fn(&JobAnnotations) -> &String) -> String {
    match &job.detail.resource_request.annotations {
        Some(notes) => text_or(text(notes), NULL_TEXT),
        None => NULL_TEXT.to_owned(),
    }
}

fn format_tmp_disk(job: &SlurmJobRow) -> String {
    format_size(job.detail.resource_request.tmp_bytes, 'M', SlurmSizeUnit::LargestExact)
}

fn always_asterisk(_: &SlurmJobRow) -> String {
    "*".to_owned()
}

fn always_not_available(_: &SlurmJobRow) -> String {
    NOT_AVAILABLE.to_owned()
}

pub(crate) fn format_job_gres(gres: Option<&GresCounts>) -> String {
    let all = gres.into_iter().flat_map(GresCounts::iter).map(|(name, count)| format!("gres:{name}:{count}"));
    text_or(&all.collect::<Vec<_>>().join(","), NOT_AVAILABLE)
}

fn format_gres_per_node(job: &SlurmJobRow) -> String {
    match job.shape() {
        Some(shape) => format_job_gres(Some(&shape.gres_per_node)),
        None => format_job_gres(Some(&job.detail.resources)),
    }
}

fn format_required_nodes(job: &SlurmJobRow) -> String {
    let required = job.shape().into_iter().flat_map(|shape| &shape.required_nodes).map(|it| &it.name);
    let names: BTreeSet<_> =
        required.chain(&job::node_request(&job.detail).only).map(String::as_str).collect();
    format_host_list(names)
}

fn format_command(job: &SlurmJobRow) -> String {
    if job.detail.runs_script() {
        return annotation_or_null(job, |notes| &notes.command);
    }
    match &job.detail.files {
        Some(files) => text_or(&files.program, NULL_TEXT),
        None => NULL_TEXT.to_owned(),
    }
}

fn format_work_dir(job: &SlurmJobRow) -> String {
    match &job.detail.files {
        Some(files) => text_or(&files.cwd, NULL_TEXT),
        None => NULL_TEXT.to_owned(),
    }
}

fn format_over_subscribe(job: &SlurmJobRow) -> String {
    let resource_request = &job.detail.resource_request;
    let is_exclusive = resource_request.nodes.exclusive
        || job.shape().is_some_and(|shape| shape.is_exclusive)
        || resource_request.own_allocation.as_ref().is_some_and(|holds| holds.cores == 0);
    if is_exclusive { "NO" } else { "OK" }.to_owned()
}

pub(crate) fn is_batch_script(job: &SlurmJobRow) -> bool {
    job.detail.runs_script() && !job.detail.resource_request.is_interactive()
}

fn nodes_or_reason(job: &SlurmJobRow) -> String {
    let has_reason =
        job.state == PENDING || job.state.has_ended() && ![COMPLETED, CANCELLED].contains(&job.state);
    if has_reason { format!("({})", job.reason()) } else { job.node_list() }
}

fn format_end_time(job: &SlurmJobRow) -> String {
    format_date(job.end_ms(), if job.run.started_ms > 0 { "NONE" } else { NOT_AVAILABLE })
}

fn format_pending_seconds(job: &SlurmJobRow) -> String {
    let until =
        if job.state == PENDING { jiff::Timestamp::now().as_millisecond() as u64 } else { job.start_ms() };
    (until.saturating_sub(job.detail.submitted_ms) / 1000).to_string()
}

pub(crate) const SQUEUE_FIELDS: &[SlurmFormatField<SlurmJobRow>] = &[
    field('a', "Account", "ACCOUNT", |it| text_or(&it.detail.resource_request.scheduling.account, NULL_TEXT)),
    field('b', "tres-per-node", "TRES_PER_NODE", format_gres_per_node),
    field('c', "MinCpus", "MIN_CPUS", |it| it.cpus_per_node_min().to_string()),
    field('d', "MinTmpDisk", "MIN_TMP_DISK", format_tmp_disk),
    field('e', "EndTime", "END_TIME", format_end_time),
    field('f', "Feature", "FEATURES", |it| {
        text_or(&it.detail.resource_request.policy().constraint.to_string(), NULL_TEXT)
    }),
    field('g', "GroupName", "GROUP", |it| look_up_user(it.detail.uid).group),
    field('h', "OverSubscribe", "OVER_SUBSCRIBE", format_over_subscribe),
    field('i', "JobArrayID", "JOBID", SlurmJobRow::display_id),
    field('j', "Name", "NAME", |it| it.detail.name.clone()),
    field('k', "Comment", "COMMENT", |it| annotation_or_null(it, |notes| &notes.comment)),
    field('l', "TimeLimit", "TIME_LIMIT", |it| format_time_limit(it.detail.limit_ms, format_clock)),
    field('m', "MinMemory", "MIN_MEMORY", |it| it.memory_field().1),
    field('n', "ReqNodes", "REQ_NODES", format_required_nodes),
    field('o', "Command", "COMMAND", format_command),
    field('p', "Priority", "PRIORITY", |it| format!("{:.14}", it.priority() as f64 / f64::from(u32::MAX))),
    field('q', "QOS", "QOS", |it| it.detail.resource_request.policy().qos_name().to_owned()),
    field('r', "Reason", "REASON", |it| it.reason().to_owned()),
    field('s', "SelectJobInfo", "", |_| String::new()),
    field('t', "StateCompact", "ST", |it| it.state.short_name.to_owned()),
    field('u', "UserName", "USER", |it| look_up_user(it.detail.uid).name),
    field('v', "Reservation", "RESERVATION", |it| {
        text_or(&it.detail.resource_request.policy().reservation, NULL_TEXT)
    }),
    field('w', "WCKey", "WCKEY", |it| annotation_or_null(it, |notes| &notes.wckey)),
    field('x', "ExcNodes", "EXC_NODES", |it| {
        format_host_list(job::node_request(&it.detail).except.iter().map(String::as_str))
    }),
    field('y', "Nice", "NICE", |job| job.detail.resource_request.nice.to_string()),
    field('z', "SCT", "S:C:T", |_| "*:*:*".to_owned()),
    field('A', "JobID", "JOBID", |it| it.raw_id().to_string()),
    field('B', "BatchHost", "EXEC_HOST", |it| text_or(it.first_node(), "n/a")),
    field('C', "NumCPUs", "CPUS", |it| it.totals().cpus.to_string()),
    field('D', "NumNodes", "NODES", |it| it.node_count().to_string()),
    field('E', "Dependency", "DEPENDENCY", SlurmJobRow::format_dependency),
    field('F', "ArrayJobID", "ARRAY_JOB_ID", |it| it.detail.id.to_string()),
    field('G', "GroupID", "GROUP", |it| look_up_user(it.detail.uid).gid.to_string()),
    field('H', "Sockets", "SOCKETS_PER_NODE", always_asterisk),
    field('I', "Cores", "CORES_PER_SOCKET", always_asterisk),
    field('J', "Threads", "THREADS_PER_CORE", always_asterisk),
    field('K', "ArrayTaskID", "ARRAY_TASK_ID", |it| {
        it.format_tasks().unwrap_or_else(|| NOT_AVAILABLE.to_owned())
    }),
    field('L', "TimeLeft", "TIME_LEFT", |it| {
        if it.detail.limit_ms == 0 {
            format_time_limit(0, format_clock)
        } else {
            format_clock(it.time_left_ms())
        }
    }),
    field('M', "TimeUsed", "TIME", |it| format_clock(it.run.elapsed_ms)),
    field('N', "NodeList", "NODELIST", SlurmJobRow::node_list),
    field('O', "Contiguous", "CONTIGUOUS", |it| u8::from(it.nearness().is_contiguous).to_string()),
    field('P', "Partition", "PARTITION", SlurmJobRow::partitions),
    field('Q', "PriorityLong", "PRIORITY", |it| it.priority().to_string()),
    field('R', "ReasonList", "NODELIST(REASON)", nodes_or_reason),
    field('S', "StartTime", "START_TIME", |it| format_date(it.start_ms(), NOT_AVAILABLE)),
    field('T', "State", "STATE", |it| it.state.long_name.to_owned()),
    field('U', "UserID", "UID", |it| it.detail.uid.to_string()),
    field('V', "SubmitTime", "SUBMIT_TIME", |it| format_date(it.detail.submitted_ms, NOT_AVAILABLE)),
    field('W', "Licenses", "LICENSES", |it| {
        text_or(&it.detail.resource_request.policy().licenses.to_string(), NULL_TEXT)
    }),
    field('X', "CoreSpec", "CORE_SPEC", always_not_available),
    field('Y', "SchedNodes", "SCHEDNODES", |it| text_or(&it.expected_node_list(), NULL_TEXT)),
    field('Z', "WorkDir", "WORK_DIR", format_work_dir),
    field(' ', "BatchFlag", "BATCH_FLAG", |it| u8::from(is_batch_script(it)).to_string()),
    field(' ', "Cluster", "CLUSTER", |it| it.setup.name.clone()),
    field(' ', "Deadline", "DEADLINE", always_not_available),
    field(' ', "EligibleTime", "ELIGIBLE_TIME", |it| format_date(it.eligible_ms(), NOT_AVAILABLE)),
    field(' ', "exit_code", "EXIT_CODE", |it| it.state.format_exit_code(it.run.status, it.run.signal)),
    field(' ', "Gres", "TRES_PER_NODE", format_gres_per_node),
    field(' ', "HetJobID", "HET_JOB_ID", always_not_available),
    field(' ', "HetJobOffset", "HET_JOB_OFFSET", always_not_available),
    field(' ', "MaxCPUs", "MAX_CPUS", |it| it.totals().cpus.to_string()),
    field(' ', "MaxNodes", "MAX_NODES", |it| it.node_count().to_string()),
    field(' ', "NumTasks", "TASKS", |it| {
        it.task_counts().map_or(NOT_AVAILABLE.to_owned(), |it| it.0.to_string())
    }),
    field(' ', "cpus-per-task", "CPUS_PER_TASK", |it| {
        it.task_counts().map_or(NOT_AVAILABLE.to_owned(), |it| it.1.to_string())
    }),
    field(' ', "PendingTime", "PENDING_TIME", format_pending_seconds),
    field(' ', "Requeue", "REQUEUE", |it| u8::from(!it.detail.resource_request.no_requeue).to_string()),
    field(' ', "ReqSwitch", "REQ_SWITCH", |it| it.nearness().switches_max.to_string()),
    field(' ', "RestartCnt", "RESTART_COUNT", |it| it.run.restarts.to_string()),
    field(' ', "StdErr", "STDERR", |it| it.stream_path(|files| &files.stderr)),
    field(' ', "StdIn", "STDIN", |it| it.stream_path(|files| &files.stdin)),
    field(' ', "StdOut", "STDOUT", |it| it.stream_path(|files| &files.stdout)),
    field(' ', "tres", "TRES_ALLOC", SlurmJobRow::format_tres),
    field(' ', "tres-alloc", "TRES_ALLOC", SlurmJobRow::format_tres),
    field(' ', "tres-per-job", "TRES_PER_JOB", |it| format_job_gres(it.shape().map(|shape| &shape.gpus))),
    field(' ', "tres-per-task", "TRES_PER_TASK", |it| {
        format_job_gres(it.shape().map(|shape| &shape.gres_per_task))
    }),
    field(' ', "Wait4Switch", "WAIT4SWITCH", SlurmJobRow::format_switch_wait),
];

/// Returns a job's numeric sort key for the squeue field with this letter, if that field's text does not sort
/// correctly.
pub(crate) fn numeric_sort_key(letter: char, job: &SlurmJobRow) -> Option<u64> {
    let late = |ms| if ms == 0 { u64::MAX } else { ms };
    Some(match letter {
        'd' => job.detail.resource_request.tmp_bytes,
        'e' => late(job.end_ms()),
        'l' => late(job.detail.limit_ms),
        'L' if job.detail.limit_ms == 0 => u64::MAX,
        'L' => job.time_left_ms(),
        'm' => job.detail.resource_request.scheduling.mem_bytes,
        'M' => job.run.elapsed_ms,
        'p' | 'Q' => job.priority(),
        'S' => late(job.start_ms()),
        'V' => job.detail.submitted_ms,
        _ => return None,
    })
}

impl SlurmJobRow {
    /// Formats the squeue field with this letter.
    pub(crate) fn field_text(&self, letter: char) -> String {
        SQUEUE_FIELDS
            .iter()
            .find(|field| field.letter == letter)
            .map(|field| (field.format_value)(self))
            .unwrap_or_default()
    }

    /// Whether a comma-separated `filter` accepts one of the names in this job's squeue field `letter`. A license's
    /// `:count` suffix is ignored.
    pub(crate) fn matches_filter(&self, filter: Option<&str>, letter: char) -> bool {
        let accepts = |item: &str| super::filter_accepts(filter, item.split(':').next().unwrap_or_default());
        filter.is_none() || self.field_text(letter).split(',').any(accepts)
    }
}
