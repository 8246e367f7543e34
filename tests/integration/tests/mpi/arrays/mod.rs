//! Kernels with named arrays give the bits of a serial run, whatever their ranks and restarts.

mod manual;
mod order_of_calls;
mod serial;

use dc_integration::random::{TestRng, count_from_env};
use dc_integration::{ClusterSpec, TestCluster, TestDir, built_path, until, workspace_root};
use serial::Problem;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Where dcrun runs: on one machine, or on hosts with their own disks.
enum Site {
    OneMachine(TestDir),
    Hosts(Box<TestCluster>),
}

impl Site {
    fn path(&self, name: &str) -> PathBuf {
        match self {
            Self::OneMachine(dir) => dir.path(name),
            Self::Hosts(cluster) => cluster.net.shared_dir().join(name),
        }
    }

    /// Returns the standard output.
    #[track_caller]
    fn dcrun(&self, arguments: &str, status: i32) -> String {
        eprintln!("dcrun {arguments}");
        match self {
            Self::OneMachine(dir) => dir
                .dcrun(arguments)
                .env("DC_CHECKPOINT_INTERVAL", "0")
                .run()
                .assert_status(status)
                .stdout_text(),
            Self::Hosts(cluster) => {
                let command = cluster.command(0, "dcrun").args(arguments);
                command.env("DC_CHECKPOINT_INTERVAL", "0").run().assert_status(status).stdout
            }
        }
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    #[track_caller]
    fn assert_solution(&self, problem: &Problem, first: usize, last: usize) {
        assert!(fs::read(self.path("u.raw")).unwrap() == problem.solution(first, last), "{problem:?}");
    }
}

/// Returns false if that MPI is not installed.
fn compile(mpi: &str, source: &Path, program: &Path) -> bool {
    let compiler = format!("mpicc.{mpi}");
    if dc_test_support::skip::lacks_programs(&[&compiler]) {
        return false;
    }
    let mut command = Command::new(compiler);
    command
        .args(["-std=c99", "-Wall", "-Wextra", "-Werror", "-I"])
        .arg(workspace_root().join("spool/capi/include"));
    command.arg(source).arg(built_path("libdcspool.a")).args(["-lm", "-lpthread", "-ldl", "-o"]).arg(program);
    assert!(command.status().unwrap().success());
    true
}

fn build_stencil(mpi: &str, site: &Site) -> bool {
    compile(
        mpi,
        &workspace_root().join("tests/integration/tests/mpi/arrays/stencil.c"),
        &site.path("stencil"),
    )
}

/// A job is killed, stopped twice and resumed on other ranks. A second job goes on from its last state.
fn disturb_and_chain(site: &Site, random: &mut TestRng, is_mesh: bool) {
    let problem = Problem::random(random, is_mesh);
    site.write(problem.file_name(), &problem.file_text());
    let ranks = [(); 4].map(|()| 1 + random.below(4));
    let splits = [(); 2].map(|()| ["", "--split 5", "--rebalance"][random.below(3) as usize]);
    let sharing = if matches!(site, Site::OneMachine(_)) { "--oversubscribe" } else { "" };
    let job =
        format!("{sharing} --restart-on signal --save-state first {} {}", splits[0], problem.command(8));
    let job = if random.below(2) == 0 { format!("--continue job {job}") } else { job };
    let resume = if job.starts_with("--continue") { &job } else { "--resume" };
    ["kill-3", "fail-5", "fail-7"].iter().for_each(|name| site.write(name, ""));
    site.dcrun(&format!("-n {} {job}", ranks[0]), 3);
    for (ranks, step, status) in [(ranks[1], 5, 3), (ranks[2], 7, 0)] {
        fs::remove_file(site.path(&format!("fail-{step}"))).unwrap();
        let said = site.dcrun(&format!("-n {ranks} {resume}"), status);
        assert_eq!(said.matches(&format!("step {}:", step - 1)).count() as u64, ranks, "{said}");
    }
    site.assert_solution(&problem, 0, 8);

    site.write(&format!("kill-{}", 9 + random.below(3)), "");
    site.dcrun(
        &format!("-n {} {sharing} --start-from first {} {}", ranks[3], splits[1], problem.command(11)),
        0,
    );
    site.assert_solution(&problem, 8, 11);
    let names =
        fs::read_dir(site.path("")).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    assert_eq!(Vec::from_iter(names.filter(|name| name.starts_with(".dc-arrays") || name == "job")), [""; 0]);
}

fn disturb_with_both_mpis(site: &Site, name: &str) {
    let mut random = TestRng::for_test(name);
    let rounds = count_from_env("DC_STENCILS", 1);
    let mut is_mesh = random.below(2) == 0;
    for _ in ["mpich", "openmpi"].into_iter().filter(|mpi| build_stencil(mpi, site)) {
        for _ in 0..rounds {
            disturb_and_chain(site, &mut random, is_mesh);
            is_mesh = !is_mesh;
        }
    }
    eprintln!("trust: {name}: {rounds} with each MPI from seed {}", random.seed());
}

#[test]
fn random_stencils_on_one_machine() {
    disturb_with_both_mpis(&Site::OneMachine(TestDir::new()), "stencils on one machine");
}

#[test]
fn random_stencils_on_two_hosts() {
    let name = "stencils on two hosts";
    let Some(cluster) = TestCluster::start(name, ClusterSpec::new(2, 2).lease_ms(60_000).keep("partner"))
    else {
        return;
    };
    disturb_with_both_mpis(&Site::Hosts(cluster.into()), name);
}

#[test]
fn after_a_lost_node_the_others_share_the_cells_evenly() {
    let name = "a stencil that loses a node";
    let Some(cluster) = TestCluster::start(name, ClusterSpec::new(3, 1).lease_ms(5000)) else { return };
    let site = Site::Hosts(cluster.into());
    let (Site::Hosts(cluster), true) = (&site, build_stencil("mpich", &site)) else { return };
    let mut problem = Problem::random(&mut TestRng::for_test(name), false);
    problem.flags = 1;
    site.write(problem.file_name(), &problem.file_text());
    site.write("wait-4", "");
    let command = cluster.command(0, "dcrun").args(&format!("-n 2-3 -o said {}", problem.command(6)));
    let running = command.env("DC_CHECKPOINT_INTERVAL", "0").start();
    until("the fourth step", || site.path("waits").exists().then_some(()));
    cluster.host(2).power_off();
    fs::remove_file(site.path("wait-4")).unwrap();
    let _ = running.finish().assert_status(0);
    site.assert_solution(&problem, 0, 6);
    let said = fs::read_to_string(site.path("said")).unwrap();
    let cells =
        said.lines().filter_map(|line| line.strip_prefix("step 3: ")?.strip_suffix(" cells")?.parse().ok());
    assert!(
        matches!(Vec::<u32>::from_iter(cells)[..], [.., one, other] if one.abs_diff(other) <= 15),
        "{said}"
    );
}

#[test]
fn a_resume_refuses_ranks_without_cells_and_names_absent_nodes() {
    let spec = ClusterSpec::new(2, 2).lease_ms(5000);
    let Some(cluster) = TestCluster::start("a resume without a node", spec) else { return };
    let mut site = Site::Hosts(cluster.into());
    if !build_stencil("mpich", &site) {
        return;
    }
    site.write("a.pbm", "P1 3 1 111");
    site.write("fail-3", "");
    site.dcrun("-n 3 --restarts 0 --domain a.pbm ./stencil 4 1 0 1 1 0", 3);
    fs::remove_file(site.path("fail-3")).unwrap();
    site.dcrun("--resume 1 -n 4", 125);

    let Site::Hosts(cluster) = &mut site else { unreachable!() };
    cluster.kill_dcd(1);
    cluster.wait_for_node_state(&[1], "lost");
    let said = cluster.command(0, "dcrun").args("--resume 1 -n 2").run().assert_status(0).stderr;
    assert!(said.contains(&format!("not up ({})", cluster.host(1).name())), "{said}");
}

#[test]
fn a_state_that_does_not_fit_is_refused() {
    let site = Site::OneMachine(TestDir::new());
    let (Site::OneMachine(dir), true) = (&site, build_stencil("mpich", &site)) else { return };
    site.write("a.pbm", "P1 3 2 111 101");
    site.write("b.pbm", "P1 3 2 111 110");
    site.dcrun("-n 1 --domain a.pbm --save-state first ./stencil 2 1 0 1 1 0", 0);
    for (arguments, status, said) in [
        ("b.pbm --start-from first ./stencil 4 1 0 1 1 0", 1, "other effective cells"),
        ("a.pbm --start-from first ./stencil 4 1 0 2 1 0", 1, "this kernel has u (u4, 2 levels)"),
        ("a.pbm --start-from first --save-state ./first/ ./stencil", 125, "would be replaced"),
        ("a.pbm --start-from none ./stencil", 125, "has no state"),
        ("a.pbm --start-from first --mpi=native true", 125, "the state was not read"),
        ("a.pbm --save-state first true", 125, "a job without MPI"),
        ("a.pbm --save-state first --mpi=native true", 125, "has left no state"),
        ("a.pbm --halo 1 --periodic x ./stencil 4 1 0 1 1 0", 1, "differ from the kernel's"),
        ("a.pbm --split 1x2 ./stencil 4 1 0 1 1 0", 1, "the 3 tiles of --split"),
        ("a.pbm --mpi=none --split 2 ./stencil 4 1 0 1 1 0", 1, "as an MPI job"),
    ] {
        dir.dcrun(&format!("-n 1 --domain {arguments}")).run().assert_status(status).assert_stderr(&[said]);
    }
}

#[test]
fn only_jobs_that_are_known_to_bear_it_take_other_ranks() {
    let dir = TestDir::new();
    dir.write("a.pbm", "P1 4 1 1111");
    dir.write_script("kernel", "[ $DC_SUBTASK != 0 ] || echo $DC_NTASKS; exit 3");
    for (number, options, said) in [
        (1, "--keep-going --domain a.pbm --split 4", ""),
        (2, "--domain a.pbm --mpi=native", "own blocks"),
        (3, "--keep-going", "subtask of its own"),
    ] {
        let job = format!("--continue job{number} --oversubscribe {options} ./kernel");
        dir.dcrun(&format!("-n 1 {job}")).run().assert_status(3);
        let continued = dir.dcrun(&format!("-n 2 {job}")).run().assert_status(3).assert_stderr(&[said]);
        assert_eq!(continued.stdout_text(), if said.is_empty() { "2\n" } else { "1\n" });
        let resumed = dir.dcrun(&format!("--resume job{number} -n 3")).run().assert_stderr(&[said]);
        assert_eq!(resumed.stdout_text(), if said.is_empty() { "3\n" } else { "" });
    }
    assert_eq!(dir.dcrun("--resume job1").run().stdout_text(), "3\n");
}
