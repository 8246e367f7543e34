//! Translates the single-dash long options of mpirun, mpiexec and srun. Supported ones become dcrun's options, and the
//! others are rejected with a hint. Otherwise `-hostfile` would be read as `-h`, and `-envall` as a file called nvall.
//!
//! An argument is translated only if it exactly matches a name in this file's tables. Otherwise the rest of the word is
//! a value: `-n4`, `-eerr.txt`.

use super::cli::DcrunArgs;
use std::ffi::OsString;
use thiserror::Error;

/// An option of another launcher that dcrun rejects.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum LauncherOptionError {
    /// dcrun has no such option.
    #[error("{given} is an option of mpirun: {instead}")]
    Unsupported { given: String, instead: &'static str },
    /// An unknown option that would be read as `-h` with a value attached.
    #[error("there is no option {given}; dcrun --help lists the options")]
    Unknown { given: String },
    /// An option of dcmpiexec that cannot be followed.
    #[error("{given}: {why}")]
    Invalid { given: String, why: String },
}

const OPTION_ALIASES: &[(&str, &str)] = &[
    ("np", "--ntasks"),
    ("ppn", "--ntasks-per-node"),
    ("perhost", "--ntasks-per-node"),
    ("npernode", "--ntasks-per-node"),
    ("cpus-per-proc", "--cores"),
    ("cpus-per-rank", "--cores"),
    ("bind-to", "--bind"),
    ("oversubscribe", "--oversubscribe"),
    ("hostfile", "--hostfile"),
    ("machinefile", "--hostfile"),
    ("default-hostfile", "--hostfile"),
    ("f", "--hostfile"),
    ("launcher-exec", "--agent"),
    ("wdir", "--chdir"),
    ("wd", "--chdir"),
    ("stdin", "--input"),
    ("max-restarts", "--restarts"),
    ("tag-output", "--label"),
    ("prepend-rank", "--label"),
    ("disable-auto-cleanup", "--keep-going"),
    ("quiet", "--quiet"),
    ("verbose", "--verbose"),
    ("version", "--version"),
    ("help", "--help"),
];

const IMPLIED_OPTIONS: &[&str] =
    &["envall", "genvall", "nooversubscribe", "allow-run-as-root", "disable-x", "enable-auto-cleanup"];

const HOSTS_HINT: &str =
    "--hostfile FILE names hosts, one a line; -w HOSTS chooses some of them, or nodes of a cluster";
const ENVIRONMENT_HINT: &str = "ranks get dcrun's environment; set variables before it: NAME=VALUE dcrun ...";
const MAPPING_HINT: &str =
    "-m spreads ranks, -c N gives each N cores, and --bind says what they are bound to";
const MCA_HINT: &str = "set OMPI_MCA_NAME=VALUE in the environment, which ranks and their MPI get";
const OUTPUT_FILES_HINT: &str =
    "-o PATTERN and -e PATTERN write output into files, such as out.%t for each rank";
const PLAN_HINT: &str = "--plan shows where ranks would run, and runs nothing";
const MPMD_HINT: &str = "the programs of an MPI job go on the command line: dcrun -n 2 ./a : -n 1 ./b";
const NO_EQUIVALENT_HINT: &str = "dcrun has no equivalent; leave it out";

