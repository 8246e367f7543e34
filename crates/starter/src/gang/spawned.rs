//! The processes of MPI_Comm_spawn. Each belongs to a rank on its node, its host. It uses the host's cores, cgroup and
//! output; the host's attempt lasts until it has ended, and fails if it fails.

use super::native::MpiWorld;
use super::pmi::{MpiRankPhase, PmiServer};
use super::services::MpiServicePost;
use super::{LocalGang, Starter, launcher_command};
use crate::attempt::table::{AttemptEntry, AttemptKey};
use crate::pmix::protocol::{JOB_WORLD_NUMBER, Member, MpiSpawnRequest, SpawnProgram};
use dc_host::launch::{ProcessLaunchError, ProcessLaunchPlan};
use dc_host::process::syscalls::{ProcessTermination, signal_group, signal_process};
use dc_model::wire::AttemptLaunch;
use dc_model::{CpuSet, LaunchStage, Outcome};
use nix::libc::{SIGKILL, SIGSTOP};
use nix::unistd::{AccessFlags, Pid, access};
use std::ffi::{CString, OsStr};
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
    pub member: Member,
    pub slot: usize,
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

impl LocalGang {
    fn spawned(&self) -> impl Iterator<Item = &SpawnedProcess> {
        self.native.iter().flat_map(|native| &native.spawned)
    }

    fn spawned_by(&self, key: AttemptKey) -> impl Iterator<Item = &SpawnedProcess> {
        self.spawned().filter(move |process| self.slots[process.host].keys.first() == Some(&key))
    }

    pub(super) fn has_spawned(&self) -> bool {
        self.spawned().any(|process| !process.is_killed)
    }
}

impl Starter {
    /// The rank slots that can host processes of MPI_Comm_spawn, each with its attempt, its spare cores and its count
    /// of spawned processes.
    fn spawn_hosts(&self) -> Vec<(usize, &AttemptEntry, u32, u32)> {
        let Some(gang) = &self.gang else { return Vec::new() };
        let slots = gang.slots.iter().enumerate().filter(|(_, slot)| slot.output.is_some());
        let host = |(at, slot): (usize, &super::GangRankSlot)| {
            let entry =
                self.table.get(*slot.keys.first()?).filter(|entry| !entry.state.is_stopped_by_dc())?;
            let spawned = gang.spawned().filter(|process| process.host == at).count() as u32;
            Some((at, entry, entry.launch.cores.saturating_sub(1), spawned))
        };
        slots.filter_map(host).collect()
    }

    /// Counts this node's spare cores (those beyond one per rank), and how many of them have no spawned process.
    pub(super) fn spare_cores(&self) -> (u32, u32) {
        let add = |(all, free), (_, _, spare, used): (_, _, u32, u32)| {
            (all + spare, free + spare.saturating_sub(used))
        };
        self.spawn_hosts().into_iter().fold((0, 0), add)
    }

    /// Chooses the rank that hosts the next process of MPI_Comm_spawn, and its CPUs. On a single machine, a process
    /// beyond the spare cores may run on any CPU of dcrun.
    fn next_spawn_placement(&self) -> Option<SpawnPlacement> {
        let spawn_hosts = self.spawn_hosts().into_iter();
        let (host, entry, spare, used) =
            spawn_hosts.min_by_key(|(.., spare, used)| i64::from(*used) - i64::from(*spare))?;
        let is_in_cluster = self.hello.as_ref().is_some_and(|hello| hello.placement.is_some());
        let is_bound = self.binds_cpus && (used < spare || is_in_cluster);
        let cpus = if is_bound { entry.launch.cpus.clone() } else { CpuSet::new() };
        Some(SpawnPlacement { host, cpus, is_shared: used >= spare })
    }

