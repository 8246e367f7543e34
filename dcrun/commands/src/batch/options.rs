//! The dcbatch options that are valid both on the command line and in a script's directives.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgAction, CommandFactory, Parser, value_parser};
use dc_model::cluster::{ANNOTATION_BYTES_MAX, MailEvents};
use dc_model::job::{OutputOpenMode, TimeLimitWarning};

/// Most are kept as text, and checked where they are used.
#[derive(clap::Args, Clone, PartialEq, Eq, Default, Debug)]
#[command(args_override_self = true)]
pub struct BatchOptions {
    /// The job's name [default: the script's]
    #[arg(short = 'J', long, value_name = "NAME")]
    pub job_name: Option<String>,
    /// The queue [also: --partition]
    #[arg(short = 'p', long, alias = "partition", value_name = "QUEUE")]
    pub queue: Option<String>,
    /// The account that is charged
    #[arg(short = 'A', long, value_name = "ACCOUNT")]
    pub account: Option<String>,
    #[command(flatten)]
    pub policy: super::policy::PolicyOptions,
    /// Number of tasks to allocate cores for
    #[arg(short, long, value_name = "COUNT")]
    pub ntasks: Option<String>,
    /// Number of nodes, or MIN-MAX
    #[arg(short = 'N', long, value_name = "COUNT")]
    pub nodes: Option<String>,
    /// Cores of each task
    #[arg(short, long, value_name = "COUNT")]
    pub cpus_per_task: Option<String>,
    /// Tasks on each node, at most
    #[arg(long, alias = "tasks-per-node", value_name = "COUNT")]
    pub ntasks_per_node: Option<String>,
    /// Time limit of the script and its jobs
    #[arg(short, long, value_name = "TIME", allow_negative_numbers = true)]
    pub time: Option<String>,
    /// Start in a gap of at least this length; a job that can save continues later
    #[arg(long, value_name = "TIME", allow_negative_numbers = true)]
    pub time_min: Option<String>,
    /// Lower the job's priority by this much [default: 100]
    #[arg(long, value_name = "NUMBER", num_args = 0..=1, require_equals = true, default_missing_value = "100")]
    pub nice: Option<i32>,
    /// Run again with this many times the memory after running out of it
    #[arg(long, value_name = "FACTOR")]
    pub retry_mem: Option<String>,
    /// The file of the script's standard output [default: dc-%j.out]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<String>,
    /// A separate file for its standard error
    #[arg(short, long, value_name = "FILE")]
    pub error: Option<String>,
    /// The file of its standard input
    #[arg(short, long, value_name = "FILE")]
    pub input: Option<String>,
    /// Whether each run appends to these files or empties them
    #[arg(long, value_name = "append|truncate", value_parser = |text: &str| OutputOpenMode::parse(text).ok_or("wanted append or truncate"))]
    pub open_mode: Option<OutputOpenMode>,
    /// The script's working directory
    #[arg(short = 'D', long, alias = "ch", value_name = "DIRECTORY")]
    pub chdir: Option<String>,
    /// Run this shell command when the job has ended
    #[arg(long, value_name = "COMMAND")]
    pub notify: Option<String>,
    /// Send a mail at these events: BEGIN, END, FAIL, REQUEUE, ALL and others
    #[arg(long, value_name = "EVENTS", value_parser = |text: &str| MailEvents::parse(text).ok_or("wanted BEGIN, END, FAIL or ALL"))]
    pub mail_type: Option<MailEvents>,
    /// Its address [default: the user]
    #[arg(long, value_name = "ADDRESS", value_parser = parse_annotation)]
    pub mail_user: Option<String>,
    /// Signal the script's steps so long before the time limit; with B: the script itself
    #[arg(long, value_name = "[B:]SIG[@SECONDS]", value_parser = parse_signal_option)]
    pub signal: Option<TimeLimitWarning>,
    /// Any text, kept with the job
    #[arg(long, value_name = "TEXT", value_parser = parse_annotation)]
    pub comment: Option<String>,
    /// A label, kept with the job
    #[arg(long, value_name = "TEXT", value_parser = parse_annotation)]
    pub wckey: Option<String>,
    /// Only these nodes
    #[arg(short = 'w', long, value_name = "NODES")]
    pub nodelist: Option<String>,
    /// None of these nodes
    #[arg(short = 'x', long, value_name = "NODES")]
    pub exclude: Option<String>,
    /// Whole nodes
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, value_name = "user",
        default_value = "no", default_missing_value = "exclusive", hide_default_value = true, hide_possible_values = true,
        value_parser = PossibleValuesParser::new(["no", "exclusive", "user", "mcs", "topo"]).map(|word| word != "no"))]
    pub exclusive: bool,
    /// Memory on each node, for the script and its jobs together
    #[arg(long, value_name = "SIZE")]
    pub mem: Option<String>,
    /// Memory for each core of its tasks, instead of --mem
    #[arg(long, value_name = "SIZE", overrides_with = "mem")]
    pub mem_per_cpu: Option<String>,
    /// Memory for each GPU, instead of --mem
    #[arg(long, value_name = "SIZE", overrides_with_all = ["mem", "mem_per_cpu"])]
    pub mem_per_gpu: Option<String>,
    /// The script's environment: ALL, NONE, NAME and NAME=VALUE, with commas between
    #[arg(long, value_name = "LIST")]
    pub export: Option<String>,
    /// GPUs in all
    #[arg(short = 'G', long, value_name = "COUNT")]
    pub gpus: Option<String>,
    /// GPUs on each node
    #[arg(long, value_name = "COUNT")]
    pub gpus_per_node: Option<String>,
    /// GPUs for each task
    #[arg(long, value_name = "COUNT")]
    pub gpus_per_task: Option<String>,
    /// Tasks for each GPU
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u32).range(1..))]
    pub ntasks_per_gpu: Option<u32>,
    /// Cores for each GPU, instead of -c
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u32).range(1..))]
    pub cpus_per_gpu: Option<u32>,
    /// Use one hardware thread of each core, or with multithread all
    #[arg(long, value_name = "HINT", value_parser = parse_hint_option)]
    pub hint: Option<String>,
    /// With 1, the same as --hint=nomultithread
    #[arg(long, value_name = "COUNT")]
    pub threads_per_core: Option<String>,
    /// A default for srun in the script
    #[arg(long, value_name = "COUNT")]
    pub ntasks_per_core: Option<String>,
    /// A default for srun in the script
    #[arg(short = 'm', long, value_name = "METHOD")]
    pub distribution: Option<String>,
    /// A default for srun in the script
    #[arg(long, value_name = "METHOD")]
    pub gpu_bind: Option<String>,
    /// Counted resources on each node: gpu:2,fpga:1
    #[arg(long, value_name = "LIST")]
    pub gres: Option<String>,
    /// Run the script once for each index or line: 1-100, 0-30:5, 1,4,7-9, @FILE; then %N for N at a time
    #[arg(short, long, value_name = "TASKS")]
    pub array: Option<String>,
    /// Begin after other jobs: afterok:ID, afterany:ID, afternotok:ID, aftercorr:ID, after:ID, singleton
    #[arg(short, long, value_name = "CONDITIONS")]
    pub dependency: Option<String>,
    /// With no: go on waiting if that can never be
    #[arg(long, value_name = "yes|no", value_parser = ["yes", "no"], hide_possible_values = true)]
    pub kill_on_invalid_dep: Option<String>,
    /// Begin at this time or later: now+2h, 16:00, 2026-12-24T20:00
    #[arg(short, long, value_name = "TIME")]
    pub begin: Option<String>,
    /// Wait until dcctl release
    #[arg(short = 'H', long)]
    pub hold: bool,
    /// End as node-failed when the script's node is lost, instead of running it again
    #[arg(long, overrides_with = "requeue")]
    pub no_requeue: bool,
    /// Run the script again when its node is lost (the default), and allow that to move it too
    #[arg(long)]
    pub requeue: bool,
    /// Run on when an srun step loses a node, instead of being requeued
    #[arg(short = 'k', long, value_name = "off", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "on", value_parser = |word: &str| Ok::<_, String>(!["off", "no", "false", "0"].contains(&&*word.to_lowercase())))]
    pub no_kill: Option<bool>,
    #[command(flatten)]
    pub restart_files: dcrun_run::cli::restart_files::RestartFileArgs,
    #[command(flatten)]
    pub stall: dcrun_run::cli::stall::StallArgs,
    #[command(flatten)]
    pub container: dcrun_run::cli::container::ContainerArgs,
    /// They were given to a command of Slurm's name.
    #[arg(skip)]
    pub is_slurm: bool,
    #[arg(skip)]
    pub slurm_only: SlurmResourceOptions,
}

