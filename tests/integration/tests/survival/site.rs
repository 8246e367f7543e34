//! The cluster of a run under random faults, with one scheduler or three heads, and the faults of its scheduler.

use dc_integration::cluster::{HEADS, field};
use dc_integration::{ClusterSpec, FailoverCluster, TestCluster, process};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::ops::{Deref, DerefMut, Range};
use std::path::PathBuf;

pub const LEASE_MS: u64 = 2000;
pub const CORES: usize = 6;
const NODES: usize = 4;
const QUEUES: &str = "[[queues]]\nname = \"main\"\npreempt_grace = \"1s\"\n[[queues]]\nname = \"urgent\"\npreempts = [\"main\"]\n";

pub enum FaultCluster {
    /// One scheduler, whose host 0 is also a node.
    Single(TestCluster),
    /// Three heads, and the index of the head whose dcsched was killed last.
    Heads(FailoverCluster, usize),
}

impl Deref for FaultCluster {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        match self {
            Self::Single(cluster) => cluster,
            Self::Heads(heads, _) => heads,
        }
    }
}

impl DerefMut for FaultCluster {
    fn deref_mut(&mut self) -> &mut TestCluster {
        match self {
            Self::Single(cluster) => cluster,
            Self::Heads(heads, _) => heads,
        }
    }
}

fn for_faults(plan: ClusterSpec) -> ClusterSpec {
    ClusterSpec { tables: QUEUES.to_owned(), has_wrong_clocks: true, ..plan.lease_ms(LEASE_MS).keep("") }
}

impl FaultCluster {
    pub fn single(what: &str) -> Option<Self> {
        TestCluster::start(what, for_faults(ClusterSpec::new(NODES, CORES))).map(Self::Single)
    }

    pub fn with_heads(what: &str) -> Option<Self> {
        FailoverCluster::start(what, for_faults(ClusterSpec::with_heads(NODES, CORES)))
            .map(|heads| Self::Heads(heads, HEADS[0]))
    }

    pub fn node_hosts(&self) -> Range<usize> {
        self.len() - NODES..self.len()
    }

    pub fn kill_scheduler(&mut self) {
        match self {
            Self::Single(cluster) => cluster.kill_dcsched(),
            Self::Heads(heads, killed) => {
                *killed = heads.wait_until_settled();
                heads.dcsched(*killed).kill();
            }
        }
    }

    pub fn start_scheduler(&mut self) {
        match self {
            Self::Single(cluster) => cluster.start_dcsched(),
            Self::Heads(heads, killed) => heads.start_dcsched(*killed),
        }
    }

    /// Passes the work to a scheduler on another boot, whose clock is so many seconds ahead.
    pub fn hand_over(&mut self, ahead_s: i64) {
        match self {
            Self::Single(cluster) => {
                cluster.clock(0).set_offset(ahead_s);
                cluster.clock(0).reboot();
                cluster.restart_dcsched();
            }
            Self::Heads(heads, _) => {
                let leader = heads.wait_until_settled();
                let next = HEADS[(leader - HEADS[0] + 1) % HEADS.len()];
                heads.clock(next).set_offset(ahead_s);
                heads.wait_for("the handover", || {
                    heads.command(0, "dcctl").arg("handover").arg(heads.host(next).name()).run();
                    (heads.leader() == next).then_some(())
                });
            }
        }
    }

    pub fn correct_clocks(&self) {
        (0..self.len()).for_each(|host| self.clock(host).set_offset(0));
    }

    /// Kills the starters of steps whose script was interrupted. Such a step's srun may have died before it fetched the
    /// output, which a starter then keeps for an hour.
    fn kill_starters_of_interrupted_steps(&self) {
        let rows = self.accounting_rows().unwrap();
        let row = |id: &Value| rows.iter().find(|row| row["id"] == *id && row["tasks"].is_null());
        let is_interrupted = |job: &&Value| {
            let script = row(&job["id"]).and_then(|step| row(&step["parent"]));
            script.is_some_and(|script| script["restarts"] != 0)
        };
        let jobs = self.jobs().unwrap();
        let uuids: Vec<_> = jobs.iter().filter(is_interrupted).map(|job| field(job, "uuid")).collect();
        for starter in self.node_hosts().flat_map(|host| self.host(host).processes_named("dc-starter")) {
            let spool = process::variable(starter.pid, "DC_SPOOL").map(PathBuf::from);
            if spool.is_some_and(|spool| uuids.iter().any(|uuid| spool.ends_with(uuid))) {
                println!("killing the starter of an interrupted step: {starter:?}");
                process::signal(starter.pid, Signal::SIGKILL);
            }
        }
    }

    pub fn assert_clean_shutdown(self) {
        self.kill_starters_of_interrupted_steps();
        match self {
            Self::Single(cluster) => cluster.assert_clean_shutdown(),
            Self::Heads(heads, _) => heads.assert_clean_shutdown(),
        }
    }
}
