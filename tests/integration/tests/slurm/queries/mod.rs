//! squeue, scancel, sacct, sinfo, scontrol and sacctmgr, in a cluster of two nodes with two cores each. The
//! layouts and messages are those of Slurm 22.05.

mod accounts;
mod diagnostics;
mod json;
mod kinds;
mod outage;
mod pending;
mod runs;
mod task_ends;
mod usage;

use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::wait::within;
use dc_integration::{DEADLINE, built_path, workspace_root};
use std::process::Command;

const WAITS: &str = "while [ ! -e go ]; do sleep 0.05; done";

/// A cluster with Slurm's commands in `bin`.
struct SlurmCommandCluster(OneHostCluster);

impl SlurmCommandCluster {
    fn new(cluster: OneHostCluster) -> Self {
        let mut links = Command::new(workspace_root().join("tools/slurm-links"));
        assert!(links.arg(built_path("dcrun")).arg(cluster.path("bin")).status().unwrap().success());
        Self(cluster)
    }

    /// Runs a shell command, and returns both streams, followed by its status in brackets unless that is 0.
    fn sh(&self, line: &str) -> String {
        let path = format!(
            "{}:{}:/usr/bin:/bin",
            self.0.path("bin").display(),
            built_path("dcrun").parent().unwrap().display()
        );
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &format!("exec 2>&1; {line}")]).current_dir(self.0.path("")).env_clear();
        command.envs([("PATH", path.as_str()), ("WAITS", WAITS), ("TZ", "UTC")]);
        let done =
            command.env("DC_CONFIG", self.0.path("dc.toml")).env("HOME", self.0.path("")).output().unwrap();
        let status =
            if done.status.success() { String::new() } else { format!("[{}]", done.status.code().unwrap()) };
        String::from_utf8(done.stdout).unwrap() + &status
    }

    #[track_caller]
    fn assert_output(&self, line: &str, wanted: &str) {
        assert_eq!(self.sh(line), wanted, "{line}");
    }

    #[track_caller]
    fn wait_for_output(&self, line: &str, wanted: &str) {
        if within(DEADLINE, || (self.sh(line) == wanted).then_some(())).is_none() {
            self.assert_output(line, wanted);
        }
    }

    #[track_caller]
    fn submit(&self, options: &str, id: u64) {
        self.assert_output(&format!("dcbatch --parsable {options}"), &format!("{id}\n"));
    }
}

