//! Says where a job's output goes, for its report.

use super::{OutputNames, OutputStream, OutputWriter, StreamTarget};

/// Says where a job's standard output or standard error is written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StreamDestination {
    /// The file of the first task or rank.
    pub file: Option<String>,
    pub description: String,
}

impl OutputNames {
    /// `first` is the job's first task or rank. `has_others` says whether it has more.
    #[must_use]
    pub fn destination(
        &self,
        stream: OutputStream,
        first: &OutputWriter<'_>,
        has_others: bool,
    ) -> StreamDestination {
        let without_file = |text: &str| StreamDestination { file: None, description: text.to_owned() };
        let target = match stream {
            OutputStream::Stdout => &self.stdout,
            OutputStream::Stderr => &self.stderr,
        };
        match target {
            StreamTarget::Dcrun => return without_file("to its dcrun or srun"),
            StreamTarget::Nowhere => return without_file("discarded"),
            StreamTarget::Results => return without_file("into its results"),
            StreamTarget::File(_) => {}
        }
        let files = self.files_of(first);
        // A file that takes both streams is listed once.
        let Some((_, path)) = files.iter().find(|(of, _)| *of == stream).or(files.first()) else {
            return without_file("unknown");
        };
        let file = path.to_string_lossy().into_owned();
        let varies = self.patterns().any(|(of, pattern)| {
            of == stream
                && (pattern.is_per_array_task()
                    || pattern.is_per_rank()
                    || pattern.is_per_node()
                    || pattern.has_column())
        });
        let others = if varies && has_others { " and others" } else { "" };
        StreamDestination { description: format!("{file}{others}"), file: Some(file) }
    }
}
