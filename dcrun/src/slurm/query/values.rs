//! Formats dates, durations, sizes and names as Slurm does.

use crate::commands::filter;
use dc_model::{Counts, hostlist};
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use nix::unistd::{Group, Uid, User};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::LazyLock;

pub const NULL: &str = "(null)";

/// Returns the text, or `absent` if it is empty.
pub fn or(text: &str, absent: &str) -> String {
    if text.is_empty() { absent } else { text }.to_owned()
}

/// Formats a Unix time in ms according to SLURM_TIME_FORMAT. Returns `absent` for 0 and for a time out of range.
pub fn date(ms: u64, absent: &str) -> String {
    static FORM: LazyLock<String> = LazyLock::new(|| std::env::var("SLURM_TIME_FORMAT").unwrap_or_default());
    let at = i64::try_from(ms).ok().filter(|ms| *ms > 0).and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let Some(at) = at.map(|at| at.to_zoned(TimeZone::system())) else { return absent.to_owned() };
    let form = match FORM.as_str() {
        "relative" => match (at.date() - Zoned::now().date()).get_days() {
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
    jiff::fmt::strtime::format(form, &at).unwrap_or_else(|_| at.strftime("%FT%T").to_string())
}

/// Formats the current time for the line above a long listing.
pub fn heading() -> String {
    Zoned::now().strftime("%a %b %d %T %Y").to_string()
}

/// Formats a duration as squeue does: `1:05`, `2:01:05`, `3-02:01:05`.
pub fn span(ms: u64) -> String {
    dc_cli::times::span(Some(ms))
}

/// Formats a duration as sacct and scontrol do: `00:01:05`, `3-02:01:05`.
pub fn full_span(ms: u64) -> String {
    let s = ms / 1000;
    if s >= 86_400 { span(ms) } else { format!("{:02}:{:02}:{:02}", s / 3600, s / 60 % 60, s % 60) }
}

/// Formats a time limit; 0 means unlimited.
pub fn limit(ms: u64, form: fn(u64) -> String) -> String {
    if ms == 0 { "UNLIMITED".to_owned() } else { form(ms) }
}

const UNITS: [char; 5] = ['K', 'M', 'G', 'T', 'P'];

/// The unit in which a size is printed.
#[derive(Clone, Copy, Debug)]
pub enum Unit {
    /// The largest unit that is exact.
    Fitting,
    /// The unit in which Slurm stores the value.
    Kept,
    Fixed(char),
}

/// Formats a size that Slurm stores in the unit `native_unit`.
pub fn size(bytes: u64, kept: char, unit: Unit) -> String {
    let index = |letter| UNITS.iter().position(|it| *it == letter).unwrap_or(0);
    let mut at = index(kept);
    let mut value = bytes.div_ceil(1024 << (10 * at)) as f64;
    match unit {
        _ if bytes == 0 => return "0".to_owned(),
        Unit::Kept => {}
        Unit::Fixed(letter) => {
            (value, at) = (value * 1024f64.powi(at as i32 - index(letter) as i32), index(letter))
        }
        Unit::Fitting => {
            while value >= 1024.0 && value % 512.0 == 0.0 && at + 1 < UNITS.len() {
                (value, at) = (value / 1024.0, at + 1);
            }
        }
    }
    format!("{value:.*}{}", if value.fract() == 0.0 { 0 } else { 2 }, UNITS[at])
}

/// Formats trackable resources, such as `cpu=4,mem=2G,node=1,billing=4,gres/gpu=2`.
pub fn tres(cores: u64, mem_bytes: u64, nodes: u64, each_node: &Counts, unit: Unit) -> String {
    let mem = if mem_bytes == 0 { String::new() } else { format!(",mem={}", size(mem_bytes, 'M', unit)) };
    let gres = each_node.iter().map(|(name, count)| format!(",gres/{name}={}", u64::from(count) * nodes));
    format!("cpu={cores}{mem},node={nodes},billing={cores}{}", gres.collect::<String>())
}

/// Formats host names as a sorted, compressed list such as `n[1-4]`.
pub fn hosts<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let mut names: Vec<&str> = names.into_iter().collect();
    names.sort_by_key(|name| hostlist::order(name));
    hostlist::compress(&names)
}

#[derive(Clone)]
pub struct Owner {
    pub name: String,
    /// The user's primary group.
    pub gid: u32,
    pub group: String,
}

/// Looks up a user's name and primary group. Results are cached.
pub fn owner(uid: u32) -> Owner {
    thread_local!(static KNOWN: RefCell<BTreeMap<u32, Owner>> = const { RefCell::new(BTreeMap::new()) });
    let look_up = || {
        let gid = User::from_uid(Uid::from_raw(uid)).ok().flatten().map_or(uid, |user| user.gid.as_raw());
        let group = Group::from_gid(gid.into()).ok().flatten().map_or_else(|| gid.to_string(), |it| it.name);
        Owner { name: filter::user_name(uid), gid, group }
    };
    KNOWN.with_borrow_mut(|known| known.entry(uid).or_insert_with(look_up).clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_durations() {
        let mb = |count: u64, unit| size(count << 20, 'M', unit);
        assert_eq!(
            [0, 10, 4000, 4096, 1536].map(|it| mb(it, Unit::Fitting)),
            ["0", "10M", "4000M", "4G", "1.50G"]
        );
        assert_eq!([Unit::Kept, Unit::Fixed('G')].map(|unit| mb(4000, unit)), ["4000M", "3.91G"]);
        assert_eq!(size(u64::MAX, 'K', Unit::Fitting), "16384P");
        assert_eq!([65_000, 90_061_000].map(full_span), ["00:01:05", "1-01:01:01"]);
    }
}
