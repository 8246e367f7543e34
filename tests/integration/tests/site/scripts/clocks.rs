//! Heads and nodes whose time of day is hours off: time limits, cron entries, charges and the alarm.

use super::failures::outage_lasts;
use super::*;
use dc_integration::WrongClock;

const HOURS_2: i64 = 7200;
const ALARMS: &str = "[alarms]\ncommand = 'echo $DC_ALARM_EVENT $DC_ALARM_CONDITION $DC_ALARM_SUBJECTS >>alarms'\n\
                      hold = \"1s\"\nbackup_age = \"0s\"";

/// Runs something whose processes have this clock.
fn with_clock<T>(small: &mut Small, clock: &WrongClock, run: impl FnOnce(&mut Small) -> T) -> T {
    small.env.extend(clock.env());
    let result = run(small);
    small.env.clear();
    result
}

fn restart_with(small: &mut Small, clock: &WrongClock) {
    small.kill_dcsched();
    with_clock(small, clock, Small::start_dcsched);
}

fn true_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

fn alarms_are(small: &Small, lines: &str) {
    until(lines, || (read(small, "alarms") == lines).then_some(()));
}

fn install(small: &Small, table: &str) {
    fs::write(small.path("table"), table).unwrap();
    ok(small, "dccron", "table");
}

/// The number of jobs with this name.
fn runs(small: &Small, name: &str) -> usize {
    small.rows("dcqueue", &["-a", "-n", name], "jobs").len()
}

fn two_more_runs(small: &Small, name: &str) {
    let before = runs(small, name);
    until("two more runs", || (runs(small, name) >= before + 2).then_some(()));
}

/// A crontab line for this many minutes from the true time.
fn daily_in(minutes: u64, name: &str) -> String {
    let minute = true_ms() / 60_000 + minutes;
    format!("CRON_TZ=UTC\n#DC -J {name}\n{} {} * * * true {name}\n", minute % 60, minute / 60 % 24)
}

#[test]
fn a_reboot_with_a_clock_that_is_ahead_changes_no_jobs_time() {
    let mut small = cluster(ALARMS);
    add_node(&mut small, "n2");
    let (clock, began_ms) = (WrongClock::at(small.path("clock")), true_ms());
    let ended = submit(&small, "", "true");
    end_of(&small, &ended);
    let later = submit(&small, "--begin now+1hour", "true");
    fs::write(small.path("waits"), WAITS).unwrap();
    let jobs = [
        submit(&small, "-t 1h --signal B:USR1@60", WAITS),
        submit(&small, "-t 1h -a 1", WAITS),
        submit(
            &small,
            "-t 1h",
            &format!("{} -t 1h -o none sh waits", dc_integration::built("dcrun").display()),
        ),
    ];
    pid_in(&small, "began", 3);
    clock.set(HOURS_2);
    clock.reboot();
    restart_with(&mut small, &clock);
    alarms_are(&small, "begin clock-wrong scheduler\n");
    assert!(ok(&small, "dcctl", "alarms").contains(" ahead of the cluster's time"));
    assert_eq!(ok(&small, "dcqueue", &format!("-h -j {ended},{later} -o state")), "completed\nwaiting");
    // The correction lasts, whether or not the clock is right at the next start.
    clock.reboot();
    restart_with(&mut small, &clock);
    go(&small);
    for job in jobs {
        assert!(end_of(&small, &job).starts_with("completed|0"));
        let took_ms = true_ms() - began_ms;
        for field in ["elapsed_ms", "core_ms"] {
            assert!(
                booked(&small, &job, field).iter().all(|ms| (1000..took_ms).contains(ms)),
                "{job} {field}"
            );
        }
        assert!(booked(&small, &job, "ended_ms").iter().all(|ms| (began_ms..true_ms() + 2000).contains(ms)));
    }
    assert_eq!(ok(&small, "dcqueue", &format!("-h -j {later} -o state")), "waiting");
    clock.set(0);
    alarms_are(&small, "begin clock-wrong scheduler\nend clock-wrong scheduler\n");
}

