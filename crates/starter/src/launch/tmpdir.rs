//! The TMPDIR of a script's run: `BASE/dc-JOB-UUID.RANDOM/RUN`, the same path on each of its nodes. The script's starter
//! chooses it, and a step's starter makes it on the other nodes. All others find it by its stem, which lacks `.RANDOM`.
//!
//! BASE may be shared, so a node removes only the runs that it has made. Each has an empty directory of its name in
//! `@NODE` beside it, the node's *list*. The script has a starter on each node of its steps, which links the stem's list in
//! the job's directory, and removes these runs at its end. If that starter dies, its clean-up follows the link.
//!
//! A step may outlive its script by its grace period. While it has tasks, its starter holds a shared lock on the run's entry
//! in the list. The script's starter removes only the entry of such a run, and the last of the steps removes the run.

use dc_model::job::Array;
use dc_model::node::tmpdir::{
    FALLBACK_TMPDIR_BASE, JOB_TMPDIR_VARIABLE, KEEP_TMPDIR_VARIABLE, TMPDIR_VARIABLES, env_value, job_tmpdir,
};
use dc_model::wire::{AttemptLaunch, StarterHello};
use dc_sys::files::shared::{self, create_or_reuse_dir};
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

/// The name of the symbolic link from the job's directory to the list of TMPDIRs made on this node. Its prefix causes
/// it to be removed with the job.
const RUN_LIST_LINK: &str = ".tmp-tmpdir";

/// The temporary directories (TMPDIR) of a batch script's runs on this node.
#[derive(Debug)]
pub struct ScriptTmpDirs {
    /// The list as it would be named in the bare stem.
    list_of_stem: PathBuf,
    /// The lists in which this starter has entered runs; it uses the last one.
    lists: Vec<PathBuf>,
    /// Whether TMPDIR stays as the user has set it.
    keeps_tmpdir: bool,
    removals: Vec<JoinHandle<()>>,
}

/// The TMPDIR that a step has inherited from its script.
#[derive(Debug)]
pub struct StepTmpDir {
    dir: PathBuf,
    /// The run's entry in this node's list. It is missing if another node has made the directory.
    listed: PathBuf,
    /// The open entry, while the step has tasks.
    lock: Option<File>,
    removal: Option<JoinHandle<()>>,
}

fn path_from_bytes(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

fn run_list_path(top: &Path, node: &[u8]) -> PathBuf {
    top.join(path_from_bytes(&[b"@", node].concat()))
}

/// Returns the directory of a script's runs, and its fallback path for when its base directory cannot be used.
fn with_fallback(top: &Path) -> [PathBuf; 2] {
    [top.to_owned(), Path::new(FALLBACK_TMPDIR_BASE).join(top.file_name().unwrap_or_default())]
}

/// Has `create` make the directory of a script's runs, in the fallback base if it fails in the first one.
fn create_in_base<T>(top: &Path, create: impl Fn(&Path) -> io::Result<T>) -> io::Result<T> {
    let [first, second] = with_fallback(top);
    if first.parent().is_some_and(shared::is_planted) {
        return create(&second);
    }
    match create(&first) {
        // The script's commands have the first path in their arguments, so a step must not run beside a stranger's.
        Err(error) if error.kind() != ErrorKind::AlreadyExists => create(&second),
        made => made,
    }
}

/// Creates the TMPDIR of a script's run, unless it exists, and enters it in this node's list.
fn create_run_dir(list: &Path, run_name: &OsStr) -> io::Result<PathBuf> {
    create_or_reuse_dir(list.parent().unwrap_or(list))?;
    let dir = list.with_file_name(run_name);
    if create_or_reuse_dir(&dir)? {
        create_or_reuse_dir(list)?;
        create_or_reuse_dir(&list.join(run_name))?;
    }
    Ok(dir)
}

/// Removes a tree, even where it is read-only.
pub(crate) fn remove_tree(dir: &Path) {
    if fs::remove_dir_all(dir).is_ok() {
        return;
    }
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        if shared::is_own(&dir) && fs::set_permissions(&dir, Permissions::from_mode(0o700)).is_ok() {
            let entries = fs::read_dir(&dir).into_iter().flatten().flatten();
            dirs.extend(
                entries
                    .filter(|entry| matches!(entry.file_type(), Ok(kind) if kind.is_dir()))
                    .map(|entry| entry.path()),
            );
        }
    }
    let _ = fs::remove_dir_all(dir);
}

/// Whether a step holds a lock on a run's entry. A file system without locks knows of none.
fn is_used_by_step(entry: &File) -> bool {
    matches!(entry.try_lock(), Err(TryLockError::WouldBlock))
}

/// Removes a run's entry from the list if steps still use the run. Returns whether they will remove its directory.
fn leave_to_steps(listed: &Path) -> bool {
    let Ok(entry) = File::open(listed) else { return false };
    if !is_used_by_step(&entry) || fs::remove_dir(listed).is_err() {
        return false;
    }
    // The last step may have ended while the entry was still there.
    is_used_by_step(&entry)
}

