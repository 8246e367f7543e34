//! The processes of MPI_Comm_spawn. Each belongs to a rank on its node, its host. It uses the host's cores, cgroup and
//! output; the host's attempt lasts until it has ended, and fails if it fails.

use super::{MpiWorld, NativeGang};
use crate::gang::launcher_command::{without_misleading_vars, without_overridden};
use crate::gang::pmi::{MpiRankPhase, PmiServer};
use crate::gang::ranks::GangRanks;
use crate::gang::services::MpiServicePost;
use crate::gang::{GangEffects, launcher_error};
use crate::job::{StarterJob, nul_byte_error};
use crate::pmix::protocol::{Member, MpiSpawnRequest, SpawnProgram};
use crate::table::meter::AttemptMeter;
use crate::table::signals::kill_process_group;
use crate::table::{AttemptEntry, AttemptKey, AttemptTable};
use dc_host::launch::{ProcessLaunchError, ProcessLaunchPlan};
use dc_host::process::syscalls::{ProcessTermination, signal_group, signal_process};
use dc_model::wire::AttemptLaunch;
use dc_model::{CpuSet, LaunchStage, Outcome};
use nix::errno::Errno;
use nix::libc::{SIGKILL, SIGSTOP};
use nix::unistd::{AccessFlags, Pid, access};
use std::ffi::{CString, NulError, OsStr};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Where a process of MPI_Comm_spawn runs: the rank that hosts it, and its CPUs.
#[derive(Clone, Debug)]
pub struct SpawnPlacement {
    /// The slot of the host rank.
    host: usize,
    /// The CPUs to bind to; empty if the process is unbound.
    cpus: CpuSet,
    /// Whether the host has no spare core left for the process.
    is_shared: bool,
}

#[derive(Clone, Debug)]
pub struct SpawnedProcess {
    member: Member,
    slot: usize,
    /// The program's name, for messages.
    name: String,
    host: usize,
    /// `None` until the process is launched.
    pid: Option<Pid>,
    /// dc has killed the process, so its end is no failure.
    is_killed: bool,
}

impl SpawnedProcess {
    fn signal(&self, signal: u8) {
        if let Some(pid) = self.pid
            && signal_group(pid, signal).is_err()
        {
            let _ = signal_process(pid, signal);
        }
    }

    fn kill(&mut self) {
        self.is_killed = true;
        self.signal(SIGKILL as u8);
    }
}

/// A rank that can host processes of MPI_Comm_spawn.
struct SpawnHost<'a> {
    slot: usize,
    entry: &'a AttemptEntry,
    /// The rank's cores beyond its first.
    spare: u32,
    /// The number of processes that the rank hosts.
    used: u32,
}

impl NativeGang {
    pub fn has_spawned(&self) -> bool {
        self.spawned.iter().any(|process| !process.is_killed)
    }

    fn spawned_by(&self, key: AttemptKey, ranks: &GangRanks) -> impl Iterator<Item = &SpawnedProcess> {
        self.spawned.iter().filter(move |process| ranks.slots[process.host].lead_key() == Some(key))
    }

    pub(in crate::gang) fn spawned_pids(&self, key: AttemptKey, ranks: &GangRanks) -> Vec<Pid> {
        let running = self.spawned_by(key, ranks).filter(|process| !process.is_killed);
        running.filter_map(|process| process.pid).collect()
    }

    pub(in crate::gang) fn signal_spawned(&self, key: AttemptKey, signal: u8, ranks: &GangRanks) {
        for process in self.spawned_by(key, ranks) {
            process.signal(signal);
        }
    }

