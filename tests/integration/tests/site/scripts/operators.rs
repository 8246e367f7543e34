//! Operators' commands, by dcctl and by scontrol.

use super::*;

/// Runs one of Slurm's commands.
fn slurm(cluster: &OneHostCluster, command: &str, args: &str) -> String {
    let _ = std::os::unix::fs::symlink(dc_integration::built_path("dcrun"), cluster.path(command));
    run_ok(cluster, cluster.path(command).to_str().unwrap(), args)
}

fn is_stopped(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| stat.contains(") T "))
}

#[test]
fn stopped_queue_starts_no_job_and_drained_one_takes_none() {
    let mut one_host = cluster("[[queues]]\nname = 'main'\n[[queues]]\nname = 'old'\nstate = 'drain'\n");
    assert_eq!(run_ok(&one_host, "dcctl", "stop main"), "queue main takes jobs, and starts none");
    let job = submit(&one_host, "", "true");
    one_host.kill_dcsched();
    one_host.start_dcsched();
    assert_eq!(slurm(&one_host, "squeue", "-h -o %T,%r"), "PENDING,PartitionDown");
    assert_eq!(slurm(&one_host, "sinfo", "-h -o %R,%a"), "main,down\nold,drain");
    let (status, _, error) = one_host.run_captured("dcbatch", &["-p", "old", "--wrap", "true"]);
    assert!(status != 0 && error.contains("queue old takes no jobs"), "{error}");
    slurm(&one_host, "scontrol", "update PartitionName=old State=UP");
    assert_eq!(wait_for_job_end(&one_host, &submit(&one_host, "-p old", "true")), "completed|0");
    run_ok(&one_host, "dcctl", "start --all");
    assert_eq!(wait_for_job_end(&one_host, &job), "completed|0");
    assert_eq!(one_host.run_captured("dcctl", &["stop", "main,nope"]).0, 1);
    assert_eq!(run_ok(&one_host, "dcctl", "queues -n -o state"), "open\nopen");
}

#[test]
fn script_of_a_down_node_is_requeued() {
    let mut one_host = cluster("");
    let [again, once] = ["", "--no-requeue"].map(|options| submit(&one_host, options, WAITS));
    wait_for_pid(&one_host, "began", 2);
    add_node(&mut one_host, "n2");
    slurm(&one_host, "scontrol", "update NodeName=n1 State=DOWN Reason=smoke");
    wait_for_pid(&one_host, "began", 3);
    assert_eq!(wait_for_job_end(&one_host, &once), "node-failed|0");
    assert_eq!(slurm(&one_host, "sinfo", "-hR -o %N,%t,%E"), "n1,down,smoke");
    release_jobs(&one_host);
    assert_eq!(wait_for_job_end(&one_host, &again), "completed|1");
    run_ok(&one_host, "dcctl", "resume n1");
    wait_for_node_state(&one_host, "n1", "up");
}

#[test]
fn suspended_script_and_its_step_stand_still_until_they_continue() {
    let mut one_host = cluster("");
    fs::write(one_host.path("step"), WAITS).unwrap();
    let step = format!("echo $$ >>began; {} -n 1 sh step", dc_integration::built_path("dcrun").display());
    let (job, cancelled) = (submit(&one_host, "", &step), submit(&one_host, "", WAITS));
    let pids = [1, 2, 3].map(|count| wait_for_pid(&one_host, "began", count));
    run_ok(&one_host, "dcctl", &format!("suspend {job},{cancelled}"));
    until("stopped processes", || pids.into_iter().all(is_stopped).then_some(()));
    one_host.kill_dcsched();
    one_host.start_dcsched();
    one_host.kill("dcd");
    add_node(&mut one_host, "n1");
    assert_eq!(slurm(&one_host, "squeue", "-h -t S -o %T,%r"), "SUSPENDED,None\nSUSPENDED,None");
    assert_eq!(run_ok(&one_host, "dcqueue", &format!("-h -j {job} -o state")), "suspended");
    run_ok(&one_host, "dccancel", &cancelled);
    assert_eq!(wait_for_job_end(&one_host, &cancelled), "cancelled|0");
    release_jobs(&one_host);
    assert_eq!(pids.into_iter().filter(|pid| is_stopped(*pid)).count(), 2);
    slurm(&one_host, "scontrol", &format!("resume {job}"));
    assert_eq!(wait_for_job_end(&one_host, &job), "completed|0");
}