#[test]
fn squeue_lists_and_scancel_selects() {
    let site = SlurmCommandCluster::new(OneHostCluster::start());
    site.submit("-H -J longer-name -t 5 --mem 10 -w n1 --wrap \"srun sh -c '$WAITS'\"", 1);
    site.submit("-J array -a 1-9:2%1 -w n2 --wrap \"$WAITS\"", 2);
    site.submit("-J held -H -N2 -A sea --wrap true", 3);
    site.submit("-J after -d afterok:1 --wrap true", 4);
    site.assert_output("scontrol release 1", "");
    site.wait_for_output("squeue -hs -o '%i %N'", "1.0 n1\n1.batch n1\n2_1.batch n2\n");
    let all = "1|longer-name|R|n1\n2_1|array|R|n2\n2_[3,5,7,9%1]|array|PD|(JobArrayTaskLimit)\n\
               3|held|PD|(JobHeldUser)\n4|after|PD|(Dependency)\n";
    site.wait_for_output("squeue -h --sort=i --format='%i|%j|%t|%R'", all);
    let user = site.sh("id -un | cut -c1-8");
    let header = "             JOBID PARTITION     NAME     USER ST       TIME  NODES NODELIST(REASON)\n";
    let held = format!(
        "                 3      main     held {:>8} PD       0:00      2 (JobHeldUser)\n",
        user.trim()
    );
    site.assert_output("squeue --job 3", &[header, &held].concat());
    site.assert_output("squeue -j 99,98", header);
    site.assert_output("squeue -j 99", "slurm_load_jobs error: Invalid job id specified\n[1]");
    site.assert_output("squeue -t xx", "squeue: error: Invalid job state specified: xx\n[1]");
    site.assert_output("squeue -M other 2>/dev/null", "[1]");
    for (options, wanted) in [
        ("-o %t", "PD PD PD R R"),
        ("-rj 2 -o %i", "2_3 2_5 2_7 2_9 2_1"),
        ("-j 2_5,2_7 -o %i", "2_[5,7]"),
        ("-j $(squeue -hj 2_1 -o %A) -o %i,%F,%K", "2_1,2,1"),
        ("-j 1000000002 -o %i", "2_5"),
        ("-j 2_5 -o %A", "2"),
        ("--states=R,S,CG,RS,SI,SO,ST --me -S -i -o %i", "2_1 1"),
        ("-t PD,CF,RF,RH,RQ,SE -n held,after -o %i,%E", "4,afterok:1(unfulfilled) 3,(null)"),
        ("-w n2 -o %i", "2_1"),
        ("-A sea -p main -o %i,%C", "3,2"),
        ("-u 54321 -o %i", ""),
        ("-q other -o %i", ""),
        (
            "-j1 --all --noconvert -O TimeLimit:/,MinMemory:/,tres-alloc:",
            "5:00/10M/cpu=1,mem=10M,node=1,billing=1",
        ),
    ] {
        assert_eq!(site.sh(&format!("squeue -h {options}")).trim().replace('\n', " "), wanted, "{options}");
    }
    site.assert_output("SQUEUE_FORMAT=%.3j SQUEUE_NAMES=held squeue", "NAM\nhel\n");
    site.assert_output(
        "scontrol show job 1 | grep -cE \"^   (StdOut=$(pwd -P)/dc-1.out|NodeList=n1)$\"",
        "2\n",
    );

    site.assert_output("scancel", "scancel: error: No job identification provided\n[1]");
    site.assert_output("scancel --me ''", "scancel: error: No job identification provided\n[1]");
    site.assert_output(
        "scancel 99; scancel -Q 99; scancel -n other 1; scancel -p other; scancel -u 54321 3",
        "",
    );
    site.assert_output(
        "scancel -s USR1 99",
        "scancel: error: Kill job error on job id 99: Invalid job id specified\n[1]",
    );
    site.assert_output("scontrol hold 99", "Invalid job id specified for job 99\n[1]");
    site.assert_output("scontrol requeue 3", "Job is pending execution for job 3\n[1]");
    site.assert_output("scontrol update job 4 timelimit=unlimited; squeue -hj4 -o %l", "UNLIMITED\n");
    site.assert_output(
        "scontrol update jobid=4 TimeLimit=10 Name=late && scontrol update job 4 timelimit+=5",
        "",
    );
    site.assert_output("scontrol hold name=late; squeue -hj4 -o '%j %l %r'", "late 15:00 JobHeldUser\n");
    site.assert_output("scontrol release 4,1; squeue -hj4 -o %r", "Dependency\n");
    site.assert_output("scancel 2_[3,9] && scancel -t PENDING -n array && scancel 4 && scancel -A sea", "");
    site.wait_for_output("squeue -h -Si -o %i", "1\n2_1\n");
    site.assert_output("touch go", "");
    site.wait_for_output(
        "squeue -hrt all -Si -o %i:%t:%N | xargs",
        "1:CD:n1 2_1:CD:n2 2_3:CA: 2_5:CA: 2_7:CA: 2_9:CA: 3:CA: 4:CA:\n",
    );
    site.assert_output("squeue -j 1", header);
    site.assert_output("scontrol hold 1", "Job has already finished for job 1\n[1]");
}

#[test]
fn signals_reach_the_steps_or_the_script() {
    let site = SlurmCommandCluster::new(OneHostCluster::start());
    let traps = |who| {
        format!("for s in HUP USR1 USR2; do trap \"echo {who} $s >>seen\" $s; done; echo {who} >>ready")
    };
    std::fs::write(site.0.path("step"), format!("{}\n{WAITS}\n", traps("step"))).unwrap();
    let script = format!("#!/bin/sh\nsetsid srun sh step &\n{}\n{WAITS}\n", traps("script"));
    std::fs::write(site.0.path("script"), script).unwrap();
    site.submit("script", 1);
    site.wait_for_output("sort ready", "script\nstep\n");
    site.assert_output("scancel 1 --signal SIGUSR1", "");
    site.wait_for_output("cat seen", "step USR1\n");
    site.assert_output("scancel -b -s USR2 1", "");
    site.wait_for_output("cat seen", "step USR1\nscript USR2\n");
    site.assert_output("scancel -f -s HUP 1", "");
    site.wait_for_output("sort seen", "script HUP\nscript USR2\nstep HUP\nstep USR1\n");
    site.assert_output("scancel 1.0", "");
    site.wait_for_output("sacct -nPbj 1", "1|RUNNING|0:0\n1.batch|RUNNING|0:0\n1.0|CANCELLED|0:15\n");
    site.assert_output("scancel -s KILL 1", "");
    site.wait_for_output("sacct -nPbXj 1", "1|CANCELLED|0:0\n");
}

