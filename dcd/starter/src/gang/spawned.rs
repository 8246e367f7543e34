//! The processes of MPI_Comm_spawn. Each belongs to a rank on its node, its host. It uses the host's cores, cgroup and
//! output; the host's attempt lasts until it has ended, and fails if it fails.

use super::native::World;
use super::pmi::{Phase, Server};
use super::services::Post;
use super::{Gang, Starter, command};
use crate::pmix::protocol::{JOB, Member, Program, Spawn};
use crate::table::{AttemptKey, Entry};
use dc_host::launch::{Plan, Refused};
use dc_host::process::calls::{End, Whose, reap, signal_group, signal_process, usage};
use dc_model::wire::Launch;
use dc_model::{CpuSet, LaunchStage, Outcome};
use nix::libc::{SIGKILL, SIGSTOP};
use nix::unistd::{AccessFlags, Pid, access};
use std::ffi::{CString, OsStr};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Where a spawned process runs.
#[derive(Clone, Debug)]
pub struct Place {
    /// The slot of the host rank.
    host: usize,
    /// The CPUs to bind to; empty if the process is unbound.
    cpus: CpuSet,
    /// Whether the host has no spare core left for the process.
    is_shared: bool,
}

#[derive(Clone, Debug)]
pub struct Spawned {
    pub who: Member,
    pub seat: usize,
    /// The program's name, for messages.
    name: String,
    host: usize,
    /// `None` until the process is launched.
    pid: Option<Pid>,
    /// dc has killed the process, so its end is no failure.
    is_killed: bool,
}

impl Spawned {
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

impl Gang {
    fn spawned(&self) -> impl Iterator<Item = &Spawned> {
        self.native.iter().flat_map(|native| &native.spawned)
    }

    fn spawned_by(&self, key: AttemptKey) -> impl Iterator<Item = &Spawned> {
        self.spawned().filter(move |process| self.seats[process.host].keys.first() == Some(&key))
    }

    pub(super) fn has_spawned(&self) -> bool {
        self.spawned().any(|process| !process.is_killed)
    }
}

impl Starter {
    /// The slots that can host spawned processes, each with its spare cores and its count of spawned processes.
    fn hosts(&self) -> Vec<(usize, &Entry, u32, u32)> {
        let Some(gang) = &self.gang else { return Vec::new() };
        let seats = gang.seats.iter().enumerate().filter(|(_, seat)| seat.output.is_some());
        let host = |(at, seat): (usize, &super::Seat)| {
            let entry =
                self.table.get(*seat.keys.first()?).filter(|entry| !entry.state.is_stopped_by_dc())?;
            let spawned = gang.spawned().filter(|process| process.host == at).count() as u32;
            Some((at, entry, entry.launch.cores.saturating_sub(1), spawned))
        };
        seats.filter_map(host).collect()
    }

    /// This node's spare cores, and the free ones among them.
    pub(super) fn spare_cores(&self) -> (u32, u32) {
        let add = |(all, free), (_, _, spare, used): (_, _, u32, u32)| {
            (all + spare, free + spare.saturating_sub(used))
        };
        self.hosts().into_iter().fold((0, 0), add)
    }

    /// Chooses the host of the next spawned process. On a single machine, a process beyond the spare cores may run on
    /// any CPU of dcrun.
    fn next_place(&self) -> Option<Place> {
        let hosts = self.hosts().into_iter();
        let (host, entry, spare, used) =
            hosts.min_by_key(|(.., spare, used)| i64::from(*used) - i64::from(*spare))?;
        let is_in_cluster = self.hello.as_ref().is_some_and(|hello| hello.place.is_some());
        let is_bound = self.binds && (used < spare || is_in_cluster);
        let cpus = if is_bound { entry.launch.cpus.clone() } else { CpuSet::new() };
        Some(Place { host, cpus, is_shared: used >= spare })
    }

    /// Adds a spawned world, which is launched once the PMIx server knows it. `nodes` holds the node of each rank.
    pub(super) fn start_world(&mut self, number: u32, nodes: Vec<u32>, spawn: Spawn) {
        let Some(here) = self.native().map(|native| native.node) else { return };
        let of_rank =
            (0u32..).zip(&spawn.programs).flat_map(|(at, it)| std::iter::repeat_n(at, it.count as usize));
        let (ranks, programs): (Vec<u32>, Vec<u32>) =
            (0..).zip(of_rank).filter(|(rank, _)| nodes[*rank as usize] == here).unzip();
        let mut places = Vec::new();
        for (seat, (rank, program)) in ranks.iter().zip(&programs).enumerate() {
            let (Some(place), Some(native)) = (self.next_place(), self.native()) else { break };
            let name =
                String::from_utf8_lossy(&spawn.programs[*program as usize].name).escape_debug().to_string();
            let who = Member { world: number, rank: *rank };
            native.spawned.push(Spawned { who, seat, name, host: place.host, pid: None, is_killed: false });
            places.push(place);
        }
        let Some(native) = self.native() else { return };
        // PMI numbers a world's nodes from 0.
        let runs = nodes.chunk_by(|a, b| a == b);
        let own_nodes: Vec<u32> =
            (0..).zip(runs).flat_map(|(at, run)| std::iter::repeat_n(at, run.len())).collect();
        let mut server =
            Server::new(format!("{}-{number}", native.name), ranks, programs.clone(), &own_nodes);
        // With --oversubscribe the processes may be more than the cores.
        server.set_universe(native.universe.max((native.worlds[&JOB].nodes.len() + nodes.len()) as u32));
        server.set_spawned(spawn.values);
        let bound =
            programs.iter().zip(&places).map(|(program, place)| (*program, place.cpus.clone())).collect();
        let mut world = World::new(server, nodes);
        world.unlaunched =
            programs.iter().map(|at| spawn.programs[*at as usize].clone()).zip(places).collect();
        let has_hosts = world.unlaunched.len() == programs.len();
        native.worlds.insert(number, world);
        if !has_hosts {
            self.post(Post::Started { world: number, error: "the job's ranks are ending".to_owned() });
        } else if !self.register_world(number, bound) {
            self.launch_world(number);
        }
    }

