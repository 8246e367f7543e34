//! One `Key=Value` of Slurm's files, with its place and with what the import has made of it.

use dc_model::syntax::hostlist;
use dc_model::syntax::timespec::TimeLimit;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RemarkKind {
    /// The value cannot be read, so nothing is imported.
    Invalid,
    /// The setting works once the operator has done something.
    ToDo,
    /// dc behaves differently.
    Lost,
    /// The setting makes no difference in dc.
    Needless,
}

#[derive(Debug)]
pub struct SlurmSetting {
    pub file: Rc<str>,
    /// `None` for a default of Slurm, and for a whole file.
    pub line: Option<usize>,
    pub key: String,
    pub value: String,
    is_read: Cell<bool>,
    remarks: RefCell<Vec<(RemarkKind, String)>>,
}

/// All settings of an import, in the order in which they were found.
#[derive(Default, Debug)]
pub struct SettingLog(RefCell<Vec<Rc<SlurmSetting>>>);

impl SettingLog {
    pub fn add(&self, (file, line): (&Rc<str>, Option<usize>), key: &str, value: &str) -> Rc<SlurmSetting> {
        let setting = Rc::new(SlurmSetting {
            file: Rc::clone(file),
            line,
            key: key.to_owned(),
            value: value.to_owned(),
            is_read: Cell::new(line.is_none()),
            remarks: RefCell::default(),
        });
        self.0.borrow_mut().push(Rc::clone(&setting));
        setting
    }

    pub fn into_settings(self) -> Vec<Rc<SlurmSetting>> {
        self.0.into_inner()
    }
}

/// Whether `word` is one of `words`, which are separated by blanks, in any case.
pub fn is_among(word: &str, words: &str) -> bool {
    words.split_ascii_whitespace().any(|it| it.eq_ignore_ascii_case(word))
}

impl SlurmSetting {
    pub fn is_read(&self) -> bool {
        self.is_read.get()
    }

    pub fn remarks(&self) -> Vec<(RemarkKind, String)> {
        self.remarks.borrow().clone()
    }

    fn remark(&self, kind: RemarkKind, text: &str) {
        self.is_read.set(true);
        let mut remarks = self.remarks.borrow_mut();
        if !remarks.iter().any(|it| it.0 == kind && it.1 == text) {
            remarks.push((kind, text.to_owned()));
        }
    }

    pub fn invalid(&self, why: &str) {
        self.remark(RemarkKind::Invalid, why);
    }

    pub fn to_do(&self, what: &str) {
        self.remark(RemarkKind::ToDo, what);
    }

    pub fn lost(&self, why: &str) {
        self.remark(RemarkKind::Lost, why);
    }

    pub fn needless(&self) {
        self.remark(RemarkKind::Needless, "");
    }

    /// Whether the value is one of these words.
    pub fn is(&self, words: &str) -> bool {
        is_among(&self.value, words)
    }

    pub fn is_yes(&self) -> bool {
        self.is("yes y true 1 up")
    }

    pub fn is_unlimited(&self) -> bool {
        self.is("unlimited infinite -1")
    }

    pub fn items(&self) -> impl Iterator<Item = &str> {
        self.value.split(',').map(str::trim).filter(|it| !it.is_empty())
    }

    /// Whether one of the value's items is one of these words.
    pub fn has(&self, words: &str) -> bool {
        self.items().any(|item| is_among(item, words))
    }

    /// Remarks on the items that are none of these words.
    pub fn lose_items_except(&self, words: &str, why: &str) {
        let others: Vec<_> = self.items().filter(|item| !is_among(item, words)).collect();
        if !others.is_empty() {
            self.lost(&format!("{}: {why}", others.join(", ")));
        }
    }

    /// `None` if the number is unlimited or invalid.
    pub fn number(&self) -> Option<u64> {
        let number = parse_count(&self.value);
        if number.is_none() && !self.is_unlimited() {
            self.invalid("not a whole number");
        }
        number
    }

    /// A number for which 0 means that there is none.
    pub fn positive(&self) -> Option<u64> {
        self.number().filter(|number| *number > 0)
    }

