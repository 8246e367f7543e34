//! `dcsched import`, and the keys of dc.toml that exist for what Slurm's sites have. `ocean/` is a site with the output
//! that it gives; the test writes that again if `DC_REWRITE` is set.

use dc_integration::{FinishedCommand, OneHostCluster, TestDir, built_path, workspace_root};
use std::fs;

const HEAD: &str = "SlurmctldHost=head\nSelectType=select/cons_tres\n";
const ONE_NODE: &str = "NodeName=n1\nPartitionName=main Nodes=ALL\n";

/// Imports a slurm.conf of these lines, after those of [`HEAD`].
fn import(lines: &str, more_files: &[(&str, &str)]) -> FinishedCommand {
    let test_dir = TestDir::new();
    test_dir.write("slurm.conf", [HEAD, lines].concat());
    let mut command = test_dir.command(built_path("dcsched")).args("import slurm.conf");
    for (option, text) in more_files {
        test_dir.write(option, text);
        command = command.args(&format!("--{option} {option}"));
    }
    command.run()
}

#[track_caller]
fn assert_prints(done: &FinishedCommand, parts: &[&str]) {
    let text = done.stdout_text();
    parts.iter().for_each(|part| assert!(text.contains(part), "no {part} in {done}"));
}

#[test]
fn site_becomes_a_dc_toml_with_remarks() {
    let (test_dir, site) =
        (TestDir::new(), workspace_root().join("tests/integration/tests/site/import/ocean"));
    let command = test_dir.command(built_path("dcsched")).dir(&site);
    let done = command.args("import slurm.conf --accounts accounts.cfg --qos qos.txt").run().assert_status(0);
    let prefix =
        built_path("dcsched").canonicalize().unwrap().ancestors().nth(2).unwrap().display().to_string();
    let text = done.stdout_text().replace(&prefix, "/usr");
    if std::env::var_os("DC_REWRITE").is_some() {
        fs::write(site.join("dc.toml"), &text).unwrap();
    }
    assert_eq!(text, fs::read_to_string(site.join("dc.toml")).unwrap());
    done.assert_stderr(&["imported 3 queues, 3 accounts, 3 QOS", "to do: Epilog", "TaskProlog NewKey"]);
}

#[test]
fn slurms_defaults_are_written_out() {
    let plain = import(ONE_NODE, &[]).assert_status(0);
    assert_prints(&plain, &["memory_default = \"all\"", "enforce = \"none\"", "size = 0\nfair_share = 0"]);
    let linear = import(&format!("SelectType=select/linear\n{ONE_NODE}"), &[]).assert_status(0);
    assert_prints(&linear, &["allocate = \"nodes\""]);
    for (cpus, counts_threads) in [("", true), ("CPUs=16", true), ("CPUs=8", false)] {
        let done = import(&format!("NodeName=n1 Sockets=2 CoresPerSocket=4 ThreadsPerCore=2 {cpus}"), &[]);
        assert_eq!(done.stdout_text().contains("\ncpu = \"thread\""), counts_threads, "{done}");
    }
}

#[test]
fn the_tree_of_topology_conf_becomes_switches() {
    let import_tree = |topology: &str| {
        let test_dir = TestDir::new();
        let lines =
            "TopologyPlugin=topology/tree\nSchedulerParameters=max_switch_wait=600\nNodeName=n[1-4]\n";
        test_dir.write("slurm.conf", [HEAD, lines].concat());
        test_dir.write("topology.conf", topology);
        test_dir.command(built_path("dcsched")).args("import slurm.conf").run()
    };
    let fat_tree = "SwitchName=s1 Nodes=n[1-2] LinkSpeed=100\nSwitchName=s2 Nodes=n[3-4]\n\
                    SwitchName=top1 Switches=s[1-2]\nSwitchName=top2 Switches=s[1-2]\n";
    let switches = "[[switches]]\nname = \"top1\"\n\n\
                    [[switches]]\nname = \"s1\"\nnodes = \"n[1-2]\"\nparent = \"top1\"\n\n\
                    [[switches]]\nname = \"s2\"\nnodes = \"n[3-4]\"\nparent = \"top1\"\n";
    let done = import_tree(fat_tree).assert_status(0);
    assert_prints(&done, &[switches, "switch_wait_max = \"10m\""]);
    assert!(!done.stdout_text().contains("Topology"), "{done}");
    let cycle = import_tree("SwitchName=a Switches=b\nSwitchName=b Switches=a\n").to_string();
    assert!(cycle.contains("a would be below itself"), "{cycle}");
}

