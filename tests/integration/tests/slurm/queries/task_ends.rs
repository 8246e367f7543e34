//! The task of an array ends like a plain script, and signals leave listings true.

use super::SlurmCommandCluster;
use dc_integration::one_host_cluster::OneHostCluster;

fn start() -> SlurmCommandCluster {
    SlurmCommandCluster::new(OneHostCluster::start())
}

#[test]
fn a_step_that_outlives_its_task_can_save() {
    let site = start();
    let rank = "trap 'sleep 0.2; touch saved.$1; exit' TERM; touch began.$1; while :; do sleep 0.05; done";
    std::fs::write(site.0.path("rank"), rank).unwrap();
    for (name, options) in [("plain", ""), ("no-kill", "--no-kill")] {
        let script = format!("srun sh rank {name} & until [ -e began.{name} ]; do sleep 0.05; done");
        let commands = format!("sbatch -QW -a1 {options} --wrap '{script}'; ls saved.{name}");
        site.assert_output(&commands, &format!("saved.{name}\n"));
    }
}

#[test]
fn a_task_that_dies_of_sigterm_shows_the_signal() {
    let site = start();
    let script = "[ $SLURM_ARRAY_TASK_ID = 1 ] && kill $$; exit 143";
    site.assert_output(&format!("sbatch -Q -a1-2 --wrap '{script}'"), "");
    site.wait_for_output("sacct -XnP -o state,exitcode", "FAILED|0:15\nFAILED|143:0\n");
}

#[test]
fn a_task_is_charged_while_its_background_process_runs() {
    let site = start();
    // dc ends an idle process a second after its script.
    site.assert_output("sbatch -QW -a1 --wrap 'sleep 600 &'", "");
    site.wait_for_output("[ \"$(sacct -XnP -o elapsedraw)\" -ge 1 ] && echo charged", "charged\n");
}

#[test]
fn the_end_of_a_suspension_ends_a_sigstop() {
    for (options, job) in [("", "1"), ("-a1", "1_1"), ("-a1", "1")] {
        let site = start();
        site.assert_output(
            &format!("sbatch -Q {options} --wrap 'srun sh -c \"touch began; sleep 600\"'"),
            "",
        );
        site.wait_for_output("ls began", "began\n");
        site.assert_output(&format!("scancel -f -s STOP {job}; squeue -h -o %T"), "STOPPED\n");
        site.assert_output(&format!("scontrol suspend {job}; scontrol resume {job}"), "");
        site.wait_for_output("squeue -h -o %T", "RUNNING\n");
        site.assert_output("scancel 1", "");
    }
}