#[test]
fn single_tasks_are_signalled_and_requeued() {
    let site = SlurmCommandCluster::new(OneHostCluster::start());
    let step =
        format!("trap 'echo $SLURM_ARRAY_TASK_ID >>seen' USR1; echo $SLURM_ARRAY_TASK_ID >>ready; {WAITS}");
    std::fs::write(site.0.path("step"), step).unwrap();
    site.assert_output(
        "sbatch --parsable -a 4,5 --comment 'a b' --wckey key -o %j.out --wrap 'srun sh step'",
        "1\n",
    );
    site.wait_for_output("sort ready | xargs", "4 5\n");
    site.assert_output(
        "squeue -hs -o %i; squeue -hj 1_4 -o %k,%w,%o",
        "1_4.0\n1_4.batch\n1_5.0\n1_5.batch\na b,key,(null)\n",
    );
    site.assert_output("ls $(squeue -hj 1_5 -O StdOut:) >/dev/null; scancel -s USR1 1_5", "");
    site.wait_for_output("cat seen", "5\n");
    site.assert_output("scontrol requeue 1_4", "");
    site.wait_for_output("sort ready | xargs", "4 4 5\n");
    site.assert_output("squeue -hO ArrayTaskID:/,RestartCnt:; cat seen", "4/1\n5/0\n5\n");
    site.assert_output("scontrol update job=1_4 name=x 2>/dev/null", "[1]");
    site.assert_output("scancel $(squeue -hj 1_4 -o %A)", "");
    site.wait_for_output("sacct -nXPj 1 -o jobid,state", "1_4|CANCELLED\n1_5|RUNNING\n");
    site.assert_output("touch go", "");
    let task = "1_5|COMPLETED|a b|key\n1_5.batch|COMPLETED||\n1_5.0|COMPLETED||\n";
    site.wait_for_output("sacct -nPj 1_5 -W key -o jobid,state,comment,wckey", task);
}

#[test]
fn node_loss_and_oom_have_their_slurm_states() {
    let mut site = SlurmCommandCluster::new(OneHostCluster::without_nodes());
    site.0.configure("lease = \"3s\"");
    site.assert_output("scontrol reconfigure", "");
    site.0.spawn("dcd", &["--name", "n1"]);
    site.wait_for_output("sinfo -ho %t", "idle\n");
    site.submit("--no-requeue --wrap \"echo \\$PPID >a; $WAITS\"", 1);
    site.submit("--no-requeue -a 7 --wrap \"echo \\$PPID >b; $WAITS\"", 2);
    site.wait_for_output("cat a b | wc -l", "2\n");
    site.0.kill("dcd");
    // Also kill the starters, which would wait for their dcd.
    site.assert_output("kill -9 $(cat a b)", "");
    site.wait_for_output(
        "sacct -nXPj 1,2 -o jobid,state; sinfo -ho %t,%E",
        "1|NODE_FAIL\n2_7|NODE_FAIL\ndown*,Not responding\n",
    );
    site.wait_for_output("squeue -ht NF -o %i,%R", "1,(NodeDown)\n2_7,(NodeDown)\n");

    if !dc_host::cgroup::parents::enforceable_on_node(dc_model::wire::EnforcedLimits::ALL, false).memory {
        dc_test_support::skip!("no control groups with limits can be made here");
        return;
    }
    site.0.configure("lease = \"60s\"");
    site.assert_output("scontrol reconfigure", "");
    site.0.spawn("dcd", &["--name", "n2"]);
    site.wait_for_output("sinfo -hn n2 -o %t", "idle\n");
    let hog = "--mem 60M --wrap 'dd if=/dev/zero of=/dev/null bs=200M count=1; true'";
    site.submit(hog, 3);
    site.submit(&format!("-a 7 {hog}"), 4);
    site.wait_for_output("sacct -nXPbj 3,4", "3|OUT_OF_MEMORY|0:125\n4_7|OUT_OF_MEMORY|0:125\n");
}

