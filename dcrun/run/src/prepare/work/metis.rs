//! Partitions a mesh by the METIS library, with the defaults of its `gpmetis`.
//!
//! Unsafe because it calls a C library by pointers.
#![allow(unsafe_code)]

use dc_domain::DomainError;
use dc_domain::mesh::MeshGraph;
use dc_sys::library::{LibraryDependency, LibrarySpec};
use nix::libc::{self, c_int, c_void};
use std::os::fd::AsFd;
use std::ptr::null_mut;

const METIS_LIBRARY: LibrarySpec = LibrarySpec {
    purpose: "splitting a mesh",
    name: "libmetis",
    versions: &[5, 0],
    variable: "DC_METIS_LIBRARY",
    install: "apt install libmetis5, dnf install metis, conda install metis",
    // METIS 5.2 as its own makefile builds it.
    dependency: Some(LibraryDependency {
        name: "libGKlib",
        versions: &[0],
        error_markers: &["gk_", "libGKlib"],
        remedy: "install GKlib beside it as a shared library (make config shared=1)",
    }),
};
const METIS_OK: c_int = 1;
const METIS_OPTION_COUNT: usize = 40;
/// The option for contiguous parts is the first of these in METIS 5.1, and the second in 5.2. The other does no harm.
const CONTIGUOUS_OPTIONS: [usize; 2] = [11, 12];
/// The largest sum of weights passed to METIS, which adds them in its own integer type.
const WEIGHT_SUM_MAX: u64 = 1 << 29;

type MetisArrayPtr = *mut c_void;

dc_sys::functions! {
    struct MetisApi {
        METIS_SetDefaultOptions: unsafe extern "C" fn(MetisArrayPtr) -> c_int,
        METIS_PartGraphKway:
            unsafe extern "C" fn(MetisArrayPtr, MetisArrayPtr, MetisArrayPtr, MetisArrayPtr, MetisArrayPtr, MetisArrayPtr, MetisArrayPtr, MetisArrayPtr, MetisArrayPtr, MetisArrayPtr, MetisArrayPtr, MetisArrayPtr, MetisArrayPtr) -> c_int,
    }
}

/// Partitions a mesh with METIS and returns each cell's part number, counted from 0. `parts` is at most the number of
/// effective cells, and each part gets at least one.
pub(crate) fn partition_mesh(
    mesh: &MeshGraph,
    parts: u32,
    is_contiguous: bool,
) -> Result<Vec<u32>, DomainError> {
    if parts == 1 {
        return Ok(vec![0; mesh.weights.len()]);
    }
    let api = MetisApi::load(&METIS_LIBRARY)?;
    // METIS's integer width is chosen at build time, and shows in how many bytes the options take.
    let mut options = [0i64; METIS_OPTION_COUNT];
    // SAFETY: there is room for the options in either width.
    unsafe { (api.METIS_SetDefaultOptions)(options.as_mut_ptr().cast()) };
    let joined = if is_contiguous { mesh.with_regions_joined() } else { None };
    let graph = joined.as_ref().unwrap_or(mesh);
    let found = if options[METIS_OPTION_COUNT - 1] == 0 {
        partition_kway::<u32>(&api, graph, parts, is_contiguous)
    } else {
        partition_kway::<u64>(&api, graph, parts, is_contiguous)
    };
    let failed =
        || DomainError::Mesh(format!("METIS could not make {parts} parts of the mesh: it may lack memory"));
    let mut part_of = fill_empty_parts(mesh, found.ok_or_else(failed)?, parts);
    if is_contiguous {
        mesh.join_stray_pieces(&mut part_of);
    }
    Ok(part_of)
}

