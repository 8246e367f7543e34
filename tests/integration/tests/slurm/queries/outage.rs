//! Slurm's commands while the scheduler is down, and after a job's end.

use super::SlurmCommandCluster;
use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::until;
use std::os::unix::net::UnixListener;

const DOWN: &str = "Unable to contact slurm controller (connect failure)";
const SILENT: &str = "Socket timed out on send/recv operation";

/// Commands with what they print, where `%` stands for the reason.
const WORDS: &[(&str, &str)] = &[
    ("squeue", "slurm_load_jobs error: %\n[1]"),
    ("squeue -j 7", "slurm_load_jobs error: %\n[1]"),
    ("squeue -s", "slurm_get_job_steps error: %\n[1]"),
    ("sinfo", "slurm_load_partitions: %\n[1]"),
    ("sbatch --wrap true", "sbatch: error: Batch job submission failed: %\n[1]"),
    ("sbatch --test-only --wrap true", "allocation failure: %\n[1]"),
    ("scancel --me", "slurm_load_jobs error: %\n[1]"),
    ("scontrol show job 7", "slurm_load_jobs error: %\n[1]"),
    ("scontrol show node", "slurm_load_node error: %\n[1]"),
    ("scontrol reconfigure", "slurm_reconfigure error: %\n[1]"),
    ("scontrol requeue 7", "Unexpected message received for job 7\n[1]"),
    ("sshare", "Couldn't get shares from controller: %\n[255]"),
    ("srun true", "srun: error: Unable to allocate resources: %\n[1]"),
    ("srun --jobid 7 true", "srun: error: Unable to confirm allocation for job 7: %\n[1]"),
    ("salloc true", "salloc: error: Job submit/allocate failed: %\n[1]"),
];

#[test]
fn slurm_commands_print_slurm_errors_without_scheduler() {
    let site = &SlurmCommandCluster::new(OneHostCluster::without_nodes());
    let _silent = UnixListener::bind(site.0.path("silent")).unwrap();
    std::thread::scope(|scope| {
        for (socket, reason, code) in [("absent", DOWN, 8), ("silent", SILENT, 140)] {
            let scancel = format!("scancel: error: Kill job error on job id 7: %\n[{code}]");
            let all = WORDS.iter().map(|(line, words)| (*line, words.to_string()));
            for (line, words) in all.chain([("scancel 7", scancel)]) {
                scope.spawn(move || {
                    site.assert_output(&format!("DC_SCHED=./{socket} {line}"), &words.replace('%', reason))
                });
            }
        }
        let no_leader = format!("slurm_load_jobs error: {DOWN}\n[1]");
        scope.spawn(move || site.assert_output("DC_SCHED=./absent,./absent-too squeue -j 7", &no_leader));
        let last = "sacct: error: Problem talking to the database: Connection refused\n";
        site.assert_output("DC_SCHED=./absent sacct 2>&1 | tail -n 1", last);
    });
}

#[test]
fn slurm_commands_wait_for_scheduler_restart() {
    let mut site = SlurmCommandCluster::new(OneHostCluster::start());
    site.submit("-H --wrap true", 1);
    site.submit("-H --wrap true", 2);
    site.0.kill_dcsched();
    // The commands find a scheduler that dies at their first words, and then none.
    std::fs::remove_file(site.0.path("socket")).unwrap();
    let dying = UnixListener::bind(site.0.path("socket")).unwrap();
    site.sh("(squeue -hj 1 -o %T > listed & scancel 2 > cancelled & sbatch -H --parsable --wrap true > submitted & \
             wait; touch over) > errors 2>&1 &");
    drop((0..3).map(|_| dying.accept().unwrap()).collect::<Vec<_>>());
    drop(dying);
    site.0.start_dcsched();
    until("the commands", || site.0.path("over").exists().then_some(()));
    site.assert_output("cat errors listed cancelled submitted", "PENDING\n3\n");
    site.wait_for_output("squeue -h -S i -o %i", "1\n3\n");
}

#[test]
fn ended_job_remains_only_for_dependencies_and_accounting() {
    const INVALID: &str = "slurm_load_jobs error: Invalid job id specified\n[1]";
    let site = SlurmCommandCluster::new(OneHostCluster::start());
    site.submit("-W --wrap true", 1);
    site.submit("-W -a 1-2 --wrap true", 2);
    site.submit("-a 1-2 --wrap \"test \\$SLURM_ARRAY_TASK_ID = 1 || { $WAITS; }\"", 3);
    site.wait_for_output("squeue -h -t all -S i -o %i,%t", "1,CD\n2_1,CD\n2_2,CD\n3_1,CD\n3_2,R\n");
    site.assert_output(
        "squeue -hj 1; squeue -hj 2; squeue -hj 2_1; scontrol show config | grep -c 'MinJobAge *= 300 sec'",
        "1\n",
    );

    site.0.configure("lease = \"60s\"\nmin_job_age = \"1s\"");
    site.assert_output("scontrol reconfigure", "");
    site.wait_for_output("squeue -h -t all -o %i", "3_2\n");
    for line in ["squeue -j 1", "squeue -j 1 -t all", "squeue -j 2", "squeue -j 2_1", "scontrol show job 1"] {
        site.assert_output(line, INVALID);
    }
    site.assert_output("squeue -hj 1,2; squeue -hj 3_1 -t all; squeue -hj 1,3 -o %i", "3_2\n");
    site.assert_output("scontrol show job 3_1", "Job 3_1 not found\n[1]");
    site.assert_output("scontrol requeue 1", "Invalid job id specified for job 1\n[1]");
    site.assert_output("sacct -nXP -j 1 -o State", "COMPLETED\n");
    site.assert_output("sbatch -W --parsable -d afterok:1 --wrap true", "4\n");
}
