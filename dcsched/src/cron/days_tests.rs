//! Tests the two day fields of a schedule: new tables follow cronie's rule, tables of earlier releases keep theirs.

use super::schedule::{CronSchedule, to_display_form, to_stored_form};
use super::tables::{CronRunHistory, CronTables, encode_ran_record};
use dc_model::codec::{ByteReader, ByteWriter};
use jiff::Timestamp;

/// Monday, 5 January 2026, noon in UTC.
const START_S: u64 = 1_767_614_400;

fn next_three_dates(mut next: impl FnMut(u64) -> u64) -> String {
    let mut at = START_S;
    let dates = [(); 3].map(|()| {
        at = next(at);
        Timestamp::from_second(at as i64).unwrap().strftime("%a %m-%d").to_string()
    });
    dates.join(", ")
}

#[test]
fn starred_day_field_requires_both_day_fields_to_match() {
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
        let schedule = CronSchedule::parse(&to_stored_form(text), "UTC").unwrap();
        assert_eq!(next_three_dates(|at| schedule.next_run_after(at).unwrap()), wanted, "{text}");
        assert_eq!(to_display_form(&to_stored_form(text)), text);
    }
}

#[test]
fn crontab_of_earlier_release_keeps_its_day_rule() {
    let mut replayed = CronTables::default();
    replayed.apply_installed_record(include_bytes!("../../tests/formats/old/cron.table")).unwrap();
    let mut snapshot = ByteWriter::new();
    replayed.encode(&mut snapshot);
    for mut tables in [replayed, CronTables::decode(&mut ByteReader::new(&snapshot.bytes)).unwrap()] {
        let (uid, index, entry, _) = tables.next_due_run().unwrap();
        assert_eq!(entry.schedule, "0 3 1-7 * */7");
        let found = next_three_dates(|until_s| {
            tables
                .apply_ran_record(
                    &encode_ran_record(uid, index, &CronRunHistory { until_s, ..CronRunHistory::default() })
                        .1,
                )
                .unwrap();
            tables.next_due_s().unwrap()
        });
        assert_eq!(found, "Tue 01-06, Wed 01-07, Sun 01-11");
    }
}
