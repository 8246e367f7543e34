//! The functions that libpmix calls for the ranks. Each sends a message to the starter, whose reply completes the call.
//!
//! Unsafe because they are called by a C library, from its threads, with its pointers.
#![allow(unsafe_code)]

use super::abi::{
    BYTES, DATA_ARRAY, ERROR, EXISTS, NOT_FOUND, NOT_SUPPORTED, PROC, PmixApp, PmixByteObject, PmixDataArray,
    PmixInfo, PmixInfoCallback, PmixLookupCallback, PmixModexCallback, PmixOpCallback, PmixProc,
    PmixPublishedData, PmixSpawnCallback, PmixValue, SIZE, STRING, SUCCEEDED, SUCCESS, copy_c_string,
    copy_c_string_list, find_info, slice_or_empty, to_c_array,
};
use super::protocol::{
    FromPmixServer, JOB_WORLD_NUMBER, Member, MpiServiceReply, MpiServiceRequest, MpiSpawnRequest,
    SpawnProgram, encode,
};
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use nix::libc::{c_char, c_int, c_void};
use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::ptr::{null, null_mut};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

/// The size of the callback table: more entries than any libpmix version has.
pub const CALLBACK_TABLE_LEN: usize = 64;
const GROUP_CONSTRUCT: c_int = 0;
const PERSIST_FIRST_READ: u8 = 1;
const GROUP_ENDPOINT_DATA_KEY: &str = "pmix.grp.endpt";

/// The libpmix callback that completes a rank's pending call, by kind of call.
enum PmixCompletion {
    Done(PmixOpCallback),
    Bytes(PmixModexCallback),
    Lookup(PmixLookupCallback, Vec<u8>),
    Spawn(PmixSpawnCallback),
    Group(PmixInfoCallback, Vec<PmixProc>),
}

/// Data shared with the library's threads.
struct PmixCallbackState {
    nspace: String,
    node: u32,
    socket: Mutex<UnixStream>,
    pending: Mutex<PendingPmixCalls>,
}

/// The calls from libpmix that wait for the starter's reply, by ticket, each with its completion callback and that
/// callback's argument.
#[derive(Default)]
struct PendingPmixCalls {
    last_ticket: u32,
    calls: BTreeMap<u32, (PmixCompletion, usize)>,
}

static SHARED: OnceLock<PmixCallbackState> = OnceLock::new();

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Initializes the shared state, and returns the callback table for `PMIx_server_init`.
pub fn init_callbacks(nspace: &str, node: u32, socket: UnixStream) -> [*const c_void; CALLBACK_TABLE_LEN] {
    let _ = SHARED.set(PmixCallbackState {
        nspace: nspace.to_owned(),
        node,
        socket: socket.into(),
        pending: Mutex::default(),
    });
    let mut functions = [null(); CALLBACK_TABLE_LEN];
    functions[..11].copy_from_slice(&[
        on_connected as *const c_void,
        on_finalized as _,
        on_abort as _,
        on_fence as _,
        on_addresses_wanted as _,
        on_publish as _,
        on_lookup as _,
        on_unpublish as _,
        on_spawn as _,
        on_connect as _,
        on_connect as _,
    ]);
    functions[25] = on_group as _;
    functions
}

/// Sends a message to the starter, blocking until it is in the socket: the starter reads it before it evaluates a
/// rank's exit.
pub fn send_to_starter(message: &FromPmixServer) {
    if let Some(shared) = SHARED.get() {
        // Fails if the starter is gone, which needs no answer.
        let _ = lock(&shared.socket).write_all(&encode(message));
    }
}

fn nspace() -> &'static str {
    match SHARED.get() {
        Some(shared) => &shared.nspace,
        None => "",
    }
}

fn to_world_member(who: &PmixProc) -> Option<Member> {
    who.member(nspace())
}

fn start_call(
    completion: PmixCompletion,
    callback_data: *mut c_void,
    message: impl FnOnce(u32) -> FromPmixServer,
) -> c_int {
    let Some(shared) = SHARED.get() else { return ERROR };
    let mut open = lock(&shared.pending);
    let ticket = open.last_ticket.wrapping_add(1);
    open.last_ticket = ticket;
    open.calls.insert(ticket, (completion, callback_data as usize));
    drop(open);
    send_to_starter(&message(ticket));
    SUCCESS
}

