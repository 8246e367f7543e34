//! A Slurm allocation as its variables describe it, and the srun that starts a node on each of its hosts.

use super::agent;
use dc_model::cluster::SUSPENDABLE_VARIABLE;
use dc_model::syntax::hostlist;
use dc_net::private::{NodeLaunchOrigin, digest_of_variable};
use std::collections::BTreeMap;
use std::process::{Command, Stdio};

const NODES_MAX: usize = 1 << 16;
const SINGLE_NODE_SRUNS_MAX: usize = 64;

/// Prefixes of the environment variables that are hidden from srun, because they would make it give each node only one
/// task's share, or a rank's placement.
const TASK_VARIABLE_PREFIXES: [&str; 16] = [
    "SRUN_CPUS_PER_TASK",
    "SLURM_CPUS_PER_TASK",
    "SLURM_TRES_PER_TASK",
    "SLURM_GPUS_PER_TASK",
    "SLURM_NTASKS",
    "SLURM_NPROCS",
    "SLURM_EXACT",
    "SLURM_EXCLUSIVE",
    "SLURM_MEM_PER_CPU",
    "SLURM_MEM_PER_GPU",
    "SLURM_DISTRIBUTION",
    "SLURM_CPU_BIND",
    "SLURM_GPU_BIND",
    "SLURM_TRES_BIND",
    "SLURM_PTY_",
    "DC_CONFIG",
];
const SHARED_GPU_VARIABLES: [&str; 4] =
    ["SLURM_GPUS", "SLURM_GPUS_PER_TASK", "SLURM_GPUS_PER_SOCKET", "SLURM_NTASKS_PER_GPU"];
/// Prefixes of the variables that would redirect srun's input or output.
const STREAM_VARIABLE_PREFIXES: [&str; 6] =
    ["SLURM_STDINMODE", "SLURM_STDERRMODE", "SLURM_STDOUTMODE", "SRUN_INPUT", "SRUN_ERROR", "SRUN_OUTPUT"];

/// A set of nodes that one srun starts dcd on: those of a Slurm job or of a component of a heterogeneous job, or some
/// of these.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlurmJobComponent {
    /// The component's number in a heterogeneous job.
    group: Option<u32>,
    job: String,
    /// The nodes, each with its CPUs; 0: not known.
    pub nodes: Vec<(String, u32)>,
    /// The total number of GPUs on these nodes, as far as Slurm's environment variables tell.
    pub gpus: u32,
    /// Whether the job has requested its GPUs other than per node. A step with one task per node would then get only
    /// some of them.
    has_shared_gpus: bool,
    /// The GPUs that srun asks for on each node.
    node_gpus: Option<u32>,
    /// Whether Slurm counts hardware threads that the job may not use.
    pub hides_threads: bool,
    node_mib: u64,
    cpu_mib: u64,
}

/// Reads the components of the Slurm allocation that this process runs in from its environment variables.
pub fn read_slurm_job_components() -> Result<Vec<SlurmJobComponent>, String> {
    read(&|name| std::env::var(name).ok())
}

fn read(var: &dyn Fn(&str) -> Option<String>) -> Result<Vec<SlurmJobComponent>, String> {
    match var("SLURM_HET_SIZE").and_then(|size| size.parse::<u32>().ok()) {
        Some(size @ 2..) => (0..size)
            .map(|group| {
                SlurmJobComponent::read(Some(group), &|name| var(&format!("{name}_HET_GROUP_{group}")))
            })
            .collect(),
        _ => Ok(vec![SlurmJobComponent::read(None, var)?]),
    }
}

/// Expands Slurm's compressed list of per-node counts: `4(x2),1` is 4, 4, 1. Stops before an entry that cannot be
/// parsed.
fn expand_node_counts(text: &str) -> impl Iterator<Item = u32> {
    let entry = |entry: &str| {
        let (count, times) =
            entry.strip_suffix(')').and_then(|rest| rest.split_once("(x")).unwrap_or((entry, "1"));
        Some(std::iter::repeat_n(count.parse().ok()?, times.parse().ok()?))
    };
    text.split(',').map_while(entry).flatten().take(NODES_MAX)
}

/// Adds up the counts of GPU entries such as `2` and `a100:2`.
fn sum_gpu_counts<'a>(entries: impl Iterator<Item = &'a str>) -> u32 {
    entries.filter_map(|entry| entry.rsplit(':').next()?.parse().ok()).fold(0, u32::saturating_add)
}

