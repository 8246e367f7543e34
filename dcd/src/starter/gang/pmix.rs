//! The starter's side of the PMIx server (`crate::pmix`), by which ranks of Open MPI find each other.

use super::pmi::Phase;
use super::{Deadline, Stage, Starter, command};
use crate::launch::Plan;
use crate::pmix::words::{Begin, FromServer, PMIX_WORD, ToServer};
use crate::starter::timers::Timer;
use crate::starters::ROLE_WORD;
use dc_model::wire::FrameBuffer;
use dc_model::{CpuSet, LaunchStage, Outcome};
use nix::errno::Errno;
use std::ffi::CString;
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

const PMIX_READ_BYTES: usize = 64 << 10;

/// The PMIx server of this node, and what it has sent.
#[derive(Debug)]
pub struct Pmix {
    socket: UnixStream,
    frames: FrameBuffer,
    /// The environment variables of each rank.
    pub variables: Vec<Vec<Vec<u8>>>,
}

impl Starter {
    /// Starts the PMIx server; ranks are launched when it is ready.
    pub(super) fn start_pmix(&mut self) -> Result<(), Outcome> {
        let refused = |errno: Errno| super::refused(LaunchStage::Launcher, errno);
        let no_file =
            |error: std::io::Error| refused(error.raw_os_error().map_or(Errno::EIO, Errno::from_raw));
        let (Some(gang), Some(job)) = (&mut self.gang, &self.job) else { return Ok(()) };
        let Some(native) = &mut gang.native else { return Ok(()) };
        gang.stage = Stage::Assembling;
        let directory =
            command::private_directory(job.uuid, native.node, gang.seats.len()).map_err(no_file)?;
        let (ours, theirs) = UnixStream::pair().map_err(no_file)?;
        ours.set_nonblocking(true).map_err(no_file)?;
        gang.door.add_server(&ours).map_err(refused)?;
        let begin = Begin {
            nspace: format!("dc-{}-{}", job.uuid, native.attempt),
            hosts: (0..native.nodes).map(|node| format!("node{node}").into_bytes()).collect(),
            nodes: gang.what.nodes.clone(),
            programs: gang.programs.clone(),
            node: native.node,
            directory: directory.clone(),
        };
        gang.directory = Some(directory);
        let program = super::own_program().map_err(no_file)?;
        let word = |word: &[u8]| CString::new(word).map_err(|_| refused(Errno::EINVAL));
        let program = word(program.as_os_str().as_bytes())?;
        let argv = [program.clone(), word(ROLE_WORD.as_bytes())?, word(PMIX_WORD.as_bytes())?];
        let said = std::io::stderr();
        let plan = Plan {
            program: &program,
            argv: [&argv, &[]],
            env: [job.env.shared(), &[]],
            cwd: None,
            groups: &[],
            cpus: &CpuSet::new(),
            numa: None,
            stdin: None,
            stdout: said.as_fd(),
            stderr: said.as_fd(),
            mask: &self.rank_mask,
            files_max: job.files_max,
            pmi: Some(theirs.as_fd()),
        };
        let launched = self.launcher.launch(&plan).map_err(|error| refused(Errno::from_raw(error.errno)))?;
        gang.launcher = Some(launched.pid);
        let mut pmix = Pmix { socket: ours, frames: FrameBuffer::default(), variables: Vec::new() };
        pmix.socket.write_all(&ToServer::Begin(begin).encode()).map_err(no_file)?;
        native.pmix = Some(pmix);
        let deadline = Instant::now() + Duration::from_millis(gang.what.timeout_ms);
        self.timers.set(deadline, Timer::Gang(gang.serial, Deadline::Assembled));
        Ok(())
    }

