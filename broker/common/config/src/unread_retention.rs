//! The key `unreadRetention`: how long unconsumed messages stay for a consumer group without `retention.unread`.

use super::field::{Field, duration_ms, show_duration};

const FOREVER: &str = "forever";

/// An age in ms. It is written as `forever`, as a time such as `7d`, or as `0`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnreadRetention(u64);

impl Default for UnreadRetention {
    fn default() -> Self {
        Self(u64::MAX)
    }
}

impl UnreadRetention {
    /// Returns `u64::MAX` for ever, and `None` if unconsumed messages expire like the others. Unit: ms.
    #[must_use]
    pub fn ms(self) -> Option<u64> {
        Some(self.0).filter(|ms| *ms > 0)
    }
}

impl Field for UnreadRetention {
    fn set(&mut self, text: &str) -> Result<(), String> {
        self.0 = match text {
            "0" => 0,
            _ if text.eq_ignore_ascii_case(FOREVER) => u64::MAX,
            _ => duration_ms(text).ok_or("forever, 0, or a time such as 36h or 14d")?,
        };
        Ok(())
    }

    fn show(&self) -> String {
        match self.0 {
            0 => "0".to_owned(),
            u64::MAX => FOREVER.to_owned(),
            ms => show_duration(ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_zero_needs_no_unit() {
        let mut key = UnreadRetention::default();
        assert_eq!((key.ms(), key.show().as_str()), (Some(u64::MAX), "forever"));
        for (text, ms) in [("0", None), ("2d", Some(172_800_000))] {
            assert_eq!(key.set(text), Ok(()));
            assert_eq!((key.ms(), key.show().as_str()), (ms, text));
        }
        for text in ["72", "-1", "never", "2天"] {
            assert!(key.set(text).is_err(), "{text}");
        }
    }
}
