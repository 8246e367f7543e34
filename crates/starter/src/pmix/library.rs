//! Loads libpmix at run time, initializes it, and registers ranks with it.
//!
//! Unsafe because it calls a C library by pointers.
#![allow(unsafe_code)]

use super::abi::{
    DATA_ARRAY, INFO, PROC_RANK, PmixDataArray, PmixInfo, PmixOpCallback, PmixProc, SUCCEEDED, SUCCESS,
    UINT16, copy_c_string_list, slice_or_empty,
};
use super::callbacks::CALLBACK_TABLE_LEN;
use super::protocol::{FromPmixServer, Member, MpiServiceReply, PmixJobInfo, PmixWorldInfo, SESSION_DIR};
use super::{callbacks, locality};
use dc_sys::library::{LibraryLoadError, LoadedLibrary};
use nix::libc::{c_char, c_int, c_void};
use std::collections::BTreeSet;
use std::ffi::{CStr, CString, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::ptr::null_mut;

const LIBPMIX_SONAME: &CStr = c"libpmix.so.2";
const LIBPMIX_VERSION_MIN: u32 = 3;
/// The prefix that marks a list of hosts or ranks as plain text for libpmix (since version 4).
const PLAIN_LIST_PREFIX: &str = "raw:";

type PmixInitFn =
    unsafe extern "C" fn(*const [*const c_void; CALLBACK_TABLE_LEN], *const PmixInfo, usize) -> c_int;
type PmixVersionFn = unsafe extern "C" fn() -> *const c_char;
type PmixGenerateFn = unsafe extern "C" fn(*const c_char, *mut *mut c_char) -> c_int;
type PmixRegisterNspaceFn = unsafe extern "C" fn(
    *const c_char,
    c_int,
    *const PmixInfo,
    usize,
    Option<PmixOpCallback>,
    *mut c_void,
) -> c_int;
type PmixRegisterClientFn = unsafe extern "C" fn(
    *const PmixProc,
    u32,
    u32,
    *mut c_void,
    Option<PmixOpCallback>,
    *mut c_void,
) -> c_int;
type PmixSetupForkFn = unsafe extern "C" fn(*const PmixProc, *mut *const *const c_char) -> c_int;
type PmixDmodexCallback = extern "C" fn(c_int, *const u8, usize, Box<Member>);
type PmixDmodexRequestFn = unsafe extern "C" fn(*const PmixProc, PmixDmodexCallback, Box<Member>) -> c_int;

/// The loaded and initialized libpmix.
pub struct PmixLibrary {
    job: PmixJobInfo,
    session: CString,
    regex: PmixGenerateFn,
    ppn: PmixGenerateFn,
    register_world: PmixRegisterNspaceFn,
    register_rank: PmixRegisterClientFn,
    setup_fork: PmixSetupForkFn,
    addresses: PmixDmodexRequestFn,
}

fn c_string(bytes: &[u8]) -> Result<CString, String> {
    CString::new(bytes).map_err(|_| "a name has a zero byte".to_owned())
}

fn check_pmix_status(what: &str, status: c_int) -> Result<(), String> {
    match status {
        SUCCESS | SUCCEEDED => Ok(()),
        status => Err(format!("{what} of libpmix fails with {status}")),
    }
}

/// Encodes a list of hosts, or of their ranks, in libpmix's format.
fn encode_list(generate: PmixGenerateFn, list: &[u8]) -> Result<CString, String> {
    let text = c_string(list)?;
    let mut made = null_mut();
    // SAFETY: the function takes a C string, and makes one.
    let made = unsafe {
        check_pmix_status("PMIx_generate", generate(text.as_ptr(), &raw mut made))?;
        CStr::from_ptr(made)
    };
    // Long lists are compressed, with zero bytes in them.
    if made.to_bytes().starts_with(b"blob") {
        return c_string(&[PLAIN_LIST_PREFIX.as_bytes(), list].concat());
    }
    Ok(made.to_owned())
}

/// Loads the job's own libpmix, whose path may be empty; else the system's.
fn load_libpmix(own: &[u8]) -> Result<LoadedLibrary, String> {
    let mut refusal = None;
    for file in [own, LIBPMIX_SONAME.to_bytes()].into_iter().filter(|file| !file.is_empty()) {
        match LoadedLibrary::open_global("libpmix", Path::new(OsStr::from_bytes(file))) {
            Ok(library) => return Ok(library),
            Err(LibraryLoadError::Refused(reason)) => refusal = refusal.or(Some(reason)),
            Err(LibraryLoadError::NotFound) => {}
        }
    }
    let name = LIBPMIX_SONAME.to_string_lossy();
    Err(match refusal {
        Some(reason) => format!("{name} cannot be loaded: {reason}"),
        None => format!("{name} is not installed"),
    })
}

/// # Safety
/// `F` is the pointer type of this function.
unsafe fn find<F: Copy>(library: &LoadedLibrary, name: &str) -> Result<F, String> {
    // SAFETY: by the caller's contract.
    unsafe { library.function(name) }.map_err(|_| format!("libpmix has no {name}"))
}

impl PmixLibrary {
    pub fn init(job: PmixJobInfo, socket: UnixStream) -> Result<Self, String> {
        let functions = callbacks::init_callbacks(&job.nspace, job.node, socket);
        let library = load_libpmix(&job.library)?;
        let directory = c_string(job.directory.as_os_str().as_bytes())?;
        let host = match job.hosts.get(job.node as usize) {
            Some(host) => c_string(&host[..])?,
            None => c_string(&b"localhost"[..])?,
        };
        // SAFETY: the types are those of the library's headers; strings and structs outlive the calls that take them.
        unsafe {
            let version: PmixVersionFn = find(&library, "PMIx_Get_version")?;
            let version = CStr::from_ptr(version()).to_string_lossy().into_owned();
            let major =
                version.split(|c: char| !c.is_ascii_digit()).find_map(|word| word.parse::<u32>().ok());
            if major.unwrap_or(0) < LIBPMIX_VERSION_MIN {
                return Err(format!(
                    "libpmix says that it is {version}, and dc needs version {LIBPMIX_VERSION_MIN} or later"
                ));
            }
            let init: PmixInitFn = find(&library, "PMIx_server_init")?;
            let settings = [
                PmixInfo::text("pmix.srvr.tmpdir", &directory),
                PmixInfo::text("pmix.sys.tmpdir", &directory),
                PmixInfo::text("pmix.hname", &host),
            ];
            check_pmix_status(
                "PMIx_server_init",
                init(&raw const functions, settings.as_ptr(), settings.len()),
            )?;
            let regex: PmixGenerateFn = find(&library, "PMIx_generate_regex")?;
            let ppn: PmixGenerateFn = find(&library, "PMIx_generate_ppn")?;
            let register_world: PmixRegisterNspaceFn = find(&library, "PMIx_server_register_nspace")?;
            let register_rank: PmixRegisterClientFn = find(&library, "PMIx_server_register_client")?;
            let setup_fork: PmixSetupForkFn = find(&library, "PMIx_server_setup_fork")?;
            let addresses: PmixDmodexRequestFn = find(&library, "PMIx_server_dmodex_request")?;
            let session = c_string(job.directory.join(SESSION_DIR).as_os_str().as_bytes())?;
            Ok(Self { job, session, regex, ppn, register_world, register_rank, setup_fork, addresses })
        }
    }

    /// Registers an `MPI_COMM_WORLD` with libpmix, also on nodes without its ranks. Returns the environment variables
    /// of each rank on this node.
    pub fn register(&self, world: &PmixWorldInfo) -> Result<Vec<Vec<Vec<u8>>>, String> {
        let ranks_of = |node: u32| {
            let ranks = (0u32..).zip(&world.nodes).filter(move |(_, of)| **of == node);
            ranks.map(|(rank, _)| rank)
        };
        let used: Vec<u32> = world.nodes.iter().copied().collect::<BTreeSet<_>>().into_iter().collect();
        let list = |node: &u32| ranks_of(*node).map(|rank| rank.to_string()).collect::<Vec<_>>().join(",");
        let hosts: Vec<_> =
            used.iter().filter_map(|node| self.job.hosts.get(*node as usize).cloned()).collect();
        let hosts = encode_list(self.regex, &hosts.join(&b','))?;
        let places = encode_list(self.ppn, used.iter().map(list).collect::<Vec<_>>().join(";").as_bytes())?;
        let bindings = world.here.iter().map(|(_, cpus)| {
            let locality = locality::locality_string(Path::new(locality::SYSFS_CPU_DIR), cpus)?;
            Some([CString::new(locality).ok()?, CString::new(format!("hwloc:{cpus}")).ok()?])
        });
        let bindings: Vec<_> = bindings.collect();
        let data = self.rank_infos(world, &used, &bindings);
        let array = |data: &Vec<PmixInfo>| PmixDataArray {
            kind: INFO,
            size: data.len(),
            items: data.as_ptr().cast(),
        };
        let arrays: Vec<PmixDataArray> = data.iter().map(array).collect();
        let mut infos = vec![
            PmixInfo::text("pmix.nmap", &hosts),
            PmixInfo::text("pmix.pmap", &places),
            PmixInfo::number("pmix.job.size", world.nodes.len() as u32),
            PmixInfo::number("pmix.univ.size", world.universe),
            PmixInfo::number("pmix.max.size", world.universe),
            PmixInfo::number("pmix.local.size", world.here.len() as u32),
            // Otherwise Open MPI 5 creates a session directory elsewhere, and leaves it behind.
            PmixInfo::text("pmix.tmpdir", &self.session),
        ];
        infos.extend(
            arrays.iter().map(|array| PmixInfo::new("pmix.pdata", DATA_ARRAY, |data| data.array = array)),
        );
        let process = |rank| PmixProc::new(&self.job.nspace, Member { world: world.number, rank });
        let first = process(0);
        let here = world.here.len() as c_int;
        // SAFETY: strings and structs outlive the call.
        let status = unsafe {
            (self.register_world)(first.nspace.as_ptr(), here, infos.as_ptr(), infos.len(), None, null_mut())
        };
        check_pmix_status("PMIx_server_register_nspace", status)?;
        let own = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
        let (uid, gid) = if self.job.are_ranks_root { (0, 0) } else { own };
        let register = |who: PmixProc| {
            let mut environment = std::ptr::null();
            // SAFETY: as above; the library makes a list that ends with null.
            unsafe {
                let status = (self.register_rank)(&raw const who, uid, gid, null_mut(), None, null_mut());
                check_pmix_status("PMIx_server_register_client", status)?;
                check_pmix_status(
                    "PMIx_server_setup_fork",
                    (self.setup_fork)(&raw const who, &raw mut environment),
                )?;
                Ok(copy_c_string_list(environment))
            }
        };
        ranks_of(self.job.node).map(process).map(register).collect()
    }

    /// Builds the PMIx info array of each rank, starting with its number. If any is given, libpmix does not derive the
    /// ranks' nodes and local ranks itself.
    fn rank_infos(
        &self,
        world: &PmixWorldInfo,
        used: &[u32],
        bindings: &[Option<[CString; 2]>],
    ) -> Vec<Vec<PmixInfo>> {
        let mut slots = vec![0u16; used.len()];
        let of_rank = |(rank, node): (u32, &u32)| {
            let index = used.partition_point(|other| other < node);
            let slot = slots[index];
            slots[index] = slot.wrapping_add(1);
            let mut data = vec![
                PmixInfo::new("pmix.rank", PROC_RANK, |data| data.number = rank),
                PmixInfo::number("pmix.nodeid", index as u32),
                PmixInfo::new("pmix.lrank", UINT16, |data| data.short = slot),
                PmixInfo::new("pmix.nrank", UINT16, |data| data.short = slot),
            ];
            if *node == self.job.node {
                let slot = usize::from(slot);
                data.extend(
                    world.here.get(slot).map(|(program, _)| PmixInfo::number("pmix.appnum", *program)),
                );
                if let Some(Some([locality, cpus])) = bindings.get(slot) {
                    data.extend([
                        PmixInfo::text("pmix.locstr", locality),
                        PmixInfo::text("pmix.cpuset", cpus),
                    ]);
                }
            }
            data
        };
        (0..).zip(&world.nodes).map(of_rank).collect()
    }

    /// Sends the addresses of a local rank to the starter, once the rank has published them.
    pub fn send_addresses(&self, of: Member) {
        extern "C" fn send(status: c_int, data: *const u8, len: usize, of: Box<Member>) {
            // SAFETY: the library gives bytes with their length.
            let bytes = unsafe { slice_or_empty(data, len) }.to_vec();
            let reply =
                if status == SUCCESS { MpiServiceReply::Done(bytes) } else { MpiServiceReply::NotFound };
            callbacks::send_to_starter(&FromPmixServer::Addresses { of: *of, reply });
        }
        // SAFETY: the library copies the process, and calls `send` once if it returns a success.
        if unsafe { (self.addresses)(&PmixProc::new(&self.job.nspace, of), send, Box::new(of)) } != SUCCESS {
            callbacks::send_to_starter(&FromPmixServer::Addresses { of, reply: MpiServiceReply::NotFound });
        }
    }
}
