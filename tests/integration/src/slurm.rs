//! Runs a real Slurm cluster on virtual hosts of one machine.

use crate::hosts::{HostCommand, HostProcess, VirtualNetwork};
use crate::{commands, until, workspace_root};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

/// A Slurm cluster on virtual hosts, the first of which is the login host. Dropping it stops its daemons.
pub struct SlurmCluster {
    _daemons: Vec<HostProcess>,
    conf: PathBuf,
    pub net: VirtualNetwork,
}

/// How Slurm tracks a job's processes and confines them to its cores.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum SlurmProctrack {
    /// Tracks processes by parent pid, without confinement.
    Parents,
    /// Tracks processes by cgroup: anything that a script leaves running is killed at once.
    Cgroups,
}

impl SlurmCluster {
    /// Starts Slurm with the nodes n2, n3 … of two cores, unless `more` (extra lines of slurm.conf) defines them.
    /// Reports a skip and returns `None` if that is impossible.
    #[must_use]
    pub fn start(what: &str, proctrack: SlurmProctrack, nodes: usize, more: &str) -> Option<Self> {
        Self::start_with(what, proctrack, nodes, more, &[])
    }

    /// Like [`SlurmCluster::start`], and writes these executable files beside slurm.conf. `%d` in `more` stands for
    /// that directory.
    #[must_use]
    pub fn start_with(
        what: &str,
        proctrack: SlurmProctrack,
        nodes: usize,
        more: &str,
        files: &[(&str, &str)],
    ) -> Option<Self> {
        let is_installed = |program: &str| {
            ["/usr/sbin", "/usr/bin"].iter().any(|dir| PathBuf::from(dir).join(program).exists())
        };
        if let Some(missing) =
            ["slurmctld", "slurmd", "munged", "sbatch"].into_iter().find(|program| !is_installed(program))
        {
            dc_test_support::skip!("{what}: {missing} is not installed (slurm-wlm, munge)");
            return None;
        }
        let net = VirtualNetwork::with_host_count(what, nodes + 1)?;
        let dir = net.shared_dir().join("slurm");
        for name in ["state", "spool"] {
            fs::create_dir_all(dir.join(name)).unwrap();
        }
        fs::write(dir.join("munge.key"), [7; 64]).unwrap();
        fs::set_permissions(dir.join("munge.key"), fs::Permissions::from_mode(0o400)).unwrap();
        for (name, text) in files {
            fs::write(dir.join(name), text).unwrap();
            fs::set_permissions(dir.join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }
        let at = dir.display();
        let more = more.replace("%d", &at.to_string());
        let first = net.host(0).name();
        let (track, task) = match proctrack {
            SlurmProctrack::Parents => ("linuxproc", "task/none"),
            SlurmProctrack::Cgroups => ("cgroup", "task/affinity,task/cgroup"),
        };
        let groups = "CgroupPlugin=cgroup/v1\nConstrainCores=yes\nConstrainRAMSpace=yes\n";
        fs::write(dir.join("cgroup.conf"), groups).unwrap();
        let mut conf = format!(
            "ClusterName=dc\nSlurmctldHost={first}\nSlurmUser=root\nSlurmdUser=root\nAuthType=auth/munge\n\
             AuthInfo=socket={at}/munge.sock\nCredType=cred/munge\nMpiDefault=none\nMailProg=/bin/true\n\
             StateSaveLocation={at}/state\nSlurmdSpoolDir={at}/spool/%n\nSlurmctldLogFile={at}/ctld.log\n\
             SlurmdLogFile={at}/%n.log\nSlurmctldPidFile={at}/ctld.pid\nSlurmdPidFile={at}/%n.pid\n\
             ProctrackType=proctrack/{track}\nTaskPlugin={task}\nJobAcctGatherType=jobacct_gather/none\n\
             SelectType=select/cons_tres\nSelectTypeParameters=CR_Core_Memory\nSlurmdParameters=config_overrides\n\
             ReturnToService=2\nKillWait=10\nSwitchType=switch/none\nTmpFS={at}/spool/%n\n\
             PartitionName=all Nodes=ALL Default=YES State=UP\n\
             SchedulerParameters=batch_sched_delay=0,sched_min_interval=0\nDefMemPerCPU=500\n{more}\n"
        );
        for host in net.hosts()[1..].iter().filter(|_| !more.contains("NodeName=n")) {
            conf += &format!("NodeName={} CPUs=2 RealMemory=1000 State=UNKNOWN\n", host.name());
        }
        let file = dir.join("slurm.conf");
        fs::write(&file, conf).unwrap();
        let munged = format!(
            "--foreground --force --key-file={at}/munge.key --socket={at}/munge.sock --pid-file={at}/munge.pid \
             --log-file={at}/munge.log --seed-file={at}/munge.seed"
        );
        let mut daemons = vec![net.host(0).command("/usr/sbin/munged").args(&munged).start()];
        until("munged", || dir.join("munge.sock").exists().then_some(()));
        daemons.push(net.host(0).command("/usr/sbin/slurmctld").args("-D").env("SLURM_CONF", &file).start());
        for host in &net.hosts()[1..] {
            let words = format!("-D -N {}", host.name());
            daemons.push(host.command("/usr/sbin/slurmd").args(&words).env("SLURM_CONF", &file).start());
        }
        let slurm = Self { _daemons: daemons, conf: file, net };
        slurm.retry_until_ok(&format!("test $(sinfo -h -N -p all -t idle | wc -l) = {nodes}"));
        Some(slurm)
    }

    /// Starts slurmctld on a host that a second `SlurmctldHost` names, and waits until it answers.
    pub fn start_backup(&self, index: usize) {
        self.net.host(index).command("/usr/sbin/slurmctld").args("-D").env("SLURM_CONF", &self.conf).start();
        self.retry_until_ok("test $(scontrol ping | grep -c 'is UP') = 2");
    }

    /// Builds a bash command on the login host. It runs in the shared directory, which is also the home directory.
    pub fn sh(&self, script: &str) -> HostCommand<'_> {
        let (shared, path) =
            (self.net.shared_dir(), format!("{}:/usr/bin:/bin", commands::directory().display()));
        let order =
            self.net.host(0).command("/bin/bash").arg("-c").arg(script).dir(&shared).env("PATH", path);
        let order = order.env("HOME", &shared).env("XDG_STATE_HOME", shared.join("state"));
        order
            .env("SLURM_CONF", &self.conf)
            .env("DC_SLURM", workspace_root().join("contrib/slurm/dc-slurm"))
            .env("SOURCE", workspace_root())
    }

    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        self.sh(script).run().assert_status(0).stdout
    }

    /// Repeats a script until it succeeds.
    #[track_caller]
    pub fn retry_until_ok(&self, script: &str) {
        let tries = self.sh(&format!("until {script}; do sleep 0.1; done")).start();
        if tries.wait_timeout(Duration::from_secs(90)) != Some(0) {
            let logs = self.sh("squeue -t all; tail -n 30 *.out notes").run().stdout;
            panic!("waited in vain for: {script}\n{logs}");
        }
    }

    /// Writes an executable script into the shared directory.
    pub fn write_script(&self, name: &str, text: &str) {
        let file = self.net.shared_dir().join(name);
        fs::write(&file, format!("#!/bin/bash\n{text}\n")).unwrap();
        fs::set_permissions(file, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Submits a job with sbatch's arguments, and returns its number.
    #[track_caller]
    pub fn submit(&self, arguments: &str) -> String {
        self.run(&format!("sbatch --parsable -o %j.out {arguments}")).trim().to_owned()
    }

    /// Waits for a job's end; returns its state with its exit status, and its output.
    #[track_caller]
    pub fn wait_for_job(&self, job: &str) -> (String, String) {
        self.retry_until_ok(&format!("test -z \"$(squeue -h -j {job})\""));
        let state =
            self.run(&format!("scontrol show job {job} | grep -oP '(JobState|ExitCode)=\\K\\w+' | xargs"));
        (state.trim().to_owned(), self.run(&format!("cat {job}.out")))
    }

    /// Waits for a job that must succeed, and returns its output.
    #[track_caller]
    pub fn wait_for_output(&self, job: &str) -> String {
        let (state, out) = self.wait_for_job(job);
        assert_eq!(state, "COMPLETED 0", "{out}");
        out
    }

    /// Asserts that no process, file or cgroup of dc is left on any host.
    #[track_caller]
    pub fn assert_clean(&self) {
        for host in self.net.hosts().iter().filter(|host| host.is_on()) {
            host.assert_no_processes(&["munged", "slurmctld", "slurmscriptd", "slurmd"]);
            let left =
                host.sh("ls -d $TMPDIR/dc-[0-9]* /sys/fs/cgroup/freezer/slurm*/uid_*/job_*").run().stdout;
            assert_eq!(left, "", "{}", host.name());
        }
    }
}
