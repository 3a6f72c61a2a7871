//! Attributes of topics and groups: names with values, which can be changed one by one.

use std::collections::BTreeMap;

use crate::limits::ATTRIBUTES_BYTES_MAX;
use crate::output::Reject;

/// Applies `changes` to `present`: a key `-name` removes an attribute, `+name` or a plain name sets one. Changes are
/// applied in the order of their keys, so that removals come after `+name` and before plain names.
///
/// # Errors
/// [`Reject::LimitReached`] if the attributes together would be larger than [`ATTRIBUTES_BYTES_MAX`].
pub fn changed_attributes(
    present: Option<&BTreeMap<String, String>>,
    changes: BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, Reject> {
    let mut attributes = present.cloned().unwrap_or_default();
    for (key, value) in changes {
        if let Some(name) = key.strip_prefix('-') {
            attributes.remove(name);
        } else {
            let name = key.strip_prefix('+').unwrap_or(&key);
            attributes.insert(name.to_owned(), value);
        }
    }
    let bytes: usize = attributes
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    if bytes > ATTRIBUTES_BYTES_MAX {
        return Err(Reject::LimitReached);
    }
    Ok(attributes)
}
