//! Heads and nodes whose time of day is hours off: time limits, cron entries, charges and the alarm.

use super::failures::wait_out_outage;
use super::*;
use dc_integration::FakeWallClock;

const HOURS_2: i64 = 7200;
const ALARMS: &str = "[alarms]\ncommand = 'echo $DC_ALARM_EVENT $DC_ALARM_CONDITION $DC_ALARM_SUBJECTS >>alarms'\n\
                      hold = \"1s\"\nbackup_age = \"0s\"";

/// Runs something whose processes have this clock.
fn with_clock<T>(
    cluster: &mut OneHostCluster,
    clock: &FakeWallClock,
    run: impl FnOnce(&mut OneHostCluster) -> T,
) -> T {
    cluster.env.extend(clock.env());
    let result = run(cluster);
    cluster.env.clear();
    result
}

fn restart_with(cluster: &mut OneHostCluster, clock: &FakeWallClock) {
    cluster.kill_dcsched();
    with_clock(cluster, clock, OneHostCluster::start_dcsched);
}

fn true_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

fn wait_for_alarms(cluster: &OneHostCluster, lines: &str) {
    until(lines, || (read(cluster, "alarms") == lines).then_some(()));
}

fn install(cluster: &OneHostCluster, table: &str) {
    fs::write(cluster.path("table"), table).unwrap();
    run_ok(cluster, "dccron", "table");
}

/// The number of jobs with this name.
fn run_count(cluster: &OneHostCluster, name: &str) -> usize {
    cluster.json_rows("dcqueue", &["-a", "-n", name], "jobs").len()
}

fn wait_for_two_more_runs(cluster: &OneHostCluster, name: &str) {
    let before = run_count(cluster, name);
    until("two more runs", || (run_count(cluster, name) >= before + 2).then_some(()));
}

/// A crontab line for this many minutes from the true time.
fn daily_in(minutes: u64, name: &str) -> String {
    let minute = true_ms() / 60_000 + minutes;
    format!("CRON_TZ=UTC\n#DC -J {name}\n{} {} * * * true {name}\n", minute % 60, minute / 60 % 24)
}

#[test]
fn reboot_with_clock_ahead_changes_no_job_time() {
    let mut one_host = cluster(ALARMS);
    add_node(&mut one_host, "n2");
    let (clock, began_ms) = (FakeWallClock::new(one_host.path("clock")), true_ms());
    let ended = submit(&one_host, "", "true");
    wait_for_job_end(&one_host, &ended);
    let later = submit(&one_host, "--begin now+1hour", "true");
    fs::write(one_host.path("waits"), WAITS).unwrap();
    let jobs = [
        submit(&one_host, "-t 1h --signal B:USR1@60", WAITS),
        submit(&one_host, "-t 1h -a 1", WAITS),
        submit(
            &one_host,
            "-t 1h",
            &format!("{} -t 1h -o none sh waits", dc_integration::built_path("dcrun").display()),
        ),
    ];
    wait_for_pid(&one_host, "began", 3);
    clock.set_offset(HOURS_2);
    clock.reboot();
    restart_with(&mut one_host, &clock);
    wait_for_alarms(&one_host, "begin clock-wrong scheduler\n");
    assert!(run_ok(&one_host, "dcctl", "alarms").contains(" ahead of the cluster's time"));
    assert_eq!(
        run_ok(&one_host, "dcqueue", &format!("-h -j {ended},{later} -o state")),
        "completed\nwaiting"
    );
    // The correction lasts, whether or not the clock is right at the next start.
    clock.reboot();
    restart_with(&mut one_host, &clock);
    release_jobs(&one_host);
    for job in jobs {
        assert!(wait_for_job_end(&one_host, &job).starts_with("completed|0"));
        let took_ms = true_ms() - began_ms;
        for field in ["elapsed_ms", "core_ms"] {
            assert!(
                accounted_values(&one_host, &job, field).iter().all(|ms| (1000..took_ms).contains(ms)),
                "{job} {field}"
            );
        }
        assert!(
            accounted_values(&one_host, &job, "ended_ms")
                .iter()
                .all(|ms| (began_ms..true_ms() + 2000).contains(ms))
        );
    }
    assert_eq!(run_ok(&one_host, "dcqueue", &format!("-h -j {later} -o state")), "waiting");
    clock.set_offset(0);
    wait_for_alarms(&one_host, "begin clock-wrong scheduler\nend clock-wrong scheduler\n");
}

