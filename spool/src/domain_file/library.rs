//! C libraries that are loaded when a file needs them, so that dc builds and runs without them.
//!
//! Unsafe because it calls the dynamic loader, and makes function pointers of addresses.
#![allow(unsafe_code)]

use dc_model::domain::DomainError;
use dc_model::shown::shown;
use nix::libc::{self, c_void};
use std::ffi::{CStr, CString, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// A library, and what a user without it is told.
#[derive(Debug)]
pub struct Wanted {
    /// What needs it.
    pub purpose: &'static str,
    /// Its file's name without `.so`.
    pub name: &'static str,
    pub versions: &'static [u32],
    /// The environment variable that may name its file.
    pub variable: &'static str,
    /// Its packages.
    pub install: &'static str,
}

/// A loaded library. It is never unloaded.
#[derive(Debug)]
pub struct Library {
    handle: *mut c_void,
    name: &'static str,
}

impl Wanted {
    /// Loads the file that the variable names; else the library where the system looks, or beside a directory of
    /// `PATH`, as conda and environment modules have it.
    ///
    /// # Errors
    /// Says how to get it.
    pub fn load(&self) -> Result<Library, DomainError> {
        let Self { purpose, name, variable, install, .. } = self;
        let given = std::env::var_os(variable).filter(|file| !file.is_empty());
        let handle = given.as_deref().map_or_else(|| self.search(), open);
        handle.map(|handle| Library { handle, name }).ok_or_else(|| {
            let why = given.map_or("is not found".to_owned(), |file| format!("cannot be loaded from {}", shown(&file)));
            DomainError::Unreadable(format!(
                "{purpose} needs {name}, which {why}: install it ({install}), load its module, or set {variable} to its file"
            ))
        })
    }

    fn search(&self) -> Option<*mut c_void> {
        let versions = self.versions.iter().map(|version| format!("{}.so.{version}", self.name));
        let names: Vec<String> = versions.chain([format!("{}.so", self.name)]).collect();
        let path = std::env::var_os("PATH").unwrap_or_default();
        let prefixes = std::env::split_paths(&path).filter(|dir| dir.is_absolute() && dir.ends_with("bin"));
        let beside = prefixes.flat_map(|bin| ["lib", "lib64"].map(|lib| bin.with_file_name(lib)));
        let in_directory = |dir: &Path| names.iter().find_map(|name| open(dir.join(name).as_os_str()));
        std::iter::once("".into()).chain(beside).find_map(|dir| in_directory(&dir))
    }
}

fn open(file: &OsStr) -> Option<*mut c_void> {
    let file = CString::new(file.as_bytes()).ok()?;
    // SAFETY: a C string.
    let handle = unsafe { libc::dlopen(file.as_ptr(), libc::RTLD_NOW | libc::RTLD_LOCAL) };
    (!handle.is_null()).then_some(handle)
}

impl Library {
    /// # Safety
    /// `F` is the pointer type of this function.
    ///
    /// # Errors
    /// When the library does not have it.
    pub unsafe fn function<F: Copy>(&self, name: &CStr) -> Result<F, DomainError> {
        const { assert!(size_of::<F>() == size_of::<*mut c_void>()) };
        // SAFETY: the handle is open, and the name a C string.
        let address = unsafe { libc::dlsym(self.handle, name.as_ptr()) };
        if address.is_null() {
            let name = name.to_string_lossy();
            return Err(DomainError::Unreadable(format!(
                "this {} lacks {name}: install a newer one",
                self.name
            )));
        }
        // SAFETY: by the caller's contract.
        Ok(unsafe { std::mem::transmute_copy(&address) })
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
            fn load(wanted: &$crate::domain_file::library::Wanted) -> Result<Self, dc_model::domain::DomainError> {
                let library = wanted.load()?;
                let text = |name: &'static str| std::ffi::CStr::from_bytes_until_nul(name.as_bytes()).unwrap_or_default();
                // SAFETY: the types are those of the library's header.
                Ok(unsafe { Self { $($name: library.function(text(concat!(stringify!($name), "\0")))?,)+ } })
            }
        }
    };
}
