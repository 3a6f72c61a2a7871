//! Durations, sizes, counts and tables as text for people.

/// Describes a duration in its largest unit, such as `45 s` or `3 min`.
#[must_use]
pub fn span(seconds: u64) -> String {
    span_in(seconds, [" s", " min", " h", " days"])
}

/// Describes a duration with these endings for seconds, minutes, hours and days.
#[must_use]
pub fn span_in(seconds: u64, [second, minute, hour, day]: [&str; 4]) -> String {
    match seconds {
        0..120 => format!("{seconds}{second}"),
        120..7_200 => format!("{}{minute}", seconds / 60),
        7_200..172_800 => format!("{}{hour}", seconds / 3_600),
        _ => format!("{}{day}", seconds / 86_400),
    }
}

/// Describes a size as `512 B` or `10.0 GiB`. RocketMQ's tools parse this form.
#[must_use]
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut scaled = bytes as f64 / 1024.0;
    let mut unit = 0;
    // A value that would be rounded to 1024 is shown as 1 of the next unit.
    while scaled >= 1023.95 && unit + 1 < UNITS.len() {
        scaled /= 1024.0;
        unit += 1;
    }
    format!("{scaled:.1} {}", UNITS[unit])
}

/// Returns a noun in singular or plural: `plural(2, "queue")` is `queues`.
#[must_use]
pub fn plural(count: u64, noun: &str) -> String {
    format!("{noun}{}", if count == 1 { "" } else { "s" })
}

/// Returns a number with its noun, such as `1 message` or `2 messages`.
#[must_use]
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {}", plural(count, noun))
}

/// Returns a line for each row, with its cells padded to columns. `is_right` says which columns are aligned on the right.
pub fn columns<Row: AsRef<[String]>>(
    rows: &[Row],
    is_right: impl Fn(usize) -> bool,
) -> Vec<String> {
    let count = rows.iter().map(|row| row.as_ref().len()).max().unwrap_or(0);
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.as_ref().get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let layout = Vec::from_iter((0..count).map(|column| (width(column), is_right(column))));
    let line = |row: &Row| {
        let cells =
            row.as_ref()
                .iter()
                .zip(&layout)
                .map(|(cell, &(width, is_right))| match is_right {
                    true => format!("{cell:>width$}  "),
                    false => format!("{cell:<width$}  "),
                });
        String::from_iter(cells).trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [["näme", "n", "last"], ["a", "100", ""]].map(|row| row.map(str::to_owned));
        assert_eq!(
            columns(&rows, |column| column == 1),
            ["näme    n  last", "a     100"]
        );
    }
}
