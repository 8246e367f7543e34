//! NVIDIA's cards and their MIG instances. The driver's files list both; only nvidia-smi tells an instance's profile
//! and UUID.

use super::scan::{FoundGpu, device_number, read_trimmed, sorted_entry_names};
use crate::process::syscalls::PidFd;
use dc_model::node::gres::{MIG_TYPE_MARK, normalize_device_type};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::unistd::Pid;
use std::fs::File;
use std::io::{self, Seek};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

pub(super) const DRIVER_DIR: &str = "proc/driver/nvidia";
/// The major number of all cards' device files.
const CARD_MAJOR: u32 = 195;
const SMI_TIMEOUT_MS: u16 = 30_000;
const SMI_RETRY_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Clone, PartialEq, Debug)]
struct MigInstance {
    /// The ids of the GPU instance, and of the compute instance in it.
    ids: [u32; 2],
    capabilities: Option<Vec<(u32, u32)>>,
}

type DividedCard = (FoundGpu, Vec<MigInstance>);

/// The answers of nvidia-smi, which is slow, and so asked again only when the driver's files change.
#[derive(Default, Debug)]
pub(super) struct NvidiaSmi {
    asked_for: Vec<DividedCard>,
    failed_at: Option<Instant>,
    list: String,
    xml: String,
}

pub(super) fn find_gpus(root: &Path, smi: &mut NvidiaSmi) -> Vec<FoundGpu> {
    let cards = read_cards(root);
    if cards.iter().any(|(_, instances)| !instances.is_empty()) {
        smi.refresh(root, &cards);
    }
    let mut gpus = Vec::new();
    for (card, instances) in cards {
        for (at, MigInstance { ids, capabilities }) in instances.iter().enumerate() {
            let (mut found, path) = (card.clone(), format!("/{}/{}", ids[0], ids[1]));
            // CUDA knows an instance by its card and ids too.
            let by_ids = format!("MIG-{}{path}", card.gpu.id);
            let index = smi.instance_index(&card.gpu.id, *ids).unwrap_or(at);
            let (profile, id) = smi.profile_and_uuid(&card.gpu.id, index).unwrap_or(("", &by_ids));
            found.model = normalize_device_type(&format!("{:.44}{MIG_TYPE_MARK} {profile}", card.model));
            found.location += &path;
            found.gpu.id = id.to_owned();
            found.gpu.device_number.take_if(|_| capabilities.is_none());
            found.details.capabilities = capabilities.clone().unwrap_or_default();
            gpus.push(found);
        }
        gpus.extend(instances.is_empty().then_some(card));
    }
    gpus
}

fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

fn read_cards(root: &Path) -> Vec<DividedCard> {
    let (mut cards, mut count) = (Vec::new(), 0);
    let driver = root.join(DRIVER_DIR).join("gpus");
    for address in sorted_entry_names(&driver) {
        let information = read_trimmed(&driver.join(&address).join("information"));
        let field = |name| field(&information, name);
        let minor = field("Device Minor:").and_then(|it| it.parse().ok());
        let Some(minor) = minor.filter(|_| field("GPU Excluded:") != Some("Yes")) else { continue };
        // The UUID has question marks until the driver has initialised the card.
        let uuid = field("GPU UUID:").filter(|uuid| !uuid.contains('?')).map(str::to_owned);
        let (file, pci) =
            (root.join(format!("dev/nvidia{minor}")), root.join("sys/bus/pci/devices").join(&address));
        // A container has the control file, and the files of its own cards. A host may have none before their first use.
        if file.exists() || !root.join("dev/nvidiactl").exists() {
            let mut card =
                FoundGpu::card(address, uuid, field("Model:").unwrap_or_default(), (&file, &pci), &mut count);
            if !file.exists() {
                card.gpu.device_number = Some((CARD_MAJOR, minor));
            }
            cards.push((card, read_instances(root, minor)));
        }
    }
    cards
}

