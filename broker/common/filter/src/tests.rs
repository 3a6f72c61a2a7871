//! How RocketMQ's filter evaluates selectors, case by case.

use proptest::prelude::*;

use super::*;

/// Properties as `a=1;b=2`; a value may be empty.
fn run(selector: &str, properties: &str) -> bool {
    let pairs: Vec<(&str, &str)> = properties
        .split(';')
        .filter_map(|pair| pair.split_once('='))
        .collect();
    let selector = Selector::parse(selector).unwrap_or_else(|error| panic!("{selector}: {error}"));
    selector.matches(|name| {
        let found = pairs.iter().find(|(known, _)| *known == name);
        found.map(|(_, value)| *value)
    })
}

#[track_caller]
fn all(selector: &str, wanted: &[&str], others: &[&str]) {
    for properties in wanted {
        assert!(run(selector, properties), "{selector} on {properties:?}");
    }
    for properties in others {
        assert!(!run(selector, properties), "{selector} on {properties:?}");
    }
}

#[test]
fn conditions_are_combined() {
    let every = "a=3 and b<>4 And c>5 AND d<=4";
    all(every, &["a=3;b=5;c=6;d=1"], &["a=4;b=5;c=6;d=1"]);
    let any = "a=3 or b<>4 Or c>5 OR d<=4";
    all(any, &["a=3"], &["a=4;b=4;c=3;d=10"]);
    let mixed = "a not in ('4', '4', '5') and b between 3 and 10 and c not contains 'axbc'";
    all(mixed, &["a=3;b=3;c=axbdc"], &[]);
    all("a = 3 OR b = 'x'", &[], &["a=abc;b=x"]);
    all("b = 'x' OR a = 3", &["a=abc;b=x"], &[]);
    all("(a > 3) = TRUE", &["a=4"], &["a=3"]);
}

#[test]
fn texts_are_searched() {
    all("a in ('3', '4', '5')", &["a=4"], &["a=8", ""]);
    all("a not in ('3', '4', '5')", &["a=8"], &["a=3", ""]);
    all("v contains 'x'", &["v=axb"], &["v=ab", ""]);
    all("v startswith 'ax'", &["v=axb"], &["v=bax"]);
    all("v endswith 'xb'", &["v=axb"], &["v=axbc"]);
    all("v not contains 'x'", &["v=abb"], &["v=axb", ""]);
    all("v contains '' or v not contains ''", &[], &["v=axb"]);
    all("NOT (a contains 'x')", &["", "a=b"], &["a=x"]);
    let quoted = "TAGS is not null and TAGS='''''tag'''''";
    all(quoted, &["TAGS=''tag''"], &["TAGS='tag'"]);
}

#[test]
fn numbers_are_compared() {
    all(
        "a between 2 and 10",
        &["a=2", "a=10", "a=3"],
        &["a=1", "a=11"],
    );
    all("a not between 2 and 10", &["a=1", "a=11"], &["a=2", "a=10"]);
    all("a > 3.1E10", &["a=3.1415E10"], &["a=3.0E10"]);
    all("a > b", &["a=20;b=10"], &["a=10;b=20", "a=x;b=1", "a=1"]);
    all("a between up and low", &[], &["a=3.14;up=up;low=low"]);
    let guarded = "key is not null and key between 0 and 100";
    all(guarded, &["key=7"], &["key=con"]);
    all("a=b", &["a=3.14;b=3.14"], &["a=3.14;b=3.141"]);
    all("a = 3", &["a=3", "a=03", "a=+3"], &["a=3.0", "a= 3", "a="]);
    all("a = 3.0", &["a=3", "a=3.00", "a=3d"], &["a=three", "a=0x3"]);
    all("a > 2", &["a=3"], &["a=2.5", "a=3000000000"]);
    all(
        "a > 2.0",
        &["a=2.5", "a= 2.5 ", "a=Infinity", "a=NaN"],
        &["a=inf", "a=-Infinity"],
    );
    all("a > 5000000000", &["a=6000000000"], &["a=5"]);
    all("a > -5", &["a=-3"], &["a=-5"]);
    all("-a > 5", &[], &["a=-9"]);
    all("a > 0", &["a=1"], &["a=0"]);
    all("5 > a and a < 5L", &["a=4"], &["a=5", "a=x"]);
    all("Price > 3", &["Price=4"], &["price=4"]);
}

