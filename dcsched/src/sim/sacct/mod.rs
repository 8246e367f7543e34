//! Replays a site's `sacct` export through the real core, under the site's dc.toml. dc-replay(7) states what is assumed.

mod columns;
mod export;
mod nodes;
mod replay;
mod report;
mod request;
mod times;
mod users;

pub use columns::looks_like_export;
pub use export::SacctExport;
pub use nodes::{SiteNodes, parse_node_list};
pub use replay::{ReplayOutcome, replay_export};
pub use report::WaitReport;
pub use times::parse_date;
