//! Heads whose clocks are wrong.

use super::{others, read};
use dc_integration::cluster::{field, rows};
use dc_integration::{Heads, Plan};

#[test]
#[ignore = "three heads; tools/trust runs it"]
fn a_head_with_a_wrong_clock_takes_over_without_harm_and_is_named() {
    let tables = "[alarms]\ncommand = 'true'\nhold = \"1s\"\nbackup_age = \"0s\"".to_owned();
    let plan = Plan { tables, has_wrong_clocks: true, ..Plan::with_heads(1, 1) };
    let Some(heads) = Heads::start("fail-over with wrong clocks", plan) else { return };
    let run = |program: &str, words: &str| heads.ask(0, program).words(words).run().ends_with(0).out;
    let are_wrong = |wanted: &[usize]| {
        let names: Vec<_> = wanted.iter().map(|head| heads.host(*head).name().to_owned()).collect();
        heads.until(&format!("the alarms of {names:?}"), || {
            let alarms = rows(&run("dcctl", "alarms --json"), "alarms");
            let of_clocks = alarms.iter().filter(|row| row["condition"] == "clock-wrong");
            of_clocks.map(|row| field(row, "subject")).eq(names.iter().cloned()).then_some(())
        });
    };
    let script = "echo >began; until [ -e go ]; do sleep 0.1; done";
    heads.ask(0, "dcbatch").words("-t 1h --wrap").arg(script).run().ends_with(0);
    heads.until("the script", || (!read(&heads, "began").is_empty()).then_some(()));
    let first = heads.leader();
    let [ahead, behind] = others(first);
    heads.clock(ahead).set(7200);
    heads.clock(behind).set(-7200);
    are_wrong(&[ahead, behind]);
    for next in [ahead, behind] {
        run("dcctl", &format!("handover {}", heads.host(next).name()));
        assert_eq!(heads.until_settled(), next);
        heads.until_up(&[4]);
        assert_eq!(run("dcqueue", "-h -o state"), "running\n");
    }
    heads.clock(ahead).set(0);
    are_wrong(&[behind]);
    heads.host(behind).power_off();
    heads.until_leader_is_not(behind);
    super::write(&heads, "go", "");
    let ended = || heads.books()?.pop().filter(|row| row["state"] != "running");
    let row = heads.until("the end", ended);
    assert!(row["state"] == "completed" && row["elapsed_ms"].as_u64().unwrap() < 1_800_000, "{row}");
    println!("trust: takeovers with wrong clocks: 3");
}