#[test]
fn waiting_script_and_array_get_a_new_size() {
    let mut one_host = cluster("");
    add_node(&mut one_host, "n2");
    slurm(&one_host, "srun", "--version");
    let variables =
        "echo $SLURM_NNODES,$SLURM_CPUS_PER_TASK,$SLURM_MEM_PER_NODE,$SLURM_MEM_PER_CPU,$SLURM_CPUS_ON_NODE";
    let script = submit(
        &one_host,
        "--hold -o script -n 1 -c 1 --mem-per-cpu 10M",
        &format!("{variables}; ./srun echo x"),
    );
    let array = submit(&one_host, "--hold -o array-%a -a 1-2 -c 2", variables);
    slurm(
        &one_host,
        "scontrol",
        &format!("update JobId={script} NumNodes=2 CPUsPerTask=2 MinMemoryNode=100"),
    );
    run_ok(&one_host, "dcctl", &format!("update {array} cpus-per-task=1 mem=50M"));
    let (status, _, error) = one_host.run_captured("dcctl", &["update", &script, "cpus-per-task=3"]);
    assert!(status == 1 && error.contains("core"), "{error}");
    one_host.kill_dcsched();
    one_host.start_dcsched();
    assert_eq!(slurm(&one_host, "squeue", &format!("-h -j {script} -o %D,%C,%m")), "2,4,100M");
    run_ok(&one_host, "dcctl", &format!("release {script} {array}"));
    assert_eq!(wait_for_job_end(&one_host, &script), "completed|0");
    assert_eq!(read(&one_host, "script"), "2,2,100,,2\nx\nx\n");
    wait_for_job_end(&one_host, &array);
    assert_eq!(read(&one_host, "array-2"), "1,1,50,,1\n");
}

#[test]
fn array_gets_a_new_throttle_and_a_held_task() {
    for nodes in ["", "-N 1 --exclusive"] {
        let mut one_host = cluster("");
        add_node(&mut one_host, "n2");
        let job = submit(
            &one_host,
            &format!("-a 1-3%1 {nodes}"),
            &format!("echo $SLURM_ARRAY_TASK_ID >>tasks; {WAITS}"),
        );
        wait_for_pid(&one_host, "began", 1);
        run_ok(&one_host, "dcctl", &format!("hold {job}_2"));
        slurm(&one_host, "scontrol", &format!("update JobId={job} ArrayTaskThrottle=2"));
        wait_for_pid(&one_host, "began", 2);
        assert_eq!(read(&one_host, "tasks"), "1\n3\n");
        release_jobs(&one_host);
        until("the held task", || {
            (slurm(&one_host, "squeue", "-hr -o %i,%r") == format!("{job}_2,JobHeldUser")).then_some(())
        });
        slurm(&one_host, "scontrol", &format!("release {job}_2"));
        assert_eq!(wait_for_job_end(&one_host, &job), ["completed|0"; 4].join(" "));
    }
}

#[test]
fn node_without_a_reboot_program_is_drained_with_the_reason() {
    let one_host = cluster("");
    assert_ne!(one_host.run_captured("dcctl", &["reboot", ""]).0, 0);
    slurm(&one_host, "scontrol", "reboot ASAP reason=kernel n1");
    let reason = "drained|reboot failed: the node has no reboot program";
    until(reason, || run_ok(&one_host, "dcinfo", "-hP -o state,reason").starts_with(reason).then_some(()));
    run_ok(&one_host, "dcctl", "resume n1");
    assert_eq!(wait_for_job_end(&one_host, &submit(&one_host, "", "true")), "completed|0");
}

#[test]
fn dcrun_waits_for_a_new_node_of_a_scheduler_without_a_port() {
    let mut one_host = OneHostCluster::without_nodes();
    one_host.kill_dcsched();
    one_host.configure("[[provider]]\nkind = 'command'\nnodes = 'c1'\nstart = '/bin/true'\nstop = '/bin/true'\ncores = 2\nmemory = '1G'");
    one_host.start_dcsched();
    let mut dcrun = one_host.command("dcrun", &["-n", "2", "true"]).spawn().unwrap();
    wait_for_node_state(&one_host, "c1", "requested");
    add_node(&mut one_host, "c1");
    assert!(dcrun.wait().unwrap().success());
}

