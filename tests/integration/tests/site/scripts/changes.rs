//! Changes of dc.toml and of jobs.

use super::*;

#[test]
fn jobs_are_held_while_their_queue_or_account_is_missing() {
    for (what, option, users) in
        [("queue", "-p", ""), ("account", "-A", &format!("users = [\"{}\"]", nix::unistd::getuid()))]
    {
        let table = |name| format!("[[{what}s]]\nname = \"{name}\"\n{users}\n");
        let mut one_host = cluster(&(table("stays") + &table("goes")));
        let running = submit(&one_host, &format!("-c 2 {option} goes"), WAITS);
        let [moved, kept] = [(); 2].map(|()| submit(&one_host, &format!("{option} goes"), "true"));
        wait_for_pid(&one_host, "began", 1);
        one_host.configure(&table("stays"));
        assert!(
            run_ok(&one_host, "dcctl", "reload")
                .contains(&format!("are held: {what} goes is not in dc.toml"))
        );
        one_host.kill_dcsched();
        one_host.start_dcsched();
        release_jobs(&one_host);
        assert_eq!(wait_for_job_end(&one_host, &running), "completed|0");
        run_ok(&one_host, "dcctl", &format!("update {moved} {what}=stays"));
        assert_eq!(wait_for_job_end(&one_host, &moved), "completed|0");
        assert!(run_ok(&one_host, "dcqueue", &format!("-h -j {kept} -o reason")).starts_with("held"));
        one_host.configure(&(table("stays") + &table("goes")));
        run_ok(&one_host, "dcctl", "reload");
        assert_eq!(wait_for_job_end(&one_host, &kept), "completed|0");
    }
}

#[test]
fn a_running_script_and_a_running_task_are_extended() {
    let mut one_host = cluster("");
    add_node(&mut one_host, "n2");
    let jobs = ["-t 6s", "-t 6s -a 1-2%1"].map(|options| submit(&one_host, options, WAITS));
    wait_for_pid(&one_host, "began", 2);
    run_ok(&one_host, "dcctl", "update 1,2 time=1h");
    assert_eq!(wait_for_job_end(&one_host, &submit(&one_host, "-t 7s", WAITS)), "timeout|0");
    release_jobs(&one_host);
    assert!(jobs.iter().all(|job| wait_for_job_end(&one_host, job).starts_with("completed|0")));
    assert_eq!(one_host.json_rows("dcacct", &["-j", "2"], "jobs")[2]["limit_ms"], 3_600_000);
}

#[test]
fn raised_job_overtakes_other_jobs_of_its_owner() {
    let one_host = cluster("");
    submit(&one_host, "-c 2", WAITS);
    (2..=4).for_each(|_| _ = submit(&one_host, "-c 2", "echo $DC_JOB_ID >>order"));
    run_ok(&one_host, "dcctl", "update 4 priority=100000");
    assert!(run_ok(&one_host, "dcctl", "explain 4").contains("100000 by an operator"));
    release_jobs(&one_host);
    wait_for_job_end(&one_host, "3");
    assert_eq!(read(&one_host, "order"), "4\n2\n3\n");
}

#[test]
fn a_held_array_finishes_its_running_task_and_frees_its_nodes() {
    for nodes in ["", "-N 2"] {
        let mut one_host = cluster("");
        add_node(&mut one_host, "n2");
        let job = submit(&one_host, &format!("-a 1-3%1 {nodes}"), WAITS);
        wait_for_pid(&one_host, "began", 1);
        run_ok(&one_host, "dcctl", "hold 1");
        release_jobs(&one_host);
        assert_eq!(
            wait_for_job_end(&one_host, &submit(&one_host, "-N 2 --exclusive", "true")),
            "completed|0"
        );
        assert_eq!(["began", "ended"].map(|name| read(&one_host, name).lines().count()), [1, 1]);
        run_ok(&one_host, "dcctl", "release 1");
        assert_eq!(wait_for_job_end(&one_host, &job), ["completed|0"; 4].join(" "));
    }
}