/// Options of other MPI launchers that dcrun does not have, grouped by the hint that says what to use instead.
const UNSUPPORTED_OPTIONS: &[(&str, &[&str])] = &[
    (
        HOSTS_HINT,
        &[
            "host",
            "hosts",
            "hostlist",
            "machine",
            "machines",
            "machinelist",
            "nolocal",
            "localhost",
            "order-nodes",
            "skip-launch-node",
        ],
    ),
    (ENVIRONMENT_HINT, &["env", "envlist", "envnone", "envexcl", "genv", "genvlist", "genvnone", "genvexcl"]),
    (
        MAPPING_HINT,
        &[
            "map-by",
            "rank-by",
            "bind-to-core",
            "bind-to-socket",
            "bycore",
            "bynode",
            "byslot",
            "pernode",
            "npersocket",
            "ppr",
            "rankfile",
            "rf",
            "cpu-list",
            "cpu-set",
            "membind",
            "use-hwthread-cpus",
            "binding",
            "cartofile",
            "cf",
            "topolib",
        ],
    ),
    (MCA_HINT, &["mca", "gmca", "omca", "pmixmca", "prtemca", "am", "tune"]),
    (
        OUTPUT_FILES_HINT,
        &[
            "output",
            "outfile",
            "errfile",
            "output-from",
            "output-filename",
            "outfile-pattern",
            "errfile-pattern",
            "merge-stderr-to-stdout",
            "prepend-pattern",
        ],
    ),
    (
        PLAN_HINT,
        &[
            "display",
            "display-map",
            "display-devel-allocation",
            "display-diffable-map",
            "output-proctable",
            "display-devel-map",
            "display-allocation",
            "display-topo",
            "do-not-launch",
            "print-rank-map",
        ],
    ),
    ("--bind verbose,core tells each rank's CPUs", &["report-bindings"]),
    ("-t TIME is the job's time limit: -t 30s", &["timeout"]),
    ("--bcast FILE gives nodes of a cluster a copy", &["preload-files", "preload-binary"]),
    ("--gpus N gives each rank N GPUs", &["gpus-per-proc"]),
    ("--json writes the job's events for other programs", &["xml", "xml-file", "report-events"]),
    (MPMD_HINT, &["configfile", "app"]),
    (
        NO_EQUIVALENT_HINT,
        &[
            "launcher",
            "launch-agent",
            "bootstrap",
            "rmk",
            "iface",
            "demux",
            "pmi-port",
            "usize",
            "prefix",
            "path",
            "x11",
            "xterm",
            "timestamp-output",
            "ordered-output",
            "enable-recovery",
            "disable-recovery",
            "disable-hostname-propagation",
            "print-all-exitcodes",
            "leave-session-attached",
            "show-progress",
            "bootstrap-exec",
            "continuous",
            "dac",
            "ddd",
            "debug",
            "debug-daemons",
            "debug-daemons-file",
            "debug-devel",
            "debugger",
            "do-not-resolve",
            "dvm",
            "enable-hostname-propagation",
            "enable-instant-on-support",
            "enable-x",
            "fwd-mpirun-port",
            "get-stack-traces",
            "hnp",
            "index-argv-by-rank",
            "info",
            "max-vm-size",
            "nameserver",
            "noprefix",
            "novm",
            "ompi-server",
            "personality",
            "profile",
            "report-child-jobs-separately",
            "report-pid",
            "report-state-on-timeout",
            "report-uri",
            "runtime-options",
            "set-cwd-to-session-dir",
            "tv",
            "use-regexp",
            "valgrind",
        ],
    ),
];

/// Replaces other launchers' option names by dcrun's, and `-K0` by `-K=0`. The kernel and its arguments are
/// left as they are.
pub fn translate_options(args: Vec<OsString>) -> Result<Vec<OsString>, LauncherOptionError> {
    translate_options_with(&<DcrunArgs as clap::CommandFactory>::command(), args, |_, _| Ok(false))
}

