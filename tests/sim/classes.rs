//! Classes of faults beyond those of every run. Each can be switched on and off by itself.

use super::random::Random;

/// A class of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Calls are cancelled at any time: clients close connections in the middle of a request, administrators in the
    /// middle of a leadership transfer.
    Drops,
    /// Membership changes are cancelled at any time.
    DroppedChanges,
    /// The group grows to five and shrinks again.
    Members,
    /// Ids of removed nodes are reused, with empty disks.
    Returns,
    /// The group is formed by an administrator and names the disks of its nodes.
    Formed,
    /// A disk reports unsynced data as synced, and then loses power.
    Lies,
    /// One copy of a vote, of hints or of marks is damaged.
    Copies,
    /// One checkpoint of one node is damaged.
    Checkpoints,
    /// The same position of the log is damaged on two of three nodes.
    SamePlace,
    /// A node is down while the others delete entries that it lacks or has damaged.
    LongDown,
    /// The disk of a node is replaced by an older copy of itself.
    OlderDisk,
    /// Sends are acknowledged before they are synced, and single machines lose power.
    Async,
    /// Snapshots are sent in many parts.
    Parts,
    /// Clocks run at half or twice the speed of others.
    Drift,
    /// Ports refuse connections for a moment although the process is alive.
    Refused,
    /// A leadership transfer fails because its target dies, while clients query the leader.
    FailedTransfer,
    /// A leader that was replaced is elected again at once, while clients query it.
    Relapse,
    /// Connections between brokers are full or silent, and those to name servers have small buffers.
    Links,
    /// After a pause, a process finds that its clock has advanced by the whole pause, as after SIGSTOP. Otherwise its
    /// clock has stood still, as on a suspended machine.
    Resumed,
    /// A member is wiped and comes back under its id.
    Wiped,
    /// Copies of all disks are started on other machines.
    Cloned,
    /// One node deletes messages that the others keep, and then leads.
    UnevenPurge,
    /// The brokers have an archive, whose bucket fails.
    Archive,
}

/// Every class with its name, and whether it is on by default. A new class, or one that has found a defect, may be off
/// for a while.
pub const CLASSES: [(Class, &str, bool); 23] = [
    (Class::Drops, "drops", true),
    (Class::DroppedChanges, "dropped-changes", true),
    (Class::Members, "members", true),
    (Class::Returns, "returns", true),
    (Class::Formed, "formed", true),
    (Class::Lies, "lies", true),
    (Class::Copies, "copies", true),
    (Class::Checkpoints, "checkpoints", true),
    (Class::SamePlace, "same-place", true),
    (Class::LongDown, "long-down", true),
    (Class::OlderDisk, "older-disk", true),
    (Class::Async, "async", true),
    (Class::Parts, "parts", true),
    (Class::Drift, "drift", true),
    (Class::Refused, "refused", true),
    (Class::FailedTransfer, "failed-transfer", true),
    (Class::Relapse, "relapse", true),
    (Class::Links, "links", true),
    (Class::Resumed, "resumed", true),
    (Class::Wiped, "wiped", true),
    (Class::Cloned, "cloned", true),
    (Class::UnevenPurge, "uneven-purge", true),
    (Class::Archive, "archive", true),
];

/// Separates the random choice of classes from everything else that a seed decides.
const SALT: u64 = 0x0c1a_55e5;

/// A set of classes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Classes {
    members: u32,
    /// Whether every run has all of the classes, instead of a random selection.
    always: bool,
}

impl Classes {
    /// Parses a list of names, separated by commas; every run then has all of them. With `all` or
    /// `none`, and without a text (the default classes), each run has a random half of the set.
    ///
    /// # Panics
    /// When a name is unknown.
    #[must_use]
    pub fn chosen(text: Option<&str>) -> Self {
        let mut chosen = Self::default();
        match text {
            None => chosen.take(|(_, _, on)| *on),
            Some("none") => {}
            Some("all") => chosen.take(|_| true),
            Some(names) => {
                chosen.always = true;
                for name in names.split(',') {
                    let before = chosen.members;
                    chosen.take(|(_, known, _)| *known == name);
                    assert!(before != chosen.members, "no class is called {name}");
                }
            }
        }
        chosen
    }

    fn take(&mut self, wanted: impl Fn(&(Class, &str, bool)) -> bool) {
        for row in CLASSES.iter().filter(|row| wanted(row)) {
            self.members |= 1 << row.0 as u32;
        }
    }

    /// Returns the classes of the run with this seed. Each is chosen independently of the others.
    #[must_use]
    pub fn of_life(self, seed: u64) -> Self {
        let mut random = Random::new(seed ^ SALT);
        let drawn = random.number() as u32;
        Self {
            members: if self.always {
                self.members
            } else {
                self.members & drawn
            },
            always: true,
        }
    }

    /// Returns the classes that a master with its slaves tolerates: no other broker can take over, and whatever the
    /// master loses is lost.
    #[must_use]
    pub fn of_slaves(self) -> Self {
        let borne = [
            Class::Drops,
            Class::Copies,
            Class::Parts,
            Class::Drift,
            Class::Refused,
            Class::Resumed,
            Class::Archive,
        ];
        let borne = borne
            .into_iter()
            .fold(0, |all, class| all | (1 << class as u32));
        Self {
            members: self.members & borne,
            ..self
        }
    }

    /// Whether a class is in the set.
    #[must_use]
    pub fn has(self, class: Class) -> bool {
        self.members & (1 << class as u32) != 0
    }
}

#[test]
fn classes_are_chosen_by_name_and_each_life_has_some_of_all() {
    let some = Classes::chosen(Some("drift,lies"));
    assert!(some.has(Class::Drift) && some.has(Class::Lies) && !some.has(Class::Drops));
    assert_eq!(some.of_life(7).members, some.members);
    assert_eq!(Classes::chosen(Some("none")).members, 0);
    let all = Classes::chosen(Some("all"));
    let lives = (0..100).filter(|seed| all.of_life(*seed).has(Class::Relapse));
    assert!((30..70).contains(&lives.count()));
    let borne = all.of_slaves();
    assert!(borne.has(Class::Drift) && !borne.has(Class::Async) && !borne.has(Class::Members));
}
