//! Recognises MPI programs in containers: those of `--container`, and those behind a runtime that the user calls, as in
//! `apptainer exec IMAGE PROGRAM`. An image can be read only by its runtime, so a shell in it examines the program.

use super::recognise::{DetectedMpi, is_mpi_library, recognise};
use super::wrapped;
use crate::kernel;
use crate::kernel::container;
use crate::process_env::ProcessEnv;
use crate::request::{NewJobRequest, SubtaskSource};
use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};

/// Prints the range of user IDs, then the name and libraries of each program among its arguments, and with `run` as the
/// first among the words of the image's runscript.
const PROBE_SCRIPT: &str = r##"set -f
read -r inner outer count </proc/self/uid_map; echo "uids=$count"
examine() {
    file=$(command -v -- "$1") && [ -f "$file" ] || return 0
    echo "program=$1"
    ldd "$file" </dev/null || (set +f; for loader in /lib*/ld-*.so*; do "$loader" --list "$file" && exit; done) ||
        grep -a -o -E 'libmpi[a-z_0-9]*\.so[.0-9]*|PMPI_Init' "$file"
}
[ "$1" != run ] || while read -r line; do
    case $line in '#'*) continue ;; esac
    (IFS=" 	\"'=;&|()"; for word in $line; do examine "$word"; done)
done </.singularity.d/runscript
shift
for word; do examine "$word"; done
exit 0"##;
/// The first line of a SIF file, by which it can be executed.
const SIF_FIRST_LINE: &[u8] = b"#!/usr/bin/env run-singularity";
/// The options of Apptainer and Singularity whose value may be the next word.
const APPTAINER_VALUE_OPTIONS: &str = "-B -H -S -W -o --add-caps --app --apply-cgroups --authfile --bind \
    --blkio-weight --blkio-weight-device --cdi-dirs --config --cpu-shares --cpus --cpuset-cpus --cpuset-mems --cwd \
    --device --dns --docker-host --drop-caps --env --env-file --fusemount --home --hostname --memory \
    --memory-reservation --memory-swap --mount --netns-path --network --network-args --no-mount --overlay --pem-path \
    --pids-limit --pwd --runscript-timeout --scratch --security --tmpdir --workdir";
const CHARLIECLOUD_VALUE_OPTIONS: &str =
    "-b -c -g -m -s -u --bind --cd --gid --join-ct --join-pid --join-tag --mount --storage --uid --unset-env";
/// The options that let the ranks of a node share namespaces. A probe with them would wait for its peers.
const SHARING_OPTIONS: [&str; 5] = ["--sharens", "-j", "--join", "--join-ct", "--join-tag"];
/// The options of Apptainer that keep the ranks' variables from the program.
const ENVIRONMENT_CLEANING_OPTIONS: [&str; 5] = ["-e", "--cleanenv", "-C", "--containall", "--compat"];
/// The image's libpmix may not read the shared-memory store of the node's.
const PMIX_STORE_SETTING: (&str, &str) = ("PMIX_MCA_gds", "hash");
/// Ranks in user namespaces of their own may not read each other's memory or descriptors. With these settings MPI
/// copies through shared memory instead.
const SEPARATE_NAMESPACE_SETTINGS: [(&str, &str); 6] = [
    ("OMPI_MCA_btl_vader_single_copy_mechanism", "none"),
    ("OMPI_MCA_smsc", "^cma"),
    ("MPIR_CVAR_CH4_CMA_ENABLE", "0"),
    ("FI_SHM_DISABLE_CMA", "1"),
    ("UCX_POSIX_USE_PROC_LINK", "n"),
    ("UCX_TLS", "^cma"),
];

/// What is known of a program in a container.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct ContainedProgram {
    /// Whether its ranks are started as one MPI job.
    pub is_mpi: bool,
    /// Variables that they need, unless the user sets them.
    pub settings: Vec<(&'static str, &'static str)>,
    /// The runtime's option that would keep them from finding each other.
    pub cleaning_option: Option<String>,
    /// Why the container of `--container` does not start on this host.
    pub error: Option<String>,
}

/// A command line that starts a container.
#[derive(PartialEq, Eq, Debug)]
struct RuntimeCall<'a> {
    /// The words that run an appended command in the same container, alone.
    exec_words: Vec<OsString>,
    /// The program and its arguments, or the arguments of the runscript.
    command: &'a [OsString],
    has_runscript: bool,
    shares_namespaces: bool,
    cleaning_option: Option<String>,
}