/// The options for resources that only Slurm's commands have.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SlurmResourceOptions {
    pub mincpus: Option<String>,
    pub uses_min_nodes: bool,
    pub overcommits: bool,
    /// `--spread-job`.
    pub spreads: bool,
    /// `--contiguous` and `--switches`.
    pub nearness: dc_model::cluster::NearnessRequest,
    /// `--gres-flags=enforce-binding`.
    pub enforces_binding: bool,
    pub oom_kill_step: Option<bool>,
    pub propagate: Option<dc_model::node::limits::LimitSet>,
    pub mem_bind: Option<String>,
    /// `--tmp`, of which 0 asks for nothing.
    pub tmp_bytes: u64,
    pub tres_per_task: Option<String>,
    /// What `--tres-per-task` names besides CPUs and GPUs.
    pub gres_per_task: dc_model::GresCounts,
}

#[derive(Parser, Debug)]
#[command(name = "dcbatch", disable_help_flag = true, args_override_self = true, infer_long_args = true)]
struct BatchDirective {
    #[command(flatten)]
    options: BatchOptions,
}

impl BatchOptions {
    /// Whether `-w` lists the node of each task.
    pub fn is_distribution_arbitrary(&self) -> bool {
        let first = self.distribution.as_deref().and_then(|given| given.split([':', ',']).next());
        first.is_some_and(|word| word.eq_ignore_ascii_case("arbitrary"))
    }