#[test]
fn send_user_signal_becomes_preempt_signal() {
    let site = "PreemptType=preempt/partition_prio\nPreemptMode=REQUEUE\nNodeName=n1\n\
                PartitionName=low Nodes=ALL\nPartitionName=high Nodes=ALL PriorityTier=9\n";
    for (line, count) in [
        ("PreemptParameters=send_user_signal", 1),
        ("SlurmctldParameters=preempt_send_user_signal", 1),
        ("", 0),
    ] {
        let done = import(&format!("{site}{line}"), &[]).assert_status(0);
        assert_eq!(done.stdout_text().matches("\npreempt_signal = true").count(), count, "{done}");
    }
}

#[test]
fn what_slurm_does_not_enforce_is_left_out() {
    let dump = "Cluster - 'c':MaxSubmitJobs=9\nParent - 'root'\nAccount - 'a':GrpTRES=cpu=4\nParent - 'a'\nUser - 'ann'";
    let open = import(ONE_NODE, &[("accounts", dump)]).assert_status(0);
    assert!(
        open.stdout_text().ends_with("users = [\"ann\"]\n\n[[accounts]]\nname = \"root\"\nusers = \"all\"\n"),
        "{open}"
    );
    let closed = import(&format!("AccountingStorageEnforce=limits\n{ONE_NODE}"), &[("accounts", dump)])
        .assert_status(0);
    assert!(
        closed
            .stdout_text()
            .ends_with("users = [\"ann\"]\nper_user = { submitted = 9 }\ntotal = { cores = 4 }\n"),
        "{closed}"
    );
}

#[test]
fn what_sites_set_every_week_is_carried_over() {
    let test_dir = TestDir::new();
    let lines = "AccountingStorageEnforce=qos\nPreemptType=preempt/qos\nPreemptMode=REQUEUE\nSelectTypeParameters=CR_Core_Memory\n\
        NodeName=n1 CPUs=16 Gres=gpu:3 RestrictedCoresPerGPU=2\n\
        PartitionName=cpu Nodes=n1 MaxCPUsPerNode=8 DefMemPerCPU=1024 DefMemPerGPU=8192\n\
        PartitionName=urgent Nodes=n1 PriorityTier=50\n";
    test_dir.write("slurm.conf", [HEAD, lines].concat());
    test_dir.write("gres.conf", "Name=gpu File=/dev/nvidia[0,2-3]\n");
    test_dir.write("qos", "Name|Preempt|GraceTime\nlow||00:01:00\nhigh|low|\n");
    let dump = "Cluster - 'c':QOS='low':DefaultQOS='low'\nParent - 'root'\nAccount - 'a'\nParent - 'a'\n\
        User - 'ann':Fairshare=3:QOS='+high'\nUser - 'bob'\n";
    test_dir.write("accounts", dump);
    let reservation = "ReservationName=course StartTime=2027-03-01T08:00:00 EndTime=2027-03-01T10:00:00 Duration=02:00:00\n   \
        Nodes=n1 NodeCnt=1 CoreCnt=4 Features=(null) Flags=WEEKDAY,SPEC_NODES,MAGNETIC\n     NodeName=n1 CoreIDs=0-3\n   \
        Users=ann Groups=(null) Accounts=(null) State=INACTIVE\n";
    test_dir.write("reservations", reservation);
    let command = "import slurm.conf --accounts accounts --qos qos --reservations reservations";
    let done = test_dir.command(built_path("dcsched")).args(command).run().assert_status(0);
    let parts = [
        "gpus_excluded = [1]",
        "cores_per_node = 8\ncores_kept_per_gpu = 2\nmemory_per_gpu = \"8G\"\nmemory_default = \"1G/cpu\"",
        "tier = 1",
        "No partition has Default=YES",
        "qos = [\"low\"]\ndefault_qos = \"low\"",
        "name = \"ann\"\naccount = \"a\"\nshares = 3\nqos = [\"high\", \"low\"]",
        "name = \"high\"\npreempts = [\"low\"]",
        "name = \"low\"\npreempt_grace = \"90s\"",
        "users = [\"ann\"]\ncores = 4\nrepeat = \"weekdays\"\nmagnetic = true",
    ];
    assert_prints(&done, &parts);
    // Slurm lists the cores of a new reservation only later.
    test_dir.write("reservations", reservation.replace("NodeName=n1 CoreIDs=0-3", ""));
    assert_prints(&test_dir.command(built_path("dcsched")).args(command).run().assert_status(0), &parts);
}

