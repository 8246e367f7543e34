//! Kinds of values for queues, accounts and maintenance.

use crate::choices::KeywordValue;
use crate::error::quote_for_message;
use crate::kinds::{ValueKind, expect_string, invalid_value_error, toml_string, wrong_type_error};
use dc_model::cluster::definitions::QosOverride;
use dc_model::cluster::{BudgetPeriod, Constraint, Licenses, MemoryRequest};
use dc_model::syntax::{hostlist, size};
use jiff::civil::DateTime;
use std::path::Path;
use toml::de::DeValue;

/// Value kind of dc.toml: either a keyword such as `all`, which stands for `None`, or a value of another kind.
#[derive(Clone, Copy, Debug)]
pub struct KeywordOrKind<K>(pub &'static str, pub K);

impl<K: ValueKind> ValueKind for KeywordOrKind<K> {
    type Value = Option<K::Value>;

    fn describe_accepted_values(&self) -> String {
        format!("\"{}\" or {}", self.0, self.1.describe_accepted_values())
    }

    fn parse(&self, value: &DeValue<'_>, base: &Path) -> Result<Self::Value, String> {
        if value.as_str() == Some(self.0) {
            return Ok(None);
        }
        self.1.parse(value, base).map(Some).map_err(|why| {
            why.replacen(&self.1.describe_accepted_values(), &self.describe_accepted_values(), 1)
        })
    }

    fn format(&self, value: &Self::Value) -> String {
        value.as_ref().map_or_else(|| toml_string(self.0), |value| self.1.format(value))
    }
}

/// Value kind of dc.toml: a TOML array of values of one kind.
#[derive(Clone, Copy, Debug)]
pub struct ListKind<K>(pub K);

impl<K: ValueKind> ValueKind for ListKind<K> {
    type Value = Vec<K::Value>;

    fn describe_accepted_values(&self) -> String {
        format!("a list, each item {}", self.0.describe_accepted_values())
    }

    fn parse(&self, value: &DeValue<'_>, base: &Path) -> Result<Self::Value, String> {
        match value {
            DeValue::Array(items) => items.iter().map(|item| self.0.parse(item.get_ref(), base)).collect(),
            _ => Err(wrong_type_error(self, value)),
        }
    }

    fn format(&self, items: &Self::Value) -> String {
        format!("[{}]", items.iter().map(|item| self.0.format(item)).collect::<Vec<_>>().join(", "))
    }
}

/// The name or number of the Unix group that an item of a list of users stands for, if it is one.
#[must_use]
pub fn group_name(item: &str) -> Option<&str> {
    item.strip_prefix('@')
}

#[derive(Clone, Copy, Debug)]
pub struct UserNameKind;

impl ValueKind for UserNameKind {
    type Value = String;

    fn describe_accepted_values(&self) -> String {
        "a user's name or number, or @ and a group's".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<String, String> {
        let name = match value {
            DeValue::Integer(number) => number.to_string(),
            _ => expect_string(self, value)?.to_owned(),
        };
        // Directory services have groups such as "domain users".
        let (word, barred) = group_name(&name).map_or((&*name, " ,*"), |group| (group, ",*"));
        let is_odd = word.is_empty() || word.contains(|c: char| c.is_control() || barred.contains(c));
        if is_odd { Err(invalid_value_error(self, &name)) } else { Ok(name) }
    }

    fn format(&self, name: &String) -> String {
        toml_string(name)
    }
}

/// Value kind of dc.toml: a string that must pass a validity check, such as a feature or license name.
#[derive(Clone, Copy, Debug)]
pub struct CheckedWordKind {
    description: &'static str,
    is_valid: fn(&str) -> bool,
}

impl CheckedWordKind {
    pub const FEATURE: Self =
        Self { description: Constraint::FEATURE_SYNTAX, is_valid: Constraint::is_valid_feature };
    pub const LICENSE: Self = Self { description: Licenses::NAME_SYNTAX, is_valid: Licenses::is_valid_name };
}

impl ValueKind for CheckedWordKind {
    type Value = String;

    fn describe_accepted_values(&self) -> String {
        self.description.to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<String, String> {
        let found = expect_string(self, value)?;
        if (self.is_valid)(found) { Ok(found.to_owned()) } else { Err(invalid_value_error(self, found)) }
    }

    fn format(&self, word: &String) -> String {
        toml_string(word)
    }
}

/// Value kind of dc.toml: names of resource limits.
#[derive(Clone, Copy, Debug)]
pub struct LimitSetKind;

impl ValueKind for LimitSetKind {
    type Value = dc_model::node::limits::LimitSet;

    fn describe_accepted_values(&self) -> String {
        format!("\"all\", \"none\" or some of \"{}\"", Self::Value::ALL)
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<Self::Value, String> {
        let found = expect_string(self, value)?;
        Self::Value::parse(found).ok_or_else(|| invalid_value_error(self, found))
    }

    fn format(&self, limits: &Self::Value) -> String {
        toml_string(&limits.to_string())
    }
}

/// Value kind of dc.toml: a host list such as `n[01-16]`, checked and kept as text.
#[derive(Clone, Copy, Debug)]
pub struct HostListKind;

impl ValueKind for HostListKind {
    type Value = String;

    fn describe_accepted_values(&self) -> String {
        "nodes such as \"n[01-16],gpu1\"".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<String, String> {
        let found = expect_string(self, value)?;
        hostlist::parse(found, crate::NODES_MAX)
            .map_err(|error| format!("{}: {error}", quote_for_message(found)))?;
        Ok(found.to_owned())
    }

    fn format(&self, list: &String) -> String {
        toml_string(list)
    }
}

/// Value kind of dc.toml: an amount of memory for each node, CPU or GPU of a job.
#[derive(Clone, Copy, Debug)]
pub struct MemoryRuleKind;

impl ValueKind for MemoryRuleKind {
    type Value = MemoryRequest;

    fn describe_accepted_values(&self) -> String {
        "an amount for each CPU, GPU or node, such as \"4G/cpu\", \"60G/gpu\" or \"240G/node\", or \"all\""
            .to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<MemoryRequest, String> {
        let found = expect_string(self, value)?;
        let (amount, unit) = found.split_once('/').unwrap_or((found, "node"));
        match (size::parse(amount).ok().filter(|bytes| *bytes > 0), unit) {
            (Some(bytes), "cpu" | "core") => Ok(MemoryRequest::PerCpu(bytes)),
            (Some(bytes), "gpu") => Ok(MemoryRequest::PerGpu(bytes)),
            (Some(bytes), "node") => Ok(MemoryRequest::PerNode(bytes)),
            _ if found == "all" => Ok(MemoryRequest::All),
            _ => Err(invalid_value_error(self, found)),
        }
    }

    fn format(&self, rule: &MemoryRequest) -> String {
        toml_string(format_memory_rule(*rule).as_deref().unwrap_or("none"))
    }
}

/// Formats a queue's `memory_default` or `memory_max` as in dc.toml; `None` if it has none.
#[must_use]
pub fn format_memory_rule(rule: MemoryRequest) -> Option<String> {
    let (bytes, unit) = match rule {
        MemoryRequest::PerCpu(bytes) => (bytes, "cpu"),
        MemoryRequest::PerGpu(bytes) => (bytes, "gpu"),
        MemoryRequest::PerNode(bytes) => (bytes, "node"),
        MemoryRequest::All => return Some("all".to_owned()),
        MemoryRequest::Default => return None,
    };
    Some(format!("{}/{unit}", size::format_size(bytes)))
}

/// Value kind of dc.toml: a price in cores, kept in thousandths.
#[derive(Clone, Copy, Debug)]
pub struct ChargeWeightKind;

impl ValueKind for ChargeWeightKind {
    type Value = u64;

    fn describe_accepted_values(&self) -> String {
        "a number from 0 to 10000 with up to three decimals".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<u64, String> {
        let found = match value {
            DeValue::Integer(number) => number.to_string(),
            DeValue::Float(number) => number.to_string(),
            _ => return Err(wrong_type_error(self, value)),
        };
        let is_valid = |milli: &f64| (0.0..=1e7).contains(milli) && (milli - milli.round()).abs() < 1e-6;
        let milli = found.parse().ok().map(|cores: f64| cores * 1e3).filter(is_valid);
        milli.map(|milli| milli.round() as u64).ok_or_else(|| invalid_value_error(self, &found))
    }

    fn format(&self, milli: &u64) -> String {
        (*milli as f64 / 1e3).to_string()
    }
}

impl KeywordValue for BudgetPeriod {
    const ALL: &'static [(&'static str, Self)] = &Self::KEYWORDS;
}

impl KeywordValue for QosOverride {
    const ALL: &'static [(&'static str, Self)] = &Self::KEYWORDS;
}

const WEEKDAY_NAMES: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];
const MINUTES_PER_DAY: u16 = 24 * 60;

/// A weekly time window in which a queue may start jobs, such as `Mon-Fri 20:00-06:00`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WeeklyHours {
    /// The first and last day on which the window opens; Monday is 0.
    days: (usize, usize),
    /// Minutes after the midnight that begins the day; the end may be on the next day.
    pub minutes: (u16, u16),
}

impl WeeklyHours {
    #[must_use]
    pub fn opens_on(&self, day: usize) -> bool {
        (day + 7 - self.days.0) % 7 <= (self.days.1 + 7 - self.days.0) % 7
    }

    fn parse(text: &str) -> Option<Self> {
        let (days, times) = match text.split_whitespace().collect::<Vec<_>>()[..] {
            [days, times] => (days, times),
            [times] if times.contains(':') => ("Mon-Sun", times),
            [days] => (days, "00:00-24:00"),
            _ => return None,
        };
        let day = |name: &str| WEEKDAY_NAMES.iter().position(|day| day.eq_ignore_ascii_case(name));
        let minute = |time: &str| {
            let (hour, minute) = time.split_once(':')?;
            let (hour, minute): (u8, u8) = (hour.parse().ok()?, minute.parse().ok()?);
            Some(u16::from(hour) * 60 + u16::from(minute))
                .filter(|all| minute < 60 && *all <= MINUTES_PER_DAY)
        };
        let ((first, last), (from, to)) =
            (days.split_once('-').unwrap_or((days, days)), times.split_once('-')?);
        let (from, to) = (minute(from).filter(|from| *from < MINUTES_PER_DAY)?, minute(to)?);
        Some(Self {
            days: (day(first)?, day(last)?),
            minutes: (from, if to > from { to } else { to + MINUTES_PER_DAY }),
        })
    }
}

#[derive(Clone, Copy, Debug)]
pub struct WeeklyHoursKind;

impl ValueKind for WeeklyHoursKind {
    type Value = WeeklyHours;

    fn describe_accepted_values(&self) -> String {
        "days, hours or both, such as \"Mon-Fri 20:00-06:00\"".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<WeeklyHours, String> {
        let found = expect_string(self, value)?;
        WeeklyHours::parse(found).ok_or_else(|| invalid_value_error(self, found))
    }

    fn format(&self, WeeklyHours { days, minutes }: &WeeklyHours) -> String {
        let [from, to] = [minutes.0, minutes.1].map(|all| format!("{:02}:{:02}", all / 60 % 24, all % 60));
        toml_string(&format!("{}-{} {from}-{to}", WEEKDAY_NAMES[days.0], WEEKDAY_NAMES[days.1]))
    }
}

#[derive(Clone, Copy, Debug)]
pub struct LocalTimeKind;

impl ValueKind for LocalTimeKind {
    type Value = DateTime;

    fn describe_accepted_values(&self) -> String {
        "a date and time without a zone, such as \"2027-03-01 08:00\"".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<DateTime, String> {
        let found = match value {
            DeValue::Datetime(time) => time.to_string(),
            _ => expect_string(self, value)?.to_owned(),
        };
        // The parser would silently drop a time zone.
        let has_zone = found.contains('[') || found.parse::<jiff::Timestamp>().is_ok();
        found.parse().ok().filter(|_| !has_zone).ok_or_else(|| invalid_value_error(self, &found))
    }

    fn format(&self, time: &DateTime) -> String {
        toml_string(&time.to_string())
    }
}
