//! libpmix, loaded at run time: the few functions and structs of its server interface that a launcher needs.
//! They are the same from version 3 to 6.
//!
//! Unsafe because it calls a C library by pointers, and is called back from its threads.
#![allow(unsafe_code)]

use super::protocol::{Begin, FromServer, SESSION};
use nix::libc::{self, c_char, c_int, c_void};
use std::ffi::{CStr, CString};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::ptr::null_mut;
use std::sync::{Mutex, OnceLock, PoisonError};

const LIBRARY: &CStr = c"libpmix.so.2";
const SUCCESS: c_int = 0;
/// Done at once: the library does not wait for a callback.
const SUCCEEDED: c_int = -157;
const NOT_SUPPORTED: c_int = -47;
const NAMESPACE_BYTES: usize = 256;
const KEY_BYTES: usize = 512;
/// More functions than any version has.
const FUNCTIONS: usize = 64;
const STRING: u16 = 3;
const UINT16: u16 = 13;
const UINT32: u16 = 14;
const INFO: u16 = 24;
const DATA_ARRAY: u16 = 39;
const PROC_RANK: u16 = 40;
/// The prefix of a list that is not encoded otherwise (since version 4).
const PLAIN_LIST: &str = "raw:";

#[repr(C)]
#[derive(Clone, Copy)]
struct Proc {
    nspace: [c_char; NAMESPACE_BYTES],
    rank: u32,
}

#[repr(C)]
union Data {
    text: *const c_char,
    number: u32,
    short: u16,
    array: *const Array,
    /// Makes the union as large as its largest member in C.
    all: [u64; 3],
}

#[repr(C)]
struct Value {
    kind: u16,
    data: Data,
}

#[repr(C)]
struct Info {
    key: [c_char; KEY_BYTES],
    flags: u32,
    value: Value,
}

#[repr(C)]
struct Array {
    kind: u16,
    size: usize,
    infos: *const Info,
}

type OnDone = extern "C" fn(c_int, *mut c_void);
type OnFenced = extern "C" fn(c_int, *const c_char, usize, *mut c_void, Option<Release>, *mut c_void);
type Release = extern "C" fn(*mut c_void);

type Init = unsafe extern "C" fn(*const [*const c_void; FUNCTIONS], *const Info, usize) -> c_int;
type Version = unsafe extern "C" fn() -> *const c_char;
type Generate = unsafe extern "C" fn(*const c_char, *mut *mut c_char) -> c_int;
type RegisterJob =
    unsafe extern "C" fn(*const c_char, c_int, *const Info, usize, Option<OnDone>, *mut c_void) -> c_int;
type RegisterRank =
    unsafe extern "C" fn(*const Proc, u32, u32, *mut c_void, Option<OnDone>, *mut c_void) -> c_int;
type SetupFork = unsafe extern "C" fn(*const Proc, *mut *mut *mut c_char) -> c_int;

/// Data shared with the library's threads.
struct Shared {
    socket: UnixStream,
    /// The callback for the end of the fence, and its argument.
    fence: Option<(OnFenced, usize)>,
}

static SHARED: OnceLock<Mutex<Shared>> = OnceLock::new();

fn tell(message: &FromServer, fence: Option<(OnFenced, usize)>) {
    if let Some(shared) = SHARED.get() {
        let mut shared = shared.lock().unwrap_or_else(PoisonError::into_inner);
        shared.fence = fence.or(shared.fence.take());
        // Fails if the starter is gone, which needs no answer.
        let _ = shared.socket.write_all(&message.encode());
    }
}

extern "C" fn on_connected(who: *const Proc, _: *mut c_void, _: Option<OnDone>, _: *mut c_void) -> c_int {
    // SAFETY: the library gives a valid process.
    tell(&FromServer::Connected { rank: unsafe { (*who).rank } }, None);
    SUCCEEDED
}

extern "C" fn on_finalized(who: *const Proc, _: *mut c_void, _: Option<OnDone>, _: *mut c_void) -> c_int {
    // SAFETY: as above.
    tell(&FromServer::Finalized { rank: unsafe { (*who).rank } }, None);
    SUCCEEDED
}

/// The aborting rank waits for an answer, but is killed before it gets one.
extern "C" fn on_abort(who: *const Proc, _: *mut c_void, code: c_int) -> c_int {
    // SAFETY: as above.
    tell(&FromServer::Aborted { rank: unsafe { (*who).rank }, code }, None);
    SUCCESS
}

extern "C" fn on_spawn() -> c_int {
    tell(&FromServer::Spawn, None);
    NOT_SUPPORTED
}