#[test]
fn node_that_returns_after_its_lease_corrects_the_date() {
    let mut one_host = cluster(&format!("lease = \"3s\"\n{ALARMS}"));
    let clock = FakeWallClock::new(one_host.path("clock"));
    install(&one_host, &daily_in(60, "early"));
    wait_for_job_end(&one_host, &submit(&one_host, "", "true"));
    one_host.kill_dcsched();
    one_host.kill("dcd");
    clock.set_offset(HOURS_2);
    clock.reboot();
    with_clock(&mut one_host, &clock, OneHostCluster::start_dcsched);
    wait_for_node_state(&one_host, "n1", "lost");
    add_node(&mut one_host, "n1");
    until("the alarm", || read(&one_host, "alarms").contains("begin clock-wrong scheduler").then_some(()));
    assert_eq!(run_count(&one_host, "early"), 0);
}

#[test]
fn reboot_with_clock_behind_extends_no_time_limit() {
    let mut one_host = cluster("");
    let clock = FakeWallClock::new(one_host.path("clock"));
    let job = submit(&one_host, "-t 6s", WAITS);
    let soon = submit(&one_host, "--begin now+6", "true");
    wait_for_pid(&one_host, "began", 1);
    let began_ms = true_ms();
    one_host.kill_dcsched();
    wait_out_outage(7);
    clock.set_offset(-HOURS_2);
    clock.reboot();
    with_clock(&mut one_host, &clock, OneHostCluster::start_dcsched);
    assert_eq!(
        [wait_for_job_end(&one_host, &job), wait_for_job_end(&one_host, &soon)],
        ["timeout|0", "completed|0"]
    );
    let took_ms = accounted_values(&one_host, &job, "ended_ms")[0] - began_ms;
    assert!(accounted_values(&one_host, &job, "elapsed_ms")[0].abs_diff(took_ms) < 3000 && took_ms >= 6000);
}

#[test]
fn clock_jump_that_nodes_dispute_does_not_affect_cron() {
    let mut one_host = cluster(ALARMS);
    let clock = FakeWallClock::new(one_host.path("clock"));
    restart_with(&mut one_host, &clock);
    install(&one_host, &format!("#DC -J tick\n@every 1s true\n{}", daily_in(60, "daily")));
    wait_for_two_more_runs(&one_host, "tick");
    let next = |one_host: &OneHostCluster| one_host.json_rows("dcqueue", &["--cron", "-n", "daily"], "runs");
    let before = next(&one_host);
    for ahead_s in [HOURS_2, -HOURS_2, 0] {
        clock.set_offset(ahead_s);
        wait_for_two_more_runs(&one_host, "tick");
        // A command on that host has the wrong clock too.
        let soon = with_clock(&mut one_host, &clock, |one_host| submit(one_host, "--begin now+1", "true"));
        assert_eq!(wait_for_job_end(&one_host, &soon), "completed|0");
    }
    assert_eq!((next(&one_host), run_count(&one_host, "daily")), (before, 0));
    wait_for_alarms(&one_host, "begin clock-wrong scheduler\nend clock-wrong scheduler\n");
    run_ok(&one_host, "dccron", "-r");
}

#[test]
fn a_node_with_a_wrong_clock_is_named_and_misleads_nobody() {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.configure(ALARMS);
    run_ok(&cluster, "dcctl", "reload");
    let (node, head) = (FakeWallClock::new(cluster.path("node")), FakeWallClock::new(cluster.path("head")));
    node.set_offset(HOURS_2);
    with_clock(&mut cluster, &node, |cluster| add_node(cluster, "n1"));
    let job = submit(&cluster, "-t 1h", WAITS);
    wait_for_pid(&cluster, "began", 1);
    head.reboot();
    restart_with(&mut cluster, &head);
    wait_for_alarms(&cluster, "begin clock-wrong n1:node\n");
    release_jobs(&cluster);
    assert_eq!(wait_for_job_end(&cluster, &job), "completed|0");
    assert!(accounted_values(&cluster, &job, "ended_ms")[0].abs_diff(true_ms()) < 600_000);
    node.set_offset(0);
    wait_for_alarms(&cluster, "begin clock-wrong n1:node\nend clock-wrong n1:node\n");
}

#[test]
fn clock_jump_without_nodes_is_handled_as_cron_does() {
    let mut cluster = OneHostCluster::without_nodes();
    let clock = FakeWallClock::new(cluster.path("clock"));
    restart_with(&mut cluster, &clock);
    install(&cluster, &format!("#DC -J tick\n@every 1s true\n{}", daily_in(60, "daily")));
    // A run is skipped while the last one waits.
    let two_ticks = || {
        for _ in 0..2 {
            let before = run_count(&cluster, "tick");
            until("a run", || {
                let _ = cluster.run("dccancel", &["--me"]);
                (run_count(&cluster, "tick") > before).then_some(())
            });
        }
    };
    for (ahead_s, daily_runs) in [(0, 0), (HOURS_2, 1), (0, 1), (HOURS_2, 1)] {
        clock.set_offset(ahead_s);
        two_ticks();
        assert_eq!(run_count(&cluster, "daily"), daily_runs);
    }
    run_ok(&cluster, "dccron", "-r");
}
