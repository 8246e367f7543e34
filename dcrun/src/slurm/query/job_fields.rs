//! The fields of squeue, in the order of `%all`.

use super::format::{Field, field};
use super::job::{self, Job};
use super::state::{CANCELLED, COMPLETED, PENDING};
use super::values::{NULL, date, hosts, limit, or, owner, span};
use dc_model::cluster::Notes;

/// The fields that need [`dc_model::cluster::detail::Selection::files`].
pub const OF_FILES: &[&str] =
    &["Command", "WorkDir", "StdIn", "StdOut", "StdErr", "NumTasks", "cpus-per-task"];
const NONE: &str = "N/A";

fn note(job: &Job, text: fn(&Notes) -> &String) -> String {
    or(job.detail.wants.notes.as_deref().map_or("", |notes| text(notes)), NULL)
}

fn zero(_: &Job) -> String {
    "0".to_owned()
}

fn any(_: &Job) -> String {
    "*".to_owned()
}

fn none(_: &Job) -> String {
    NONE.to_owned()
}

fn gres(job: &Job) -> String {
    let all = job.detail.resources.iter().map(|(name, count)| format!("gres:{name}:{count}"));
    or(&all.collect::<Vec<_>>().join(","), NONE)
}

fn command(job: &Job) -> String {
    if is_script(job) {
        return note(job, |notes| &notes.command);
    }
    or(job.detail.files.as_ref().map_or("", |files| &files.program), NULL)
}

fn work_dir(job: &Job) -> String {
    or(job.detail.files.as_ref().map_or("", |files| &files.cwd), NULL)
}

fn over_subscribe(job: &Job) -> String {
    let wants = &job.detail.wants;
    let is_exclusive = wants.nodes.exclusive || wants.holds.as_ref().is_some_and(|holds| holds.cores == 0);
    if is_exclusive { "NO" } else { "OK" }.to_owned()
}

pub fn is_script(job: &Job) -> bool {
    job.detail.is_array || job.detail.wants.holds.is_some()
}

fn nodes_or_reason(job: &Job) -> String {
    let has_reason =
        job.state == PENDING || job.state.has_ended() && ![COMPLETED, CANCELLED].contains(&job.state);
    if has_reason { format!("({})", job.reason()) } else { job.node_list() }
}

fn end_time(job: &Job) -> String {
    date(job.end_ms(), if job.run.started_ms > 0 { "NONE" } else { NONE })
}

fn pending_s(job: &Job) -> String {
    let until =
        if job.state == PENDING { jiff::Timestamp::now().as_millisecond() as u64 } else { job.start_ms() };
    (until.saturating_sub(job.detail.submitted_ms) / 1000).to_string()
}

