//! Random sbatch headers and srun lines on unequal nodes with imitated GPUs, under dc and a real Slurm. `compare.py`
//! has the rules. `DC_RECORD=1 DC_REQUESTS=40` rewrites the recorded results from Slurm.

use dc_integration::site::BatchSite;
use dc_integration::slurm::{SlurmCluster, SlurmProctrack};
use dc_integration::{ClusterSpec, TestCluster, workspace_root};
use dc_test_support::random::{TestRng, count_from_env};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SUITE_DIR: &str = "tests/integration/tests/slurm/random_requests";
/// Each node's name, cores, GiB, type of GPU and number of GPUs.
const NODES: [(&str, u32, u32, &str, usize); 4] =
    [("n2", 4, 4, "", 0), ("n3", 6, 12, "", 0), ("n4", 8, 16, "a100", 4), ("n5", 4, 8, "t4", 2)];
const TIMEOUT: Duration = Duration::from_secs(2 * 3600);

fn start_slurm(threads: u32) -> Option<BatchSite> {
    let (mut conf, mut gres) = ("EnforcePartLimits=ALL\nGresTypes=gpu".to_owned(), String::new());
    for (name, cores, gib, model, gpus) in NODES {
        conf += &format!(
            "\nNodeName={name} Sockets=1 CoresPerSocket={cores} ThreadsPerCore={threads} RealMemory={}",
            gib << 10
        );
        conf.extend((gpus > 0).then(|| format!(" Gres=gpu:{model}:{gpus}")));
        for file in &["null", "zero", "full", "random"][..gpus] {
            gres += &format!("NodeName={name} Name=gpu Type={model} File=/dev/{file}\n");
        }
    }
    SlurmCluster::start_with(
        "random requests",
        SlurmProctrack::Parents,
        NODES.len(),
        &conf,
        &[("gres.conf", &gres)],
    )
    .map(|slurm| BatchSite::Slurm(Box::new(slurm)))
}

pub fn start_dc(threads: u32) -> Option<BatchSite> {
    let mut tables = "[[queues]]\nname = 'all'\nmemory_default = '500M/cpu'\n".to_owned();
    for (name, cores, gib, model, gpus) in NODES {
        tables += &format!(
            "[[nodes]]\nname = '{name}'\ntopology = 'synthetic:[numa(memory={gib}GiB)] core:{cores} pu:{threads}'\n"
        );
        tables.extend((gpus > 0).then(|| format!("resources = 'gpu:{model}:{gpus}'\n")));
    }
    let scheduler = format!("cpu = '{}'", if threads > 1 { "thread" } else { "core" });
    let spec = ClusterSpec {
        first_node: 1,
        scheduler,
        tables,
        ..ClusterSpec::new(NODES.len() + 1, 1).lease_ms(60_000)
    };
    TestCluster::start("random requests", spec).map(BatchSite::with_slurm_commands)
}

fn recorded_file(threads: u32) -> PathBuf {
    workspace_root().join(SUITE_DIR).join(if threads > 1 {
        "slurm_threads.jsonl"
    } else {
        "slurm_cores.jsonl"
    })
}

fn run_compare(site: &BatchSite, arguments: &str, file: &Path) -> String {
    let line = format!("python3 -B \"$SOURCE/{SUITE_DIR}/compare.py\" \"$0\" {arguments}");
    site.sh(&line).arg(file).start().finish_within(TIMEOUT).assert_status(0).stdout
}

fn check_dc(threads: u32, file: &Path) {
    let Some(site) = start_dc(threads) else { return };
    let copy = site.net().shared_dir().join("results");
    std::fs::copy(file, &copy).unwrap();
    print!("{}", run_compare(&site, &format!("check {threads}"), &copy));
}

#[test]
fn recorded_requests_give_slurms_results_with_cores() {
    check_dc(1, &recorded_file(1));
}

#[test]
fn recorded_requests_give_slurms_results_with_threads() {
    check_dc(2, &recorded_file(2));
}

#[test]
#[ignore = "takes 20 minutes: make trust"]
fn new_requests_give_slurms_results() {
    let (seed, count) =
        (TestRng::for_test("random requests").seed(), count_from_env("DC_REQUESTS", 1000) / 2);
    let compare = |threads: u32, first_seed: u64| {
        let Some(slurm) = start_slurm(threads) else { return };
        let file = slurm.net().shared_dir().join("results");
        run_compare(&slurm, &format!("record {first_seed} {count}"), &file);
        if std::env::var_os("DC_RECORD").is_some() {
            std::fs::copy(&file, recorded_file(threads)).unwrap();
        }
        check_dc(threads, &file);
    };
    std::thread::scope(|scope| {
        scope.spawn(|| compare(1, seed));
        compare(2, seed.wrapping_add(count));
    });
}
