//! The records of `scontrol show`: lines of `Key=Value`.

use super::format::escape_for_terminal;
use super::job::SlurmJobRow;
use super::job_fields::{format_job_gres, is_batch_script};
use super::node_fields::{SinfoNode, SinfoNodeGroup, format_free_memory, format_gres, format_load};
use super::values::{
    self, NULL_TEXT, SlurmSizeUnit, format_date, format_device_tres, format_time_limit, look_up_user, text_or,
};
use dc_cli::CliError;
use dc_model::cluster::{LicenseRow, MemoryRequest, NodeRow, ReservationRow};
use dc_model::format::format_padded_clock;
use dcrun_commands::CommandPrinter;

pub(crate) const NO_RESERVATIONS_MESSAGE: &str = "No reservations in the system";

/// The lines of one `scontrol show` record.
pub(crate) type ScontrolRecord = Vec<String>;

pub(crate) fn print_record(
    printer: &mut CommandPrinter<'_>,
    record: ScontrolRecord,
    in_one_line: bool,
) -> Result<(), CliError> {
    let lines: Vec<String> = record.into_iter().map(escape_for_terminal).collect();
    let (between, end) = if in_one_line { (" ", "\n") } else { ("\n   ", "\n\n") };
    Ok(write!(printer.out, "{}{end}", lines.join(between))?)
}

pub(crate) fn job_record(job: &SlurmJobRow) -> ScontrolRecord {
    let detail = &job.detail;
    let run = &job.run;
    let user = look_up_user(detail.uid);
    let text = |letter| job.field_text(letter);
    let when = |ms| format_date(ms, "Unknown");
    let throttle =
        job.array_throttle().map(|limit| format!("ArrayTaskThrottle={limit} ")).unwrap_or_default();
    let array =
        job.format_tasks().map(|tasks| format!("ArrayJobId={} ArrayTaskId={tasks} {throttle}", detail.id));
    let optional = |key: &str, value: String| match value.as_str() {
        NULL_TEXT | "n/a" | "N/A" => None,
        _ => Some(format!("{key}={value}")),
    };
    let time_min = match detail.resource_request.time_min_ns {
        Some(ns) => format_padded_clock(ns / 1_000_000),
        None => "N/A".to_owned(),
    };
    let tasks = job.task_counts().map(|(tasks, cores)| format!(" NumTasks={tasks} CPUs/Task={cores}"));
    let (memory_key, memory) = job.memory_field();
    let mut lines = vec![
        format!("JobId={} {}JobName={}", job.raw_id(), array.unwrap_or_default(), detail.name),
        format!("UserId={}({}) GroupId={}({})", user.name, detail.uid, user.group, user.gid),
        format!("Priority={} Nice={} Account={} QOS={}", job.priority(), text('y'), text('a'), text('q')),
        format!(
            "JobState={} Reason={} Dependency={}",
            job.state.long_name,
            job.reason(),
            job.format_dependency()
        ),
        format!(
            "Requeue={} Restarts={} BatchFlag={} Reboot=0 ExitCode={}",
            u8::from(!detail.resource_request.no_requeue),
            run.restarts,
            u8::from(is_batch_script(job)),
            job.state.format_exit_code(run.status, run.signal)
        ),
        format!(
            "RunTime={} TimeLimit={} TimeMin={time_min}",
            format_padded_clock(run.elapsed_ms),
            format_time_limit(detail.limit_ms, format_padded_clock),
        ),
        format!("SubmitTime={} EligibleTime={}", when(detail.submitted_ms), when(job.eligible_ms())),
        format!("StartTime={} EndTime={} Deadline=N/A", when(job.start_ms()), when(job.end_ms())),
        format!("Partition={}", text('P')),
        format!(
            "ReqNodeList={} ExcNodeList={}",
            text_or(&text('n'), NULL_TEXT),
            text_or(&text('x'), NULL_TEXT)
        ),
        format!("NodeList={}", job.node_list()),
    ];
    lines.extend(optional("SchedNodeList", text('Y')));
    lines.extend(optional("BatchHost", text('B')));
    lines.extend([
        format!("NumNodes={} NumCPUs={}{}", job.format_node_range(), text('C'), tasks.unwrap_or_default()),
        format!("TRES={}", job.format_tres()),
        format!("MinCPUsNode={} {memory_key}={memory} MinTmpDiskNode={}", text('c'), text('d')),
        format!("Features={} DelayBoot=00:00:00", text('f')),
    ]);
    lines.extend(optional("Reservation", text('v')));
    lines.extend([
        format!("OverSubscribe={} Contiguous={} Licenses={} Network=(null)", text('h'), text('O'), text('W')),
        format!("Command={}", text('o')),
        format!("WorkDir={}", text('Z')),
    ]);
    lines.extend(optional("Comment", text('k')));
    lines.extend([
        format!("StdErr={}", job.stream_path(|files| &files.stderr)),
        format!("StdIn={}", job.stream_path(|files| &files.stdin)),
        format!("StdOut={}", job.stream_path(|files| &files.stdout)),
    ]);
    if job.nearness().switches_max > 0 {
        lines.push(format!("Switches={}@{}", job.nearness().switches_max, job.format_switch_wait()));
    }
    lines.extend(optional("TresPerJob", format_job_gres(job.shape().map(|it| &it.gpus))));
    lines.extend(optional("TresPerNode", text('b')));
    lines.extend(optional("TresPerTask", format_job_gres(job.shape().map(|it| &it.gres_per_task))));
    lines
}

