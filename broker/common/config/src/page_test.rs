//! Keeps `docs/configuration.md` equal to the tables of keys. The meaning of a key is written there by hand; the rest
//! of its row, and the lists of keys that are refused or have no effect, come from the tables:
//!
//! ```sh
//! RAFTMQ_WRITE_DOCS=1 cargo test -p raftmq-config
//! ```

use std::path::PathBuf;

use super::*;
use crate::HostInfo;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/configuration.md");
/// Precedes the tables of a name server.
const NAMESRV_HEADING: &str = "\n## Name servers\n";
/// Header of the tables that are generated as a whole.
const REFUSED_HEAD: &str = "| Refused | Why |";

/// Returns placeholders for values that depend on the machine.
fn host_info() -> HostInfo {
    HostInfo {
        home: PathBuf::from("$HOME"),
        host_name: "HOSTNAME".to_owned(),
        local_ip: "ADDRESS".to_owned(),
    }
}

fn updated(page: &str) -> String {
    let (broker, namesrv) = page.split_once(NAMESRV_HEADING).expect("a part for each");
    let (mut config, _) = BrokerConfig::parse_in("", "f", &host_info()).unwrap();
    let broker = updated_part(broker, &BROKER, &mut config);
    let mut config = NamesrvConfig::defaults(&host_info());
    let namesrv = updated_part(namesrv, &NAMESRV, &mut config);
    format!("{broker}{NAMESRV_HEADING}{namesrv}")
}

fn updated_part<C: Clone>(text: &str, table: &Table<C>, config: &mut C) -> String {
    let mut lines: Vec<String> = Vec::new();
    let mut old = text.split('\n').peekable();
    while let Some(line) = old.next() {
        let rows = match line {
            REFUSED_HEAD => refused_rows(table),
            _ => {
                let row = match key_of(line) {
                    Some(key) => table.honoured(key).map(|row| row_of(row, config, line)),
                    None => Some(line.to_owned()),
                };
                lines.extend(row);
                continue;
            }
        };
        lines.extend([line.to_owned(), "|---|---|".to_owned()]);
        lines.extend(rows);
        while old.next_if(|line| line.starts_with('|')).is_some() {}
    }
    for (at, row) in table.honoured.iter().enumerate() {
        let line_of = |name: &str| lines.iter().position(|line| key_of(line) == Some(name));
        if line_of(row.name).is_none() {
            let before = at.checked_sub(1).map(|before| table.honoured[before].name);
            let place = before
                .and_then(line_of)
                .map_or(lines.len(), |line| line + 1);
            lines.insert(place, row_of(row, config, ""));
        }
    }
    lines.join("\n")
}

/// Returns the key of a row.
fn key_of(line: &str) -> Option<&str> {
    line.strip_prefix("| `")?
        .split_once("` | ")
        .map(|(key, _)| key)
}

/// Returns the row of a key, with the meaning from the old row.
fn row_of<C: Clone>(row: &Row<C>, config: &mut C, old: &str) -> String {
    let meaning = old.splitn(5, " | ").nth(4).unwrap_or("|");
    let default = match (row.field)(config).show() {
        value if value.is_empty() => "not set".to_owned(),
        value => format!("`{value}`"),
    };
    // The error for a wrong value describes the valid ones. A list accepts everything.
    let expected = (row.field)(&mut config.clone()).set("");
    let mut tried = config.clone();
    let field = (row.field)(&mut tried);
    let is_list = field.set(";").is_err() || field.show().is_empty();
    let any = if is_list {
        "texts, `;` between them"
    } else {
        "text"
    };
    let expected = expected.err().unwrap_or_else(|| any.to_owned());
    let kind = match expected.split_once(" from 0 to ") {
        Some((number, _)) => number,
        None => expected.as_str(),
    };
    let kind = kind.trim_start_matches("an ").trim_start_matches("a ");
    let live = if row.is_live { "yes" } else { "no" };
    format!("| `{}` | {kind} | {default} | {live} | {meaning}", row.name)
}

fn refused_rows<C>(table: &Table<C>) -> Vec<String> {
    let rows = table.refused.iter();
    rows.map(|row| format!("| `{}={}` | {} |", row.name, row.value, row.why))
        .collect()
}

#[test]
fn the_page_has_every_key_as_it_is_and_says_what_it_means() {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let updated = updated(&page);
    if std::env::var_os("RAFTMQ_WRITE_DOCS").is_some() {
        std::fs::write(PAGE, &updated).unwrap();
    }
    let pairs = page.split('\n').zip(updated.split('\n'));
    let differs = pairs.clone().find(|(old, new)| old != new);
    assert!(
        page == updated,
        "docs/configuration.md is old: {differs:?}; see the head of this test"
    );
    let silent = page
        .split('\n')
        .find(|line| line.starts_with("| `") && line.ends_with("| |"));
    assert_eq!(silent, None, "it does not say what the key means");
}

#[test]
fn a_key_that_is_new_gone_or_changed_is_put_right() {
    let old = format!(
        "| `brokerClusterName` | a number | `x` | yes | its | name |\n\
         | `gone` | a text | `x` | no | old |\ntext\n{REFUSED_HEAD}\n|---|---|\n| `a=b` | c |\n\nend"
    );
    let (mut config, _) = BrokerConfig::parse_in("", "f", &host_info()).unwrap();
    let new = updated_part(&old, &BROKER, &mut config);
    let lines: Vec<&str> = new.split('\n').collect();
    assert_eq!(
        lines[0],
        "| `brokerClusterName` | text | `DefaultCluster` | no | its | name |"
    );
    assert_eq!(lines[1], "| `brokerName` | text | `HOSTNAME` | no | |");
    assert!(!new.contains("gone") && !new.contains("`a=b`"));
    assert!(new.contains("|---|---|\n| `enableControllerMode=true` | the Raft group"));
    assert!(new.ends_with("\n\nend"));
    assert_eq!(updated_part(&new, &BROKER, &mut config), new);
}
