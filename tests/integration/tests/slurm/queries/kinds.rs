//! Signals, numbers and changes that mean something else for an srun, an salloc or an array than for a script.

use super::SlurmCommandCluster;
use dc_integration::one_host_cluster::OneHostCluster;

fn start() -> SlurmCommandCluster {
    SlurmCommandCluster::new(OneHostCluster::start())
}

#[test]
fn signals_to_an_interactive_job_reach_only_its_steps() {
    for submit in ["srun", "salloc -Q srun", "salloc -Q --no-shell; srun --jobid 1"] {
        let site = start();
        std::fs::write(site.0.path("task"), "trap 'echo TERM >>got' TERM; touch up; eval \"$WAITS\"; true")
            .unwrap();
        site.assert_output(&format!("({submit} sh task; echo $? >status) >log 2>&1 &"), "");
        site.wait_for_output("ls up", "up\n");
        site.assert_output("scontrol show job 1 | grep -o 'BatchFlag=.'", "BatchFlag=0\n");
        site.assert_output(
            "scancel -b -s TERM 1",
            "scancel: error: Kill job error on job id 1: Job script not specified\n[1]",
        );
        site.assert_output("scancel -f -s TERM 1", "");
        site.wait_for_output("cat got", "TERM\n");
        site.assert_output("dccancel -s TERM 1 >/dev/null", "");
        site.wait_for_output("cat got", "TERM\nTERM\n");
        site.assert_output("squeue -h -o %T; touch go", "RUNNING\n");
        site.wait_for_output("cat status", "0\n");
    }
}

#[test]
fn srun_and_salloc_warn_of_a_signal_for_the_script_and_send_none() {
    let site = start();
    for command in ["srun", "salloc"] {
        site.assert_output(
            &format!("{command} -Q -t 1 --signal B:TERM@59 sleep 2"),
            &format!("{command}: Warning: without effect outside a batch script: --signal with B:\n"),
        );
    }
}

#[test]
fn a_step_after_the_number_of_an_array_is_that_of_its_last_task() {
    let site = start();
    site.assert_output("sbatch -Q -a 1-3 --wrap 'srun sleep 600; sleep 600'", "");
    site.wait_for_output("sstat -nP -o jobid -j '1_*.0' | xargs", "1_1.0 1_2.0 1_3.0\n");
    site.assert_output("sstat -nP -o jobid -j 1.0", "1_3.0\n");
    site.assert_output("sattach --layout 1.0 >/dev/null && scancel 1.0", "");
    site.wait_for_output("squeue -hs -o %i | grep -v batch | sort | xargs", "1_1.0 1_2.0\n");
    site.assert_output("scancel 1.batch", "");
    site.wait_for_output("squeue -h -o %i | sort | xargs", "1_1 1_2\n");
    site.assert_output(
        "scancel 1.0",
        "scancel: error: Kill job error on job id 1: Invalid job id specified\n[1]",
    );
    site.assert_output("scancel '1_*.0'", "");
    site.wait_for_output("squeue -hs -o %i | grep -v batch", "[1]");
}

#[test]
fn the_number_of_an_array_stays_with_its_unfinished_tasks() {
    let site = start();
    site.assert_output("sbatch -Q -a 1-4%1 -o %j.out --wrap 'sleep 600'; scancel 1_4", "");
    site.wait_for_output("squeue -h -t all -o %A,%t | sort | xargs", "1,PD 1000000000,R 1000000003,CA\n");
    site.assert_output("squeue -h -o %A,%t | sort | xargs", "1,PD 1000000000,R\n");
    site.assert_output("squeue -h -t all -j 1000000003 -o %i", "1_4\n");
    site.assert_output("scancel '1_[2-3]'", "");
    site.wait_for_output("squeue -h -t all -o %A,%t | sort | xargs", "1,R 1000000003,CA\n");
    site.assert_output("scontrol show job 1_1 | grep -c 'StdOut=.*/1000000000.out'", "1\n");
}

#[test]
fn a_task_of_one_node_reports_on_the_jobs_of_its_cluster() {
    let site = start();
    site.assert_output("sbatch -Q -W -J first --wrap true", "");
    site.assert_output("sbatch -Q -W -a 1-2 -o out%a --wrap 'for job in 1 first $SLURM_JOB_ID; do dcrun --report $job; done'", "");
    site.assert_output(
        "grep '^job ' out1",
        "job 1 (first): completed\njob 1 (first): completed\njob 2_1 (wrap): running\n",
    );
}

#[test]
fn a_running_task_keeps_its_memory_when_its_array_is_changed() {
    let site = start();
    site.assert_output("sbatch -Q -a 1-2%1 -N2 --mem 10 --wrap 'sleep 600'", "");
    site.wait_for_output("squeue -h -t R -o %i", "1_1\n");
    for key in ["MinMemoryNode", "MinMemoryCPU"] {
        site.assert_output(
            &format!("scontrol update job=1 {key}=30"),
            "1_1: Job is no longer pending execution\n[1]",
        );
        site.assert_output("squeue -h -o %i,%m | sort", "1_1,10M\n1_2,30M\n");
    }
}

#[test]
fn a_job_whose_steps_are_stopped_is_listed_as_stopped() {
    let site = start();
    site.assert_output(
        "for array in '' -a1-2; do sbatch -Q -H $array --wrap 'srun sh -c \"echo >>up; sleep 600\"'; done",
        "",
    );
    site.assert_output("scontrol release 1,2", "");
    site.wait_for_output("cat up | wc -l", "3\n");
    site.assert_output("scancel -s STOP 1 2_1; squeue -h -o %i,%t | sort | xargs", "1,ST 2_1,ST 2_2,R\n");
    site.assert_output("scancel -s CONT 1 2_1; squeue -h -o %t | xargs", "R R R\n");
}

#[test]
fn a_dcrun_in_a_task_of_two_nodes_is_a_step_of_that_task() {
    let site = start();
    site.assert_output("sbatch -Q -W -a 7 -N2 --wrap 'dcrun -n1 true'", "");
    site.wait_for_output("sacct -nP -j 1 -o jobid", "1_7\n1_7.batch\n1_7.dcrun2\n");
}