    /// Adds a spawned world, which is launched once the PMIx server knows it. `nodes` holds the node of each rank.
    pub(super) fn start_world(&mut self, number: u32, nodes: Vec<u32>, spawn: MpiSpawnRequest) {
        let Some(here) = self.native_gang().map(|native| native.node) else { return };
        let of_rank =
            (0u32..).zip(&spawn.programs).flat_map(|(at, it)| std::iter::repeat_n(at, it.count as usize));
        let (ranks, programs): (Vec<u32>, Vec<u32>) =
            (0..).zip(of_rank).filter(|(rank, _)| nodes[*rank as usize] == here).unzip();
        let mut places = Vec::new();
        for (slot, (rank, program)) in ranks.iter().zip(&programs).enumerate() {
            let (Some(place), Some(native)) = (self.next_spawn_placement(), self.native_gang()) else {
                break;
            };
            let name =
                String::from_utf8_lossy(&spawn.programs[*program as usize].name).escape_debug().to_string();
            let member = Member { world: number, rank: *rank };
            native.spawned.push(SpawnedProcess {
                member,
                slot,
                name,
                host: place.host,
                pid: None,
                is_killed: false,
            });
            places.push(place);
        }
        let Some(native) = self.native_gang() else { return };
        // PMI numbers a world's nodes from 0.
        let runs = nodes.chunk_by(|a, b| a == b);
        let own_nodes: Vec<u32> =
            (0..).zip(runs).flat_map(|(at, run)| std::iter::repeat_n(at, run.len())).collect();
        let mut server =
            PmiServer::new(format!("{}-{number}", native.name), ranks, programs.clone(), &own_nodes);
        // With --oversubscribe the processes may be more than the cores.
        server.set_universe_size(
            native
                .universe_size
                .max((native.worlds[&JOB_WORLD_NUMBER].rank_nodes.len() + nodes.len()) as u32),
        );
        server.set_spawned(spawn.values);
        let bound =
            programs.iter().zip(&places).map(|(program, place)| (*program, place.cpus.clone())).collect();
        let mut world = MpiWorld::new(server, nodes);
        world.unlaunched =
            programs.iter().map(|at| spawn.programs[*at as usize].clone()).zip(places).collect();
        let has_hosts = world.unlaunched.len() == programs.len();
        native.worlds.insert(number, world);
        if !has_hosts {
            self.post_to_services(MpiServicePost::Started {
                world: number,
                error: "the job's ranks are ending".to_owned(),
            });
        } else if !self.register_world_with_pmix(number, bound) {
            self.launch_world(number);
        }
    }

    pub(super) fn launch_world(&mut self, world: u32) {
        let found = self.native_gang().and_then(|native| native.worlds.get_mut(&world));
        let unlaunched = found.map(|world| std::mem::take(&mut world.unlaunched)).unwrap_or_default();
        let launch = |(slot, (program, place)): (usize, &(SpawnProgram, SpawnPlacement))| {
            self.launch_spawned(world, slot, program, place).map_err(|ProcessLaunchError { stage, errno }| {
                let (name, error) =
                    (String::from_utf8_lossy(&program.name), std::io::Error::from_raw_os_error(errno));
                match stage {
                    LaunchStage::Exec => format!("cannot execute {}: {error}", name.escape_debug()),
                    _ => format!("{}: cannot {}: {error}", name.escape_debug(), stage.text()),
                }
            })
        };
        let error = unlaunched.iter().enumerate().try_for_each(launch).err().unwrap_or_default();
        self.post_to_services(MpiServicePost::Started { world, error });
    }

