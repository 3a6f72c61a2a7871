//! Properties text with which brokers and name servers return their configuration (26, 319).

use std::collections::BTreeMap;

/// Parses the response of a server into values by key.
#[must_use]
pub fn entries(body: &[u8]) -> BTreeMap<String, String> {
    let text = String::from_utf8_lossy(body);
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs
        .map(|(key, value)| (key.trim().to_owned(), unescape(value.trim())))
        .collect()
}

/// Removes the backslashes that servers of this project put before these characters. RocketMQ's
/// servers escape nothing: any other backslash is part of the value, as in a Windows path.
fn unescape(value: &str) -> String {
    let mut plain = String::with_capacity(value.len());
    let mut rest = value.chars().peekable();
    while let Some(char) = rest.next() {
        let escaped = match char {
            '\\' => rest.next_if(|next| "\\#!=:".contains(*next)),
            _ => None,
        };
        plain.push(escaped.unwrap_or(char));
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_shown_without_the_escapes_of_our_servers() {
        let rows = [
            (r"127.0.0.1\:9876", "127.0.0.1:9876"),
            (r"C\:\\x", r"C:\x"),
            (r"C:\data", r"C:\data"),
        ];
        for (told, value) in rows {
            let found = entries(format!("a=1\n key = {told}\nno pair\n").as_bytes());
            assert_eq!(found["key"], value);
            assert_eq!(found.len(), 2);
        }
    }
}
