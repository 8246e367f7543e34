//! The kinds of jobs, each of which has a page of its own.

use dc_model::job::{ItemOptions, JobRecord};
use serde::Serialize;
use utoipa::ToSchema;

/// An MPI job may have a domain too. `subtasks` is any other job of dcrun: a list, files, or plain ranks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobKind {
    Script,
    Array,
    Step,
    Mpi,
    Items,
    Domain,
    Subtasks,
}

impl JobKind {
    pub fn of(record: &JobRecord, is_batch: bool) -> Self {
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
}

impl Items {
    pub fn from_options(options: &ItemOptions) -> Self {
        let [input, output] =
            [&options.input, &options.output].map(|path| Some(path.as_ref()?.display().to_string()));
        Self { input, output, ordered: !options.is_unordered, deaths_max: options.deaths_max }
    }
}
