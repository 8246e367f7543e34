//! The day fields of a table that dccron installs.

use dc_integration::OneHostCluster;
use std::process::Command;

#[test]
fn cron_step_in_one_day_field_restricts_the_other() {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.env.push(("TZ", "UTC".into()));
    let table: String = (0..7).map(|weekday| format!("0 3 */2 * {weekday} true\n")).collect();
    std::fs::write(cluster.path("table"), table).unwrap();
    assert_eq!(cluster.run_captured("dccron", &["table"]).0, 0);
    cluster.kill_dcsched();
    cluster.start_dcsched();
    let rows = cluster.run_captured("dcqueue", &["--cron", "-h", "-o", "next,schedule"]).1;
    assert_eq!(rows.lines().count(), 7);
    for row in rows.lines() {
        let (next, weekday) = row.trim().split_once(" 0 3 */2 * ").unwrap();
        let date = Command::new("date").args(["-ud", next, "+%w %d"]).output().unwrap().stdout;
        let date = String::from_utf8(date).unwrap();
        assert!(date.starts_with(weekday) && date.trim().ends_with(['1', '3', '5', '7', '9']), "{row}");
    }
}
