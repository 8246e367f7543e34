//! A job's policy requests besides queue and account: constraint, QOS, reservation and licenses (dc-queues(7)).

use crate::cluster::{Constraint, SchedulingInfo};
use crate::codec::{BoundedText, ByteFormat, DecodeError};
use crate::layout;
use crate::syntax::OptionError;
use std::fmt;
use std::sync::Arc;

/// The maximum number of queues that one job may name.
pub(crate) const QUEUES_MAX: usize = 16;
const LICENSES_MAX: usize = 16;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PolicyRequest {
    pub constraint: Constraint,
    /// The name of the job's QOS; empty: [`PolicyRequest::DEFAULT_QOS`].
    pub qos: String,
    pub reservation: String,
    /// The licenses that the job holds while it has cores; in an array, each running task holds them.
    pub licenses: Licenses,
    /// The queues in which the job may start, if there are several. Its [`SchedulingInfo`] names one of them.
    pub queues: Vec<String>,
    /// Set by the scheduler: the job's time limit is the default of the queue in which it starts.
    pub has_default_time: bool,
    /// Only in requests of earlier releases, until [`super::resources::ResourceRequest::convert_stored_array`] has read it.
    pub array_lanes: u32,
}

/// The policy options' values as the user typed them.
#[derive(Clone, Copy, Default, Debug)]
pub struct PolicyOptionTexts<'a> {
    pub queue: Option<&'a str>,
    pub account: Option<&'a str>,
    pub constraint: Option<&'a str>,
    pub qos: Option<&'a str>,
    pub reservation: Option<&'a str>,
    pub licenses: Option<&'a str>,
}

/// A partial update of a job's [`PolicyRequest`]; unset fields stay as they are.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PolicyChange {
    pub constraint: Option<Constraint>,
    pub qos: Option<String>,
    pub reservation: Option<String>,
    pub licenses: Option<Licenses>,
    pub queues: Option<Vec<String>>,
    pub has_default_time: Option<bool>,
}

/// License names and counts, in the order given.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Licenses(Vec<(String, u32)>);

impl PolicyRequest {
    pub const DEFAULT_QOS: &str = "normal";

    pub(crate) fn none() -> &'static Self {
        static NONE: PolicyRequest = PolicyRequest {
            constraint: Constraint::NONE,
            qos: String::new(),
            reservation: String::new(),
            licenses: Licenses(Vec::new()),
            queues: Vec::new(),
            has_default_time: false,
            array_lanes: 0,
        };
        &NONE
    }

    /// Converts to the form stored in a job: `None` for the default, which most jobs have.
    #[must_use]
    pub fn into_shared(self) -> Option<Arc<Self>> {
        (self != *Self::none()).then(|| Arc::new(self))
    }

    #[must_use]
    pub fn qos_name(&self) -> &str {
        if self.qos.is_empty() { Self::DEFAULT_QOS } else { &self.qos }
    }
}

impl PolicyOptionTexts<'_> {
    /// Parses the values of the policy options into a job's scheduling info and policy request. The error is a one-line
    /// message.
    pub fn parse(self) -> Result<(SchedulingInfo, Option<Arc<PolicyRequest>>), OptionError> {
        let mut queues = Vec::new();
        for name in self.queue.iter().flat_map(|list| list.split(',')) {
            let name = SchedulingInfo::from_names(Some(name), None)?.queue;
            if queues.len() == QUEUES_MAX {
                return Err(OptionError::TooManyQueues { most: QUEUES_MAX });
            }
            queues.extend((!queues.contains(&name)).then_some(name));
        }
        let scheduling = SchedulingInfo::from_names(queues.first().map(String::as_str), self.account)?;
        let [constraint, qos, reservation, licenses] =
            [self.constraint, self.qos, self.reservation, self.licenses].map(Option::unwrap_or_default);

        let name = |option, given: &str| match super::scheduling_info::is_valid_label(given) {
            true => Ok(given.to_owned()),
            false => Err(OptionError::invalid(
                option,
                given,
                "wanted a name of 1 to 64 ASCII characters without spaces",
            )),
        };
        let policy = PolicyRequest {
            constraint: Constraint::parse(constraint)
                .map_err(|why| OptionError::invalid("--constraint", constraint, why))?,
            qos: name("--qos", qos)?,
            reservation: name("--reservation", reservation)?,
            licenses: Licenses::parse(licenses)
                .ok_or_else(|| OptionError::invalid("--licenses", licenses, Licenses::LICENSES_SYNTAX))?,
            queues: if queues.len() > 1 { queues } else { Vec::new() },
            ..PolicyRequest::default()
        };
        Ok((scheduling, policy.into_shared()))
    }
}