fn read_instances(root: &Path, minor: u32) -> Vec<MigInstance> {
    let numbered = |dir: &Path, prefix: &str| -> Vec<_> {
        let entry = |name: String| Some((name.strip_prefix(prefix)?.parse::<u32>().ok()?, dir.join(name)));
        sorted_entry_names(dir).into_iter().filter_map(entry).collect()
    };
    let mut instances = Vec::new();
    for (gpu, outer) in numbered(&root.join(DRIVER_DIR).join(format!("capabilities/gpu{minor}/mig")), "gi") {
        for (compute, inner) in numbered(&outer, "ci") {
            let capabilities = [&outer, &inner].into_iter().map(|dir| capability_device(root, dir)).collect();
            instances.push(MigInstance { ids: [gpu, compute], capabilities });
        }
    }
    instances.sort_by_key(|it| it.ids);
    instances
}

/// The device that grants access to an instance. Its file may not exist before its first use.
fn capability_device(root: &Path, instance: &Path) -> Option<(u32, u32)> {
    let minor: u32 = field(&read_trimmed(&instance.join("access")), "DeviceFileMinor:")?.parse().ok()?;
    device_number(&root.join(format!("dev/nvidia-caps/nvidia-cap{minor}"))).or_else(|| {
        let majors = read_trimmed(&root.join("proc/devices"));
        Some((majors.lines().find_map(|line| line.strip_suffix(" nvidia-caps"))?.trim().parse().ok()?, minor))
    })
}

impl NvidiaSmi {
    fn refresh(&mut self, root: &Path, cards: &[DividedCard]) {
        if self.asked_for != cards || self.failed_at.is_some_and(|at| at.elapsed() > SMI_RETRY_INTERVAL) {
            self.asked_for = cards.to_vec();
            let list = run_smi(root, &["-L"]);
            self.failed_at = list.is_none().then(Instant::now);
            self.xml = list.as_ref().and_then(|_| run_smi(root, &["-q", "-x"])).unwrap_or_default();
            self.list = list.unwrap_or_default();
        }
    }

    /// The position of an instance in the list of its card.
    fn instance_index(&self, card: &str, ids: [u32; 2]) -> Option<usize> {
        let number = |text: &str, tag: &str| text.split_once(tag)?.1.split('<').next()?.parse::<u32>().ok();
        let of_card = self.xml.split("</gpu>").find(|it| it.contains(&format!(">{card}<")))?;
        of_card.split("<mig_device>").skip(1).position(|it| {
            ["<gpu_instance_id>", "<compute_instance_id>"].map(|tag| number(it, tag)) == ids.map(Some)
        })
    }

    /// Reads a line such as `MIG 1g.5gb Device 0: (UUID: MIG-…)` below that of the card.
    fn profile_and_uuid(&self, card: &str, index: usize) -> Option<(&str, &str)> {
        let below = self.list.split_once(&format!(" {card})"))?.1.lines().skip(1);
        let mut words =
            below.map_while(|line| line.trim().strip_prefix("MIG ")).nth(index)?.split_whitespace();
        Some((words.next()?, words.last()?.strip_suffix(')')?))
    }
}

fn run_smi(root: &Path, args: &[&str]) -> Option<String> {
    let program = Some(root.join("usr/bin/nvidia-smi")).filter(|it| it.exists());
    let mut output = File::from(memfd_create("nvidia-smi", MFdFlags::MFD_CLOEXEC).ok()?);
    let mut command = Command::new(program.unwrap_or_else(|| "nvidia-smi".into()));
    command.args(args).stdin(Stdio::null()).stdout(output.try_clone().ok()?).stderr(Stdio::null());
    let mut child = command.spawn().ok()?;
    if let Ok(process) = PidFd::open(Pid::from_raw(child.id() as i32)) {
        process.wait_for_exit(SMI_TIMEOUT_MS);
    }
    let Ok(Some(status)) = child.try_wait() else {
        let _ = child.kill();
        // A process that hangs in the driver may never end.
        let _ = std::thread::Builder::new().spawn(move || child.wait());
        return None;
    };
    output.rewind().and_then(|()| io::read_to_string(output)).ok().filter(|_| status.success())
}
