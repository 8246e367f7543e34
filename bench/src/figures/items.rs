//! `--items`: the rate with a compiled worker, with the log, and with awk, each beside the worker alone; and the memory
//! for a million and for ten million items.

use crate::error::BenchError;
use crate::statistics::Sample;
use crate::target::Target;
use crate::{Setting, machine, runner, table};
use dc_items::frame;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const FEW: u64 = 1_000_000;
const MANY: u64 = 10_000_000;
const ROUNDS: usize = 5;
const AWK: [&str; 2] = ["awk", "{ print sqrt($1) }"];
const DEADLINE: Duration = Duration::from_secs(300);

const RATE: Target = Target::at_least("million items a second with a compiled worker", 1.0);
const LOGGED_RATE: Target = Target::at_least("million items a second with the log", 0.5);
const OF_AWK: Target = Target::at_least("rate through dcrun of awk's own", 0.5);
const MEMORY: Target = Target::at_most("memory for ten million items of that for a million", 1.25);

fn write(
    setting: &Setting,
    name: &str,
    count: u64,
    put: fn(&mut Vec<u8>, u64),
) -> Result<PathBuf, BenchError> {
    let (path, mut bytes) = (setting.dir.join(name), Vec::new());
    (0..count).for_each(|item| put(&mut bytes, item));
    fs::write(&path, bytes).map_err(BenchError::io("write", &path))?;
    Ok(path)
}

fn put_line(out: &mut Vec<u8>, item: u64) {
    out.extend(format!("{item}\n").bytes());
}

pub fn measure(setting: &Setting) -> Result<Value, BenchError> {
    let dcrun = setting.dcrun()?;
    let this = std::env::current_exe().map_err(BenchError::io("find", Path::new("this program")))?;
    let frames =
        write(setting, "frames", MANY, |out, it| frame::put(out, frame::ITEM, it, &it.to_le_bytes()))?;
    let (few, many) = (write(setting, "few", FEW, put_line)?, write(setting, "many", MANY, put_line)?);
    let by_dcrun = |items: &Path| {
        let mut command = Command::new(&dcrun);
        command.args(["-q", "--bind", "thread", "--items"]).arg(items);
        command.env("XDG_STATE_HOME", &setting.dir).current_dir(&setting.dir);
        command
    };
    let alone = |items: &Path| {
        let mut command = Command::new("sh");
        command.args(["-c", r#"exec "$@" <"$0""#]).arg(items);
        command
    };
    let rate = |command: &mut Command| {
        runner::took(command, DEADLINE).map(|it| MANY as f64 / it.as_secs_f64() / 1e6)
    };
    let memory = |items: &Path| {
        runner::watched(by_dcrun(items).args(AWK), DEADLINE).map(|(_, it)| it.dcrun.peak_bytes as f64 / 1e6)
    };
    let mut samples: [Vec<f64>; 7] = Default::default();
    for _ in 0..setting.repeats(ROUNDS) {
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
    let [worker, framed, logged, awk, lines, few_mb, many_mb] = samples.map(Sample::new);
    println!("Ten million items on {} CPUs, with dcrun's start:", machine::allowed_cpus());
    let row = |name: &str, rate: &Sample, alone: &Sample| {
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
        RATE.judge(framed.median(), 2),
        LOGGED_RATE.judge(logged.median(), 2),
        OF_AWK.judge(lines.median() / awk.median(), 2),
        MEMORY.judge(many_mb.median() / few_mb.median(), 2),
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
