//! Launches per second with a control group for each rank, compared with the same job without.

use crate::error::BenchError;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, runner};
use serde_json::{Value, json};
use std::process::Command;
use std::time::Duration;

const SUBTASK_COUNT: &str = "3000";
const TARGETS: [(&str, BenchTarget); 2] = [
    ("cores", BenchTarget::at_least("launches a second with cores enforced, of those without", 0.9)),
    ("all", BenchTarget::at_least("launches a second with cores and memory enforced, of those without", 0.7)),
];
const DEADLINE: Duration = Duration::from_secs(300);

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let run = |enforce: &str, args: &[&str]| {
        let mut command = Command::new(settings.dcrun()?);
        command.args(["-q", "--mem", "100M"]).args(args).env("DC_ENFORCE", enforce);
        runner::took(command.env("XDG_STATE_HOME", &settings.dir), DEADLINE)
    };
    if ["cores", "memory"]
        .iter()
        .any(|what| run(what, &["grep", "-q", "[.]rank$", "/proc/self/cgroup"]).is_err())
    {
        println!("not measured: no control groups with limits can be made here");
        return Ok(json!({ "targets": [] }));
    }
    println!("dcrun -n {SUBTASK_COUNT} --mem 100M /bin/true, with DC_ENFORCE beside without:");
    let took = |enforce| run(enforce, &["-n", SUBTASK_COUNT, "/bin/true"]);
    let mut targets = Vec::new();
    for (enforce, target) in TARGETS {
        let pair = |_| Ok(took("none")?.div_duration_f64(took(enforce)?));
        let ratio =
            SortedSample::new((0..settings.repeats(5)).map(pair).collect::<Result<Vec<_>, BenchError>>()?);
        println!("{enforce}: {}", ratio.shown(3));
        targets.push(target.check_and_print(ratio.median(), 3));
    }
    Ok(json!({ "targets": targets }))
}
