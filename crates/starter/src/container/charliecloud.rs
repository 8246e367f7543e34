//! Prepares an image for Charliecloud, which mounts only on paths that the image has, and never read-only. The keeper
//! enters namespaces of its own, and there lays a file system with the mount points over the image.

use super::keeper::GpuVendor;
use super::mounts::{BindMount, ContainerFiles};
use super::runtime::{ContainerPlan, ContainerRuntime, RuntimeCommand, find_program};
use dc_sys::files::escaped;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::statvfs::{FsFlags, statvfs};
use nix::unistd::{getegid, geteuid};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::path::{Component, Path, PathBuf};

const SQUASHFS_MAGIC: [u8; 4] = *b"hsqs";
/// What ch-run mounts by itself.
const DEFAULT_MOUNTS: [&str; 8] =
    ["/dev", "/proc", "/sys", "/tmp", "/etc/passwd", "/etc/group", "/etc/hosts", "/etc/resolv.conf"];
const NVIDIA_LIBRARY_PREFIXES: [&str; 4] =
    ["libcuda.so", "libcudadebugger.so", "libnvcuvid.so", "libnvidia-"];
/// Where the container has the files of the host's GPU driver.
const DRIVER_DIRECTORY: &str = "/.dc-gpu";
const LINK_DEPTH_MAX: u32 = 8;
const NO_PATH: Option<&str> = None;

pub(super) fn add_args(
    runtime: &ContainerRuntime,
    plan: &ContainerPlan<'_>,
    files: &mut ContainerFiles,
    command: &mut RuntimeCommand,
) -> Result<(), String> {
    if plan.gpus == GpuVendor::Nvidia {
        add_nvidia_driver(runtime, files);
    }
    let (uid, gid) = if plan.options.remaps_root { (0, 0) } else { (geteuid().as_raw(), getegid().as_raw()) };
    let user = match nix::unistd::User::from_uid(geteuid()) {
        Ok(Some(user)) => user.name,
        _ => "user".to_owned(),
    };
    enter_own_namespaces().map_err(|error| format!("Charliecloud needs user namespaces: {error}"))?;
    let image = mount_if_squashfs(runtime, plan)?;
    let root = mount_overlay(&image, plan, &files.mounts).map_err(|error| {
        format!("cannot mount an overlay over {}, which needs Linux 5.11: {error}", escaped(&plan.image))
    })?;
    let mut add = |word: OsString| command.words.push(word);
    for (number, BindMount { source, target, is_read_only }) in files.mounts.iter().enumerate() {
        let mut source = source.clone();
        if *is_read_only {
            source = bind_read_only(&source, plan.directory, number)
                .map_err(|error| format!("cannot mount {} read-only: {error}", escaped(&source)))?;
        }
        add("--bind".into());
        add([source.as_os_str(), target.as_os_str()].join(OsStr::new(":")));
    }
    add(format!("--uid={uid}").into());
    add(format!("--gid={gid}").into());
    if plan.options.is_writable {
        add("--write".into());
    }
    if root.join("ch/environment").exists() {
        add("--set-env".into());
    }
    add(root.into());
    add("--".into());
    // ch-run would mount TMPDIR as /tmp, and needs USER.
    command.vars.push(("TMPDIR".into(), "/tmp".into()));
    if std::env::var_os("USER").is_none() {
        command.vars.push(("USER".into(), user.into()));
    }
    Ok(())
}

fn add_nvidia_driver(runtime: &ContainerRuntime, files: &mut ContainerFiles) {
    let listed = runtime.run_tool("ldconfig", &["-p".as_ref()]).unwrap_or_default();
    let listed = String::from_utf8_lossy(&listed);
    // Lines such as `libcuda.so.1 (libc6,x86-64) => /usr/lib64/libcuda.so.1`; those without a comma are for 32 bits.
    let libraries = listed.lines().filter_map(|line| line.trim().split_once(" => ")).filter(|(name, _)| {
        name.contains(',') && NVIDIA_LIBRARY_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    });
    let tool = find_program("nvidia-smi", std::env::var_os("PATH").as_deref());
    for source in libraries.map(|(_, path)| PathBuf::from(path)).chain(tool).filter(|path| path.exists()) {
        let target = Path::new(DRIVER_DIRECTORY).join(source.file_name().unwrap_or_default());
        files.mounts.push(BindMount { source, target, is_read_only: false });
    }
    files.search_dirs.extend(["LD_LIBRARY_PATH", "PATH"].map(|name| (name.into(), DRIVER_DIRECTORY.into())));
}

/// The user is root in them, so that squashfuse may mount.
fn enter_own_namespaces() -> io::Result<()> {
    let uid = geteuid();
    let gid = getegid();
    unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS)?;
    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/uid_map", format!("0 {uid} 1"))?;
    fs::write("/proc/self/gid_map", format!("0 {gid} 1"))
}

