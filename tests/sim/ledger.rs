//! A record of what all processes of a simulation did to the replicated log: every entry applied, every entry that may
//! have been acknowledged, every vote that reached a disk. A contradiction is reported at once, even if no trace of it
//! is left in the end.
//!
//! In master-slave mode a slave may be promoted without its master. Then there are two logs with a common prefix, which
//! ends where the slave reported the end of its log (R9). After it, each log is checked by itself.

use std::{collections::BTreeMap, ops::RangeInclusive};

use bytes::Bytes;
use raftmq_host::process::AppliedEntry;
use raftmq_store::{EntryKind, LogId};

use super::{cost, net::HostId, vote_file::Vote};

/// Maximum number of reported problems; more of the same kind add nothing.
const PROBLEMS_MAX: usize = 20;

/// See the module documentation. Each rule has an id.
#[derive(Debug, Default)]
pub struct Ledger {
    /// Simulated time. Unit: ms.
    pub now_ms: u64,
    /// Applied entries by log and index.
    lines: BTreeMap<(usize, u64), Line>,
    /// Forks of the log. The first log has number 0, the first fork creates number 1.
    forks: Vec<Fork>,
    /// Number of the log that each node has; 0 if missing.
    logs: BTreeMap<HostId, usize>,
    /// Index of the last entry that each node has applied.
    reached: BTreeMap<HostId, u64>,
    /// Highest address of a payload that each node has applied.
    addresses: BTreeMap<HostId, u64>,
    /// For each node and index, the term of the last entry that it may have acknowledged.
    acknowledged: BTreeMap<HostId, BTreeMap<u64, u64>>,
    lacks: Vec<Lack>,
    /// The newest vote on the disk of each node.
    votes: BTreeMap<HostId, Vote>,
    /// Leader of each log and term, and the node on whose disk this was first found.
    leaders: BTreeMap<(usize, u64), (u64, HostId)>,
    /// Log and index of the newest applied membership, and whether it is a joint one.
    membership: Option<((usize, u64), bool)>,
    /// Number of guards whose end was checked.
    pub guards_ended: u64,
    /// Whether the payloads of applied entries are kept, to compare restores with.
    pub keeps_payloads: bool,
    /// Highest address at which the payload of an applied entry ends.
    pub end_physical: u64,
    problems: Vec<String>,
}

/// A log that branched off another one.
#[derive(Debug, Clone, Copy)]
struct Fork {
    /// Number of the original log.
    from: usize,
    /// Index of the first entry after the common prefix.
    index: u64,
    /// Physical offset of that entry.
    physical: u64,
}

/// The entry at an index, as the first process applied it.
#[derive(Debug, Clone)]
pub struct Line {
    pub term: u64,
    pub kind: EntryKind,
    /// Empty unless payloads are kept.
    pub payload: Bytes,
    /// Address of the payload; 0 if the entry has no commands.
    pub physical_offset: u64,
    crc: u32,
    node: HostId,
    /// Simulated time. Unit: ms.
    pub at_ms: u64,
}

/// An entry that a node may have acknowledged, and lacked when it began to vote again.
#[derive(Debug)]
struct Lack {
    node: HostId,
    log: usize,
    at_ms: u64,
    index: u64,
    term: u64,
}

