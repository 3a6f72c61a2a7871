//! Imports of folders that these tests write. They have the cases that real brokers leave only by accident;
//! `tests/e2e/java_import.py` imports the folders of real ones.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::{BufMut as _, BytesMut};
use raftmq_remoting::{
    message::{MessageRecord, MessageView},
    name,
    properties::Properties,
    sys_flag::TRANSACTION_COMMIT,
};
use raftmq_replica::{restore::Destination, survivor::Place};
use raftmq_state::visit_records;
use raftmq_store::{FORMAT_VERSION, Identity, LogConfig, RealDisk};
use tempfile::TempDir;

use crate::{Import, ImportError, LeaderState, Options, Receiver, Report, Target};

const FILE_BYTES: usize = 1_000;
const NOW_MS: u64 = 1_800_000_000_000;

/// The folder of a DLedger member.
#[derive(Clone)]
struct Folder {
    root: PathBuf,
    log: Vec<u8>,
    next_index: u64,
    term: i64,
}

fn message(topic: &str, queue_offset: u64, key: &str, more: &[(&str, &str)]) -> MessageRecord {
    MessageRecord {
        topic: topic.to_owned(),
        queue_offset,
        store_timestamp_ms: NOW_MS,
        body: key.as_bytes().to_vec().into(),
        properties: [("UNIQ_KEY", key)]
            .iter()
            .chain(more)
            .copied()
            .collect::<Properties>(),
        ..MessageRecord::default()
    }
}

fn waiting(topic: &str, queue_offset: u64, key: &str, more: &[(&str, &str)]) -> MessageRecord {
    message(
        topic,
        queue_offset,
        key,
        &[&[("REAL_TOPIC", "T"), ("REAL_QID", "0")], more].concat(),
    )
}

impl Folder {
    fn new(dir: &TempDir, id: &str) -> Self {
        let folder = Self {
            root: dir.path().join(id),
            log: Vec::new(),
            next_index: 0,
            term: 1,
        };
        folder.write(
            "config/topics.json",
            r#"{"topicConfigTable":{"T":{"topicName":"T","readQueueNums":1,"writeQueueNums":1}}}"#,
        );
        folder
    }

