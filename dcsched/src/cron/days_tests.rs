//! Tests the two day fields of a schedule: new tables follow cronie's rule, tables of earlier releases keep theirs.

use super::schedule::{Schedule, shown, stored};
use super::tables::{Past, Tables, ran};
use dc_model::codec::{Reader, Writer};
use jiff::Timestamp;

/// Monday, 5 January 2026, noon in UTC.
const START_S: u64 = 1_767_614_400;

fn dates(mut next: impl FnMut(u64) -> u64) -> String {
    let mut at = START_S;
    let dates = [(); 3].map(|()| {
        at = next(at);
        Timestamp::from_second(at as i64).unwrap().strftime("%a %m-%d").to_string()
    });
    dates.join(", ")
}

#[test]
fn a_day_field_that_begins_with_a_star_must_match_with_the_other() {
    for (text, wanted) in [
        ("0 3 1-7 * */7", "Sun 02-01, Sun 03-01, Sun 04-05"),
        ("0 3 */2 * mon", "Mon 01-19, Mon 02-09, Mon 02-23"),
        ("0 3 */10 * */3", "Sun 01-11, Wed 01-21, Sat 01-31"),
        ("0 3 *,6 * 1", "Mon 01-12, Mon 01-19, Mon 01-26"),
        ("0 3 */10 * *", "Sun 01-11, Wed 01-21, Sat 01-31"),
        ("0 3 1-31/10 * 1", "Sun 01-11, Mon 01-12, Mon 01-19"),
        ("0 3 6,*/10 * 1", "Tue 01-06, Sun 01-11, Mon 01-12"),
        ("@weekly", "Sun 01-11, Sun 01-18, Sun 01-25"),
    ] {
        let schedule = Schedule::parse(&stored(text), "UTC").unwrap();
        assert_eq!(dates(|at| schedule.next(at).unwrap()), wanted, "{text}");
        assert_eq!(shown(&stored(text)), text);
    }
}

#[test]
fn a_table_stored_by_an_earlier_release_keeps_its_days() {
    let mut replayed = Tables::default();
    replayed.on_installed(include_bytes!("../../tests/formats/old/cron.table")).unwrap();
    let mut snapshot = Writer::new();
    replayed.encode(&mut snapshot);
    for mut tables in [replayed, Tables::decode(&mut Reader::new(&snapshot.bytes)).unwrap()] {
        let (uid, index, entry, _) = tables.first().unwrap();
        assert_eq!(entry.schedule, "0 3 1-7 * */7");
        let found = dates(|until_s| {
            tables.on_ran(&ran(uid, index, &Past { until_s, ..Past::default() }).1).unwrap();
            tables.due_s().unwrap()
        });
        assert_eq!(found, "Tue 01-06, Wed 01-07, Sun 01-11");
    }
}
