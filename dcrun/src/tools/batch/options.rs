//! The options that the command line and a script's lines have in common.

use clap::Parser;

/// Their text; what it means is checked where it is used.
#[derive(clap::Args, Clone, PartialEq, Eq, Default, Debug)]
#[command(args_override_self = true)]
pub struct Options {
    /// The job's name [default: the script's]
    #[arg(short = 'J', long, value_name = "NAME")]
    pub job_name: Option<String>,
    /// The queue [also: --partition]
    #[arg(short = 'p', long, alias = "partition", value_name = "NAME")]
    pub queue: Option<String>,
    /// The account that is charged
    #[arg(short = 'A', long, value_name = "NAME")]
    pub account: Option<String>,
    #[command(flatten)]
    pub policy: super::policy::PolicyOptions,
    /// Number of tasks to allocate cores for
    #[arg(short, long, value_name = "COUNT")]
    pub ntasks: Option<String>,
    /// Nodes
    #[arg(short = 'N', long, value_name = "NODES")]
    pub nodes: Option<String>,
    /// Cores of each task
    #[arg(short, long, value_name = "COUNT")]
    pub cpus_per_task: Option<String>,
    /// Tasks on each node, at most
    #[arg(long, alias = "tasks-per-node", value_name = "COUNT")]
    pub ntasks_per_node: Option<String>,
    /// Time limit of the script and its jobs
    #[arg(short, long, value_name = "TIME")]
    pub time: Option<String>,
    /// The file of the script's standard output [default: dc-%j.out]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<String>,
    /// A separate file for its standard error
    #[arg(short, long, value_name = "FILE")]
    pub error: Option<String>,
    /// The script's working directory
    #[arg(short = 'D', long, value_name = "DIRECTORY")]
    pub chdir: Option<String>,
    /// Run this shell command when the job has ended
    #[arg(long, value_name = "COMMAND")]
    pub notify: Option<String>,
    /// Only these nodes
    #[arg(short = 'w', long, value_name = "NODES")]
    pub nodelist: Option<String>,
    /// None of these nodes
    #[arg(short = 'x', long, value_name = "NODES")]
    pub exclude: Option<String>,
    /// Whole nodes
    #[arg(long)]
    pub exclusive: bool,
    /// Memory on each node, for the script and its jobs together
    #[arg(long, value_name = "SIZE")]
    pub mem: Option<String>,
    /// Memory for each core of its tasks, instead of --mem
    #[arg(long, value_name = "SIZE", overrides_with = "mem")]
    pub mem_per_cpu: Option<String>,
    /// The script's environment: ALL, NONE, NAME and NAME=VALUE, with commas between
    #[arg(long, value_name = "LIST")]
    pub export: Option<String>,
    /// GPUs in all, equally many on each node
    #[arg(short = 'G', long, value_name = "COUNT")]
    pub gpus: Option<String>,
    /// GPUs on each node
    #[arg(long, value_name = "COUNT")]
    pub gpus_per_node: Option<String>,
    /// GPUs for each task
    #[arg(long, value_name = "COUNT")]
    pub gpus_per_task: Option<String>,
    /// Counted resources on each node: gpu:2,fpga:1
    #[arg(long, value_name = "LIST")]
    pub gres: Option<String>,
    /// Run the script once for each index or line: 1-100, 0-30:5, 1,4,7-9, @FILE; then %N for N at a time
    #[arg(short, long, value_name = "TASKS")]
    pub array: Option<String>,
    /// Begin after other jobs: afterok:ID, afterany:ID, afternotok:ID, aftercorr:ID, after:ID, singleton
    #[arg(short, long, value_name = "JOBS")]
    pub dependency: Option<String>,
    /// Begin at this time or later: now+2h, 16:00, 2026-12-24T20:00
    #[arg(short, long, value_name = "TIME")]
    pub begin: Option<String>,
    /// Wait until dcctl release
    #[arg(short = 'H', long)]
    pub hold: bool,
    /// End as node-failed when the script's node is lost, instead of running it again
    #[arg(long, overrides_with = "requeue")]
    pub no_requeue: bool,
    /// Run the script again when its node is lost (the default)
    #[arg(long)]
    pub requeue: bool,
}

