//! C libraries that are loaded when they are needed, so that dc builds and runs without them.
//!
//! Unsafe because it calls the dynamic loader, and makes function pointers of addresses.
#![allow(unsafe_code)]

use dc_model::syntax::escape::{escape_controls, escaped};
use libloading::os::unix::{Library, RTLD_GLOBAL, RTLD_LOCAL, RTLD_NOW};
use nix::libc;
use std::ffi::{CStr, c_int};
use std::mem::ManuallyDrop;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A C library to load at run time, and the advice to print if it is missing.
#[derive(Debug)]
pub struct LibrarySpec {
    /// The feature that needs the library, for messages.
    pub purpose: &'static str,
    /// The library's file name without `.so`.
    pub name: &'static str,
    pub versions: &'static [u32],
    /// The environment variable that may name its file.
    pub variable: &'static str,
    /// Commands that install the library.
    pub install: &'static str,
    pub dependency: Option<LibraryDependency>,
}

/// A library that some builds of a dynamically loaded library need without being linked to it.
#[derive(Debug)]
pub struct LibraryDependency {
    pub name: &'static str,
    pub versions: &'static [u32],
    /// Substrings of the loader's error that show that this dependency is missing.
    pub error_markers: &'static [&'static str],
    pub remedy: &'static str,
}

/// A library or a function that cannot be loaded. The text says what to do about it.
#[derive(Debug)]
pub struct LibraryError(pub String);

/// A loaded library. It is never unloaded.
#[derive(Debug)]
pub struct LoadedLibrary {
    library: ManuallyDrop<Library>,
    name: &'static str,
}

impl LibrarySpec {
    /// Loads the library from the file that its environment variable names, if set. Otherwise searches the system's
    /// paths, then the `lib` directories beside those in `PATH`, as conda and environment modules lay them out.
    ///
    /// # Errors
    /// The message says how to install the library, or why the loader rejects it.
    pub fn load(&self) -> Result<LoadedLibrary, LibraryError> {
        let Self { purpose, name, variable, install, .. } = self;
        let given = std::env::var_os(variable).filter(|file| !file.is_empty()).map(PathBuf::from);
        let files = given.clone().map_or_else(
            || candidate_library_files(name, self.versions, library_search_dirs()),
            |file| vec![file],
        );
        let mut refusal = None;
        for file in files {
            match self.open_with_dependency(&file) {
                Ok(library) => return Ok(LoadedLibrary { library, name }),
                Err(LibraryLoadError::Refused(reason)) => refusal = refusal.or(Some(reason)),
                Err(LibraryLoadError::NotFound) => {}
            }
        }
        let why = match refusal {
            Some(reason) => {
                let remedy = self
                    .dependency
                    .as_ref()
                    .filter(|it| it.error_markers.iter().any(|it| reason.contains(it)));
                let remedy = remedy.map_or("load the module that it was built with", |it| it.remedy);
                format!(
                    "cannot be loaded ({}): {remedy}, or set {variable} to another file",
                    escape_controls(&reason)
                )
            }
            None => {
                let at = given.map(|file| format!(" at {}", escaped(&file))).unwrap_or_default();
                format!(
                    "is not found{at}: install it ({install}), load its module, or set {variable} to its file"
                )
            }
        };
        Err(LibraryError(format!("{purpose} needs {name}, which {why}")))
    }

    /// Loads a library file; if the loader rejects it, loads its dependency and tries again. The dependency is loaded
    /// only after a failure: its symbols would replace those of a build that has its own.
    fn open_with_dependency(&self, file: &Path) -> Result<ManuallyDrop<Library>, LibraryLoadError> {
        let opened = open(file, RTLD_LOCAL);
        let (Err(LibraryLoadError::Refused(_)), Some(dependency)) = (&opened, &self.dependency) else {
            return opened;
        };
        let own = file.parent().filter(|dir| !dir.as_os_str().is_empty());
        let near = own.into_iter().flat_map(|dir| [dir.to_owned()].into_iter().chain(sibling_lib_dirs(dir)));
        let files = candidate_library_files(
            dependency.name,
            dependency.versions,
            near.chain(library_search_dirs()).collect(),
        );
        if files.iter().any(|file| open(file, RTLD_GLOBAL).is_ok()) {
            return open(file, RTLD_LOCAL);
        }
        opened
    }
}