fn send_service_request(
    completion: PmixCompletion,
    callback_data: *mut c_void,
    request: MpiServiceRequest,
) -> c_int {
    start_call(completion, callback_data, |ticket| FromPmixServer::MpiServiceRequest { ticket, request })
}

fn to_world_members(procs: &[PmixProc]) -> Option<Vec<Member>> {
    procs.iter().map(to_world_member).collect()
}

extern "C" fn on_connected(who: &PmixProc) -> c_int {
    to_world_member(who).into_iter().for_each(|who| send_to_starter(&FromPmixServer::Connected(who)));
    SUCCEEDED
}

extern "C" fn on_finalized(who: &PmixProc) -> c_int {
    to_world_member(who).into_iter().for_each(|who| send_to_starter(&FromPmixServer::Finalized(who)));
    SUCCEEDED
}

/// Reports a rank's MPI_Abort to the starter. The rank waits for an answer, but is killed before it gets one.
extern "C" fn on_abort(who: &PmixProc, _: *mut c_void, code: c_int) -> c_int {
    to_world_member(who).into_iter().for_each(|who| send_to_starter(&FromPmixServer::Aborted { who, code }));
    SUCCESS
}

extern "C" fn on_fence(
    procs: *const PmixProc,
    count: usize,
    _: *const PmixInfo,
    _: usize,
    data: *const u8,
    len: usize,
    done: PmixModexCallback,
    callback_data: *mut c_void,
) -> c_int {
    // SAFETY: the library gives arrays with their lengths.
    let (procs, bytes) = unsafe { (slice_or_empty(procs, count), slice_or_empty(data, len).to_vec()) };
    let Some(members) = to_world_members(procs) else { return NOT_FOUND };
    let name = String::new();
    start_call(PmixCompletion::Bytes(done), callback_data, |ticket| FromPmixServer::Collective {
        ticket,
        name,
        members,
        bytes,
    })
}

/// Handles connect and disconnect: both only wait for all members.
extern "C" fn on_connect(
    procs: *const PmixProc,
    count: usize,
    _: *const PmixInfo,
    _: usize,
    done: PmixOpCallback,
    callback_data: *mut c_void,
) -> c_int {
    // SAFETY: libpmix passes `count` processes.
    let Some(members) = to_world_members(unsafe { slice_or_empty(procs, count) }) else { return NOT_FOUND };
    let name = "connect".to_owned();
    let bytes = Vec::new();
    start_call(PmixCompletion::Done(done), callback_data, |ticket| FromPmixServer::Collective {
        ticket,
        name,
        members,
        bytes,
    })
}

/// Constructs a communicator of MPI sessions, which needs a unique number: each node proposes one.
extern "C" fn on_group(
    operation: c_int,
    name: *const c_char,
    procs: *const PmixProc,
    count: usize,
    infos: *const PmixInfo,
    info_count: usize,
    done: PmixInfoCallback,
    callback_data: *mut c_void,
) -> c_int {
    if operation != GROUP_CONSTRUCT {
        return SUCCEEDED;
    }
    // SAFETY: arrays come with their lengths; the name and the values are the library's.
    let (name, procs, data) = unsafe {
        let data = find_info(slice_or_empty(infos, info_count), GROUP_ENDPOINT_DATA_KEY)
            .and_then(|value| value.bytes());
        (copy_c_string(name), slice_or_empty(procs, count), data.unwrap_or_default())
    };
    let (Some(members), Some(shared)) = (to_world_members(procs), SHARED.get()) else { return NOT_FOUND };
    start_call(PmixCompletion::Group(done, procs.to_vec()), callback_data, |ticket| {
        let mut w = ByteWriter::new();
        w.u64((u64::from(shared.node) + 1) << 32 | u64::from(ticket));
        w.bytes(&data);
        let name = format!("group {}", name.escape_ascii());
        FromPmixServer::Collective { ticket, name, members, bytes: w.bytes }
    })
}

