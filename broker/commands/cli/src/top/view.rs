//! The terminal view of a cluster, and its keys.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use raftmq_host::clock::{Clock, SystemClock};
use raftmq_host::terminal::{Key, Line};

use super::Overview;
use super::load::BrokerLoad;
use crate::error::CliError;
use crate::group::GroupLag;
use crate::moment::Moment;
use crate::output::aligned;
use crate::shared::listed;
use crate::topic::TopicStats;

/// Rows outside the tables: the headline, an empty row and a heading per table, the footnote and the keys.
const ROWS_AROUND: usize = 1 + 2 * TABLES + 2;

const TABLES: usize = 3;

/// Rows that PageUp and PageDown scroll.
const PAGE: usize = 10;

const KEYS: &str = "q quit   s sort by the next column   \u{2190} \u{2192} choose a table   \u{2191} \u{2193} scroll";

/// Marks the column by which a table is sorted.
const SORTED: char = '\u{2193}';

/// Follows a lag that lacks the part of a broker name.
const PARTIAL: char = '+';

/// Three tables, one of which has the keyboard focus.
#[derive(Debug)]
pub(super) struct View {
    headline: Line,
    tables: [Rows; TABLES],
    /// Explains [`PARTIAL`]; empty while no lag has that mark.
    footnote: String,
    chosen: usize,
}

/// A sorted table that scrolls.
#[derive(Debug)]
struct Rows {
    heading: &'static [&'static str],
    rows: Vec<Vec<String>>,
    /// Index of the sort column.
    sorted: usize,
    /// Rows scrolled out above the first visible one.
    above: usize,
}

impl Default for View {
    fn default() -> Self {
        let table = |heading: &'static [&'static str], sorted| Rows {
            heading,
            rows: Vec::new(),
            sorted,
            above: 0,
        };
        Self {
            headline: Line::Plain("asking the brokers".to_owned()),
            tables: [
                table(&BrokerLoad::HEADING, 0),
                table(&TopicStats::HEADING, 2),
                table(&GroupLag::HEADING, 2),
            ],
            footnote: String::new(),
            chosen: 0,
        }
    }
}

impl View {
    /// Replaces the contents with the current state of the cluster.
    pub(super) fn show(&mut self, overview: &Overview) {
        let Overview {
            verdict,
            problems,
            brokers,
            topics,
            groups,
            ..
        } = overview;
        let put: f64 = brokers.iter().map(|broker| broker.put_per_second).sum();
        let get: f64 = brokers.iter().map(|broker| broker.get_per_second).sum();
        let now = Moment(SystemClock.now_ms());
        let text = format!("{now}   {put:.0} messages/s in   {get:.0} messages/s out");
        self.headline = match &problems[..] {
            [] => Line::Plain(format!("{text}   {}", verdict.name())),
            [only] => Line::Bold(format!("{}: {only}   {text}", verdict.name())),
            [first, rest @ ..] => Line::Bold(format!(
                "{}, with {} more in `raftmq health`: {first}",
                verdict.name(),
                rest.len()
            )),
        };
        let rows: [Vec<Vec<String>>; TABLES] = [
            brokers.iter().map(|row| row.cells().to_vec()).collect(),
            topics.iter().map(|row| row.cells().to_vec()).collect(),
            groups.iter().map(group_cells).collect(),
        ];
        let missing = groups.iter().flat_map(|group| &group.missing_brokers);
        let missing: BTreeSet<String> = missing.cloned().collect();
        self.footnote = match missing.is_empty() {
            true => String::new(),
            false => format!("{PARTIAL} without the lag at {}", listed(&missing)),
        };
        for (table, rows) in self.tables.iter_mut().zip(rows) {
            table.rows = rows;
            table.sort();
        }
    }

    /// Shows why there is no newer state.
    pub(super) fn tell(&mut self, error: &CliError) {
        self.headline = Line::Bold(error.to_string());
    }

    /// Handles a key; returns false to quit.
    pub(super) fn press(&mut self, key: Key) -> bool {
        let table = &mut self.tables[self.chosen];
        match key {
            // Ctrl-C.
            Key::Char('q' | '\x03') => return false,
            Key::Char('s') => {
                table.sorted = (table.sorted + 1) % table.heading.len();
                table.above = 0;
                table.sort();
            }
            Key::Right | Key::Char('\t') => self.chosen = (self.chosen + 1) % TABLES,
            Key::Left => self.chosen = (self.chosen + TABLES - 1) % TABLES,
            Key::Up => table.above = table.above.saturating_sub(1),
            Key::Down => table.above += 1,
            Key::PageUp => table.above = table.above.saturating_sub(PAGE),
            Key::PageDown => table.above += PAGE,
            Key::Home => table.above = 0,
            Key::End => table.above = table.rows.len(),
            Key::Char(_) => {}
        }
        true
    }

    /// Returns the lines that fit into `rows` rows of a terminal.
    pub(super) fn lines(&mut self, rows: usize) -> Vec<Line> {
        let wanted = self.tables.each_ref().map(|table| table.rows.len());
        let shares = share(wanted, rows.saturating_sub(ROWS_AROUND));
        let mut lines = vec![self.headline.clone()];
        for (index, (table, share)) in self.tables.iter_mut().zip(shares).enumerate() {
            lines.push(Line::Plain(String::new()));
            lines.extend(table.lines(share, index == self.chosen));
        }
        lines.push(Line::Plain(self.footnote.clone()));
        lines.push(Line::Plain(KEYS.to_owned()));
        lines
    }
}

fn group_cells(group: &GroupLag) -> Vec<String> {
    let [name, members, mut lag, rate] = group.cells();
    if !group.missing_brokers.is_empty() {
        lag.push(PARTIAL);
    }
    vec![name, members, lag, rate]
}