/// The `lib` and `lib64` siblings of this directory.
fn sibling_lib_dirs(dir: &Path) -> [PathBuf; 2] {
    ["lib", "lib64"].map(|lib| dir.with_file_name(lib))
}

/// Returns the directories in which libraries are searched. The first is the empty path, which stands for the system's
/// search path.
fn library_search_dirs() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let bins = std::env::split_paths(&path).filter(|dir| dir.is_absolute() && dir.ends_with("bin"));
    [PathBuf::new()].into_iter().chain(bins.flat_map(|bin| sibling_lib_dirs(&bin))).collect()
}

fn candidate_library_files(name: &str, versions: &[u32], search_dirs: Vec<PathBuf>) -> Vec<PathBuf> {
    let versions = versions.iter().map(|version| format!("{name}.so.{version}"));
    let names: Vec<String> = versions.chain([format!("{name}.so")]).collect();
    search_dirs.iter().flat_map(|dir| names.iter().map(|name| dir.join(name))).collect()
}

/// Why a library was not loaded.
#[derive(Debug)]
pub enum LibraryLoadError {
    NotFound,
    /// The library file exists, but the dynamic loader rejects it with this message.
    Refused(String),
}

/// Loads a shared library for good, by path or by a name that the system looks up. `scope` is `RTLD_LOCAL` or
/// `RTLD_GLOBAL`.
fn open(file: &Path, scope: c_int) -> Result<ManuallyDrop<Library>, LibraryLoadError> {
    if file.as_os_str().as_bytes().contains(&b'/') && !file.exists() {
        return Err(LibraryLoadError::NotFound);
    }
    // SAFETY: the library's initializers are trusted as its functions are.
    let reason = match unsafe { Library::open(Some(file), RTLD_NOW | scope) } {
        Ok(library) => return Ok(ManuallyDrop::new(library)),
        Err(libloading::Error::DlOpen { source }) => source.to_string(),
        Err(error) => error.to_string(),
    };
    // SAFETY: strerror has a text for each known number, in the language that the loader uses.
    let no_file = unsafe { CStr::from_ptr(libc::strerror(libc::ENOENT)) }.to_string_lossy();
    // The reason begins with the name of what is missing, which may be a library that this one needs.
    let is_missing = reason.starts_with(&format!("{}: ", file.display())) && reason.ends_with(&*no_file);
    Err(if is_missing { LibraryLoadError::NotFound } else { LibraryLoadError::Refused(reason) })
}

impl LoadedLibrary {
    /// Loads the library in exactly this file, and makes its symbols visible to the plug-ins that it loads.
    ///
    /// # Errors
    /// Distinguishes a missing file from an unusable one.
    pub fn open_global(name: &'static str, file: &Path) -> Result<Self, LibraryLoadError> {
        Ok(Self { library: open(file, RTLD_GLOBAL)?, name })
    }

    /// # Safety
    /// `F` is the pointer type of this function.
    ///
    /// # Errors
    /// When the library lacks the function.
    pub unsafe fn function<F: Copy>(&self, name: &str) -> Result<F, LibraryError> {
        // SAFETY: by the caller's contract. The pointer stays valid, because the library is never unloaded.
        let found = unsafe { self.library.get::<F>(name) };
        found
            .map(|it| *it)
            .map_err(|_| LibraryError(format!("this {} lacks {name}: install a newer one", self.name)))
    }
}

/// Declares a struct of a library's functions, by their names in C, and its `load`.
#[macro_export]
macro_rules! functions {
    (struct $api:ident { $($name:ident: $type:ty,)+ }) => {
        #[derive(Debug)]
        #[allow(non_snake_case)]
        struct $api { $($name: $type,)+ }

        impl $api {
            fn load(spec: &$crate::library::LibrarySpec) -> Result<Self, $crate::library::LibraryError> {
                let library = spec.load()?;
                // SAFETY: the types are those of the library's header.
                Ok(unsafe { Self { $($name: library.function(stringify!($name))?,)+ } })
            }
        }
    };
}
