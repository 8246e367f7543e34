//! Checks one result before a job's others exist.

use crate::content::ResultContent;
use crate::grid::checked_block;
use crate::reduce::array::ResultArray;
use crate::table::cell::read_result_as_text;
use crate::{MergeError, MergePart};
use dc_domain::Domain;
use dc_model::job::MergeKind;
use dc_spool::result::ResultStore;

/// Fails if a merge of this kind would refuse the result, whatever the others are.
pub fn check_sample(
    kind: MergeKind,
    part: &MergePart,
    results: &ResultStore,
    domain: Option<&Domain>,
) -> Result<(), MergeError> {
    let reader = part.open_result(results)?;
    match (kind, domain) {
        (MergeKind::Table, _) => read_result_as_text(part, &reader).map(drop),
        (MergeKind::Sum | MergeKind::Mean | MergeKind::Min | MergeKind::Max, _) => {
            ResultArray::from_result(part, &reader).map(drop)
        }
        (_, Some(domain)) if kind.is_grid() => {
            let content = ResultContent::try_new(part, &reader)?;
            content.check_compatible(checked_block(part, domain)?, domain, &content).map(drop)
        }
        _ => Ok(()),
    }
}
