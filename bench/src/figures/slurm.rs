//! dc beside Slurm's own ways, on a real Slurm of four nodes on this machine. `slurm.sh` takes the measurements.

use crate::error::BenchError;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, table};
use dc_integration::slurm::{SlurmCluster, SlurmProctrack};
use serde_json::{Map, Value, json};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(900);
const TASKS: f64 = 10_000.0;
/// The script's names, and whether a measurement is scaled to [`TASKS`].
const ROWS: [(&str, &str, bool); 9] = [
    ("dcrun", "dcrun over all nodes", true),
    ("dcbatch", "dcbatch -W -a", true),
    ("parallel", "GNU parallel, one node", true),
    ("array", "sbatch --array", true),
    ("steps", "srun steps", true),
    ("first", "dcrun to its first rank", false),
    ("srun", "srun -N4 true", false),
    ("shallow", "shallow by dcrun", false),
    ("pmix", "shallow by srun --mpi=pmix", false),
];

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    settings.dcrun()?;
    let bin = settings.bin.canonicalize().map_err(BenchError::io("find", &settings.bin))?;
    dc_integration::commands::use_prebuilt(&bin);
    let Some(slurm) = SlurmCluster::start("dc beside Slurm", SlurmProctrack::Parents, 4, "") else {
        return Ok(Value::Null);
    };
    slurm.write_script("measure", include_str!("slurm.sh"));
    let sizes = if settings.quick { "200 20 2" } else { "10000 200 5" };
    let output =
        slurm.sh(&format!("./measure all {sizes}")).start().finish_within(DEADLINE).assert_status(0).stdout;
    let column = |name: &str, index: usize| {
        let lines = output.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        SortedSample::new(lines.filter_map(|line| line.split(' ').nth(index)?.parse().ok()).collect())
    };
    let each = |name: &str| column(name, 1).median() / column(name, 0).median();

    println!("on Slurm, four nodes of two cores on this machine; tasks are /bin/true, scaled to {TASKS}");
    let (mut rows, mut all) = (Vec::new(), Map::new());
    for (name, title, is_scaled) in ROWS {
        let [count, us, rpcs] = [0, 1, 2].map(|index| column(name, index).median());
        if count.is_nan() {
            println!("skipped: {title}: it is not installed");
            continue;
        }
        let seconds = us / 1e6 * if is_scaled { TASKS / count } else { 1.0 };
        rows.push(vec![title.to_owned(), format!("{seconds:.3}"), count.to_string(), rpcs.to_string()]);
        all.insert(
            name.to_owned(),
            json!({ "seconds": seconds, "measured": count, "rpcs_of_measured": rpcs }),
        );
    }
    table::print(&["", "seconds", "measured", "their RPCs"], &rows);
    let targets = [
        BenchTarget::at_most("RPCs of slurmctld for dcrun", 15.0)
            .check_and_print(column("dcrun", 2).max(), 0),
        BenchTarget::at_most("first rank / srun -N4 true", 2.0)
            .check_and_print(each("first") / each("srun"), 2),
        BenchTarget::at_least("rate of dcbatch's array / Slurm's", 10.0)
            .check_and_print(each("array") / each("dcbatch"), 1),
    ];
    all.insert("targets".to_owned(), json!(targets));
    Ok(Value::Object(all))
}
