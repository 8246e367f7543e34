//! A host's file system: the machine's, except for /proc, /dev/shm, /run, its own disk, and its host names.

use super::spec::HostSpec;
use nix::mount::{MsFlags, mount};
use std::fs;
use std::path::Path;

/// Sets up the host's mounts. The caller must be in the host's mount namespace.
pub(super) fn set_up(spec: &HostSpec) -> Result<(), String> {
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).map_err(|e| format!("/: {e}"))?;
    mount_new("proc", Path::new("/proc"), "")?;
    if spec.is_switch {
        return Ok(());
    }
    mount_new("tmpfs", Path::new("/dev/shm"), "mode=1777")?;
    mount_new("tmpfs", Path::new("/run"), "mode=755")?;
    // Each cgroup is mounted as the root of its hierarchy, which it is in this cgroup namespace.
    for group in &spec.groups {
        bind_mount(&group.dir, &group.mount_point)?;
    }
    let own = spec.base.join("own");
    match spec.disk_bytes {
        Some(bytes) => mount_new("tmpfs", &own, &format!("size={bytes},mode=755"))?,
        None => bind_mount(&spec.disk_dir(), &own)?,
    }
    // Hides the disks of the other hosts.
    mount_new("tmpfs", &spec.base.join("hosts"), "size=4096,mode=755")?;
    for name in ["home", "state", "tmp"] {
        fs::create_dir_all(own.join(name)).map_err(|e| format!("{name}: {e}"))?;
    }
    let boot_id = Path::new("/run/boot_id");
    fs::write(boot_id, format!("{}\n", spec.boot_id)).map_err(|e| format!("{}: {e}", boot_id.display()))?;
    bind_mount(boot_id, Path::new("/proc/sys/kernel/random/boot_id"))?;
    if Path::new("/etc/hosts").exists() {
        bind_mount(&spec.base.join("names"), Path::new("/etc/hosts"))?;
    }
    Ok(())
}

fn mount_new(kind: &str, at: &Path, options: &str) -> Result<(), String> {
    let options = Some(options).filter(|options| !options.is_empty());
    mount(Some(kind), at, Some(kind), MsFlags::empty(), options)
        .map_err(|e| format!("{kind} on {}: {e}", at.display()))
}

fn bind_mount(what: &Path, at: &Path) -> Result<(), String> {
    mount(Some(what), at, None::<&str>, MsFlags::MS_BIND, None::<&str>)
        .map_err(|e| format!("{} on {}: {e}", what.display(), at.display()))
}
