//! The real LAMMPS is killed twice between two restart files. Each of its output files is then that of an undisturbed
//! run, and the data of a fix that stands before `read_data` have survived.

use dc_integration::TestDir;
use std::fs;
use std::path::Path;

const DATA: &str =
    "two atoms\n\n2 atoms\n1 atom types\n0 9 xlo xhi\n0 9 ylo yhi\n0 9 zlo zhi\n\nMasses\n\n1 1\n
Atoms\n\n1 1 4 4 4\n2 1 5.3 4 4\n\nLoads\n\n1 7\n2 3\n";
const INPUT: &str = r#"pair_style lj/cut 2.5
atom_modify map array sort 0 0
fix load all property/atom d_load
read_data data fix load NULL Loads
pair_coeff 1 1 1 1
fix move all nve
compute load all property/atom d_load
variable name string dump
variable x equal x[1]
restart 100 save.*
dump early all atom 10 early.bin
run 30
undump early
dump text all custom 10 ${name}.txt id x c_load
dump binary all custom 10 ${name}.bin id c_load
dump quoted all xyz 10 "two words.xyz"
fix mean all ave/time 2 5 10 v_x file mean.txt
fix lines all print 10 "x is $(v_x:%.5f)" file print.txt screen no # This isn't quoted.
run 120
shell sh stop 1
dump late all atom 20 late.txt
run 100
shell sh stop 2
run 50
if "1 > 0" then quit
print "not reached" file print.txt
"#;
const OUTPUTS: [&str; 7] =
    ["early.bin", "dump.txt", "dump.bin", "two words.xyz", "mean.txt", "print.txt", "late.txt"];
/// Kills LAMMPS once for each argument, when dc has stored as many checkpoints.
const STOP: &str = "[ ! -e stopped.$1 ] || exit 0; touch stopped.$1
    until [ $(find $DC_SPOOL/ckpt -type f ! -name '.*' | wc -l) -ge $1 ]; do sleep 0.02; done; kill -9 $(cat pid)";
/// The first restart is from the last step of a run, and the second from the file of `write_restart`.
const INPUT_BETWEEN_RUNS: &str = r#"fix load all property/atom d_load
read_data data fix load NULL Loads
fix move all nve
variable n equal atoms
fix mean all ave/time 2 5 10 v_n
restart 100 save.*
run 100
print "$(f_mean)" file mean.txt
write_dump all custom snap.txt id vx modify append yes sort id
run 10
write_dump all custom snap.txt id vx modify append yes sort id
shell sh stop 1
velocity all set 1 0 0 sum yes
write_restart save.*
write_dump all custom "two words.txt" id modify sort id
write_dump all custom "two words.txt" id vx modify append yes sort id
run 10
write_dump all custom snap.txt id vx modify append yes sort id
shell sh stop 2
run 10
"#;

/// Compares the outputs of a killed run with those of an undisturbed one, and returns the killed run's directory.
fn compare_runs(lammps: &Path, options: &str, input: &str, outputs: &[&str]) -> TestDir {
    let run = |stop: &str| {
        let test_dir = TestDir::new();
        test_dir.write("data", DATA);
        test_dir.write("in", input);
        test_dir.write("stop", stop);
        test_dir.write_script("lmp", &format!("echo $$ >pid; exec {} \"$@\"", lammps.display()));
        let done = test_dir.dcrun(&format!("--recipe lammps {options} ./lmp -in in")).run().assert_status(0);
        assert_eq!(done.stdout_text().matches("Reading data file").count(), 1, "{}", done.stdout_text());
        test_dir
    };
    let undisturbed = run("");
    let killed = run(STOP);
    for name in outputs {
        let read = |test_dir: &TestDir| fs::read(test_dir.path(name)).unwrap().escape_ascii().to_string();
        assert_eq!(read(&killed), read(&undisturbed), "{name}");
    }
    killed
}

pub fn check(lammps: &Path) {
    let killed = compare_runs(lammps, "--mpi=native", INPUT, &OUTPUTS);
    assert!(killed.path("dump.bin.after-100").exists() && killed.path("print.txt.after-200").exists());
    let killed =
        compare_runs(lammps, "--mpi=native --restarts 3", INPUT_BETWEEN_RUNS, &["snap.txt", "two words.txt"]);
    assert_eq!(fs::read_to_string(killed.path("mean.txt.dc-part1")).unwrap(), "2\n");
}

#[test]
fn lammps_loses_no_frame_and_repeats_none() {
    let lammps = Path::new("/usr/bin/lmp");
    if !lammps.exists() {
        return dc_test_support::skip!("needs lmp: apt-get install lammps");
    }
    check(lammps);
}
