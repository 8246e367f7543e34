//! Measures how busy GPUs are: NVIDIA's through its driver's library NVML, AMD's from the driver's files.
//!
//! Unsafe because it calls NVML.
#![allow(unsafe_code)]

use dc_model::usage::CurrentUsage;
use dc_model::wire::HostGpu;
use dc_sys::library::LibrarySpec;
use nix::libc::{c_char, c_int, c_uint, c_void};
use nix::unistd::Pid;
use std::cell::OnceCell;
use std::ffi::CString;
use std::path::Path;
use std::time::{Duration, SystemTime};

const NVML: LibrarySpec = LibrarySpec {
    purpose: "measuring GPUs",
    name: "libnvidia-ml",
    versions: &[1],
    variable: "DC_NVML_LIBRARY",
    install: "it comes with NVIDIA's driver",
    dependency: None,
};
const NVML_SUCCESS: c_int = 0;
/// The status of a list without entries, as when no process has computed.
const NVML_NOT_FOUND: c_int = 6;
/// The most processes on one shared GPU that are measured.
const GPU_PROCESSES_MAX: usize = 256;
/// The time over which the load of processes on a shared GPU is taken.
const PROCESS_LOAD_PERIOD: Duration = Duration::from_secs(1);

type Device = *mut c_void;

/// NVML's `nvmlProcessInfo_v2_t`.
#[derive(Clone, Copy, Default)]
#[repr(C)]
struct ProcessMemory {
    pid: c_uint,
    bytes: u64,
    instances: [c_uint; 2],
}

/// NVML's `nvmlProcessUtilizationSample_t`.
#[derive(Clone, Copy, Default)]
#[repr(C)]
struct ProcessLoad {
    pid: c_uint,
    unix_us: u64,
    compute_percent: c_uint,
    other_percents: [c_uint; 3],
}

dc_sys::functions! {
    struct Nvml {
        nvmlInit_v2: unsafe extern "C" fn() -> c_int,
        nvmlDeviceGetHandleByIndex_v2: unsafe extern "C" fn(c_uint, *mut Device) -> c_int,
        nvmlDeviceGetHandleByUUID: unsafe extern "C" fn(*const c_char, *mut Device) -> c_int,
        nvmlDeviceGetUtilizationRates: unsafe extern "C" fn(Device, *mut [c_uint; 2]) -> c_int,
        nvmlDeviceGetMemoryInfo: unsafe extern "C" fn(Device, *mut [u64; 3]) -> c_int,
        nvmlDeviceGetComputeRunningProcesses_v2: unsafe extern "C" fn(Device, *mut c_uint, *mut ProcessMemory) -> c_int,
        nvmlDeviceGetProcessUtilization: unsafe extern "C" fn(Device, *mut ProcessLoad, *mut c_uint, u64) -> c_int,
    }
}

fn gpu_usage(percent: u64, gpu_bytes: u64) -> CurrentUsage {
    CurrentUsage { gpus_milli: percent.min(100) * 10, gpu_bytes, ..CurrentUsage::default() }
}

/// Calls a function of NVML that fills a list, and sets its length.
fn read_list<T: Copy + Default>(call: impl FnOnce(*mut T, *mut c_uint) -> c_int) -> Option<Vec<T>> {
    let (mut list, mut count) = (vec![T::default(); GPU_PROCESSES_MAX], GPU_PROCESSES_MAX as c_uint);
    let status = call(list.as_mut_ptr(), &raw mut count);
    list.truncate(count as usize);
    match status {
        NVML_SUCCESS => Some(list),
        NVML_NOT_FOUND => Some(Vec::new()),
        _ => None,
    }
}

impl Nvml {
    fn start() -> Option<Self> {
        // SAFETY: no arguments.
        Self::load(&NVML).ok().filter(|nvml| unsafe { (nvml.nvmlInit_v2)() } == NVML_SUCCESS)
    }