/// Like [`translate_options`], but first offers each option to `takes`, which may consume it and its arguments.
pub(crate) fn translate_options_with(
    command: &clap::Command,
    args: Vec<OsString>,
    mut takes: impl FnMut(&str, &mut dyn Iterator<Item = OsString>) -> Result<bool, LauncherOptionError>,
) -> Result<Vec<OsString>, LauncherOptionError> {
    let own = |is_it: &dyn Fn(&clap::Arg) -> bool| command.get_arguments().find(|arg| is_it(arg));
    let long = |name: &str| {
        own(&|arg| {
            arg.get_long() == Some(name) || arg.get_all_aliases().is_some_and(|all| all.contains(&name))
        })
    };
    let takes_value = |arg: &clap::Arg| arg.get_action().takes_values() && !arg.is_require_equals_set();
    let mut out = Vec::with_capacity(args.len());
    let mut args = args.into_iter();
    out.extend(args.next());
    while let Some(mut arg) = args.next() {
        let text = arg.to_string_lossy().into_owned();
        if !text.starts_with('-') || text == "--" || text == "-" {
            out.push(arg);
            break;
        }
        if takes(&text, &mut args)? {
            continue;
        }
        let name = text.trim_start_matches('-').split('=').next().unwrap_or_default();
        if !text.starts_with("--") || long(name).is_none() {
            match translate_foreign_option(&text)? {
                Some(OptionTranslation::Implied) => continue,
                Some(OptionTranslation::Renamed(named)) => arg = named.into(),
                None => {}
            }
        }
        let text = arg.to_string_lossy().into_owned();
        let has_value_after = match text.strip_prefix("--") {
            Some(name) => long(name).is_some_and(takes_value),
            None => {
                let is_last = |at: usize| text[at..].chars().nth(1).is_none();
                let valued = |letter| own(&|arg| arg.get_short() == Some(letter)).is_some_and(takes_value);
                text.char_indices()
                    .skip(1)
                    .find(|(_, letter)| valued(*letter))
                    .is_some_and(|(at, _)| is_last(at))
            }
        };
        out.push(arg);
        if has_value_after {
            out.extend(args.next());
        }
    }
    out.extend(args);
    Ok(out)
}

/// How dcrun accepts another launcher's option.
enum OptionTranslation {
    /// Replace it with this dcrun option.
    Renamed(String),
    Implied,
}