impl Rows {
    fn sort(&mut self) {
        let column = self.sorted;
        // A stable sort keeps the order of equal rows.
        self.rows
            .sort_by(|one, two| compare(&one[column], &two[column]));
    }

    /// Returns the heading and `share` rows.
    fn lines(&mut self, share: usize, is_chosen: bool) -> Vec<Line> {
        let all = self.rows.len();
        // There may be fewer rows than before, or more room.
        self.above = self.above.min(all.saturating_sub(share));
        let heading: Vec<String> = self
            .heading
            .iter()
            .enumerate()
            .map(|(column, text)| match column == self.sorted {
                true => format!("{text}{SORTED}"),
                false => (*text).to_owned(),
            })
            .collect();
        let heading: Vec<&str> = heading.iter().map(String::as_str).collect();
        // Compute widths from all rows, so that columns do not move while scrolling.
        let mut texts = aligned(&heading, &self.rows).into_iter();
        let mut heading = texts.next().unwrap_or_default();
        if share < all {
            let (first, last) = (self.above + 1, self.above + share);
            heading.push_str(&format!("   ({first} to {last} of {all})"));
        }
        let heading = match is_chosen {
            true => Line::Reverse(heading),
            false => Line::Bold(heading),
        };
        let shown = texts.skip(self.above).take(share).map(Line::Plain);
        std::iter::once(heading).chain(shown).collect()
    }
}

/// Orders large numbers first, then texts alphabetically.
fn compare(one: &str, two: &str) -> Ordering {
    let number = |cell: &str| cell.trim_end_matches(['%', PARTIAL]).parse::<f64>().ok();
    match (number(one), number(two)) {
        (Some(one), Some(two)) => two.total_cmp(&one),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (None, None) => one.cmp(two),
    }
}

/// Divides the rows of the terminal: each table gets at most a third, and more if the others need less.
fn share(wanted: [usize; TABLES], free: usize) -> [usize; TABLES] {
    let mut shares = wanted.map(|wanted| wanted.min(free / TABLES));
    let mut left = free - shares.iter().sum::<usize>();
    for (share, wanted) in shares.iter_mut().zip(wanted) {
        let more = left.min(wanted - *share);
        *share += more;
        left -= more;
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(view: &mut View, rows: usize) -> Vec<String> {
        let lines = view.lines(rows);
        assert!(lines.len() <= rows, "{lines:?}");
        lines.iter().map(|line| line.text().to_owned()).collect()
    }

    /// Returns the names in the visible rows of the second table.
    fn topics(view: &mut View) -> Vec<String> {
        let texts = texts(view, 15);
        let rows = texts.iter().skip_while(|text| !text.starts_with("TOPIC"));
        let rows = rows.skip(1).take_while(|text| !text.is_empty());
        rows.map(|text| text.split(' ').next().unwrap().to_owned())
            .collect()
    }

    #[test]
    fn the_chosen_table_is_sorted_and_scrolls() {
        let mut view = View::default();
        let row = |name: &str, rate: &str| [name, "1", rate, "-", "-"].map(str::to_owned).to_vec();
        let rows = (0..8).map(|number| row(&format!("t{number}"), &format!("{number}.5")));
        view.tables[1].rows = rows.collect();
        view.tables[1].sort();
        assert_eq!(topics(&mut view), ["t7", "t6", "t5", "t4", "t3", "t2"]);
        assert!(view.press(Key::Down));
        assert_eq!(topics(&mut view)[0], "t7", "the brokers have the keys");
        assert!(view.press(Key::Right) && view.press(Key::Down));
        assert_eq!(topics(&mut view)[0], "t6");
        assert!(view.press(Key::End) && view.press(Key::Down));
        assert_eq!(topics(&mut view), ["t5", "t4", "t3", "t2", "t1", "t0"]);
        // LAST DAY, LAST STORED, then the names.
        for _ in 0..3 {
            assert!(view.press(Key::Char('s')));
        }
        assert_eq!(topics(&mut view)[0], "t0");
        assert!(!view.press(Key::Char('q')) && !view.press(Key::Char('\x03')));
    }

    #[test]
    fn a_lag_without_a_broker_name_is_marked_and_still_sorted_as_a_number() {
        let group = |lag, missing: &[&str]| {
            let mut group = GroupLag::default();
            group.lag = lag;
            group.missing_brokers = missing.iter().map(|name| (*name).to_owned()).collect();
            group
        };
        let mut overview = Overview {
            groups: vec![group(9, &[]), group(12, &["b"])],
            ..Overview::default()
        };
        let mut view = View::default();
        view.show(&overview);
        let lags = Vec::from_iter(view.tables[2].rows.iter().map(|row| row[2].as_str()));
        assert_eq!(lags, ["12+", "9"]);
        let footnote = "+ without the lag at b".to_owned();
        assert!(texts(&mut view, 15).contains(&footnote));
        overview.groups.pop();
        view.show(&overview);
        assert!(!texts(&mut view, 15).contains(&footnote));
    }

    #[test]
    fn numbers_fall_and_what_is_missing_comes_last() {
        let mut cells = ["-", "9%", "10%", "100", "a"];
        cells.sort_by(|one, two| compare(one, two));
        assert_eq!(cells, ["100", "10%", "9%", "-", "a"]);
    }

    #[test]
    fn free_rows_go_to_who_needs_them() {
        assert_eq!(share([2, 100, 1], 12), [2, 9, 1]);
        assert_eq!(share([100, 100, 100], 12), [4, 4, 4]);
        assert_eq!(share([1, 1, 1], 12), [1, 1, 1]);
        assert_eq!(share([5, 5, 5], 0), [0, 0, 0]);
    }
}