/// Options of sbatch that mean the same here and take a value, with their letters.
const SLURMS: &[(&str, &str)] = &[
    ("--job-name", "-J"),
    ("--partition", "-p"),
    ("--account", "-A"),
    ("--constraint", "-C"),
    ("--qos", "-q"),
    ("--reservation", ""),
    ("--licenses", "-L"),
    ("--ntasks", "-n"),
    ("--nodes", "-N"),
    ("--cpus-per-task", "-c"),
    ("--ntasks-per-node", ""),
    ("--time", "-t"),
    ("--output", "-o"),
    ("--error", "-e"),
    ("--chdir", "-D"),
    ("--nodelist", "-w"),
    ("--exclude", "-x"),
    ("--mem", ""),
    ("--mem-per-cpu", ""),
    ("--export", ""),
    ("--tasks-per-node", ""),
    ("--gpus", "-G"),
    ("--gpus-per-node", ""),
    ("--gpus-per-task", ""),
    ("--gres", ""),
    ("--array", "-a"),
    ("--dependency", "-d"),
    ("--begin", "-b"),
];

#[derive(Parser, Debug)]
#[command(name = "dcbatch", disable_help_flag = true, args_override_self = true)]
struct Line {
    #[command(flatten)]
    options: Options,
}

impl Options {
    /// These, and `others` where these say nothing.
    pub fn or(self, others: Self) -> Self {
        let has_memory = self.mem.is_some() || self.mem_per_cpu.is_some();
        let (mem, mem_per_cpu) =
            if has_memory { (self.mem, self.mem_per_cpu) } else { (others.mem, others.mem_per_cpu) };
        Self {
            job_name: self.job_name.or(others.job_name),
            queue: self.queue.or(others.queue),
            account: self.account.or(others.account),
            policy: super::policy::PolicyOptions {
                constraint: self.policy.constraint.or(others.policy.constraint),
                qos: self.policy.qos.or(others.policy.qos),
                reservation: self.policy.reservation.or(others.policy.reservation),
                licenses: self.policy.licenses.or(others.policy.licenses),
            },
            ntasks: self.ntasks.or(others.ntasks),
            nodes: self.nodes.or(others.nodes),
            cpus_per_task: self.cpus_per_task.or(others.cpus_per_task),
            ntasks_per_node: self.ntasks_per_node.or(others.ntasks_per_node),
            time: self.time.or(others.time),
            output: self.output.or(others.output),
            error: self.error.or(others.error),
            chdir: self.chdir.or(others.chdir),
            notify: self.notify.or(others.notify),
            nodelist: self.nodelist.or(others.nodelist),
            exclude: self.exclude.or(others.exclude),
            exclusive: self.exclusive || others.exclusive,
            mem,
            mem_per_cpu,
            export: self.export.or(others.export),
            gpus: self.gpus.or(others.gpus),
            gpus_per_node: self.gpus_per_node.or(others.gpus_per_node),
            gpus_per_task: self.gpus_per_task.or(others.gpus_per_task),
            gres: self.gres.or(others.gres),
            array: self.array.or(others.array),
            dependency: self.dependency.or(others.dependency),
            begin: self.begin.or(others.begin),
            hold: self.hold || others.hold,
            no_requeue: self.no_requeue || others.no_requeue && !self.requeue,
            requeue: self.requeue || others.requeue && !self.no_requeue,
        }
    }
}

/// Reads options alone; an error is one line.
pub fn parse(words: &[String]) -> Result<Options, String> {
    let parsed = Line::try_parse_from(std::iter::once("dcbatch").chain(words.iter().map(String::as_str)));
    parsed.map(|line| line.options).map_err(|error| {
        let text = error.render().to_string();
        let first = text.lines().next().unwrap_or_default();
        first.strip_prefix("error: ").unwrap_or(first).to_owned()
    })
}

/// The words of an `#SBATCH` line that dc obeys; the other options are added to `ignored`.
pub fn of_slurm(words: Vec<String>, ignored: &mut Vec<String>) -> Result<Vec<String>, String> {
    let mut obeyed = Vec::new();
    let mut words = words.into_iter().peekable();
    while let Some(word) = words.next() {
        if !word.starts_with('-') || word.len() < 2 {
            return Err(format!("{} is not an option", word.escape_debug()));
        }
        let (name, has_value) = match (word.starts_with("--"), word.split_once('=')) {
            (true, Some((name, _))) => (name, true),
            (true, None) => (word.as_str(), false),
            (false, _) => {
                let end = word.char_indices().nth(2).map_or(word.len(), |(at, _)| at);
                (&word[..end], end < word.len())
            }
        };
        let is_known = SLURMS.iter().any(|(long, letter)| name == *long || name == *letter);
        if ["--exclusive", "--hold", "-H", "--requeue", "--no-requeue"].contains(&word.as_str()) {
            obeyed.push(word);
        } else if is_known {
            let value = if has_value { None } else { words.next() };
            obeyed.push(word);
            obeyed.extend(value);
        } else {
            let value = if has_value { None } else { words.next_if(|next| !next.starts_with('-')) };
            ignored.push(value.map_or_else(|| word.clone(), |value| format!("{word} {value}")));
        }
    }
    Ok(obeyed)
}
