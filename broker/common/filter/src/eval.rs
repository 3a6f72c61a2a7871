//! Evaluates a selector on the properties of a message.

use std::cmp::Ordering;

use super::parser::{Expression, Number, Order, Search};

/// Two values cannot be compared: the message does not match.
struct Incomparable;

/// A value; a missing property is unknown.
#[derive(Clone, Copy)]
enum Value<'a> {
    Unknown,
    Boolean(bool),
    Number(Number),
    Text(&'a str),
}

type Evaluated<'a> = Result<Value<'a>, Incomparable>;

/// Returns whether the whole expression is true.
pub(crate) fn is_true<'a>(
    root: &'a Expression,
    property: &dyn Fn(&str) -> Option<&'a str>,
) -> bool {
    matches!(value(root, property), Ok(Value::Boolean(true)))
}

fn value<'a>(
    expression: &'a Expression,
    property: &dyn Fn(&str) -> Option<&'a str>,
) -> Evaluated<'a> {
    Ok(match expression {
        Expression::Null => Value::Unknown,
        Expression::Boolean(boolean) => Value::Boolean(*boolean),
        Expression::Text(text) => Value::Text(text),
        Expression::Number(number) => Value::Number(*number),
        Expression::Property(name) => property(name).map_or(Value::Unknown, Value::Text),
        Expression::Negate(inner) => match value(inner, property)? {
            Value::Number(Number::Int(number)) => Value::Number(Number::Int(number.wrapping_neg())),
            Value::Number(Number::Long(number)) => {
                Value::Number(Number::Long(number.wrapping_neg()))
            }
            Value::Number(Number::Double(number)) => Value::Number(Number::Double(-number)),
            Value::Unknown | Value::Boolean(_) | Value::Text(_) => Value::Unknown,
        },
        Expression::Not(inner) => known(condition(inner, property)?.map(|truth| !truth)),
        Expression::And(links) => decided_by(false, links, property)?,
        Expression::Or(links) => decided_by(true, links, property)?,
        Expression::Equal(left, right) => equal(value(left, property)?, value(right, property)?)?,
        Expression::Compare(order, left, right) => {
            by_size(*order, value(left, property)?, value(right, property)?)?
        }
        Expression::IsNull(inner) => {
            Value::Boolean(matches!(value(inner, property)?, Value::Unknown))
        }
        Expression::Between(inner, low, high, negated) => {
            between(value(inner, property)?, low, high, *negated, property)?
        }
        Expression::In(name, texts) => match property(name) {
            Some(text) => Value::Boolean(texts.iter().any(|one| one == text)),
            None => Value::Unknown,
        },
        Expression::Search(search, inner, text, negated) => {
            let Value::Text(within) = value(inner, property)? else {
                return Ok(Value::Boolean(false));
            };
            // A search for an empty string never matches, negated or not.
            Value::Boolean(!text.is_empty() && found(*search, within, text) != *negated)
        }
    })
}

/// Returns the decisive value if a condition has it. Otherwise the result is unknown if any
/// condition is. Conditions after the deciding one are not evaluated.
fn decided_by<'a>(
    decisive: bool,
    links: &'a [Expression],
    property: &dyn Fn(&str) -> Option<&'a str>,
) -> Evaluated<'a> {
    let mut all_known = true;
    for link in links {
        match condition(link, property)? {
            Some(truth) if truth == decisive => return Ok(Value::Boolean(decisive)),
            Some(_) => {}
            None => all_known = false,
        }
    }
    Ok(known(all_known.then_some(!decisive)))
}

/// Compares a value with two bounds, joined by AND, or by OR after a NOT.
fn between<'a>(
    inner: Value<'a>,
    low: &'a Expression,
    high: &'a Expression,
    negated: bool,
    property: &dyn Fn(&str) -> Option<&'a str>,
) -> Evaluated<'a> {
    let orders = if negated {
        [Order::Less, Order::Greater]
    } else {
        [Order::GreaterOrEqual, Order::LessOrEqual]
    };
    let mut all_known = true;
    for (order, bound) in orders.into_iter().zip([low, high]) {
        match by_size(order, inner, value(bound, property)?)? {
            Value::Boolean(truth) if truth == negated => return Ok(Value::Boolean(truth)),
            Value::Boolean(_) => {}
            Value::Unknown | Value::Number(_) | Value::Text(_) => all_known = false,
        }
    }
    Ok(known(all_known.then_some(!negated)))
}

fn found(search: Search, within: &str, text: &str) -> bool {
    match search {
        Search::Contains => within.contains(text),
        Search::StartsWith => within.starts_with(text),
        Search::EndsWith => within.ends_with(text),
    }
}