extern "C" fn on_fence(
    _: *const Proc,
    _: usize,
    _: *const Info,
    _: usize,
    data: *const c_char,
    len: usize,
    done: OnFenced,
    with: *mut c_void,
) -> c_int {
    let bytes = if data.is_null() || len == 0 {
        Vec::new()
    } else {
        // SAFETY: the library guarantees this many bytes.
        unsafe { std::slice::from_raw_parts(data.cast::<u8>(), len) }.to_vec()
    };
    tell(&FromServer::Fence(bytes), Some((done, with as usize)));
    SUCCESS
}

extern "C" fn release(bytes: *mut c_void) {
    // SAFETY: made by `Library::fenced`, and given back once.
    drop(unsafe { Box::from_raw(bytes.cast::<Vec<u8>>()) });
}

fn characters<const N: usize>(text: &str) -> [c_char; N] {
    let mut all = [0; N];
    for (place, byte) in all.iter_mut().take(N - 1).zip(text.bytes()) {
        *place = byte as c_char;
    }
    all
}

fn text_info(key: &str, text: &CStr) -> Info {
    let value = Value { kind: STRING, data: Data { text: text.as_ptr() } };
    Info { key: characters(key), flags: 0, value }
}

fn info(key: &str, kind: u16, set: impl FnOnce(&mut Data)) -> Info {
    let mut data = Data { all: [0; 3] };
    set(&mut data);
    Info { key: characters(key), flags: 0, value: Value { kind, data } }
}

fn number_info(key: &str, number: u32) -> Info {
    info(key, UINT32, |data| data.number = number)
}

/// The data of each rank, where they run several programs: its number first, then its program's, if it is on this
/// node, and all that the library finds out itself if it is given no such data.
fn data_of_ranks(begin: &Begin) -> Vec<Vec<Info>> {
    let mut programs = begin.programs.iter();
    let mut seats = vec![0u16; begin.hosts.len()];
    let of_rank = |(rank, node): (u32, &u32)| {
        let seat =
            seats.get_mut(*node as usize).map_or(0, |next| std::mem::replace(next, next.wrapping_add(1)));
        let program = (*node == begin.node).then(|| programs.next()).flatten();
        let mut data = vec![
            info("pmix.rank", PROC_RANK, |data| data.number = rank),
            number_info("pmix.nodeid", *node),
            info("pmix.lrank", UINT16, |data| data.short = seat),
            info("pmix.nrank", UINT16, |data| data.short = seat),
        ];
        data.extend(program.map(|program| number_info("pmix.appnum", *program)));
        data
    };
    (0..).zip(&begin.nodes).map(of_rank).collect()
}

/// The environment variables of each rank.
type Variables = Vec<Vec<Vec<u8>>>;

/// The loaded library, with a registered job.
pub struct Library;

