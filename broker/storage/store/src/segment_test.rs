//! Tests of segment files.

use super::*;

#[test]
fn names_are_twenty_digits_and_come_back() {
    assert_eq!(file_name(1_073_741_824), "00000000001073741824");
    assert_eq!(base_of("00000000001073741824"), Some(1_073_741_824));
    for other in [
        "vote",
        "0000000000107374182",
        "0000000000107374182x",
        "99999999999999999999",
    ] {
        assert_eq!(base_of(other), None, "{other}");
    }
}

#[test]
fn an_entry_that_reaches_across_a_multiple_begins_a_segment() {
    assert!(begins_segment(0, 10, 100));
    assert!(!begins_segment(10, 90, 100));
    assert!(begins_segment(10, 91, 100));
    assert!(begins_segment(100, 1, 100));
    assert!(!begins_segment(101, 99, 100));
}
