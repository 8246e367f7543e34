//! 200 trivial Python subtasks that import numpy: a process for each, processes that call `dcspool.next()`, and Python's
//! own process pool.

use crate::error::BenchError;
use crate::statistics::SortedSample;
use crate::target::BenchTarget;
use crate::{BenchSettings, machine, runner, table};
use serde_json::{Value, json};
use std::process::Command;
use std::time::Duration;

const SUBTASKS: &str = "200";
const ROUNDS: usize = 7;
const POOL_RATIO_TARGET: BenchTarget = BenchTarget::at_most("time with dc_next of the pool's", 2.0);
const DEADLINE: Duration = Duration::from_secs(300);

const PROCESS_PER_SUBTASK_SCRIPT: &str = "import numpy, os\nprint(numpy.sqrt(int(os.environ['DC_SUBTASK'])))";
const PERSISTENT_WORKER_SCRIPT: &str =
    "import numpy, dcspool\nwhile dcspool.next():\n    print(numpy.sqrt(dcspool.subtask()))";
const PROCESS_POOL_SCRIPT: &str = "import concurrent.futures, sys
def task(n):
    import numpy
    return float(numpy.sqrt(n))
with concurrent.futures.ProcessPoolExecutor(int(sys.argv[2])) as pool:
    print(*pool.map(task, range(int(sys.argv[1]))), sep='\\n')";

/// Without its cache, Python would compile numpy in each run, which hides the difference that is measured.
fn cache_bytecode(command: &mut Command, settings: &BenchSettings) {
    command.env("PYTHONPYCACHEPREFIX", &settings.dir).env_remove("PYTHONDONTWRITEBYTECODE");
}

pub fn measure(settings: &BenchSettings) -> Result<Value, BenchError> {
    let has_numpy =
        |python: &&str| runner::took(Command::new(python).args(["-c", "import numpy"]), DEADLINE).is_ok();
    let python = ["python3", "/usr/bin/python3"].into_iter().find(has_numpy).unwrap_or("python3");
    let (dcrun, cpus) = (settings.dcrun()?, machine::allowed_cpus().to_string());
    println!("{SUBTASKS} Python subtasks that import numpy, on {cpus} CPUs:");
    let by_dcrun = |kernel: &str| {
        let mut command = Command::new(&dcrun);
        command.args(["-q", "-n", SUBTASKS, "--bind", "thread", python, "-c", kernel]);
        command.env("XDG_STATE_HOME", &settings.dir).env("DC_LIB", dcrun.with_file_name("libdcspool.so"));
        command.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/../python"));
        cache_bytecode(&mut command, settings);
        runner::took(&mut command, DEADLINE).map(|took| took.as_secs_f64())
    };
    let (mut persistent, mut pool) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        persistent.push(by_dcrun(PERSISTENT_WORKER_SCRIPT)?);
        let mut command = Command::new(python);
        command.args(["-c", PROCESS_POOL_SCRIPT, SUBTASKS, &cpus]);
        cache_bytecode(&mut command, settings);
        pool.push(runner::took(command.env("OMP_NUM_THREADS", "1"), DEADLINE)?.as_secs_f64());
    }
    let (each, persistent, pool) = (
        by_dcrun(PROCESS_PER_SUBTASK_SCRIPT)?,
        SortedSample::new(persistent).median(),
        SortedSample::new(pool).median(),
    );
    let row =
        |name: &str, took: f64| vec![name.to_owned(), format!("{took:.3}"), format!("{:.2}", took / pool)];
    table::print(
        &["", "s", "of the pool's"],
        &[
            row("ProcessPoolExecutor", pool),
            row("dcrun, with dc_next", persistent),
            row("dcrun, a process each", each),
        ],
    );
    Ok(
        json!({ "targets": [POOL_RATIO_TARGET.check_and_print(persistent / pool, 2)], "pool_s": pool, "next_s": persistent, "each_s": each }),
    )
}
