//! `--watch`: repeats a listing.

use std::time::Duration;

use clap::Args;
use raftmq_host::clock::{Clock, SystemClock};

use crate::context::{ConnectArgs, Context};
use crate::error::CliError;
use crate::moment::Moment;
use crate::output::{Output, Report, note};

/// Shortest and longest accepted pause. Unit: seconds.
const PAUSE_MIN: f64 = 0.1;
const PAUSE_MAX: f64 = 86_400.0;

/// Pause when none is given.
const PAUSE_DEFAULT: Duration = Duration::from_secs(2);

/// Arguments of every command that lists something.
#[derive(Debug, Args)]
pub(crate) struct ListingArgs {
    /// Repeat the list until Ctrl-C, every 2 seconds or at the given interval, such as 5s. In a terminal, each list
    /// replaces the previous one.
    #[arg(
        long,
        value_name = "DURATION",
        num_args = 0..=1,
        default_missing_value = "2",
        value_parser = parse_pause
    )]
    watch: Option<Duration>,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

fn parse_pause(text: &str) -> Result<Duration, String> {
    let with_unit =
        |_| humantime::parse_duration(text).map_or(f64::NAN, |pause| pause.as_secs_f64());
    let seconds = text.parse().unwrap_or_else(with_unit);
    if (PAUSE_MIN..=PAUSE_MAX).contains(&seconds) {
        return Ok(Duration::from_secs_f64(seconds));
    }
    Err("expected a duration such as 5s, at least 100ms; put names before this option".to_owned())
}

impl ListingArgs {
    /// Returns the pause between two listings.
    pub(crate) fn pause(&self) -> Duration {
        self.watch.unwrap_or(PAUSE_DEFAULT)
    }

    /// Prints the result of `ask`, once or repeatedly.
    pub(crate) async fn print<R: Report>(
        &self,
        mut ask: impl AsyncFnMut(&mut Context) -> Result<R, CliError>,
    ) -> Result<(), CliError> {
        let mut context = self.connect.context()?;
        let first = ask(&mut context).await?;
        if self.watch.is_none() {
            return context.print(&first);
        }
        let interrupted = tokio::signal::ctrl_c();
        tokio::pin!(interrupted);
        context.output.make_room()?;
        self.print_next(context.output, &first)?;
        loop {
            let next = async {
                tokio::time::sleep(self.pause()).await;
                context.cluster.refresh();
                ask(&mut context).await
            };
            let found = tokio::select! { biased;
                signal = &mut interrupted => return signal.map_err(CliError::signal),
                found = next => found,
            };
            match found {
                Ok(found) => self.print_next(context.output, &found)?,
                // It has worked before, so the error may be temporary.
                Err(error) => note(&format!("raftmq: {error}")),
            }
        }
    }

    fn print_next(&self, output: Output, report: &impl Report) -> Result<(), CliError> {
        let now = Moment(SystemClock.now_ms());
        let seconds = self.pause().as_secs_f64();
        let headline = format!("{now}, every {seconds} s until Ctrl-C");
        output.print_again(&headline, report)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        name: Option<String>,
        #[command(flatten)]
        listing: ListingArgs,
    }

    fn watch(line: &str) -> Result<(Option<Duration>, Option<String>), String> {
        let line = Line::try_parse_from(line.split(' ')).map_err(|error| error.to_string())?;
        Ok((line.listing.watch, line.name))
    }

    #[test]
    fn the_pause_may_be_left_out_and_is_no_name() {
        let seconds = |seconds| Some(Duration::from_secs_f64(seconds));
        assert_eq!(watch("x"), Ok((None, None)));
        assert_eq!(watch("x --watch 1m"), Ok((seconds(60.0), None)));
        assert_eq!(watch("x --watch"), Ok((seconds(2.0), None)));
        assert_eq!(
            watch("x a --watch 0.5"),
            Ok((seconds(0.5), Some("a".to_owned())))
        );
        assert_eq!(
            watch("x --watch=3 a"),
            Ok((seconds(3.0), Some("a".to_owned())))
        );
        assert!(
            watch("x --watch a")
                .unwrap_err()
                .contains("put names before this option")
        );
        for pause in ["0", "-1", "nan", "1e99"] {
            assert!(watch(&format!("x --watch={pause}")).is_err(), "{pause}");
        }
    }
}
