//! Whether a job protects its files from restarts: it runs an MPI program that shows no sign of using dc, and the user
//! has not asked for restarts. A use of dc that no file shows is noticed when the kernel runs.

use super::elf::{defines, facts};
use super::wrapped::{self, Paths};
use crate::request::{Mpi, NewJob, Work};
use object::ReadCache;
use std::fs::File;
use std::path::Path;

/// A program that has dc's library linked in defines one of these.
const FUNCTIONS: [&str; 4] = ["dc_checkpoint", "dc_result", "dc_result_array", "dc_progress"];

/// `scripts`: the kernel's file, and that of the program that it is given. `is_mpi`: its ranks are one MPI job.
/// `wraps_mpi`: whether these files name an MPI program.
pub fn applies(
    job: &NewJob,
    scripts: &[&Path],
    is_mpi: bool,
    wraps_mpi: impl Fn() -> bool,
    paths: Paths<'_>,
) -> bool {
    let has_results = !job.options.merges.is_empty() && !job.options.streams.result_stdout;
    // The subtasks of a list are dc's to repeat, whatever each of them runs.
    let may_wrap_mpi = job.work == Work::Plain && job.mpi == Mpi::Auto && job.options.items.is_none();
    if job.wants_restarts || has_results || !is_mpi && !may_wrap_mpi {
        return false;
    }
    let words = wrapped::words(&job.kernel, scripts, paths).unwrap_or_default();
    let starts_mpi = || {
        let first = job.kernel.first().map(|name| name.to_string_lossy().into_owned());
        first.iter().chain(&words).any(|word| wrapped::is_launcher(word)) || !words.is_empty() && wraps_mpi()
    };
    let uses_dc = || {
        let named = words.iter().filter(|word| word.contains('/'));
        let mut named = named.filter_map(|word| wrapped::program(word, scripts, paths));
        words.iter().any(|word| Path::new(word).ends_with("dcspool"))
            || scripts.iter().copied().chain(job.parts.iter().map(|part| &*part.file)).any(links_dc)
            || named.any(|file| links_dc(&file))
    };
    (is_mpi || starts_mpi()) && !uses_dc()
}

fn links_dc(program: &Path) -> bool {
    let Ok(data) = File::open(program).map(ReadCache::new) else { return false };
    facts(&data).is_some_and(|own| own.needed.iter().any(|name| name.starts_with("libdcspool.so")))
        || defines(&data, &FUNCTIONS).is_some()
}
