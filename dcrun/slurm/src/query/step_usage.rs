//! What a step has used, as the fields of sacct and sstat. Slurm measures each task; dc has the sums of a step and its
//! largest task, so a field about one task among several is empty unless it follows from those.

use super::sacct_fields::SacctRow;
use super::table::{SlurmTable, SlurmTableField, field};
use super::values::{SlurmSizeUnit, format_size};
use dc_cli::CliError;
use dc_model::cluster::query::accounting::NOT_ENDED_MS;
use dc_model::format::format_padded_clock;
use dcrun_commands::CommandPrinter;
use std::io::IsTerminal;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Statistic {
    Average,
    Max,
    Min,
    Total,
}
use Statistic::{Average, Max, Min, Total};

/// One statistic over a step's tasks; `None` where it is not known.
#[derive(Clone, Copy, Default)]
pub(crate) struct StepUsage {
    pub cpu_ms: Option<u64>,
    pub mem_bytes: Option<u64>,
    pub read_bytes: Option<u64>,
    pub written_bytes: Option<u64>,
}

impl SacctRow {
    /// Whether this is a step whose usage has been measured.
    fn has_usage(&self) -> bool {
        self.step.is_some() && (self.entry.ended_ms != NOT_ENDED_MS || self.entry.peak_bytes > 0)
    }

    pub(crate) fn usage(&self, statistic: Statistic) -> StepUsage {
        let entry = &self.entry;
        let tasks = entry.subtasks.max(1);
        let is_measured = entry.rank_peak_bytes > 0;
        let of_sum = |sum: u64| match statistic {
            Total => Some(sum),
            Average => Some(sum / tasks),
            Max | Min if tasks == 1 => Some(sum),
            Max | Min => None,
        };
        // An entry of an earlier release has only the peak of the largest task.
        let largest = if is_measured { entry.rank_peak_bytes } else { entry.peak_bytes };
        // The subtasks of a dcrun take turns on its cores.
        let at_once = if entry.step.is_empty() { tasks.min(entry.cores.max(1)) } else { tasks };
        let mean = match self.current_bytes {
            Some(bytes) => bytes / at_once,
            None if tasks == 1 => largest,
            None => largest.min(entry.peak_bytes / at_once.div_ceil(entry.nodes.max(1))),
        };
        let usage = StepUsage {
            cpu_ms: of_sum(entry.cpu_ms),
            mem_bytes: match statistic {
                Max => Some(largest),
                Min if tasks == 1 => Some(largest),
                Average if is_measured || tasks == 1 => Some(mean),
                Total if is_measured || tasks == 1 => Some(mean * at_once),
                Min | Average | Total => None,
            },
            read_bytes: of_sum(entry.read_bytes).filter(|_| is_measured),
            written_bytes: of_sum(entry.written_bytes).filter(|_| is_measured),
        };
        if self.has_usage() { usage } else { StepUsage::default() }
    }

    /// The node of a step that has only one.
    fn only_node(&self) -> String {
        let is_known = self.has_usage() && !self.entry.nodelist.contains(',');
        if is_known { self.entry.nodelist.clone() } else { String::new() }
    }

    fn peak_node(&self) -> String {
        Some(self.only_node())
            .filter(|it| !it.is_empty())
            .unwrap_or_else(|| self.only_for_step(&self.entry.peak_host))
    }

    fn only_task(&self) -> String {
        if self.has_usage() && self.entry.subtasks <= 1 { "0".to_owned() } else { String::new() }
    }

    fn format_cpu(&self, statistic: Statistic) -> String {
        self.usage(statistic).cpu_ms.map(format_padded_clock).unwrap_or_default()
    }

    fn format_memory(&self, statistic: Statistic) -> String {
        self.usage(statistic).mem_bytes.map(|bytes| format_size(bytes, 'K', self.unit)).unwrap_or_default()
    }

    /// Slurm's sacct prints amounts of I/O in megabytes, and its sstat in bytes.
    fn format_io(&self, bytes: Option<u64>) -> String {
        match (bytes, self.unit) {
            (None, _) => String::new(),
            (Some(bytes), _) if bytes == 0 || self.current_bytes.is_some() => bytes.to_string(),
            (Some(bytes), SlurmSizeUnit::Fixed(_)) => format_size(bytes, 'K', self.unit),
            (Some(bytes), _) => format!("{:.2}M", bytes as f64 / f64::from(1 << 20)),
        }
    }

    fn format_tres_in(&self, statistic: Statistic) -> String {
        let read = self.usage(statistic).read_bytes.map(|it| it.to_string()).unwrap_or_default();
        let mut all = vec![
            ("cpu", self.format_cpu(statistic)),
            ("fs/disk", read),
            ("mem", self.format_memory(statistic)),
        ];
        // The peak of a script's GPU memory includes that of its steps.
        if self.has_usage() && self.entry.gpu_busy_ms > 0 && (statistic == Total || self.entry.subtasks <= 1)
        {
            let percent = self.entry.gpu_busy_ms * 100 / self.entry.elapsed_ms.max(1);
            all.insert(2, ("gres/gpumem", format_size(self.entry.gpu_peak_bytes, 'M', self.unit)));
            all.insert(3, ("gres/gpuutil", percent.to_string()));
        }
        format_tres_list(all)
    }

    fn format_tres_out(&self, statistic: Statistic) -> String {
        self.usage(statistic).written_bytes.map(|bytes| format!("fs/disk={bytes}")).unwrap_or_default()
    }
}

fn format_tres_list<'a>(all: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let known = all.into_iter().filter(|(_, value)| !value.is_empty());
    known.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