    fn device(&self, id: &str) -> Option<Device> {
        let (mut device, uuid) = (std::ptr::null_mut(), CString::new(id).ok()?);
        // SAFETY: a C string, and room for a handle.
        let status = unsafe {
            match id.parse() {
                Ok(index) => (self.nvmlDeviceGetHandleByIndex_v2)(index, &raw mut device),
                Err(_) => (self.nvmlDeviceGetHandleByUUID)(uuid.as_ptr(), &raw mut device),
            }
        };
        (status == NVML_SUCCESS).then_some(device)
    }

    fn measure_whole(&self, device: Device) -> Option<CurrentUsage> {
        let (mut percents, mut memory) = ([0; 2], [0; 3]);
        // SAFETY: NVML's own handle, and arrays with the layout of its structs. A failed call leaves them at 0.
        unsafe {
            if (self.nvmlDeviceGetUtilizationRates)(device, &raw mut percents) != NVML_SUCCESS {
                return None;
            }
            (self.nvmlDeviceGetMemoryInfo)(device, &raw mut memory);
        }
        let ([compute_percent, _], [_, _, used_bytes]) = (percents, memory);
        Some(gpu_usage(compute_percent.into(), used_bytes))
    }

    fn measure_processes(&self, device: Device, pids: &[Pid]) -> Option<CurrentUsage> {
        let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(PROCESS_LOAD_PERIOD);
        // SAFETY: NVML's own handle, and lists with room for `count` items.
        let (memory, mut loads) = unsafe {
            (
                read_list(|list, count| (self.nvmlDeviceGetComputeRunningProcesses_v2)(device, count, list))
                    .unwrap_or_default(),
                read_list(|list, count| {
                    (self.nvmlDeviceGetProcessUtilization)(device, list, count, since.as_micros() as u64)
                })?,
            )
        };
        let is_own = |pid: c_uint| pids.iter().any(|own| own.as_raw().unsigned_abs() == pid);
        loads.sort_by_key(|it| (it.pid, std::cmp::Reverse(it.unix_us)));
        loads.dedup_by_key(|it| it.pid);
        Some(gpu_usage(
            loads.iter().filter(|it| is_own(it.pid)).map(|it| u64::from(it.compute_percent)).sum(),
            // The highest number stands for an unknown amount.
            memory.iter().filter(|it| is_own(it.pid) && it.bytes != u64::MAX).map(|it| it.bytes).sum(),
        ))
    }
}

fn measure_amd_card(device_dir: &Path) -> Option<CurrentUsage> {
    let number = |file| std::fs::read_to_string(device_dir.join(file)).ok()?.trim().parse::<u64>().ok();
    Some(gpu_usage(number("gpu_busy_percent")?, number("mem_info_vram_used").unwrap_or(0)))
}

/// Measures GPUs. NVML is loaded when it is first needed.
#[derive(Default, Debug)]
pub struct GpuMeter(OnceCell<Option<Nvml>>);

impl GpuMeter {
    /// The load and memory of a GPU; `None` if its load cannot be measured, as under MIG. Of a shared GPU only what
    /// `users` use counts, which AMD's files do not tell.
    #[must_use]
    pub fn measure(&self, gpu: &HostGpu, is_amd: bool, users: Option<&[Pid]>) -> Option<CurrentUsage> {
        if is_amd {
            let (major, minor) = gpu.device_number.filter(|_| users.is_none())?;
            return measure_amd_card(format!("/sys/dev/char/{major}:{minor}/device").as_ref());
        }
        let nvml = self.0.get_or_init(Nvml::start).as_ref()?;
        let device = nvml.device(&gpu.id)?;
        match users {
            Some(pids) => nvml.measure_processes(device, pids),
            None => nvml.measure_whole(device),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amd_card_is_measured_from_its_files() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(measure_amd_card(dir.path()), None);
        std::fs::write(dir.path().join("gpu_busy_percent"), "37\n").unwrap();
        std::fs::write(dir.path().join("mem_info_vram_used"), "4096\n").unwrap();
        let usage = measure_amd_card(dir.path()).unwrap();
        assert_eq!((usage.gpus_milli, usage.gpu_bytes), (370, 4096));
    }
}
