//! dcrun alone, without a cluster, on a host that fails: power cuts and pauses.

use dc_integration::hosts::{HostProcess, VirtualNetwork};
use dc_integration::random::{TestRng, rounds};
use dc_integration::wait::{until, within};
use dc_integration::{Ledger, built_path, linked_fixture};
use std::fs;
use std::time::Duration;

const SUBTASKS: u32 = 8;
const STEPS: u64 = 60;

fn start(net: &VirtualNetwork, ledger: &Ledger, words: &str) -> HostProcess {
    let order = net.host(0).command(built_path("dcrun")).args(words).env("LEDGER", ledger.dir());
    let order = order.env("STEPS", STEPS.to_string()).env("STEP_US", "3000").env("EVERY", "5");
    match words.starts_with("--resume") {
        true => order.start(),
        false => order.arg(linked_fixture("ledger")).start(),
    }
}

fn new_job(net: &VirtualNetwork, ledger: &Ledger) -> HostProcess {
    fs::write(net.shared_dir().join("list"), Ledger::subtask_list(SUBTASKS)).unwrap();
    let (list, all) = (net.shared_dir().join("list"), net.shared_dir().join("all"));
    let words = format!(
        "-n 2 --oversubscribe --spool job --keep --subtasks {} --merge concat:{}",
        list.display(),
        all.display()
    );
    start(net, ledger, &words)
}

fn assert_completes(net: &VirtualNetwork, dcrun: HostProcess) {
    let _ = dcrun.finish().assert_status(0);
    let merged = fs::read_to_string(net.shared_dir().join("all")).unwrap();
    assert_eq!(Ledger::merged_file_errors(&merged, SUBTASKS, |_| STEPS), Vec::<String>::new());
    net.host(0).assert_no_processes(&[]);
}

/// Power cuts at random moments until the job is done: its directory is all that remains, and is enough.
#[test]
fn a_job_goes_on_after_power_cuts() {
    let Some(mut net) = VirtualNetwork::with_host_count("a job on a host whose power is cut", 1) else {
        return;
    };
    let mut random = TestRng::for_test("a_job_goes_on_after_power_cuts");
    let mut cuts = 0;
    for round in 0..rounds().min(5) {
        let ledger = Ledger::new(net.shared_dir().join(format!("ledger-{round}")));
        let mut dcrun = new_job(&net, &ledger);
        until("the job", || {
            net.host(0).outside_path(net.host(0).private_dir().join("job/job")).exists().then_some(())
        });
        for _ in 0..3 {
            if dcrun.wait_timeout(Duration::from_millis(50 + random.below(400))).is_some() {
                break;
            }
            net.host(0).power_off();
            net.power_on(0);
            assert!(net.host(0).processes().is_empty());
            // The job may have ended just before the cut.
            if dcrun.status() == Some(0) {
                break;
            }
            assert_eq!(dcrun.status(), Some(137));
            cuts += 1;
            dcrun = start(&net, &ledger, "--resume job");
        }
        assert_completes(&net, dcrun);
        ledger.assert_consistent();
        net.host(0).sh("rm -r job").run().assert_status(0);
    }
    eprintln!("trust: power cuts of a host with a job: {cuts} cuts, each resumed");
}

/// Clocks advance while the host is paused: this must not be taken for a failure.
#[test]
fn job_survives_pause_of_its_host() {
    let Some(net) = VirtualNetwork::with_host_count("a job on a host that is paused", 1) else { return };
    let ledger = Ledger::new(net.shared_dir().join("ledger"));
    let dcrun = new_job(&net, &ledger);
    until("work", || (ledger.entries().len() > 2).then_some(()));
    net.host(0).pause();
    let before = ledger.entries();
    let moved = within(Duration::from_millis(500), || (ledger.entries() != before).then_some(()));
    assert_eq!(moved, None);
    net.host(0).resume();
    net.host(0).pause_by_signals();
    net.host(0).resume();
    assert_completes(&net, dcrun);
    ledger.assert_consistent();
    assert!(ledger.entries().iter().all(|entry| entry.attempt == 1 && entry.has_ended));
}
