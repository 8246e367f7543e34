//! `sstat`: lists what the running steps of jobs use.

use super::ids::SlurmJobIdFilter;
use super::sacct::{SCRIPT_KERNEL, fetch_accounted_jobs};
use super::sacct_fields::{SacctRow, format_node_list};
use super::sacct_runs::StepEntries;
use super::state::{PENDING, SlurmJobState};
use super::step_usage::{not_measured, with_usage_fields};
use super::table::{SlurmTable, SlurmTableField, SlurmTableStyle, field};
use super::values::SlurmSizeUnit;
use super::{SLURM_EXIT_ERROR, SlurmQueryArgs, report_outage};
use clap::Parser;
use dc_cli::CliError;
use dc_model::cluster::RunId;
use dc_model::cluster::query::accounting::NOT_ENDED_MS;
use dc_model::cluster::query::detail::JobDetailFilter;
use dc_model::cluster::query::history::JobUsageFilter;
use dc_model::syntax::escape::escaped;
use dcrun_commands::CommandPrinter;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::LazyLock;

const DEFAULT_FIELDS: &str = "JobID,MaxVMSize,MaxVMSizeNode,MaxVMSizeTask,AveVMSize,MaxRSS,MaxRSSNode,MaxRSSTask,AveRSS,\
    MaxPages,MaxPagesNode,MaxPagesTask,AvePages,MinCPU,MinCPUNode,MinCPUTask,AveCPU,NTasks,AveCPUFreq,ReqCPUFreqMin,\
    ReqCPUFreqMax,ReqCPUFreqGov,ConsumedEnergy,MaxDiskRead,MaxDiskReadNode,MaxDiskReadTask,AveDiskRead%12,MaxDiskWrite,\
    MaxDiskWriteNode,MaxDiskWriteTask,AveDiskWrite%12,TRESUsageInAve,TRESUsageInMax,TRESUsageInMaxNode,\
    TRESUsageInMaxTask,TRESUsageInMin,TRESUsageInMinNode,TRESUsageInMinTask,TRESUsageInTot,TRESUsageOutAve,\
    TRESUsageOutMax,TRESUsageOutMaxNode,TRESUsageOutMaxTask,TRESUsageOutMin,TRESUsageOutMinNode,TRESUsageOutMinTask,\
    TRESUsageOutTot";

static SSTAT_FIELDS: LazyLock<Vec<SlurmTableField<SacctRow>>> = LazyLock::new(|| {
    with_usage_fields(&[
        field("JobID", -12, SacctRow::format_id),
        field("Nodelist", 20, format_node_list),
        field("NTasks", 8, |it| it.entry.subtasks.to_string()),
        field("Pids", 20, not_measured),
    ])
});

#[derive(Parser, Debug)]
#[command(name = "sstat", about = "Lists what running jobs and steps use, as Slurm's sstat does")]
pub(crate) struct SstatCli {
    /// Jobs, as with -j
    #[arg(value_name = "JOBS")]
    words: Vec<String>,
    /// All running steps of each job, not only the first
    #[arg(short, long)]
    allsteps: bool,
    /// Fields, such as JobID,MaxRSS%20
    #[arg(short = 'o', long, alias = "fields", value_name = "FIELDS")]
    format: Vec<String>,
    /// List the fields
    #[arg(short = 'e', long)]
    helpformat: bool,
    /// These jobs, tasks such as 12_3, or steps such as 12.batch
    #[arg(short, long, value_name = "JOBS")]
    jobs: Vec<String>,
    /// Sizes in the units in which Slurm keeps them
    #[arg(long)]
    noconvert: bool,
    #[command(flatten)]
    style: SlurmTableStyle,
    #[command(flatten)]
    common: SlurmQueryArgs,
}

pub(crate) fn run(cli: SstatCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let listed = cli.list(printer);
    report_outage(listed, printer, |outage| {
        (format!("sstat: error: couldn't get steps: {outage}"), SLURM_EXIT_ERROR)
    })
}

impl SstatCli {
    fn list(&self, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
        if self.helpformat {
            return Ok(SlurmTable::write_names(printer.out, &SSTAT_FIELDS).map(|()| 0)?);
        }
        let fields = if self.format.is_empty() { DEFAULT_FIELDS.to_owned() } else { self.format.join(",") };
        let table = SlurmTable::parse(&fields, &SSTAT_FIELDS)?;
        super::step_usage::mention_unmeasured_fields(&table, printer)?;
        let ids = SlurmJobIdFilter::parse(self.jobs.iter().chain(&self.words))
            .map_err(|word| CliError::message(format!("Bad job/step specified: {}", escaped(word))))?;
        if ids.is_empty() {
            return Err(CliError::message("You didn't give me any jobs to stat."));
        }
        let (mut connection, setup) = self.common.connect()?;
        let mut ids = ids.resolved(&mut connection)?;
        ids.narrow_steps_of_arrays(&mut connection)?;
        let entries =
            fetch_accounted_jobs(&mut connection, &JobDetailFilter::default(), &ids, (0, NOT_ENDED_MS))?;
        let known: Vec<u64> = entries.iter().map(|it| it.id).collect();
        let (cluster, mut jobs): (Rc<str>, _) = (setup.name.into(), Vec::new());
        for entry in entries.into_iter().filter(|it| it.ended_ms == NOT_ENDED_MS) {
            let is_pending = SlurmJobState::from_dc_state(&entry.state, "") == PENDING;
            let mut job = SacctRow::of_running_job(entry, cluster.clone());
            job.unit = if self.noconvert { SlurmSizeUnit::Native } else { job.unit };
            if !is_pending && ids.accepted_tasks(job.id, job.tasks.clone()).is_some() {
                jobs.push(job);
            }
        }
        jobs.sort_by_key(|job| (job.id, job.single_task_index()));
        let mut steps = StepEntries::fetch(&mut connection, &jobs)?;
        let filter = JobUsageFilter { ids: ids.job_ids(), is_detailed: true, ..JobUsageFilter::default() };
        let usage = connection.job_usage(filter)?.into_iter();
        let memory: BTreeMap<_, _> =
            usage.filter_map(|it| Some((it.of, it.details?.own.current.mem_bytes))).collect();
        let mut rows = Vec::new();
        for job in jobs {
            let (id, task) = (job.id, job.single_task_index());
            let mut own = steps.expand(job);
            own.retain(|row| {
                row.entry.ended_ms == NOT_ENDED_MS
                    && row.step.as_ref().is_some_and(|it| ids.accepts_step(id, task, it))
            });
            if !self.allsteps && ids.accepts_step(id, task, "") {
                // Slurm shows the first step of srun. Where there is none, the script tells more than nothing.
                let first = own.iter().position(|row| row.entry.kernel != SCRIPT_KERNEL).unwrap_or(0);
                own = own.into_iter().nth(first).into_iter().collect();
            }
            for row in &mut own {
                row.current_bytes = Some(memory.get(&RunId::of_entry(&row.entry)).copied().unwrap_or(0));
            }
            rows.extend(own);
        }
        let idle: Vec<u64> =
            ids.job_ids().into_iter().filter(|id| rows.iter().all(|row| row.id != *id)).collect();
        table.write_rows(printer.out, &self.style, rows)?;
        for id in idle {
            let why = if known.contains(&id) { "No steps running" } else { "couldn't get steps" };
            printer.print_error(&format!("error: {why} for job {id}"))?;
        }
        Ok(0)
    }
}
