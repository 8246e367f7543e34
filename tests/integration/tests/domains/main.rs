//! Domains, splits, plans and merged results.

mod balancing;
mod cost;
mod edited_domain;
mod endless_inputs;
mod fields;
mod inputs;
mod learned;
mod merge;
mod merge_sweeps;
mod merge_targets;
mod outputs;
mod plan_formats;
mod plan_json;
mod result_stdout;
mod science;