/// Parses a call of Apptainer, Singularity or Charliecloud.
fn parse_runtime_call(argv: &[OsString]) -> Option<RuntimeCall<'_>> {
    let name = Path::new(argv.first()?).file_name()?.to_str()?;
    let is_apptainer = matches!(name, "apptainer" | "singularity");
    let value_options = match name {
        "ch-run" => CHARLIECLOUD_VALUE_OPTIONS,
        _ if is_apptainer => APPTAINER_VALUE_OPTIONS,
        _ => return None,
    };
    let mut call = RuntimeCall {
        exec_words: vec![argv[0].clone()],
        command: &[],
        has_runscript: false,
        shares_namespaces: false,
        cleaning_option: None,
    };
    let mut at = 1;
    let mut needs_verb = is_apptainer;
    let mut has_image = false;
    while let Some(word) = argv.get(at).map(|word| word.to_string_lossy()) {
        let is_option = word.starts_with('-');
        // ch-run also takes options after the image.
        if has_image && (is_apptainer || !is_option || word == "--") {
            at += usize::from(!is_apptainer && is_option);
            break;
        }
        let last_letter =
            word.chars().last().filter(|_| is_option && word.len() <= 4 && !word.starts_with("--"));
        let short = last_letter.map(|letter| format!("-{letter}"));
        let has_value = value_options.split(' ').any(|it| it == short.as_deref().unwrap_or(&word))
            || needs_verb && word == "-c";
        let words = argv.get(at..=at + usize::from(has_value))?;
        at += words.len();
        let option = word.split('=').next().unwrap_or_default();
        if SHARING_OPTIONS.contains(&option) {
            call.shares_namespaces = true;
        } else if needs_verb && !is_option {
            if !matches!(&*word, "exec" | "run") {
                return None;
            }
            needs_verb = false;
            call.has_runscript = word == "run";
            call.exec_words.push("exec".into());
        } else {
            if is_apptainer && ENVIRONMENT_CLEANING_OPTIONS.contains(&&*word) {
                call.cleaning_option = Some(word.to_string());
            }
            has_image |= !is_option;
            call.exec_words.extend_from_slice(words);
        }
    }
    if !has_image {
        return None;
    }
    if !is_apptainer {
        call.exec_words.push("--".into());
    }
    Some(RuntimeCall { command: &argv[at..], ..call })
}

/// The call that executing a SIF file stands for.
fn parse_sif_call<'a>(argv: &'a [OsString], file: &Path, at: &ProcessEnv) -> Option<RuntimeCall<'a>> {
    let mut start = [0; SIF_FIRST_LINE.len()];
    std::fs::File::open(file).and_then(|mut file| file.read_exact(&mut start)).ok()?;
    if start != SIF_FIRST_LINE {
        return None;
    }
    let find = |name: &str| kernel::find_executable(name.as_ref(), at.var("PATH"), &at.cwd).ok();
    let runtime = find("apptainer").or_else(|| find("singularity"))?;
    Some(RuntimeCall {
        exec_words: vec![runtime.into(), "exec".into(), file.into()],
        command: argv.get(1..)?,
        has_runscript: true,
        shares_namespaces: false,
        cleaning_option: None,
    })
}

/// The command that examines a command line's program, and those behind wrappers such as `env`.
fn probe_command(command: &[OsString], has_runscript: bool) -> Vec<OsString> {
    let verb = if has_runscript { "run" } else { "exec" };
    let count = if command.first().is_some_and(|name| wrapped::is_wrapper(name)) { command.len() } else { 1 };
    let programs = command.iter().take(count).cloned();
    ["/bin/sh", "-c", PROBE_SCRIPT, "sh", verb].map(OsString::from).into_iter().chain(programs).collect()
}

/// Whether the probe has found an MPI program, and no launcher that would start it.
fn shows_mpi(output: &str) -> bool {
    let mut programs = output.lines().filter_map(|line| line.strip_prefix("program="));
    !programs.any(wrapped::is_mpi_launcher)
        && output.split_whitespace().any(|word| word == "PMPI_Init" || is_mpi_library(word))
}

