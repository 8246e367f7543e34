//! The signs in a program's files that it uses dc. They never make dc repeat or accept anything that it otherwise would
//! not, except that an MPI job with such signs runs again after a lost node, as other jobs do.

use super::elf::{first_defined_function, read_link_info};
use super::wrapped::{self, ProgramSearchPaths};
use crate::request::NewJobRequest;
use object::ReadCache;
use std::fs::File;
use std::path::Path;

/// A program with dc's library linked in statically defines one of these functions.
const DC_LIBRARY_FUNCTIONS: [&str; 4] = ["dc_checkpoint", "dc_result", "dc_result_array", "dc_progress"];
/// Words that, in a script that also names `dcspool`, show that it may use checkpoints: through that command or the
/// Python module.
const CHECKPOINT_WORDS: [&str; 3] = ["save", "restore", "import"];

/// Whether an MPI job shows no sign of dc's checkpoints or library, so that it would overwrite its own restart files if it
/// began again. `scripts` are the kernel's file and that of the program it is given.
pub(super) fn is_unaware_of_dc(
    job: &NewJobRequest,
    scripts: &[&Path],
    paths: ProgramSearchPaths<'_>,
) -> bool {
    let words = wrapped::candidate_program_words(&job.kernel, scripts, paths).unwrap_or_default();
    let names_dcspool = words.iter().any(|word| Path::new(word).ends_with("dcspool"));
    if names_dcspool && words.iter().any(|word| CHECKPOINT_WORDS.contains(&&**word)) {
        return false;
    }
    // A script that only hands over the result, as `lmp && dcspool result`, starts its program from the beginning.
    let has_results = !job.options.merges.is_empty() && !job.options.streams.result_stdout;
    if has_results && !names_dcspool {
        return false;
    }
    !runs_dc_library(job, &words, scripts, paths)
}

/// Whether a program seems to commit its results, or to go on from checkpoints. What one attempt prints must then not
/// stand in for a result.
pub(super) fn commits_results(job: &NewJobRequest, scripts: &[&Path], paths: ProgramSearchPaths<'_>) -> bool {
    let words = wrapped::candidate_program_words(&job.kernel, scripts, paths).unwrap_or_default();
    let mentions = |text: &str| {
        words.iter().any(|word| word.contains(text)) || wrapped::mentions(&job.kernel, scripts, text)
    };
    mentions("dcspool") && (mentions("result") || mentions("restore"))
        || runs_dc_library(job, &words, scripts, paths)
}

fn runs_dc_library(
    job: &NewJobRequest,
    words: &[String],
    scripts: &[&Path],
    paths: ProgramSearchPaths<'_>,
) -> bool {
    let named = words.iter().filter(|word| word.contains('/'));
    let mut named = named.filter_map(|word| wrapped::resolve_program_word(word, scripts, paths));
    let mut programs = scripts.iter().copied().chain(job.other_programs.iter().map(|part| &*part.file));
    programs.any(links_dc_library) || named.any(|file| links_dc_library(&file))
}

fn links_dc_library(program: &Path) -> bool {
    let Ok(data) = File::open(program).map(ReadCache::new) else { return false };
    read_link_info(&data).is_some_and(|own| own.needed.iter().any(|name| name.starts_with("libdcspool.so")))
        || first_defined_function(&data, &DC_LIBRARY_FUNCTIONS).is_some()
}