impl Library {
    /// Loads the library and registers the job. Returns the variables of each rank on this node.
    pub fn begin(begin: &Begin, socket: UnixStream) -> Result<(Self, Variables), String> {
        let own = CString::new(&*begin.library).ok().filter(|path| !path.is_empty());
        // SAFETY: the name is a C string.
        let open = |name: &CStr| unsafe { libc::dlopen(name.as_ptr(), libc::RTLD_NOW | libc::RTLD_GLOBAL) };
        let Some(handle) = own.as_deref().into_iter().chain([LIBRARY]).map(open).find(|it| !it.is_null())
        else {
            return Err(format!("{} is not installed", LIBRARY.to_string_lossy()));
        };
        let find = |name: &CStr| {
            let found = unsafe { libc::dlsym(handle, name.as_ptr()) };
            if found.is_null() {
                Err(format!("libpmix has no {}", name.to_string_lossy()))
            } else {
                Ok(found)
            }
        };
        let c_string = |bytes: &[u8]| CString::new(bytes).map_err(|_| "a name has a zero byte".to_owned());
        // SAFETY: the types are those of the library's headers; strings and structs outlive the calls that take them.
        unsafe {
            let version: Version = std::mem::transmute(find(c"PMIx_Get_version")?);
            let version = CStr::from_ptr(version()).to_string_lossy().into_owned();
            let major =
                version.split(|c: char| !c.is_ascii_digit()).find_map(|word| word.parse::<u32>().ok());
            if major.is_none_or(|major| !(3..=6).contains(&major)) {
                return Err(format!("libpmix says that it is {version}, and dc knows versions 3 to 6"));
            }
            let init: Init = std::mem::transmute(find(c"PMIx_server_init")?);
            let regex: Generate = std::mem::transmute(find(c"PMIx_generate_regex")?);
            let ppn: Generate = std::mem::transmute(find(c"PMIx_generate_ppn")?);
            let register_job: RegisterJob = std::mem::transmute(find(c"PMIx_server_register_nspace")?);
            let register_rank: RegisterRank = std::mem::transmute(find(c"PMIx_server_register_client")?);
            let setup_fork: SetupFork = std::mem::transmute(find(c"PMIx_server_setup_fork")?);
            let done = |what: &str, status: c_int| match status {
                SUCCESS | SUCCEEDED => Ok(()),
                status => Err(format!("{what} of libpmix fails with {status}")),
            };

            let _ = SHARED.set(Mutex::new(Shared { socket, fence: None }));
            let mut functions = [std::ptr::null(); FUNCTIONS];
            functions[0] = on_connected as *const c_void;
            functions[1] = on_finalized as *const c_void;
            functions[2] = on_abort as *const c_void;
            functions[3] = on_fence as *const c_void;
            functions[8] = on_spawn as *const c_void;
            let session = c_string(begin.directory.join(SESSION).as_os_str().as_bytes())?;
            let directory = c_string(begin.directory.as_os_str().as_bytes())?;
            let host = c_string(begin.hosts.get(begin.node as usize).map_or(&b"localhost"[..], |host| host))?;
            let settings = [
                text_info("pmix.srvr.tmpdir", &directory),
                text_info("pmix.sys.tmpdir", &directory),
                text_info("pmix.hname", &host),
            ];
            done("PMIx_server_init", init(&raw const functions, settings.as_ptr(), settings.len()))?;

            let generate = |generate: Generate, list: Vec<u8>| {
                let (list, mut made) = (c_string(&list)?, null_mut());
                done("PMIx_generate", generate(list.as_ptr(), &raw mut made))?;
                let made = CStr::from_ptr(made);
                // Long lists are compressed, with zero bytes in them.
                if made.to_bytes().starts_with(b"blob") {
                    return c_string(&[PLAIN_LIST.as_bytes(), list.as_bytes()].concat());
                }
                Ok(made.to_owned())
            };
            let ranks_of = |node: u32| {
                let ranks = (0u32..).zip(&begin.nodes).filter(move |(_, of)| **of == node);
                ranks.map(|(rank, _)| rank)
            };
            let list = |node: u32| ranks_of(node).map(|rank| rank.to_string()).collect::<Vec<_>>().join(",");
            let lists: Vec<String> = (0..begin.hosts.len() as u32).map(list).collect();
            let hosts = generate(regex, begin.hosts.join(&b','))?;
            let places = generate(ppn, lists.join(";").into_bytes())?;
            let here: Vec<u32> = ranks_of(begin.node).collect();
            let size = begin.nodes.len() as u32;
            let data = if begin.programs.iter().any(|program| *program > 0) {
                data_of_ranks(begin)
            } else {
                Vec::new()
            };
            let arrays: Vec<Array> = data
                .iter()
                .map(|data| Array { kind: INFO, size: data.len(), infos: data.as_ptr() })
                .collect();
            let mut job = vec![
                text_info("pmix.nmap", &hosts),
                text_info("pmix.pmap", &places),
                number_info("pmix.job.size", size),
                number_info("pmix.univ.size", size),
                number_info("pmix.local.size", here.len() as u32),
                // Open MPI 5 makes one elsewhere otherwise, and leaves it there.
                text_info("pmix.tmpdir", &session),
            ];
            job.extend(arrays.iter().map(|array| info("pmix.pdata", DATA_ARRAY, |data| data.array = array)));
            let nspace = c_string(begin.nspace.as_bytes())?;
            let registered =
                register_job(nspace.as_ptr(), here.len() as c_int, job.as_ptr(), job.len(), None, null_mut());
            done("PMIx_server_register_nspace", registered)?;
            let (uid, gid) = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
            let mut variables = Vec::new();
            for rank in here {
                let who = Proc { nspace: characters(&begin.nspace), rank };
                let registered = register_rank(&raw const who, uid, gid, null_mut(), None, null_mut());
                done("PMIx_server_register_client", registered)?;
                let mut environment: *mut *mut c_char = null_mut();
                done("PMIx_server_setup_fork", setup_fork(&raw const who, &raw mut environment))?;
                let mut own = Vec::new();
                while !environment.is_null() && !(*environment).is_null() {
                    own.push(CStr::from_ptr(*environment).to_bytes().to_vec());
                    environment = environment.add(1);
                }
                variables.push(own);
            }
            Ok((Self, variables))
        }
    }

    /// Ends the fence in which ranks wait, with the combined bytes of all nodes.
    pub fn fenced(&self, bytes: Vec<u8>) {
        let fence = SHARED
            .get()
            .and_then(|shared| shared.lock().unwrap_or_else(PoisonError::into_inner).fence.take());
        if let Some((done, with)) = fence {
            let bytes = Box::new(bytes);
            let (data, len) = (bytes.as_ptr().cast::<c_char>(), bytes.len());
            done(SUCCESS, data, len, with as *mut c_void, Some(release), Box::into_raw(bytes).cast());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn structs_are_laid_out_as_the_headers_have_them() {
        assert_eq!((size_of::<Proc>(), size_of::<Value>(), size_of::<Info>()), (260, 32, 552));
        assert_eq!((std::mem::offset_of!(Info, value), std::mem::offset_of!(Value, data)), (520, 8));
    }
}
