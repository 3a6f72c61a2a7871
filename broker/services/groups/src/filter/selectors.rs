//! Cache of parsed SQL92 selectors.

use std::{collections::HashMap, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use raftmq_filter::{ParseError, Selector};

/// Maximum number of cached selectors. A subscription has one. If more are in use, some are parsed again,
/// which takes microseconds.
const SELECTORS_MAX: usize = 1_000;
/// Maximum size of the cached texts. Parsed selectors take several times as much, and any client can have one
/// parsed.
const TEXT_BYTES_MAX: usize = 2 << 20;

#[derive(Debug, Default)]
struct Kept {
    by_text: HashMap<String, Arc<Selector>>,
    text_bytes: usize,
}

/// Owns its lock, which is held for map operations only.
#[derive(Debug, Default)]
pub(crate) struct Selectors {
    inner: Mutex<Kept>,
}

impl Selectors {
    /// Returns the parsed selector of a subscription.
    ///
    /// # Errors
    /// If `text` is not a valid selector.
    pub(crate) fn get(&self, text: &str) -> Result<Arc<Selector>, ParseError> {
        let known = self.lock().by_text.get(text).cloned();
        if let Some(known) = known {
            return Ok(known);
        }
        let selector = Arc::new(Selector::parse(text)?);
        let mut kept = self.lock();
        let bytes = kept.text_bytes + text.len();
        if kept.by_text.len() >= SELECTORS_MAX || bytes > TEXT_BYTES_MAX {
            *kept = Kept::default();
        }
        // Another thread may have parsed the same text in the meantime.
        let before = kept.by_text.insert(text.to_owned(), Arc::clone(&selector));
        if before.is_none() {
            kept.text_bytes += text.len();
        }
        Ok(selector)
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.inner.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_is_parsed_once_and_their_number_is_bounded() {
        let selectors = Selectors::default();
        let first = selectors.get("a = 1").unwrap();
        assert!(Arc::ptr_eq(&first, &selectors.get("a = 1").unwrap()));
        assert!(selectors.get("a =").is_err());
        for number in 0..2 * SELECTORS_MAX {
            selectors.get(&format!("a = {number}")).unwrap();
            assert!(selectors.lock().by_text.len() <= SELECTORS_MAX);
        }
        for number in 0..100 {
            let long = format!("a = '{}{number}'", "x".repeat(50_000));
            selectors.get(&long).unwrap();
            let kept = selectors.lock();
            let texts: usize = kept.by_text.keys().map(String::len).sum();
            assert_eq!(kept.text_bytes, texts);
            assert!(texts <= TEXT_BYTES_MAX);
        }
    }
}
