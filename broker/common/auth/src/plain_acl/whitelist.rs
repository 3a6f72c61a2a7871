//! Address patterns of `plain_acl.yml`: `*`, `10.0.*.*`, `10.0.0.1-9`, `10.0.0.{1,5}`, lists, and the same for IPv6.

use std::net::IpAddr;

use crate::Invalid;

/// The addresses from one to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AddressPattern {
    first: IpAddr,
    last: IpAddr,
}

impl AddressPattern {
    pub(super) fn parse_list(text: &str) -> Result<Vec<Self>, Invalid> {
        let list = match text.trim() {
            "" => return Ok(Vec::new()),
            "*" | "*.*.*.*" | "*:*:*:*:*:*:*:*" => "*.*.*.*,*:*:*:*:*:*:*:*",
            list => list,
        };
        let (stem, ends) = list
            .strip_suffix('}')
            .and_then(|list| list.split_once('{'))
            .unwrap_or(("", list));
        let patterns: Option<_> = ends
            .split(',')
            .map(|end| Self::parse(&format!("{stem}{}", end.trim())))
            .collect();
        patterns.ok_or_else(|| {
            Invalid::word(
                "an address",
                text,
                "like 10.0.0.1, 10.0.*.*, 10.0.0.1-9 or 10.0.0.{1,5}",
            )
        })
    }

    fn parse(text: &str) -> Option<Self> {
        let (separator, highest) = if text.contains(':') {
            (":", "ffff")
        } else {
            (".", "255")
        };
        let parts: Vec<&str> = text.split(separator).collect();
        if parts
            .iter()
            .skip_while(|part| !part.contains(['*', '-']))
            .skip(1)
            .any(|part| *part != "*")
        {
            return None;
        }
        let (low, high): (Vec<_>, Vec<_>) = parts
            .iter()
            .map(|&part| match part {
                "*" => ("0", highest),
                _ => part.split_once('-').unwrap_or((part, part)),
            })
            .unzip();
        let (first, last) = (
            low.join(separator).parse().ok()?,
            high.join(separator).parse().ok()?,
        );
        (first <= last).then_some(Self { first, last })
    }

    pub(super) fn matches(&self, address: IpAddr) -> bool {
        (self.first..=self.last).contains(&address.to_canonical())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_ends_where_it_says() {
        for (text, inside, outside) in [
            ("10.0.0.1", "::ffff:10.0.0.1", "10.0.0.10"),
            ("10.1.*.*", "10.1.255.255", "10.10.0.0"),
            ("10.0.1-3.*", "10.0.3.9", "10.0.4.0"),
            ("10.0.0.{1,5}", "10.0.0.5", "10.0.0.3"),
            ("10.0.0.1, 10.0.0.9", "10.0.0.9", "::1"),
            ("fd00::1-ff", "fd00::a0", "fd00::100"),
        ] {
            let patterns = AddressPattern::parse_list(text).unwrap();
            let matches = |ip: &str| {
                patterns
                    .iter()
                    .any(|pattern| pattern.matches(ip.parse().unwrap()))
            };
            assert!(matches(inside) && !matches(outside), "{text}");
        }
        for text in ["10.*.0.1", "10.*", "10.0.0.256", "host", "10.0.0.1,"] {
            assert!(AddressPattern::parse_list(text).is_err(), "{text}");
        }
    }
}
