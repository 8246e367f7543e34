//! Finds the options that srun was given inside a job and that a step cannot obey, because they describe a whole job.

use super::super::given_options::{GivenOptions, without_effect_warning};
use super::super::sbatch::slurm_only;

/// The options that a step obeys or refuses, or that have a warning of their own. Any other gets the warning of this
/// file, so a new option of sbatch cannot be lost in a step.
const STEP_OPTIONS: &str = "begin chdir clusters constraint cpu-bind cpus-per-gpu cpus-per-task dependency \
    disable-status distribution error exact exclude exclusive export external-launcher get-user-env gpu-bind gpus \
    gpus-per-node gpus-per-socket gpus-per-task gres hint hold ignore-pbs immediate input job-name jobid \
    kill-on-bad-exit label mem mem-bind mem-per-cpu mem-per-gpu mpi msg-timeout multi-prog no-kill nodefile nodelist nodes \
    ntasks ntasks-per-gpu ntasks-per-node oom-kill-step open-mode output overcommit overlap preserve-env propagate pty quiet \
    quit-on-interrupt relative requeue retry-mem slurmd-debug threads threads-per-core time tres-bind tres-per-task \
    unbuffered verbose wait whole x11";

/// Options that scripts repeat for their steps, each with the variable that has the job's value.
const REPEATED_OPTIONS: [(&str, &str); 6] = [
    ("account", "SLURM_JOB_ACCOUNT"),
    ("licenses", "SLURM_JOB_LICENSES"),
    ("ntasks-per-core", "SLURM_NTASKS_PER_CORE"),
    ("partition", "SLURM_JOB_PARTITION"),
    ("qos", "SLURM_JOB_QOS"),
    ("reservation", "SLURM_JOB_RESERVATION"),
];

/// The warning for a step in an existing job, whose variables `var` looks up.
pub(crate) fn job_options_warning(
    given: &GivenOptions,
    var: impl Fn(&str) -> Option<String>,
) -> Option<String> {
    let is_obeyed = |name: &str| match name {
        // The signal comes before the step's own time limit.
        "signal" => given.has("time"),
        // A step is never run again.
        "no-requeue" => true,
        _ if name.contains("container") || slurm_only::is_ignored_or_satisfied(name) => true,
        _ => STEP_OPTIONS.split_whitespace().any(|known| known == name),
    };
    let repeats_job = |name: &str| match REPEATED_OPTIONS.iter().find(|(option, _)| *option == name) {
        Some((_, variable)) => var(variable).as_deref() == given.value(name),
        None => false,
    };
    without_effect_warning("a step", given.names().filter(|name| !is_obeyed(name) && !repeats_job(name)))
}

#[cfg(test)]
mod tests {
    use super::super::plan::tests::cli;
    use super::*;

    fn warning(line: &str) -> Option<String> {
        job_options_warning(&cli(line).given, |name| match name {
            "SLURM_JOB_PARTITION" => Some("short".to_owned()),
            _ => None,
        })
    }

    #[test]
    fn options_of_a_whole_job_get_a_warning() {
        let wanted = "without effect in a step: --partition, --signal, --time-min";
        assert_eq!(warning("-n2 --time-min 5 -p long --signal USR1 x").as_deref(), Some(wanted));
        assert_eq!(warning("-p short -t 5 --signal USR1 -K0 x"), None);
    }

    #[test]
    fn lines_of_launchers_get_no_warning() {
        for line in [
            "--ntasks-per-node=1 --kill-on-bad-exit --mpi=none --cpu-bind=none --nodes=1 --nodelist=a --ntasks=1 orted",
            "--external-launcher --no-kill --cpu_bind=none --export=ALL prted",
            "-N 2 -n 2 --nodelist a,b --input none hydra_pmi_proxy",
            "-n1 --cpu-bind=q --cpus-per-task 2 snakemake",
            "--unbuffered --output o --error e python",
        ] {
            assert_eq!(warning(line), None, "{line}");
        }
    }
}