/// The names of a node's partitions.
pub(crate) fn partitions_of<'a>(node: &SinfoNode, partitions: &'a [SinfoNodeGroup]) -> Vec<&'a str> {
    let own = partitions.iter().filter(|it| it.nodes.iter().any(|other| other.row.name == node.row.name));
    own.map(SinfoNodeGroup::partition_name).collect()
}

fn format_megabytes(bytes: u64) -> String {
    values::format_size(bytes >> 20 << 20, 'M', SlurmSizeUnit::LargestExact)
}

pub(crate) fn node_tres(row: &NodeRow) -> String {
    let (cpus, memory) = (row.cpus(), format_megabytes(row.memory_bytes));
    format!("cpu={cpus},mem={memory},billing={cpus}{}", format_device_tres(row.resources.iter()))
}

pub(crate) fn node_tres_used(row: &NodeRow) -> String {
    let memory = match row.memory_used_bytes {
        _ if row.cores_used == 0 => return String::new(),
        bytes if bytes >> 20 == 0 => String::new(),
        bytes => format!(",mem={}", format_megabytes(bytes)),
    };
    format!("cpu={}{memory}{}", row.cpus_used(), format_device_tres(row.resources_used.iter()))
}

pub(crate) fn partition_tres(it: &SinfoNodeGroup) -> String {
    let rows = || it.nodes.iter().map(|node| &node.row);
    let (cpus, count) = (it.counts_by_state(true)[3], it.nodes.len());
    let memory = format_megabytes(rows().map(|row| row.memory_bytes >> 20 << 20).sum());
    let devices = format_device_tres(rows().flat_map(|row| row.resources.iter()));
    format!("cpu={cpus},mem={memory},node={count},billing={cpus}{devices}")
}

pub(crate) fn node_record(node: &SinfoNode, partitions: &[SinfoNodeGroup]) -> ScontrolRecord {
    let row = &node.row;
    let features = text_or(&node.features, NULL_TEXT);
    let name = &row.name;
    let cpus = row.cpus();
    let mut lines = vec![
        format!("NodeName={name} CoresPerSocket={}", row.cores),
        format!(
            "CPUAlloc={} CPUEfctv={cpus} CPUTot={cpus} CPULoad={}",
            row.cpus_used(),
            format_load(row.load_centi.into())
        ),
        format!("AvailableFeatures={features}"),
        format!("ActiveFeatures={features}"),
        format!("Gres={}", format_gres(&row.resources)),
        format!("NodeAddr={} NodeHostName={name} Version={}", node.address(), crate::slurm_release()),
        format!(
            "RealMemory={} AllocMem={} FreeMem={} Sockets=1 Boards=1",
            row.memory_bytes >> 20,
            row.memory_used_bytes >> 20,
            format_free_memory(node.free_megabytes())
        ),
        format!(
            "State={} ThreadsPerCore={} TmpDisk={} Weight={}",
            node.complete_state().to_uppercase(),
            row.cpus_per_core(),
            node.tmp_bytes >> 20,
            row.weight.max(1)
        ),
        format!("Partitions={}", partitions_of(node, partitions).join(",")),
        format!("CfgTRES={}", node_tres(row)),
        format!("AllocTRES={}", node_tres_used(row)),
    ];
    if node.is_out_of_service() {
        lines.push(format!("Reason={}", node.reason()));
    }
    lines
}

fn memory_setting(rule: MemoryRequest) -> String {
    match rule {
        MemoryRequest::PerNode(bytes) => format!("MemPerNode={}", bytes >> 20),
        MemoryRequest::PerCpu(bytes) => format!("MemPerCPU={}", bytes >> 20),
        MemoryRequest::PerGpu(bytes) => format!("MemPerGPU={}", bytes >> 20),
        MemoryRequest::Default | MemoryRequest::All => "MemPerNode=UNLIMITED".to_owned(),
    }
}

