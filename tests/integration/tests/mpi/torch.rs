//! `--mpi=torch`: torchrun's variables, and PyTorch and Lightning themselves.

use dc_integration::installation::{Installation, man_page_blocks};
use dc_integration::one_host_cluster::OneHostCluster;
use dc_integration::slurm::{SlurmCluster, SlurmProctrack};
use dc_integration::{ClusterSpec, TestCluster, TestDir};
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const TORCH_DEADLINE: Duration = Duration::from_secs(300);
const SHOW_PLACE: &str = "echo $RANK/$WORLD_SIZE $LOCAL_RANK/$LOCAL_WORLD_SIZE $GROUP_RANK/$GROUP_WORLD_SIZE";
/// Rank 0 listens as PyTorch's store does, and all others connect to it.
const MEET: &str = r#"
import os, socket, time
port = int(os.environ["MASTER_PORT"])
if os.environ["RANK"] == "0":
    server = socket.create_server(("", port))
    for _ in range(int(os.environ["WORLD_SIZE"]) - 1):
        server.accept()
else:
    while socket.socket().connect_ex((os.environ["MASTER_ADDR"], port)):
        time.sleep(0.05)
"#;

/// The Python of `DC_TORCH_PYTHON`, which has PyTorch, Lightning and py-spy.
pub(super) fn python() -> Option<PathBuf> {
    let python = std::env::var_os("DC_TORCH_PYTHON").map(PathBuf::from);
    if python.is_none() {
        dc_test_support::skip!("DC_TORCH_PYTHON is not set");
    }
    python
}

fn sorted_lines(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines
}

#[test]
fn ranks_get_torchruns_variables_and_restart_together() {
    let dir = TestDir::new();
    let kernel = format!(
        "case $RANK$TORCHELASTIC_RESTART_COUNT in 00) exec sleep 600;; 10) kill -9 $$;; esac
         {SHOW_PLACE} $MASTER_ADDR $TORCHELASTIC_RESTART_COUNT/$TORCHELASTIC_MAX_RESTARTS $PYTHONUNBUFFERED"
    );
    let command = dir.dcrun("-n 2 --oversubscribe --mpi=torch --restarts 2").env("RANK", "7");
    let ended = command.env("MASTER_ADDR", "elsewhere").shell_kernel(&kernel).run().assert_status(0);
    assert_eq!(ended.sorted_lines(), ["0/2 0/2 0/1 127.0.0.1 1/2 1", "1/2 1/2 0/1 127.0.0.1 1/2 1"]);
}

#[test]
fn restarts_retries_an_exception_as_torchrun_does() {
    let dir = TestDir::new();
    let kernel = "test $TORCHELASTIC_RESTART_COUNT = 1";
    dir.dcrun("--mpi=torch --restarts 1").shell_kernel(kernel).run().assert_status(0);
    dir.dcrun("--mpi=torch").shell_kernel(kernel).run().assert_status(1);
}

#[test]
fn the_port_is_reserved_until_rank_0_listens() {
    let dir = TestDir::new();
    let take = "import os, socket; socket.socket().bind(('127.0.0.1', int(os.environ['MASTER_PORT'])))";
    dir.dcrun("--mpi=torch python3 -c").arg(take).run().assert_status(1).assert_stderr(&["already in use"]);
    dir.dcrun("-n 2 --oversubscribe --mpi=torch python3 -c").arg(MEET).run().assert_status(0);
}

#[test]
fn ranks_on_two_hosts_meet_at_rank_0() {
    let Some(cluster) = TestCluster::start("torch on two hosts", ClusterSpec::new(2, 2).lease_ms(20_000))
    else {
        return;
    };
    let kernel = format!("{SHOW_PLACE}; test $GLOO_SOCKET_IFNAME = eth0 && exec python3 -c \"$0\"");
    let command = cluster.command(0, "dcrun").args("-N 2 -n 4 --mpi=torch sh -c").arg(&kernel).arg(MEET);
    let ended = command.run().assert_status(0);
    assert_eq!(sorted_lines(&ended.stdout), ["0/4 0/2 0/2", "1/4 1/2 0/2", "2/4 0/2 1/2", "3/4 1/2 1/2"]);
    cluster.assert_clean_shutdown();
}

