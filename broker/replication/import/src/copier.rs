//! Keeps the new log equal to what a survey has found in RocketMQ's.

use std::collections::BTreeSet;

use crate::{
    catalog::Catalog,
    error::ImportError,
    java::batch::each_message,
    records::{Cursor, Records},
    session::{Progress, Step},
    survey::is_message,
    verify::Verifier,
    writer::Writer,
};

#[derive(Debug)]
pub(crate) struct Copier {
    pub(crate) writer: Writer,
    /// How far this process has copied.
    pub(crate) at: Cursor,
    /// The topics at the last look.
    pub(crate) catalog: Catalog,
    verifier: Verifier,
    /// Topics that are to be copied again, and how far that has come.
    repair: Option<(BTreeSet<String>, Cursor)>,
}

impl Copier {
    pub(crate) fn new(writer: Writer, at: Cursor) -> Self {
        Self {
            writer,
            at,
            catalog: Catalog::default(),
            verifier: Verifier::default(),
            repair: None,
        }
    }

    /// Returns the lowest address that is still to be read.
    pub(crate) fn needs(&self) -> u64 {
        self.repair.as_ref().map_or(self.at, |(_, at)| *at).address
    }

    /// Copies up to an address, and reads it back. `is_wanted` says that of a topic's queue that the catalog lacks.
    pub(crate) fn copy(
        &mut self,
        (log, until): (&dyn Records, u64),
        is_wanted: &dyn Fn(&str) -> bool,
        progress: Progress<'_>,
    ) -> Result<(), ImportError> {
        let (catalog, writer) = (&self.catalog, &mut self.writer);
        let mut pass = |at: &mut Cursor, until: u64, only: Option<&BTreeSet<String>>| {
            let from = at.address;
            log.walk(at, until, &mut |address, record| {
                progress(Step::Copy, address - from, until - from);
                let topic = record.topic();
                let shift = match catalog.run(topic, record.queue_id()) {
                    _ if only.is_some_and(|only| !only.contains(topic)) => None,
                    Some(run) => (address >= run.first_address).then(|| run.shift_at(address)),
                    None => is_wanted(topic).then_some(0),
                };
                match shift.filter(|_| is_message(&record)) {
                    Some(shift) => each_message(record, |message| writer.copy(&message, shift)),
                    None => Ok(()),
                }
            })
        };
        if let Some((topics, at)) = &mut self.repair {
            pass(at, self.at.address, Some(topics))?;
        }
        self.repair = None;
        pass(&mut self.at, until, None)?;
        self.writer.flush()?;
        let machine = self.writer.restorer.machine();
        let (start, end) = (machine.log().min_physical(), machine.log().max_physical());
        self.verifier.advance(machine, &self.catalog, &mut |at| {
            progress(Step::Verify, at - start, end - start);
        })
    }

    /// Copies up to the address at which the catalog was made, and compares each queue. A topic that differs, as one
    /// that was created again does, is deleted and copied again. Returns one for which that does not help.
    pub(crate) fn match_catalog(
        &mut self,
        (log, until): (&dyn Records, u64),
        progress: Progress<'_>,
    ) -> Result<Option<String>, ImportError> {
        self.copy((log, until), &|_| false, progress)?;
        let (differing, mut from) = (self.differing()?, self.at.address);
        if differing.is_empty() {
            return Ok(None);
        }
        for name in &differing {
            let topic = &self.catalog.topics[name];
            // Only the first checkpoint can make a queue begin elsewhere.
            if topic.runs.values().any(|run| run.first > 0) {
                return Ok(Some(name.clone()));
            }
            let used = topic.runs.values().filter(|run| run.next > 0);
            from = used.fold(from, |from, run| from.min(run.first_address));
        }
        if from < log.start().address {
            return Ok(differing.into_iter().next());
        }
        for name in &differing {
            self.writer.empty(self.catalog.topics[name].widened())?;
            self.verifier.forget(name);
        }
        let at = match from < self.at.address {
            true => Cursor::at(log.file_of(from).start),
            false => self.at,
        };
        self.repair = Some((differing, at));
        self.copy((log, until), &|_| false, progress)?;
        Ok(self.differing()?.pop_first())
    }

    fn differing(&self) -> Result<BTreeSet<String>, ImportError> {
        (self.verifier).differing(self.writer.restorer.machine(), &self.catalog)
    }
}