pub const FIELDS: &[Field<Job>] = &[
    field('a', "Account", "ACCOUNT", |it| or(&it.detail.wants.ticket.account, NULL)),
    field('b', "tres-per-node", "TRES_PER_NODE", gres),
    field('c', "MinCpus", "MIN_CPUS", |it| it.run.cores.div_ceil(it.node_count()).to_string()),
    field('d', "MinTmpDisk", "MIN_TMP_DISK", zero),
    field('e', "EndTime", "END_TIME", end_time),
    field('f', "Feature", "FEATURES", |it| or(&it.detail.wants.policy().constraint.to_string(), NULL)),
    field('g', "GroupName", "GROUP", |it| owner(it.detail.uid).group),
    field('h', "OverSubscribe", "OVER_SUBSCRIBE", over_subscribe),
    field('i', "JobArrayID", "JOBID", Job::id),
    field('j', "Name", "NAME", |it| it.detail.name.clone()),
    field('k', "Comment", "COMMENT", |it| note(it, |notes| &notes.comment)),
    field('l', "TimeLimit", "TIME_LIMIT", |it| limit(it.detail.limit_ms, span)),
    field('m', "MinMemory", "MIN_MEMORY", Job::memory),
    field('n', "ReqNodes", "REQ_NODES", |it| {
        hosts(job::node_wants(&it.detail).only.iter().map(String::as_str))
    }),
    field('o', "Command", "COMMAND", command),
    field('p', "Priority", "PRIORITY", |it| format!("{:.14}", it.priority() as f64 / f64::from(u32::MAX))),
    field('q', "QOS", "QOS", |it| it.detail.wants.policy().qos_name().to_owned()),
    field('r', "Reason", "REASON", |it| it.reason().to_owned()),
    field('s', "SelectJobInfo", "", |_| String::new()),
    field('t', "StateCompact", "ST", |it| it.state.short.to_owned()),
    field('u', "UserName", "USER", |it| owner(it.detail.uid).name),
    field('v', "Reservation", "RESERVATION", |it| or(&it.detail.wants.policy().reservation, NULL)),
    field('w', "WCKey", "WCKEY", |it| note(it, |notes| &notes.wckey)),
    field('x', "ExcNodes", "EXC_NODES", |it| {
        hosts(job::node_wants(&it.detail).except.iter().map(String::as_str))
    }),
    field('y', "Nice", "NICE", zero),
    field('z', "SCT", "S:C:T", |_| "*:*:*".to_owned()),
    field('A', "JobID", "JOBID", |it| it.raw_id().to_string()),
    field('B', "BatchHost", "EXEC_HOST", |it| or(it.first_node(), "n/a")),
    field('C', "NumCPUs", "CPUS", |it| it.run.cores.to_string()),
    field('D', "NumNodes", "NODES", |it| it.node_count().to_string()),
    field('E', "Dependency", "DEPENDENCY", Job::dependency),
    field('F', "ArrayJobID", "ARRAY_JOB_ID", |it| it.detail.id.to_string()),
    field('G', "GroupID", "GROUP", |it| owner(it.detail.uid).gid.to_string()),
    field('H', "Sockets", "SOCKETS_PER_NODE", any),
    field('I', "Cores", "CORES_PER_SOCKET", any),
    field('J', "Threads", "THREADS_PER_CORE", any),
    field('K', "ArrayTaskID", "ARRAY_TASK_ID", |it| it.tasks().unwrap_or_else(|| NONE.to_owned())),
    field('L', "TimeLeft", "TIME_LEFT", |it| {
        if it.detail.limit_ms == 0 { limit(0, span) } else { span(it.left_ms()) }
    }),
    field('M', "TimeUsed", "TIME", |it| span(it.run.elapsed_ms)),
    field('N', "NodeList", "NODELIST", Job::node_list),
    field('O', "Contiguous", "CONTIGUOUS", zero),
    field('P', "Partition", "PARTITION", Job::partitions),
    field('Q', "PriorityLong", "PRIORITY", |it| it.priority().to_string()),
    field('R', "ReasonList", "NODELIST(REASON)", nodes_or_reason),
    field('S', "StartTime", "START_TIME", |it| date(it.start_ms(), NONE)),
    field('T', "State", "STATE", |it| it.state.long.to_owned()),
    field('U', "UserID", "UID", |it| it.detail.uid.to_string()),
    field('V', "SubmitTime", "SUBMIT_TIME", |it| date(it.detail.submitted_ms, NONE)),
    field('W', "Licenses", "LICENSES", |it| or(&it.detail.wants.policy().licenses.to_string(), NULL)),
    field('X', "CoreSpec", "CORE_SPEC", none),
    field('Y', "SchedNodes", "SCHEDNODES", |_| NULL.to_owned()),
    field('Z', "WorkDir", "WORK_DIR", work_dir),
    field(' ', "BatchFlag", "BATCH_FLAG", |it| u8::from(is_script(it)).to_string()),
    field(' ', "Cluster", "CLUSTER", |it| it.setup.name.clone()),
    field(' ', "Deadline", "DEADLINE", none),
    field(' ', "EligibleTime", "ELIGIBLE_TIME", |it| date(it.eligible_ms(), NONE)),
    field(' ', "exit_code", "EXIT_CODE", |it| it.state.exit_code(it.run.status, it.run.signal)),
    field(' ', "Gres", "TRES_PER_NODE", gres),
    field(' ', "HetJobID", "HET_JOB_ID", none),
    field(' ', "HetJobOffset", "HET_JOB_OFFSET", none),
    field(' ', "MaxCPUs", "MAX_CPUS", |it| it.run.cores.to_string()),
    field(' ', "MaxNodes", "MAX_NODES", |it| it.node_count().to_string()),
    field(' ', "NumTasks", "TASKS", |it| it.task_counts().map_or(NONE.to_owned(), |it| it.0.to_string())),
    field(' ', "cpus-per-task", "CPUS_PER_TASK", |it| {
        it.task_counts().map_or(NONE.to_owned(), |it| it.1.to_string())
    }),
    field(' ', "PendingTime", "PENDING_TIME", pending_s),
    field(' ', "Requeue", "REQUEUE", |it| u8::from(!it.detail.wants.no_requeue).to_string()),
    field(' ', "RestartCnt", "RESTART_COUNT", |it| it.run.restarts.to_string()),
    field(' ', "StdErr", "STDERR", |it| it.file(|files| &files.stderr)),
    field(' ', "StdIn", "STDIN", |it| it.file(|files| &files.stdin)),
    field(' ', "StdOut", "STDOUT", |it| it.file(|files| &files.stdout)),
    field(' ', "tres", "TRES_ALLOC", Job::tres),
    field(' ', "tres-alloc", "TRES_ALLOC", Job::tres),
    field(' ', "tres-per-job", "TRES_PER_JOB", none),
    field(' ', "tres-per-task", "TRES_PER_TASK", none),
];

/// Returns a numeric sort key for fields whose text does not sort.
pub fn number(letter: char, job: &Job) -> Option<u64> {
    let late = |ms| if ms == 0 { u64::MAX } else { ms };
    Some(match letter {
        'e' => late(job.end_ms()),
        'l' => late(job.detail.limit_ms),
        'L' if job.detail.limit_ms == 0 => u64::MAX,
        'L' => job.left_ms(),
        'm' => job.detail.wants.ticket.mem_bytes,
        'M' => job.run.elapsed_ms,
        'p' | 'Q' => job.priority(),
        'S' => late(job.start_ms()),
        'V' => job.detail.submitted_ms,
        _ => return None,
    })
}

impl Job {
    /// Formats the squeue field with this letter.
    pub fn text(&self, letter: char) -> String {
        FIELDS.iter().find(|field| field.letter == letter).map(|field| (field.text)(self)).unwrap_or_default()
    }

    /// Whether a filter accepts one of the names in a field. A license's `:count` suffix is ignored.
    pub fn passes(&self, filter: Option<&str>, letter: char) -> bool {
        let accepts = |item: &str| super::accepts(filter, item.split(':').next().unwrap_or_default());
        filter.is_none() || self.text(letter).split(',').any(accepts)
    }
}