/// Removes the temporary directories that the job with this directory has on this node.
pub fn remove_job_tmpdirs(job_dir: &Path) {
    fs::read_link(job_dir.join(RUN_LIST_LINK)).iter().for_each(|list| remove_listed_tmpdirs(list));
}

fn remove_listed_tmpdirs(list_of_stem: &Path) {
    let (Some(stem), Some(list_name)) = (list_of_stem.parent(), list_of_stem.file_name()) else { return };
    let mut stems = with_fallback(stem).to_vec();
    stems.dedup();
    for top in stems.iter().flat_map(|stem| shared::find_own(stem)) {
        let list = top.join(list_name);
        for entry in fs::read_dir(&list).into_iter().flatten().flatten() {
            if !leave_to_steps(&entry.path()) {
                remove_tree(&list.with_file_name(entry.file_name()));
            }
        }
        remove_tree(&list);
        // Removal fails while other nodes have runs there.
        let _ = fs::remove_dir(top);
    }
}

impl ScriptTmpDirs {
    /// Sets up the TMPDIRs of a script whose starter has `job_dir`; `None` if the job is no script.
    pub fn new(hello: &StarterHello, job_dir: &Path) -> Option<Self> {
        let place = hello.placement.as_ref().filter(|_| hello.host.is_script)?;
        let stem = job_tmpdir(env_value(&hello.env, "TMPDIR"), place.job, hello.job);
        let list_of_stem = run_list_path(&stem, &place.host);
        // An earlier starter may have created the link.
        let _ = symlink(&list_of_stem, job_dir.join(RUN_LIST_LINK));
        Some(Self {
            list_of_stem,
            lists: Vec::new(),
            keeps_tmpdir: env_value(&hello.env, KEEP_TMPDIR_VARIABLE).is_some(),
            removals: Vec::new(),
        })
    }

    /// The environment variables that are set to an attempt's temporary directory.
    pub fn variable_names(&self) -> impl Iterator<Item = &'static str> {
        let tmpdir = if self.keeps_tmpdir { None } else { Some("TMPDIR") };
        TMPDIR_VARIABLES.into_iter().chain(tmpdir)
    }

    /// Creates the temporary directory of a script's attempt.
    pub fn create_for_attempt(&mut self, launch: &AttemptLaunch) -> io::Result<PathBuf> {
        let run_name = run_name(launch);
        // If a cleaner of /tmp has removed the directory, its name is known and may be taken.
        if let Some(Ok(dir)) = self.lists.last().map(|list| create_run_dir(list, run_name.as_ref())) {
            return Ok(dir);
        }
        let stem = self.list_of_stem.parent().unwrap_or(&self.list_of_stem);
        let (top, ()) =
            create_in_base(stem, |stem| shared::create_unforeseen(stem, shared::new_private_dir))?;
        let list = top.join(self.list_of_stem.file_name().unwrap_or_default());
        self.lists.push(list.clone());
        create_run_dir(&list, run_name.as_ref())
    }

    /// Moves an attempt's temporary directory away at once, and removes its files in a background thread.
    pub fn remove_for_attempt(&mut self, launch: &AttemptLaunch) {
        self.removals.retain(|removal| !removal.is_finished());
        for list in self.lists.iter().filter(|list| list.parent().is_some_and(shared::is_own)) {
            let listed = list.join(run_name(launch));
            if leave_to_steps(&listed) {
                continue;
            }
            let dir = list.with_file_name(run_name(launch));
            if fs::rename(dir, &listed).is_ok() && fs::remove_dir(&listed).is_err() {
                self.removals.extend(std::thread::Builder::new().spawn(move || remove_tree(&listed)));
            }
        }
    }

    pub fn finish(self) {
        self.removals.into_iter().for_each(|removal| drop(removal.join()));
        remove_listed_tmpdirs(&self.list_of_stem);
    }
}

pub fn run_name(launch: &AttemptLaunch) -> String {
    let index = launch.args.last().and_then(|entry| Array::index_from_entry(entry));
    match index {
        Some(index) => format!("{index}.{}", launch.attempt),
        None => launch.attempt.to_string(),
    }
}

/// Removes `XDG_RUNTIME_DIR` on a node that lacks the directory of the submitter's login. Programs cannot make it, and
/// use another if the variable is unset.
pub fn drop_missing_runtime_dir(hello: &mut StarterHello) {
    if hello.placement.is_some()
        && let Some(directory) = env_value(&hello.env, "XDG_RUNTIME_DIR")
        && !path_from_bytes(directory).is_dir()
    {
        hello.env.retain(|variable| !variable.starts_with(b"XDG_RUNTIME_DIR="));
    }
}

