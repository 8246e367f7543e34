//! One job of each kind, on three hosts. They run until the test lets them end, and must never be disturbed.

use crate::{read, results, submit, two_ranks};
use dc_integration::cluster::field;
use dc_integration::hosts::HostProcess;
use dc_integration::ledger::LedgerEntry;
use dc_integration::wait::within;
use dc_integration::{DEADLINE, TestCluster, mpi_fixture};
use std::fs;

/// Cores per host that are enough for one [`JobsOfEachKind`].
pub const CORES: usize = 10;

pub struct JobsOfEachKind {
    /// Prefix of the names of the jobs and their files.
    tag: &'static str,
    held: u64,
    dcrun: HostProcess,
    mpis: Vec<HostProcess>,
    /// The number of processes that start at once.
    pub running: usize,
}

impl JobsOfEachKind {
    /// Submits the jobs, and waits until all run that can.
    pub fn start(cluster: &TestCluster, tag: &'static str) -> Self {
        let name = |what: &str| format!("{tag}-{what}");
        let text = |what: &str| format!("begin {tag}-{what} $DC_CPUS; work_until {tag}.end; end");
        let [early, late, dcrun] =
            ["early", "late", "dcrun"].map(|what| two_ranks(cluster, &name(what), &text(what)));
        let steps = format!(
            "begin {tag}-script; dcrun {early} & early=$!
             work_until {tag}.step; dcrun {late} & echo yes >{tag}.stepped; wait $!; wait $early; end"
        );
        let script = submit(cluster, &name("script"), "-N 2 -n 4 -x n1", &steps);
        submit(cluster, &name("array"), "-a 0-3%3", &text("array"));
        submit(cluster, &name("after"), &format!("-d afterok:{script}"), &text("after"));
        let held = submit(cluster, &name("held"), "-H", &text("held"));
        let dcrun = cluster.command(0, "dcrun").args(&dcrun).start();
        let mpi = |mpi: &str| {
            let kernel = mpi_fixture("mpi_until", &format!("mpicc.{mpi}"))?;
            let dcrun = cluster.command(1, "dcrun").args("-N 3 -n 3 -J").arg(name(mpi));
            Some(dcrun.arg(kernel).arg(name(mpi)).arg(format!("{tag}.end")).start())
        };
        let mpis: Vec<_> = ["mpich", "openmpi"].into_iter().filter_map(mpi).collect();
        // The script, its early step, three tasks, the dcrun, the MPI jobs.
        let work = Self { tag, held, dcrun, running: 1 + 2 + 3 + 2 + 3 * mpis.len(), mpis };
        work.wait_for(cluster, "all to run", || work.entries(cluster).len() == work.running);
        work
    }

    pub fn entries(&self, cluster: &TestCluster) -> Vec<LedgerEntry> {
        cluster.ledger.entries().into_iter().filter(|entry| entry.job.starts_with(self.tag)).collect()
    }

    #[track_caller]
    pub fn wait_for(&self, cluster: &TestCluster, what: &str, is_so: impl Fn() -> bool) {
        let found = within(DEADLINE, || is_so().then_some(()));
        assert!(found.is_some(), "{}: waited for {what}\n{}", self.tag, self.diagnostics(cluster));
    }

    fn diagnostics(&self, cluster: &TestCluster) -> String {
        let dcruns: String = self.mpis.iter().chain([&self.dcrun]).map(HostProcess::diagnostics).collect();
        let script = read(cluster, &format!("{}-script.0.out", self.tag));
        let queue = cluster.command(0, "dcqueue").arg("--all").run().stdout;
        format!("{}{queue}{script}{dcruns}{}", read(cluster, "ledger/book"), cluster.daemon_logs())
    }

    /// Makes the script call dcrun for its late step.
    pub fn start_step(&self, cluster: &TestCluster) {
        fs::write(cluster.net.shared_dir().join(format!("{}.step", self.tag)), "").unwrap();
        self.wait_for(cluster, "the step", || !read(cluster, &format!("{}.stepped", self.tag)).is_empty());
    }

    pub fn let_end(&self, cluster: &TestCluster) {
        fs::write(cluster.net.shared_dir().join(format!("{}.end", self.tag)), "").unwrap();
    }

    /// Lets all jobs end, and checks them. Returns the number of their processes.
    pub fn finish(self, cluster: &TestCluster) -> usize {
        let tag = self.tag;
        self.start_step(cluster);
        self.let_end(cluster);
        cluster.command(0, "dcctl").args(&format!("release {}", self.held)).run().assert_status(0);
        let books = || {
            cluster.accounting_rows().unwrap().into_iter().filter(|row| field(row, "name").starts_with(tag))
        };
        let ended = || books().filter(|row| row["tasks"].is_null() && !row["status"].is_null()).count();
        self.wait_for(cluster, "all to end", || ended() >= 7 + self.mpis.len());
        for row in books() {
            assert!(
                row["state"] == "completed" && row["restarts"] == 0,
                "{row}\n{}",
                self.diagnostics(cluster)
            );
        }

        // An entry has ended only if start and end were written with the same host and process id.
        let entries = self.entries(cluster);
        assert!(entries.iter().all(|entry| entry.has_ended), "{}", self.diagnostics(cluster));
        // The late step, the fourth task, the dependent job and the held one have started since.
        assert_eq!(entries.len(), self.running + 2 + 1 + 1 + 1, "{}", self.diagnostics(cluster));
        cluster.ledger.assert_consistent();

        self.dcrun.finish().assert_status(0);
        for mpi in self.mpis {
            assert_eq!(mpi.finish().assert_status(0).stdout, "mean 6\n");
        }
        for name in ["early", "late", "dcrun"].map(|what| format!("{tag}-{what}")) {
            assert_eq!(read(cluster, &format!("{name}.merged")), results(&name, 0..2));
        }
        for (what, tasks) in [("script", 1), ("array", 4), ("after", 1), ("held", 1)] {
            for task in 0..tasks {
                let out = read(cluster, &format!("{tag}-{what}.{task}.out"));
                assert!(
                    out.ends_with(&results(&format!("{tag}-{what}"), [task])) && !out.contains("rerun"),
                    "{out}"
                );
            }
        }
        entries.len()
    }
}