    /// The values of `SLURM_DISTRIBUTION` and `SLURM_DIST_PLANESIZE`.
    pub fn distribution_variables(&self) -> [Option<String>; 2] {
        let size =
            self.distribution.as_deref().and_then(|given| given.strip_prefix("plane=")?.parse::<u32>().ok());
        [
            size.map(|_| "plane".to_owned()).or(self.distribution.as_deref().map(spell_out_distribution)),
            size.map(|it| it.to_string()),
        ]
    }

    /// Whether processes get one hardware thread of each core.
    pub fn uses_one_thread_per_core(&self) -> bool {
        match (&self.threads_per_core, &self.hint) {
            (Some(count), _) => count == "1",
            (None, Some(hint)) => hint != "multithread",
            (None, None) => false,
        }
    }
}

/// Replaces each `*` by Slurm's default: block over nodes, cyclic over sockets, and over cores the same as over sockets.
fn spell_out_distribution(given: &str) -> String {
    let given = given.to_ascii_lowercase();
    let (levels, packing) = given.split_at(given.find(',').unwrap_or(given.len()));
    let mut methods: Vec<&str> = Vec::new();
    for method in levels.split(':') {
        methods.push(match (method, &methods[..]) {
            ("*", []) => "block",
            ("*", [_]) => "cyclic",
            ("*", [.., of_sockets]) => *of_sockets,
            _ => method,
        });
    }
    methods.join(":") + packing
}

fn parse_hint_option(text: &str) -> Result<String, String> {
    const HINTS: [&str; 4] = ["nomultithread", "compute_bound", "memory_bound", "multithread"];
    let known = HINTS.into_iter().find(|hint| hint.eq_ignore_ascii_case(text));
    known.map(str::to_owned).ok_or_else(|| format!("wanted one of {}", HINTS.join(", ")))
}

fn parse_annotation(text: &str) -> Result<String, String> {
    if text.len() > ANNOTATION_BYTES_MAX {
        return Err(format!("wanted {ANNOTATION_BYTES_MAX} bytes at most"));
    }
    Ok(text.to_owned())
}