impl Ledger {
    fn problem(&mut self, problem: String) {
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(problem);
        }
    }

    /// Records the promotion of a slave without its master. By its own account, its log ends before the entry `index`,
    /// at the physical offset `physical`.
    pub fn continue_alone(&mut self, (node, master): (HostId, HostId), index: u64, physical: u64) {
        // Entries that the master had not applied may exist only in the slave's log. After a restart, the master writes
        // other entries there before it learns that it was replaced.
        let reached = self.reached.get(&master).map_or(0, |last| last + 1);
        self.part(master, reached, 0);
        // This is the newest log, which other nodes get from now on.
        self.part(node, index, physical);
    }

    fn part(&mut self, node: HostId, index: u64, physical: u64) {
        let from = self.log_of(node);
        self.forks.push(Fork {
            from,
            index,
            physical,
        });
        self.logs.insert(node, self.forks.len());
    }

    /// Returns the numbers of all logs.
    pub fn logs(&self) -> RangeInclusive<usize> {
        0..=self.forks.len()
    }

    /// Returns the entry at an index of a log, if a process has applied it.
    pub fn entry(&self, log: usize, index: u64) -> Option<&Line> {
        self.lines.get(&(self.origin(log, index), index))
    }

    /// Returns the ledger of another group, whose log begins with this many entries of the first log here.
    pub fn beginning(&self, entries: u64) -> Self {
        let lines = self.lines.range(..(0, entries));
        Self {
            lines: lines.map(|(place, line)| (*place, line.clone())).collect(),
            ..Self::default()
        }
    }

    /// Returns the highest address of a payload that a node has applied.
    pub fn applied_address(&self, node: HostId) -> u64 {
        self.addresses.get(&node).copied().unwrap_or(0)
    }

    /// Returns the number of the log that a node has.
    pub fn log_of(&self, node: HostId) -> usize {
        self.logs.get(&node).copied().unwrap_or(0)
    }

    /// Returns the fork that created a log; `None` for the first one.
    fn fork(&self, log: usize) -> Option<&Fork> {
        self.forks.get(log.checked_sub(1)?)
    }

    /// Returns the number of the log that an entry of a node belongs to; before a fork, that is the original one.
    fn log_at(&self, node: HostId, index: u64) -> usize {
        self.origin(self.log_of(node), index)
    }

    fn origin(&self, mut log: usize, index: u64) -> usize {
        while let Some(fork) = self.fork(log).filter(|fork| index < fork.index) {
            log = fork.from;
        }
        log
    }

    /// Returns the entry at an index of a log, or of the log that it branched off.
    fn line(&self, mut log: usize, index: u64) -> Option<&Line> {
        loop {
            if let Some(line) = self.lines.get(&(log, index)) {
                return Some(line);
            }
            log = self.fork(log)?.from;
        }
    }

    /// R6: all processes apply the same entry at an index of a log, at all times. R9: a log forks only where that was
    /// announced.
    pub fn applied(&mut self, node: HostId, entry: &AppliedEntry<'_>) {
        let mut crc = crc32c::crc32c(entry.payload);
        crc = crc32c::crc32c_append(crc, &[entry.kind as u8]);
        crc = crc32c::crc32c_append(crc, &entry.physical_offset.to_le_bytes());
        let reached = self.reached.entry(node).or_default();
        *reached = entry.index.max(*reached);
        let address = self.addresses.entry(node).or_default();
        *address = entry.physical_offset.max(*address);
        let place = (self.log_at(node, entry.index), entry.index);
        // This is the offset of the payload; some entries have none.
        if let Some(fork) = self.fork(place.0).copied()
            && entry.physical_offset != 0
            && entry.physical_offset < fork.physical
        {
            let problem = format!(
                "R9: n{node} applies entry {} at {}, and its log was to go on at {}",
                entry.index, entry.physical_offset, fork.physical
            );
            self.problem(problem);
        }
        if entry.kind == EntryKind::Membership {
            self.note_membership(place, entry.payload);
        }
        let Some(line) = self.lines.get(&place) else {
            let end = entry.physical_offset + entry.payload.len() as u64;
            self.end_physical = self.end_physical.max(end);
            // The process does not pay for the copy.
            cost::aside(true);
            let payload = self
                .keeps_payloads
                .then(|| Bytes::copy_from_slice(entry.payload));
            cost::aside(false);
            let line = Line {
                term: entry.term,
                kind: entry.kind,
                payload: payload.unwrap_or_default(),
                physical_offset: entry.physical_offset,
                crc,
                node,
                at_ms: self.now_ms,
            };
            self.lines.insert(place, line);
            return;
        };
        if (line.term, line.crc) != (entry.term, crc) {
            let problem = format!(
                "R6: n{node} applies another entry at index {} at {} ms: term {} crc {crc:08x}; n{} \
                 applied term {} crc {:08x} at {} ms",
                entry.index, self.now_ms, entry.term, line.node, line.term, line.crc, line.at_ms,
            );
            self.problem(problem);
        }
    }

    fn note_membership(&mut self, place: (usize, u64), json: &[u8]) {
        if self.membership.is_some_and(|(newest, _)| newest >= place) {
            return;
        }
        // During a change there are two sets of voters, as in `[[1,2],[1,3]]`.
        let text = String::from_utf8_lossy(json);
        self.membership = Some((place, text.contains("],[")));
    }

    /// Whether the newest applied membership is a joint one.
    pub fn is_joint(&self) -> bool {
        self.membership.is_some_and(|(_, joint)| joint)
    }

    /// Records entries that a node may acknowledge from now on.
    pub fn acknowledgeable(&mut self, node: HostId, first: LogId, last: LogId) {
        let own = self.acknowledged.entry(node).or_default();
        for index in first.index..=last.index {
            own.insert(index, last.term);
        }
    }

    /// R7: a node that lost the end of its log votes again only when it has every entry that was committed with the
    /// help of its acknowledgement. `terms`: its current log, after `purged`.
    pub fn guard_ended(&mut self, node: HostId, purged: Option<u64>, terms: &BTreeMap<u64, u64>) {
        self.guards_ended += 1;
        let Some(own) = self.acknowledged.get(&node) else {
            return;
        };
        let (at_ms, log) = (self.now_ms, self.log_of(node));
        let missing = own
            .iter()
            .filter(|(index, term)| purged < Some(**index) && terms.get(index) != Some(term));
        let missing = missing.map(|(index, term)| Lack {
            node,
            log,
            at_ms,
            index: *index,
            term: *term,
        });
        self.lacks.extend(missing);
    }

    /// Records a vote on the disk of a node. R1: a term has one leader. R8: a node votes for one candidate per term,
    /// unless a quorum has voted for another one, and its term never decreases.
    pub fn voted(&mut self, node: HostId, vote: Vote) {
        let now_ms = self.now_ms;
        let follows = |before: Vote| {
            let same = before.node == vote.node;
            before.term < vote.term
                || before.term == vote.term && (same || vote.committed && !before.committed)
        };
        if let Some(before) = self.votes.insert(node, vote)
            && !follows(before)
        {
            self.problem(format!(
                "R8: n{node} votes {vote:?} at {now_ms} ms after {before:?}"
            ));
        }
        if !vote.committed {
            return;
        }
        let term = (self.log_of(node), vote.term);
        let (leader, found_at) = *(self.leaders.entry(term)).or_insert((vote.node, node));
        if leader != vote.node {
            self.problem(format!(
                "R1: {leader} (n{found_at}) and {} (n{node}) lead in term {} at {now_ms} ms",
                vote.node, vote.term
            ));
        }
    }

    /// Forgets a node's promises, after its disk was lost or replaced by an older copy. It gets the newest log.
    pub fn forget(&mut self, node: HostId) {
        self.votes.remove(&node);
        self.acknowledged.remove(&node);
        self.reached.remove(&node);
        self.addresses.remove(&node);
        self.logs.insert(node, self.forks.len());
    }

    /// Returns all violations. Entries that a node lacked at the end of its guard may have been committed later, so
    /// they are checked only here.
    pub fn take_problems(&mut self) -> Vec<String> {
        let mut problems = std::mem::take(&mut self.problems);
        let committed = |lack: &&Lack| {
            let line = self.line(lack.log, lack.index);
            line.map(|line| line.term) == Some(lack.term)
        };
        let lacks = self.lacks.iter().filter(committed).take(PROBLEMS_MAX);
        problems.extend(lacks.map(|lack| {
            let Lack {
                node,
                at_ms,
                index,
                term,
                ..
            } = lack;
            format!(
                "R7: n{node} votes again at {at_ms} ms without index {index} of term {term}, which \
                 it acknowledged and which is committed"
            )
        }));
        self.lacks.clear();
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64, payload: &[u8]) -> AppliedEntry<'_> {
        AppliedEntry {
            index,
            term,
            kind: EntryKind::Normal,
            payload,
            physical_offset: 100 * index,
        }
    }

    fn id(term: u64, index: u64) -> LogId {
        LogId {
            term,
            node: 0,
            index,
        }
    }

    fn vote(term: u64, node: u64, committed: bool) -> Vote {
        Vote {
            term,
            node,
            committed,
        }
    }

    #[test]
    fn another_entry_at_an_index_is_found_with_its_node_and_time() {
        let mut ledger = Ledger::default();
        ledger.applied(1, &entry(7, 2, b"a"));
        ledger.applied(2, &entry(7, 2, b"a"));
        assert_eq!(ledger.take_problems(), Vec::<String>::new());
        ledger.now_ms = 50;
        for other in [
            entry(7, 2, b"b"),
            entry(7, 3, b"a"),
            AppliedEntry {
                kind: EntryKind::Membership,
                ..entry(7, 2, b"a")
            },
            AppliedEntry {
                physical_offset: 1,
                ..entry(7, 2, b"a")
            },
        ] {
            ledger.applied(3, &other);
            let problems = ledger.take_problems();
            assert_eq!(problems.len(), 1, "{other:?}");
            let begin = "R6: n3 applies another entry at index 7 at 50 ms";
            assert!(problems[0].starts_with(begin), "{problems:?}");
        }
    }

    #[test]
    fn a_log_that_goes_on_as_another_one_parts_from_it_where_that_was_said() {
        let mut ledger = Ledger::default();
        let apply = |ledger: &mut Ledger, node, index, payload: &[u8]| {
            ledger.applied(node, &entry(index, 1, payload));
            ledger.take_problems().len()
        };
        for node in [1, 2] {
            assert_eq!(apply(&mut ledger, node, 6, b"a"), 0);
        }
        assert_eq!(apply(&mut ledger, 1, 7, b"a"), 0);
        assert_eq!(apply(&mut ledger, 1, 8, b"a"), 0);
        ledger.continue_alone((2, 1), 8, 800);
        assert_eq!(apply(&mut ledger, 2, 7, b"other"), 1, "before the fork");
        assert_eq!(apply(&mut ledger, 2, 8, b"other"), 0);
        // A node with a new disk has the later log.
        ledger.forget(3);
        assert_eq!(apply(&mut ledger, 3, 7, b"a"), 0);
        assert_eq!(apply(&mut ledger, 3, 8, b"a"), 1);
        assert_eq!(apply(&mut ledger, 3, 8, b"other"), 0);
        // The former master has not heard of the promotion.
        assert_eq!(apply(&mut ledger, 1, 8, b"other"), 1);
        assert_eq!(apply(&mut ledger, 1, 9, b"a"), 0);
        assert_eq!(apply(&mut ledger, 2, 9, b"b"), 0);
        for (node, vote) in [(1, vote(5, 1, true)), (2, vote(5, 2, true))] {
            ledger.voted(node, vote);
        }
        assert_eq!(ledger.take_problems(), Vec::<String>::new());
        // It had more entries when it reported the end of its log.
        ledger.continue_alone((2, 1), 10, 1_100);
        assert_eq!(apply(&mut ledger, 2, 10, b"other"), 1);
    }

    #[test]
    fn two_leaders_of_a_term_are_found_and_two_candidates_are_none() {
        let mut ledger = Ledger::default();
        for (node, vote) in [
            (1, vote(5, 1, false)),
            (2, vote(5, 2, false)),
            (1, vote(5, 1, true)),
            (3, vote(5, 1, true)),
            (2, vote(5, 1, true)),
            (2, vote(6, 2, true)),
        ] {
            ledger.voted(node, vote);
        }
        assert_eq!(ledger.take_problems(), Vec::<String>::new());
        ledger.voted(4, vote(5, 2, true));
        let problems = ledger.take_problems();
        assert_eq!(problems.len(), 1);
        assert!(problems[0].starts_with("R1: 1 (n1) and 2 (n4) lead in term 5"));
    }

    #[test]
    fn a_second_vote_in_a_term_and_a_term_that_falls_are_found_unless_the_disk_is_another() {
        for second in [vote(5, 2, false), vote(4, 1, true)] {
            let mut ledger = Ledger::default();
            ledger.voted(1, vote(5, 1, false));
            ledger.voted(1, second);
            assert_eq!(ledger.take_problems().len(), 1, "{second:?}");
            ledger.voted(2, vote(5, 1, false));
            ledger.forget(2);
            ledger.voted(2, second);
            assert_eq!(ledger.take_problems(), Vec::<String>::new());
        }
    }

    #[test]
    fn a_node_that_votes_again_without_what_it_acknowledged_is_found_once_that_is_committed() {
        let has = |upto| (0..=upto).map(|index| (index, 2)).collect();
        let mut ledger = Ledger::default();
        ledger.acknowledgeable(1, id(2, 0), id(2, 9));
        for index in 0..6 {
            ledger.applied(2, &entry(index, 2, b""));
        }
        ledger.guard_ended(1, None, &has(5));
        assert_eq!(
            ledger.take_problems(),
            Vec::<String>::new(),
            "6 is not committed"
        );
        ledger.guard_ended(1, None, &has(5));
        ledger.applied(2, &entry(6, 2, b""));
        assert_eq!(ledger.take_problems().len(), 1, "6 is committed later");
        // Entries covered by a snapshot count as present.
        ledger.guard_ended(1, Some(6), &BTreeMap::new());
        assert_eq!(ledger.take_problems(), Vec::<String>::new());
        // An entry of another leader is not the acknowledged one.
        ledger.guard_ended(1, None, &BTreeMap::from([(6, 1)]));
        assert_eq!(ledger.take_problems().len(), 7);
    }

    #[test]
    fn a_membership_of_two_sets_is_a_change_under_way() {
        let mut ledger = Ledger::default();
        for (index, json, joint) in [
            (1, r#"{"configs":[[1,2],[2,3]],"nodes":{}}"#, true),
            (3, r#"{"configs":[[1,2]],"nodes":{}}"#, false),
            (2, r#"{"configs":[[1,2],[2,3]],"nodes":{}}"#, false),
        ] {
            let membership = AppliedEntry {
                kind: EntryKind::Membership,
                ..entry(index, 1, json.as_bytes())
            };
            ledger.applied(1, &membership);
            assert_eq!(ledger.is_joint(), joint, "{index}");
        }
    }
}
