//! Whether a job protects its files from restarts: it runs an MPI program that shows no sign of using dc, and the user
//! has not asked for restarts. A use of checkpoints that no file shows is noticed when the kernel runs.

use super::elf::{first_defined_function, read_link_info};
use super::wrapped::{self, ProgramSearchPaths};
use crate::request::{NewJobRequest, SubtaskSource};
use dc_model::job::JobSubtasks;
use object::ReadCache;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// A program with dc's library linked in statically defines one of these functions.
const DC_LIBRARY_FUNCTIONS: [&str; 4] = ["dc_checkpoint", "dc_result", "dc_result_array", "dc_progress"];
/// Words that, in a script that also names `dcspool`, show that it may use checkpoints: through that command or the
/// Python module.
const CHECKPOINT_WORDS: [&str; 3] = ["save", "restore", "import"];
/// Only this many bytes of a command list are searched.
const COMMAND_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum FileProtection {
    #[default]
    Never,
    /// No MPI program was found in the job's files. The nodes watch for an MPI launcher, and files are protected once
    /// one has run.
    AfterLauncher,
    Always,
}

/// Decides whether the job's files are protected from being overwritten by restarts. `argv` is the command line to
/// search. `scripts` are the kernel's file and that of the program it is given. `is_mpi` says whether the ranks form
/// one MPI job or the kernel is an MPI program, and `wraps_mpi` whether the command or scripts name an MPI program.
pub(crate) fn decide_file_protection(
    job: &NewJobRequest,
    argv: &[OsString],
    scripts: &[&Path],
    is_mpi: bool,
    wraps_mpi: impl Fn() -> bool,
    paths: ProgramSearchPaths<'_>,
) -> FileProtection {
    // Workers and filters write answers only.
    let is_any_program = matches!(
        job.work,
        SubtaskSource::Plain
            | SubtaskSource::Domain { .. }
            | SubtaskSource::List { .. }
            | SubtaskSource::Commands { .. }
    );
    let may_wrap_mpi = is_any_program && job.options.items.is_none();
    if job.wants_restarts || !is_mpi && !may_wrap_mpi {
        return FileProtection::Never;
    }
    let words = wrapped::candidate_program_words(argv, scripts, paths).unwrap_or_default();
    let starts_mpi = || {
        let first = argv.first().map(|name| name.to_string_lossy().into_owned());
        first.iter().chain(&words).any(|word| wrapped::is_mpi_launcher(word))
            || !words.is_empty() && wraps_mpi()
    };
    let links_library = || {
        let named = words.iter().filter(|word| word.contains('/'));
        let mut named = named.filter_map(|word| wrapped::resolve_program_word(word, scripts, paths));
        scripts.iter().copied().chain(job.other_programs.iter().map(|part| &*part.file)).any(links_dc_library)
            || named.any(|file| links_dc_library(&file))
    };
    let names_dcspool = words.iter().any(|word| Path::new(word).ends_with("dcspool"));
    if names_dcspool && words.iter().any(|word| CHECKPOINT_WORDS.contains(&&**word)) {
        return FileProtection::Never;
    }
    // A script that only hands over the result, as `lmp && dcspool result`, starts its program from the beginning.
    let has_results = !job.options.merges.is_empty() && !job.options.streams.result_stdout;
    let is_unaware = (names_dcspool || !has_results) && (is_mpi || starts_mpi());
    match is_unaware {
        true if !links_library() => FileProtection::Always,
        false if !is_mpi => FileProtection::AfterLauncher,
        _ => FileProtection::Never,
    }
}

/// Like [`decide_file_protection`], for the lines of `--commands`. If one line runs an MPI program that needs the
/// protection, all lines get it.
pub(crate) fn decide_commands_protection(
    job: &NewJobRequest,
    commands: &JobSubtasks,
    paths: ProgramSearchPaths<'_>,
) -> FileProtection {
    let mut bytes = 0;
    let lines = commands.iter().flat_map(|command| command.args.iter()).take_while(|line| {
        let is_read = bytes < COMMAND_BYTES_MAX;
        bytes += line.len();
        is_read
    });
    let argv: Vec<_> =
        job.kernel.iter().cloned().chain(lines.map(|line| OsStr::from_bytes(line).into())).collect();
    decide_file_protection(
        job,
        &argv,
        &[],
        false,
        || wrapped::find_wrapped_mpi_program(&argv, &[], paths).is_some(),
        paths,
    )
}

fn links_dc_library(program: &Path) -> bool {
    let Ok(data) = File::open(program).map(ReadCache::new) else { return false };
    read_link_info(&data).is_some_and(|own| own.needed.iter().any(|name| name.starts_with("libdcspool.so")))
        || first_defined_function(&data, &DC_LIBRARY_FUNCTIONS).is_some()
}