    fn spawn_hosts<'a>(&self, ranks: &GangRanks, table: &'a AttemptTable) -> Vec<SpawnHost<'a>> {
        let mut hosts = Vec::new();
        for (slot, rank) in ranks.slots.iter().enumerate() {
            if rank.output.is_some()
                && let Some(entry) = rank.lead(table)
                && !entry.state.is_stopped_by_dc()
            {
                let used = self.spawned.iter().filter(|process| process.host == slot).count() as u32;
                hosts.push(SpawnHost { slot, entry, spare: entry.launch.cores.saturating_sub(1), used });
            }
        }
        hosts
    }

    /// Counts this node's spare cores (those beyond one per rank), and how many of them have no spawned process.
    pub(super) fn spare_cores(&self, ranks: &GangRanks, table: &AttemptTable) -> (u32, u32) {
        let mut spare = 0;
        let mut free = 0;
        for host in self.spawn_hosts(ranks, table) {
            spare += host.spare;
            free += host.spare.saturating_sub(host.used);
        }
        (spare, free)
    }

    /// Chooses the rank that hosts the next process of MPI_Comm_spawn, and its CPUs. On a single machine, a process
    /// beyond the spare cores may run on any CPU of dcrun.
    fn next_spawn_placement(&self, ranks: &GangRanks, effects: &GangEffects<'_>) -> Option<SpawnPlacement> {
        let hosts = self.spawn_hosts(ranks, effects.table);
        let host = hosts.iter().min_by_key(|host| i64::from(host.used) - i64::from(host.spare))?;
        let is_shared = host.used >= host.spare;
        let is_in_cluster = effects.job.hello.placement.is_some();
        let is_bound = effects.job.binds_cpus && (!is_shared || is_in_cluster);
        let cpus = if is_bound { host.entry.launch.cpus.clone() } else { CpuSet::new() };
        Some(SpawnPlacement { host: host.slot, cpus, is_shared })
    }

    /// Adds a spawned world, which is launched once the PMIx server knows it. `nodes` holds the node of each rank.
    pub(super) fn start_world(
        &mut self,
        number: u32,
        nodes: Vec<u32>,
        spawn: MpiSpawnRequest,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        let (local_ranks, programs) = ranks_on_node(&spawn, &nodes, self.node);
        let mut unlaunched = Vec::new();
        let mut bindings = Vec::new();
        for (slot, (rank, index)) in local_ranks.iter().zip(&programs).enumerate() {
            let Some(place) = self.next_spawn_placement(ranks, effects) else { break };
            let program = &spawn.programs[*index as usize];
            self.spawned.push(SpawnedProcess {
                member: Member { world: number, rank: *rank },
                slot,
                name: String::from_utf8_lossy(&program.name).escape_debug().to_string(),
                host: place.host,
                pid: None,
                is_killed: false,
            });
            bindings.push((*index, place.cpus.clone()));
            unlaunched.push((program.clone(), place));
        }
        let has_hosts = unlaunched.len() == programs.len();
        // PMI numbers a world's nodes from 0.
        let mut own_nodes = Vec::new();
        for (node, run) in (0..).zip(nodes.chunk_by(|a, b| a == b)) {
            own_nodes.extend(std::iter::repeat_n(node, run.len()));
        }
        let mut server = PmiServer::new(format!("{}-{number}", self.name), local_ranks, programs, &own_nodes);
        // With --oversubscribe the processes may be more than the cores.
        server.set_universe_size(self.universe_size.max((self.job_size() + nodes.len()) as u32));
        server.set_spawned(spawn.values);
        self.worlds.insert(number, MpiWorld { unlaunched, ..MpiWorld::new(server, nodes) });
        if !has_hosts {
            let error = "the job's ranks are ending".to_owned();
            self.post_to_services(MpiServicePost::Started { world: number, error }, ranks, effects);
        } else if !self.register_world_with_pmix(number, bindings) {
            self.launch_world(number, ranks, effects);
        }
    }

    pub(super) fn launch_world(&mut self, number: u32, ranks: &mut GangRanks, effects: &mut GangEffects<'_>) {
        let unlaunched = match self.worlds.get_mut(&number) {
            Some(world) => std::mem::take(&mut world.unlaunched),
            None => Vec::new(),
        };
        let mut error = String::new();
        for (slot, (program, place)) in unlaunched.iter().enumerate() {
            if let Err(refused) = self.launch_spawned(number, slot, program, place, ranks, effects) {
                error = describe_launch_error(program, refused);
                break;
            }
        }
        self.post_to_services(MpiServicePost::Started { world: number, error }, ranks, effects);
    }

    fn launch_spawned(
        &mut self,
        world: u32,
        slot: usize,
        program: &SpawnProgram,
        place: &SpawnPlacement,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) -> Result<(), ProcessLaunchError> {
        let job = effects.job;
        let (socket, mpi_variables) = self.connect_rank(world, slot, ranks, job)?;
        let host = &ranks.slots[place.host];
        let entry = host.lead(effects.table).ok_or(launcher_error(Errno::ECHILD))?;
        let [stdout, stderr] = host.output.as_ref().ok_or(launcher_error(Errno::ECHILD))?;
        let command = SpawnCommand::new(program, place, entry, mpi_variables, job).map_err(nul_byte_error)?;
        let prefers_memory = job.prefers_memory && !place.cpus.is_empty();
        let launched = effects.launcher.launch(&ProcessLaunchPlan {
            env: [&command.env, &[]],
            cwd: command.directory.as_deref().or(job.cwd.as_deref()),
            cgroup_join_files: entry.cgroup_join_files(),
            cpus: &place.cpus,
            numa: if prefers_memory {
                entry.launch.numa.map(dc_host::launch::MemoryPolicy::Prefer)
            } else {
                None
            },
            stderr: stderr.as_fd(),
            pmi: Some(socket.as_fd()),
            ..job.unbound_plan(&command.file, &command.argv, stdout.as_fd())
        })?;
        let is_launched =
            |process: &&mut SpawnedProcess| process.member.world == world && process.slot == slot;
        if let Some(process) = self.spawned.iter_mut().find(is_launched) {
            process.pid = Some(launched.pid);
            if effects.table.is_frozen() {
                process.signal(SIGSTOP as u8);
            }
        }
        Ok(())
    }

    fn kill_spawned(&mut self, is_target: impl Fn(&SpawnedProcess) -> bool) {
        for process in self.spawned.iter_mut().filter(|process| is_target(process)) {
            process.kill();
        }
        self.spawned.retain(|process| process.pid.is_some() || !process.is_killed);
    }

    pub(super) fn kill_world(&mut self, world: u32) {
        self.kill_spawned(|process| process.member.world == world);
    }

    pub fn kill_spawned_of_host(&mut self, host: usize) {
        self.kill_spawned(|process| process.host == host);
    }

    /// Fails the rank that hosts a spawned process which has called MPI_Abort.
    pub(super) fn fail_host_of_aborted_spawn(
        &mut self,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        for process in self.spawned.iter().filter(|process| !process.is_killed) {
            if let Some(code) = self.worlds[&process.member.world].pmi_server.abort_code(process.slot) {
                let process = process.clone();
                return self.on_spawned_failed(&process, SpawnFailure::from_abort(code), ranks, effects);
            }
        }
    }

    fn on_spawned_failed(
        &mut self,
        process: &SpawnedProcess,
        failure: SpawnFailure,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        let Some(host) = ranks.slots[process.host].lead(effects.table) else { return };
        if process.is_killed || host.state.is_stopped_by_dc() {
            return;
        }
        effects.control.send_notice(format!(
            "the spawned process {} (its rank {}) {}",
            process.name, process.member.rank, failure.how
        ));
        self.fail_rank(process.host, failure.outcome, ranks, effects);
    }

    /// Handles the end of a child if it is a spawned process; returns whether it was.
    pub(in crate::gang) fn on_spawned_exited(
        &mut self,
        pid: Pid,
        end: ProcessTermination,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) -> bool {
        let Some(process) = self.spawned.iter().find(|process| process.pid == Some(pid)) else {
            return false;
        };
        let member = process.member;
        let slot = process.slot;
        // The process's last messages may still be in the sockets.
        self.read_pmi_messages(member.world, slot, ranks, effects);
        self.read_pmix_messages(ranks, effects);
        let _ = signal_group(pid, SIGKILL as u8);
        let usage = AttemptMeter::reap_other_process(pid);
        effects.launcher.release_context(pid);
        let Some(at) = self.spawned.iter().position(|process| process.member == member) else { return true };
        let process = self.spawned.remove(at);
        if let Some(key) = ranks.slots[process.host].lead_key()
            && let Some(host) = effects.table.get_mut(key)
        {
            host.meter.add(usage);
        }
        if let Some(failure) = SpawnFailure::from_end(end, &self.worlds[&member.world].pmi_server, slot) {
            self.on_spawned_failed(&process, failure, ranks, effects);
        }
        true
    }

    /// Fails the job by failing one rank of this node.
    pub(super) fn fail_job(&mut self, ranks: &mut GangRanks, effects: &mut GangEffects<'_>) {
        for slot in 0..ranks.slots.len() {
            if let Some(entry) = ranks.slots[slot].lead(effects.table)
                && entry.state.holds_cores()
            {
                return self.fail_rank(slot, Outcome::Exited(1), ranks, effects);
            }
        }
    }

    /// Ends a rank and its spawned processes with this outcome.
    fn fail_rank(
        &mut self,
        slot: usize,
        outcome: Outcome,
        ranks: &mut GangRanks,
        effects: &mut GangEffects<'_>,
    ) {
        let Some(key) = ranks.slots[slot].lead_key() else { return };
        ranks.slots[slot].forced_outcome = Some(outcome);
        match effects.table.get_mut(key).and_then(|entry| entry.report.as_mut()) {
            Some(report) => report.outcome = outcome,
            None => kill_process_group(effects.table, key),
        }
        self.kill_spawned_of_host(slot);
    }
}

