//! Why the value of an option that several commands share is refused.

/// The text is one line for the user.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OptionError {
    /// The value does not have the option's form.
    #[error("{option} {:.80}: {why}", .given.escape_debug().to_string())]
    Invalid { option: &'static str, given: String, why: String },
    #[error("-p: a job may name {most} queues at most")]
    TooManyQueues { most: usize },
    #[error("--gpus conflicts with this --gres: name GPUs in one of them")]
    GpusTwice,
    #[error("{0}: shards are parts of one GPU: ask for GPUs, or for shards of one type")]
    MixedShards(crate::GresCounts),
}

impl OptionError {
    pub(crate) fn invalid(option: &'static str, given: &str, why: impl ToString) -> Self {
        Self::Invalid { option, given: given.to_owned(), why: why.to_string() }
    }

    /// The same error for another option that takes such values.
    #[must_use]
    pub fn for_option(self, option: &'static str) -> Self {
        match self {
            Self::Invalid { given, why, .. } => Self::Invalid { option, given, why },
            other => other,
        }
    }
}

impl From<OptionError> for String {
    fn from(error: OptionError) -> Self {
        error.to_string()
    }
}