/// Returns the GPU count of each node of a job, from lines of `scontrol show job` such as `Nodes=n[1-2] CPU_IDs=0-1
/// Mem=0 GRES=gpu:a100:2(IDX:0,3)`.
fn gpus_by_node(details: &str, job: &str) -> BTreeMap<String, u32> {
    let entry = |line: &str| {
        let (list, rest) = line.trim_start().strip_prefix("Nodes=")?.split_once(' ')?;
        let resources =
            rest.split_once("GRES=")?.1.split(',').filter(|resource| resource.starts_with("gpu:"));
        let gpus = sum_gpu_counts(resources.filter_map(|resource| resource.split('(').next()));
        Some(hostlist::parse(list, NODES_MAX).ok()?.into_iter().map(move |name| (name, gpus)))
    };
    job_detail_lines(details, job).filter_map(entry).flatten().collect()
}

/// A job's lines of `scontrol show job`, which may list other components and members of an array too.
fn job_detail_lines<'a>(details: &'a str, job: &str) -> impl Iterator<Item = &'a str> {
    let head = format!("JobId={job} ");
    let from_head = details.lines().skip_while(move |line| !line.starts_with(&head));
    from_head.skip(1).take_while(|line| !line.starts_with("JobId="))
}

/// Whether Slurm has chosen this job for preemption.
pub fn is_slurm_job_preempted() -> bool {
    let job = std::env::var("SLURM_JOB_ID").unwrap_or_default();
    let details = slurm_command_output("scontrol", &["show", "job", &job]);
    let mut words = job_detail_lines(&details, &job).flat_map(str::split_whitespace);
    words.any(|word| word.starts_with("PreemptTime=") && word != "PreemptTime=None")
}

