//! Parses the tokens of a selector into an expression, and refuses what RocketMQ refuses.

use super::ParseError;
use super::lexer::{Token, tokens};

/// Maximum nesting depth: each level takes some of the stack, here and where the selector is evaluated.
const DEPTH_MAX: usize = 100;
/// Maximum number of chained comparisons, as in `a = b = c`, in the whole selector. Each takes as much stack as a
/// level of nesting when the selector is evaluated, and those in brackets add to those around them.
const IN_A_ROW_MAX: usize = 100;

/// A number literal. Its type matters: a string is parsed as the type that it is compared with.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Number {
    /// A 32-bit integer.
    Int(i32),
    /// A 64-bit integer.
    Long(i64),
    /// A floating-point number.
    Double(f64),
}

/// An ordering comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Greater,
    GreaterOrEqual,
    Less,
    LessOrEqual,
}

/// A string test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Search {
    Contains,
    StartsWith,
    EndsWith,
}

/// A selector or a part of one.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Expression {
    Null,
    Boolean(bool),
    Text(String),
    Number(Number),
    Property(String),
    Negate(Box<Expression>),
    Not(Box<Expression>),
    And(Vec<Expression>),
    Or(Vec<Expression>),
    Equal(Box<Expression>, Box<Expression>),
    Compare(Order, Box<Expression>, Box<Expression>),
    IsNull(Box<Expression>),
    /// A value and its bounds. The flag tells whether NOT stands before the keyword.
    Between(Box<Expression>, Box<Expression>, Box<Expression>, bool),
    In(String, Vec<String>),
    /// The flag tells whether NOT stands before the keyword.
    Search(Search, Box<Expression>, String, bool),
}

impl Expression {
    /// Returns whether its value is true, false or unknown.
    fn is_boolean(&self) -> bool {
        !matches!(
            self,
            Self::Text(_) | Self::Number(_) | Self::Property(_) | Self::Negate(_)
        )
    }
}

/// Parses a whole selector.
pub(crate) fn parse(text: &str) -> Result<Expression, ParseError> {
    let tokens = tokens(text)?;
    let end = text.chars().count() + 1;
    let mut parser = Parser {
        tokens: &tokens,
        end,
        depth: 0,
        in_a_row: 0,
    };
    let root = parser.or()?;
    if !parser.tokens.is_empty() {
        return Err(parser.error("unexpected word"));
    }
    parser.condition(root)
}

struct Parser<'a> {
    tokens: &'a [(usize, Token)],
    /// Position after the last token.
    end: usize,
    depth: usize,
    /// Number of comparisons so far whose left side is another one.
    in_a_row: usize,
}