/// Creates the submitter's TMPDIR on a node that lacks it, as Slurm does.
pub fn create_submitters_tmpdir(hello: &StarterHello) -> io::Result<()> {
    let Some(given) = env_value(&hello.env, "TMPDIR") else { return Ok(()) };
    let dir = path_from_bytes(given);
    // A step's directory must be made by the code that also removes it.
    let of_script = env_value(&hello.env, TMPDIR_VARIABLES[0]).map(path_from_bytes);
    let is_in_script = matches!(of_script, Some(of_script) if dir.starts_with(of_script));
    if !dir.is_absolute() || is_in_script {
        return Ok(());
    }
    if matches!(dir.try_exists(), Ok(false)) {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    }
    if shared::is_planted(dir) {
        shared::follow_trusted(dir)?;
    }
    Ok(())
}

impl StepTmpDir {
    /// Creates the directory on this node. `None` if the job is no step of a script.
    pub fn create(hello: &StarterHello) -> io::Result<Option<Self>> {
        if hello.host.is_script {
            return Ok(None);
        }
        let Some(place) = &hello.placement else { return Ok(None) };
        let Some(inherited) = env_value(&hello.env, TMPDIR_VARIABLES[0]) else { return Ok(None) };
        let inherited = path_from_bytes(inherited);
        let (Some(top), Some(run_name)) = (inherited.parent(), inherited.file_name()) else {
            return Ok(None);
        };
        let dir = create_in_base(top, |top| create_run_dir(&run_list_path(top, &place.host), run_name))?;
        let list = run_list_path(dir.parent().unwrap_or(top), &place.host);
        Ok(Some(Self { dir, listed: list.join(run_name), lock: None, removal: None }))
    }

    pub fn path(&self) -> &Path {
        &self.dir
    }

    /// The environment variables of a step that name its script's directory.
    pub fn variable_names(hello: &StarterHello) -> Vec<&'static str> {
        let inherited = env_value(&hello.env, TMPDIR_VARIABLES[0]);
        let names = TMPDIR_VARIABLES.into_iter().chain(["TMPDIR"]);
        names.filter(|name| env_value(&hello.env, name) == inherited).collect()
    }

    /// Keeps the directory beyond the script's end, until `release`.
    pub fn keep(&mut self) {
        if self.lock.is_none()
            && let Ok(entry) = File::open(&self.listed)
            && entry.try_lock_shared().is_ok()
        {
            self.lock = Some(entry);
        }
    }

    /// Removes the directory in a background thread, if the script has ended and no other step uses it.
    pub fn release(&mut self) {
        let Some(entry) = self.lock.take() else { return };
        let _ = entry.unlock();
        if !matches!(self.listed.try_exists(), Ok(false)) || is_used_by_step(&entry) {
            return;
        }
        let dir = self.dir.clone();
        let remove = move || {
            remove_tree(&dir);
            // Removal fails while the job has other runs there.
            let _ = dir.parent().map(fs::remove_dir);
        };
        self.removal = std::thread::Builder::new().spawn(remove).ok();
    }

    pub fn finish(mut self) {
        self.release();
        if let Some(removal) = self.removal {
            let _ = removal.join();
        }
    }
}

/// Creates a directory that a script and its steps share on this node until the script's job ends. `None` for other jobs.
pub fn create_shared_dir(hello: &StarterHello, prefix: &str) -> Option<PathBuf> {
    let place = hello.placement.as_ref()?;
    let variable = |name| env_value(&hello.env, name).map(path_from_bytes);
    let stem = match hello.host.is_script {
        true => job_tmpdir(env_value(&hello.env, "TMPDIR"), place.job, hello.job),
        false => variable(JOB_TMPDIR_VARIABLE)
            .or_else(|| variable(TMPDIR_VARIABLES[0])?.parent())?
            .with_extension(""),
    };
    let top = create_in_base(&stem, shared::meeting_dir).ok()?;
    let name = [prefix.as_bytes(), &place.host].concat();
    create_run_dir(&run_list_path(&top, &place.host), OsStr::from_bytes(&name)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_removes_only_own_runs_from_shared_base() {
        let base = tempfile::tempdir().unwrap();
        let stem = base.path().join("dc-1-x");
        let top = shared::unforeseen_name(&stem).unwrap();
        let [a, b] = ["a", "b"].map(|node| {
            let (job_dir, list) = (base.path().join(node), run_list_path(&top, node.as_bytes()));
            fs::create_dir(&job_dir).unwrap();
            symlink(run_list_path(&stem, node.as_bytes()), job_dir.join(RUN_LIST_LINK)).unwrap();
            // The first node's run is a step's on the second.
            create_run_dir(&list, "a".as_ref()).unwrap();
            let locked = create_run_dir(&list, node.as_ref()).unwrap().join("locked");
            fs::create_dir_all(locked.join("inner")).unwrap();
            symlink(&job_dir, locked.join("link")).unwrap();
            fs::set_permissions(locked, Permissions::from_mode(0o500)).unwrap();
            job_dir
        });
        remove_job_tmpdirs(&b);
        assert!(top.join("a/locked").exists() && !top.join("b").exists());
        remove_job_tmpdirs(&a);
        assert!(!top.exists() && a.join(RUN_LIST_LINK).is_symlink());
    }
}
