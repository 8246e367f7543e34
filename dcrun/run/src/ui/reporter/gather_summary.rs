//! Reports how the results of a cluster job were gathered from its nodes.

use super::Reporter;
use crate::events::JsonEvent;
use dc_model::format::{count_with_noun, format_duration};
use dc_sys::files::escaped;
use std::path::PathBuf;

#[derive(Default, Debug)]
pub(crate) struct GatherSummary {
    pub results: u64,
    pub bytes: u64,
    pub nodes: u64,
    /// The dcgather that transferred the results, or why it failed; `None` if MPI was not chosen.
    pub by_mpi: Option<Result<PathBuf, MpiGatherFailure>>,
    pub took_ns: u64,
}

/// Why results were fetched over dcrun's own connections instead of MPI.
#[derive(Clone, Debug)]
pub(crate) struct MpiGatherFailure {
    pub why: String,
    /// Whether the MPI transfer failed only after a timeout.
    pub timed_out: bool,
}

impl<T: std::fmt::Display> From<T> for MpiGatherFailure {
    fn from(why: T) -> Self {
        Self { why: why.to_string(), timed_out: false }
    }
}

impl Reporter {
    pub(crate) fn report_gather(&self, gathered: &GatherSummary) {
        let GatherSummary { results, bytes, nodes, took_ns, .. } = *gathered;
        let by_mpi = gathered.by_mpi.as_ref().map(Result::as_ref);
        if let Some(Err(MpiGatherFailure { why, timed_out })) = by_mpi {
            let text = format!("results cannot be gathered by MPI, and are fetched from their nodes: {why}");
            match self.run_options.gathers_by_mpi {
                Some(_) => self.print(text),
                None if *timed_out => {
                    self.print_unless_quiet(format!("{text}; --gather=direct spares the wait"))
                }
                None => self.print_verbose(|| text),
            }
        }
        let program = by_mpi.and_then(Result::ok).map(|program| program.to_string_lossy());
        self.print_verbose(|| {
            let how = match program.as_deref() {
                Some(program) => format!("by MPI ({})", escaped(program)),
                None => "directly".to_owned(),
            };
            let results = count_with_noun(results, "result", "results");
            let nodes = count_with_noun(nodes, "node", "nodes");
            format!(
                "{results} of {} came from {nodes} {how} in {}",
                count_with_noun(bytes, "byte", "bytes"),
                format_duration(took_ns)
            )
        });
        let how = if program.is_some() { "mpi" } else { "direct" };
        let program = program.as_deref();
        let why = by_mpi.and_then(Result::err).map(|failure| &*failure.why);
        self.emit_event(|| JsonEvent::Gathered { how, results, bytes, nodes, program, why, took_ns });
    }
}