/// Parses `--signal`. Slurm's `R:` flag lets a job overlap a reservation that may start late; dc has no such
/// reservations and ignores it.
fn parse_signal_option(text: &str) -> Result<TimeLimitWarning, &'static str> {
    let (flags, rest) = text.split_once(':').unwrap_or(("", text));
    let flags = flags.to_ascii_uppercase();
    let warning = dcrun_run::request::parse_time_limit_warning(rest)
        .ok()
        .filter(|_| flags.chars().all(|flag| "BR".contains(flag)));
    let warning = warning.ok_or("wanted a signal and up to 65535 seconds, as in USR1@60 or B:USR1@60")?;
    Ok(TimeLimitWarning { leaders_only: flags.contains('B'), ..warning })
}

/// Parses a list of dcbatch options that has no script argument. The error is a one-line message.
pub(crate) fn parse(words: &[String]) -> Result<BatchOptions, String> {
    let parsed =
        BatchDirective::try_parse_from(std::iter::once("dcbatch").chain(words.iter().map(String::as_str)));
    parsed.map(|line| line.options).map_err(|error| clap_error_line(&error))
}

pub fn clap_error_line(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let first = text.lines().next().unwrap_or_default();
    first.strip_prefix("error: ").unwrap_or(first).to_owned()
}

/// Finds the command-line option called `name`, or the only one whose name starts with `name`.
fn find_option<'a>(command: &'a clap::Command, name: &str) -> Option<&'a clap::Arg> {
    let Some(long) = name.strip_prefix("--") else {
        return command.get_arguments().find(|arg| arg.get_short() == name.chars().nth(1));
    };
    let with = |fits: &dyn Fn(&str) -> bool| {
        let has = |arg: &&clap::Arg| {
            arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default()).any(fits)
        };
        let found: Vec<_> = command.get_arguments().filter(has).collect();
        match found[..] {
            [only] => Some(only),
            _ => None,
        }
    };
    with(&|known| known == long).or_else(|| with(&|known| known.starts_with(long)))
}

/// The options of sbatch that dcbatch lacks, and that change only a job's speed, placement or priority, or what sbatch
/// prints.
const HARMLESS_SBATCH_OPTIONS: &str = "--acctg-freq --cluster-constraint --contiguous --core-spec -S --cores-per-socket \
    --cpu-freq --delay-boot --extra-node-info -B --gpu-freq --gres-flags --mcs-label --mem-bind --network \
    --ntasks-per-socket --oversubscribe -s --parsable --power --prefer --priority --profile --quiet -Q --segment \
    --sockets-per-node --spread-job --stepmgr --switches --thread-spec --use-min-nodes --verbose -v --wait-all-nodes --x11";

/// Returns the words of an `#SBATCH` line that dc supports, and adds the harmless ones among the others to `ignored`.
pub(crate) fn filter_sbatch_options(
    words: Vec<String>,
    ignored: &mut Vec<String>,
) -> Result<Vec<String>, String> {
    let command = BatchDirective::command();
    let mut supported = Vec::new();
    let mut words = words.into_iter().peekable();
    while let Some(word) = words.next() {
        if !word.starts_with('-') || word.len() < 2 {
            return Err(format!("{} is not an option", word.escape_debug()));
        }
        let (name, has_value) = match (word.starts_with("--"), word.split_once('=')) {
            (true, Some((name, _))) => (name, true),
            (true, None) => (word.as_str(), false),
            (false, _) => match word.char_indices().nth(2) {
                Some((value_at, _)) => (&word[..value_at], true),
                None => (word.as_str(), false),
            },
        };
        if let Some(arg) = find_option(&command, name) {
            let needs_value = arg.get_action().takes_values() && !arg.is_require_equals_set();
            let value = if has_value || !needs_value { None } else { words.next() };
            supported.push(word);
            supported.extend(value);
        } else if !HARMLESS_SBATCH_OPTIONS.split_whitespace().any(|harmless| harmless == name) {
            return Err(format!(
                "dcbatch has no option {}: correct or remove it; sbatch has more options",
                name.escape_debug()
            ));
        } else {
            let value = if has_value { None } else { words.next_if(|next| !next.starts_with('-')) };
            match value {
                Some(value) => ignored.push(format!("{word} {value}")),
                None => ignored.push(word),
            }
        }
    }
    Ok(supported)
}