    /// A time in one of the forms of `--time`, in seconds. `None` if it is 0, unlimited or invalid.
    pub fn time_s(&self) -> Option<u64> {
        let limit = self.value.parse::<TimeLimit>().inspect_err(|_| {
            self.invalid("not a time: wanted minutes, min:sec, h:m:s, d-h, d-h:m or d-h:m:s");
        });
        limit.ok()?.duration().map(|time| time.as_secs())
    }

    pub fn hosts(&self) -> Vec<String> {
        self.hosts_in(&self.value)
    }

    /// The names of a host list that is part of the value.
    pub fn hosts_in(&self, list: &str) -> Vec<String> {
        let parts: Vec<_> = list.split([' ', '\t', ',']).filter(|it| !it.is_empty()).collect();
        if parts.is_empty() {
            return Vec::new();
        }
        let names = hostlist::parse(&parts.join(","), dc_config::NODES_MAX);
        names.inspect_err(|error| self.invalid(&error.to_string())).unwrap_or_default()
    }
}

/// Parses a number with an optional K, M or G, which are powers of 1024.
pub fn parse_count(text: &str) -> Option<u64> {
    /// Far above any real value, and low enough for the conversions not to overflow.
    const COUNT_MAX: u64 = 1 << 42;
    let units = [(['k', 'K'], 10), (['m', 'M'], 20), (['g', 'G'], 30)];
    let with_unit = units.into_iter().find_map(|(letter, shift)| Some((text.strip_suffix(letter)?, shift)));
    let (digits, shift) = with_unit.unwrap_or((text, 0));
    Some(digits.parse::<u64>().ok()?.saturating_mul(1 << shift).min(COUNT_MAX))
}

/// The settings of a file, a line or an association. Of several with one key the last counts.
#[derive(Clone, Default, Debug)]
pub struct SettingList(pub Vec<Rc<SlurmSetting>>);

impl SettingList {
    /// All settings with one of these keys, which are separated by blanks. They count as read.
    pub fn all(&self, keys: &str) -> Vec<&SlurmSetting> {
        let found = self.0.iter().filter(|it| is_among(&it.key, keys));
        found.inspect(|it| it.is_read.set(true)).map(Rc::as_ref).collect()
    }

    /// The setting with one of these keys, which then counts as read.
    pub fn get(&self, keys: &str) -> Option<&SlurmSetting> {
        self.all(keys).pop().filter(|it| !it.value.is_empty())
    }

    pub fn number(&self, keys: &str) -> Option<u64> {
        self.get(keys)?.number()
    }

    pub fn positive(&self, keys: &str) -> Option<u64> {
        self.get(keys)?.positive()
    }

    pub fn time_s(&self, keys: &str) -> Option<u64> {
        self.get(keys)?.time_s()
    }

    pub fn is_yes(&self, keys: &str) -> bool {
        matches!(self.get(keys), Some(setting) if setting.is_yes())
    }

    pub fn has(&self, keys: &str, words: &str) -> bool {
        matches!(self.get(keys), Some(setting) if setting.has(words))
    }

    /// Like [`Self::get`], but leaves the setting unread.
    pub fn peek(&self, keys: &str) -> Option<&SlurmSetting> {
        self.0.iter().rfind(|it| is_among(&it.key, keys)).map(Rc::as_ref)
    }

    /// For settings that a remark on their line covers.
    pub fn mark_read(&self) {
        self.0.iter().for_each(|it| it.is_read.set(true));
    }

    /// Like [`Self::has`], but leaves the setting unread.
    pub fn mentions(&self, keys: &str, words: &str) -> bool {
        matches!(self.peek(keys), Some(setting) if setting.has(words))
    }

    pub fn needless(&self, keys: &str) {
        self.all(keys).into_iter().for_each(SlurmSetting::needless);
    }
}

/// A line that describes nodes, a partition or a QOS.
#[derive(Debug)]
pub struct NamedSettings {
    pub name: Rc<SlurmSetting>,
    /// After those of the DEFAULT lines before it.
    pub settings: SettingList,
}

impl NamedSettings {
    pub fn new(name: Rc<SlurmSetting>, settings: SettingList) -> Self {
        name.is_read.set(true);
        Self { name, settings }
    }
}