#[test]
fn a_reboot_with_a_clock_that_is_behind_lets_no_job_outstay_its_limit() {
    let mut small = cluster("");
    let clock = WrongClock::at(small.path("clock"));
    let job = submit(&small, "-t 6s", WAITS);
    let soon = submit(&small, "--begin now+6", "true");
    pid_in(&small, "began", 1);
    let began_ms = true_ms();
    small.kill_dcsched();
    outage_lasts(7);
    clock.set(-HOURS_2);
    clock.reboot();
    with_clock(&mut small, &clock, Small::start_dcsched);
    assert_eq!([end_of(&small, &job), end_of(&small, &soon)], ["timeout|0", "completed|0"]);
    let took_ms = booked(&small, &job, "ended_ms")[0] - began_ms;
    assert!(booked(&small, &job, "elapsed_ms")[0].abs_diff(took_ms) < 3000 && took_ms >= 6000);
}

#[test]
fn a_clock_that_is_set_while_nodes_disagree_neither_fires_nor_silences_cron() {
    let mut small = cluster(ALARMS);
    let clock = WrongClock::at(small.path("clock"));
    restart_with(&mut small, &clock);
    install(&small, &format!("#DC -J tick\n@every 1s true\n{}", daily_in(60, "daily")));
    two_more_runs(&small, "tick");
    let next = |small: &Small| small.rows("dcqueue", &["--cron", "-n", "daily"], "runs");
    let before = next(&small);
    for ahead_s in [HOURS_2, -HOURS_2, 0] {
        clock.set(ahead_s);
        two_more_runs(&small, "tick");
        // A command on that host has the wrong clock too.
        let soon = with_clock(&mut small, &clock, |small| submit(small, "--begin now+1", "true"));
        assert_eq!(end_of(&small, &soon), "completed|0");
    }
    assert_eq!((next(&small), runs(&small, "daily")), (before, 0));
    alarms_are(&small, "begin clock-wrong scheduler\nend clock-wrong scheduler\n");
    ok(&small, "dccron", "-r");
}

#[test]
fn a_node_with_a_wrong_clock_is_named_and_misleads_nobody() {
    let mut small = Small::without_nodes();
    small.configure(ALARMS);
    ok(&small, "dcctl", "reload");
    let (node, head) = (WrongClock::at(small.path("node")), WrongClock::at(small.path("head")));
    node.set(HOURS_2);
    with_clock(&mut small, &node, |small| add_node(small, "n1"));
    let job = submit(&small, "-t 1h", WAITS);
    pid_in(&small, "began", 1);
    head.reboot();
    restart_with(&mut small, &head);
    alarms_are(&small, "begin clock-wrong n1:node\n");
    go(&small);
    assert_eq!(end_of(&small, &job), "completed|0");
    assert!(booked(&small, &job, "ended_ms")[0].abs_diff(true_ms()) < 600_000);
    node.set(0);
    alarms_are(&small, "begin clock-wrong n1:node\nend clock-wrong n1:node\n");
}

#[test]
fn without_nodes_to_ask_a_clock_that_is_set_is_treated_as_by_cron() {
    let mut small = Small::without_nodes();
    let clock = WrongClock::at(small.path("clock"));
    restart_with(&mut small, &clock);
    install(&small, &format!("#DC -J tick\n@every 1s true\n{}", daily_in(60, "daily")));
    // A run is skipped while the last one waits.
    let two_ticks = || {
        for _ in 0..2 {
            let before = runs(&small, "tick");
            until("a run", || {
                let _ = small.run("dccancel", &["--me"]);
                (runs(&small, "tick") > before).then_some(())
            });
        }
    };
    for (ahead_s, daily_runs) in [(0, 0), (HOURS_2, 1), (0, 1), (HOURS_2, 1)] {
        clock.set(ahead_s);
        two_ticks();
        assert_eq!(runs(&small, "daily"), daily_runs);
    }
    ok(&small, "dccron", "-r");
}