/// Returns the directory with the image's files.
fn mount_if_squashfs(runtime: &ContainerRuntime, plan: &ContainerPlan<'_>) -> Result<PathBuf, String> {
    if plan.image.is_dir() {
        return Ok(plan.image.clone());
    }
    let mut magic = [0; 4];
    let point = plan.directory.join("image");
    if File::open(&plan.image).and_then(|mut file| file.read_exact(&mut magic)).is_err()
        || magic != SQUASHFS_MAGIC
    {
        let image = escaped(&plan.image);
        return Err(format!(
            "Charliecloud cannot read {image}: give a directory, a SquashFS or a tar archive"
        ));
    }
    fs::create_dir_all(&point).map_err(|error| format!("{}: {error}", escaped(&point)))?;
    // The files are to be the user's, who could else not write over them.
    let args = [plan.image.as_os_str(), point.as_os_str(), "-o".as_ref(), "uid=0,gid=0".as_ref()];
    runtime.run_tool("squashfuse", &args).map(|_| point)
}

/// Returns the container's root.
fn mount_overlay(image: &Path, plan: &ContainerPlan<'_>, mounts: &[BindMount]) -> io::Result<PathBuf> {
    let memory = plan.directory.join("overlay");
    fs::create_dir_all(&memory)?;
    mount(Some("tmpfs"), &memory, Some("tmpfs"), MsFlags::empty(), NO_PATH)?;
    let (written, earlier) = match &plan.changes {
        Some(changes) if plan.options.is_writable => (changes, None),
        changes => (&memory, changes.as_ref().map(|changes| changes.join("upper"))),
    };
    let [root, upper, work] = [memory.join("root"), written.join("upper"), written.join("work")];
    [&root, &upper, &work].into_iter().try_for_each(fs::create_dir_all)?;
    let defaults = DEFAULT_MOUNTS.map(|path| (Path::new(path), Path::new(path)));
    for (source, target) in mounts.iter().map(|mount| (&*mount.source, &*mount.target)).chain(defaults) {
        create_mount_point(image, &upper, target, source.is_dir());
    }
    // Named by descriptors, since the options cannot hold every path.
    let layers = [upper, work].into_iter().chain(earlier).chain([image.to_owned()]).map(File::open);
    let layers = layers.collect::<io::Result<Vec<_>>>()?;
    let names: Vec<_> = layers.iter().map(|layer| format!("/proc/self/fd/{}", layer.as_raw_fd())).collect();
    let options =
        format!("userxattr,upperdir={},workdir={},lowerdir={}", names[0], names[1], names[2..].join(":"));
    mount(Some("overlay"), &root, Some("overlay"), MsFlags::empty(), Some(options.as_str()))?;
    root.canonicalize()
}

/// Creates a path that the image lacks in the overlay's upper directory. Through the overlay that would fail in another
/// user's image. ch-run reports a mount point that is missing.
fn create_mount_point(image: &Path, upper: &Path, target: &Path, is_directory: bool) {
    let path = resolve_links(image, PathBuf::new(), target, LINK_DEPTH_MAX);
    if !image.join(&path).exists() {
        let point = upper.join(path);
        let _ = point.parent().map(fs::create_dir_all);
        let _ = if is_directory { fs::create_dir(point) } else { File::create_new(point).map(drop) };
    }
}

/// Follows `path` from the directory `from` as a process in the image would. Both that and the result are relative.
fn resolve_links(image: &Path, mut from: PathBuf, path: &Path, depth: u32) -> PathBuf {
    for component in path.components() {
        match component {
            Component::RootDir => from.clear(),
            Component::ParentDir => _ = from.pop(),
            Component::Normal(name) => match fs::read_link(image.join(&from).join(name)) {
                Ok(link) if depth > 0 => from = resolve_links(image, from, &link, depth - 1),
                _ => from.push(name),
            },
            Component::CurDir | Component::Prefix(_) => {}
        }
    }
    from
}

fn bind_read_only(source: &Path, directory: &Path, number: usize) -> io::Result<PathBuf> {
    let point = directory.join(format!("overlay/{number}"));
    if source.is_dir() { fs::create_dir(&point) } else { fs::write(&point, "") }?;
    mount(Some(source), &point, NO_PATH, MsFlags::MS_BIND | MsFlags::MS_REC, NO_PATH)?;
    // A user namespace may not drop these.
    let kept = [
        (FsFlags::ST_NOSUID, MsFlags::MS_NOSUID),
        (FsFlags::ST_NODEV, MsFlags::MS_NODEV),
        (FsFlags::ST_NOEXEC, MsFlags::MS_NOEXEC),
    ];
    let had = statvfs(&point)?.flags();
    let kept: MsFlags =
        kept.into_iter().filter(|(flag, _)| had.contains(*flag)).map(|(_, flag)| flag).collect();
    mount(
        NO_PATH,
        &point,
        NO_PATH,
        MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY | kept,
        NO_PATH,
    )?;
    Ok(point)
}
