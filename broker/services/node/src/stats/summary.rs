//! Totals of a broker, for its runtime information.

use super::Rates;

/// Totals of a broker since its start, with rates.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    /// Messages stored since the start.
    pub put_messages: u64,
    /// Size of these messages. Unit: bytes.
    pub put_bytes: u64,
    /// Messages stored before the last midnight.
    pub put_today_morning: u64,
    /// Messages stored before the midnight before that.
    pub put_yesterday_morning: u64,
    /// Messages pulled since the start.
    pub get_messages: u64,
    /// Messages pulled before the last midnight.
    pub get_today_morning: u64,
    /// Messages pulled before the midnight before that.
    pub get_yesterday_morning: u64,
    /// Messages stored.
    pub put_rates: Rates,
    /// Pulls that returned messages.
    pub found_rates: Rates,
    /// Pulls that returned no message.
    pub missed_rates: Rates,
    /// All pulls.
    pub pull_rates: Rates,
    /// Messages pulled.
    pub transferred_rates: Rates,
}