#[test]
fn sacct_state_reflects_the_cause_of_the_end() {
    let site = SlurmCommandCluster::new(OneHostCluster::start());
    site.submit("-H -J flow --wrap 'exit 124'", 1);
    site.submit(
        "-H -J flow -a 0-3 -t 0:01 --wrap 'case $DC_ARRAY_TASK_ID in 1) exit 143;; 2) exec sleep 99;; esac'",
        2,
    );
    let snakemake = "sacct -X --parsable2 --clusters all --noheader --format=JobIdRaw,State --starttime 2020-01-01T10:00 \
                     --endtime now --name flow";
    // As in Slurm, only -j finds a held job.
    site.assert_output(snakemake, "");
    site.assert_output(&format!("{snakemake} -j 1,2"), "1|PENDING\n2|PENDING\n");
    let submitit = "sacct -o JobID,State,NodeList --parsable2 -j 1 -j 2";
    site.assert_output(
        submitit,
        "JobID|State|NodeList\n1|PENDING|None assigned\n2_[0-3]|PENDING|None assigned\n",
    );
    site.assert_output("scancel 2_3; scontrol release 1 2", "2_3: Job has already finished\n[1]");
    let ends = "1|FAILED|124:0\n2_0|COMPLETED|0:0\n2_1|FAILED|143:0\n2_2|TIMEOUT|0:0\n2_3|CANCELLED|0:0\n";
    site.wait_for_output("sacct -nPbX -S now-1hour", ends);
    site.assert_output("sacct -nPbj 2_2", "2_2|TIMEOUT|0:0\n2_2.batch|CANCELLED|0:15\n");
    site.assert_output("sacct -nXP -o jobid -S now-1hour -E now -s TO,CD", "2_0\n2_2\n");
    site.assert_output(
        "sacct -nXP -o jobid -S 2020-01-01 -E 2020-01-02; sacct -nj 99; sacct -nA other; sacct -nr other",
        "",
    );
    site.assert_output(
        "sacct -j 1",
        "JobID           JobName  Partition    Account  AllocCPUS      State ExitCode \n\
         ------------ ---------- ---------- ---------- ---------- ---------- -------- \n\
         1                  flow       main                     1     FAILED    124:0 \n\
         1.batch           batch                                1     FAILED    124:0 \n",
    );
    site.assert_output("sacct -Xn --format=jobid,state%4,jobname%-6 --job 1", "1            FAI+ flow   \n");
    site.assert_output("sacct -Xnpj 2_1 --delimiter : -o timelimit,nnodes", "00\\u{3a}00\\u{3a}01:1:\n");
    site.assert_output("sacct -o nothing", "sacct: error: Invalid field requested: \"nothing\"\n[1]");
    let psij = "squeue -O JobArrayID,StateCompact,Reason -t all --me -Si | xargs";
    site.wait_for_output(psij, "JOBID ST REASON 1 F NonZeroExitCode 2_0 CD None 2_1 F NonZeroExitCode 2_2 TO TimeLimit 2_3 CA None\n");

    // A job is never missing, whatever its state is at the moment.
    site.submit("-J brief --wrap true", 3);
    let look = || {
        Some(site.sh("sacct -nXP -S now-1hour --name brief -o state"))
            .filter(|it| !["PENDING\n", "RUNNING\n"].contains(&&**it))
    };
    assert_eq!(within(DEADLINE, look).unwrap(), "COMPLETED\n");

    site.submit("--wrap 'kill -9 $$'", 4);
    site.submit("-a 0,1 --wrap '[ $DC_ARRAY_TASK_ID = 0 ] && kill -9 $$; exit 137'", 5);
    site.submit("-d afterok:4 --wrap true", 6);
    site.wait_for_output(
        "sacct -nPbXj 4,5,6",
        "4|FAILED|0:9\n5_0|FAILED|0:9\n5_1|FAILED|137:0\n6|CANCELLED|0:0\n",
    );
    site.assert_output(
        "squeue -hj 6 -t CA -o %r; sacct -nPj 6 -o reason,start",
        "DependencyNeverSatisfied\nDependencyNeverSatisfied|None\n",
    );
}