#[test]
fn what_is_missing_is_unknown() {
    all("a is null", &[""], &["a=2"]);
    all("a is not null and a='hello'", &["a=hello"], &[""]);
    all("a <> 'x'", &["a=y"], &[""]);
    all("'x' <> a", &["a=y", ""], &["a=x"]);
    all("a = b", &[""], &["a=1", "b=1"]);
    all("a <> b", &["a=1"], &["", "b=1"]);
    all("NOT (a = 3)", &["a=4"], &["", "a=3"]);
    all("a = 3 or b = 4", &["b=4"], &["", "a=4"]);
    all("NULL", &[], &["", "a=1"]);
}

#[test]
fn booleans_are_words() {
    all(
        "a=TRUE OR b=FALSE",
        &["a=true;b=false"],
        &["a=false;b=true"],
    );
    all("a = FALSE", &["a=yes", "a=false"], &["a=TRUE"]);
    all("TRUE = a", &[], &["a=true"]);
    // NOT binds to the property, which is not a boolean.
    all("NOT a = 3", &[], &["a=4", "a=3"]);
    all("a", &[], &["a=true", ""]);
    all("TRUE -- and FALSE", &[""], &[]);
    all("/* nothing */ TRUE", &["a=1"], &[]);
}

#[test]
fn what_makes_no_sense_is_refused() {
    let refused = [
        "",
        "a between 10 and 0",
        "value contains x",
        "value contains 123",
        "a and between 2 and 10",
        "a > 100000000000000000000000",
        "a > 0.0",
        "a > '5'",
        "a > TRUE",
        "a = NULL",
        "TRUE = 3",
        "FALSE = 'x'",
        "a = 3 b",
        "a > --5",
        "3 in ('3')",
        "a in (3)",
        "a in ()",
        "a == 3",
        "a != 3",
        "a LIKE 'x'",
        "a.b = 1",
        "user-id = 1",
        "3",
        "'x'",
        "a > 3 > 2",
        "a = 'x",
        "a = 03",
        "a = 3x",
        "(a = 3",
        "a = 3)",
        "a not 3",
        "a is 3",
        "/* a = 3",
        "a > -9223372036854775808",
    ];
    for selector in refused {
        assert!(Selector::parse(selector).is_err(), "{selector}");
    }
    let error = Selector::parse("a = 3 AND").unwrap_err();
    assert_eq!(
        error.to_string(),
        "unexpected end at character 10 of the SQL92 expression"
    );
    let deep = format!("{}a{}", "(".repeat(50_000), ")".repeat(50_000));
    assert!(Selector::parse(&deep).is_err());
    assert!(Selector::parse(&"a=1 or ".repeat(20_000)).is_err());
    assert!(Selector::parse(&format!("a{}", "=1".repeat(30_000))).is_err());
    assert!(Selector::parse(&format!("a {}", "is null ".repeat(5_000))).is_err());
}

#[test]
fn a_long_chain_is_no_deep_one() {
    let chain = vec!["a = 1"; 5_000].join(" OR ");
    let thread = std::thread::Builder::new().stack_size(2 << 20);
    let ran = thread.spawn(move || (run(&chain, "a=1"), run(&chain, "a=2")));
    assert_eq!(ran.unwrap().join().unwrap(), (true, false));
}

/// Any consumer can send a selector, and a stack overflow ends the broker.
#[test]
fn comparisons_in_a_row_are_few_however_they_are_nested() {
    let nested = |levels: usize, each: &str| {
        let begin = "(".repeat(levels);
        format!("{begin}a{}", format!("{each})").repeat(levels))
    };
    assert!(Selector::parse(&nested(90, &"<>1".repeat(90))).is_err());
    assert!(Selector::parse(&nested(90, &" is null".repeat(60))).is_err());
    // As deep as possible, on a stack of the size that the broker's threads have.
    let deepest = format!("{} = 1{}", nested(98, " = 1"), " <> 1".repeat(99));
    let thread = std::thread::Builder::new().stack_size(2 << 20);
    let ran = thread.spawn(move || run(&deepest, "a=1"));
    assert!(ran.unwrap().join().unwrap(), "a boolean is no number");
}

#[test]
fn conditions_within_conditions_grow_no_faster_than_their_text() {
    let levels = 48;
    let nested = format!(
        "{}a between 1 and 2{}",
        "-(".repeat(levels),
        ") between 1 and 2".repeat(levels)
    );
    // The negative of a condition is unknown.
    all(&nested, &[], &["a=1"]);
    all(&format!("({nested}) is null"), &["a=1"], &[]);
}

proptest! {
    #[test]
    fn no_text_breaks_the_parser(text in "[ab3'()=<>., -]{0,40}|(a|b|3|'x'|and|or|not|in|is|null|between|[(),=<>-]| ){0,30}") {
        if let Ok(selector) = Selector::parse(&text) {
            let _ = selector.matches(|_| Some("3"));
            let _ = selector.matches(|_| None);
        }
    }
}
