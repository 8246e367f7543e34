//! GPUs and other counted resources. The files of drivers are imitated.

use super::{add_node, can_enforce, dcrun, read, sbatch, sbatch_output, sorted, wait_for_node_state};
use dc_integration::{OneHostCluster, TestDir, until};
use serde_json::json;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

pub const WAIT: &str = "until [ -e go ]; do sleep 0.05; done";

fn write(path: PathBuf, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Fakes two NVIDIA cards, GPU-a on NUMA node 1 and GPU-b on node 0, with harmless device files.
pub fn fake_nvidia_cards(root: &Path) {
    write(root.join("dev/nvidiactl"), "");
    for (minor, (name, numa, file)) in
        [("a", "1", "/dev/zero"), ("b", "0", "/dev/full")].into_iter().enumerate()
    {
        let address = format!("0000:3{name}:00.0");
        let text =
            format!("Model: \t\t Card {name}10-X\nGPU UUID: \t GPU-{name}\nDevice Minor: \t {minor}\n");
        write(root.join(format!("proc/driver/nvidia/gpus/{address}/information")), &text);
        write(root.join(format!("sys/bus/pci/devices/{address}/numa_node")), numa);
        symlink(file, root.join(format!("dev/nvidia{minor}"))).unwrap();
    }
}

/// Reports a skip if not.
fn can_deny_devices() -> bool {
    let can =
        can_enforce() && !dc_host::cgroup::parents::prepare_parent_cgroups(&["devices"], None).is_empty();
    if !can {
        dc_test_support::skip!("no control group can restrict devices here");
    }
    can
}

/// A cluster whose nodes will find both cards.
pub fn cluster_with_cards() -> OneHostCluster {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.env.push(("DC_GPU_ROOT", cluster.path("host")));
    fake_nvidia_cards(&cluster.path("host"));
    cluster
}

#[test]
fn ranks_of_one_machine_take_turns_at_its_gpus() {
    let test_dir = TestDir::new();
    fake_nvidia_cards(&test_dir.path("host"));
    let ask = |options, script: &str| {
        test_dir.dcrun(options).shell_kernel(script).env("DC_GPU_ROOT", test_dir.path("host"))
    };
    let alone = "mkdir $CUDA_VISIBLE_DEVICES && echo $CUDA_VISIBLE_DEVICES && rmdir $CUDA_VISIBLE_DEVICES";
    let done = ask("-n 12 --oversubscribe --gpus 1", alone).run().assert_status(0);
    assert!(done.stdout_text().contains("GPU-a\n") && done.stdout_text().contains("GPU-b\n"), "{done}");
    let both = ask("--gpus 2 --gres fpga", "echo $CUDA_VISIBLE_DEVICES $DC_GRES_GPU $DC_GRES_FPGA");
    assert_eq!(
        both.env("DC_RESOURCES", "fpga:2").run().assert_status(0).stdout_text(),
        "GPU-a,GPU-b 0,1 0\n"
    );
    assert_eq!(ask("-n 2 --gpus 1", alone).env("CUDA_VISIBLE_DEVICES", "1").run().stdout_text(), "1\n1\n");
    assert_eq!(ask("-n 1", alone).env("CUDA_VISIBLE_DEVICES", "7").run().stdout_text(), "7\n");
    assert_eq!(ask("-n 2 --gpus b10:1", alone).run().stdout_text(), "GPU-b\nGPU-b\n");
    assert_eq!(ask("--gpus own:1", alone).env("DC_RESOURCES", "gpu:own:1").run().stdout_text(), "GPU-a\n");
    ask("--gpus 3", alone)
        .run()
        .assert_status(125)
        .assert_stderr(&["needs gpu:3", "may use gpu:card_a10_x:1,"]);
    ask("-n 3 --oversubscribe --mpi=native --gpus 1", alone)
        .run()
        .assert_status(125)
        .assert_stderr(&["3 MPI ranks"]);
    // The inner dcrun does not know that it is in a job, and so is a neighbour.
    let two = format!("{alone}; env -u DC_JOB_UUID -u CUDA_VISIBLE_DEVICES dcrun --gpus 1 sh -c '{alone}'");
    let neighbours = ask("--gpus 1", &two).env("DC_CLAIMS", test_dir.path("."));
    assert_eq!(sorted(&neighbours.run().assert_status(0).stdout_text()), ["GPU-a", "GPU-b"]);
    if can_deny_devices() {
        let opens = "for n in 0 1; do head -c 0 host/dev/nvidia$n && echo $n of $DC_GRES_GPU; done; true";
        let done = ask("-n 2 --oversubscribe --gpus 1", opens).env("DC_ENFORCE", "cores").run();
        assert_eq!(sorted(&done.stdout_text()), ["0 of 0", "1 of 1"]);
    }
}

#[test]
fn amd_gpus_are_detected() {
    let test_dir = TestDir::new();
    for (name, vendor) in [("renderD128", "0x8086\n"), ("renderD129", "0x1002\n")] {
        write(test_dir.path(format!("sys/class/drm/{name}/device/vendor")), vendor);
        write(test_dir.path(format!("dev/dri/{name}")), "");
    }
    write(test_dir.path("sys/class/drm/renderD129/device/unique_id"), "9f00\n");
    let ask =
        test_dir.dcrun("-n 2 --gpus 1 printenv ROCR_VISIBLE_DEVICES").env("DC_GPU_ROOT", test_dir.path("."));
    assert_eq!(ask.run().assert_status(0).stdout_text(), "GPU-9f00\nGPU-9f00\n");
}

/// A node `plain`, and a node `g` with both cards and two domains of two cores.
fn cluster() -> OneHostCluster {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.env.push(("DC_GPU_ROOT", cluster.path("empty")));
    add_node(&mut cluster, "plain", "");
    wait_for_node_state(&cluster, "plain", "up");
    cluster.env.push(("DC_GPU_ROOT", cluster.path("host")));
    fake_nvidia_cards(&cluster.path("host"));
    add_node(&mut cluster, "g", "resources = \"gpu:2,fpga:1\"\ntopology = \"synthetic:numa:2 core:2 pu:1\"");
    assert_eq!(
        wait_for_node_state(&cluster, "g", "up")["resources"],
        json!({"fpga": 1, "gpu:card_a10_x": 1, "gpu:card_b10_x": 1})
    );
    cluster
}

#[test]
fn no_job_gets_an_excluded_card() {
    let mut cluster = cluster_with_cards();
    add_node(&mut cluster, "g", "gpus_excluded = [0]");
    assert_eq!(wait_for_node_state(&cluster, "g", "up")["resources"], json!({"gpu:card_b10_x": 1}));
    assert_eq!(dcrun(&cluster, "--gpus 1", "echo $CUDA_VISIBLE_DEVICES").1, "GPU-b\n");
}

#[test]
fn a_job_that_names_no_type_of_gpu_gets_one_that_its_limits_allow() {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.env.push(("DC_GPU_ROOT", cluster.path("empty")));
    for (node, resources) in [("n1", "gpu:a100:2"), ("n2", "gpu:v100:2")] {
        add_node(&mut cluster, node, &format!("resources = '{resources}'"));
        wait_for_node_state(&cluster, node, "up");
    }
    assert_eq!(cluster.run_captured("dcctl", &["modify", "qos", "normal", "per_user.gpus:a100=1"]).0, 0);
    assert_eq!(sbatch(&cluster, "-W --gpus 2", "echo $SLURMD_NODENAME >node"), Some(0));
    assert_eq!(read(&cluster, "node"), "n2\n");
}

#[test]
fn a_job_that_names_no_type_of_gpu_is_refused_if_no_node_suits_its_limits() {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.env.push(("DC_GPU_ROOT", cluster.path("empty")));
    add_node(&mut cluster, "n1", "resources = 'gpu:a100:2,gpu:v100:2'");
    wait_for_node_state(&cluster, "n1", "up");
    assert_eq!(cluster.run_captured("dcctl", &["modify", "qos", "normal", "per_user.gpus:a100=1"]).0, 0);
    for (options, status) in [("--gpus 2", 1), ("-W --gpus v100:2", 0), ("-W --gpus 1", 0)] {
        assert_eq!(sbatch(&cluster, options, "true"), Some(status), "{options}");
    }
}

#[test]
fn cluster_assigns_each_gpu_once_and_near_the_cores() {
    let mut one_host = cluster();
    let show = "echo $CUDA_VISIBLE_DEVICES on $((DC_CPUS / 2))";
    for options in ["-n 2 --gpus 1", "-n 2 --gpus 1 --mpi=native", "-n 2 --gpus 1 --exclusive"] {
        assert_eq!(sorted(&dcrun(&one_host, options, show).1), ["GPU-a on 1", "GPU-b on 0"], "{options}");
    }
    assert_eq!(dcrun(&one_host, "-n 2 --gpus A10-x:1", show).1, "GPU-a on 1\n".repeat(2));
    assert_eq!(
        one_host.run_captured("dcbatch", &["-W", "--gres=gpu:b10:1", "-o", "typed", "--wrap", show]).0,
        0
    );
    assert_eq!(read(&one_host, "typed"), "GPU-b on 0\n");
    assert_eq!(dcrun(&one_host, "-w g", "echo \"[${CUDA_VISIBLE_DEVICES-all}]\"").1, "[]\n");
    for options in [
        "--gpus 3",
        "-w plain --gpus 1",
        "-N 2 --gpus 1",
        "-n 3 --gpus 1 --mpi=native",
        "--gres x",
        "--gpus a1:1",
        "--gpus a10:2",
    ] {
        let (status, _, err) = dcrun(&one_host, options, "true");
        assert!(status == 125 && err.contains("name,resources"), "{options}: {err}");
    }
    // The rank on GPU-a ends at once; its job keeps only the other card, also over a restart.
    let tail = format!("[ $DC_GRES_GPU = 0 ] || {{ {show} >kept; {WAIT}; }}");
    assert_eq!(dcrun(&one_host, "--detach -n 2 --gpus 1", &tail).0, 0);
    until("the rank", || (read(&one_host, "kept") == "GPU-b on 0\n").then_some(()));
    assert_eq!(dcrun(&one_host, "--gpus 1", show).1, "GPU-a on 1\n");
    one_host.kill_dcsched();
    one_host.start_dcsched();
    assert_eq!(dcrun(&one_host, "-n 3 --gpus 1", show).1, "GPU-a on 1\n".repeat(3));
    assert_eq!(wait_for_node_state(&one_host, "g", "up")["resources_used"], json!({"gpu:card_b10_x": 1}));
    assert_eq!(dcrun(&one_host, "--detach -J both --gpus 2", "echo $DC_GRES_GPU >both").0, 0);
    let reason = &one_host.json_rows("dcqueue", &["-n", "both"], "jobs")[0]["reason"];
    assert!(reason.as_str().unwrap().starts_with("waits for resources: gpu:2"), "{reason}");
    fs::write(one_host.path("go"), "").unwrap();
    until("both cards", || (read(&one_host, "both") == "0,1\n").then_some(()));
}

#[test]
fn a_script_holds_gpus_for_its_steps() {
    let mut one_host = cluster();
    let show = "printenv CUDA_VISIBLE_DEVICES";
    let steps = format!("{show}; {WAIT}; dcrun {show}; dcrun -n 2 --mpi=native --gpus 1 {show} | sort");
    write(one_host.path("job"), &format!("#!/bin/sh\n#SBATCH -n 2 --gres=gpu:2 --mem=50M -o out\n{steps}\n"));
    assert_eq!(one_host.run_captured("dcbatch", &["job"]).0, 0);
    until("the script", || (!read(&one_host, "out").is_empty()).then_some(()));
    one_host.kill_dcsched();
    one_host.start_dcsched();
    assert_eq!(
        wait_for_node_state(&one_host, "g", "up")["resources_used"],
        json!({"gpu:card_a10_x": 1, "gpu:card_b10_x": 1})
    );
    fs::write(one_host.path("go"), "").unwrap();
    let task = "mkdir $DC_GRES_GPU && sleep 0.1 && rmdir $DC_GRES_GPU";
    let (status, _, err) =
        one_host.run_captured("dcbatch", &["--wait", "-a", "1-4", "-G", "1", "--wrap", task]);
    assert_eq!(status, 0, "{err}");
    let out = read(&one_host, "out");
    assert_eq!(out, "GPU-a,GPU-b\nGPU-a,GPU-b\nGPU-a\nGPU-b\n", "{}", read(&one_host, "dcd--nameg.log"));
}

#[test]
fn jobs_of_sbatch_and_srun_get_numbers() {
    let mut cluster = cluster_with_cards();
    for (name, lines) in [("loose", "enforce = 'none'"), ("held", ""), ("uuid", "gpu_ids = 'uuid'")] {
        add_node(&mut cluster, name, lines);
        wait_for_node_state(&cluster, name, "up");
    }
    cluster.env.push(("CUDA_DEVICE_ORDER", "own".into()));
    let show =
        "echo ${CUDA_VISIBLE_DEVICES-all}/$ROCR_VISIBLE_DEVICES/$GPU_DEVICE_ORDINAL $CUDA_DEVICE_ORDER";
    let check = |options, wanted: &str| {
        let found = sbatch_output(&cluster, options, &format!("{show}; srun sh -c '{show}'"));
        assert_eq!(sorted(&found), [wanted; 2], "{options}");
    };
    check("-w loose", "// own");
    check("-w loose -G b10:1", "1/1/1 PCI_BUS_ID");
    check("-w uuid -G b10:1", "GPU-b// own");
    let tasks = "srun --gpus-per-task 1 printenv CUDA_VISIBLE_DEVICES | sort";
    assert_eq!(sbatch_output(&cluster, "-w loose -n 2 -G 2", tasks), "0\n1\n");
    if can_deny_devices() {
        check("-w held -G b10:1", "0/0/0 PCI_BUS_ID");
        assert_eq!(sbatch_output(&cluster, "-w held -n 2 -G 2", tasks), "0\n0\n");
        assert_eq!(dcrun(&cluster, "-w held --restarts 0", "head -c 0 host/dev/nvidia1").0, 1);
    }
}

#[test]
fn mig_instances_are_typed_and_confined() {
    let mut cluster = cluster_with_cards();
    let mig = cluster.path("host/proc/driver/nvidia/capabilities/gpu1/mig");
    for (dir, minor) in [("gi2", 21), ("gi2/ci0", 22), ("gi13", 120), ("gi13/ci0", 121)] {
        write(mig.join(dir).join("access"), &format!("DeviceFileMinor: {minor}\n"));
    }
    write(cluster.path("host/proc/devices"), "Character devices:\n508 nvidia-caps\n");
    fs::create_dir(cluster.path("host/dev/nvidia-caps")).unwrap();
    symlink("/dev/random", cluster.path("host/dev/nvidia-caps/nvidia-cap121")).unwrap();
    let smi = "#!/bin/sh
        [ $1 != -L ] || exec printf '%s\\n' 'GPU 0: A (UUID: GPU-a)' 'GPU 1: B (UUID: GPU-b)' \
            '  MIG 1g.5gb   Device  0: (UUID: MIG-small)' '  MIG 3g.20gb  Device  1: (UUID: MIG-large)'
        printf '<mig_device><gpu_instance_id>%s</gpu_instance_id><compute_instance_id>0</compute_instance_id>' 13 2
        echo '<uuid>GPU-b</uuid></gpu>'";
    write(cluster.path("host/usr/bin/nvidia-smi"), smi);
    fs::set_permissions(cluster.path("host/usr/bin/nvidia-smi"), fs::Permissions::from_mode(0o755)).unwrap();
    add_node(&mut cluster, "g", "");
    assert_eq!(
        wait_for_node_state(&cluster, "g", "up")["resources"],
        json!({"gpu:card_a10_x": 1, "gpu:card_b10_x_mig_1g_5gb": 1, "gpu:card_b10_x_mig_3g_20gb": 1})
    );
    let opens = "cd host/dev; echo $CUDA_VISIBLE_DEVICES $(for f in nvidia? */*; do head -c 0 $f 2>&- && echo $f; done)";
    if can_deny_devices() {
        assert_eq!(
            sbatch_output(&cluster, "-G 1g.5gb:1", opens),
            "MIG-small nvidia1 nvidia-caps/nvidia-cap121\n"
        );
        assert_eq!(sbatch_output(&cluster, "-G b10_3g.20gb:1", opens), "MIG-large nvidia1\n");
        assert_eq!(sbatch_output(&cluster, "-G a10:1", opens), "0 nvidia0\n");
    }
}

#[test]
fn sixteen_jobs_share_four_gpus() {
    let mut cluster = OneHostCluster::without_nodes();
    cluster.env.push(("DC_GPU_ROOT", cluster.path("empty")));
    add_node(&mut cluster, "g", "resources = 'gpu:4,shard:16'\ntopology = 'synthetic:core:32 pu:1'");
    wait_for_node_state(&cluster, "g", "up");
    let show = "echo $CUDA_VISIBLE_DEVICES $SLURM_SHARDS_ON_NODE";
    let steps = format!("{show}; srun sh -c '{show}'; srun --gres shard:1 sh -c '{show}'");
    assert_eq!(sbatch_output(&cluster, "--gres shard:3", &steps), "0 3\n0 3\n0 1\n");
    assert_eq!(sbatch(&cluster, "--gres shard:5", "true"), Some(1));
    let gate = fs::File::create(cluster.path("gate")).unwrap();
    gate.lock().unwrap();
    let hold = format!("{show} >>held; flock -s gate true");
    let started = |cluster: &OneHostCluster, count| {
        until("the jobs", || (read(cluster, "held").lines().count() == count).then_some(()))
    };
    for options in ["--gres shard:1", "--gres shard:1 -a 1-4"] {
        assert_eq!(sbatch(&cluster, options, &hold), Some(0));
    }
    started(&cluster, 5);
    cluster.kill_dcsched();
    cluster.start_dcsched();
    assert_eq!(sbatch_output(&cluster, "-G 2", show), "2,3\n");
    assert_eq!(sbatch(&cluster, "--gres shard:1 -a 1-15", &hold), Some(0));
    started(&cluster, 16);
    assert_eq!(wait_for_node_state(&cluster, "g", "up")["resources_used"], json!({"shard": 16}));
    assert_eq!(sorted(&read(&cluster, "held")), ["0 1", "1 1", "2 1", "3 1"].map(|it| [it; 4]).concat());
    drop(gate);
    started(&cluster, 20);
    assert_eq!(sbatch_output(&cluster, "-G 4", show), "0,1,2,3\n");
}