#[test]
fn power_reboot_health_and_states_are_carried_over() {
    let lines = "ResumeProgram=/opt/on\nSuspendProgram=/opt/off\nResumeFailProgram=/opt/failed\nSuspendTime=600\n\
        ResumeTimeout=300\nSuspendExcNodes=n1\nRebootProgram=/opt/cycle\n\
        HealthCheckProgram=/usr/sbin/nhc\nHealthCheckInterval=120\n\
        NodeName=n[1-4] CPUs=8 ThreadsPerCore=2 RealMemory=2048 Gres=gpu:1\n\
        PartitionName=old Nodes=n4 State=DRAIN SuspendTime=INFINITE";
    let power = "[[provider]]\nname = \"power1\"\nkind = \"command\"\nnodes = \"n[2-3]\"\nstart = \"/opt/on\"\nstop = \"/opt/off\"\n\
        start_failed = \"/opt/failed\"\nidle = \"10m\"\nstart_timeout = \"5m\"\nstop_timeout = \"30s\"\ncores = 4\n\
        threads_per_core = 2\nmemory = \"2G\"\nresources = \"gpu:1\"\n";
    let done = import(lines, &[]).assert_status(0);
    assert_prints(&done, &[power, "reboot = \"/opt/cycle\"", "reboot_timeout = \"5m\"", "state = \"drain\""]);
    assert_prints(&done, &["health_interval = \"2m\"\nhealth_resume = true", "root_hook = /usr/sbin/nhc"]);
}

#[test]
fn bad_input_gives_one_line_and_no_output() {
    for (lines, file, why) in [
        ("{% for node in nodes %}", None, "slurm.conf:3: `{% for node in nodes %}` is not Key=Value"),
        ("Epilog=\"/bin/x", None, "slurm.conf:3: `Epilog="),
        ("Include slurm.conf", None, "slurm.conf:3: slurm.conf includes itself"),
        ("Include none.conf", None, "slurm.conf:3: cannot read none.conf"),
        ("Include %c.conf", None, "set ClusterName"),
        ("NodeName=n[3-1]", None, "slurm.conf:3: NodeName=n[3-1]: the range 3-1 counts down"),
        ("NodeName=n[1-2]\nNodeName=n2", None, "slurm.conf:4: NodeName=n2: n2 is defined twice"),
        ("NodeName=n1 RealMemory=much", None, "RealMemory=much: not a whole number"),
        ("NodeName=n1\nPartitionName=a Nodes=n1 MaxTime=soon", None, "MaxTime=soon: not a time"),
        ("", Some(("accounts", "Cluster - 'c'\nParent - 'a'")), "accounts:2: no account above is called a"),
        ("", Some(("accounts", "")), "sacctmgr dump"),
        ("", Some(("qos", "      Name   Priority")), "sacctmgr -P show qos"),
    ] {
        let done = import(lines, file.as_slice()).assert_status(125).assert_stderr_line(&[why]);
        assert_eq!(done.stdout_text(), "");
    }
    let odd = import("NodeName=n1\nPartitionName=a\x1b+b Nodes=n1", &[])
        .assert_status(125)
        .assert_stderr(&["correct line"]);
    assert!(!odd.stdout_text().contains('\x1b'));
}

#[test]
fn queues_give_whole_nodes_or_all_memory_and_bound_nodes() {
    let cluster = OneHostCluster::start();
    let queues = "[[queues]]\nname = 'whole'\nallocate = 'nodes'\nnodes_max = 1\n\
        [[queues]]\nname = 'all'\nmemory_default = 'all'";
    cluster.configure(&format!("lease = '60s'\n{queues}"));
    assert_eq!(cluster.run_captured("dcctl", &["reload"]).0, 0);
    let submit = |options: &str| {
        let words = options.split(' ').chain([
            "-W",
            "-o",
            "out",
            "--open-mode=truncate",
            "--wrap",
            "echo $SLURM_CPUS_ON_NODE; dcinfo --json >nodes",
        ]);
        let (status, _, err) = cluster.run_captured("dcbatch", &words.collect::<Vec<_>>());
        if status == 0 { fs::read_to_string(cluster.path("out")).unwrap() } else { err }
    };
    for options in ["-n 1", "-a 1"] {
        assert_eq!(submit(options), "2\n");
        assert_eq!(submit(&format!("-p all {options}")), "1\n");
        let nodes =
            dc_integration::cluster::rows(&fs::read_to_string(cluster.path("nodes")).unwrap(), "nodes");
        assert!(
            nodes
                .iter()
                .any(|it| it["memory_bytes"].is_number() && it["memory_used_bytes"] == it["memory_bytes"]),
            "{nodes:?}"
        );
    }
    for options in ["-N 2", "-n 3"] {
        assert!(submit(options).contains("its queue allows a job 1 node (nodes_max in dc.toml)"));
    }
}
