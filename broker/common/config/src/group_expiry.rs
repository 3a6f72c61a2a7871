//! The key `groupExpiry`: which consumer groups are deleted when nobody uses them, and after what time.

use std::time::Duration;

use super::field::{Field, duration_ms, show_duration, split};

/// Leaves a restarting application the time to return. Unit: ms.
const TIME_MS_MIN: u64 = 600_000;
const OFF: &str = "off";

/// Patterns of group names, each with a time in ms. It is written as `cache-*:1h;session_*:30m`, or `off`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupExpiry(Vec<(String, u64)>);

impl GroupExpiry {
    #[must_use]
    pub fn is_off(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns how long a group may stay unused. If several patterns match, the longest time counts.
    #[must_use]
    pub fn time_of(&self, group: &str) -> Option<Duration> {
        let matching = self.0.iter().filter(|(pattern, _)| matches(pattern, group));
        matching.map(|(_, ms)| Duration::from_millis(*ms)).max()
    }
}

/// A `*` stands for any characters.
fn matches(pattern: &str, name: &str) -> bool {
    let mut pieces = pattern.split('*');
    let Some(mut rest) = pieces.next().and_then(|first| name.strip_prefix(first)) else {
        return false;
    };
    let Some(last) = pieces.next_back() else {
        return rest.is_empty();
    };
    for piece in pieces {
        let Some((_, after)) = rest.split_once(piece) else {
            return false;
        };
        rest = after;
    }
    rest.ends_with(last)
}

fn parse(item: &str) -> Result<(String, u64), &'static str> {
    let form = "'off', or patterns with times such as 'cache-*:1h;session_*:30m'";
    let (pattern, time) = item.split_once(':').ok_or(form)?;
    let (pattern, time_ms) = (pattern.trim(), duration_ms(time.trim()).ok_or(form)?);
    let is_legal = |char: char| char.is_ascii_alphanumeric() || "%|_-*".contains(char);
    match () {
        () if !pattern.chars().all(is_legal) => Err(form),
        () if pattern.chars().all(|char| char == '*') => {
            Err("patterns of which none matches every group")
        }
        () if time_ms < TIME_MS_MIN => Err("patterns with times of at least 10m"),
        () => Ok((pattern.to_owned(), time_ms)),
    }
}

impl Field for GroupExpiry {
    fn set(&mut self, text: &str) -> Result<(), String> {
        let items = split(text).filter(|_| !text.eq_ignore_ascii_case(OFF));
        self.0 = items.map(parse).collect::<Result<_, _>>()?;
        Ok(())
    }

    fn show(&self) -> String {
        let items = self
            .0
            .iter()
            .map(|(pattern, ms)| format!("{pattern}:{}", show_duration(*ms)));
        match self.is_off() {
            true => OFF.to_owned(),
            false => Vec::from_iter(items).join(";"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<GroupExpiry, String> {
        let mut expiry = GroupExpiry::default();
        expiry.set(text).map(|()| expiry)
    }

    #[test]
    fn the_longest_time_of_the_matching_patterns_counts() {
        let expiry = parsed("cache-*:10m; *-eu-*x : 2h;solo:1d").unwrap();
        let minutes = |group| expiry.time_of(group).map(|time| time.as_secs() / 60);
        assert_eq!(
            ["cache-", "cache-eu-1x", "solo"].map(minutes),
            [10, 120, 1_440].map(Some)
        );
        assert_eq!(
            ["cache", "a-cache-1", "solo1", "a-eu-"].map(minutes),
            [None; 4]
        );
        assert_eq!(expiry.show(), "cache-*:10m;*-eu-*x:2h;solo:1d");
        assert!(!matches("a*a", "a"));
    }

    #[test]
    fn a_pattern_for_all_groups_and_a_short_time_are_refused() {
        for text in [
            "*:1h",
            "**:1h",
            ":1h",
            "a*:599s",
            "a*",
            "a*:1",
            "a.*:1h",
            "a*:1h,b*:1h",
            "off;a*:1h",
        ] {
            assert!(parsed(text).is_err(), "{text}");
        }
        assert_eq!(parsed("OFF").unwrap().show(), "off");
    }
}
