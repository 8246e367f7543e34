//! Which MPI a kernel is linked with, according to its ELF file. Scripts and programs that load their MPI
//! themselves are not recognised: the user must say so.

use super::elf::{first_defined_function, read_link_info};
use super::libraries::LibraryResolver;
use dc_model::MpiFamily;
use object::ReadCache;
use std::fs::File;
use std::path::{Path, PathBuf};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum DetectedMpi {
    /// Not known to be an MPI program.
    NotMpi,
    /// An MPI program that can be launched.
    Mpi {
        family: MpiFamily,
        /// The library by which the MPI was recognised, or the function if it is linked statically.
        by: String,
        /// That library's file, if it is found.
        library: Option<PathBuf>,
    },
    /// An MPI program that dc does not know how to launch.
    Foreign { by: String },
}

impl DetectedMpi {
    /// The file of the kernel's MPI library, if it is of this family.
    #[must_use]
    pub(crate) fn library(&self, wanted: MpiFamily) -> Option<&Path> {
        match self {
            Self::Mpi { family, library, .. } if *family == wanted => library.as_deref(),
            _ => None,
        }
    }
}

/// Whether a program that is linked to an MPI's shared library does not call MPI_Comm_spawn itself.
pub(crate) fn cannot_spawn(program: &Path) -> bool {
    let facts = File::open(program).ok().and_then(|file| read_link_info(&ReadCache::new(file)));
    facts.is_some_and(|facts| {
        !facts.imports_spawn && facts.needed.iter().any(|name| mpi_hint_from_library_name(name).is_some())
    })
}

/// The MPI that a library's name indicates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MpiLibraryHint {
    Family(MpiFamily),
    /// The library is `libmpi.so.12` or `libmpi.so.0`. MPICH and MVAPICH use these names, but so did Open MPI before
    /// 2016.
    Ambiguous,
    Foreign,
}

/// Identifies a kernel's MPI from its ELF file. `library_path` is the kernel's `LD_LIBRARY_PATH`.
#[must_use]
pub(crate) fn recognise(program: &Path, library_path: &str) -> DetectedMpi {
    let Ok(file) = File::open(program) else { return DetectedMpi::NotMpi };
    let data = ReadCache::new(file);
    let Some(own) = read_link_info(&data) else { return DetectedMpi::NotMpi };
    let mut libraries = LibraryResolver::new(library_path);
    if let Some((says, by, library)) = libraries.find(program, &own, mpi_hint_from_library_name) {
        return match says {
            MpiLibraryHint::Family(family) => DetectedMpi::Mpi { family, by, library },
            MpiLibraryHint::Foreign => DetectedMpi::Foreign { by },
            MpiLibraryHint::Ambiguous => {
                let needed = libraries.link_info(&by, program, &own).map(|facts| facts.needed);
                let is_open =
                    needed.is_some_and(|needed| needed.iter().any(|name| name.starts_with("libopen-")));
                let family = if is_open { MpiFamily::OpenMpi } else { MpiFamily::Mpich };
                DetectedMpi::Mpi { family, by, library }
            }
        };
    }
    // Linked statically: identify the family by functions that only it has.
    match first_defined_function(&data, &["MPI_Init"]) {
        None => DetectedMpi::NotMpi,
        Some(by) => {
            let family =
                match first_defined_function(&data, &["ompi_mpi_init", "MPIR_Init_thread_impl", "MPID_Init"])
                {
                    Some("ompi_mpi_init") => Some(MpiFamily::OpenMpi),
                    Some(_) => Some(MpiFamily::Mpich),
                    None => None,
                };
            let by = format!("{by} linked in");
            match family {
                Some(family) => DetectedMpi::Mpi { family, by, library: None },
                None => DetectedMpi::Foreign { by },
            }
        }
    }
}

/// Finds the file of a shared library that a program needs, directly or through another library.
pub(crate) fn find_needed_library(program: &Path, library: &str, library_path: &str) -> Option<PathBuf> {
    let own = read_link_info(&ReadCache::new(File::open(program).ok()?))?;
    LibraryResolver::new(library_path).find(program, &own, |name| (name == library).then_some(()))?.2
}

/// Whether a program needs a shared library whose name begins like this, directly or through another library.
pub(crate) fn needs_library_named(program: &Path, start: &str, library_path: &str) -> bool {
    let Some(own) = File::open(program).ok().and_then(|file| read_link_info(&ReadCache::new(file))) else {
        return false;
    };
    LibraryResolver::new(library_path)
        .find(program, &own, |name| name.starts_with(start).then_some(()))
        .is_some()
}

/// Whether a program is directly linked with an MPI library.
#[must_use]
pub(crate) fn links_mpi(program: &Path) -> bool {
    let own = File::open(program).ok().and_then(|file| read_link_info(&ReadCache::new(file)));
    own.is_some_and(|own| own.needed.iter().any(|name| mpi_hint_from_library_name(name).is_some()))
}

pub(crate) fn is_mpi_library(name: &str) -> bool {
    mpi_hint_from_library_name(name).is_some()
}