    fn launch_spawned(
        &mut self,
        world: u32,
        slot: usize,
        program: &SpawnProgram,
        place: &SpawnPlacement,
    ) -> Result<(), ProcessLaunchError> {
        let gone = ProcessLaunchError { stage: LaunchStage::Launcher, errno: nix::libc::ECHILD };
        let (socket, mut own) = self.connect_rank(world, slot)?;
        let (Some(gang), Some(job)) = (&mut self.gang, &self.job) else { return Err(gone) };
        let host = &gang.slots[place.host];
        let entry = host.keys.first().and_then(|key| self.table.get(*key));
        let (Some(entry), Some([stdout, stderr])) = (entry, &host.output) else { return Err(gone) };
        let string = |bytes: &[u8]| CString::new(bytes).map_err(crate::job::nul_byte_error);
        let strings =
            |list: &[Vec<u8>]| list.iter().map(|bytes| string(bytes)).collect::<Result<Vec<_>, _>>();
        // One thread, which OpenMP does not bind: all processes of a host would get its first core.
        let launch = AttemptLaunch { cores: 1, cpus: CpuSet::new(), ..(*entry.launch).clone() };
        let mut of_host =
            job.env.launch_vars(&launch, entry.local_rank, None).map_err(crate::job::nul_byte_error)?;
        of_host.extend(job.env.gpus.vars(&launch, entry.cgroup.as_ref()));
        own.extend(
            (!place.cpus.is_empty())
                .then(|| string(format!("DC_CPUS={}", place.cpus).as_bytes()))
                .transpose()?,
        );
        let mut env = job.env.shared_vars().to_vec();
        let yields = Vec::from_iter(place.is_shared.then(|| c"OMPI_MCA_mpi_yield_when_idle=1".to_owned()));
        for layer in [yields, of_host, strings(&program.env)?, own] {
            env = [launcher_command::without_overridden(&env, &layer), layer].concat();
        }
        let env = launcher_command::without_misleading_vars(&env);
        let directory = (!program.directory.is_empty()).then(|| string(&program.directory)).transpose()?;
        let path = env.iter().find_map(|variable| variable.to_bytes().strip_prefix(b"PATH="));
        let argv = [vec![string(&program.name)?], strings(&program.args)?].concat();
        let (file, argv) = match &self.container {
            Some(container) => container.wrap(&argv[0], &argv),
            None => {
                (string(find_spawn_program(program, path.unwrap_or_default()).as_os_str().as_bytes())?, argv)
            }
        };
        let launched = self.launcher.launch(&ProcessLaunchPlan {
            program: &file,
            argv: [&argv, &[]],
            env: [&env, &[]],
            pid_variable: None,
            cwd: directory.as_deref().or(job.cwd.as_deref()),
            cgroup_join_files: entry.cgroup.as_ref().map_or(&[], |group| &group.join_files),
            cpus: &place.cpus,
            numa: entry.launch.numa.filter(|_| job.prefers_memory && !place.cpus.is_empty()),
            stdin: None,
            stdout: stdout.as_fd(),
            stderr: stderr.as_fd(),
            signal_mask: &self.rank_mask,
            files_max: job.rank_nofile_limits,
            pmi: Some(socket.as_fd()),
        })?;
        let mut spawned = gang.native.iter_mut().flat_map(|native| &mut native.spawned);
        if let Some(process) = spawned.find(|process| (process.member.world, process.slot) == (world, slot)) {
            process.pid = Some(launched.pid);
            if self.is_frozen {
                process.signal(SIGSTOP as u8);
            }
        }
        Ok(())
    }

    fn kill_spawned(&mut self, is_target: impl Fn(&SpawnedProcess) -> bool) {
        if let Some(native) = self.native_gang() {
            native.spawned.iter_mut().filter(|process| is_target(process)).for_each(SpawnedProcess::kill);
            native.spawned.retain(|process| process.pid.is_some() || !process.is_killed);
        }
    }

    pub(super) fn kill_world(&mut self, world: u32) {
        self.kill_spawned(|process| process.member.world == world);
    }

    /// The running spawned processes that an attempt hosts.
    pub(crate) fn spawned_pids(&self, key: AttemptKey) -> Vec<Pid> {
        let spawned = self.gang.iter().flat_map(|gang| gang.spawned_by(key));
        spawned.filter(|process| !process.is_killed).filter_map(|process| process.pid).collect()
    }

    pub(crate) fn signal_spawned(&self, key: AttemptKey, signal: u8) {
        self.gang.iter().flat_map(|gang| gang.spawned_by(key)).for_each(|process| process.signal(signal));
    }

    /// Kills the spawned processes of an attempt that has ended, and closes its output.
    pub(crate) fn kill_hosted_processes(&mut self, key: AttemptKey) {
        let Some(gang) = &mut self.gang else { return };
        if let Some(host) = gang.slots.iter().position(|slot| slot.keys.first() == Some(&key)) {
            gang.slots[host].output = None;
            self.kill_spawned(|process| process.host == host);
        }
    }

    /// Fails the rank that hosts a spawned process which has called MPI_Abort.
    pub(super) fn fail_host_of_aborted_spawn(&mut self) {
        let Some(native) = self.native_gang() else { return };
        let abort = |it: &SpawnedProcess| {
            Some((it.clone(), native.worlds[&it.member.world].pmi_server.abort_code(it.slot)?))
        };
        if let Some((process, code)) = native.spawned.iter().filter(|it| !it.is_killed).find_map(abort) {
            self.on_spawned_failed(
                &process,
                &format!("has called MPI_Abort({code})"),
                Outcome::from_mpi_abort(code),
            );
        }
    }

