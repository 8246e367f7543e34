//! Changes of dc.toml and of jobs.

use super::*;

#[test]
fn jobs_are_held_while_their_queue_or_account_is_missing() {
    for (what, option, users) in
        [("queue", "-p", ""), ("account", "-A", &format!("users = [\"{}\"]", nix::unistd::getuid()))]
    {
        let table = |name| format!("[[{what}s]]\nname = \"{name}\"\n{users}\n");
        let mut small = cluster(&(table("stays") + &table("goes")));
        let running = submit(&small, &format!("-c 2 {option} goes"), WAITS);
        let [moved, kept] = [(); 2].map(|()| submit(&small, &format!("{option} goes"), "true"));
        pid_in(&small, "began", 1);
        small.configure(&table("stays"));
        assert!(ok(&small, "dcctl", "reload").contains(&format!("are held: {what} goes is not in dc.toml")));
        small.kill_dcsched();
        small.start_dcsched();
        go(&small);
        assert_eq!(end_of(&small, &running), "completed|0");
        ok(&small, "dcctl", &format!("update {moved} {what}=stays"));
        assert_eq!(end_of(&small, &moved), "completed|0");
        assert!(ok(&small, "dcqueue", &format!("-h -j {kept} -o reason")).starts_with("held"));
        small.configure(&(table("stays") + &table("goes")));
        ok(&small, "dcctl", "reload");
        assert_eq!(end_of(&small, &kept), "completed|0");
    }
}

#[test]
fn a_running_script_and_a_running_task_are_extended() {
    let mut small = cluster("");
    add_node(&mut small, "n2");
    let jobs = ["-t 6s", "-t 6s -a 1-2%1"].map(|options| submit(&small, options, WAITS));
    pid_in(&small, "began", 2);
    ok(&small, "dcctl", "update 1,2 time=1h");
    assert_eq!(end_of(&small, &submit(&small, "-t 7s", WAITS)), "timeout|0");
    go(&small);
    assert!(jobs.iter().all(|job| end_of(&small, job).starts_with("completed|0")));
    assert_eq!(small.rows("dcacct", &["-j", "2"], "jobs")[2]["limit_ms"], 3_600_000);
}

#[test]
fn a_raised_job_passes_its_owners_others() {
    let small = cluster("");
    submit(&small, "-c 2", WAITS);
    (2..=4).for_each(|_| _ = submit(&small, "-c 2", "echo $DC_JOB_ID >>order"));
    ok(&small, "dcctl", "update 4 priority=100000");
    assert!(ok(&small, "dcctl", "explain 4").contains("100000 by an operator"));
    go(&small);
    end_of(&small, "3");
    assert_eq!(read(&small, "order"), "4\n2\n3\n");
}

#[test]
fn a_held_array_finishes_its_running_task_and_frees_its_nodes() {
    for nodes in ["", "-N 2"] {
        let mut small = cluster("");
        add_node(&mut small, "n2");
        let job = submit(&small, &format!("-a 1-3%1 {nodes}"), WAITS);
        pid_in(&small, "began", 1);
        ok(&small, "dcctl", "hold 1");
        go(&small);
        assert_eq!(end_of(&small, &submit(&small, "-N 2 --exclusive", "true")), "completed|0");
        assert_eq!(["began", "ended"].map(|name| read(&small, name).lines().count()), [1, 1]);
        ok(&small, "dcctl", "release 1");
        assert_eq!(end_of(&small, &job), ["completed|0"; 4].join(" "));
    }
}
