//! What only a job's record tells: its kind, its command and its paths.

use crate::rows::Job;
use dc_model::job::{ItemOptions, JobRecord};
use serde::Serialize;
use utoipa::ToSchema;

const COMMAND_CHARS_MAX: usize = 2000;

#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct Description {
    /// Null for a job of dcrun whose record cannot be read.
    pub kind: Option<JobKind>,
    /// Of a batch script, its name and arguments, or the command of `--wrap`.
    pub command: Option<String>,
    pub working_directory: Option<String>,
    pub items: Option<Items>,
}

impl Description {
    pub fn from_record(record: &JobRecord, job: &Job) -> Self {
        if job.interactive || record.is_placeholder() {
            return Self { kind: Some(JobKind::Allocation), ..Self::default() };
        }
        let command: String = record.command_line("").chars().take(COMMAND_CHARS_MAX).collect();
        Self {
            kind: Some(JobKind::of(record, job.batch)),
            command: if command.is_empty() { None } else { Some(command) },
            working_directory: Some(record.cwd.components().as_path().display().to_string()),
            items: record.options.items.as_ref().map(Items::from_options),
        }
    }

    /// Adds the counts that the dcrun of a job of items has noted.
    pub fn count_items(&mut self, job: &Job) {
        let Some(items) = &mut self.items else { return };
        let Some(tally) = crate::local::read_item_tally(&job.fields.uuid) else { return };
        items.answered = Some(tally.answered);
        items.set_aside = Some(tally.set_aside);
        items.total = tally.total;
    }

    /// What anyone may know of a job.
    pub fn from_row(job: &Job) -> Self {
        let kind = if job.batch {
            match job.fields.subtasks {
                _ if job.interactive => Some(JobKind::Allocation),
                ..=1 => Some(JobKind::Script),
                _ => Some(JobKind::Array),
            }
        } else if job.step.is_some() {
            Some(JobKind::Step)
        } else {
            None
        };
        Self { kind, ..Self::default() }
    }

    pub fn is_allocation(&self) -> bool {
        self.kind == Some(JobKind::Allocation)
    }
}

/// `allocation` is that of an salloc, or of an srun outside of a job. An MPI job may have a domain too.
/// `subtasks` is any other job of dcrun: a list, files, or plain ranks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobKind {
    Script,
    Allocation,
    Array,
    Step,
    Mpi,
    Items,
    Domain,
    Subtasks,
}

impl JobKind {
    fn of(record: &JobRecord, is_batch: bool) -> Self {
        let options = &record.options;
        match () {
            () if options.array.is_some() => Self::Array,
            () if is_batch => Self::Script,
            () if options.is_step => Self::Step,
            () if options.items.is_some() => Self::Items,
            () if options.mpi.is_some() => Self::Mpi,
            () if record.domain.is_some() => Self::Domain,
            () => Self::Subtasks,
        }
    }
}

/// The options of a job whose subtasks are workers that answer items.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Items {
    /// Null for dcrun's standard input.
    input: Option<String>,
    /// Null for dcrun's standard output.
    output: Option<String>,
    ordered: bool,
    /// An item is set aside once it has killed a worker this many times.
    deaths_max: u32,
    /// The counts are null unless the job's dcrun shares its state directory with dcweb.
    answered: Option<u64>,
    set_aside: Option<u64>,
    /// Null also while the input has not ended.
    total: Option<u64>,
}

impl Items {
    fn from_options(options: &ItemOptions) -> Self {
        let [input, output] =
            [&options.input, &options.output].map(|path| Some(path.as_ref()?.display().to_string()));
        Self {
            input,
            output,
            ordered: !options.is_unordered,
            deaths_max: options.deaths_max,
            answered: None,
            set_aside: None,
            total: None,
        }
    }
}