/// Examines the job's program if that runs in a container; else returns `None`. `argv` is its command line without
/// wrappers, and `file` the executable of that.
pub(crate) fn examine(
    job: &NewJobRequest,
    (argv, file): (&[OsString], &Path),
    at: &ProcessEnv,
    cwd: &Path,
) -> Option<ContainedProgram> {
    let nodes = &job.nodes.node_request;
    let is_plain = job.work == SubtaskSource::Plain;
    let is_alone =
        is_plain && job.ranks.unwrap_or(nodes.nodes_min.max(nodes.ranks_per_node)) <= 1 && !job.has_colon;
    // The answer would change nothing, and takes as long as a container's start.
    let is_independent = job.options.items.is_some()
        || matches!(job.work, SubtaskSource::Pieces(_) | SubtaskSource::Commands { .. });
    if let Some(options) = &job.options.node.container {
        let is_own = !container::is_in_image(job, job.kernel.first()?, at);
        let is_mpi = wrapped::runs_mpi4py(argv) || is_own && recognise(file, "") != DetectedMpi::NotMpi;
        if is_mpi || is_independent {
            return Some(ContainedProgram { is_mpi, ..ContainedProgram::default() });
        }
        let mut command = job.kernel.clone();
        command[0] = container::find_program(job, &command[0], at).ok()?.into();
        // Ranks that cannot be examined here are started together, as by srun: that suits any program.
        let unexamined = ContainedProgram { is_mpi: is_plain && !is_alone, ..Default::default() };
        if options.is_image_remote() {
            return Some(unexamined);
        }
        let probe = probe_command(&command, false);
        return Some(match dc_starter::container::run_in_container(options, &probe, &at.vars, cwd) {
            Ok(output) => ContainedProgram {
                is_mpi: shows_mpi(&String::from_utf8_lossy(&output)),
                ..Default::default()
            },
            Err(error) => ContainedProgram { error: Some(error.to_string()), ..unexamined },
        });
    }
    let mut call = parse_runtime_call(argv)
        .or_else(|| parse_sif_call(argv, file, at))
        .filter(|_| !is_independent && !is_alone)?;
    // Wrappers such as `env` may set what the runtime needs.
    call.exec_words.splice(..0, job.kernel[..job.kernel.len() - argv.len()].iter().cloned());
    let output = run_probe(&call, at, cwd).unwrap_or_default();
    let is_mpi = wrapped::runs_mpi4py(call.command) || shows_mpi(&output);
    let are_apart = !call.shares_namespaces && !output.contains(&format!("uids={}", u32::MAX));
    let separate = SEPARATE_NAMESPACE_SETTINGS.into_iter().filter(|_| are_apart);
    let settings = separate.chain([PMIX_STORE_SETTING]).collect();
    Some(ContainedProgram { is_mpi, settings, cleaning_option: call.cleaning_option, error: None })
}

fn run_probe(call: &RuntimeCall<'_>, at: &ProcessEnv, cwd: &Path) -> Option<String> {
    let (name, words): (&OsStr, _) =
        call.exec_words.split_first().map(|(name, words)| (name.as_ref(), words))?;
    let mut probe = Command::new(kernel::find_executable(name, at.var("PATH"), &at.cwd).ok()?);
    probe.args(words).args(probe_command(call.command, call.has_runscript));
    probe
        .env_clear()
        .envs(at.vars.iter().cloned())
        .current_dir(cwd)
        .stdin(Stdio::null())
        .stderr(Stdio::null());
    Some(String::from_utf8_lossy(&probe.output().ok()?.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runtimes_words_are_told_from_the_programs() {
        for (line, wanted) in [
            (
                "apptainer -q exec --nv -B a --env=b i.sif p -e",
                "apptainer -q exec --nv -B a --env=b i.sif | p -e",
            ),
            ("/x/singularity -c f run --sharens -cB a i.sif", "/x/singularity -c f exec -cB a i.sif | "),
            ("ch-run -b a --join-ct 2 i -w -- p --", "ch-run -b a i -w -- | p --"),
            ("ch-run -j i p", "ch-run i -- | p"),
            ("apptainer build i.sif d", ""),
            ("apptainer exec -B", ""),
            ("ch-run --version", ""),
            ("ls exec i p", ""),
        ] {
            let argv: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            let text = |words: &[OsString]| words.join(OsStr::new(" ")).into_string().unwrap();
            let call = parse_runtime_call(&argv)
                .map(|it| format!("{} | {}", text(&it.exec_words), text(it.command)));
            assert_eq!(call.unwrap_or_default(), wanted);
        }
    }

    #[test]
    fn a_program_that_a_launcher_starts_is_no_rank() {
        let program = "program=/m\n\tlibmpi.so.40 => /lib/libmpi.so.40 (0x1)\n";
        assert!(shows_mpi(program));
        assert!(!shows_mpi(&format!("program=mpirun\n{program}")) && !shows_mpi("program=/m\n\tlibc.so.6\n"));
    }
}
