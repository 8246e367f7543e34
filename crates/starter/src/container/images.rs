//! The images that were fetched or unpacked on a node, and the containers that have a name. A batch script and its
//! steps share them.

use super::runtime::{ContainerRuntime, RuntimeKind};
use crate::launch::tmpdir::remove_tree;
use dc_model::job::ContainerOptions;
use dc_sys::files::escaped;
use dc_sys::hash::hash64;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const TAR_SUFFIXES: [&str; 5] = [".tar", ".tar.gz", ".tgz", ".tar.xz", ".tar.zst"];
/// How long a step waits for a named container: that of the step before ends a moment after its tasks.
const CONTAINER_LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const CONTAINER_LOCK_INTERVAL: Duration = Duration::from_millis(20);

pub(super) fn is_tar_archive(image: &str) -> bool {
    image.starts_with('/') && TAR_SUFFIXES.iter().any(|suffix| image.ends_with(suffix))
}

#[derive(Debug)]
pub(super) struct ImageStore {
    path: PathBuf,
    /// Held while a container has the changes of a named one mounted.
    changes_lock: Option<File>,
}

impl ImageStore {
    pub fn open(path: &Path) -> Result<Self, String> {
        let store = Self { path: path.to_owned(), changes_lock: None };
        fs::create_dir_all(&store.path).map_err(|error| store.describe(&error))?;
        Ok(store)
    }

    fn describe(&self, error: &io::Error) -> String {
        format!("{}: {error}", escaped(&self.path))
    }

    fn lock_file(&self, name: &str) -> io::Result<File> {
        File::options().create(true).append(true).read(true).open(self.path.join(format!("{name}.lock")))
    }

    /// Gives a named container the image with which it was first started. Returns the directory of the container's
    /// changes, if it has or may make any.
    pub fn open_container(
        &mut self,
        options: &mut ContainerOptions,
        container_directory: &Path,
    ) -> Result<Option<PathBuf>, String> {
        let mut changes = container_directory.join("changes");
        if let Some(name) = &options.name {
            let key = format!("name-{:016x}", hash64(name.as_bytes()));
            // A link appears whole, and only the first is made.
            let link = self.path.join(&key);
            let _ = std::os::unix::fs::symlink(&options.image, &link);
            let name = escaped(name);
            let image = fs::read_link(link).map_err(|_| {
                format!(
                    "no earlier step of the job has started a container {name} here: give --container-image"
                )
            })?;
            options.image = image.to_string_lossy().into_owned();
            changes = self.path.join(format!("{key}.changes"));
            if options.is_writable || changes.exists() {
                let lock = self.lock_file(&key).map_err(|error| self.describe(&error))?;
                let deadline = Instant::now() + CONTAINER_LOCK_TIMEOUT;
                while if options.is_writable { lock.try_lock() } else { lock.try_lock_shared() }.is_err() {
                    if Instant::now() > deadline {
                        return Err(format!(
                            "another step uses the writable container {name}: wait for its end"
                        ));
                    }
                    std::thread::sleep(CONTAINER_LOCK_INTERVAL);
                }
                self.changes_lock = Some(lock);
            }
        }
        if options.is_writable {
            fs::create_dir_all(changes.join("upper")).map_err(|error| self.describe(&error))?;
        }
        Ok(if changes.exists() { Some(changes) } else { None })
    }

    /// The image as the runtime takes it. A site's command fetches images itself.
    pub fn local_image(
        &self,
        runtime: &ContainerRuntime,
        options: &ContainerOptions,
    ) -> Result<PathBuf, String> {
        let image = options.image.as_str();
        let path = Path::new(&options.image);
        if !options.is_image_remote() {
            File::open(path).map_err(|error| format!("cannot read the image {}: {error}", escaped(image)))?;
        }
        match runtime.kind {
            RuntimeKind::Apptainer if options.is_image_remote() => self.make_once(image, "sif", |new| {
                runtime.run_tool(&runtime.program, &["pull".as_ref(), new.as_ref(), image.as_ref()])
            }),
            RuntimeKind::Charliecloud if options.is_image_remote() => self.make_once(image, "dir", |new| {
                let name =
                    image.strip_prefix("docker://").ok_or("Charliecloud fetches only from docker://")?;
                runtime.run_tool("ch-image", &["pull".as_ref(), name.as_ref()])?;
                let [convert, to] = [["-i", "ch-image"], ["-o", "dir"]].map(|words| words.map(AsRef::as_ref));
                runtime.run_tool("ch-convert", &[&convert[..], &to, &[name.as_ref(), new.as_ref()]].concat())
            }),
            RuntimeKind::Apptainer | RuntimeKind::Charliecloud if is_tar_archive(image) => self
                .make_once(image, "dir", |new| {
                    fs::create_dir(new).map_err(|error| self.describe(&error))?;
                    let options =
                        ["--exclude=dev/*", "--no-same-owner", "-xf", image, "-C"].map(AsRef::as_ref);
                    runtime.run_tool("tar", &[&options[..], &[new.as_ref()]].concat())
                })
                .map(|unpacked| only_subdirectory(&unpacked).unwrap_or(unpacked)),
            // An OCI bundle, as Slurm's --container names.
            _ if path.join("config.json").is_file() && path.join("rootfs").is_dir() => {
                Ok(path.join("rootfs"))
            }
            _ => Ok(path.to_owned()),
        }
    }

    /// Returns the stored form of an image, which `make` creates under a temporary name if no step has done so.
    fn make_once(
        &self,
        image: &str,
        format: &str,
        make: impl FnOnce(&Path) -> Result<Vec<u8>, String>,
    ) -> Result<PathBuf, String> {
        let name = format!("{:016x}.{format}", hash64(image.as_bytes()));
        let path = self.path.join(&name);
        let new = self.path.join(format!("new-{name}"));
        let lock = self.lock_file(&name).map_err(|error| self.describe(&error))?;
        lock.lock().map_err(|error| self.describe(&error))?;
        if !path.exists() {
            fs::remove_file(&new).unwrap_or_else(|_| remove_tree(&new));
            make(&new).map_err(|why| format!("cannot get the image {}: {why}", escaped(image)))?;
            fs::rename(&new, &path).map_err(|error| self.describe(&error))?;
        }
        Ok(path)
    }
}

/// The directory that an archive has around the image's files, if it has one.
fn only_subdirectory(directory: &Path) -> Option<PathBuf> {
    let mut entries = fs::read_dir(directory).ok()?.flatten();
    let first = entries.next()?.path();
    if entries.next().is_none() && first.join("bin").is_dir() { Some(first) } else { None }
}