/// The output of one of Slurm's commands; empty if it fails.
fn slurm_command_output(program: &str, args: &[&str]) -> String {
    let output = dc_cli::slurm::real_command(program).args(args).stdin(Stdio::null()).output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

impl SlurmJobComponent {
    fn read(group: Option<u32>, var: &dyn Fn(&str) -> Option<String>) -> Result<Self, String> {
        let text = |name| var(name).unwrap_or_default();
        let list = var("SLURM_JOB_NODELIST").ok_or("SLURM_JOB_NODELIST is not set")?;
        let names =
            hostlist::parse(&list, NODES_MAX).map_err(|error| format!("SLURM_JOB_NODELIST: {error}"))?;
        let cpus = text("SLURM_JOB_CPUS_PER_NODE");
        let nodes: Vec<_> =
            names.into_iter().zip(expand_node_counts(&cpus).chain(std::iter::repeat(0))).collect();
        let tasks = text("SLURM_NTASKS").parse().ok();
        let tasks = tasks
            .or_else(|| text("SLURM_NTASKS_PER_NODE").parse::<u32>().ok()?.checked_mul(nodes.len() as u32));
        let tasks: u32 = tasks.unwrap_or(nodes.len() as u32);
        let all = |name, times: u32| sum_gpu_counts(text(name).split(',')).saturating_mul(times);
        let counts = [
            all("SLURM_GPUS", 1),
            all("SLURM_GPUS_ON_NODE", 1),
            all("SLURM_GPUS_PER_NODE", nodes.len() as u32),
            all("SLURM_GPUS_PER_TASK", tasks),
            text("SLURM_NTASKS_PER_GPU").parse().ok().and_then(|each| tasks.checked_div(each)).unwrap_or(0),
        ];
        Ok(Self {
            group,
            job: text("SLURM_JOB_ID"),
            nodes,
            gpus: counts.into_iter().max().unwrap_or(0),
            has_shared_gpus: SHARED_GPU_VARIABLES.iter().any(|name| var(name).is_some()),
            node_gpus: None,
            hides_threads: var("SLURM_THREADS_PER_CORE").or_else(|| var("SLURM_HINT")).is_some(),
            node_mib: text("SLURM_MEM_PER_NODE").parse().unwrap_or(0),
            cpu_mib: text("SLURM_MEM_PER_CPU").parse().unwrap_or(0),
        })
    }

    /// Splits the nodes into groups with equal GPU counts, if srun must be given that count. Queries Slurm's controller
    /// in that case.
    pub fn split_by_gpu_count(self) -> Vec<Self> {
        if !self.has_shared_gpus {
            return vec![self];
        }
        let details = slurm_command_output("scontrol", &["--details", "show", "job", &self.job]);
        self.split_by_job_details(&details)
    }

    fn split_by_job_details(self, details: &str) -> Vec<Self> {
        let counts = gpus_by_node(details, &self.job);
        if counts.values().all(|gpus| *gpus == 0) {
            return vec![self];
        }
        let mut parts = BTreeMap::<u32, Vec<(String, u32)>>::new();
        for node in &self.nodes {
            parts.entry(counts.get(&node.0).copied().unwrap_or(0)).or_default().push(node.clone());
        }
        // Slurm 22.05 may refuse --gres for a part of the nodes: up to a limit, each gets an srun of its own.
        let is_singly = parts.len() > 1 && self.nodes.len() <= SINGLE_NODE_SRUNS_MAX;
        let size = if is_singly { 1 } else { NODES_MAX };
        let parts =
            parts.iter().flat_map(|(each, nodes)| nodes.chunks(size).map(|nodes| (*each, nodes.to_vec())));
        let part = |(each, nodes): (u32, Vec<_>)| Self {
            gpus: each.saturating_mul(nodes.len() as u32),
            node_gpus: Some(each),
            nodes,
            ..self.clone()
        };
        parts.map(part).collect()
    }

    /// Builds the srun command that starts one dcd on each of these nodes. `is_suspendable` means that the scheduler is
    /// suspended together with the nodes.
    pub fn srun_command(&self, is_suspendable: bool) -> Command {
        let mut srun = dc_cli::slurm::real_command("srun");
        let count = self.nodes.len().to_string();
        // Without both -N and -n, srun ignores --ntasks-per-node.
        srun.args(["-Q", "-J", "dc", "-N", &count, "-n", &count, "--ntasks-per-node=1"]);
        // All of the job's cores and memory, beside the user's own steps.
        srun.args(["--overlap", "--cpu-bind=none", "--mem=0", "--mpi=none"]);
        // A node that fails or is lost does not end the others.
        srun.args(["--no-kill", "-K0", "-W0", "--export=ALL", "--chdir=/"]);
        srun.args(self.group.map(|group| format!("--het-group={group}")));
        if let Some(gpus) = self.node_gpus {
            let names: Vec<&str> = self.nodes.iter().map(|(name, _)| name.as_str()).collect();
            srun.arg(format!("--nodelist={}", names.join(",")));
            // Slurm 22.05 gives a step of several nodes fewer than its --gpus.
            srun.arg(match (gpus, names.len()) {
                (0, _) => "--gres=none".to_owned(),
                (_, 1) => format!("--gpus={gpus}"),
                _ => format!("--gres=gpu:{gpus}"),
            });
        }
        srun.args(["/bin/sh", "-c", &agent::dcd_bootstrap_script()]).stdout(Stdio::null());
        for (name, _) in std::env::vars_os() {
            let of_gpus = self.node_gpus.map(|_| &"SLURM_GPUS");
            if TASK_VARIABLE_PREFIXES
                .iter()
                .chain(&STREAM_VARIABLE_PREFIXES)
                .chain(of_gpus)
                .any(|begin| name.to_string_lossy().starts_with(begin))
            {
                srun.env_remove(name);
            }
        }
        // A subtask that runs out of memory must not end every dcd. Slurm before 24.11 would refuse --oom-kill-step.
        srun.env("SLURM_OOM_KILL_STEP", "0");
        if is_suspendable {
            srun.env(SUSPENDABLE_VARIABLE, "1");
        }
        srun
    }

    pub fn node_launch_origin(&self, is_lent: bool) -> NodeLaunchOrigin {
        // Only the first component has the batch host among its nodes.
        let batch_host =
            std::env::var("SLURMD_NODENAME").ok().filter(|_| !is_lent && self.group.unwrap_or(0) == 0);
        let variable_digests =
            std::env::vars_os().map(|(name, value)| digest_of_variable(&name, &value)).collect();
        NodeLaunchOrigin::Slurm {
            node_mib: self.node_mib,
            cpu_mib: self.cpu_mib,
            batch_host,
            is_lent,
            variable_digests,
        }
    }

    /// Removes the nodes that the Slurm job has lost since its environment variables were set. Returns true if some
    /// were lost and some are left.
    pub fn drop_lost_nodes(&mut self) -> bool {
        let listed = slurm_command_output("squeue", &["-h", "-j", &self.job, "-o", "%A %N"]);
        let list = listed.lines().find_map(|line| line.strip_prefix(&format!("{} ", self.job)));
        let left = list.and_then(|list| hostlist::parse(list, NODES_MAX).ok()).unwrap_or_default();
        let before = self.nodes.len();
        self.nodes.retain(|(name, _)| left.contains(name));
        (1..before).contains(&self.nodes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_variables(variables: &str) -> Result<Vec<SlurmJobComponent>, String> {
        let pairs: Vec<_> = variables.split_whitespace().filter_map(|pair| pair.split_once('=')).collect();
        read(&|name| {
            pairs.iter().find(|(key, _)| name.strip_prefix("SLURM_") == Some(key)).map(|it| it.1.to_owned())
        })
    }

    #[test]
    fn gpus_are_counted_for_every_request_style() {
        for (header, gpus) in [
            ("", 0),
            ("GPUS=3", 3),
            ("GPUS_PER_NODE=a100:2", 4),
            ("NTASKS=6 NTASKS_PER_GPU=2", 3),
            ("NTASKS=6 NTASKS_PER_GPU=0", 0),
            ("NTASKS_PER_NODE=4 GPUS_PER_TASK=1", 8),
            ("NTASKS=3 GPUS_PER_TASK=a100:2,v100:1", 9),
        ] {
            assert_eq!(
                parse_variables(&format!("JOB_NODELIST=n[1-2] {header}")).unwrap()[0].gpus,
                gpus,
                "{header}"
            );
        }
    }

    #[test]
    fn nodes_share_an_srun_if_all_have_equal_gpus() {
        let details = "JobId=70 x\n  Nodes=n4 Mem=0 GRES=gpu:9\nJobId=7 x\n  NumNodes=4\n  \
                       Nodes=n[1,3] CPU_IDs=0 Mem=0 GRES=gpu:a100:2(IDX:0,3),mps:50,gpu:t4:1(IDX:1)\n  \
                       Nodes=n2 CPU_IDs=0 Mem=0 GRES=gpu:1(IDX:0)\n  Nodes=n4 CPU_IDs=0 Mem=0 GRES=\n\n\
                       JobId=8 x\n  Nodes=n2 Mem=0 GRES=gpu:9\n";
        let job = parse_variables("JOB_ID=7 JOB_NODELIST=n[1-4] GPUS=7").unwrap().remove(0);
        let parts: Vec<_> = job
            .clone()
            .split_by_job_details(details)
            .iter()
            .map(|it| (it.nodes.len(), it.node_gpus, it.gpus))
            .collect();
        assert_eq!(parts, [(1, Some(0), 0), (1, Some(1), 1), (1, Some(3), 3), (1, Some(3), 3)]);
        let equal = job.clone().split_by_job_details("JobId=7 x\n Nodes=n[1-4] GRES=gpu:2(IDX:0-1)");
        assert_eq!((equal.len(), equal[0].node_gpus), (1, Some(2)));
        assert_eq!(job.clone().split_by_job_details("slurm_load_jobs error"), [job]);
    }

    #[test]
    fn each_component_has_its_own_nodes_and_cpus() {
        let variables = "HET_SIZE=2 JOB_NODELIST=a JOB_NODELIST_HET_GROUP_0=a JOB_NODELIST_HET_GROUP_1=b[1-4] \
                         JOB_CPUS_PER_NODE_HET_GROUP_1=4(x2),1,x";
        let cpus = |it: &SlurmJobComponent| it.nodes.iter().map(|(_, cpus)| *cpus).collect::<Vec<_>>();
        assert_eq!(
            parse_variables(variables).unwrap().iter().map(cpus).collect::<Vec<_>>(),
            [vec![0], vec![4, 4, 1, 0]]
        );
        assert!(
            parse_variables("HET_SIZE=2 JOB_NODELIST_HET_GROUP_0=a").is_err()
                && parse_variables("JOB_NODELIST=n[").is_err()
        );
        assert_eq!(expand_node_counts("1(x99999999999)").count(), NODES_MAX);
    }
}
