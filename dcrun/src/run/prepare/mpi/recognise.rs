//! Which MPI a kernel is linked with, according to its ELF file. Scripts and programs that load their MPI
//! themselves are not recognised: the user must say so.

use super::elf::{defines, facts};
use super::libraries::Libraries;
use dc_model::MpiFamily;
use object::ReadCache;
use std::fs::File;
use std::path::{Path, PathBuf};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Not known to be an MPI program.
    Plain,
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

impl Kind {
    /// The file of the kernel's MPI library, if it is of this family.
    #[must_use]
    pub fn library(&self, wanted: MpiFamily) -> Option<&Path> {
        match self {
            Self::Mpi { family, library, .. } if *family == wanted => library.as_deref(),
            _ => None,
        }
    }
}

/// Whether a program that is linked to an MPI's shared library does not call MPI_Comm_spawn itself.
pub fn cannot_spawn(program: &Path) -> bool {
    let facts = File::open(program).ok().and_then(|file| facts(&ReadCache::new(file)));
    facts.is_some_and(|facts| !facts.names_spawn && facts.needed.iter().any(|name| says(name).is_some()))
}

/// The MPI that a library's name indicates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Says {
    Family(MpiFamily),
    /// `libmpi.so.12` and `libmpi.so.0`: MPICH's and MVAPICH's, but also those of an Open MPI from before 2016.
    Either,
    Foreign,
}

/// Identifies a kernel's MPI from its ELF file. `library_path` is the kernel's `LD_LIBRARY_PATH`.
#[must_use]
pub fn recognise(program: &Path, library_path: &str) -> Kind {
    let Ok(file) = File::open(program) else { return Kind::Plain };
    let data = ReadCache::new(file);
    let Some(own) = facts(&data) else { return Kind::Plain };
    let mut libraries = Libraries::new(library_path);
    if let Some((says, by, library)) = libraries.find(program, &own, says) {
        return match says {
            Says::Family(family) => Kind::Mpi { family, by, library },
            Says::Foreign => Kind::Foreign { by },
            Says::Either => {
                let needed = libraries.facts_of(&by, program, &own).map(|facts| facts.needed);
                let is_open =
                    needed.is_some_and(|needed| needed.iter().any(|name| name.starts_with("libopen-")));
                let family = if is_open { MpiFamily::OpenMpi } else { MpiFamily::Mpich };
                Kind::Mpi { family, by, library }
            }
        };
    }
    // Linked statically: identify the family by functions that only it has.
    match defines(&data, &["MPI_Init"]) {
        None => Kind::Plain,
        Some(by) => {
            let family = match defines(&data, &["ompi_mpi_init", "MPIR_Init_thread_impl", "MPID_Init"]) {
                Some("ompi_mpi_init") => Some(MpiFamily::OpenMpi),
                Some(_) => Some(MpiFamily::Mpich),
                None => None,
            };
            let by = format!("{by} linked in");
            family.map_or(Kind::Foreign { by: by.clone() }, |family| Kind::Mpi { family, by, library: None })
        }
    }
}

/// The file of a library that a program needs, itself or by another library.
pub fn needed(program: &Path, library: &str, library_path: &str) -> Option<PathBuf> {
    let own = facts(&ReadCache::new(File::open(program).ok()?))?;
    Libraries::new(library_path).find(program, &own, |name| (name == library).then_some(()))?.2
}

/// Whether a program itself names an MPI library.
#[must_use]
pub fn links_mpi(program: &Path) -> bool {
    let own = File::open(program).ok().and_then(|file| facts(&ReadCache::new(file)));
    own.is_some_and(|own| own.needed.iter().any(|name| says(name).is_some()))
}

fn says(name: &str) -> Option<Says> {
    let (stem, version) = name.split_once(".so")?;
    let major = version.trim_start_matches('.').split('.').next().unwrap_or_default();
    let open = Some(Says::Family(MpiFamily::OpenMpi));
    let mpich = Some(Says::Family(MpiFamily::Mpich));
    match stem {
        "libmpi" => match major {
            "0" | "12" => Some(Says::Either),
            "1" | "20" | "40" | "80" => open,
            _ => Some(Says::Foreign),
        },
        "libmpich" | "libmpichf90" | "libmpichcxx" | "libmpifort" | "libmpicxx" | "libmpigf" => mpich,
        "libmpi_mpifh" | "libmpi_cxx" | "libmpi_java" | "libmpi_f77" | "libmpi_f90" => open,
        "libmpitrampoline" | "libmpiwrapper" => Some(Says::Foreign),
        _ if stem.starts_with("libmpi_usempi") => open,
        "libmpi_ilp64" => mpich,
        // The standard's own ABI: either MPI may be behind it.
        "libmpi_abi" => Some(Says::Family(MpiFamily::Pmix)),
        // Cray's and other MPIs have similar names, but their own launch methods.
        _ if stem.starts_with("libmpi_") => Some(Says::Foreign),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_tell_the_family() {
        let open = Some(Says::Family(MpiFamily::OpenMpi));
        let mpich = Some(Says::Family(MpiFamily::Mpich));
        for (name, wanted) in [
            ("libmpi.so.40", open),
            ("libmpi.so.40.30.4", open),
            ("libmpi.so.20", open),
            ("libmpi_mpifh.so.40", open),
            ("libmpi_usempif08.so.40", open),
            ("libmpich.so.12", mpich),
            ("libmpifort.so.12", mpich),
            ("libmpi.so.12", Some(Says::Either)),
            ("libmpi.so.0", Some(Says::Either)),
            ("libmpi.so", Some(Says::Foreign)),
            ("libmpi_cray.so.12", Some(Says::Foreign)),
            ("libmpi_abi.so.1", Some(Says::Family(MpiFamily::Pmix))),
            ("libmpi_ilp64.so.4", mpich),
            ("libmpiP.so", None),
            ("libc.so.6", None),
            ("libmpdec.so.3", None),
            ("libmpi", None),
        ] {
            assert_eq!(says(name), wanted, "{name}");
        }
    }

    /// Uses the test's own executable, which is no MPI program: whole, truncated, and with each header bit flipped.
    #[test]
    fn whatever_a_file_holds_it_is_looked_at_without_harm() {
        let own = std::env::current_exe().unwrap();
        assert_eq!(recognise(&own, ""), Kind::Plain);
        let bytes = std::fs::read(&own).unwrap();
        let needed = facts(&bytes[..]).unwrap().needed;
        assert!(needed.iter().any(|name| name.starts_with("libc.so")), "{needed:?}");
        let head = bytes.len().min(1 << 16);
        for len in (0..head).step_by(37) {
            let _ = facts(&bytes[..len]);
            let _ = defines(&bytes[..len], &["MPI_Init"]);
        }
        let mut damaged = bytes[..head].to_vec();
        for at in 0..0x400.min(head) {
            for bit in 0..8 {
                damaged[at] ^= 1 << bit;
                let _ = facts(&damaged[..]);
                let _ = defines(&damaged[..], &["MPI_Init"]);
                damaged[at] ^= 1 << bit;
            }
        }
        // The dynamic section and what it points to, in a file whose headers are sound.
        let mut whole = bytes;
        let mut at = 0x400;
        while at < whole.len() {
            whole[at] ^= 0xff;
            if at % 64 == 0 {
                let _ = facts(&whole[..]);
            }
            at += (whole.len() / 20_000).max(1);
        }
    }
}
