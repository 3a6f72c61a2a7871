//! The page of errors explains exactly the answer codes that our servers return.

use std::collections::BTreeSet;

use raftmq_remoting::ResponseCode;

use crate::source::SourceFile;

const PAGE: &str = "broker/docs/errors.md";
/// Crates that answer clients.
const SERVERS: [&str; 5] = [
    "broker/frontends/remoting-admin/src/",
    "broker/frontends/http/src/",
    "broker/frontends/namesrv/src/",
    "broker/frontends/remoting-clients/src/",
    "broker/frontends/peers/src/",
];
const NAME: &str = "ResponseCode::";

/// Returns codes without a row, rows without a code, and rows with a wrong number.
pub(crate) fn check_answers(files: &[SourceFile]) -> Vec<String> {
    let Some(page) = files.iter().find(|file| file.path == PAGE) else {
        return vec![format!("{PAGE} is missing")];
    };
    let servers = files.iter().filter(|file| {
        let answers = SERVERS.iter().any(|folder| file.path.starts_with(folder));
        answers && file.is_rust() && !file.is_test()
    });
    let mut given: BTreeSet<&str> = BTreeSet::new();
    for file in servers {
        let code = file.code(false).into_iter();
        given.extend(code.flat_map(|(_, line)| codes_in(line)));
    }
    given.remove("SUCCESS");
    let (mut explained, mut problems) = (BTreeSet::new(), Vec::new());
    for (number, name) in page.text.lines().flat_map(codes_of_row) {
        if ResponseCode(number).name() != Some(name) {
            problems.push(format!("{PAGE}: {name} is not {number}"));
        }
        explained.insert(name);
    }
    let missing = given.difference(&explained);
    problems.extend(missing.map(|name| format!("{PAGE}: does not explain {name}")));
    let gone = explained.difference(&given);
    problems.extend(gone.map(|name| format!("{PAGE}: nobody answers {name}")));
    problems
}

/// Returns the names of the codes that a line of Rust mentions.
fn codes_in(line: &str) -> impl Iterator<Item = &str> {
    let rests = line.split(NAME).skip(1);
    rests.filter_map(|rest| {
        let end = rest.find(|char: char| !char.is_ascii_uppercase() && char != '_');
        let name = &rest[..end.unwrap_or(rest.len())];
        (name.len() > 1).then_some(name)
    })
}

/// Returns number and name of the codes in the first cell of a row.
fn codes_of_row(line: &str) -> Vec<(i32, &str)> {
    let cell = line
        .strip_prefix("| ")
        .and_then(|row| row.split(" | ").next());
    let codes = cell.into_iter().flat_map(|cell| cell.split(", "));
    codes
        .filter_map(|code| {
            let (number, name) = code.split_once(" `")?;
            Some((number.parse().ok()?, name.strip_suffix('`')?))
        })
        .collect()
}

#[test]
fn an_answer_that_the_page_does_not_explain_is_found() {
    let page = |text| SourceFile::planted(PAGE, text);
    let code = SourceFile::planted(
        "broker/frontends/http/src/a.rs",
        "Refusal::new(ResponseCode::SYSTEM_BUSY, x)\nok(ResponseCode::SUCCESS, ResponseCode(3))\n",
    );
    let problems = |text| check_answers(&[page(text), code.clone()]).len();
    assert_eq!(problems("| 2 `SYSTEM_BUSY` | x |\n"), 0);
    assert_eq!(problems(""), 1);
    assert_eq!(problems("| 3 `SYSTEM_BUSY` | x |\n"), 1);
    assert_eq!(problems("| 2 `SYSTEM_BUSY`, 1 `SYSTEM_ERROR` | x |\n"), 1);
}
