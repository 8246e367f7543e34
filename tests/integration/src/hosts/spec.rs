//! The description of a host, passed from the test to the holder and from there to init: one JSON object.

use serde_json::{Value, json};
use std::path::PathBuf;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HostSpec {
    /// The host name.
    pub name: String,
    /// The network's directory, which contains `hosts/NAME`, `own` and `shared`.
    pub base: PathBuf,
    /// Size of a tmpfs used as the host's disk. `None` uses a directory on the machine's disk.
    pub disk_bytes: Option<u64>,
    /// CPUs that the whole host may use; empty for those of the test.
    pub cpus: Vec<u32>,
    pub boot_id: String,
    /// Whether this is the network's switch, which has only a network namespace of its own.
    pub is_switch: bool,
    /// The cgroups created for the host, each with the mount point and options of its hierarchy.
    pub groups: Vec<HostCgroup>,
}

/// A control group of a host.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HostCgroup {
    pub dir: PathBuf,
    /// Mount point of the cgroup's hierarchy.
    pub mount_point: PathBuf,
    /// The controllers of a version 1 hierarchy; empty for version 2.
    pub controllers: String,
}

impl HostSpec {
    /// Serializes the description as one line of JSON.
    #[must_use]
    pub fn to_json(&self) -> String {
        let group =
            |group: &HostCgroup| json!([text(&group.dir), text(&group.mount_point), group.controllers]);
        json!({
            "name": self.name, "base": text(&self.base), "disk_bytes": self.disk_bytes, "cpus": self.cpus,
            "boot_id": self.boot_id, "is_switch": self.is_switch,
            "groups": self.groups.iter().map(group).collect::<Vec<_>>(),
        })
        .to_string()
    }

    #[must_use]
    pub fn from_json(words: &str) -> Self {
        let value: Value = serde_json::from_str(words).unwrap();
        let string = |value: &Value| value.as_str().unwrap().to_owned();
        let group = |value: &Value| HostCgroup {
            dir: string(&value[0]).into(),
            mount_point: string(&value[1]).into(),
            controllers: string(&value[2]),
        };
        Self {
            name: string(&value["name"]),
            base: string(&value["base"]).into(),
            disk_bytes: value["disk_bytes"].as_u64(),
            cpus: value["cpus"].as_array().unwrap().iter().map(|cpu| cpu.as_u64().unwrap() as u32).collect(),
            boot_id: string(&value["boot_id"]),
            is_switch: value["is_switch"].as_bool().unwrap(),
            groups: value["groups"].as_array().unwrap().iter().map(group).collect(),
        }
    }

    /// The directory outside the host that is its disk.
    #[must_use]
    pub fn disk_dir(&self) -> PathBuf {
        self.base.join("hosts").join(&self.name)
    }
}

fn text(path: &std::path::Path) -> &str {
    path.to_str().expect("paths of tests are text")
}
