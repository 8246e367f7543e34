//! Heads whose clocks are wrong.

use super::{other_heads, read};
use dc_integration::cluster::{field, rows};
use dc_integration::{ClusterSpec, FailoverCluster};

#[test]
#[ignore = "three heads; tools/trust runs it"]
fn a_head_with_a_wrong_clock_takes_over_without_harm_and_is_named() {
    let tables = "[alarms]\ncommand = 'true'\nhold = \"1s\"\nbackup_age = \"0s\"".to_owned();
    let plan = ClusterSpec { tables, has_wrong_clocks: true, ..ClusterSpec::with_heads(1, 1) };
    let Some(heads) = FailoverCluster::start("fail-over with wrong clocks", plan) else { return };
    let run =
        |program: &str, words: &str| heads.command(0, program).args(words).run().assert_status(0).stdout;
    let are_wrong = |wanted: &[usize]| {
        let names: Vec<_> = wanted.iter().map(|head| heads.host(*head).name().to_owned()).collect();
        heads.wait_for(&format!("the alarms of {names:?}"), || {
            let alarms = rows(&run("dcctl", "alarms --json"), "alarms");
            let of_clocks = alarms.iter().filter(|row| row["condition"] == "clock-wrong");
            of_clocks.map(|row| field(row, "subject")).eq(names.iter().cloned()).then_some(())
        });
    };
    let script = "echo >began; until [ -e go ]; do sleep 0.1; done";
    heads.command(0, "dcbatch").args("-t 1h --wrap").arg(script).run().assert_status(0);
    heads.wait_for("the script", || (!read(&heads, "began").is_empty()).then_some(()));
    let first = heads.leader();
    let [ahead, behind] = other_heads(first);
    heads.clock(ahead).set_offset(7200);
    heads.clock(behind).set_offset(-7200);
    are_wrong(&[ahead, behind]);
    for next in [ahead, behind] {
        run("dcctl", &format!("handover {}", heads.host(next).name()));
        assert_eq!(heads.wait_until_settled(), next);
        heads.wait_until_up(&[4]);
        assert_eq!(run("dcqueue", "-h -o state"), "running\n");
    }
    heads.clock(ahead).set_offset(0);
    are_wrong(&[behind]);
    heads.host(behind).power_off();
    heads.wait_for_new_leader(behind);
    super::write(&heads, "go", "");
    let ended = || heads.accounting_rows()?.pop().filter(|row| row["state"] != "running");
    let row = heads.wait_for("the end", ended);
    assert!(row["state"] == "completed" && row["elapsed_ms"].as_u64().unwrap() < 1_800_000, "{row}");
    println!("trust: takeovers with wrong clocks: 3");
}