impl Parser<'_> {
    fn error(&self, what: &str) -> ParseError {
        ParseError {
            at: self.tokens.first().map_or(self.end, |(at, _)| *at),
            what: what.to_owned(),
        }
    }

    fn peek(&self) -> Option<&Token> {
        self.tokens.first().map(|(_, token)| token)
    }

    fn advance(&mut self) {
        self.tokens = self.tokens.get(1..).unwrap_or_default();
    }

    fn take(&mut self, wanted: &Token) -> bool {
        let found = self.peek() == Some(wanted);
        if found {
            self.advance();
        }
        found
    }

    fn keyword(&mut self, word: &'static str) -> bool {
        self.take(&Token::Keyword(word))
    }

    fn sign(&mut self, sign: &'static str) -> bool {
        self.take(&Token::Sign(sign))
    }

    fn expect_sign(&mut self, sign: &'static str) -> Result<(), ParseError> {
        if self.sign(sign) {
            Ok(())
        } else {
            Err(self.error(&format!("expected '{sign}'")))
        }
    }

    /// Checks that an expression may stand where a condition is expected.
    fn condition(&self, expression: Expression) -> Result<Expression, ParseError> {
        if expression.is_boolean() || matches!(expression, Expression::Property(_)) {
            Ok(expression)
        } else {
            Err(self.error("expected a condition before this"))
        }
    }

    fn or(&mut self) -> Result<Expression, ParseError> {
        self.chain("OR", Self::and, Expression::Or)
    }

    fn and(&mut self) -> Result<Expression, ParseError> {
        self.chain("AND", Self::equality, Expression::And)
    }

    /// Parses conditions joined by `word`.
    fn chain(
        &mut self,
        word: &'static str,
        link: fn(&mut Self) -> Result<Expression, ParseError>,
        whole: fn(Vec<Expression>) -> Expression,
    ) -> Result<Expression, ParseError> {
        let first = link(self)?;
        if self.peek() != Some(&Token::Keyword(word)) {
            return Ok(first);
        }
        let mut links = vec![self.condition(first)?];
        while self.keyword(word) {
            let next = link(self)?;
            links.push(self.condition(next)?);
        }
        Ok(whole(links))
    }

    /// Called before each look for another comparison; refuses chains that are too long. `looks` counts the calls.
    fn check_row(&mut self, looks: &mut usize) -> Result<(), ParseError> {
        *looks += 1;
        // At the second look there is one comparison, which is not chained yet.
        self.in_a_row += usize::from(*looks > 2);
        if self.in_a_row > IN_A_ROW_MAX {
            return Err(self.error("too many comparisons in a row"));
        }
        Ok(())
    }

    fn equality(&mut self) -> Result<Expression, ParseError> {
        let mut left = self.comparison()?;
        let mut looks = 0;
        loop {
            self.check_row(&mut looks)?;
            if self.sign("=") {
                let right = self.comparison()?;
                left = self.equal(left, right)?;
            } else if self.sign("<>") {
                let right = self.comparison()?;
                left = Expression::Not(Box::new(self.equal(left, right)?));
            } else if self.keyword("IS") {
                let negated = self.keyword("NOT");
                if !self.keyword("NULL") {
                    return Err(self.error("expected NULL"));
                }
                left = not_if(negated, Expression::IsNull(Box::new(left)));
            } else {
                return Ok(left);
            }
        }
    }

    fn equal(&self, left: Expression, right: Expression) -> Result<Expression, ParseError> {
        if left == Expression::Null || right == Expression::Null {
            return Err(self.error("NULL can only be compared with IS NULL"));
        }
        let is_literal = matches!(right, Expression::Text(_) | Expression::Number(_));
        if matches!(left, Expression::Boolean(_)) && is_literal {
            return Err(self.error("a boolean can only be compared with a boolean"));
        }
        Ok(Expression::Equal(Box::new(left), Box::new(right)))
    }

    fn comparison(&mut self) -> Result<Expression, ParseError> {
        const ORDERS: [(&str, Order); 4] = [
            (">", Order::Greater),
            (">=", Order::GreaterOrEqual),
            ("<", Order::Less),
            ("<=", Order::LessOrEqual),
        ];
        let mut left = self.unary()?;
        let mut looks = 0;
        loop {
            self.check_row(&mut looks)?;
            if let Some((_, order)) = ORDERS.iter().find(|(sign, _)| self.sign(sign)) {
                let right = self.unary()?;
                left = self.compare(*order, left, right)?;
                continue;
            }
            // Here NOT belongs to the keyword after it; elsewhere it begins a condition.
            let negated = self.keyword("NOT");
            left = if let Some(search) = self.search() {
                let Some(Token::Text(text)) = self.peek().cloned() else {
                    return Err(self.error("expected a quoted string"));
                };
                self.advance();
                Expression::Search(search, Box::new(left), text, negated)
            } else if self.keyword("BETWEEN") {
                self.between(left, negated)?
            } else if self.keyword("IN") {
                not_if(negated, self.in_list(left)?)
            } else if negated {
                return Err(self.error("expected CONTAINS, STARTSWITH, ENDSWITH, BETWEEN or IN"));
            } else {
                return Ok(left);
            };
        }
    }

    fn search(&mut self) -> Option<Search> {
        [
            ("CONTAINS", Search::Contains),
            ("STARTSWITH", Search::StartsWith),
            ("ENDSWITH", Search::EndsWith),
        ]
        .into_iter()
        .find(|(word, _)| self.keyword(word))
        .map(|(_, search)| search)
    }

    fn compare(
        &self,
        order: Order,
        left: Expression,
        right: Expression,
    ) -> Result<Expression, ParseError> {
        self.check_sizes(&[&left, &right])?;
        Ok(Expression::Compare(order, Box::new(left), Box::new(right)))
    }

    fn check_sizes(&self, sides: &[&Expression]) -> Result<(), ParseError> {
        let has_no_size =
            |side: &&Expression| side.is_boolean() || matches!(side, Expression::Text(_));
        if sides.iter().any(has_no_size) {
            return Err(self.error("only numbers and properties can be compared by size"));
        }
        Ok(())
    }

    fn between(&mut self, value: Expression, negated: bool) -> Result<Expression, ParseError> {
        let low = self.unary()?;
        if !self.keyword("AND") {
            return Err(self.error("expected AND"));
        }
        let high = self.unary()?;
        if let (Expression::Number(low), Expression::Number(high)) = (&low, &high)
            && low.as_double() > high.as_double()
        {
            return Err(self.error("the lower bound is above the upper one"));
        }
        // Not split into two comparisons: a value that contains such a condition would double with each.
        self.check_sizes(&[&value, &low, &high])?;
        let [value, low, high] = [value, low, high].map(Box::new);
        Ok(Expression::Between(value, low, high, negated))
    }

    fn in_list(&mut self, value: Expression) -> Result<Expression, ParseError> {
        let Expression::Property(name) = value else {
            return Err(self.error("only a property can be IN a list"));
        };
        self.expect_sign("(")?;
        let mut texts = Vec::new();
        loop {
            let Some(Token::Text(text)) = self.peek().cloned() else {
                return Err(self.error("expected a quoted string"));
            };
            self.advance();
            texts.push(text);
            if !self.sign(",") {
                break;
            }
        }
        self.expect_sign(")")?;
        Ok(Expression::In(name, texts))
    }

    fn unary(&mut self) -> Result<Expression, ParseError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(self.error("nested too deeply"));
        }
        let unary = if self.sign("+") {
            self.unary()
        } else if self.sign("-") {
            self.unary().map(negated)
        } else if self.keyword("NOT") {
            let value = self.unary()?;
            let value = self.condition(value)?;
            Ok(Expression::Not(Box::new(value)))
        } else {
            self.primary()
        };
        self.depth -= 1;
        unary
    }

    fn primary(&mut self) -> Result<Expression, ParseError> {
        let Some(token) = self.peek().cloned() else {
            return Err(self.error("unexpected end"));
        };
        let expression = match token {
            Token::Text(text) => Expression::Text(text),
            Token::Integer(number) => {
                Expression::Number(i32::try_from(number).map_or(Number::Long(number), Number::Int))
            }
            Token::Float(number) => Expression::Number(Number::Double(number)),
            Token::Identifier(name) => Expression::Property(name),
            Token::Keyword("TRUE") => Expression::Boolean(true),
            Token::Keyword("FALSE") => Expression::Boolean(false),
            Token::Keyword("NULL") => Expression::Null,
            Token::Sign("(") => {
                self.advance();
                let inner = self.or()?;
                self.expect_sign(")")?;
                return Ok(inner);
            }
            Token::Keyword(_) | Token::Sign(_) => return Err(self.error("unexpected word")),
        };
        self.advance();
        Ok(expression)
    }
}

fn not_if(negated: bool, expression: Expression) -> Expression {
    if negated {
        Expression::Not(Box::new(expression))
    } else {
        expression
    }
}

/// Negates a number literal at once, and anything else when the selector is evaluated.
fn negated(expression: Expression) -> Expression {
    match expression {
        Expression::Number(Number::Int(number)) => Expression::Number(Number::Int(-number)),
        Expression::Number(Number::Long(number)) => Expression::Number(Number::Long(-number)),
        Expression::Number(Number::Double(number)) => Expression::Number(Number::Double(-number)),
        other => Expression::Negate(Box::new(other)),
    }
}

impl Number {
    /// Returns it as a floating-point number.
    pub(crate) fn as_double(self) -> f64 {
        match self {
            Self::Int(number) => number.into(),
            #[expect(clippy::cast_precision_loss, reason = "Java compares them so")]
            Self::Long(number) => number as f64,
            Self::Double(number) => number,
        }
    }
}