    pub(super) fn launch_world(&mut self, world: u32) {
        let found = self.native().and_then(|native| native.worlds.get_mut(&world));
        let unlaunched = found.map(|world| std::mem::take(&mut world.unlaunched)).unwrap_or_default();
        let launch = |(seat, (program, place)): (usize, &(Program, Place))| {
            self.launch_spawned(world, seat, program, place).map_err(|Refused { stage, errno }| {
                let (name, error) =
                    (String::from_utf8_lossy(&program.name), std::io::Error::from_raw_os_error(errno));
                match stage {
                    LaunchStage::Exec => format!("cannot execute {}: {error}", name.escape_debug()),
                    _ => format!("{}: cannot {}: {error}", name.escape_debug(), stage.text()),
                }
            })
        };
        let error = unlaunched.iter().enumerate().try_for_each(launch).err().unwrap_or_default();
        self.post(Post::Started { world, error });
    }

    fn launch_spawned(
        &mut self,
        world: u32,
        seat: usize,
        program: &Program,
        place: &Place,
    ) -> Result<(), Refused> {
        let gone = Refused { stage: LaunchStage::Launcher, errno: nix::libc::ECHILD };
        let (socket, mut own) = self.connect_rank(world, seat)?;
        let (Some(gang), Some(job)) = (&mut self.gang, &self.job) else { return Err(gone) };
        let host = &gang.seats[place.host];
        let entry = host.keys.first().and_then(|key| self.table.get(*key));
        let (Some(entry), Some([stdout, stderr])) = (entry, &host.output) else { return Err(gone) };
        let string = |bytes: &[u8]| CString::new(bytes).map_err(crate::job::not_a_string);
        let strings =
            |list: &[Vec<u8>]| list.iter().map(|bytes| string(bytes)).collect::<Result<Vec<_>, _>>();
        // One thread, which OpenMP does not bind: all processes of a host would get its first core.
        let launch = Launch { cores: 1, cpus: CpuSet::new(), ..(*entry.launch).clone() };
        let of_host = job.env.own(&launch, entry.local, None).map_err(crate::job::not_a_string)?;
        own.extend(
            (!place.cpus.is_empty())
                .then(|| string(format!("DC_CPUS={}", place.cpus).as_bytes()))
                .transpose()?,
        );
        let mut env = job.env.shared().to_vec();
        let yields = Vec::from_iter(place.is_shared.then(|| c"OMPI_MCA_mpi_yield_when_idle=1".to_owned()));
        for layer in [yields, of_host, strings(&program.env)?, own] {
            env = [command::without(&env, &layer), layer].concat();
        }
        let env = command::without_misleading(&env);
        let directory = (!program.directory.is_empty()).then(|| string(&program.directory)).transpose()?;
        let path = env.iter().find_map(|variable| variable.to_bytes().strip_prefix(b"PATH="));
        let launched = self.launcher.launch(&Plan {
            program: &string(find(program, path.unwrap_or_default()).as_os_str().as_bytes())?,
            argv: [&[string(&program.name)?], &strings(&program.args)?],
            env: [&env, &[]],
            cwd: directory.as_deref().or(job.cwd.as_deref()),
            groups: entry.group.as_ref().map_or(&[], |group| &group.entrances),
            cpus: &place.cpus,
            numa: entry.launch.numa.filter(|_| job.prefers_memory && !place.cpus.is_empty()),
            stdin: None,
            stdout: stdout.as_fd(),
            stderr: stderr.as_fd(),
            mask: &self.rank_mask,
            files_max: job.files_max,
            pmi: Some(socket.as_fd()),
        })?;
        let mut spawned = gang.native.iter_mut().flat_map(|native| &mut native.spawned);
        if let Some(process) = spawned.find(|process| (process.who.world, process.seat) == (world, seat)) {
            process.pid = Some(launched.pid);
            if self.is_frozen {
                process.signal(SIGSTOP as u8);
            }
        }
        Ok(())
    }

