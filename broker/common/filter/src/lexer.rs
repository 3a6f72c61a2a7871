//! Splits the text of a selector into tokens.

use super::ParseError;

/// A token of a selector.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Token {
    /// A keyword, in upper case.
    Keyword(&'static str),
    /// The name of a property.
    Identifier(String),
    /// A string without its quotes.
    Text(String),
    /// A whole number.
    Integer(i64),
    /// A number with a fraction or an exponent.
    Float(f64),
    /// `=`, `<>`, `>`, `>=`, `<`, `<=`, `(`, `)`, `,`, `+` or `-`.
    Sign(&'static str),
}

const KEYWORDS: [&str; 14] = [
    "NOT",
    "AND",
    "OR",
    "BETWEEN",
    "IN",
    "TRUE",
    "FALSE",
    "NULL",
    "IS",
    "CONTAINS",
    "STARTSWITH",
    "ENDSWITH",
    "LIKE",
    "ESCAPE",
];

/// Longer ones first.
const SIGNS: [&str; 11] = ["<>", ">=", "<=", "=", ">", "<", "(", ")", ",", "+", "-"];

/// Returns the tokens of `text`, each with its position, from 1.
pub(crate) fn tokens(text: &str) -> Result<Vec<(usize, Token)>, ParseError> {
    let mut lexer = Lexer { text, at: 0 };
    let mut tokens = Vec::new();
    loop {
        lexer.skip_blanks()?;
        if lexer.rest().is_empty() {
            return Ok(tokens);
        }
        let place = lexer.place();
        tokens.push((place, lexer.next()?));
    }
}

struct Lexer<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Lexer<'a> {
    fn rest(&self) -> &'a str {
        self.text.get(self.at..).unwrap_or_default()
    }

    /// Returns the current position. Unit: characters, from 1.
    fn place(&self) -> usize {
        let before = self.text.get(..self.at).unwrap_or_default();
        before.chars().count() + 1
    }

    fn error(&self, what: impl Into<String>) -> ParseError {
        ParseError {
            at: self.place(),
            what: what.into(),
        }
    }

    /// Skips white space and comments.
    fn skip_blanks(&mut self) -> Result<(), ParseError> {
        loop {
            let rest = self.rest();
            let blank = rest.len() - rest.trim_start().len();
            if blank > 0 {
                self.at += blank;
            } else if rest.starts_with("--") {
                self.at += rest.find('\n').unwrap_or(rest.len());
            } else if rest.starts_with("/*") {
                let end = rest.find("*/");
                self.at += end.ok_or_else(|| self.error("unterminated comment"))? + 2;
            } else {
                return Ok(());
            }
        }
    }

    fn next(&mut self) -> Result<Token, ParseError> {
        let rest = self.rest();
        let first = rest.as_bytes().first().copied().unwrap_or_default();
        let second = rest.as_bytes().get(1).copied().unwrap_or_default();
        if first == b'\'' {
            return self.text_literal();
        }
        if first.is_ascii_digit() || (first == b'.' && second.is_ascii_digit()) {
            return self.number();
        }
        if is_of_name(first) {
            let end = rest.bytes().position(|byte| !is_of_name(byte));
            let word = rest.get(..end.unwrap_or(rest.len())).unwrap_or_default();
            self.at += word.len();
            let keyword = KEYWORDS
                .iter()
                .find(|known| known.eq_ignore_ascii_case(word));
            return Ok(keyword.map_or_else(
                || Token::Identifier(word.to_owned()),
                |keyword| Token::Keyword(keyword),
            ));
        }
        let sign = SIGNS.iter().find(|sign| rest.starts_with(**sign));
        let sign = sign.ok_or_else(|| {
            let character = rest.chars().next().unwrap_or_default();
            self.error(format!("unexpected character '{character}'"))
        })?;
        self.at += sign.len();
        Ok(Token::Sign(sign))
    }

    /// Reads a string literal; two quotes in it stand for one.
    fn text_literal(&mut self) -> Result<Token, ParseError> {
        let mut text = String::new();
        let mut rest = self.rest().get(1..).unwrap_or_default();
        loop {
            let end = rest.find('\'');
            let end = end.ok_or_else(|| self.error("unterminated string"))?;
            text.push_str(rest.get(..end).unwrap_or_default());
            rest = rest.get(end + 1..).unwrap_or_default();
            match rest.strip_prefix('\'') {
                Some(after) => {
                    text.push('\'');
                    rest = after;
                }
                None => break,
            }
        }
        self.at = self.text.len() - rest.len();
        Ok(Token::Text(text))
    }

    fn number(&mut self) -> Result<Token, ParseError> {
        let rest = self.rest();
        let digits = |from: usize| {
            let tail = rest.as_bytes().get(from..).unwrap_or_default();
            let end = tail.iter().position(|byte| !byte.is_ascii_digit());
            from + end.unwrap_or(tail.len())
        };
        let whole = digits(0);
        let mut end = whole;
        if rest.as_bytes().get(end) == Some(&b'.') {
            end = digits(end + 1);
        }
        if matches!(rest.as_bytes().get(end), Some(b'e' | b'E')) {
            let signed = matches!(rest.as_bytes().get(end + 1), Some(b'+' | b'-'));
            let begin = end + 1 + usize::from(signed);
            let exponent = digits(begin);
            if exponent > begin {
                end = exponent;
            }
        }
        let text = rest.get(..end).unwrap_or_default();
        let token = if end == whole {
            if whole > 1 && text.starts_with('0') {
                return Err(self.error("a number begins with 0"));
            }
            let number = text.parse();
            let number = number.map_err(|_| self.error("an integer of more than 64 bits"))?;
            if matches!(rest.as_bytes().get(end), Some(b'l' | b'L')) {
                end += 1;
            }
            Token::Integer(number)
        } else {
            let number: f64 = text.parse().map_err(|_| self.error("invalid number"))?;
            if number == 0.0 || number.is_infinite() {
                return Err(self.error("a number with a fraction that is 0 or out of range"));
            }
            Token::Float(number)
        };
        // `3a` is not a number, and neither are `1.2.3` and `3'x'`.
        let after = rest.as_bytes().get(end).copied().unwrap_or(b' ');
        if is_of_name(after) || after == b'.' {
            return Err(self.error("invalid number"));
        }
        self.at += end;
        Ok(token)
    }
}

fn is_of_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$')
}