#[test]
fn slurm_commands_list_nodes_partitions_and_accounts() {
    let cluster = OneHostCluster::start();
    let toml = std::fs::read_to_string(cluster.path("dc.toml")).unwrap();
    let rules = "[[queues]]\nname = \"short\"\ntime_max = \"1h\"\n[[queues]]\nname = \"a-long-queue\"\nnodes = \"n2\"\n\
                 [[accounts]]\nname = \"sea\"\nusers = \"all\"\n";
    std::fs::write(cluster.path("dc.toml"), toml + rules).unwrap();
    let site = SlurmCommandCluster::new(cluster);
    site.assert_output("scontrol reconfigure", "");
    site.submit("-w n1 -t 1 --wrap \"$WAITS\"", 1);
    site.wait_for_output(
        "sinfo",
        "PARTITION     AVAIL  TIMELIMIT  NODES  STATE NODELIST\n\
         short*           up    1:00:00      1    mix n1\n\
         short*           up    1:00:00      1   idle n2\n\
         a-long-queue     up   infinite      1   idle n2\n",
    );
    site.assert_output("sinfo -o %P", "PARTITION\nshort*\na-long-queue\n");
    site.assert_output("sinfo -aho %F/%C", "1/1/0/2/1/3/0/4\n");
    site.assert_output(
        "sinfo -hNO nodehost:3,gres:7,gresused:7,statelong: -p short",
        "n1 (null) (null) mixed\nn2 (null) (null) idle\n",
    );
    site.assert_output("scontrol update NodeName=n[1-2] State=DRAIN Reason='new disk'", "");
    site.assert_output("sinfo -hR", "new disk             Unknown   Unknown             n[1-2]\n");
    site.assert_output("sinfo -ht drain -o '%N %t %C'", "n1 drng 1/0/1/2\nn2 drain 0/0/2/2\n");
    site.assert_output("scontrol show node n1 | grep -o 'State=[^ ]*'", "State=MIXED+DRAIN\n");
    site.submit("-t 1 --wrap true", 2);
    site.wait_for_output("squeue -hj2 -o %r,%a,%P", "ReqNodeNotAvail,sea,short\n");
    site.assert_output("scontrol update nodename=n2 state=resume; sinfo -hn n2 -t drain -o %N", "");
    site.assert_output(
        "scontrol show part -o | grep -o 'MaxTime=[^ ]*'",
        "MaxTime=01:00:00\nMaxTime=UNLIMITED\n",
    );
    site.assert_output("scontrol show node zz", "Node zz not found\n[1]");
    site.assert_output("scontrol show partition=zz", "Partition zz not found\n[1]");
    site.assert_output(
        "scontrol show res; scontrol show lic",
        "No reservations in the system\nNo licenses configured in Slurm.\n",
    );
    site.assert_output(
        "scontrol show config | grep -cE '^(MinJobAge +|MaxArraySize +)= [1-9]|is UP$'",
        "3\n",
    );
    site.assert_output("sacctmgr -n -s list user $(id -u) format=account%5", "  sea \n");
    site.assert_output(
        "sacctmgr -nP show users withassoc format=account,partition,qos where user=$(id -u)",
        "sea||normal\n",
    );
    site.assert_output("sshare -U --format Account%5 --noheader", "  sea \n");

    let alone = "export DC_SCHED=$PWD/none SLURM_JOB_NODELIST=n[08-10];";
    site.assert_output(
        &format!("{alone} scontrol show hostnames; scontrol show hostname 'b a[1-2]'"),
        "n08\nn09\nn10\nb\na1\na2\n",
    );
    site.assert_output(
        &format!("{alone} scontrol show hostlist n2,n1,n3,n4; scontrol show hostlistsorted n2,n1"),
        "n[2,1,3-4]\nn[1-2]\n",
    );
    site.assert_output(&format!("{alone} squeue 2>/dev/null"), "[1]");
}
