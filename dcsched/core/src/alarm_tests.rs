use super::*;
use dc_model::codec::{Layout, Writer};

const HOLD: u64 = 10;

#[derive(Default)]
struct World {
    alarms: Alarms,
    timers: Timers,
    now: u64,
}

fn key() -> Key {
    (Condition::NodeLost, "n1".to_owned())
}

fn bad() -> Option<Finding> {
    Some(Finding::Bad("why".to_owned()))
}

impl World {
    /// Runs one check per tick and returns the number of alarm changes.
    fn find(&mut self, ticks: u64, findings: &BTreeMap<Key, Finding>) -> usize {
        let mut count = 0;
        for _ in 0..ticks {
            self.now += 1;
            for change in self.timers.check((self.now, self.now), HOLD, &self.alarms, findings) {
                self.alarms.update(change);
                count += 1;
            }
        }
        count
    }

    fn find_one(&mut self, ticks: u64, finding: Option<Finding>) -> usize {
        self.find(ticks, &finding.map(|it| (key(), it)).into_iter().collect())
    }

    fn report(&mut self) -> Vec<Alarm> {
        let report = self.alarms.next_report();
        report.iter().for_each(|alarm| self.alarms.update(alarm.clone().reported(self.now)));
        report
    }

    fn on(&mut self, event: &str) {
        match event {
            "bad for `hold`" => self.find_one(HOLD + 1, bad()),
            "good for `hold`" => self.find_one(HOLD + 1, None),
            "unclear" => self.find_one(3 * HOLD, Some(Finding::Unclear)),
            "bad or good for less" => self.find_one(HOLD, bad()) + self.find_one(HOLD, None),
            "the command has ended" => self.report().len(),
            _ => panic!("no event is called {event}"),
        };
    }
}

#[test]
fn alarms_change_as_the_document_says() {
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
            let mut world = World::default();
            let phase = |world: &World| format!("{:?}", world.alarms.phase(&key())).to_lowercase();
            way[..steps].iter().for_each(|event| world.on(event));
            assert_eq!(phase(&world), row[0]);
            world.on(event);
            assert_eq!(phase(&world), if wanted.is_empty() { row[0] } else { wanted }, "{} {event}", row[0]);
        }
    }
}

#[test]
fn a_value_that_wavers_gives_one_alarm() {
    let mut world = World::default();
    let mut stays_at = |percent| {
        world.find_one(2 * HOLD, Finding::of(percent, 85, 90, String::new));
        world.report().first().map(|alarm| alarm.phase)
    };
    let reports = [89, 90, 89, 91, 85, 95, 84, 89].map(&mut stays_at);
    assert_eq!(reports, [None, Some(Phase::Beginning), None, None, None, None, Some(Phase::Ending), None]);
}

#[test]
fn an_interruption_or_a_restart_begins_the_hold_time_again() {
    for is_restart in [false, true] {
        let mut world = World::default();
        world.find_one(HOLD, bad());
        if is_restart {
            world.timers = Timers::default();
        } else {
            world.find_one(1, Some(Finding::Unclear));
        }
        assert_eq!([world.find_one(HOLD, bad()), world.find_one(1, bad())], [0, 1]);
    }
}

#[test]
fn a_slow_command_delays_a_change_and_no_more() {
    let mut world = World::default();
    world.find_one(HOLD + 1, bad());
    assert_eq!(world.find_one(HOLD + 1, None), 0);
    assert_eq!(world.report()[0].phase, Phase::Beginning);
    assert_eq!(world.find_one(1, None), 1);
    assert_eq!(world.find_one(1, bad()), 0);
    assert_eq!(world.report()[0].phase, Phase::Ending);
    assert_eq!([world.find_one(HOLD - 1, bad()), world.find_one(1, bad())], [0, 1]);
}

#[test]
fn many_alarms_share_a_report_and_the_oldest_goes_first() {
    let mut world = World::default();
    let nodes = (0..=REPORT_MAX).map(|n| (Condition::NodeLost, format!("n{n}")));
    let all = nodes.chain([(Condition::NewLeader, "head2".to_owned())]);
    let findings = all.map(|key| (key, Finding::Bad(String::new()))).collect();
    assert_eq!([world.find(1, &findings), world.find(HOLD, &findings)], [1, REPORT_MAX + 1]);
    assert_eq!(world.report()[0].condition, Condition::NewLeader);
    assert_eq!([(); 3].map(|()| world.report().len()), [REPORT_MAX, 1, 0]);
}

#[test]
fn the_stored_bytes_stay() {
    let (condition, subject) = key();
    let alarm = Alarm { condition, subject, phase: Phase::On, began_s: 3, changed_s: 4, text: "t".into() };
    let mut w = Writer::new();
    Stored::put(&alarm, &mut w);
    assert_eq!(w.bytes, b"\x01\x02\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x02\0\0\0n1\x01\0\0\0t");
}