    /// Handles the messages of the PMIx server.
    pub(super) fn on_pmix_said(&mut self) {
        let mut bytes = vec![0; PMIX_READ_BYTES];
        while let Some(native) = self.gang.as_mut().and_then(|gang| gang.native.as_mut())
            && let Some(pmix) = &mut native.pmix
        {
            match pmix.socket.read(&mut bytes) {
                Ok(count) if count > 0 => pmix.frames.push(&bytes[..count]),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                // The server is gone: handled when its process's end is noticed.
                _ => {
                    native.pmix = None;
                    return;
                }
            }
            while let Some(native) = self.gang.as_mut().and_then(|gang| gang.native.as_mut())
                && let Some(pmix) = &mut native.pmix
                && let Ok(Some((kind, body))) = pmix.frames.next_frame()
                && let Ok(said) = FromServer::decode(kind, body)
            {
                self.on_pmix(said);
            }
        }
    }

    fn on_pmix(&mut self, said: FromServer) {
        let Some(gang) = &mut self.gang else { return };
        let Some(native) = &mut gang.native else { return };
        match said {
            FromServer::Ready(mut ranks) => {
                let is_alone = native.nodes == 1;
                let directory = gang.directory.clone().unwrap_or_default();
                let shared = self.job.as_ref().map_or(&[][..], |job| job.env.shared());
                let has = |names: &[&str]| names.iter().any(|name| command::is_set(shared, name));
                let mut settings = vec![
                    // Open MPI 4.1 looks for PMIx only if it finds the variables of a launcher it knows.
                    "JSM_JSRUN_PORT=1".to_owned(),
                    // The name in 4.1, and that in 5.
                    format!("OMPI_MCA_btl_vader_backing_directory={}", directory.display()),
                    format!("OMPI_MCA_btl_sm_backing_directory={}", directory.display()),
                    // MPICH 5 refuses to choose where there is a server for each protocol.
                    "MPIR_CVAR_PMI_VERSION=1".to_owned(),
                    format!("OMPI_MCA_orte_tmpdir_base={}", directory.display()),
                ];
                if is_alone && !has(&["OMPI_MCA_pml", "OMPI_MCA_mtl", "OMPI_MCA_btl"]) {
                    // Without looking for networks it starts in half the time, and opens no port.
                    settings.push("OMPI_MCA_btl=^tcp,uct,openib,ofi,usnic".to_owned());
                    settings.push("OMPI_MCA_pml=ob1".to_owned());
                }
                ranks
                    .iter_mut()
                    .for_each(|of| of.extend(settings.iter().map(|var| var.clone().into_bytes())));
                if let Some(pmix) = &mut native.pmix {
                    pmix.variables = ranks;
                }
                if gang.stage == Stage::Assembling {
                    gang.stage = Stage::Running;
                    self.start_kernels();
                }
            }
            FromServer::Failed(why) => {
                self.control.notice(format!(
                    "ranks of Open MPI cannot be started: {why}; --mpi=exec uses its own launcher"
                ));
                self.fail_gang(super::refused(LaunchStage::Launcher, Errno::ENOSYS), false);
            }
            FromServer::Fence(bytes) if native.nodes == 1 => self.end_pmix_fence(bytes),
            FromServer::Fence(bytes) => {
                native.is_pmix_waiting = true;
                self.fence(bytes);
            }
            FromServer::Connected { rank } => {
                let Some(seat) = native.server.seat_of(rank) else { return };
                native.server.set_phase(seat, Phase::Inside);
            }
            FromServer::Finalized { rank } => {
                let Some(seat) = native.server.seat_of(rank) else { return };
                native.server.set_phase(seat, Phase::Finalized);
            }
            FromServer::Aborted { rank, code } => {
                let Some(seat) = native.server.seat_of(rank) else { return };
                native.server.set_aborted(seat, code);
                self.on_abort();
            }
        }
    }

    pub(super) fn end_pmix_fence(&mut self, bytes: Vec<u8>) {
        let native = self.gang.as_mut().and_then(|gang| gang.native.as_mut());
        if let Some(pmix) = native.and_then(|native| native.pmix.as_mut()) {
            // The server always reads, so that a blocking write does not hang.
            let _ = pmix.socket.set_nonblocking(false);
            let _ = pmix.socket.write_all(&ToServer::Fenced(bytes).encode());
            let _ = pmix.socket.set_nonblocking(true);
        }
    }
}