    fn on_spawned_failed(&mut self, process: &SpawnedProcess, how: &str, outcome: Outcome) {
        let host =
            self.gang.as_ref().and_then(|gang| self.table.get(*gang.slots[process.host].keys.first()?));
        if !process.is_killed && host.is_some_and(|entry| !entry.state.is_stopped_by_dc()) {
            self.control.send_notice(format!(
                "the spawned process {} (its rank {}) {how}",
                process.name, process.member.rank
            ));
            self.fail_rank(process.host, outcome);
        }
    }

    /// Handles the end of a child if it is a spawned process; returns whether it was.
    pub(crate) fn on_spawned_exited(&mut self, pid: Pid, end: ProcessTermination) -> bool {
        let found = self.gang.iter().flat_map(LocalGang::spawned).find(|process| process.pid == Some(pid));
        let Some((member, slot)) = found.map(|process| (process.member, process.slot)) else { return false };
        // The process's last messages may still be in the sockets.
        self.read_pmi_messages(member.world, slot);
        self.read_pmix_messages();
        let _ = signal_group(pid, SIGKILL as u8);
        let usage = crate::usage::AttemptMeter::reap_other_process(pid);
        self.launcher.release_context(pid);
        self.orphans.request_scan();
        let Some(gang) = &mut self.gang else { return true };
        let Some(native) = &mut gang.native else { return true };
        let Some(process) = native.spawned.extract_if(.., |process| process.member == member).next() else {
            return true;
        };
        let server = &native.worlds[&member.world].pmi_server;
        let failure = match (server.abort_code(slot), end, server.phase(slot)) {
            (Some(code), ..) => {
                Some((format!("has called MPI_Abort({code})"), Outcome::from_mpi_abort(code)))
            }
            (_, ProcessTermination::Exited(0), MpiRankPhase::Finalized) => None,
            (_, ProcessTermination::Exited(0), MpiRankPhase::Initialized) => {
                Some(("has ended without MPI_Finalize".into(), Outcome::Exited(1)))
            }
            (_, ProcessTermination::Exited(0), MpiRankPhase::BeforeInit) => {
                Some(("has ended without MPI_Init".into(), Outcome::Exited(1)))
            }
            (_, ProcessTermination::Exited(status), _) => {
                Some((format!("has ended with status {status}"), Outcome::Exited(status)))
            }
            (_, ProcessTermination::Signalled(signal), _) => {
                Some((format!("was killed by signal {signal}"), Outcome::Signalled(signal)))
            }
        };
        let host = gang.slots[process.host].keys.first().and_then(|key| self.table.get_mut(*key));
        if let Some(entry) = host {
            entry.meter.add(usage);
        }
        if let Some((how, outcome)) = failure {
            self.on_spawned_failed(&process, &how, outcome);
        }
        self.finish_gang_if_done();
        true
    }

    /// Fails the job by failing one rank of this node.
    pub(super) fn fail_job(&mut self) {
        let holds_cores = |slot: &super::GangRankSlot| {
            slot.keys
                .first()
                .and_then(|key| self.table.get(*key))
                .is_some_and(|entry| entry.state.holds_cores())
        };
        if let Some(slot) = self.gang.as_ref().and_then(|gang| gang.slots.iter().position(holds_cores)) {
            self.fail_rank(slot, Outcome::Exited(1));
        }
    }

    /// Ends a rank and its spawned processes with this outcome.
    fn fail_rank(&mut self, at: usize, outcome: Outcome) {
        let Some(slot) = self.gang.as_mut().map(|gang| &mut gang.slots[at]) else { return };
        let Some(key) = slot.keys.first().copied() else { return };
        slot.forced_outcome = Some(outcome);
        match self.table.get_mut(key).and_then(|entry| entry.report.as_mut()) {
            Some(report) => report.outcome = outcome,
            None => self.kill_process_group(key),
        }
        self.kill_spawned(|process| process.host == at);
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
    let files = directories.filter(|directory| !directory.is_empty()).map(|it| as_path(it).join(name));
    let is_program = |file: &PathBuf| {
        let file = as_path(&program.directory).join(file);
        file.is_file() && access(&file, AccessFlags::X_OK).is_ok()
    };
    files.into_iter().find(is_program).unwrap_or_else(|| Path::new(".").join(name))
}
