//! Durations and sizes as arguments. Each can be written with a unit, such as `90s` or `10KiB`. Some options also take a
//! plain number, in the unit that their help names.

use std::{ops::RangeInclusive, time::Duration};

/// Returns a parser of a duration that is a whole number of `unit`s within `range`.
pub fn duration_in(
    unit: Duration,
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| {
        let with_unit = || {
            let nanos = humantime::parse_duration(text).ok()?.as_nanos();
            u64::try_from(nanos / unit.as_nanos())
                .ok()
                .filter(|_| nanos.is_multiple_of(unit.as_nanos()))
        };
        let step = humantime::format_duration(unit);
        let count = text
            .parse()
            .ok()
            .or_else(with_unit)
            .filter(|count| range.contains(count));
        count.ok_or_else(|| {
            format!(
                "expected a duration such as 90s or 2d: {}, in steps of {step}",
                limits(&range)
            )
        })
    }
}

/// Returns a parser of a size that is a whole number of `unit`s within `range`. Unit: bytes.
pub fn size_in(
    unit: u64,
    range: RangeInclusive<u64>,
) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| {
        let with_unit = || {
            let bytes = parse_size::parse_size(text).ok()?;
            bytes.is_multiple_of(unit).then_some(bytes / unit)
        };
        let count = text
            .parse()
            .ok()
            .or_else(with_unit)
            .filter(|count| range.contains(count));
        count.ok_or_else(|| {
            format!(
                "expected a size such as 4KiB or 10MiB: {}, in steps of {unit} B",
                limits(&range)
            )
        })
    }
}

fn limits(range: &RangeInclusive<u64>) -> String {
    match range.end() {
        &u64::MAX => format!("at least {} steps", range.start()),
        end => format!("{} to {end} steps", range.start()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_has_a_unit_or_that_of_its_option() {
        let days = duration_in(Duration::from_hours(24), 1..=30);
        assert_eq!(
            ["7", "7d", "1w", "168h"].map(&days),
            [Ok(7), Ok(7), Ok(7), Ok(7)]
        );
        assert!(
            ["0", "31d", "36h", "-1", "soon", ""]
                .map(&days)
                .iter()
                .all(Result::is_err)
        );
        let mebibytes = size_in(1 << 20, 0..=u64::MAX);
        assert_eq!(
            ["100", "100MiB", "1GiB"].map(&mebibytes),
            [Ok(100), Ok(100), Ok(1_024)]
        );
        assert!(mebibytes("1KiB").is_err());
    }
}