fn translate_foreign_option(given: &str) -> Result<Option<OptionTranslation>, LauncherOptionError> {
    // As in srun, the value is attached to the letter.
    if let Some(value) = given.strip_prefix("-K").filter(|value| !value.is_empty() && !value.starts_with('='))
    {
        return Ok(Some(OptionTranslation::Renamed(format!("-K={value}"))));
    }
    let word = given.strip_prefix("--").or_else(|| given.strip_prefix('-')).unwrap_or_default();
    let (name, value) = match word.find('=') {
        Some(at) => word.split_at(at),
        None => (word, ""),
    };
    if let Some((_, own)) = OPTION_ALIASES.iter().find(|(theirs, _)| *theirs == name) {
        return Ok(Some(OptionTranslation::Renamed(format!("{own}{value}"))));
    }
    if IMPLIED_OPTIONS.contains(&name) {
        return Ok(Some(OptionTranslation::Implied));
    }
    if let Some((instead, _)) = UNSUPPORTED_OPTIONS.iter().find(|(_, names)| names.contains(&name)) {
        return Err(LauncherOptionError::Unsupported { given: given.to_owned(), instead });
    }
    if given.starts_with("-h") && given.len() > 2 {
        return Err(LauncherOptionError::Unknown { given: given.to_owned() });
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    fn words(line: &str) -> Vec<OsString> {
        line.split_whitespace().map(OsString::from).collect()
    }

    fn parse(line: &str) -> DcrunArgs {
        DcrunArgs::try_parse_from(translate_options(words(line)).unwrap()).unwrap()
    }

    #[test]
    fn arguments_after_kernel_are_not_translated() {
        for line in
            ["dcrun -n 4 k -n 7 --plan -np 3 -hostfile", "dcrun -np 4 -- k -n 7 --plan -np 3 -hostfile"]
        {
            let cli = parse(line);
            assert_eq!(cli.ntasks.as_deref(), Some("4"));
            assert!(cli.plan.is_none());
            assert_eq!(cli.kernel, words("k -n 7 --plan -np 3 -hostfile"), "{line}");
        }
        assert_eq!(parse("dcrun -n 4 -- -odd").kernel, words("-odd"));
        assert_eq!(parse("dcrun -J name ls -np").kernel, words("ls -np"));
    }

    #[test]
    fn np_is_translated_only_in_option_position() {
        for line in
            ["-l -np 4", "--cores 2 -np 4", "--json -np 4", "-lc2 -np 4", "-lc 2 -np 4", "-np=4", "--np 4"]
        {
            assert_eq!(parse(&format!("dcrun {line} ls")).ntasks.as_deref(), Some("4"), "{line}");
        }
        for line in ["dcrun -J -np ls -np", "dcrun --cpu-bind -np ls", "dcrun -o -hostfile ls"] {
            assert_eq!(translate_options(words(line)), Ok(words(line)));
        }
    }

    #[test]
    fn short_options_take_attached_values() {
        let cli = parse("dcrun -n4 -eerr.txt -ofile -lJname -c2 -t30 -wn1 -mblock ls");
        let texts = [&cli.ntasks, &cli.job_name, &cli.cores, &cli.time, &cli.nodelist, &cli.distribution];
        assert_eq!(texts.map(|text| text.as_deref().unwrap()), ["4", "name", "2", "30", "n1", "block"]);
        assert_eq!((cli.error, cli.output, cli.label), (Some("err.txt".into()), Some("file".into()), true));
        let value = |line: &str| parse(line).kill_on_bad_exit;
        assert_eq!(value("dcrun -K0 ls"), Some(Some("0".to_owned())));
        assert_eq!(value("dcrun --kill-on-bad-exit=1 ls"), Some(Some("1".to_owned())));
        assert_eq!(value("dcrun -K ls"), Some(None));
        assert_eq!(parse("dcrun -K 1 ls").kernel, words("1 ls"));
        assert_eq!(parse("dcrun -n 2 ls -K0").kernel, words("ls -K0"));
    }

    #[test]
    fn mpirun_options_are_translated() {
        let cli =
            parse("dcrun -np 4 -ppn 2 -bind-to none -oversubscribe -envall -wdir /d -tag-output -verbose ls");
        assert_eq!((cli.ntasks.as_deref(), cli.ntasks_per_node.as_deref()), (Some("4"), Some("2")));
        assert_eq!((cli.bind.as_deref(), cli.chdir), (Some("none"), Some("/d".into())));
        assert!(cli.oversubscribe && cli.label && cli.verbose && cli.error.is_none());
        assert_eq!(cli.kernel, words("ls"));
        for (theirs, own) in OPTION_ALIASES {
            assert!(translate_options(words(&format!("dcrun -{theirs}"))).unwrap()[1] == **own, "{theirs}");
        }
    }

    #[test]
    fn unsupported_options_are_rejected_by_name() {
        for line in ["-host n1", "-n 2 -hosts n1,n2", "-genv A 1", "-map-by core", "--host=h", "-mca a b"] {
            let refused = translate_options(words(&format!("dcrun {line} ls"))).unwrap_err().to_string();
            let option = line.split([' ', '=']).find(|word| word.len() > 2).unwrap();
            assert!(refused.starts_with(option) && refused.contains(": "), "{refused}");
        }
        // The first letter of each is an option that takes a value.
        for option in ["-enable-x", "-outfile", "-output-proctable", "-xml", "-profile", "-info", "-debug"] {
            assert!(translate_options(words(&format!("dcrun {option} ls"))).is_err(), "{option}");
        }
        assert!(matches!(translate_options(words("dcrun -hx ls")), Err(LauncherOptionError::Unknown { .. })));
        // No option is listed twice, and none is dcrun's own.
        let refused = UNSUPPORTED_OPTIONS.iter().flat_map(|(_, names)| names.iter());
        let mut all: Vec<&str> = refused
            .chain(IMPLIED_OPTIONS)
            .copied()
            .chain(OPTION_ALIASES.iter().map(|(name, _)| *name))
            .collect();
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), count);
    }
}