extern "C" fn on_addresses_wanted(
    of: &PmixProc,
    _: *const PmixInfo,
    _: usize,
    done: PmixModexCallback,
    callback_data: *mut c_void,
) -> c_int {
    match to_world_member(of) {
        Some(of) => {
            send_service_request(PmixCompletion::Bytes(done), callback_data, MpiServiceRequest::Addresses(of))
        }
        None => NOT_FOUND,
    }
}

/// Publishes a name; the stored value starts with its type. MPI libraries publish one name at a time.
extern "C" fn on_publish(
    _: &PmixProc,
    infos: *const PmixInfo,
    count: usize,
    done: PmixOpCallback,
    callback_data: *mut c_void,
) -> c_int {
    // SAFETY: libpmix passes `count` infos.
    let infos = unsafe { slice_or_empty(infos, count) };
    let mut names = infos.iter().filter(|info| !info.key().starts_with(b"pmix."));
    let (Some(info), None) = (names.next(), names.next()) else { return NOT_SUPPORTED };
    // SAFETY: the values are the library's; a persistence is one byte.
    let (bytes, is_once) = unsafe {
        let is_once =
            matches!(find_info(infos, "pmix.persist"), Some(info) if info.data.byte == PERSIST_FIRST_READ);
        (info.value.bytes(), is_once)
    };
    let Some(bytes) = bytes else { return NOT_SUPPORTED };
    let value = [&[info.value.kind as u8], &bytes[..]].concat();
    send_service_request(
        PmixCompletion::Done(done),
        callback_data,
        MpiServiceRequest::Publish { name: info.key(), value, is_once },
    )
}

extern "C" fn on_lookup(
    _: &PmixProc,
    names: *const *const c_char,
    infos: *const PmixInfo,
    count: usize,
    done: PmixLookupCallback,
    callback_data: *mut c_void,
) -> c_int {
    // SAFETY: arrays come with their lengths; the names end with null.
    let (names, infos) = unsafe { (copy_c_string_list(names), slice_or_empty(infos, count)) };
    let Ok([name]) = <[_; 1]>::try_from(names) else { return NOT_SUPPORTED };
    let waits = find_info(infos, "pmix.wait").is_some();
    send_service_request(
        PmixCompletion::Lookup(done, name.clone()),
        callback_data,
        MpiServiceRequest::Lookup { name, waits },
    )
}

extern "C" fn on_unpublish(
    _: &PmixProc,
    names: *const *const c_char,
    _: *const PmixInfo,
    _: usize,
    done: PmixOpCallback,
    callback_data: *mut c_void,
) -> c_int {
    // SAFETY: libpmix ends the names with null.
    let Ok([name]) = <[_; 1]>::try_from(unsafe { copy_c_string_list(names) }) else { return NOT_SUPPORTED };
    send_service_request(PmixCompletion::Done(done), callback_data, MpiServiceRequest::Unpublish { name })
}

extern "C" fn on_spawn(
    _: &PmixProc,
    infos: *const PmixInfo,
    info_count: usize,
    apps: *const PmixApp,
    count: usize,
    done: PmixSpawnCallback,
    callback_data: *mut c_void,
) -> c_int {
    // SAFETY: arrays come with their lengths; a program's lists end with null.
    let spawn = unsafe {
        let text = |infos: &[PmixInfo], key: &str| find_info(infos, key).and_then(|value| value.bytes());
        let program = |app: &PmixApp| SpawnProgram {
            name: copy_c_string(app.cmd),
            args: copy_c_string_list(app.argv).into_iter().skip(1).collect(),
            count: u32::try_from(app.maxprocs).unwrap_or(0),
            env: copy_c_string_list(app.env),
            directory: text(slice_or_empty(app.infos, app.info_count), "pmix.wdir")
                .unwrap_or_else(|| copy_c_string(app.cwd)),
            path: Vec::new(),
        };
        MpiSpawnRequest {
            programs: slice_or_empty(apps, count).iter().map(program).collect(),
            values: Vec::new(),
            // Since version 5 Open MPI names itself "ompi5".
            strands_others: match text(slice_or_empty(infos, info_count), "pmix.pers") {
                Some(name) => name == b"ompi",
                None => true,
            },
        }
    };
    send_service_request(
        PmixCompletion::Spawn(done),
        callback_data,
        MpiServiceRequest::MpiSpawnRequest(spawn),
    )
}

