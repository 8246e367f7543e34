//! Formats dates, durations, sizes and names as Slurm does.

use dc_cli::zone::{local_now, local_zone};
use dc_model::syntax::hostlist;
use dcrun_commands::filter;
use jiff::Timestamp;
use jiff::fmt::strtime::{BrokenDownTime, Config, PosixCustom};
use nix::unistd::{Group, Uid, User};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::LazyLock;

pub(crate) const NULL_TEXT: &str = "(null)";

/// Returns the text, or `absent` if it is empty.
pub(crate) fn text_or(text: &str, absent: &str) -> String {
    if text.is_empty() { absent } else { text }.to_owned()
}

/// Formats a Unix time in ms according to SLURM_TIME_FORMAT. Returns `absent` for 0 and for a time out of range.
pub(crate) fn format_date(ms: u64, absent: &str) -> String {
    static TIME_FORMAT: LazyLock<String> =
        LazyLock::new(|| std::env::var("SLURM_TIME_FORMAT").unwrap_or_default());
    let at = i64::try_from(ms).ok().filter(|ms| *ms > 0).and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let Some(at) = at.map(|at| at.to_zoned_datetime(local_zone())) else { return absent.to_owned() };
    let form = match TIME_FORMAT.as_str() {
        "relative" => match (at.date() - local_now().date()).get_days() {
            0 => "%H:%M:%S",
            -1 => "Ystday %H:%M",
            1 => "Tomorr %H:%M",
            2..=6 => "%a %H:%M",
            -365..=365 => "%-d %b %H:%M",
            _ => "%-d %b %Y",
        },
        form if form.contains('%') => form,
        _ => "%FT%T",
    };
    // Slurm's commands print %c, %x, %X and %r as the C locale does.
    let c_locale = Config::new().custom(PosixCustom::new());
    match BrokenDownTime::from(&at).to_string_with_config(&c_locale, form) {
        Ok(text) => text,
        Err(_) => at.strftime("%FT%T").to_string(),
    }
}

/// Formats the current time for the line above a long listing.
pub(crate) fn timestamp_heading() -> String {
    local_now().strftime("%a %b %d %T %Y").to_string()
}

/// Formats a time limit; 0 means unlimited.
pub(crate) fn format_time_limit(ms: u64, form: fn(u64) -> String) -> String {
    if ms == 0 { "UNLIMITED".to_owned() } else { form(ms) }
}

const SIZE_UNIT_LETTERS: [char; 5] = ['K', 'M', 'G', 'T', 'P'];

/// The unit in which a size is printed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SlurmSizeUnit {
    /// The largest unit that is exact.
    LargestExact,
    /// The unit in which Slurm stores the value.
    Native,
    Fixed(char),
}

/// Formats a size that Slurm stores in the unit `native_unit`.
pub(crate) fn format_size(bytes: u64, native_unit: char, unit: SlurmSizeUnit) -> String {
    let index = |letter| SIZE_UNIT_LETTERS.iter().position(|it| *it == letter).unwrap_or(0);
    let mut at = index(native_unit);
    let mut value = bytes.div_ceil(1024 << (10 * at)) as f64;
    match unit {
        _ if bytes == 0 => return "0".to_owned(),
        SlurmSizeUnit::Native => {}
        SlurmSizeUnit::Fixed(letter) => {
            (value, at) = (value * 1024f64.powi(at as i32 - index(letter) as i32), index(letter))
        }
        SlurmSizeUnit::LargestExact => {
            while value >= 1024.0 && value % 512.0 == 0.0 && at + 1 < SIZE_UNIT_LETTERS.len() {
                (value, at) = (value / 1024.0, at + 1);
            }
        }
    }
    format!("{value:.*}{}", if value.fract() == 0.0 { 0 } else { 2 }, SIZE_UNIT_LETTERS[at])
}

/// Formats trackable resources without devices, such as `cpu=4,mem=2G,node=1,billing=4`.
pub(crate) fn format_tres(
    cpus: u64,
    mem_bytes: u64,
    nodes: u64,
    billing: u64,
    unit: SlurmSizeUnit,
) -> String {
    let mem =
        if mem_bytes == 0 { String::new() } else { format!(",mem={}", format_size(mem_bytes, 'M', unit)) };
    format!("cpu={cpus}{mem},node={nodes},billing={billing}")
}

/// Formats the sums of devices as a TRES suffix, such as `,gres/gpu=4,gres/gpu:a100=4`.
pub(crate) fn format_device_tres<'a>(counts: impl Iterator<Item = (&'a str, u32)>) -> String {
    let mut sums = std::collections::BTreeMap::<&str, u64>::new();
    for (name, count) in counts {
        let kind = dc_model::node::gres::split_gres_name(name).0;
        *sums.entry(kind).or_default() += u64::from(count);
        if name != kind {
            *sums.entry(name).or_default() += u64::from(count);
        }
    }
    sums.iter().map(|(name, count)| format!(",gres/{name}={count}")).collect()
}

/// Formats host names as a sorted, compressed list such as `n[1-4]`.
pub(crate) fn format_host_list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let mut names: Vec<&str> = names.into_iter().collect();
    names.sort_by_key(|name| hostlist::natural_sort_key(name));
    hostlist::compress(&names)
}

#[derive(Clone)]
pub(crate) struct UserAndGroup {
    pub name: String,
    /// The user's primary group.
    pub gid: u32,
    pub group: String,
}

/// Looks up a user's name and primary group. Results are cached.
pub(crate) fn look_up_user(uid: u32) -> UserAndGroup {
    thread_local!(static USER_CACHE: RefCell<BTreeMap<u32, UserAndGroup>> = const { RefCell::new(BTreeMap::new()) });
    let look_up = || {
        let gid = match User::from_uid(Uid::from_raw(uid)) {
            Ok(Some(user)) => user.gid.as_raw(),
            Ok(None) | Err(_) => uid,
        };
        let group = match Group::from_gid(gid.into()) {
            Ok(Some(group)) => group.name,
            Ok(None) | Err(_) => gid.to_string(),
        };
        UserAndGroup { name: filter::user_name(uid), gid, group }
    };
    USER_CACHE.with_borrow_mut(|known| known.entry(uid).or_insert_with(look_up).clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_durations_use_slurm_formats() {
        let mb = |count: u64, unit| format_size(count << 20, 'M', unit);
        assert_eq!(
            [0, 10, 4000, 4096, 1536].map(|it| mb(it, SlurmSizeUnit::LargestExact)),
            ["0", "10M", "4000M", "4G", "1.50G"]
        );
        assert_eq!(
            [SlurmSizeUnit::Native, SlurmSizeUnit::Fixed('G')].map(|unit| mb(4000, unit)),
            ["4000M", "3.91G"]
        );
        assert_eq!(format_size(u64::MAX, 'K', SlurmSizeUnit::LargestExact), "16384P");
        assert_eq!(
            [65_000, 90_061_000].map(dc_model::format::format_padded_clock),
            ["00:01:05", "1-01:01:01"]
        );
    }
}
