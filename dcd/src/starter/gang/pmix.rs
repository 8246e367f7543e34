//! The starter's side of the PMIx server (`crate::starter::pmix`), by which ranks of Open MPI find each other.

use super::pmi::Phase;
use super::{Stage, Starter, command, no_launcher};
use crate::starter::ROLE_WORD;
use crate::starter::pmix::protocol::{Begin, FromServer, PMIX_WORD, SESSION, ToServer};
use dc_model::wire::FrameBuffer;
use dc_model::{CpuSet, Outcome};
use std::ffi::{CStr, CString};
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;

const PMIX_READ_BYTES: usize = 64 << 10;
/// libpmix has hwloc discover the machine, for devices that dc never asks it about. That would be most of its start.
const SERVER_VARIABLES: [&CStr; 2] = [c"HWLOC_PLUGINS_PATH=/dev/null", c"HWLOC_COMPONENTS=no_os,stop"];
/// Up to version 4 the server would fill, and each rank map, a second store in the format of PMIx 1.2.
const ONE_STORE: &CStr = c"PMIX_MCA_gds=^ds12";
/// Makes MPI_Init of Open MPI fail, by a component that does not exist. Without a server each rank would be 0 of 1.
const WITHOUT_SERVER: &[u8] = b"OMPI_MCA_pml=dc_has_no_pmix_server";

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
        let (Some(gang), Some(job)) = (&mut self.gang, &self.job) else { return Ok(()) };
        let Some(native) = &mut gang.native else { return Ok(()) };
        gang.stage = Stage::Assembling;
        let directory =
            command::private_directory(job.uuid, native.node, gang.seats.len()).map_err(no_launcher)?;
        gang.directory = Some(directory.clone());
        std::fs::create_dir(directory.join(SESSION)).map_err(no_launcher)?;
        let (ours, theirs) = UnixStream::pair().map_err(no_launcher)?;
        ours.set_nonblocking(true).map_err(no_launcher)?;
        gang.listener.add_server(&ours).map_err(no_launcher)?;
        let begin = Begin {
            nspace: format!("dc-{}-{}", job.uuid, native.attempt),
            hosts: (0..native.nodes).map(|node| format!("node{node}").into_bytes()).collect(),
            nodes: gang.what.nodes.clone(),
            programs: gang.programs.clone(),
            node: native.node,
            directory,
            library: gang.what.launcher.clone(),
        };
        let program = super::own_program().map_err(no_launcher)?;
        let word = |word: &[u8]| CString::new(word).map_err(no_launcher);
        let argv =
            [word(program.as_os_str().as_bytes())?, word(ROLE_WORD.as_bytes())?, word(PMIX_WORD.as_bytes())?];
        native.pmix = Some(Pmix { socket: ours, frames: FrameBuffer::default(), variables: Vec::new() });
        let stores = (!command::is_set(job.env.shared(), "PMIX_MCA_gds")).then_some(ONE_STORE);
        let env: Vec<_> = SERVER_VARIABLES.into_iter().chain(stores).map(CString::from).collect();
        self.spawn_launcher(&argv[0], &argv, &env, std::io::stderr().as_fd(), Some(theirs.as_fd()))?;
        drop(theirs);
        self.tell_pmix(&ToServer::Begin(begin));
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
                // A rank that ends removes the files of its session, while others still need their shared memory.
                let session = directory.join(SESSION);
                let mut settings = vec![
                    // Open MPI 4.1 looks for PMIx only if it finds the variables of a launcher it knows.
                    "JSM_JSRUN_PORT=1".to_owned(),
                    // The name in 4.1, and that in 5.
                    format!("OMPI_MCA_btl_vader_backing_directory={}", directory.display()),
                    format!("OMPI_MCA_btl_sm_backing_directory={}", directory.display()),
                    // MPICH 5 refuses to choose where there is a server for each protocol.
                    "MPIR_CVAR_PMI_VERSION=1".to_owned(),
                    format!("OMPI_MCA_orte_tmpdir_base={}", session.display()),
                ];
                let leads = gang.seats.iter().filter_map(|seat| self.table.get(*seat.keys.first()?));
                let cpus = leads.filter_map(|lead| Some(self.job.as_ref()?.env.cpus(&lead.launch)));
                if cpus.fold(CpuSet::new(), |all, own| all.or(own)).len() < gang.seats.len()
                    && !has(&["OMPI_MCA_mpi_yield_when_idle"])
                {
                    // Otherwise each message takes a time slice, in which its receiver spins.
                    settings.push("OMPI_MCA_mpi_yield_when_idle=1".to_owned());
                }
                if is_alone && !has(&["OMPI_MCA_pml", "OMPI_MCA_mtl", "OMPI_MCA_btl"]) {
                    // Without looking for networks it starts in half the time, and opens no port.
                    settings.push("OMPI_MCA_btl=^tcp,uct,openib,ofi,usnic".to_owned());
                    settings.push("OMPI_MCA_pml=ob1".to_owned());
                }
                ranks
                    .iter_mut()
                    .for_each(|of| of.extend(settings.iter().map(|var| var.clone().into_bytes())));
                self.start_with(ranks);
            }
            // The kernel may be a script in front of a program that speaks PMI-1.
            FromServer::Failed(why) => {
                native.pmix_error = Some(why);
                let variables = vec![vec![WITHOUT_SERVER.to_vec()]; gang.seats.len()];
                self.start_with(variables);
            }
            FromServer::Fence(bytes) if native.nodes == 1 => self.end_pmix_fence(bytes),
            FromServer::Fence(bytes) => {
                native.is_pmix_waiting = true;
                self.fence(bytes);
            }
            FromServer::Connected { rank } => {
                let Some(seat) = native.server.seat_of(rank) else { return };
                native.server.set_phase(seat, Phase::Inside);
                self.end_stranded();
            }
            FromServer::Finalized { rank } => {
                let Some(seat) = native.server.seat_of(rank) else { return };
                native.server.set_phase(seat, Phase::Finalized);
            }
            FromServer::Spawn => self.on_spawn(),
            FromServer::Aborted { rank, code } => {
                let Some(seat) = native.server.seat_of(rank) else { return };
                native.server.set_aborted(seat, code);
                self.on_abort();
            }
        }
    }

    /// Launches the ranks, each with its variables.
    fn start_with(&mut self, variables: Vec<Vec<Vec<u8>>>) {
        if let Some(gang) = self.gang.as_mut().filter(|gang| gang.stage == Stage::Assembling)
            && let Some(pmix) = gang.native.as_mut().and_then(|native| native.pmix.as_mut())
        {
            pmix.variables = variables;
            gang.stage = Stage::Running;
            self.start_kernels();
        }
    }

    pub(super) fn end_pmix_fence(&mut self, bytes: Vec<u8>) {
        self.tell_pmix(&ToServer::Fenced(bytes));
    }

    /// A write fails only if the server has ended, which is handled when it is reaped.
    fn tell_pmix(&mut self, message: &ToServer) {
        let native = self.gang.as_mut().and_then(|gang| gang.native.as_mut());
        if let Some(pmix) = native.and_then(|native| native.pmix.as_mut()) {
            // The server always reads, so that a blocking write does not hang.
            let _ = pmix.socket.set_nonblocking(false);
            let _ = pmix.socket.write_all(&message.encode());
            let _ = pmix.socket.set_nonblocking(true);
        }
    }
}