/// Lends a value to libpmix, which calls the returned function with the pointer once it has finished with it.
fn lend_to_libpmix<T>(value: Box<T>) -> (Option<super::abi::PmixReleaseCallback>, *mut c_void) {
    extern "C" fn release<T>(value: *mut c_void) {
        // SAFETY: made below, and given back once.
        drop(unsafe { Box::from_raw(value.cast::<T>()) });
    }
    (Some(release::<T>), Box::into_raw(value).cast())
}

/// Decodes the nodes' contributions to constructing a PMIx group: returns the first node's proposal for the group's
/// number, and the data of all nodes.
fn decode_group(parts: &[u8]) -> Result<(u64, Vec<u8>), DecodeError> {
    let r = &mut ByteReader::new(parts);
    let mut number = None;
    let mut data = Vec::new();
    while !r.rest().is_empty() {
        number.get_or_insert(r.u64()?);
        data.extend_from_slice(r.bytes()?);
    }
    Ok((number.unwrap_or_default(), data))
}

pub fn complete_call(ticket: u32, reply: MpiServiceReply) {
    let call = SHARED.get().and_then(|shared| lock(&shared.pending).calls.remove(&ticket));
    let Some((completion, callback_data)) = call else { return };
    let callback_data = callback_data as *mut c_void;
    let (status, mut bytes, world) = match reply {
        MpiServiceReply::Done(bytes) => (SUCCESS, bytes, JOB_WORLD_NUMBER),
        MpiServiceReply::Spawned(world) => (SUCCESS, Vec::new(), world),
        MpiServiceReply::NotFound => (NOT_FOUND, Vec::new(), JOB_WORLD_NUMBER),
        MpiServiceReply::Exists => (EXISTS, Vec::new(), JOB_WORLD_NUMBER),
        MpiServiceReply::Failed => (ERROR, Vec::new(), JOB_WORLD_NUMBER),
    };
    let first = PmixProc::new(nspace(), Member { world, rank: 0 });
    match completion {
        PmixCompletion::Done(done) => done(status, callback_data),
        PmixCompletion::Spawn(done) => {
            done(status, if status == SUCCESS { first.nspace.as_ptr() } else { null() }, callback_data)
        }
        PmixCompletion::Bytes(done) => {
            let start = bytes.as_ptr();
            let len = bytes.len();
            let (release, lent) = lend_to_libpmix(Box::new(bytes));
            done(status, if len == 0 { null() } else { start }, len, callback_data, release, lent);
        }
        PmixCompletion::Lookup(done, _) if bytes.is_empty() => done(status, null(), 0, callback_data),
        PmixCompletion::Lookup(done, name) => {
            let kind = u16::from(bytes.remove(0));
            let len = bytes.len();
            bytes.push(0);
            // A string has its pointer in the same place.
            let value = PmixValue::new(if kind == STRING { STRING } else { BYTES }, |data| {
                data.bytes = PmixByteObject { start: bytes.as_ptr(), len };
            });
            done(status, &PmixPublishedData { by: first, key: to_c_array(&name), value }, 1, callback_data);
        }
        PmixCompletion::Group(done, procs) => {
            let (SUCCESS, Ok((number, data))) = (status, decode_group(&bytes)) else {
                return done(ERROR, null(), 0, callback_data, None, null_mut());
            };
            let members =
                Box::new(PmixDataArray { kind: PROC, size: procs.len(), items: procs.as_ptr().cast() });
            let mut infos = vec![
                PmixInfo::new("pmix.grp.ctxid", SIZE, |it| it.size = number as usize),
                PmixInfo::new("pmix.grp.mbrs", DATA_ARRAY, |it| it.array = &raw const *members),
            ];
            if !data.is_empty() {
                // The library frees these bytes, with the C allocator that Rust uses too.
                let data = data.leak();
                let bytes = PmixByteObject { start: data.as_ptr(), len: data.len() };
                infos.push(PmixInfo::new(GROUP_ENDPOINT_DATA_KEY, BYTES, |it| it.bytes = bytes));
            }
            let start = infos.as_ptr();
            let count = infos.len();
            let (release, lent) = lend_to_libpmix(Box::new((infos, members, procs)));
            done(SUCCESS, start, count, callback_data, release, lent);
        }
    }
}