fn tres_in(cpu_and_disk: String, mem: String) -> String {
    format_tres_list([("cpu", cpu_and_disk.clone()), ("fs/disk", cpu_and_disk), ("mem", mem)])
}

fn tres_out(disk: String) -> String {
    format_tres_list([("fs/disk", disk)])
}

/// The empty text of a field that dc does not measure.
pub(crate) fn not_measured(_: &SacctRow) -> String {
    String::new()
}

pub(crate) const USAGE_FIELDS: &[SlurmTableField<SacctRow>] = &[
    field("AveCPU", 10, |it| it.format_cpu(Average)),
    field("AveCPUFreq", 10, not_measured),
    field("AveDiskRead", 14, |it| it.format_io(it.usage(Average).read_bytes)),
    field("AveDiskWrite", 14, |it| it.format_io(it.usage(Average).written_bytes)),
    field("AvePages", 10, not_measured),
    field("AveRSS", 10, |it| it.format_memory(Average)),
    field("AveVMSize", 10, not_measured),
    field("ConsumedEnergy", 14, not_measured),
    field("ConsumedEnergyRaw", 17, not_measured),
    field("MaxDiskRead", 12, |it| it.format_io(it.usage(Max).read_bytes)),
    field("MaxDiskReadNode", 15, SacctRow::only_node),
    field("MaxDiskReadTask", 15, SacctRow::only_task),
    field("MaxDiskWrite", 12, |it| it.format_io(it.usage(Max).written_bytes)),
    field("MaxDiskWriteNode", 16, SacctRow::only_node),
    field("MaxDiskWriteTask", 16, SacctRow::only_task),
    field("MaxPages", 8, not_measured),
    field("MaxPagesNode", 12, not_measured),
    field("MaxPagesTask", 14, not_measured),
    field("MaxRSS", 10, |it| it.format_memory(Max)),
    field("MaxRSSNode", 10, SacctRow::peak_node),
    field("MaxRSSTask", 10, SacctRow::only_task),
    field("MaxVMSize", 10, not_measured),
    field("MaxVMSizeNode", 14, not_measured),
    field("MaxVMSizeTask", 14, not_measured),
    field("MinCPU", 10, |it| it.format_cpu(Min)),
    field("MinCPUNode", 10, SacctRow::only_node),
    field("MinCPUTask", 10, SacctRow::only_task),
    field("ReqCPUFreq", 13, not_measured),
    field("ReqCPUFreqGov", 13, not_measured),
    field("ReqCPUFreqMax", 13, not_measured),
    field("ReqCPUFreqMin", 13, not_measured),
    field("TRESUsageInAve", 14, |it| it.format_tres_in(Average)),
    field("TRESUsageInMax", 14, |it| it.format_tres_in(Max)),
    field("TRESUsageInMaxNode", 18, |it| tres_in(it.only_node(), it.peak_node())),
    field("TRESUsageInMaxTask", 18, |it| tres_in(it.only_task(), it.only_task())),
    field("TRESUsageInMin", 14, |it| it.format_tres_in(Min)),
    field("TRESUsageInMinNode", 18, |it| tres_in(it.only_node(), it.only_node())),
    field("TRESUsageInMinTask", 18, |it| tres_in(it.only_task(), it.only_task())),
    field("TRESUsageInTot", 14, |it| it.format_tres_in(Total)),
    field("TRESUsageOutAve", 15, |it| it.format_tres_out(Average)),
    field("TRESUsageOutMax", 15, |it| it.format_tres_out(Max)),
    field("TRESUsageOutMaxNode", 19, |it| tres_out(it.only_node())),
    field("TRESUsageOutMaxTask", 19, |it| tres_out(it.only_task())),
    field("TRESUsageOutMin", 15, |it| it.format_tres_out(Min)),
    field("TRESUsageOutMinNode", 19, |it| tres_out(it.only_node())),
    field("TRESUsageOutMinTask", 19, |it| tres_out(it.only_task())),
    field("TRESUsageOutTot", 15, |it| it.format_tres_out(Total)),
];

/// The fields that are empty for a step of several tasks, and those that are always empty.
const UNMEASURED_FIELDS: [&str; 14] = [
    "AveCPUFreq",
    "AvePages",
    "AveVMSize",
    "ConsumedEnergy",
    "MaxDiskRead",
    "MaxDiskReadTask",
    "MaxDiskWrite",
    "MaxDiskWriteTask",
    "MaxPages",
    "MaxRSSTask",
    "MaxVMSize",
    "MaxVMSizeTask",
    "MinCPU",
    "MinCPUTask",
];

/// Tells a person why a field may be empty. Programs get no such line, since many read both streams as one.
pub(crate) fn mention_unmeasured_fields(
    table: &SlurmTable<SacctRow>,
    printer: &mut CommandPrinter<'_>,
) -> Result<(), CliError> {
    if std::io::stderr().is_terminal() && table.has_any_field(&UNMEASURED_FIELDS) {
        printer.print_error(
            "Warning: some fields stay empty: dc measures a step's sums, and of single tasks only the largest RSS",
        )?;
    }
    Ok(())
}

/// Adds the fields of usage to those of a command, in alphabetical order.
pub(crate) fn with_usage_fields(own: &[SlurmTableField<SacctRow>]) -> Vec<SlurmTableField<SacctRow>> {
    let copy = |it: &SlurmTableField<SacctRow>| field(it.name, it.width, it.format_value);
    let mut all: Vec<_> = own.iter().chain(USAGE_FIELDS).map(copy).collect();
    all.sort_by_key(|it| it.name.to_ascii_lowercase());
    all
}
