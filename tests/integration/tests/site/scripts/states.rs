//! A job's state names the cause of its end.

use super::*;
use dc_model::wire::EnforcedLimits;

/// A grandchild takes 20 MB and 0.3 s of CPU time, and is never waited for.
const WORKS: &str = "python3 -c \"import time; a = b'x' * 20000000\nwhile time.process_time() < 0.3: pass\n\
                     print(1, file=open('began', 'a'), flush=True); time.sleep(600)\"; true";

#[test]
fn nonzero_script_status_always_means_failed() {
    let mut one_host = cluster("");
    for script in ["exit 124", "exit 143", "exit 253", "kill -TERM $$"] {
        assert_eq!(wait_for_job_end(&one_host, &submit(&one_host, "", script)), "failed|0", "{script}");
        assert_eq!(
            wait_for_job_end(&one_host, &submit(&one_host, "-a 1", script)),
            "failed|0 failed|0",
            "{script}"
        );
    }
    one_host.kill_dcsched();
    one_host.start_dcsched();
    assert_eq!(run_ok(&one_host, "dcqueue", "-h -t failed").lines().count(), 8);
    for location in ["--local", "-q"] {
        let told = format!("echo $DC_NOTIFY_STATE >told{location}");
        one_host.run("dcrun", &[location, "-n", "1", "--notify", &told, "sh", "-c", "exit 124"]);
        assert_eq!(
            until("the notification", || Some(read(&one_host, &format!("told{location}")))
                .filter(|it| !it.is_empty())),
            "failed\n"
        );
    }
}

#[test]
fn stopped_jobs_keep_their_usage_and_a_timeout_is_in_the_output() {
    let one_host = cluster("");
    let stops = [
        ("", "dcctl", "update 1 time=1s", "timeout"),
        ("-a 1", "dcctl", "update 2 time=1s", "timeout"),
        ("", "dccancel", "3", "cancelled"),
        ("-a 1", "dccancel", "4", "cancelled"),
        ("-a 1", "dccancel", "5_1", "cancelled"),
    ];
    for (count, (options, command, args, state)) in (1..).zip(stops) {
        let job = submit(&one_host, &format!("-o out{count} {options}"), WORKS);
        wait_for_pid(&one_host, "began", count);
        run_ok(&one_host, command, args);
        assert_eq!(
            wait_for_job_end(&one_host, &job),
            vec![format!("{state}|0"); 1 + usize::from(!options.is_empty())].join(" ")
        );
        assert!(accounted_values(&one_host, &job, "cpu_ms").iter().all(|ms| *ms >= 250), "{args}");
        assert!(
            accounted_values(&one_host, &job, "peak_bytes").iter().all(|bytes| *bytes >= 20_000_000),
            "{args}"
        );
        assert_eq!(
            read(&one_host, &format!("out{count}")).contains("time limit"),
            state == "timeout",
            "{args}"
        );
    }
}

#[test]
fn a_memory_kill_inside_a_script_does_not_release_afterok() {
    if !dc_host::cgroup::parents::enforceable_on_node(EnforcedLimits::ALL, false).memory {
        dc_test_support::skip!("no control groups with limits can be made here");
        return;
    }
    let one_host = cluster("");
    for (options, by) in [("", ""), ("-a 1", ""), ("", "dcrun -n 1")] {
        let job = submit(
            &one_host,
            &format!("--mem 60M {options}"),
            &format!("{by} dd if=/dev/zero of=/dev/null bs=200M count=1; true"),
        );
        let next = submit(&one_host, &format!("-d afterok:{job}"), "true");
        assert!(wait_for_job_end(&one_host, &job).starts_with("out-of-memory"), "{options} {by}");
        assert_eq!(wait_for_job_end(&one_host, &next), "failed|0");
    }
    assert!(read(&one_host, "dc-1.out").contains("dc: out of memory"));
}

#[test]
fn a_peak_between_two_samples_is_taken_from_the_control_group() {
    if !dc_host::cgroup::parents::enforceable_on_node(EnforcedLimits::ALL, false).memory {
        dc_test_support::skip!("no control groups with limits can be made here");
        return;
    }
    let (one_host, load) = (cluster(""), dc_integration::fixture("load").display().to_string());
    let script = format!(
        "until [ -e start ]; do sleep 0.02; done; {load} 4 30 0 0 &
        until set -- ready.*; [ $# = 4 ]; do :; done; : >go; wait"
    );
    let job = submit(&one_host, "--mem 1G", &script);
    let is_sampled =
        || one_host.json_rows("dcqueue", &[], "jobs")[0]["used"]["memory_bytes"].as_u64() > Some(0);
    dc_integration::until("a sample", || is_sampled().then_some(()));
    std::fs::write(one_host.path("start"), "").unwrap();
    assert!(wait_for_job_end(&one_host, &job).starts_with("completed"));
    let peak_mib =
        one_host.json_rows("dcacct", &["-j", &job], "jobs")[0]["peak_bytes"].as_u64().unwrap() >> 20;
    assert!((114..=128).contains(&peak_mib), "{peak_mib}");
}

#[test]
fn retry_mem_raises_the_request_up_to_the_queues_limit() {
    if !dc_host::cgroup::parents::enforceable_on_node(EnforcedLimits::ALL, false).memory {
        dc_test_support::skip!("no control groups with limits can be made here");
        return;
    }
    let one_host = cluster("[[queues]]\nname = \"small\"\nmemory_max = \"100M\"");
    let take = |by: &str, mib: u32| format!("{by} dd if=/dev/zero of=/dev/null bs={mib}M count=1");
    let jobs = [
        ("--mem 20M", take("", 50), "completed", "--mem=80M"),
        ("--mem-per-cpu 40M -a 1-3", take("", 50), "completed", "--mem-per-cpu=80M"),
        ("--mem 40M", take("dcrun -n 1", 50), "completed", "--mem=80M"),
        ("--mem 40M", take("dcrun --mem ${SLURM_MEM_PER_NODE}M -n 1", 50), "completed", "--mem=80M"),
        ("--mem 40M", take("", 200), "out-of-memory", "--mem=100M"),
    ];
    for (at, (options, script, state, last)) in jobs.into_iter().enumerate() {
        let job = submit(&one_host, &format!("--retry-mem 2 -o out{at} {options}"), &script);
        assert!(wait_for_job_end(&one_host, &job).starts_with(state), "{options} {script}");
        let output = read(&one_host, &format!("out{at}"));
        let notice = output.lines().rfind(|line| line.contains("was out of memory, and this one has"));
        assert!(notice.is_some_and(|line| line.ends_with(last)), "{options}: {output}");
        let (_, runs, _) = one_host.run_captured("dcacct", &["--runs", "-nP", "-o", "state", "-j", &job]);
        assert!(runs.contains("out-of-memory") && !runs.contains("requeued"), "{runs}");
    }
    for (args, why) in [(&[][..], "add --mem"), (&["--mem=1M", "--no-requeue"], "--no-requeue")] {
        let (status, _, err) =
            one_host.run_captured("dcbatch", &[args, &["--retry-mem=2", "--wrap=true"]].concat());
        assert!(status == 125 && err.contains(why), "{err}");
    }
}