pub(crate) fn partition_record(partition: &SinfoNodeGroup) -> ScontrolRecord {
    let queue = &partition.queue;
    let cores = partition.counts_by_state(true)[3];
    let count = partition.nodes.len();
    let max = format_time_limit(queue.time_max_ms.unwrap_or(0), format_padded_clock);
    let [accounts, qos] =
        [&partition.rules.access.accounts, &partition.rules.access.qos].map(|list| match list {
            Some(names) => text_or(&names.join(","), NULL_TEXT),
            None => "ALL".to_owned(),
        });
    let [is_default, is_root_only] =
        [partition.is_default(), partition.is_root_only()].map(|is_set| if is_set { "YES" } else { "NO" });
    let groups = partition.allowed_groups().unwrap_or("ALL".to_owned());
    let nodes_max = match partition.nodes_max() {
        Some(most) => most.to_string(),
        None => "UNLIMITED".to_owned(),
    };
    let default_time = match queue.time_default_ms {
        Some(ms) => format_padded_clock(ms),
        None => "NONE".to_owned(),
    };
    vec![
        format!("PartitionName={}", partition.partition_name()),
        format!("AllowGroups={groups} AllowAccounts={accounts} AllowQos={qos}"),
        format!("AllocNodes=ALL Default={is_default} QoS=N/A"),
        format!("DefaultTime={default_time} Hidden=NO"),
        format!("MaxNodes={nodes_max} MaxTime={max} MinNodes=0 LLN=NO MaxCPUsPerNode=UNLIMITED"),
        format!("Nodes={}", text_or(&partition.node_list(), NULL_TEXT)),
        format!(
            "PriorityJobFactor={} RootOnly={is_root_only} ReqResv=NO OverSubscribe={}",
            queue.priority,
            partition.oversubscribe()
        ),
        format!("State={} TotalCPUs={cores} TotalNodes={count}", partition.state().as_str().to_uppercase()),
        format!(
            "Def{} Max{}",
            memory_setting(partition.rules.memory_default),
            memory_setting(partition.rules.memory_max)
        ),
        format!("TRES={}", partition_tres(partition)),
    ]
}

pub(crate) fn license_record(it: &LicenseRow) -> ScontrolRecord {
    let LicenseRow { name, total, used } = it;
    let free = total.saturating_sub(*used);
    vec![
        format!("LicenseName={name}"),
        format!(" Total={total} Used={used} Free={free} Reserved=0 Remote=no"),
    ]
}

/// Returns a reservation's state, start, end, duration and nodes.
fn reservation_values(it: &ReservationRow) -> [String; 5] {
    let is_active = (it.from_ms..it.until_ms).contains(&(jiff::Timestamp::now().as_millisecond() as u64));
    [
        if is_active { "ACTIVE" } else { "INACTIVE" }.to_owned(),
        format_date(it.from_ms, "Unknown"),
        format_date(it.until_ms, "Unknown"),
        format_padded_clock(it.until_ms.saturating_sub(it.from_ms)),
        values::format_host_list(it.nodes.iter().map(String::as_str)),
    ]
}

pub(crate) fn reservation_flags(reservation: &ReservationRow) -> Vec<&'static str> {
    let mut flags = Vec::new();
    match reservation.rules.repeat.as_deref() {
        Some("daily") => flags.push("DAILY"),
        Some("weekdays") => flags.push("WEEKDAY"),
        Some("weekends") => flags.push("WEEKEND"),
        Some("weekly") => flags.push("WEEKLY"),
        _ => {}
    }
    flags.push("SPEC_NODES");
    if reservation.rules.is_magnetic {
        flags.push("MAGNETIC");
    }
    flags
}

pub(crate) fn reservation_record(it: &ReservationRow) -> ScontrolRecord {
    let cores = match it.rules.cores {
        Some(cores) => format!(" CoreCnt={}", cores.saturating_mul(it.nodes.len() as u64)),
        None => String::new(),
    };
    let [state, start, end, duration, nodes] = reservation_values(it);
    let (users, accounts) =
        (text_or(&it.users.join(","), NULL_TEXT), text_or(&it.accounts.join(","), NULL_TEXT));
    vec![
        format!("ReservationName={} StartTime={start} EndTime={end} Duration={duration}", it.name),
        format!("Nodes={nodes} NodeCnt={}{cores} Flags={}", it.nodes.len(), reservation_flags(it).join(",")),
        format!("Users={users} Groups=(null) Accounts={accounts} Licenses=(null) State={state}"),
    ]
}

/// Prints the reservations as `sinfo -T` does.
pub(crate) fn print_reservation_table(
    all: &[ReservationRow],
    has_header: bool,
    printer: &mut CommandPrinter<'_>,
) -> Result<u8, CliError> {
    if all.is_empty() {
        return printer.print_line(NO_RESERVATIONS_MESSAGE).map(|()| 0);
    }
    let width = all.iter().map(|reservation| reservation.name.len()).fold(9, usize::max);
    let mut rows = Vec::new();
    if has_header {
        rows.push((
            "RESV_NAME",
            ["STATE", "START_TIME", "END_TIME", "DURATION", "NODELIST"].map(str::to_owned),
        ));
    }
    rows.extend(all.iter().map(|reservation| (reservation.name.as_str(), reservation_values(reservation))));
    for (name, [state, start, end, duration, nodes]) in rows {
        printer.print_line(&format!(
            "{name:width$}  {state:>8}  {start:>19}  {end:>19}  {duration:>11}  {nodes}"
        ))?;
    }
    Ok(0)
}