#[test]
fn listings_of_queues_show_whom_and_what_they_admit() {
    let one_host = cluster(
        "[[queues]]\nname = 'all'\n[[queues]]\nname = 'few'\nusers = ['@77', '@78']\naccounts = ['a']\n\
         nodes_max = 2\nallocate = 'nodes'\n[[accounts]]\nname = 'a'\nusers = 'all'\n\
         [[qos]]\nname = 'normal'\n[[qos]]\nname = 'long'\nqueues = ['all']\n",
    );
    let shown = slurm(&one_host, "scontrol", "show partition few");
    for part in
        ["AllowGroups=77,78 AllowAccounts=a AllowQos=normal", "MaxNodes=2 ", "OverSubscribe=EXCLUSIVE"]
    {
        assert!(shown.contains(part), "{shown}");
    }
    assert_eq!(slurm(&one_host, "sinfo", "-h -o %g|%h|%s"), "all|NO|1-infinite\n77,78|EXCLUSIVE|1-2");
    let listed = run_ok(&one_host, "dcctl", "queues -nP -o users,accounts,nodes_max,allocate");
    assert_eq!(listed, "|||\n@77,@78|a|2|nodes");
    slurm(&one_host, "sbatch", "-H -A A -q Long --wrap true");
    assert_eq!(slurm(&one_host, "squeue", "-h -o %a,%q"), "a,long");
}

#[test]
fn priority_0_holds_a_job_which_is_eligible_from_its_release() {
    let mut one_host = cluster("");
    run_ok(&one_host, "dcctl", "stop --all");
    let job = submit(&one_host, "", "true");
    slurm(&one_host, "scontrol", &format!("update job={job} priority=0"));
    assert!(slurm(&one_host, "squeue", "-h -o %r").starts_with("JobHeld"));
    let submitted = slurm(&one_host, "sacct", "-nXP -o submit");
    until("the next second", || (run_ok(&one_host, "/bin/date", "+%FT%T") > submitted).then_some(()));
    slurm(&one_host, "scontrol", &format!("update job={job} priority=5"));
    one_host.kill_dcsched();
    one_host.start_dcsched();
    run_ok(&one_host, "dcctl", "start --all");
    assert_eq!(wait_for_job_end(&one_host, &job), "completed|0");
    let times = slurm(&one_host, "sacct", "-nXP -o eligible,start");
    let (eligible, start) = times.split_once('|').unwrap();
    assert!(*submitted < *eligible && eligible <= start, "{submitted} {times}");
}

#[test]
fn script_with_no_kill_outlives_a_down_node_and_a_resume_calls_off_a_reboot() {
    let mut one_host = cluster("");
    add_node(&mut one_host, "n2");
    fs::write(one_host.path("step"), WAITS).unwrap();
    let srun = one_host.path("srun").display().to_string();
    slurm(&one_host, "srun", "--version");
    let script = format!(
        "{srun} -N 2 sh step; {srun} -N 1 -n 1 -w n2 true || {srun} -n 1 printenv SLURMD_NODENAME >next; {WAITS}"
    );
    let job = submit(&one_host, "--no-kill -N 2", &script);
    wait_for_pid(&one_host, "began", 2);
    slurm(&one_host, "scontrol", "update nodename=n2 state=down reason=fan");
    until("the loss of n2", || (slurm(&one_host, "squeue", "-h -o %T,%N") == "RUNNING,n1").then_some(()));
    wait_for_pid(&one_host, "began", 3);
    assert_eq!(fs::read_to_string(one_host.path("next")).unwrap(), "n1\n");
    slurm(&one_host, "scontrol", "update nodename=n2 reason=smoke");
    assert_eq!(slurm(&one_host, "sinfo", "-hR -o %N,%E"), "n2,smoke");

    slurm(&one_host, "scontrol", "reboot asap n1");
    assert!(slurm(&one_host, "sinfo", "-h -n n1 -o %t").ends_with('@'));
    slurm(&one_host, "scontrol", "update nodename=ALL state=res");
    assert_eq!(run_ok(&one_host, "dcctl", "reboot --cancel --all"), "no such node was to be rebooted");
    release_jobs(&one_host);
    assert_eq!(wait_for_job_end(&one_host, &job), "completed|0");
}

#[test]
fn waiting_script_gets_other_nodes() {
    let mut one_host = cluster("");
    add_node(&mut one_host, "n2");
    for (setting, wanted) in
        [("ExcNodeList=n1", "n2"), ("ReqNodeList=n1,n2", "n[1-2]"), ("ReqNodeList=n2", "n2")]
    {
        let job = submit(&one_host, "--hold", "echo $SLURM_JOB_NODELIST >nodes");
        slurm(&one_host, "scontrol", &format!("update job={job} {setting}"));
        run_ok(&one_host, "dcctl", &format!("release {job}"));
        assert_eq!(wait_for_job_end(&one_host, &job), "completed|0");
        assert_eq!(fs::read_to_string(one_host.path("nodes")).unwrap().trim(), wanted, "{setting}");
    }
}