    fn kill_spawned(&mut self, is_meant: impl Fn(&Spawned) -> bool) {
        if let Some(native) = self.native() {
            native.spawned.iter_mut().filter(|process| is_meant(process)).for_each(Spawned::kill);
            native.spawned.retain(|process| process.pid.is_some() || !process.is_killed);
        }
    }

    pub(super) fn kill_world(&mut self, world: u32) {
        self.kill_spawned(|process| process.who.world == world);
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
    pub(crate) fn end_hosting(&mut self, key: AttemptKey) {
        let Some(gang) = &mut self.gang else { return };
        if let Some(host) = gang.seats.iter().position(|seat| seat.keys.first() == Some(&key)) {
            gang.seats[host].output = None;
            self.kill_spawned(|process| process.host == host);
        }
    }

    /// Ends the host of a spawned process that has called MPI_Abort.
    pub(super) fn end_aborted_spawned(&mut self) {
        let Some(native) = self.native() else { return };
        let abort = |it: &Spawned| Some((it.clone(), native.worlds[&it.who.world].server.aborted(it.seat)?));
        if let Some((process, code)) = native.spawned.iter().filter(|it| !it.is_killed).find_map(abort) {
            self.on_spawned_failed(
                &process,
                &format!("has called MPI_Abort({code})"),
                Outcome::of_abort(code),
            );
        }
    }

    fn on_spawned_failed(&mut self, process: &Spawned, how: &str, outcome: Outcome) {
        let host =
            self.gang.as_ref().and_then(|gang| self.table.get(*gang.seats[process.host].keys.first()?));
        if !process.is_killed && host.is_some_and(|entry| !entry.state.is_stopped_by_dc()) {
            self.control.notice(format!(
                "the spawned process {} (its rank {}) {how}",
                process.name, process.who.rank
            ));
            self.fail_seat(process.host, outcome);
        }
    }

    /// Handles the end of a child if it is a spawned process; returns whether it was.
    pub(crate) fn on_spawned_exited(&mut self, pid: Pid, end: End) -> bool {
        let found = self.gang.iter().flat_map(Gang::spawned).find(|process| process.pid == Some(pid));
        let Some((who, seat)) = found.map(|process| (process.who, process.seat)) else { return false };
        // The process's last messages may still be in the sockets.
        self.on_rank_said(who.world, seat);
        self.on_pmix_said();
        let cpu_us = usage(pid).cpu_us;
        let _ = signal_group(pid, SIGKILL as u8);
        let _ = reap(Whose::Pid(pid));
        self.launcher.forget(pid);
        self.orphans.want_look();
        let Some(gang) = &mut self.gang else { return true };
        let Some(native) = &mut gang.native else { return true };
        let Some(process) = native.spawned.extract_if(.., |process| process.who == who).next() else {
            return true;
        };
        let server = &native.worlds[&who.world].server;
        let failure = match (server.aborted(seat), end, server.phase(seat)) {
            (Some(code), ..) => Some((format!("has called MPI_Abort({code})"), Outcome::of_abort(code))),
            (_, End::Exited(0), Phase::Finalized) => None,
            (_, End::Exited(0), Phase::Inside) => {
                Some(("has ended without MPI_Finalize".into(), Outcome::Exited(1)))
            }
            (_, End::Exited(0), Phase::Outside) => {
                Some(("has ended without MPI_Init".into(), Outcome::Exited(1)))
            }
            (_, End::Exited(status), _) => {
                Some((format!("has ended with status {status}"), Outcome::Exited(status)))
            }
            (_, End::Signalled(signal), _) => {
                Some((format!("was killed by signal {signal}"), Outcome::Signalled(signal)))
            }
        };
        let host = gang.seats[process.host].keys.first().and_then(|key| self.table.get_mut(*key));
        if let Some(entry) = host {
            entry.spawned_cpu_us += cpu_us;
        }
        if let Some((how, outcome)) = failure {
            self.on_spawned_failed(&process, &how, outcome);
        }
        self.maybe_gang_over();
        true
    }

    /// Fails the job by failing one rank of this node.
    pub(super) fn fail_job(&mut self) {
        let holds_cores = |seat: &super::Seat| {
            seat.keys
                .first()
                .and_then(|key| self.table.get(*key))
                .is_some_and(|entry| entry.state.holds_cores())
        };
        if let Some(seat) = self.gang.as_ref().and_then(|gang| gang.seats.iter().position(holds_cores)) {
            self.fail_seat(seat, Outcome::Exited(1));
        }
    }

    /// Ends a rank and its spawned processes with this outcome.
    fn fail_seat(&mut self, at: usize, outcome: Outcome) {
        let Some(seat) = self.gang.as_mut().map(|gang| &mut gang.seats[at]) else { return };
        let Some(key) = seat.keys.first().copied() else { return };
        seat.verdict = Some(outcome);
        match self.table.get_mut(key).and_then(|entry| entry.report.as_mut()) {
            Some(report) => report.outcome = outcome,
            None => self.kill_group(key),
        }
        self.kill_spawned(|process| process.host == at);
    }
}

/// Resolves a program: as named if the name has a slash, else from the spawn's path, `path`, or its directory.
fn find(program: &Program, path: &[u8]) -> PathBuf {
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
