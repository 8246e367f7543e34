use super::*;
use dc_model::codec::{ByteLayout, ByteWriter};

const HOLD_TICKS: u64 = 10;

#[derive(Default)]
struct AlarmFixture {
    alarms: ActiveAlarms,
    timers: AlarmHoldTimers,
    now: u64,
}

fn key() -> AlarmKey {
    (AlarmCondition::NodeLost, "n1".to_owned())
}

fn bad_finding() -> Option<HealthFinding> {
    Some(HealthFinding::Bad("why".to_owned()))
}

impl AlarmFixture {
    /// Runs one check per tick and returns the number of alarm changes.
    fn run_checks(&mut self, ticks: u64, findings: &BTreeMap<AlarmKey, HealthFinding>) -> usize {
        let mut count = 0;
        for _ in 0..ticks {
            self.now += 1;
            for change in
                self.timers.process_findings((self.now, self.now), HOLD_TICKS, &self.alarms, findings)
            {
                self.alarms.update(change);
                count += 1;
            }
        }
        count
    }

    fn run_checks_with(&mut self, ticks: u64, finding: Option<HealthFinding>) -> usize {
        self.run_checks(ticks, &finding.map(|it| (key(), it)).into_iter().collect())
    }

    fn report(&mut self) -> Vec<Alarm> {
        let report = self.alarms.next_alarms_to_report();
        report.iter().for_each(|alarm| self.alarms.update(alarm.clone().after_report(self.now)));
        report
    }

    fn apply_event(&mut self, event: &str) {
        match event {
            "bad for `hold`" => self.run_checks_with(HOLD_TICKS + 1, bad_finding()),
            "good for `hold`" => self.run_checks_with(HOLD_TICKS + 1, None),
            "unclear" => self.run_checks_with(3 * HOLD_TICKS, Some(HealthFinding::Unclear)),
            "bad or good for less" => {
                self.run_checks_with(HOLD_TICKS, bad_finding()) + self.run_checks_with(HOLD_TICKS, None)
            }
            "the command has ended" => self.report().len(),
            _ => panic!("no event is called {event}"),
        };
    }
}

#[test]
fn alarm_phases_match_documented_table() {
    let page = include_str!("../../../docs/design/alarm-states.md");
    let table = page.lines().skip_while(|line| !line.starts_with("| phase |"));
    let rows: Vec<Vec<&str>> = table
        .take_while(|line| line.starts_with('|'))
        .map(|line| line.trim_matches('|').split('|').map(str::trim).collect())
        .collect();
    assert_eq!((rows.len(), rows[0].len()), (6, 6));
    let way = ["bad for `hold`", "the command has ended", "good for `hold`"];
    for (steps, row) in rows[2..].iter().enumerate() {
        for (event, wanted) in rows[0].iter().zip(row).skip(1) {
            let mut world = AlarmFixture::default();
            let phase = |world: &AlarmFixture| format!("{:?}", world.alarms.phase(&key())).to_lowercase();
            way[..steps].iter().for_each(|event| world.apply_event(event));
            assert_eq!(phase(&world), row[0]);
            world.apply_event(event);
            assert_eq!(phase(&world), if wanted.is_empty() { row[0] } else { wanted }, "{} {event}", row[0]);
        }
    }
}

#[test]
fn value_oscillating_at_threshold_raises_one_alarm() {
    let mut world = AlarmFixture::default();
    let mut stays_at = |percent| {
        world.run_checks_with(2 * HOLD_TICKS, HealthFinding::from_thresholds(percent, 85, 90, String::new));
        world.report().first().map(|alarm| alarm.phase)
    };
    let reports = [89, 90, 89, 91, 85, 95, 84, 89].map(&mut stays_at);
    assert_eq!(
        reports,
        [None, Some(AlarmPhase::Beginning), None, None, None, None, Some(AlarmPhase::Ending), None]
    );
}

#[test]
fn hold_time_resets_after_unclear_finding_or_restart() {
    for is_restart in [false, true] {
        let mut world = AlarmFixture::default();
        world.run_checks_with(HOLD_TICKS, bad_finding());
        if is_restart {
            world.timers = AlarmHoldTimers::default();
        } else {
            world.run_checks_with(1, Some(HealthFinding::Unclear));
        }
        assert_eq!(
            [world.run_checks_with(HOLD_TICKS, bad_finding()), world.run_checks_with(1, bad_finding())],
            [0, 1]
        );
    }
}

#[test]
fn slow_alarm_command_only_delays_phase_change() {
    let mut world = AlarmFixture::default();
    world.run_checks_with(HOLD_TICKS + 1, bad_finding());
    assert_eq!(world.run_checks_with(HOLD_TICKS + 1, None), 0);
    assert_eq!(world.report()[0].phase, AlarmPhase::Beginning);
    assert_eq!(world.run_checks_with(1, None), 1);
    assert_eq!(world.run_checks_with(1, bad_finding()), 0);
    assert_eq!(world.report()[0].phase, AlarmPhase::Ending);
    assert_eq!(
        [world.run_checks_with(HOLD_TICKS - 1, bad_finding()), world.run_checks_with(1, bad_finding())],
        [0, 1]
    );
}

#[test]
fn alarms_are_reported_in_batches_oldest_first() {
    let mut world = AlarmFixture::default();
    let nodes = (0..=ALARMS_PER_REPORT_MAX).map(|n| (AlarmCondition::NodeLost, format!("n{n}")));
    let all = nodes.chain([(AlarmCondition::NewLeader, "head2".to_owned())]);
    let findings = all.map(|key| (key, HealthFinding::Bad(String::new()))).collect();
    assert_eq!(
        [world.run_checks(1, &findings), world.run_checks(HOLD_TICKS, &findings)],
        [1, ALARMS_PER_REPORT_MAX + 1]
    );
    assert_eq!(world.report()[0].condition, AlarmCondition::NewLeader);
    assert_eq!([(); 3].map(|()| world.report().len()), [ALARMS_PER_REPORT_MAX, 1, 0]);
}

#[test]
fn alarm_encoding_is_stable() {
    let (condition, subject) = key();
    let alarm =
        Alarm { condition, subject, phase: AlarmPhase::On, began_s: 3, changed_s: 4, text: "t".into() };
    let mut w = ByteWriter::new();
    StoredFormat::put(&alarm, &mut w);
    assert_eq!(w.bytes, b"\x01\x02\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x02\0\0\0n1\x01\0\0\0t");
}
