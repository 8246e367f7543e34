//! `--items`: the rate with a compiled worker, with the log, and with awk, each beside the worker alone; and the memory
//! for a million and for ten million items.

use crate::error::BenchError;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, machine, runner, table};
use dc_items::frame;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const FEW_ITEMS: u64 = 1_000_000;
const MANY_ITEMS: u64 = 10_000_000;
const ROUNDS: usize = 5;
const AWK: [&str; 2] = ["awk", "{ print sqrt($1) }"];
const DEADLINE: Duration = Duration::from_secs(300);

const RATE_TARGET: BenchTarget = BenchTarget::at_least("million items a second with a compiled worker", 1.0);
const LOGGED_RATE_TARGET: BenchTarget = BenchTarget::at_least("million items a second with the log", 0.5);
const AWK_RATIO_TARGET: BenchTarget = BenchTarget::at_least("rate through dcrun of awk's own", 0.5);
const MEMORY_GROWTH_TARGET: BenchTarget =
    BenchTarget::at_most("memory for ten million items of that for a million", 1.25);

fn write_items_file(
    settings: &BenchSettings,
    name: &str,
    count: u64,
    put: fn(&mut Vec<u8>, u64),
) -> Result<PathBuf, BenchError> {
    let (path, mut bytes) = (settings.dir.join(name), Vec::new());
    (0..count).for_each(|item| put(&mut bytes, item));
    fs::write(&path, bytes).map_err(BenchError::io("write", &path))?;
    Ok(path)
}

fn put_line(out: &mut Vec<u8>, item: u64) {
    out.extend(format!("{item}\n").bytes());
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let dcrun = settings.dcrun()?;
    let this = std::env::current_exe().map_err(BenchError::io("find", Path::new("this program")))?;
    let frames = write_items_file(settings, "frames", MANY_ITEMS, |out, it| {
        frame::write_frame(out, frame::ITEM_KIND, it, &it.to_le_bytes())
    })?;
    let (few, many) = (
        write_items_file(settings, "few", FEW_ITEMS, put_line)?,
        write_items_file(settings, "many", MANY_ITEMS, put_line)?,
    );
    let by_dcrun = |items: &Path| {
        let mut command = Command::new(&dcrun);
        command.args(["-q", "--bind", "thread", "--items"]).arg(items);
        command.env("XDG_STATE_HOME", &settings.dir).current_dir(&settings.dir);
        command
    };
    let alone = |items: &Path| {
        let mut command = Command::new("sh");
        command.args(["-c", r#"exec "$@" <"$0""#]).arg(items);
        command
    };
    let rate = |command: &mut Command| {
        runner::took(command, DEADLINE).map(|it| MANY_ITEMS as f64 / it.as_secs_f64() / 1e6)
    };
    let memory = |items: &Path| {
        runner::took_with_usage(by_dcrun(items).args(AWK), DEADLINE)
            .map(|(_, it)| it.dcrun.peak_bytes as f64 / 1e6)
    };
    let mut samples: [Vec<f64>; 7] = Default::default();
    for _ in 0..settings.repeats(ROUNDS) {
        let round = [
            rate(alone(&frames).arg(&this).arg("answer"))?,
            rate(by_dcrun(&frames).arg("--frames").arg(&this).arg("answer"))?,
            rate(by_dcrun(&frames).args(["--frames", "--spool", "logged"]).arg(&this).arg("answer"))?,
            rate(alone(&many).args(AWK))?,
            rate(by_dcrun(&many).args(AWK))?,
            memory(&few)?,
            memory(&many)?,
        ];
        samples.iter_mut().zip(round).for_each(|(sample, value)| sample.push(value));
    }
    let [worker, framed, logged, awk, lines, few_mb, many_mb] = samples.map(SortedSample::new);
    println!("Ten million items on {} CPUs, with dcrun's start:", machine::allowed_cpus());
    let row = |name: &str, rate: &SortedSample, alone: &SortedSample| {
        vec![name.to_owned(), rate.shown(2), format!("{:.2}", rate.median() / alone.median())]
    };
    table::print(
        &["", "million a second", "of one worker alone"],
        &[
            row("a compiled worker alone", &worker, &worker),
            row("through dcrun, with frames", &framed, &worker),
            row("the same with the log", &logged, &worker),
            row("awk alone", &awk, &awk),
            row("awk through dcrun", &lines, &awk),
        ],
    );
    println!(
        "dcrun's peak memory: {} MB for a million lines, {} MB for ten million",
        few_mb.shown(1),
        many_mb.shown(1)
    );
    let targets = [
        RATE_TARGET.check_and_print(framed.median(), 2),
        LOGGED_RATE_TARGET.check_and_print(logged.median(), 2),
        AWK_RATIO_TARGET.check_and_print(lines.median() / awk.median(), 2),
        MEMORY_GROWTH_TARGET.check_and_print(many_mb.median() / few_mb.median(), 2),
    ];
    Ok(json!({
        "targets": targets,
        "million_a_second": {
            "worker": worker.to_json(), "frames": framed.to_json(), "logged": logged.to_json(),
            "awk": awk.to_json(), "lines": lines.to_json(),
        },
        "peak_mb": { "million": few_mb.to_json(), "ten_million": many_mb.to_json() },
    }))
}
