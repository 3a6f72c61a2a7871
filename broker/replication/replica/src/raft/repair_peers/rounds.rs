//! Paces a repair that is tried until it succeeds.

use std::time::Duration;

use tokio::time::sleep;

/// Counts the rounds of a repair, and doubles the pause between them.
#[derive(Clone, Copy, Debug)]
pub struct Rounds {
    number: usize,
    pause: Duration,
    pause_max: Duration,
}

impl Rounds {
    /// Begins with round 0, which is followed by `pause`. No pause is longer than `pause_max`.
    #[must_use]
    pub const fn new(pause: Duration, pause_max: Duration) -> Self {
        Self {
            number: 0,
            pause,
            pause_max,
        }
    }

    /// Returns the number of the current round, from 0.
    #[must_use]
    pub fn number(&self) -> usize {
        self.number
    }

    /// Returns whether a failure of the current round is worth a log line: such lines become ever rarer.
    #[must_use]
    pub fn is_logged(&self) -> bool {
        self.number == 0 || self.number.is_power_of_two()
    }

    /// Waits for the next round.
    pub async fn wait(&mut self) {
        self.wait_at_most(Duration::MAX).await;
    }

    /// Waits for the next round, but no longer than `limit`.
    pub(crate) async fn wait_at_most(&mut self, limit: Duration) {
        sleep(self.pause.min(limit)).await;
        self.pause = (self.pause * 2).min(self.pause_max);
        self.number += 1;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pauses_double_up_to_their_maximum_and_log_lines_become_rarer() {
        let mut rounds = Rounds::new(Duration::from_secs(1), Duration::from_secs(5));
        let (mut pauses, mut logged) = (Vec::new(), Vec::new());
        for _ in 0..6 {
            logged.extend(rounds.is_logged().then(|| rounds.number()));
            let began = Instant::now();
            rounds.wait().await;
            pauses.push(began.elapsed().as_secs());
        }
        assert_eq!(pauses, [1, 2, 4, 5, 5, 5]);
        assert_eq!(logged, [0, 1, 2, 4]);
    }
}