impl PolicyChange {
    /// A change that replaces every field of a policy request with that of `new`.
    #[must_use]
    pub fn replacing_all(new: &PolicyRequest) -> Self {
        let PolicyRequest {
            constraint,
            qos,
            reservation,
            licenses,
            queues,
            has_default_time,
            array_lanes: _,
        } = new.clone();
        Self {
            constraint: Some(constraint),
            qos: Some(qos),
            reservation: Some(reservation),
            licenses: Some(licenses),
            queues: Some(queues),
            has_default_time: Some(has_default_time),
        }
    }

    #[must_use]
    pub fn applied_to(&self, old: &PolicyRequest) -> PolicyRequest {
        let (new, old) = (self.clone(), old.clone());
        PolicyRequest {
            constraint: new.constraint.unwrap_or(old.constraint),
            qos: new.qos.unwrap_or(old.qos),
            reservation: new.reservation.unwrap_or(old.reservation),
            licenses: new.licenses.unwrap_or(old.licenses),
            queues: new.queues.unwrap_or(old.queues),
            has_default_time: new.has_default_time.unwrap_or(old.has_default_time),
            ..old
        }
    }
}

impl Licenses {
    const LICENSES_SYNTAX: &str = "wanted up to 16 of NAME[:COUNT] with commas between, each name once";

    /// The form of a license's name, for messages.
    pub const NAME_SYNTAX: &str = "a name: 1 to 64 letters, digits or characters of _-.@";

    #[must_use]
    pub fn is_valid_name(name: &str) -> bool {
        (1..=64).contains(&name.len())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-.@".contains(c))
    }

    /// Parses comma-separated `NAME[:COUNT]`. A count of 0 requests nothing.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut all = Self::default();
        for item in text.split(',').filter(|_| !text.is_empty()) {
            let (name, count) = item.split_once(':').unwrap_or((item, "1"));
            if !Self::is_valid_name(name)
                || all.0.iter().any(|it| it.0 == name)
                || all.0.len() == LICENSES_MAX
            {
                return None;
            }
            all.0.push((name.to_owned(), count.parse().ok()?));
        }
        all.0.retain(|(_, count)| *count > 0);
        Some(all)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(name, count)| (name.as_str(), u64::from(*count)))
    }

    #[must_use]
    pub fn count(&self, name: &str) -> u64 {
        self.iter().find(|it| it.0 == name).map_or(0, |it| it.1)
    }
}

impl fmt::Display for Licenses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let item =
            |(name, count): (&str, u64)| if count == 1 { name.to_owned() } else { format!("{name}:{count}") };
        f.write_str(&self.iter().map(item).collect::<Vec<_>>().join(","))
    }
}

layout!([F: ByteFormat] F: Licenses, 4, |licenses, w| w.bytes(licenses.to_string().as_bytes()), |r| {
    Licenses::parse(&BoundedText::<2048>::get(r)?).ok_or(DecodeError::Invalid("list of licenses"))
});

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::ResourceRequest;

    #[test]
    fn policy_options_are_parsed_and_stored() {
        let texts = PolicyOptionTexts {
            queue: Some("b,a,b"),
            constraint: Some("x&[a|b]"),
            qos: Some("long"),
            reservation: Some("course"),
            licenses: Some("matlab:2,none:0,ansys@db"),
            ..PolicyOptionTexts::default()
        };
        let (scheduling, policy) = texts.parse().unwrap();
        let request = ResourceRequest { scheduling, policy, ..ResourceRequest::default() };
        assert_eq!((&*request.scheduling.queue, request.policy().queues.join(" ")), ("b", "b a".to_owned()));
        assert_eq!(request.policy().licenses.to_string(), "matlab:2,ansys@db");
        assert_eq!(ResourceRequest::from_bytes(&request.to_bytes()), Ok(request));
        let empty = PolicyOptionTexts {
            queue: Some("a"),
            constraint: Some(""),
            qos: Some(""),
            ..PolicyOptionTexts::default()
        };
        assert_eq!(empty.parse().unwrap().1, None);
    }

    #[test]
    fn malformed_policy_options_are_rejected() {
        for licenses in ["a|b", "a*2", "a:2,a:2", "a:", "a:-1", "a:4294967296", ",", "a b"] {
            let texts = PolicyOptionTexts { licenses: Some(licenses), ..PolicyOptionTexts::default() };
            assert!(texts.parse().unwrap_err().to_string().starts_with("--licenses "), "{licenses}");
        }
        assert!(PolicyOptionTexts { queue: Some("a,"), ..PolicyOptionTexts::default() }.parse().is_err());
    }
}