    fn twin(&self, dir: &TempDir, id: &str) -> Self {
        Self {
            root: Self::new(dir, id).root,
            ..self.clone()
        }
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let id = self.root.file_name().unwrap().to_str().unwrap();
        let path = self
            .root
            .join(name.replace("dledger/", &format!("dledger-{id}/")));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    fn append(&mut self, message: &MessageRecord) -> &mut Self {
        let mut record = BytesMut::new();
        message.encode(&mut record).unwrap();
        let left = FILE_BYTES - self.log.len() % FILE_BYTES;
        if 48 + record.len() + 8 > left {
            self.log.put_u64(0xFFFF_FFFF << 32 | left as u64);
            self.log.put_bytes(0, left - 8);
        }
        let address = self.log.len() as u64;
        for field in [
            1 << 32 | (48 + record.len() as u64),
            self.next_index,
            self.term.cast_unsigned(),
            address,
            0,
            record.len() as u64,
        ] {
            self.log.put_u64(field);
        }
        self.log.put_slice(&record);
        self.next_index += 1;
        self
    }

    fn send(&mut self, offsets: std::ops::Range<u64>) -> &mut Self {
        for offset in offsets {
            self.append(&message(
                "T",
                offset,
                &format!("{offset} of term {}", self.term),
                &[],
            ));
        }
        self
    }

    /// Writes the log, and says that all of it is committed if `commits`.
    fn save(&self, commits: bool) -> PathBuf {
        for (number, part) in self.log.chunks(FILE_BYTES).enumerate() {
            let mut part = part.to_vec();
            part.resize(FILE_BYTES, 0);
            self.write(&format!("dledger/data/{:020}", number * FILE_BYTES), part);
        }
        if commits {
            self.write(
                "dledger/checkpoint",
                format!("committedIndex={}\n", self.next_index - 1),
            );
        }
        self.root.clone()
    }
}

fn options(folders: &[PathBuf]) -> Options {
    Options {
        folders: folders.to_vec(),
        group_size: 2 * folders.len() - 1,
        without: Vec::new(),
        delays_ms: vec![1_000],
        accepts_loss: false,
    }
}

fn target(root: &Path) -> Target {
    let log = LogConfig {
        segment_bytes: 1 << 20,
        preallocate_bytes: 0,
        ..LogConfig::new(root.join("commitlog"))
    };
    let identity = Identity {
        cluster: "c".to_owned(),
        group: "g".to_owned(),
        node_id: 1,
        incarnation: String::new(),
        format_version: FORMAT_VERSION,
    };
    let place = Place {
        root: root.to_owned(),
        log,
    };
    let destination = Destination {
        place,
        identity,
        keeps_id: false,
        address: "127.0.0.1:1".to_owned(),
    };
    Target {
        disk: Arc::new(RealDisk),
        destination,
        store_host: None,
    }
}

fn begin(options: Options, root: &Path) -> Result<Import, ImportError> {
    Import::begin(options, target(root))
}

fn finish(mut import: Import) -> Result<Report, ImportError> {
    let report = import.complete(&LeaderState::default(), &mut |_, _, _| {})?;
    import.form_group(|| "fresh".to_owned()).map(|()| report)
}

fn import(options: Options) -> Result<Report, ImportError> {
    finish(begin(options, TempDir::new().unwrap().path())?)
}

fn refusal(options: Options) -> String {
    import(options).unwrap_err().to_string()
}

#[test]
fn the_log_with_the_highest_term_wins_although_another_is_longer() {
    let dir = TempDir::new().unwrap();
    let mut deposed = Folder::new(&dir, "n0");
    let mut successor = deposed.send(5..25).twin(&dir, "n1");
    deposed.send(25..35);
    successor.term = 2;
    successor.send(25..27);
    let folders = [deposed.save(false), successor.save(false)];
    // Its retention has gone further.
    fs::remove_file(folders[1].join(format!("dledger-n1/data/{:020}", 0))).unwrap();
    let report = import(options(&folders)).unwrap();
    assert_eq!(
        (report.messages, Path::new(&report.log_folder)),
        (22, &*folders[1])
    );
    assert!(
        refusal(Options {
            group_size: 3,
            ..options(&folders[..1])
        })
        .contains("at least 2")
    );
    assert!(
        refusal(options(&[folders[0].clone(), folders[0].clone()])).contains("different members")
    );
}

#[test]
fn term_minus_one_is_the_oldest() {
    let dir = TempDir::new().unwrap();
    let mut first = Folder::new(&dir, "n0");
    first.term = -1;
    let mut successor = first.send(0..2).twin(&dir, "n1");
    successor.term = 1;
    successor.send(2..4);
    for commits in [false, true] {
        let folders = [first.save(commits), successor.save(commits)];
        assert_eq!(import(options(&folders)).unwrap().messages, 4);
    }
}

#[test]
fn members_of_different_groups_are_refused() {
    let dir = TempDir::new().unwrap();
    let folders = [
        Folder::new(&dir, "n0").send(0..3).save(true),
        Folder::new(&dir, "n1").send(7..12).save(true),
    ];
    assert!(refusal(options(&folders)).contains("different groups"));
}

#[test]
fn damage_is_refused_with_its_file_unless_it_is_a_torn_end() {
    let dir = TempDir::new().unwrap();
    let mut folder = Folder::new(&dir, "n0");
    folder.send(0..20);
    let (intact, last_body) = (folder.log.clone(), folder.log.len() - 30);
    folder.log[last_body] ^= 1;
    assert_eq!(import(options(&[folder.save(false)])).unwrap().messages, 19);
    assert!(refusal(options(&[folder.save(true)])).contains("has lost the committed entry 19"));
    folder.log.clone_from(&intact);
    folder.log[FILE_BYTES + 48 + 90] ^= 1;
    let second = format!("dledger-n0/data/{FILE_BYTES:020}");
    assert!(refusal(options(&[folder.save(true)])).contains(&format!(
        "{second}: the log cannot be read at physical offset 1000"
    )));
    fs::remove_file(folder.root.join(second)).unwrap();
    assert!(
        refusal(options(&[folder.root]))
            .contains("offset 1000: the file with that offset is missing")
    );
}

#[test]
fn a_queue_is_imported_from_its_last_beginning_and_never_with_an_offset_twice() {
    let dir = TempDir::new().unwrap();
    let mut folder = Folder::new(&dir, "n0");
    let report = import(options(&[folder.send(3..9).send(0..2).save(true)])).unwrap();
    assert_eq!(report.messages, 2);
    assert!(report.warnings[0].starts_with("6 messages of T are left out"));
    let folders = [folder.send(1..2).save(true)];
    assert!(refusal(options(&folders)).contains("T: in queue 0, offset 1 follows 1"));
    assert_eq!(
        import(Options {
            without: vec!["T".to_owned()],
            ..options(&folders)
        })
        .unwrap()
        .messages,
        0
    );
}

#[test]
fn a_torn_table_is_replaced_by_its_backup() {
    let dir = TempDir::new().unwrap();
    let mut folder = Folder::new(&dir, "n0");
    let folders = [folder.send(0..3).save(true)];
    folder.write("config/consumerOffset.json", r#"{"offsetTable":{"T@g":{0:"#);
    assert!(refusal(options(&folders)).contains("consumerOffset.json"));
    folder.write(
        "config/consumerOffset.json.bak",
        r#"{"offsetTable":{"T@g":{0:2,9:1},"gone@g":{0:1}}}"#,
    );
    assert_eq!(import(options(&folders)).unwrap().consumer_offsets, 1);
}

#[test]
fn work_whose_result_is_in_the_log_is_done_whatever_the_saved_progress_says() {
    let dir = TempDir::new().unwrap();
    let mut folder = Folder::new(&dir, "n0");
    let due = [("TIMER_OUT_MS", "1900000000000")];
    let rolled = [due[0], ("TIMER_ROLL_TIMES", "1")];
    let checked = [("TRANSACTION_CHECK_TIMES", "1")];
    let committed = MessageRecord {
        sys_flag: TRANSACTION_COMMIT,
        ..message("T", 2, "committed", &[])
    };
    let op = MessageRecord {
        body: "1,".into(),
        ..message(name::TRANSACTION_OP_TOPIC, 0, "op", &[])
    };
    let records = [
        waiting(name::SCHEDULE_TOPIC, 0, "delivered", &[]),
        waiting(name::SCHEDULE_TOPIC, 1, "delayed", &[]),
        waiting("T", 0, "delivered", &[]),
        waiting(name::TIMER_TOPIC, 0, "fired", &due),
        waiting(name::TIMER_TOPIC, 1, "rolled", &due),
        waiting(name::TIMER_TOPIC, 2, "recalled", &due),
        waiting(
            name::TIMER_TOPIC,
            3,
            "recalled",
            &[due[0], ("TIMER_DEL_UNIQKEY", "T+recalled")],
        ),
        waiting(name::TIMER_TOPIC, 4, "rolled", &rolled),
        waiting("T", 1, "fired", &due),
        waiting(name::TRANSACTION_HALF_TOPIC, 0, "committed", &[]),
        waiting(name::TRANSACTION_HALF_TOPIC, 1, "rolled back", &[]),
        waiting(name::TRANSACTION_HALF_TOPIC, 2, "open", &[]),
        waiting(name::TRANSACTION_HALF_TOPIC, 3, "rolled back", &checked),
        waiting(name::TRANSACTION_HALF_TOPIC, 4, "open", &checked),
        committed,
        waiting(name::TRANSACTION_HALF_TOPIC, 5, "committed", &checked),
        op,
    ];
    for record in &records {
        folder.append(record);
    }
    let report = import(options(&[folder.save(true)])).unwrap();
    assert_eq!(
        (
            report.messages,
            report.delayed_messages,
            report.timer_messages,
            report.open_transactions
        ),
        (3, 1, 1, 1)
    );
}

#[test]
fn a_pop_is_in_flight_until_it_is_acknowledged_or_revived() {
    const REVIVE: &str = "rmq_sys_REVIVE_LOG_c";
    let dir = TempDir::new().unwrap();
    let mut folder = Folder::new(&dir, "n0");
    let note = |(topic, offset), tag, fields: &str| MessageRecord {
        body: format!(r#"{{"c":"g","t":"T","q":0,"pt":5,"it":9,{fields}}}"#).into(),
        ..message(
            topic,
            offset,
            "note",
            &[
                ("TAGS", tag),
                ("REAL_TOPIC", REVIVE),
                ("TIMER_OUT_MS", "14"),
            ],
        )
    };
    folder.send(0..9);
    folder.append(&note((name::TIMER_TOPIC, 0), "ack", r#""so":0,"ao":1"#));
    folder.append(&note(
        (name::TIMER_TOPIC, 1),
        "ck",
        r#""so":0,"n":5,"bm":4,"d":[0,1,2,3,5]"#,
    ));
    folder.append(&note(
        (name::TIMER_TOPIC, 2),
        "bAck",
        r#""so":0,"ao":0,"aol":[3]"#,
    ));
    folder.append(&note((REVIVE, 0), "ck", r#""so":6,"n":1,"bm":0"#));
    folder.append(&note((REVIVE, 1), "ck", r#""so":7,"n":2,"bm":0"#));
    let offsets = format!(
        r#"{{"offsetTable":{{"T@g":{{0:8}},"{REVIVE}@CID_RMQ_SYS_REVIVE_GROUP":{{0:0}}}}}}"#
    );
    folder.write("config/consumerOffset.json", offsets);
    // 0, 5 and 7; the saved offset is not past 8.
    assert_eq!(
        import(options(&[folder.save(true)]))
            .unwrap()
            .popped_messages,
        3
    );
    // RocketMQ has only just passed this one, and the log has no retry of it yet.
    let recent = NOW_MS.to_string();
    let checkpoint = format!(r#"{{"c":"g","t":"T","q":0,"pt":{recent},"it":9,"so":4,"n":1}}"#);
    folder.append(&MessageRecord {
        body: checkpoint.into(),
        ..note((REVIVE, 0), "ck", "")
    });
    let popped = |folder: &Folder| {
        import(options(&[folder.save(true)]))
            .unwrap()
            .popped_messages
    };
    assert_eq!(popped(&folder), 4);
    folder.append(&message("%RETRY%g_T", 0, "4", &[("1ST_POP_TIME", &recent)]));
    assert_eq!(popped(&folder), 3);
}

#[test]
fn following_takes_only_what_is_committed_and_continues_in_another_process() {
    let (dir, new) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let mut followed = Folder::new(&dir, "n0");
    followed.send(4..20).save(true);
    let mut other = followed.twin(&dir, "n1");
    other.term = 2;
    other.send(20..31).append(&message("New", 0, "new", &[]));
    let folders = [followed.send(20..29).save(false), other.save(true)];
    for _ in 0..2 {
        let mut following = begin(options(&folders), new.path()).unwrap();
        assert_eq!(following.follow(&mut |_, _, _| {}).unwrap(), NOW_MS);
    }
    assert_eq!(
        finish(begin(options(&folders), new.path()).unwrap())
            .unwrap()
            .messages,
        28
    );
    assert!(
        begin(options(&folders), new.path())
            .unwrap_err()
            .to_string()
            .contains("has data")
    );
}

#[test]
fn an_import_does_not_continue_with_other_messages_at_the_same_offsets() {
    let (dir, new) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let mut folder = Folder::new(&dir, "n0");
    let folders = [folder.send(0..4).save(true)];
    begin(options(&folders), new.path())
        .unwrap()
        .follow(&mut |_, _, _| {})
        .unwrap();
    folder.term = 2;
    folder.send(0..6).save(true);
    let mut resumed = begin(options(&folders), new.path()).unwrap();
    complete(&mut resumed);
    assert_eq!(stored(&resumed), sent(0..6, 2));
    assert!(
        begin(options(&folders), &folders[0].join("new"))
            .unwrap_err()
            .to_string()
            .contains("this is RocketMQ's")
    );
}

#[test]
fn folders_that_end_before_the_old_leader_did_are_refused() {
    let (dir, new) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let mut folder = Folder::new(&dir, "n0");
    let stale = [folder.send(0..3).save(true)];
    let told = LeaderState {
        users: Some([("u".to_owned(), "{}".to_owned())].into()),
        offsets: Some([("T@g".to_owned(), [(0, 2)].into())].into()),
        log_end: folder.send(3..4).log.len() as u64,
        ..LeaderState::default()
    };
    let complete = || {
        begin(options(&stale), new.path())
            .unwrap()
            .complete(&told, &mut |_, _, _| {})
    };
    assert!(
        complete()
            .unwrap_err()
            .to_string()
            .contains("copy them again")
    );
    folder.save(true);
    for _attempt in 0..2 {
        let report = complete().unwrap();
        assert_eq!(
            (report.messages, report.users, report.consumer_offsets),
            (4, 1, 1)
        );
    }
}

#[test]
fn a_receiver_takes_each_slice_once_and_finishes_only_with_the_whole_log() {
    let dirs = [(); 4].map(|()| TempDir::new().unwrap());
    let completed = |id, offsets, dir: &TempDir| {
        let folders = [Folder::new(&dirs[0], id).send(offsets).save(true)];
        let mut import = begin(options(&folders), dir.path()).unwrap();
        import
            .complete(&LeaderState::default(), &mut |_, _, _| {})
            .unwrap();
        import
    };
    let (import, other) = (
        completed("n0", 5..25, &dirs[1]),
        completed("n1", 6..25, &dirs[2]),
    );
    let (fresh, (_, end)) = (|| "fresh".to_owned(), import.extent().unwrap().unwrap());
    let open = || Receiver::open(target(dirs[3].path()), fresh);
    let mut receiver = open().unwrap();
    assert!(matches!(
        receiver.begin("no checkpoint".into()),
        Err(ImportError::Damaged(_))
    ));
    for source in [&import, &other] {
        receiver.begin(source.first_checkpoint().unwrap()).unwrap();
    }
    while let Some(from) = receiver.end().filter(|own| *own != end) {
        assert_eq!(other.slice(from, 1).unwrap(), None);
        assert!(matches!(
            receiver.finish(end, &Default::default(), fresh),
            Err(ImportError::Refused(_))
        ));
        let slice = import.slice(from, 1).unwrap().unwrap();
        let cut = slice[..slice.len() - 1].to_vec();
        assert!(matches!(
            receiver.append(from, cut.into()),
            Err(ImportError::Damaged(_))
        ));
        for _attempt in 0..2 {
            receiver.append(from, slice.clone().into()).unwrap();
        }
        drop(receiver);
        receiver = open().unwrap();
        assert_eq!(
            receiver.end().unwrap().physical,
            from.physical + slice.len() as u64
        );
    }
    for _attempt in 0..2 {
        receiver.finish(end, &Default::default(), fresh).unwrap();
    }
    assert!(open().unwrap_err().to_string().contains("has data"));
}

#[test]
fn the_tables_are_those_of_the_winner_of_the_last_election() {
    let dir = TempDir::new().unwrap();
    let mut first = Folder::new(&dir, "n0");
    first.send(0..9);
    let members = [first.twin(&dir, "n1"), first.twin(&dir, "n2"), first];
    for (votes, offsets, given, keeper, is_sure) in [
        (["n1", "n1", "n0"], [1, 0, 5], 3, 0, true),
        (["n1", "n2", "n2"], [5, 1, 0], 3, 1, true),
        (["n1", "n2", "n2"], [1, 5, 0], 2, 1, true),
        (["n1", "n2", "n1"], [5, 1, 0], 2, 0, true),
        (["n0", "n0", "n0"], [1, 5, 9], 2, 1, false),
        (["n1", "n0", "n0"], [1, 5, 9], 2, 0, false),
    ] {
        for ((member, vote), offset) in members.iter().zip(votes).zip(offsets) {
            member.write(
                "dledger/currterm",
                format!("currTerm=1\nvoteLeader={vote}\n"),
            );
            member.write(
                "config/consumerOffset.json",
                format!(r#"{{"offsetTable":{{"T@g":{{0:{offset}}}}}}}"#),
            );
        }
        let folders: Vec<_> = members[..given]
            .iter()
            .map(|member| member.save(true))
            .collect();
        let report = import(Options {
            group_size: 3,
            ..options(&folders)
        })
        .unwrap();
        assert_eq!(
            Path::new(&report.tables_folder),
            folders[keeper],
            "{votes:?}"
        );
        let doubts = report
            .warnings
            .concat()
            .contains("the last leader is not among these");
        assert_eq!(!doubts, is_sure, "{votes:?}");
    }
}

/// Returns the offsets and bodies of queue 0 of T in a new log.
fn stored(import: &Import) -> Vec<(u64, String)> {
    let machine = import.restorer().unwrap().machine();
    let number = machine.state().topic("T").unwrap().queues[0].number;
    let (first, end) = machine.index().bounds(number);
    let mut bodies = std::collections::BTreeMap::new();
    let log = machine.log();
    for entry in log.read(log.first_index(), u64::MAX, u64::MAX).unwrap() {
        let visit = |position: usize, record: &[u8]| {
            let body = String::from_utf8(MessageView::new(record).unwrap().body().to_vec());
            bodies.insert(entry.payload_physical() + position as u64, body.unwrap());
        };
        visit_records(&entry.payload, visit).unwrap();
    }
    let body = |offset| {
        bodies[&machine.index().read(number, offset, 1).unwrap()[0].physical_offset].clone()
    };
    (first..end).map(|offset| (offset, body(offset))).collect()
}

fn sent(offsets: std::ops::Range<u64>, term: i64) -> Vec<(u64, String)> {
    offsets
        .map(|offset| (offset, format!("{offset} of term {term}")))
        .collect()
}

fn complete(import: &mut Import) -> Report {
    import
        .complete(&LeaderState::default(), &mut |_, _, _| {})
        .unwrap()
}

#[test]
fn a_topic_that_is_created_again_is_copied_again_without_the_others() {
    for count in [2, 5, 9] {
        let (dir, new) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let mut folder = Folder::new(&dir, "n0");
        let folders = [folder.send(3..8).save(true)];
        let mut following = begin(options(&folders), new.path()).unwrap();
        following.follow(&mut |_, _, _| {}).unwrap();
        folder.term = 2;
        folder.send(0..count).save(true);
        following.follow(&mut |_, _, _| {}).unwrap();
        following
            .rehearse(&LeaderState::default(), &mut |_, _, _| {})
            .unwrap();
        assert_eq!(
            (stored(&following), following.take_notices()),
            (sent(0..count, 2), vec![])
        );
        drop(following);
        let mut resumed = begin(options(&folders), new.path()).unwrap();
        complete(&mut resumed);
        assert_eq!(
            (stored(&resumed), resumed.take_notices()),
            (sent(0..count, 2), vec![])
        );
    }
}

#[test]
fn files_may_expire_at_any_moment_of_the_first_pass() {
    for calls in (0..130).step_by(7) {
        let (dir, new) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let root = Folder::new(&dir, "n0").send(0..60).save(true);
        let mut import = begin(options(std::slice::from_ref(&root)), new.path()).unwrap();
        let mut left = calls;
        let mut expire = |_, _, _| {
            if left == 0 {
                for number in 0..5 {
                    fs::remove_file(
                        root.join(format!("dledger-n0/data/{:020}", number * FILE_BYTES)),
                    )
                    .unwrap();
                }
            }
            left -= 1;
        };
        import.follow(&mut expire).unwrap();
        complete(&mut import);
        let found = stored(&import);
        assert!(
            found[0].0 <= 30 && found == sent(found[0].0..60, 1),
            "{calls}: {found:?}"
        );
    }
}

#[test]
fn an_import_that_was_overtaken_while_it_rested_begins_again() {
    let (dir, new) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let mut folder = Folder::new(&dir, "n0");
    let folders = [folder.send(0..3).save(true)];
    let mut following = begin(options(&folders), new.path()).unwrap();
    following.follow(&mut |_, _, _| {}).unwrap();
    drop(following);
    folder.send(3..30).save(true);
    fs::remove_file(folders[0].join(format!("dledger-n0/data/{:020}", 0))).unwrap();
    let mut resumed = begin(options(&folders), new.path()).unwrap();
    complete(&mut resumed);
    assert_eq!(
        (stored(&resumed), resumed.take_notices().len()),
        (sent(5..30, 1), 1)
    );
}

#[test]
fn messages_before_a_jump_get_the_offsets_that_lead_up_to_it() {
    let (dir, new) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let mut folder = Folder::new(&dir, "n0");
    let mut following = begin(options(&[folder.send(0..2).save(true)]), new.path()).unwrap();
    following.follow(&mut |_, _, _| {}).unwrap();
    folder.send(20..21).save(true);
    assert!(
        complete(&mut following)
            .warnings
            .concat()
            .contains("offsets jump in queue 0 of T")
    );
    let (offsets, bodies): (Vec<_>, Vec<_>) = stored(&following).into_iter().unzip();
    assert_eq!(offsets, [18, 19, 20]);
    assert_eq!(bodies, ["0 of term 1", "1 of term 1", "20 of term 1"]);
}

#[test]
fn offsets_and_ordered_pops_come_from_the_files_that_were_saved_last() {
    let (dir, new) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let mut folder = Folder::new(&dir, "n0");
    let folders = [folder.send(0..9).save(true)];
    folder.write(
        "config/consumerOffset.json",
        r#"{"offsetTable":{"T@g":{0:1}}}"#,
    );
    let stale = fs::File::open(folders[0].join("config/consumerOffset.json"));
    stale.unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    folder.write(
        "config/lmqConsumerOffset.json",
        r#"{"offsetTable":{"T@g":{0:4},"T@late":{0:7}}}"#,
    );
    let pop = r#"{0:{"popTime":5,"i":900,"o":[3,1,2,3],"cm":5,"a":"one"}}"#;
    folder.write(
        "config/consumerOrderInfo.json",
        format!(r#"{{"table":{{"T@g":{pop},"T@late":{pop}}}}}"#),
    );
    let mut import = begin(options(&folders), new.path()).unwrap();
    for _attempt in 0..2 {
        assert_eq!(complete(&mut import).popped_messages, 2);
    }
    let state = import.restorer().unwrap().machine().state();
    assert_eq!(
        ["g", "late"].map(|group| state.offsets.get(group, "T", 0)),
        [Some(4), Some(7)]
    );
    assert_eq!(
        state.offsets.ordered.until_ms(("g", "T", 0), "two", 6),
        Some(905)
    );
}

#[test]
fn an_old_copy_of_the_leader_does_not_hide_newer_topics() {
    let dir = TempDir::new().unwrap();
    let mut copy = Folder::new(&dir, "n0");
    let mut follower = copy.send(0..3).twin(&dir, "n1");
    follower.append(&waiting(name::SCHEDULE_TOPIC, 0, "delayed", &[]));
    copy.write("config/topics.json", "{}");
    for member in [&copy, &follower] {
        member.write("dledger/currterm", "currTerm=1\nvoteLeader=n0\n");
    }
    follower.write(
        "config/subscriptionGroup.json",
        r#"{"subscriptionGroupTable":{"g":{"groupName":"g"}}}"#,
    );
    let report = import(options(&[follower.save(true), copy.save(true)])).unwrap();
    assert_eq!((report.groups, report.delayed_messages), (1, 1));
    // The first is about the consume queues, which these folders lack.
    assert!(
        report.warnings.len() == 2 && report.warnings[1].contains("old copy"),
        "{report:?}"
    );
}

#[test]
fn a_damaged_member_needs_a_majority_of_others_that_has_its_committed_entries() {
    let dir = TempDir::new().unwrap();
    let mut first = Folder::new(&dir, "n0");
    let (mut damaged, mut third) = (first.send(0..2).twin(&dir, "n1"), first.twin(&dir, "n2"));
    let last_body = damaged.send(2..5).log.len() - 30;
    damaged.log[last_body] ^= 1;
    let folders = [first.save(true), damaged.save(true), third.save(true)];
    let of = |folders: &[PathBuf], accepts_loss| Options {
        group_size: 3,
        accepts_loss,
        ..options(folders)
    };
    let said =
        |report: Report, words: &str| (report.messages, report.warnings.concat().contains(words));
    assert!(refusal(of(&folders, false)).contains("has lost the committed entry 4"));
    let report = import(of(&folders, true)).unwrap();
    assert_eq!(
        said(report, "may be missing"),
        (4, true),
        "the damaged log is still the best"
    );
    third.send(2..5).save(true);
    let report = import(of(&folders, false)).unwrap();
    assert_eq!(said(report, "have every acknowledged message"), (5, true));
    assert!(refusal(of(&folders[1..], false)).contains("Name that of another member"));
}

#[test]
fn records_that_dledger_may_not_have_indexed_are_imported_with_a_warning() {
    let dir = TempDir::new().unwrap();
    let mut folder = Folder::new(&dir, "n0");
    let folders = [folder.send(0..3).save(true)];
    folder.write("checkpoint", [NOW_MS + 1; 3].map(u64::to_be_bytes).concat());
    folder.write("consumequeue/other/0/unused", "");
    let report = import(options(&folders)).unwrap();
    assert_eq!(report.messages, 3);
    assert!(
        report
            .warnings
            .concat()
            .contains("3 messages of T are in no consume queue")
    );
    folder.write("consumequeue/CURRENT", "");
    assert!(refusal(options(&folders)).contains("consume queues in RocksDB"));
}

#[test]
fn the_progress_of_the_timer_wheel_says_nothing_of_timers_in_rocksdb() {
    let dir = TempDir::new().unwrap();
    let mut folder = Folder::new(&dir, "n0");
    let overdue = waiting(name::TIMER_TOPIC, 0, "overdue", &[("TIMER_OUT_MS", "1000")]);
    let folders = [folder.append(&overdue).save(true)];
    folder.write(
        "config/timercheck",
        [2_000_u64, 0, 1, 1].map(u64::to_be_bytes).concat(),
    );
    assert_eq!(import(options(&folders)).unwrap().timer_messages, 0);
    folder.write("rocksdbstore/CURRENT", "");
    assert_eq!(import(options(&folders)).unwrap().timer_messages, 1);
}

#[test]
fn tiered_storage_is_a_loss() {
    let dir = TempDir::new().unwrap();
    let mut folder = Folder::new(&dir, "n0");
    let options = options(&[folder.send(0..1).save(true)]);
    folder.write("config/tieredStoreMetadata.json", "{}");
    let inventory = options.rehearse(None, &LeaderState::default(), &mut |_, _, _| {});
    assert!(
        inventory
            .unwrap()
            .losses
            .concat()
            .contains("messageStorePlugIn")
    );
}

#[test]
fn an_offset_in_a_deleted_queue_skips_nothing_of_its_successor() {
    let dir = TempDir::new().unwrap();
    let mut folder = Folder::new(&dir, "n0");
    let options = options(&[folder.send(0..10).send(0..3).save(true)]);
    folder.write(
        "config/consumerOffset.json",
        r#"{"offsetTable":{"T@stale":{0:10},"T@current":{0:2}}}"#,
    );
    let inventory = options.rehearse(None, &LeaderState::default(), &mut |_, _, _| {});
    let inventory = inventory.unwrap();
    assert!(inventory.report.warnings[1].starts_with("T was created again"));
    let lags = inventory.lag_by_group;
    assert_eq!((lags["stale"]["T"], lags["current"]["T"]), (3, 1));
}
