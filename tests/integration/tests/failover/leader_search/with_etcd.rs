//! Long-lived clients across a real fail-over, for each way in which a leader fails.

use dc_integration::fixtures::python_with;
use dc_integration::hosts::HostProcess;
use dc_integration::http::WebServer;
use dc_integration::{ClusterSpec, FailoverCluster, built_path, workspace_root};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::fs;

/// A Python program that makes one call per round, on persistent workers.
const EXECUTOR: &str = "
import os, time
from dc import Executor
with Executor(1) as pool:
    worker = pool.submit(os.getpid).result()
    print('ready', flush=True)
    for round in range(3):
        while not os.path.exists(f'round{round}'):
            time.sleep(0.05)
        print('round', round, pool.submit(os.getpid).result() == worker, flush=True)
";

const SCRIPT: &str = "#!/bin/sh
for round in 0 1 2; do
    until [ -e round$round ]; do sleep 0.05; done
    ./srun echo step $round || exit
done
";

fn get(heads: &FailoverCluster, web: &WebServer, route: &str) -> Option<Value> {
    let curl = heads.command(0, "curl").args("-sf --noproxy * -H").arg(format!("X-DC-Token: {}", web.token));
    serde_json::from_str(&curl.arg(format!("http://{}/api/v1/{route}", web.address)).run().stdout).ok()
}

/// Makes a head a submit host; starts its vouching service, and a relay that has no client key.
fn start_services(heads: &FailoverCluster, head: usize) -> [HostProcess; 2] {
    let out = |host, program: &str, words: &str| {
        heads.command(host, program).args(words).run().assert_status(0).stdout
    };
    let key = out(head, "dcd", "keygen --submit");
    let trust = heads.command(heads.leader(), "dcsched").args("trust submit services").arg(key.trim());
    let printed = trust.run().assert_status(0).stderr;
    let word = printed.split_whitespace().find(|word| word.starts_with("dcknow")).expect(&printed);
    out(head, "dcd", &format!("join --submit {word}"));
    heads.host(head).sh("rm -r $XDG_STATE_HOME/dc/client").run().assert_status(0);
    let services = ["vouch", "relay"].map(|it| heads.command(head, "dcsched").arg(it).start());
    services[0].wait_for_stderr("vouches for");
    services[1].wait_for_stderr("listens at");
    services
}

#[test]
#[ignore = "three fail-overs on etcd: run by tools/trust"]
fn clients_carry_on_when_the_leader_is_frozen_cut_off_or_killed() {
    const SERVICES: usize = 3;
    let mut plan = ClusterSpec::with_heads(2, 4);
    plan.scheduler += "users = \"everyone\"\n";
    plan.tables += "[streams]\nrelay = \"n4:7300\"\n";
    let Some(mut heads) = FailoverCluster::start("clients in fail-overs", plan) else { return };
    let services = start_services(&heads, SERVICES);
    // The login host reaches the second node by the relay alone.
    heads.net.cut_between(0, 5);

    let shared = heads.net.shared_dir();
    std::os::unix::fs::symlink(built_path("dcrun"), shared.join("srun")).unwrap();
    fs::write(shared.join("script"), SCRIPT).unwrap();
    let batch = heads.command(0, "dcbatch").args("-W -w n5 -o steps script").start();
    batch.wait_for_stdout("Submitted");
    let python =
        heads.command(1, python_with("cloudpickle")).env("PYTHONPATH", workspace_root().join("python"));
    let python = python.arg("-c").arg(EXECUTOR).start();
    python.wait_for_stdout("ready");
    let kernel = "until [ -e round$DC_SUBTASK.seen ]; do sleep 0.05; done";
    let watched = heads.command(0, "dcrun").args("-J watched -w n5 -n 3 -- sh -c").arg(kernel).start();
    let id =
        heads.wait_for("the job", || heads.jobs()?.into_iter().find(|job| job["name"] == "watched"))["id"]
            .clone();
    let dcweb = heads.command(0, "sh").arg("-c").arg("chmod 600 /dev/stdout; exec dcweb").start();
    let web = WebServer::from_link(&dcweb.wait_for_stdout("http://")).unwrap();
    let is_shown = |heads: &FailoverCluster, done: usize| {
        let page = get(heads, &web, &format!("jobs/{id}/subtasks?state=computing"))?;
        (page["subtasks"].as_array()?.len() == 3 - done).then_some(())
    };
    heads.wait_for("the live page", || is_shown(&heads, 0));

    for round in 0..3 {
        if heads.wait_until_settled() == SERVICES {
            heads.command(0, "dcctl").args("handover n3").run().assert_status(0);
        }
        let old = heads.wait_until_settled();
        match round {
            0 => heads.dcsched(old).signal(Signal::SIGSTOP),
            1 => {
                heads.cut_from_nodes(old);
                heads.cut_from_etcd(old);
            }
            _ => heads.dcsched(old).kill(),
        }
        let began = std::time::Instant::now();
        fs::write(shared.join(format!("round{round}")), "").unwrap();
        let relayed = heads.command(0, "dcrun").args("-v -w n6 -n 1 echo relayed").start();
        let cron = heads.command(old % 2 + 1, "dcqueue").args("--cron").start();
        heads.command(0, "dcbatch").args("-o /dev/null --wrap true").run().assert_status(0);
        eprintln!("round {round}: a submission was accepted after {:.1?}", began.elapsed());
        let relayed = relayed.finish();
        assert_eq!(relayed.code, 0, "{}{}", relayed.stderr, services[1].stderr_text());
        assert!(
            relayed.stdout.contains("relayed") && relayed.stderr.contains("using the relay"),
            "{}",
            relayed.stderr
        );
        cron.finish().assert_status(0);
        python.wait_for_stdout(&format!("round {round} True"));
        let has_stepped = || fs::read_to_string(shared.join("steps")).ok()?.find(&format!("step {round}"));
        heads.wait_for("the script's step", has_stepped);
        fs::write(shared.join(format!("round{round}.seen")), "").unwrap();
        heads.wait_for("the live page", || is_shown(&heads, round + 1));
        match round {
            0 => heads.dcsched(old).signal(Signal::SIGCONT),
            1 => heads.net.heal(old),
            _ => {}
        }
    }
    for client in [python, batch, watched] {
        let err = client.finish().assert_status(0).stderr;
        assert!(!err.contains("scheduler"), "{err}");
    }
}