fn mpi_hint_from_library_name(name: &str) -> Option<MpiLibraryHint> {
    let (stem, version) = name.split_once(".so")?;
    let major = version.trim_start_matches('.').split('.').next().unwrap_or_default();
    let open = Some(MpiLibraryHint::Family(MpiFamily::OpenMpi));
    let mpich = Some(MpiLibraryHint::Family(MpiFamily::Mpich));
    match stem {
        "libmpi" => match major {
            "0" | "12" => Some(MpiLibraryHint::Ambiguous),
            "1" | "20" | "40" | "80" => open,
            _ => Some(MpiLibraryHint::Foreign),
        },
        "libmpich" | "libmpichf90" | "libmpichcxx" | "libmpifort" | "libmpicxx" | "libmpigf" => mpich,
        "libmpi_mpifh" | "libmpi_cxx" | "libmpi_java" | "libmpi_f77" | "libmpi_f90" => open,
        "libmpitrampoline" | "libmpiwrapper" => Some(MpiLibraryHint::Foreign),
        _ if stem.starts_with("libmpi_usempi") => open,
        "libmpi_ilp64" => mpich,
        // The standard's own ABI: either MPI may be behind it.
        "libmpi_abi" => Some(MpiLibraryHint::Family(MpiFamily::Pmix)),
        // Cray's and other MPIs have similar names, but their own launch methods.
        _ if stem.starts_with("libmpi_") => Some(MpiLibraryHint::Foreign),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn library_name_identifies_mpi_family() {
        let open = Some(MpiLibraryHint::Family(MpiFamily::OpenMpi));
        let mpich = Some(MpiLibraryHint::Family(MpiFamily::Mpich));
        for (name, wanted) in [
            ("libmpi.so.40", open),
            ("libmpi.so.40.30.4", open),
            ("libmpi.so.20", open),
            ("libmpi_mpifh.so.40", open),
            ("libmpi_usempif08.so.40", open),
            ("libmpich.so.12", mpich),
            ("libmpifort.so.12", mpich),
            ("libmpi.so.12", Some(MpiLibraryHint::Ambiguous)),
            ("libmpi.so.0", Some(MpiLibraryHint::Ambiguous)),
            ("libmpi.so", Some(MpiLibraryHint::Foreign)),
            ("libmpi_cray.so.12", Some(MpiLibraryHint::Foreign)),
            ("libmpi_abi.so.1", Some(MpiLibraryHint::Family(MpiFamily::Pmix))),
            ("libmpi_ilp64.so.4", mpich),
            ("libmpiP.so", None),
            ("libc.so.6", None),
            ("libmpdec.so.3", None),
            ("libmpi", None),
        ] {
            assert_eq!(mpi_hint_from_library_name(name), wanted, "{name}");
        }
    }

    /// As patchelf leaves it in conda's programs.
    #[test]
    fn string_table_may_reach_beyond_its_segment() {
        let mut bytes = std::fs::read(std::env::current_exe().unwrap()).unwrap();
        let before = read_link_info(&bytes[..]).unwrap().needed;
        let number = |at: usize| u64::from_ne_bytes(bytes[at..at + 8].try_into().unwrap()) as usize;
        let mut headers = (number(32)..).step_by(56);
        let dynamic =
            headers.find(|at| bytes[*at..*at + 4] == object::elf::PT_DYNAMIC.0.to_ne_bytes()).unwrap();
        let mut entries = (number(dynamic + 8)..).step_by(16);
        let size = entries.find(|at| number(*at) == object::elf::DT_STRSZ.0 as usize).unwrap() + 8;
        bytes[size..size + 8].copy_from_slice(&u64::MAX.to_ne_bytes());
        assert_eq!(read_link_info(&bytes[..]).unwrap().needed, before);
    }

    /// Uses the test's own executable, which is no MPI program: whole, truncated, and with each header bit flipped.
    #[test]
    fn damaged_elf_files_are_inspected_without_panic() {
        let own = std::env::current_exe().unwrap();
        assert_eq!(recognise(&own, ""), DetectedMpi::NotMpi);
        let bytes = std::fs::read(&own).unwrap();
        let needed = read_link_info(&bytes[..]).unwrap().needed;
        assert!(needed.iter().any(|name| name.starts_with("libc.so")), "{needed:?}");
        let head = bytes.len().min(1 << 16);
        for len in (0..head).step_by(37) {
            let _ = read_link_info(&bytes[..len]);
            let _ = first_defined_function(&bytes[..len], &["MPI_Init"]);
        }
        let mut damaged = bytes[..head].to_vec();
        for at in 0..0x400.min(head) {
            for bit in 0..8 {
                damaged[at] ^= 1 << bit;
                let _ = read_link_info(&damaged[..]);
                let _ = first_defined_function(&damaged[..], &["MPI_Init"]);
                damaged[at] ^= 1 << bit;
            }
        }
        // The dynamic section and what it points to, in a file whose headers are sound.
        let mut whole = bytes;
        let mut at = 0x400;
        while at < whole.len() {
            whole[at] ^= 0xff;
            if at % 64 == 0 {
                let _ = read_link_info(&whole[..]);
            }
            at += (whole.len() / 20_000).max(1);
        }
    }
}
