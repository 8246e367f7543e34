//! Each file in `scripts/` is an sbatch script. Its `#$` lines are typed on the login host by `play`, and its `#>` lines are
//! the output and the files that a real Slurm gives. `DC_RECORD=1` rewrites those from Slurm; `DC_SCRIPTS=WORD` picks scripts.

use dc_integration::site::BatchSite;
use dc_integration::workspace_root;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SUITE_DIR: &str = "tests/integration/tests/slurm/from_slurm";
/// Slurm's time limits are whole minutes, and it starts a requeued job after two.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(360);

fn scripts(is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let word = std::env::var("DC_SCRIPTS").unwrap_or_default();
    let all = fs::read_dir(workspace_root().join(SUITE_DIR).join("scripts"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let is_picked = |name: &str| is_wanted(name) && word.split(',').any(|word| name.contains(word));
    let mut picked: Vec<_> =
        all.filter(|path| is_picked(path.file_name().unwrap().to_str().unwrap())).collect();
    picked.sort();
    assert!(!picked.is_empty());
    picked
}

fn record(script: &Path, output: &str) {
    let text = fs::read_to_string(script).unwrap();
    let kept = text.lines().filter(|line| !line.starts_with("#>")).map(|line| format!("{line}\n"));
    let recorded = output.lines().map(|line| format!("#> {line}\n"));
    fs::write(script, kept.chain(recorded).collect::<String>()).unwrap();
}

/// Plays the scripts one after another, after these shell commands, and fails with all differences.
fn compare(site: &BatchSite, before: &str, scripts: &[PathBuf]) {
    let _ = site.sh(&format!("$SOURCE/{SUITE_DIR}/prepare")).run().assert_status(0);
    let mut differences = String::new();
    for script in scripts {
        let line = format!("{before}\n$SOURCE/{SUITE_DIR}/play \"$0\"");
        let ended = site.sh(&line).arg(script).start().finish_within(SCRIPT_TIMEOUT);
        if matches!(site, BatchSite::Slurm(_)) && std::env::var_os("DC_RECORD").is_some() {
            record(script, &ended.stdout);
        }
        let text = fs::read_to_string(script).unwrap();
        let wanted: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("#> ")).collect();
        if ended.code != 0 || !ended.stdout.lines().eq(wanted.iter().copied()) {
            let (name, wanted) = (script.file_name().unwrap(), wanted.join("\n"));
            differences +=
                &format!("==== {name:?}: Slurm\n{wanted}\n==== here\n{}{}", ended.stdout, ended.stderr);
            let _ = site.sh("scancel -u root").run();
        }
    }
    assert!(differences.is_empty(), "{differences}");
    println!("trust: sbatch scripts with Slurm's results: {} scripts", scripts.len());
}

#[test]
fn scripts_give_slurms_results() {
    let Some(site) = BatchSite::start_dc("sbatch scripts") else { return };
    compare(&site, "", &scripts(|name| !name.starts_with("slow_")));
}

#[test]
#[ignore = "waits for a time limit of a minute: make trust"]
fn slow_scripts_give_slurms_results() {
    let Some(site) = BatchSite::start_dc("slow sbatch scripts") else { return };
    compare(&site, "", &scripts(|name| name.starts_with("slow_")));
}

#[test]
#[ignore = "needs Lmod, which excludes Environment Modules in Debian: make trust"]
fn scripts_load_modules_with_lmod() {
    let Ok(init) = std::env::var("LMOD_INIT") else {
        dc_test_support::skip!("Lmod is not installed (tools/workflow-tools)");
        return;
    };
    let Some(site) = BatchSite::start_dc("Lmod") else { return };
    let with_modules = scripts(|name| name.starts_with("module_") || name.contains("mpi"));
    compare(&site, &format!("export MODULES_INIT={init:?}"), &with_modules);
}

#[test]
#[ignore = "takes minutes: make trust"]
fn a_real_slurm_gives_the_recorded_results() {
    let Some(site) = BatchSite::start_slurm("sbatch scripts on Slurm") else { return };
    compare(&site, "", &scripts(|_| true));
}