#[test]
fn a_cron_run_that_its_queue_refuses_shows_why() {
    let one_host = cluster("[[queues]]\nname = 'main'\n");
    std::fs::write(one_host.path("table"), "@every 1s true\n").unwrap();
    run_ok(&one_host, "dccron", "table");
    slurm(&one_host, "scontrol", "update PartitionName=main State=DRAIN");
    let is_shown = || run_ok(&one_host, "dcqueue", "--cron").contains("refused: queue main takes no jobs");
    dc_integration::wait::holds_within(dc_integration::DEADLINE, "the reason", is_shown);
}

#[test]
fn task_with_no_kill_outlives_a_down_node_and_gets_it_back() {
    let mut one_host = cluster("");
    add_node(&mut one_host, "n2");
    fs::write(one_host.path("step"), WAITS).unwrap();
    let srun = one_host.path("srun").display().to_string();
    slurm(&one_host, "srun", "--version");
    let script = format!("{srun} -N 2 sh step; {srun} -n 1 printenv SLURMD_NODENAME >next; {WAITS}");
    let job = submit(&one_host, "--no-kill --no-requeue -N 2 -a 1", &script);
    let wait_for_nodes = |wanted: &str| {
        until(wanted, || (slurm(&one_host, "squeue", "-h -t R -o %N") == wanted).then_some(()));
    };
    wait_for_pid(&one_host, "began", 2);
    slurm(&one_host, "scontrol", "update nodename=n2 state=down reason=fan");
    wait_for_pid(&one_host, "began", 3);
    assert_eq!(fs::read_to_string(one_host.path("next")).unwrap(), "n1\n");
    wait_for_nodes("n1");
    slurm(&one_host, "scontrol", "update nodename=n2 state=resume");
    wait_for_nodes("n[1-2]");
    release_jobs(&one_host);
    run_ok(&one_host, "dcctl", &format!("wait {job}"));
}

#[test]
fn script_requeues_itself_at_its_time_limit() {
    let one_host = cluster("");
    let dcctl = dc_integration::built_path("dcctl");
    let script = format!(
        "[ -e again ] && exit 0; touch again; trap '{} requeue $SLURM_JOB_ID; exit 0' TERM; sleep 600 & wait",
        dcctl.display()
    );
    let job = submit(&one_host, "-t 0:03", &script);
    let successor = submit(&one_host, &format!("-d afterok:{job}"), "true");
    assert_eq!(wait_for_job_end(&one_host, &job), "completed|1");
    assert_eq!(wait_for_job_end(&one_host, &successor), "completed|0");
}

#[test]
fn each_run_is_booked_in_the_queue_where_it_ran() {
    let mut one_host = cluster(
        "[[queues]]\nname = 'a'\nnodes = 'n1'\ntime_default = '10m'\n[[queues]]\nname = 'b'\nnodes = 'n2'\ntime_default = '1h'\n",
    );
    let job = submit(&one_host, "-p a,b", WAITS);
    wait_for_pid(&one_host, "began", 1);
    add_node(&mut one_host, "n2");
    run_ok(&one_host, "dcctl", "drain n1");
    run_ok(&one_host, "dcctl", &format!("requeue {job}"));
    wait_for_pid(&one_host, "began", 2);
    release_jobs(&one_host);
    assert_eq!(wait_for_job_end(&one_host, &job), "completed|1");
    let runs = slurm(&one_host, "sacct", "-XDnP -o partition,timelimit,nodelist");
    assert_eq!(runs, "a|00:10:00|n1\nb|01:00:00|n2");
}

#[test]
fn waiting_tasks_are_listed_in_the_queue_of_the_first() {
    let one_host = cluster("[[queues]]\nname = 'a'\nnodes = 'n1'\n[[queues]]\nname = 'b'\nnodes = 'n1'\n");
    let job = submit(&one_host, "-H -p a,b -a 1-2%1", WAITS);
    assert_eq!(slurm(&one_host, "squeue", "-h -t PD -o %P"), "a,b");
    run_ok(&one_host, "dcctl", &format!("release {job}"));
    until("the first task", || (slurm(&one_host, "squeue", "-h -t R -o %P") == "a").then_some(()));
    assert_eq!(slurm(&one_host, "squeue", "-h -t PD -o %P"), "a");
    assert_eq!(slurm(&one_host, "squeue", "-h -p b"), "");
    release_jobs(&one_host);
    run_ok(&one_host, "dcctl", &format!("wait {job}"));
}