/// Calls `METIS_PartGraphKway` and returns each cell's part. `T` must have the width of the library's integers.
fn partition_kway<T: From<u32> + Into<u64>>(
    api: &MetisApi,
    mesh: &MeshGraph,
    parts: u32,
    is_contiguous: bool,
) -> Option<Vec<u32>> {
    let of = |numbers: &[u32]| numbers.iter().copied().map(T::from).collect::<Vec<T>>();
    let mut lists = [
        of(&[mesh.weights.len() as u32]),
        of(&[1]),
        of(&mesh.neighbour_offsets),
        of(&mesh.neighbours),
        of(&scale_weights(&mesh.weights)),
        of(&scale_weights(&mesh.edge_weights)),
        of(&[parts]),
        of(&[0]),
        of(&vec![0; mesh.weights.len()]),
    ];
    let [cells, kinds, begins, neighbours, weights, edges, count, cut, part_of] =
        lists.each_mut().map(|list| if list.is_empty() { null_mut() } else { list.as_mut_ptr().cast() });
    let (none, mut options) = (null_mut(), of(&[0; METIS_OPTION_COUNT]));
    // SAFETY: there is room for the options.
    unsafe { (api.METIS_SetDefaultOptions)(options.as_mut_ptr().cast()) };
    CONTIGUOUS_OPTIONS.into_iter().filter(|_| is_contiguous).for_each(|at| options[at] = 1.into());
    let options = options.as_mut_ptr().cast();
    // SAFETY: the lists have the lengths that METIS documents, and are a graph with each edge at both its ends.
    let status = with_stdout_discarded(|| unsafe {
        (api.METIS_PartGraphKway)(
            cells, kinds, begins, neighbours, weights, none, edges, count, none, none, options, cut, part_of,
        )
    });
    let [.., part_of] = lists;
    let part = |part: T| u32::try_from(part.into()).ok().filter(|part| *part < parts && status == METIS_OK);
    part_of.into_iter().map(part).collect()
}

/// Scales weights down, keeping their proportions, so that their sum fits METIS's integers.
fn scale_weights(weights: &[u32]) -> Vec<u32> {
    let divisor = weights.iter().copied().map(u64::from).sum::<u64>().div_ceil(WEIGHT_SUM_MAX).max(1);
    weights.iter().map(|weight| u64::from(*weight).div_ceil(divisor) as u32).collect()
}

/// Runs `call` with stdout discarded: METIS prints remarks there, where the plan goes.
fn with_stdout_discarded<T>(call: impl FnOnce() -> T) -> T {
    let saved_stdout = std::io::stdout().as_fd().try_clone_to_owned();
    if let (Ok(_), Ok(null)) = (&saved_stdout, std::fs::File::create("/dev/null")) {
        let _ = nix::unistd::dup2_stdout(null);
    }
    let done = call();
    // SAFETY: null means all of C's streams.
    unsafe { libc::fflush(null_mut()) };
    let _ = saved_stdout.map(nix::unistd::dup2_stdout);
    done
}

/// Fills the parts that METIS leaves empty when cells are few: each gets a cell from a part that has several.
pub(super) fn fill_empty_parts(mesh: &MeshGraph, mut part_of: Vec<u32>, parts: u32) -> Vec<u32> {
    let mut counts = vec![0u32; parts as usize];
    let mut cells: Vec<usize> = (0..part_of.len()).filter(|cell| mesh.weights[*cell] > 0).collect();
    cells.iter().for_each(|cell| counts[part_of[*cell] as usize] += 1);
    let empty: Vec<u32> = (0..parts).filter(|part| counts[*part as usize] == 0).collect();
    if empty.is_empty() {
        return part_of;
    }
    // Each cell is ranked by the size of its part just before it is taken: the largest parts give first.
    let mut ranks = vec![0; part_of.len()];
    for cell in &cells {
        let count = &mut counts[part_of[*cell] as usize];
        ranks[*cell] = std::mem::replace(count, *count - 1);
    }
    cells.sort_by_key(|cell| std::cmp::Reverse(ranks[*cell]));
    cells.into_iter().zip(empty).for_each(|(cell, part)| part_of[cell] = part);
    part_of
}
