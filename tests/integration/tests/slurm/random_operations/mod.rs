//! Random operations on all kinds of jobs, under dc and a real Slurm with slurmdbd. `compare.py` has the rules.
//! `DC_RECORD=1 DC_SEQUENCES=8` rewrites the recorded answers from Slurm.

use dc_integration::site::BatchSite;
use dc_integration::slurm::{SlurmCluster, SlurmProctrack};
use dc_integration::{ClusterSpec, TestCluster, workspace_root};
use dc_test_support::random::{TestRng, count_from_env};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

pub const SUITE_DIR: &str = "tests/integration/tests/slurm/random_operations";
/// The two nodes are so large that no job waits for another.
const SLURM_NODES: &str = "NodeName=n[2-3] Sockets=1 CoresPerSocket=96 ThreadsPerCore=1 RealMemory=65536";
const DC_TABLES: &str = "[[queues]]\nname = 'all'\n\
    [[nodes]]\nname = 'n[2-3]'\ntopology = 'synthetic:[numa(memory=64GiB)] core:96 pu:1'\n";
const TIMEOUT: Duration = Duration::from_secs(2 * 3600);

pub fn start_slurm() -> Option<BatchSite> {
    for program in ["slurmdbd", "mariadbd"] {
        if !Path::new("/usr/sbin").join(program).exists() {
            dc_test_support::skip!("random operations: {program} is not installed");
            return None;
        }
    }
    SlurmCluster::start("random operations", SlurmProctrack::Parents, 2, SLURM_NODES)
        .map(|slurm| BatchSite::Slurm(Box::new(slurm)))
}

fn recorded_file() -> PathBuf {
    workspace_root().join(SUITE_DIR).join("slurm.jsonl")
}

fn run_compare(site: &BatchSite, wrapper: &str, arguments: &str, file: &Path) -> String {
    let commands = "\"$(dirname \"$(command -v sbatch)\")\"";
    let line =
        format!("{wrapper} python3 -B \"$SOURCE/{SUITE_DIR}/compare.py\" {commands} \"$0\" {arguments}");
    site.sh(&line).arg(file).start().finish_within(TIMEOUT).assert_status(0).stdout
}

/// A cluster of dc with the nodes of [`start_slurm`].
pub fn start_dc() -> Option<BatchSite> {
    let spec = ClusterSpec {
        first_node: 1,
        scheduler: "min_job_age = '1h'".to_owned(),
        tables: DC_TABLES.to_owned(),
        ..ClusterSpec::new(3, 1).lease_ms(60_000)
    };
    TestCluster::start("random operations", spec).map(BatchSite::with_slurm_commands)
}

fn check_dc(file: &Path) {
    let Some(site) = start_dc() else { return };
    let copy = site.net().shared_dir().join("answers");
    std::fs::copy(file, &copy).unwrap();
    print!("{}", run_compare(&site, "", "check", &copy));
}

#[test]
fn recorded_operations_give_slurms_answers() {
    check_dc(&recorded_file());
}

#[test]
fn the_recorder_notices_values_that_slurm_has_lost() {
    let script = workspace_root().join(SUITE_DIR).join("test_compare.py");
    let output = Command::new("python3").arg("-B").arg(script).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "takes 10 minutes: make trust"]
fn new_operations_give_slurms_answers() {
    let seed = TestRng::for_test("random operations").seed();
    let count = count_from_env("DC_SEQUENCES", 300);
    let Some(slurm) = start_slurm() else { return };
    let file = slurm.net().shared_dir().join("answers");
    let wrapper = format!("\"$SOURCE/{SUITE_DIR}/with-accounting\"");
    print!("{}", run_compare(&slurm, &wrapper, &format!("record {seed} {count}"), &file));
    if std::env::var_os("DC_RECORD").is_some() {
        std::fs::copy(&file, recorded_file()).unwrap();
    }
    check_dc(&file);
}
