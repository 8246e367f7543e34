//! Tells which restart files are a job's own, for a program that is told the name of its file: on another job's file it
//! would go on without an error, and give a wrong result. Jobs compare their claims through their notes. No I/O.

use super::matched_file::MatchedFile;
use super::numbers::form;
use super::saves::{Generation, newest_time};
use std::collections::BTreeSet;

/// In the notices that two jobs write files of the same patterns.
pub const SHARED_NOTICE: &str = "another job writes files of the same pattern";

/// All times are those of files, in ns since 1970, and 0 stands for none.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct FileClaim {
    pub patterns: Vec<String>,
    /// A script and its step may watch the same files.
    pub is_of_script: bool,
    /// The job's first restart file. Older files are another job's.
    pub since_ns: u64,
    /// The time from which files may be another job's too.
    pub shared_since_ns: u64,
    /// The latest `since_ns` of the other jobs. It tells such a job that this one was still running then.
    pub latest_rival_ns: u64,
    /// The job's last restart file, from the end of an attempt until the next one writes.
    pub until_ns: u64,
}

impl FileClaim {
    pub fn is_shared(&self) -> bool {
        self.shared_since_ns > 0
    }

    /// Notes whether the other job has written files since this one's first. One that had ended by then has not.
    pub fn compare_with(&mut self, other: &Self) {
        let is_same_files = other.patterns == self.patterns && other.is_of_script == self.is_of_script;
        if !is_same_files || other.since_ns.max(other.latest_rival_ns) < self.since_ns {
            return;
        }
        let shared_ns = other.since_ns.max(self.since_ns);
        if !self.is_shared() || shared_ns < self.shared_since_ns {
            self.shared_since_ns = shared_ns;
        }
        self.latest_rival_ns = self.latest_rival_ns.max(other.since_ns);
    }

    /// Notes a running job that watches the same files. None did when `checked` was stored.
    pub fn on_other_job(&mut self, checked: Option<&Generation>) {
        if self.since_ns == 0 || self.is_shared() {
            return;
        }
        self.shared_since_ns = match checked {
            Some(generation) => u64::try_from(generation.modified_ns() + 1).unwrap_or(self.since_ns),
            None => self.since_ns,
        };
    }

    pub fn on_attempt_ended(&mut self, listing: &[MatchedFile]) {
        if self.since_ns > 0 && self.until_ns == 0 {
            self.until_ns = u64::try_from(newest_time(listing)).unwrap_or(0);
        }
    }

    /// Leaves out the files with a new kind of name that have appeared while the job did not run.
    pub fn drop_later_names(&self, listing: &mut Vec<MatchedFile>) {
        let earlier = listing.iter().filter(|file| file.stamp.modified_ns <= self.until_ns.into());
        let forms: BTreeSet<String> = earlier.map(|file| form(&file.matched)).collect();
        if self.until_ns > 0 && !forms.is_empty() {
            listing.retain(|file| file.pattern > 0 || file.is_named || forms.contains(&form(&file.matched)));
        }
    }

    /// Whether a stored generation is known to be this job's.
    pub fn has_generation(&self, stored: &Generation) -> bool {
        !self.is_shared() || stored.modified_ns() < i128::from(self.shared_since_ns)
    }

    /// Whether a restart may consider a file. `stored` is the job's own generation.
    pub fn has_file(&self, file: &MatchedFile, stored: Option<&Generation>) -> bool {
        let modified_ns = file.stamp.modified_ns;
        if let Some(stored) = stored
            && (self.since_ns == 0 || modified_ns <= stored.modified_ns())
        {
            return true;
        }
        self.since_ns > 0 && modified_ns >= i128::from(self.since_ns) && !self.is_shared()
    }

    /// The claim of a job that restarts without the files of this listing. It stays uncontested if the other job has ended.
    pub fn after(&self, listing: &[MatchedFile]) -> Self {
        let newest_ns = u64::try_from(newest_time(listing)).unwrap_or(0);
        let since_ns = newest_ns.max(self.since_ns).max(self.latest_rival_ns).saturating_add(1);
        Self { since_ns, shared_since_ns: 0, latest_rival_ns: 0, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(pattern: &str, since_ns: u64) -> FileClaim {
        FileClaim { patterns: vec![pattern.to_owned()], since_ns, ..FileClaim::default() }
    }

    #[test]
    fn a_later_job_shares_files_only_with_one_that_has_seen_it() {
        let mut first = claim("c*", 10);
        let mut second = claim("c*", 20);
        second.compare_with(&first);
        assert!(!second.is_shared());
        first.compare_with(&second);
        second.compare_with(&first);
        assert_eq!((first.shared_since_ns, second.shared_since_ns), (20, 20));

        let mut restarted = first.after(&[]);
        restarted.compare_with(&second);
        assert!(!restarted.is_shared());
    }

    #[test]
    fn other_patterns_and_the_script_around_a_step_are_no_rivals() {
        let mut own = claim("c*", 10);
        own.compare_with(&claim("d*", 20));
        own.compare_with(&FileClaim { is_of_script: true, ..claim("c*", 20) });
        assert!(!own.is_shared());
    }
}
