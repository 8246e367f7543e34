//! The day fields of a table that dccron installs.

#![allow(clippy::unwrap_used)] // A test: what cannot be unwrapped fails it.

use dc_integration::Small;
use std::process::Command;

#[test]
fn a_step_in_one_day_field_restricts_the_other() {
    let mut small = Small::without_nodes();
    small.env.push(("TZ", "UTC".into()));
    let table: String = (0..7).map(|weekday| format!("0 3 */2 * {weekday} true\n")).collect();
    std::fs::write(small.path("table"), table).unwrap();
    assert_eq!(small.said("dccron", &["table"]).0, 0);
    small.kill_dcsched();
    small.start_dcsched();
    let rows = small.said("dcqueue", &["--cron", "-h", "-o", "next,schedule"]).1;
    assert_eq!(rows.lines().count(), 7);
    for row in rows.lines() {
        let (next, weekday) = row.trim().split_once(" 0 3 */2 * ").unwrap();
        let date = Command::new("date").args(["-ud", next, "+%w %d"]).output().unwrap().stdout;
        let date = String::from_utf8(date).unwrap();
        assert!(date.starts_with(weekday) && date.trim().ends_with(['1', '3', '5', '7', '9']), "{row}");
    }
}
