//! Small things in which dc answers as Slurm 22.05 does, or says at a terminal that it differs.

use dc_integration::one_host_cluster::OneHostCluster;

/// The words that a script prints. It runs in a job, which has Slurm's commands.
fn output(script: &str) -> String {
    let cluster = OneHostCluster::start();
    cluster.run("dcbatch", &["-W", "-o", "out", "--wrap", script]);
    Vec::from_iter(std::fs::read_to_string(cluster.path("out")).unwrap().split_whitespace()).join(" ")
}

#[test]
fn lists_and_variables_are_spelled_as_in_slurm() {
    let script = "scontrol show hostnames a[0-1]b[2-3]c[4-5] | sed -n 2,5p
        for method in '*:*' '*:block:*' 'cyclic:*'; do srun -m $method printenv SLURM_DISTRIBUTION; done
        sacct -lP | head -n 1 | cut -d '|' -f 24,54-";
    assert_eq!(
        output(script),
        "a0b2c5 a1b2c4 a1b2c5 a0b3c4 block:cyclic block:block:block cyclic:cyclic State|TRESUsageOutTot"
    );
}

#[test]
fn a_job_at_the_top_is_listed_first() {
    let script = "for job in 2 3 4; do sbatch -Q -N 2 --exclusive --wrap true; done; scontrol top 4; squeue -h -t PD -o %i
        sprio -h -S -y -o %i | head -n 1";
    assert_eq!(output(script), "4 2 3 4");
}

#[test]
fn sacct_lists_a_job_that_may_not_start_only_by_its_number() {
    let script =
        "for option in -H --begin=now+1hour --dependency=afterok:1; do sbatch -Q $option --wrap true; done
        sacct -nXo jobid; echo and; sacct -nXo jobid -j 2,3,4";
    assert_eq!(output(script), "1 and 2 3 4");
}

#[test]
fn sacct_leaves_a_job_out_of_the_time_in_which_it_was_held() {
    let script =
        "sbatch -Q -H --wrap true; held=$(date +%FT%T); while [ $(date +%FT%T) = $held ]; do sleep 0.1; done
        scontrol release 2; dcctl wait 2 >/dev/null 2>&1
        sacct -nXo jobid -S now-1days -E $held; echo and; sacct -nXo jobid -S now-1days";
    assert_eq!(output(script), "1 and 1 2");
}

#[test]
fn filters_ignore_the_case_of_an_account() {
    let script =
        "sbatch -Q -H -A OCEAN --wrap true; squeue -h -A ocean -o %i; sacct -nXo jobid -j 1,2 -A Ocean";
    assert_eq!(output(script), "2 2");
}

#[test]
fn all_tasks_of_a_step_have_the_same_port() {
    let ports = output("srun -O -n 2 printenv SLURM_SRUN_COMM_PORT");
    let (first, second) = ports.split_once(' ').unwrap();
    assert_eq!(first, second);
    assert!(first.parse::<u16>().unwrap() >= 1024);
}

#[test]
fn jobs_that_wait_for_a_time_go_to_the_top_in_the_given_order() {
    let script = "for job in 2 3 4; do sbatch -Q -b now+1hour --wrap true; done; scontrol top 4,3; squeue -h -t PD -o %i";
    assert_eq!(output(script), "4 3 2");
}

#[test]
fn scancel_does_not_ask_about_a_job_that_is_ending() {
    let script = "sbatch -Q --wrap 'trap \"\" TERM; touch begun; until [ -e go ]; do sleep 0.05; done'
        until [ -e begun ]; do sleep 0.05; done; scancel 2; scancel -i 2; echo $?; touch go";
    assert_eq!(output(script), "scancel: error: Kill job error on job id 2: Invalid job id specified 1");
}

#[test]
fn differences_are_said_at_a_terminal() {
    let said = output(
        "script -qc 'sbatch -W -p none --hint=multithread --threads-per-core=1 --wrap true
        scontrol requeue 2; sacct -o MaxVMSize' /dev/null",
    );
    for part in ["only a label", "--hint=multithread beside", "again at once", "sacct: "] {
        assert!(said.contains(part), "{part}: {said}");
    }
}
