//! A job's usage with the advice that follows from it, as reports, events and the history have it.

use dc_client::report::JobEfficiency;
use dc_model::JobEndState;

pub(crate) const ADVICE_PREFIX: &str = "next time ask for ";

/// A job's usage, and what follows for its next request.
#[derive(Clone, PartialEq, Eq, Default, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct MeasuredRun {
    #[serde(flatten)]
    pub efficiency: JobEfficiency,
    pub advice: Vec<String>,
}

impl MeasuredRun {
    /// `state` is `None` for a job that has not ended.
    #[must_use]
    pub(crate) fn new(efficiency: JobEfficiency, state: Option<JobEndState>) -> Self {
        Self { advice: state.map(|state| efficiency.advice(state)).unwrap_or_default(), efficiency }
    }

    #[must_use]
    pub(crate) fn lines(&self) -> Vec<String> {
        let mut lines = self.efficiency.usage_lines();
        for advice in self.advice.iter().filter(|advice| advice.contains(' ')) {
            lines.push(format!("it needs {advice}"));
        }
        let options = self.advised_options();
        if !options.is_empty() {
            lines.push(format!("{ADVICE_PREFIX}{options}"));
        }
        lines
    }

    /// The advice as options that can be pasted, without the words that explain them.
    #[must_use]
    pub(crate) fn advised_options(&self) -> String {
        let first_words = self.advice.iter().filter_map(|advice| advice.split(' ').next());
        Vec::from_iter(first_words.filter(|word| word.starts_with("--"))).join(" ")
    }
}