/// Why the end of a spawned process fails its host.
struct SpawnFailure {
    /// What the process has done, for the user.
    how: String,
    outcome: Outcome,
}

impl SpawnFailure {
    fn from_abort(code: i32) -> Self {
        Self { how: format!("has called MPI_Abort({code})"), outcome: Outcome::from_mpi_abort(code) }
    }

    /// `None` if the process in this slot of the server has ended in order.
    fn from_end(end: ProcessTermination, server: &PmiServer, slot: usize) -> Option<Self> {
        if let Some(code) = server.abort_code(slot) {
            return Some(Self::from_abort(code));
        }
        let failure = |how: &str, outcome| Some(Self { how: how.to_owned(), outcome });
        match end {
            ProcessTermination::Exited(0) => match server.phase(slot) {
                MpiRankPhase::Finalized => None,
                MpiRankPhase::Initialized => failure("has ended without MPI_Finalize", Outcome::Exited(1)),
                MpiRankPhase::BeforeInit => failure("has ended without MPI_Init", Outcome::Exited(1)),
            },
            ProcessTermination::Exited(status) => {
                failure(&format!("has ended with status {status}"), Outcome::Exited(status))
            }
            ProcessTermination::Signalled(signal) => {
                failure(&format!("was killed by signal {signal}"), Outcome::Signalled(signal))
            }
        }
    }
}