#[test]
fn local_rank_selects_one_of_the_visible_gpus() {
    let dir = TestDir::new();
    let command = dir.dcrun("-n 2 --oversubscribe --gpus 1 --mpi=torch").env("CUDA_VISIBLE_DEVICES", "4,6,7");
    let ended = command.shell_kernel("echo $LOCAL_RANK $CUDA_VISIBLE_DEVICES").run().assert_status(0);
    assert_eq!(ended.sorted_lines(), ["0 4,6", "1 4,6"]);
}

#[test]
#[ignore = "needs PyTorch"]
fn the_tutorials_trainer_survives_a_crash_and_a_hang() {
    let Some(python) = python() else { return };
    let blocks = man_page_blocks("dc-tutorial.7", Some("PYTORCH"));
    let command = blocks[1].commands()[0].replace("python3", python.to_str().unwrap());
    let run = |program: &str| {
        let at = Installation::new();
        at.write("ddp.py", program);
        let ended = at.sh(&command).start().finish_within(TORCH_DEADLINE).assert_status(0);
        let stacks = at.sh("cat *.stacks").run().stdout_text();
        (ended, stacks)
    };
    let (calm, _) = run(&blocks[0].text.replace("== (1, ", "== (9, "));
    let (disturbed, stacks) = run(&blocks[0].text);
    let bias = calm.stdout_text().replace("from step 0\n", "");
    assert_eq!(disturbed.stdout_text(), format!("from step 0\nfrom step 10\nfrom step 20\n{bias}"));
    disturbed.assert_stderr_line(&["rank 1 on ", " differs from the others"]);
    assert!(stacks.contains("(Python)") && stacks.contains("<module> at ddp.py:18"), "{stacks}");
}

/// The arguments of dcrun for fixtures/lightning_train.py.
fn lightning_arguments(python: &Path) -> String {
    let trainer = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/lightning_train.py");
    format!("-n 2 --mpi=torch --restarts 1 {} {}", python.display(), trainer.display())
}

fn trainer_lines(output: &str) -> Vec<&str> {
    let mut lines = sorted_lines(output);
    lines.retain(|line| line.starts_with("bias ") || line.ends_with("Environment"));
    lines
}

#[test]
#[ignore = "needs Lightning"]
fn lightning_restarts_on_one_machine_in_a_script_and_inside_slurm() {
    let Some(python) = python() else { return };
    let arguments = lightning_arguments(&python);
    let run_here = |more: &str| {
        let dir = TestDir::new();
        let running = dir.dcrun(&format!("--oversubscribe {arguments} {more}")).start();
        running.finish_within(TORCH_DEADLINE).assert_status(0).stdout_text()
    };
    let calm = run_here("");
    let mut expected = vec![trainer_lines(&calm)[0].to_owned()];
    for (rank, epoch) in [(0, 0), (0, 2), (1, 0), (1, 2)] {
        expected.push(format!("rank {rank} of 2 from epoch {epoch} in TorchElasticEnvironment"));
    }
    assert_eq!(trainer_lines(&run_here("die")), expected);

    let cluster = OneHostCluster::start();
    let script = format!("{} -N 2 {arguments} die", dc_integration::built_path("dcrun").display());
    let mut sbatch = cluster.command("dcrun", &["-W", "-N", "2", "-n", "2", "-o", "out", "--wrap", &script]);
    let status = sbatch.arg0("sbatch").output().unwrap().status;
    let output = fs::read_to_string(cluster.path("out")).unwrap();
    assert!(status.success(), "{output}");
    assert_eq!(trainer_lines(&output), expected);

    let Some(slurm) = SlurmCluster::start("Lightning", SlurmProctrack::Parents, 2, "") else { return };
    slurm.write_script("job", &format!("dcrun -N 2 {arguments} die; touch ended"));
    let job = slurm.submit("-N2 -n2 job");
    dc_integration::wait::holds_within(TORCH_DEADLINE, "the trainer's end", || {
        slurm.run("ls").contains("ended")
    });
    assert_eq!(trainer_lines(&slurm.wait_for_output(&job)), expected);
    slurm.assert_clean();
}
