//! Random accounts, users, QOS and jobs, under dc and a real Slurm with slurmdbd. `compare.py` has the rules.
//! `DC_RECORD=1 DC_POLICIES=12` rewrites the recorded answers from Slurm.

use super::random_operations::{self, start_dc, start_slurm};
use dc_integration::site::BatchSite;
use dc_integration::workspace_root;
use dc_test_support::random::{TestRng, count_from_env};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SUITE_DIR: &str = "tests/integration/tests/slurm/random_policies";
const TIMEOUT: Duration = Duration::from_secs(2 * 3600);

fn recorded_file() -> PathBuf {
    workspace_root().join(SUITE_DIR).join("slurm.jsonl")
}

fn run_compare(site: &BatchSite, wrapper: &str, arguments: &str, file: &Path) -> String {
    let line = format!("{wrapper} python3 -B \"$SOURCE/{SUITE_DIR}/compare.py\" \"$0\" {arguments}");
    site.sh(&line).arg(file).start().finish_within(TIMEOUT).assert_status(0).stdout
}

fn check_dc(file: &Path) {
    let Some(site) = start_dc() else { return };
    let copy = site.net().shared_dir().join("answers");
    std::fs::copy(file, &copy).unwrap();
    print!("{}", run_compare(&site, "", "check", &copy));
}

#[test]
fn recorded_policies_admit_and_start_what_slurm_does() {
    check_dc(&recorded_file());
}

#[test]
#[ignore = "takes 10 minutes: make trust"]
fn new_policies_admit_and_start_what_slurm_does() {
    let seed = TestRng::for_test("random policies").seed();
    let count = count_from_env("DC_POLICIES", 60);
    let Some(slurm) = start_slurm() else { return };
    let file = slurm.net().shared_dir().join("answers");
    let wrapper = format!(
        "MORE_SLURM_CONF=AccountingStorageEnforce=limits,qos \"$SOURCE/{}/with-accounting\"",
        random_operations::SUITE_DIR
    );
    print!("{}", run_compare(&slurm, &wrapper, &format!("record {seed} {count}"), &file));
    if std::env::var_os("DC_RECORD").is_some() {
        std::fs::copy(&file, recorded_file()).unwrap();
    }
    check_dc(&file);
}