/// The strings for the launch of a spawned process.
struct SpawnCommand {
    file: CString,
    argv: Vec<CString>,
    env: Vec<CString>,
    /// Overrides the job's working directory.
    directory: Option<CString>,
}

impl SpawnCommand {
    fn new(
        program: &SpawnProgram,
        place: &SpawnPlacement,
        host: &AttemptEntry,
        mut own: Vec<CString>,
        job: &StarterJob,
    ) -> Result<Self, NulError> {
        let strings = |list: &[Vec<u8>]| -> Result<Vec<CString>, NulError> {
            list.iter().map(|bytes| CString::new(&bytes[..])).collect()
        };
        // One thread, which OpenMP does not bind: all processes of a host would get its first core.
        let launch = AttemptLaunch { cores: 1, cpus: CpuSet::new(), ..(*host.launch).clone() };
        let mut of_host = job.env.launch_vars(&launch, host.local_rank, None)?;
        of_host.extend(job.env.gpus.vars(&launch, host.cgroup.as_ref()));
        if !place.cpus.is_empty() {
            own.push(CString::new(format!("DC_CPUS={}", place.cpus))?);
        }
        let mut yields = Vec::new();
        if place.is_shared {
            yields.push(c"OMPI_MCA_mpi_yield_when_idle=1".to_owned());
        }
        let mut env = job.env.shared_vars().to_vec();
        for layer in [yields, of_host, strings(&program.env)?, own] {
            env = without_overridden(&env, &layer);
            env.extend(layer);
        }
        let env = without_misleading_vars(&env);
        let mut directory = None;
        if !program.directory.is_empty() {
            directory = Some(CString::new(&program.directory[..])?);
        }
        let mut argv = vec![CString::new(&program.name[..])?];
        argv.extend(strings(&program.args)?);
        if let Some(container) = &job.container {
            let (file, argv) = container.wrap(&argv[0], &argv);
            return Ok(Self { file, argv, env, directory });
        }
        let path = env.iter().find_map(|variable| variable.to_bytes().strip_prefix(b"PATH="));
        let file =
            CString::new(find_spawn_program(program, path.unwrap_or_default()).as_os_str().as_bytes())?;
        Ok(Self { file, argv, env, directory })
    }
}

/// The ranks of a spawned world that run on `node`, and the index of the program of each.
fn ranks_on_node(spawn: &MpiSpawnRequest, rank_nodes: &[u32], node: u32) -> (Vec<u32>, Vec<u32>) {
    let mut ranks = Vec::new();
    let mut programs = Vec::new();
    let mut rank = 0;
    for (index, program) in (0..).zip(&spawn.programs) {
        for _ in 0..program.count {
            if rank_nodes[rank as usize] == node {
                ranks.push(rank);
                programs.push(index);
            }
            rank += 1;
        }
    }
    (ranks, programs)
}

fn describe_launch_error(program: &SpawnProgram, refused: ProcessLaunchError) -> String {
    let name = String::from_utf8_lossy(&program.name);
    let error = std::io::Error::from_raw_os_error(refused.errno);
    match refused.stage {
        LaunchStage::Exec => format!("cannot execute {}: {error}", name.escape_debug()),
        stage => format!("{}: cannot {}: {error}", name.escape_debug(), stage.text()),
    }
}

/// Finds the file of a program for MPI_Comm_spawn: as named if the name has a slash, else in the spawn request's path,
/// in `path`, or in its working directory.
fn find_spawn_program(program: &SpawnProgram, path: &[u8]) -> PathBuf {
    let as_path = |bytes| Path::new(OsStr::from_bytes(bytes));
    let name = as_path(&program.name);
    if program.name.contains(&b'/') {
        return name.to_owned();
    }
    let directories = [&program.path[..], path].into_iter().flat_map(|list| list.split(|byte| *byte == b':'));
    let files =
        directories.filter(|directory| !directory.is_empty()).map(|directory| as_path(directory).join(name));
    let is_program = |file: &PathBuf| {
        let file = as_path(&program.directory).join(file);
        file.is_file() && access(&file, AccessFlags::X_OK).is_ok()
    };
    files.into_iter().find(is_program).unwrap_or_else(|| Path::new(".").join(name))
}
