//! Reports how the results of a cluster job were gathered from its nodes.

use super::Front;
use crate::run::ui::events::Event;
use dc_host::draw::amount::{counted, duration};
use dc_sys::files::shown;
use std::path::PathBuf;

#[derive(Default, Debug)]
pub struct Gathered {
    pub results: u64,
    pub bytes: u64,
    pub nodes: u64,
    /// The dcgather that transferred the results, or why it failed; `None` if MPI was not chosen.
    pub by_mpi: Option<Result<PathBuf, NotByMpi>>,
    pub took_ns: u64,
}

/// Why results were fetched over dcrun's own connections instead of MPI.
#[derive(Clone, Debug)]
pub struct NotByMpi {
    pub why: String,
    /// Whether the MPI transfer failed only after a timeout.
    pub has_hung: bool,
}

impl<T: std::fmt::Display> From<T> for NotByMpi {
    fn from(why: T) -> Self {
        Self { why: why.to_string(), has_hung: false }
    }
}

impl Front {
    pub fn tell_gathered(&self, gathered: &Gathered) {
        let Gathered { results, bytes, nodes, took_ns, .. } = *gathered;
        let by_mpi = gathered.by_mpi.as_ref().map(Result::as_ref);
        if let Some(Err(NotByMpi { why, has_hung })) = by_mpi {
            let text = format!("results cannot be gathered by MPI, and are fetched from their nodes: {why}");
            match self.view.gathers_by_mpi {
                Some(_) => self.say(text),
                None if *has_hung => {
                    self.say_if_not_quiet(format!("{text}; --gather=direct spares the wait"))
                }
                None => self.tell_detail(|| text),
            }
        }
        let program = by_mpi.and_then(Result::ok).map(|program| program.to_string_lossy());
        self.tell_detail(|| {
            let how =
                program.as_deref().map_or("directly".to_owned(), |it| format!("by MPI ({})", shown(it)));
            let (results, nodes) = (counted(results, "result", "results"), counted(nodes, "node", "nodes"));
            format!(
                "{results} of {} came from {nodes} {how} in {}",
                counted(bytes, "byte", "bytes"),
                duration(took_ns)
            )
        });
        let how = if program.is_some() { "mpi" } else { "direct" };
        let (program, why) = (program.as_deref(), by_mpi.and_then(Result::err).map(|it| &*it.why));
        self.event(|| Event::Gathered { how, results, bytes, nodes, program, why, took_ns });
    }
}
