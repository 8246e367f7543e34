//! A job's annotations for people and other programs: labels and mail settings. None of them affects scheduling.

use crate::codec::{BoundedText, DecodeError};
use crate::layout;

/// The longest text of [`JobAnnotations`], in bytes.
pub const ANNOTATION_BYTES_MAX: usize = 4096;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct JobAnnotations {
    pub comment: String,
    pub wckey: String,
    /// The absolute path of the script at its submission; empty if it had no file. For an salloc or srun, its command.
    pub command: String,
    /// Comma-separated addresses; empty: the job's user.
    pub mail_user: String,
    pub mail_on: MailEvents,
}

/// The layout of a text of [`JobAnnotations`].
pub(crate) type AnnotationText = BoundedText<ANNOTATION_BYTES_MAX>;

/// A set of events that cause a mail (`--mail-type`).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct MailEvents(u16);

impl MailEvents {
    pub const NONE: Self = Self(0);
    pub const BEGIN: Self = Self(1);
    pub const END: Self = Self(2);
    pub const FAIL: Self = Self(4);
    pub const REQUEUE: Self = Self(8);
    pub const INVALID_DEPEND: Self = Self(16);
    pub const TIME_LIMIT: Self = Self(32);
    /// Not an event: makes the other events apply to each task of an array.
    pub const ARRAY_TASKS: Self = Self(64);
    /// The events of reaching a percentage of the time limit, each with its percentage.
    pub const TIME_LIMIT_PERCENT_EVENTS: [(u64, Self); 3] =
        [(50, Self(128)), (80, Self(256)), (90, Self(512))];

    const KEYWORDS: [(&str, Self); 13] = [
        ("NONE", Self::NONE),
        ("BEGIN", Self::BEGIN),
        ("END", Self::END),
        ("FAIL", Self::FAIL),
        ("REQUEUE", Self::REQUEUE),
        ("INVALID_DEPEND", Self::INVALID_DEPEND),
        ("ALL", Self(31)),
        ("TIME_LIMIT", Self::TIME_LIMIT),
        ("ARRAY_TASKS", Self::ARRAY_TASKS),
        ("TIME_LIMIT_50", Self::TIME_LIMIT_PERCENT_EVENTS[0].1),
        ("TIME_LIMIT_80", Self::TIME_LIMIT_PERCENT_EVENTS[1].1),
        ("TIME_LIMIT_90", Self::TIME_LIMIT_PERCENT_EVENTS[2].1),
        // dc has no burst buffers.
        ("STAGE_OUT", Self::NONE),
    ];

    /// Parses comma-separated event names. Like Slurm, skips unknown names if any is known, and stops at NONE.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut all = None;
        for given in text.split(',') {
            match Self::KEYWORDS.iter().find(|(word, _)| word.eq_ignore_ascii_case(given)) {
                Some(("NONE", _)) => return Some(Self::NONE),
                Some((_, on)) => *all.get_or_insert(0) |= on.0,
                None => {}
            }
        }
        all.map(Self)
    }

    #[must_use]
    pub fn contains(self, event: Self) -> bool {
        self.0 & event.0 != 0
    }
}

impl std::fmt::Display for MailEvents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let words = Self::KEYWORDS.iter().filter(|(_, on)| on.0.is_power_of_two() && self.contains(*on));
        f.write_str(&words.map(|(word, _)| *word).collect::<Vec<_>>().join(","))
    }
}

pub(crate) struct MailEventsLayout;
layout!(MailEventsLayout: MailEvents, 2, |on, w| w.u16(on.0), |r| {
    Some(r.u16()?).filter(|bits| *bits < 1024).map(MailEvents).ok_or(DecodeError::Unknown("event of a mail"))
});

/// Whether a mail command would treat `text` as an address rather than as an option, a file or a command.
#[must_use]
pub fn is_mail_address(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._+-=@".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mail_events_are_parsed_like_slurm() {
        let read = |text: &str| MailEvents::parse(text).map(|on| on.to_string());
        assert_eq!(read("all").as_deref(), Some("BEGIN,END,FAIL,REQUEUE,INVALID_DEPEND"));
        assert_eq!(read("time_limit_80,abort,END").as_deref(), Some("END,TIME_LIMIT_80"));
        assert_eq!([read("END,NONE"), read("abort"), read("")], [Some(String::new()), None, None]);
    }

    #[test]
    fn annotations_are_stored_with_the_job() {
        let [comment, wckey, command, mail_user] = ["c", "w", "/s", "m"].map(str::to_owned);
        let notes = JobAnnotations {
            comment,
            wckey,
            command,
            mail_user,
            mail_on: MailEvents::parse("TIME_LIMIT_90,END").unwrap(),
        };
        let request =
            crate::cluster::ResourceRequest { annotations: Some(Box::new(notes)), ..Default::default() };
        let bytes = request.to_bytes();
        assert!(bytes.ends_with(b"\x01\x01\0\0\0c\x01\0\0\0w\x02\0\0\0/s\x01\0\0\0m\x02\x02"));
        assert_eq!(crate::cluster::ResourceRequest::from_bytes(&bytes), Ok(request));
    }

    #[test]
    fn mail_address_rejects_options_files_and_commands() {
        assert!(is_mail_address("ada") && is_mail_address("a.b+c@d-e.org"));
        for text in ["", "-Sexpandaddr", "|sh", "/etc/x", "a/b", "+folder", "a b", "a\nBcc: x", "$USER@x"] {
            assert!(!is_mail_address(text), "{text}");
        }
    }
}
