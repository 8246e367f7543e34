//! Random edits of a table and a program, with failures: each rerun computes exactly the rows that it must.

use super::{Desk, MODEL};
use dc_integration::random::{TestRng, count_from_env};

const VALUES: u64 = 6;

fn words(values: &[u64]) -> String {
    Vec::from_iter(values.iter().map(u64::to_string)).join(" ")
}

fn edit_and_rerun(desk: &Desk, name: &str) {
    let mut random = TestRng::for_test(name);
    let mut rows = vec![1, 2, 3];
    let mut done: Vec<(usize, u64)> = Vec::new();
    let mut factor = 2;
    let rounds = count_from_env("DC_EDITS", 10);
    for round in 0..rounds {
        for _ in 0..random.below(4) {
            let position = random.below(rows.len() as u64) as usize;
            match random.below(5) {
                0 | 1 => rows.insert(position, random.below(VALUES)),
                2 => rows[position] = random.below(VALUES),
                3 if rows.len() > 1 => _ = rows.remove(position),
                _ => rows.rotate_left(position),
            }
        }
        let mut options = if round == 0 { "$SWEEP" } else { "--rerun last" };
        if round > 0 && random.below(6) == 0 {
            factor += 1;
            desk.dir.write("model", MODEL.replace("* 2", &format!("* {factor}")));
            options = "--rerun last --all";
            done.clear();
        }
        let bad = if round + 1 < rounds { random.below(VALUES) } else { VALUES };
        desk.output(&format!(
            "rm -f bad-* out.csv; touch bad-{bad}; printf '%s\\n' x {} >runs.csv",
            words(&rows)
        ));

        let today = Vec::from_iter(rows.iter().copied().enumerate());
        let running = today.iter().filter(|row| !done.contains(row));
        let mut to_compute = Vec::from_iter(running.map(|(_, value)| *value));
        to_compute.sort_unstable();
        done = today.into_iter().filter(|row| row.1 != bad || done.contains(row)).collect();
        let fails = to_compute.contains(&bad);
        let line = match desk.has_queue {
            true => format!("dcrun --detach {options}; dcctl wait last"),
            false => format!("dcrun {options}"),
        };
        let said = desk.run(&line, fails.into());
        assert_eq!(desk.take_computed(), words(&to_compute), "round {round}: {said}");
        if !fails {
            let table = Vec::from_iter(rows.iter().map(|value| format!("{value},{},done", value * factor)));
            assert_eq!(
                desk.output("cat out.csv"),
                format!("x,y,status {}", table.join(" ")),
                "round {round}"
            );
        }
    }
    eprintln!("trust: {name}: {rounds} reruns from seed {}", random.seed());
}

#[test]
fn on_one_machine() {
    edit_and_rerun(&Desk::on_one_machine(), "edits on one machine");
}

#[test]
fn detached_on_a_personal_queue() {
    edit_and_rerun(&Desk::with_personal_queue(), "edits on a personal queue");
}

#[test]
fn on_a_cluster() {
    edit_and_rerun(&Desk::on_cluster(), "edits on a cluster");
}