fn known<'a>(truth: Option<bool>) -> Value<'a> {
    truth.map_or(Value::Unknown, Value::Boolean)
}

/// Evaluates a condition; a value that is not a boolean counts as false.
fn condition<'a>(
    expression: &'a Expression,
    property: &dyn Fn(&str) -> Option<&'a str>,
) -> Result<Option<bool>, Incomparable> {
    Ok(match value(expression, property)? {
        Value::Unknown => None,
        Value::Boolean(truth) => Some(truth),
        Value::Number(_) | Value::Text(_) => Some(false),
    })
}

fn equal<'a>(left: Value<'_>, right: Value<'_>) -> Evaluated<'a> {
    Ok(match (left, right) {
        (Value::Unknown, Value::Unknown) => Value::Boolean(true),
        (Value::Unknown, _) => Value::Unknown,
        (_, Value::Unknown) => Value::Boolean(false),
        (Value::Text(left), Value::Text(right)) => Value::Boolean(left == right),
        (Value::Boolean(left), Value::Boolean(right)) => Value::Boolean(left == right),
        (Value::Text(text), Value::Boolean(boolean)) => {
            Value::Boolean(text.eq_ignore_ascii_case("true") == boolean)
        }
        (Value::Boolean(_), Value::Text(_)) => return Err(Incomparable),
        (Value::Boolean(_), Value::Number(_)) | (Value::Number(_), Value::Boolean(_)) => {
            Value::Boolean(false)
        }
        (left, right) => Value::Boolean(numbers(left, right)? == Ordering::Equal),
    })
}

fn by_size<'a>(order: Order, left: Value<'_>, right: Value<'_>) -> Evaluated<'a> {
    let ordering = match (left, right) {
        (Value::Unknown, _) | (_, Value::Unknown) => return Ok(Value::Unknown),
        (Value::Text(left), Value::Text(right)) => compare_doubles(double(left)?, double(right)?),
        (left, right) => numbers(left, right)?,
    };
    Ok(Value::Boolean(match order {
        Order::Greater => ordering == Ordering::Greater,
        Order::GreaterOrEqual => ordering != Ordering::Less,
        Order::Less => ordering == Ordering::Less,
        Order::LessOrEqual => ordering != Ordering::Greater,
    }))
}

/// Compares numbers; a string is parsed as the type of the other side.
fn numbers(left: Value<'_>, right: Value<'_>) -> Result<Ordering, Incomparable> {
    let (left, right) = match (left, right) {
        (Value::Number(left), Value::Number(right)) => (left, right),
        (Value::Text(text), Value::Number(number)) => (as_type_of(number, text)?, number),
        (Value::Number(number), Value::Text(text)) => (number, as_type_of(number, text)?),
        _ => return Err(Incomparable),
    };
    Ok(match (whole(left), whole(right)) {
        (Some(left), Some(right)) => left.cmp(&right),
        _ => compare_doubles(left.as_double(), right.as_double()),
    })
}

fn whole(number: Number) -> Option<i64> {
    match number {
        Number::Int(number) => Some(number.into()),
        Number::Long(number) => Some(number),
        Number::Double(_) => None,
    }
}

fn as_type_of(number: Number, text: &str) -> Result<Number, Incomparable> {
    match number {
        Number::Int(_) => text.parse().map(Number::Int).map_err(|_| Incomparable),
        Number::Long(_) => text.parse().map(Number::Long).map_err(|_| Incomparable),
        Number::Double(_) => double(text).map(Number::Double),
    }
}

/// Parses a floating-point number as Java does: blanks around it and a type suffix are allowed, and
/// words only in their one spelling.
fn double(text: &str) -> Result<f64, Incomparable> {
    let text = text.trim_matches(|character| character <= ' ');
    match text.strip_prefix(['+', '-']).unwrap_or(text) {
        "NaN" => return Ok(f64::NAN),
        "Infinity" if text.starts_with('-') => return Ok(f64::NEG_INFINITY),
        "Infinity" => return Ok(f64::INFINITY),
        _ => {}
    }
    let number = text.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(text);
    let is_number = |byte: u8| byte.is_ascii_digit() || b"+-.eE".contains(&byte);
    if !number.bytes().all(is_number) {
        return Err(Incomparable);
    }
    number.parse().map_err(|_| Incomparable)
}

/// Compares doubles as Java does: NaN is equal to itself and above all others.
fn compare_doubles(left: f64, right: f64) -> Ordering {
    match (left.is_nan(), right.is_nan()) {
        (true, true) => Ordering::Equal,
        (true, false) => Ordering::Greater,
        (false, true) => Ordering::Less,
        (false, false) => left.total_cmp(&right),
    }
}
