//! Long-lived clients across a real fail-over, for each way in which a leader fails.

use dc_integration::fixtures::python_with;
use dc_integration::hosts::Inside;
use dc_integration::http::Web;
use dc_integration::{Heads, Plan, built, root};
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

fn get(heads: &Heads, web: &Web, route: &str) -> Option<Value> {
    let curl = heads.ask(0, "curl").words("-sf --noproxy * -H").arg(format!("X-DC-Token: {}", web.token));
    serde_json::from_str(&curl.arg(format!("http://{}/api/v1/{route}", web.address)).run().out).ok()
}

/// Makes a head a submit host; starts its vouching service, and a relay that has no client key.
fn services(heads: &Heads, head: usize) -> [Inside; 2] {
    let out = |host, program: &str, words: &str| heads.ask(host, program).words(words).run().ends_with(0).out;
    let key = out(head, "dcd", "keygen --submit");
    let trust = heads.ask(heads.leader(), "dcsched").words("trust submit services").arg(key.trim());
    let told = trust.run().ends_with(0).err;
    let word = told.split_whitespace().find(|word| word.starts_with("dcknow")).expect(&told);
    out(head, "dcd", &format!("join --submit {word}"));
    heads.host(head).sh("rm -r $XDG_STATE_HOME/dc/client").run().ends_with(0);
    let services = ["vouch", "relay"].map(|it| heads.ask(head, "dcsched").arg(it).start());
    services[0].says("vouches for");
    services[1].says("listens at");
    services
}

#[test]
#[ignore = "three fail-overs on etcd: run by tools/trust"]
fn clients_carry_on_when_the_leader_is_frozen_cut_off_or_killed() {
    const SERVICES: usize = 3;
    let mut plan = Plan::with_heads(2, 4);
    plan.scheduler += "users = \"everyone\"\n";
    plan.tables += "[streams]\nrelay = \"n4:7300\"\n";
    let Some(mut heads) = Heads::start("clients in fail-overs", plan) else { return };
    let services = services(&heads, SERVICES);
    // The login host reaches the second node by the relay alone.
    heads.net.cut_between(0, 5);

    let shared = heads.net.shared();
    std::os::unix::fs::symlink(built("dcrun"), shared.join("srun")).unwrap();
    fs::write(shared.join("script"), SCRIPT).unwrap();
    let batch = heads.ask(0, "dcbatch").words("-W -w n5 -o steps script").start();
    batch.prints("Submitted");
    let python = heads.ask(1, python_with("cloudpickle")).env("PYTHONPATH", root().join("python"));
    let python = python.arg("-c").arg(EXECUTOR).start();
    python.prints("ready");
    let kernel = "until [ -e round$DC_SUBTASK.seen ]; do sleep 0.05; done";
    let watched = heads.ask(0, "dcrun").words("-J watched -w n5 -n 3 -- sh -c").arg(kernel).start();
    let id = heads.until("the job", || heads.jobs()?.into_iter().find(|job| job["name"] == "watched"))["id"]
        .clone();
    let dcweb = heads.ask(0, "dcweb").start();
    let web = Web::at(&dcweb.prints("http://")).unwrap();
    let is_shown = |heads: &Heads, done: usize| {
        let page = get(heads, &web, &format!("jobs/{id}/subtasks?state=computing"))?;
        (page["subtasks"].as_array()?.len() == 3 - done).then_some(())
    };
    heads.until("the live page", || is_shown(&heads, 0));

    for round in 0..3 {
        if heads.until_settled() == SERVICES {
            heads.ask(0, "dcctl").words("handover n3").run().ends_with(0);
        }
        let old = heads.until_settled();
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
        let relayed = heads.ask(0, "dcrun").words("-v -w n6 -n 1 echo relayed").start();
        let cron = heads.ask(old % 2 + 1, "dcqueue").words("--cron").start();
        heads.ask(0, "dcbatch").words("-o /dev/null --wrap true").run().ends_with(0);
        eprintln!("round {round}: a submission was accepted after {:.1?}", began.elapsed());
        let relayed = relayed.finish();
        assert_eq!(relayed.code, 0, "{}{}", relayed.err, services[1].err());
        assert!(
            relayed.out.contains("relayed") && relayed.err.contains("using the relay"),
            "{}",
            relayed.err
        );
        cron.finish().ends_with(0);
        python.prints(&format!("round {round} True"));
        let has_stepped = || fs::read_to_string(shared.join("steps")).ok()?.find(&format!("step {round}"));
        heads.until("the script's step", has_stepped);
        fs::write(shared.join(format!("round{round}.seen")), "").unwrap();
        heads.until("the live page", || is_shown(&heads, round + 1));
        match round {
            0 => heads.dcsched(old).signal(Signal::SIGCONT),
            1 => heads.net.heal(old),
            _ => {}
        }
    }
    for client in [python, batch, watched] {
        let err = client.finish().ends_with(0).err;
        assert!(!err.contains("scheduler"), "{err}");
    }
}
