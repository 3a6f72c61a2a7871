//! What an import says: its progress, and its report.

use std::{
    fmt::{self, Display, Formatter},
    io::{self, Write as _},
    time::{Duration, Instant},
};

use raftmq_import::{Inventory, Report, Step};

use crate::progress::Progress;

pub(super) fn say(line: impl Display) {
    // It may have names and remarks of the old brokers.
    let is_order = |char: char| char.is_control() && char != '\n';
    let _ = writeln!(io::stderr(), "{}", line.to_string().replace(is_order, " "));
}

/// Returns a function that shows a bar for each step that takes a while.
pub(super) fn shown() -> impl FnMut(Step, u64, u64) {
    const STEP_BYTES: u64 = 4 << 20;
    const LONG_BYTES: u64 = 64 << 20;
    let mut present: Option<(Step, Progress, u64)> = None;
    move |step, done, all| match &mut present {
        Some((own, _, next)) if *own == step && done < *next => {}
        Some((own, bar, next)) if *own == step => {
            bar.show(done);
            *next = done + STEP_BYTES;
        }
        _ => {
            present = None;
            let is_long = all - done.min(all) >= LONG_BYTES;
            if is_long {
                say(format_args!("{} {} MiB", verb(step), (all - done) >> 20));
            }
            present = Some((step, Progress::new(done..all, is_long), done + STEP_BYTES));
        }
    }
}

fn verb(step: Step) -> &'static str {
    match step {
        Step::Read => "reading",
        Step::Copy => "copying",
        Step::Verify => "verifying",
        Step::Send => "sending",
    }
}

/// Like [`shown`], with a line now and then: several broker names share the terminal.
pub(super) fn logged(broker_name: &str) -> impl FnMut(Step, u64, u64) {
    const PAUSE: Duration = Duration::from_secs(10);
    let (mut said, mut mebibytes) = (Instant::now(), 0);
    move |step, done, all| {
        if std::mem::replace(&mut mebibytes, done >> 20) != done >> 20 && said.elapsed() >= PAUSE {
            said = Instant::now();
            say(format_args!(
                "{broker_name}: {}, {mebibytes} of {} MiB",
                verb(step),
                all >> 20
            ));
        }
    }
}

/// A report with its topics and groups.
pub(super) struct Itemised<'a>(pub(super) &'a Inventory);

impl Display for Itemised<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        for (topic, count) in &self.0.messages_by_topic {
            writeln!(f, "topic {}: {count} messages", topic.escape_debug())?;
        }
        for (group, lags) in &self.0.lag_by_group {
            for (topic, lag) in lags {
                let (group, topic) = (group.escape_debug(), topic.escape_debug());
                writeln!(f, "group {group}: {lag} messages behind in {topic}")?;
            }
        }
        Told(&self.0.report).fmt(f)
    }
}

pub(super) struct Told<'a>(pub(super) &'a Report);

impl Display for Told<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Report {
            topics,
            groups,
            consumer_offsets,
            messages,
            delayed_messages,
            timer_messages,
            users,
            log_folder,
            tables_folder,
            open_transactions,
            popped_messages,
            ..
        } = self.0;
        write!(
            f,
            "log: {log_folder}\nsettings: {tables_folder}; {topics} topics, {groups} groups, {users} users, {consumer_offsets} consumer offsets\n\
             messages: {messages}, which take {} MiB\n\
             pending: {delayed_messages} delayed, {timer_messages} timers, {open_transactions} transactions, {popped_messages} popped",
            self.0.bytes.div_ceil(1 << 20)
        )?;
        self.0
            .warnings
            .iter()
            .try_for_each(|warning| write!(f, "\nwarning: {warning}"))
    }
}
