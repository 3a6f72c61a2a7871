//! Commands that a message advises. The reader may paste them into a shell, and names such as `a|b` are legal.

use std::fmt::Display;

/// Returns a name, a path or a value as one word of a shell command.
pub fn shell_word(value: impl Display) -> String {
    let text = value.to_string();
    let quoted = shlex::Quoter::new().allow_nul(true).quote(&text);
    quoted.expect("only a zero byte is refused").into_owned()
}

/// Warns that a replay lacks messages. `until` is the time after which none is missing.
pub fn replay_is_incomplete(topic: &str, until: impl Display) -> String {
    format!(
        "older messages of {topic} are already deleted, so the replay is complete only after {until}. If the brokers have an \
         archive, it may have the rest: see \"Restore a topic\" in the manual"
    )
}

/// Warns that a replay begins before a resize of its ordered topic.
pub fn replay_is_unordered(topic: &str, resized: impl Display) -> String {
    format!(
        "the ordered topic {topic} was resized at {resized}, so newer messages of a key can overtake older ones in this \
         replay. Begin at that time, or see \"Replay an ordered topic\" in the manual"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_the_word_as_it_was() {
        assert_eq!(shell_word("orders-1"), "orders-1");
        for text in ["a|b", "%DLQ%g", "a'; echo x'", "$HOME *", "a\nb", ""] {
            let line = format!("set -- {}; printf '%s:%s' $# \"$1\"", shell_word(text));
            let shell = std::process::Command::new("sh")
                .args(["-c", &line])
                .output();
            assert_eq!(shell.unwrap().stdout, format!("1:{text}").as_bytes());
        }
    }
}
