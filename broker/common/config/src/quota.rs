//! Quotas. Each is a limit for everyone with exceptions by name, such as `1000;orders=5000;audit=unlimited`.

use std::{
    borrow::Borrow, collections::BTreeMap, fmt::Display, net::IpAddr, num::NonZeroU64, str::FromStr,
};

use super::field::{Field, split};

const UNLIMITED: &str = "unlimited";

/// The keys whose names start with `quota` (own keys).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QuotaConfig {
    pub connections_per_address: Quota<IpAddr>,
    pub connections_per_user: Quota<String>,
    pub send: RateQuotas,
    pub receive: RateQuotas,
}

/// The limits of one direction, per second.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RateQuotas {
    pub messages_per_user: Quota<String>,
    pub bytes_per_user: Quota<String>,
    pub messages_per_topic: Quota<String>,
    pub bytes_per_topic: Quota<String>,
}

impl RateQuotas {
    /// Whether anyone may have a limit.
    #[must_use]
    pub fn is_set(&self) -> bool {
        let Self {
            messages_per_user,
            bytes_per_user,
            messages_per_topic,
            bytes_per_topic,
        } = self;
        let quotas = [
            messages_per_user,
            bytes_per_user,
            messages_per_topic,
            bytes_per_topic,
        ];
        quotas
            .iter()
            .any(|quota| quota.default.is_some() || !quota.overrides.is_empty())
    }
}

/// A limit that each user, topic or address has for itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quota<N> {
    default: Option<NonZeroU64>,
    overrides: BTreeMap<N, Option<NonZeroU64>>,
}

impl<N> Default for Quota<N> {
    fn default() -> Self {
        Self {
            default: None,
            overrides: BTreeMap::new(),
        }
    }
}

impl<N: Ord> Quota<N> {
    /// Returns the limit of a name, if it has one. It is never 0.
    pub fn of<Q: Ord + ?Sized>(&self, name: &Q) -> Option<u64>
    where
        N: Borrow<Q>,
    {
        self.overrides
            .get(name)
            .unwrap_or(&self.default)
            .map(NonZeroU64::get)
    }
}

impl<N: Ord + FromStr> Quota<N> {
    fn parse(text: &str) -> Option<Self> {
        let limit_of = |text: &str| match text.trim() {
            UNLIMITED => Some(None),
            number => number.parse().ok().map(Some),
        };
        let mut parts = split(text).peekable();
        parts.peek()?;
        let mut quota = Self::default();
        if let Some(limit) = parts.next_if(|part| !part.contains('=')) {
            quota.default = limit_of(limit)?;
        }
        for part in parts {
            let (name, limit) = part.split_once('=')?;
            let earlier = quota
                .overrides
                .insert(name.trim().parse().ok()?, limit_of(limit)?);
            // A comma in place of a semicolon, or a pattern, would silently limit nobody.
            if name.is_empty() || name.contains([',', '*']) || earlier.is_some() {
                return None;
            }
        }
        Some(quota)
    }
}

impl<N: Ord + FromStr + Display> Field for Quota<N> {
    fn set(&mut self, text: &str) -> Result<(), String> {
        *self =
            Self::parse(text).ok_or("'LIMIT;NAME=LIMIT;...', each limit above 0 or 'unlimited'")?;
        Ok(())
    }

    fn show(&self) -> String {
        let show = |limit: Option<NonZeroU64>| {
            limit.map_or(UNLIMITED.to_owned(), |limit| limit.to_string())
        };
        let overrides = self.overrides.iter();
        let mut parts = vec![show(self.default)];
        parts.extend(overrides.map(|(name, limit)| format!("{name}={}", show(*limit))));
        parts.join(";")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_its_own_limit_or_the_default() {
        let quota = Quota::<String>::parse("10; b = unlimited ;a=5;").unwrap();
        assert_eq!(
            ["a", "b", "c"].map(|name| quota.of(name)),
            [Some(5), None, Some(10)]
        );
        assert_eq!(quota.show(), "10;a=5;b=unlimited");
        assert_eq!(
            Quota::<IpAddr>::parse("::1=5").unwrap().show(),
            "unlimited;::1=5"
        );
    }

    #[test]
    fn what_could_be_misread_is_refused() {
        for text in [
            "", "0", "-1", "1k", "1;2", "a=", "=1", "a=1;a=2", "1,a=2", "a*=1",
        ] {
            assert_eq!(Quota::<String>::parse(text), None, "{text}");
        }
        assert_eq!(Quota::<IpAddr>::parse("host=5"), None);
    }
}
