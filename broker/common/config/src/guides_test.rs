//! Files with the keys and values that guides of RocketMQ 3.x to 5.x use. Each one either starts,
//! with warnings about keys without effect, or is refused with a sentence that says why.

use super::*;

fn read_broker(text: &str) -> Result<Vec<String>, String> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("broker.conf");
    std::fs::write(&path, text).unwrap();
    let read = read(&path)
        .and_then(|text| BrokerConfig::parse_in(&text, "broker.conf", &HostInfo::of_test()));
    let words = |warnings: Vec<Warning>| warnings.into_iter().map(|warning| warning.text).collect();
    read.map(|(_, warnings)| words(warnings))
        .map_err(|error| error.to_string())
}

/// Expected result for a file.
enum Outcome {
    /// It starts, with warnings about these keys.
    Starts(&'static [&'static str]),
    /// It is refused with this text.
    Refused(&'static str),
}
use Outcome::{Refused, Starts};

const MASTER: &str = "brokerClusterName=DefaultCluster\nbrokerName=broker-a\nbrokerId=0\n\
    deleteWhen=04\nfileReservedTime=48\nbrokerRole=ASYNC_MASTER\nflushDiskType=ASYNC_FLUSH\n";
const DLEDGER: &str = "brokerClusterName=RaftCluster\nbrokerName=RaftNode00\nlistenPort=30911\n\
    namesrvAddr=127.0.0.1:9876\nstorePathRootDir=/tmp/rmqstore/node00\n\
    storePathCommitLog=/tmp/rmqstore/node00/commitlog\nenableDLegerCommitLog=true\n\
    dLegerGroup=RaftNode00\n\
    dLegerPeers=n0-127.0.0.1:40911;n1-127.0.0.1:40912;n2-127.0.0.1:40913\ndLegerSelfId=n0\n";

/// (description, first part of the file, second part, expected result).
const FILES: &[(&str, &str, &str, Outcome)] = &[
    ("the sample of a release", MASTER, "", Starts(&[])),
    (
        "2m-noslave",
        MASTER,
        "namesrvAddr=a:9876;b:9876\n",
        Starts(&[]),
    ),
    (
        "the broker for traces of 2m-noslave",
        MASTER,
        "autoTraceBrokerEnable=true\n",
        Starts(&["autoTraceBrokerEnable"]),
    ),
    (
        "2m-2s-sync",
        MASTER,
        "brokerRole=SYNC_MASTER\nflushDiskType=SYNC_FLUSH\n",
        Starts(&["brokerRole", "flushDiskType"]),
    ),
    (
        "a slave of 2m-2s",
        "",
        "brokerName=broker-a\nbrokerId=1\nbrokerRole=SLAVE\nflushDiskType=ASYNC_FLUSH\n",
        Starts(&[]),
    ),
    (
        "a slave with the number of its master",
        MASTER,
        "brokerRole=SLAVE\n",
        Refused("brokerId of a slave must be 1 to 99, not 0"),
    ),
    ("a DLedger node", DLEDGER, "", Starts(&[])),
    (
        "a DLedger node of the first guide",
        DLEDGER,
        "sendMessageThreadPoolNums=16\n",
        Starts(&["sendMessageThreadPoolNums"]),
    ),
    (
        "a DLedger node that was a slave",
        DLEDGER,
        "brokerRole=SLAVE\nbrokerId=1\n",
        Starts(&["brokerRole", "brokerId"]),
    ),
    (
        "a DLedger node with ports of HA",
        DLEDGER,
        "haListenPort=30912\nbrokerIP2=127.0.0.1\n",
        Starts(&["haListenPort", "brokerIP2"]),
    ),
    (
        "a DLedger node with a preferred leader",
        DLEDGER,
        "preferredLeaderId=n0\nisEnableBatchPush=true\n",
        Starts(&["isEnableBatchPush"]),
    ),
    (
        "a DLedger node without peers",
        "",
        "enableDLegerCommitLog=true\nbrokerName=a\ndLegerSelfId=n0\n",
        Refused("needs dLegerPeers"),
    ),
    (
        "a DLedger node that is not among its peers",
        DLEDGER,
        "dLegerSelfId=n7\n",
        Refused("n7"),
    ),
    (
        "a container",
        MASTER,
        "brokerIP1=192.168.1.10\nnamesrvAddr=rmqnamesrv:9876\n",
        Starts(&[]),
    ),
    (
        "a container behind a name",
        MASTER,
        "brokerIP1=broker.example.org\n",
        Starts(&[]),
    ),
    (
        "all paths of a guide",
        MASTER,
        "storePathRootDir=/data/store\nstorePathCommitLog=/data/store/commitlog\nstorePathConsumeQueue=/data/store/consumequeue\nstorePathIndex=/data/store/index\nstoreCheckpoint=/data/store/checkpoint\nabortFile=/data/store/abort\n",
        Starts(&[
            "storePathConsumeQueue",
            "storePathIndex",
            "storeCheckpoint",
            "abortFile",
        ]),
    ),
    (
        "sizes of a 4.0 guide",
        MASTER,
        "mapedFileSizeCommitLog=1073741824\nmapedFileSizeConsumeQueue=300000\n",
        Starts(&["mapedFileSizeCommitLog", "mapedFileSizeConsumeQueue"]),
    ),
    (
        "sizes of a 4.9 guide",
        MASTER,
        "mappedFileSizeCommitLog=1073741824\nmappedFileSizeConsumeQueue=300000\ndestroyMapedFileIntervalForcibly=120000\nredeleteHangedFileInterval=120000\n",
        Starts(&[
            "mappedFileSizeConsumeQueue",
            "destroyMapedFileIntervalForcibly",
            "redeleteHangedFileInterval",
        ]),
    ),
    (
        "a small segment",
        MASTER,
        "mappedFileSizeCommitLog=1024000\n",
        Starts(&["mappedFileSizeCommitLog"]),
    ),
    (
        "a large message",
        MASTER,
        "maxMessageSize=16777216\n",
        Starts(&["maxMessageSize"]),
    ),
    (
        "a message of 64 KiB",
        MASTER,
        "maxMessageSize=65536\n",
        Starts(&[]),
    ),
    (
        "a full disk",
        MASTER,
        "diskMaxUsedSpaceRatio=88\n",
        Starts(&[]),
    ),
    (
        "a very full disk",
        MASTER,
        "diskMaxUsedSpaceRatio=98\n",
        Starts(&[]),
    ),
    (
        "ratios the wrong way",
        MASTER,
        "diskMaxUsedSpaceRatio=90\ndiskSpaceCleanForciblyRatio=85\n",
        Starts(&["diskSpaceCleanForciblyRatio"]),
    ),
    (
        "a ratio of nothing",
        MASTER,
        "diskMaxUsedSpaceRatio=5\n",
        Starts(&["diskMaxUsedSpaceRatio"]),
    ),
    (
        "a transactional broker",
        MASTER,
        "checkTransactionMessageEnable=false\ntransactionTimeOut=6000\ntransactionCheckMax=15\n",
        Starts(&["checkTransactionMessageEnable"]),
    ),
    (
        "thread pools",
        MASTER,
        "sendMessageThreadPoolNums=128\npullMessageThreadPoolNums=128\nuseReentrantLockWhenPutMessage=true\nsendThreadPoolQueueCapacity=10000\n",
        Starts(&[
            "sendMessageThreadPoolNums",
            "pullMessageThreadPoolNums",
            "useReentrantLockWhenPutMessage",
            "sendThreadPoolQueueCapacity",
        ]),
    ),
    (
        "a pool of memory",
        MASTER,
        "transientStorePoolEnable=true\ntransientStorePoolSize=5\nwarmMapedFileEnable=true\n",
        Starts(&[
            "transientStorePoolEnable",
            "transientStorePoolSize",
            "warmMapedFileEnable",
        ]),
    ),
    (
        "a warmed file",
        MASTER,
        "flushLeastPagesWhenWarmMapedFile=4096\nosPageCacheBusyTimeOutMills=1000\n",
        Starts(&[
            "flushLeastPagesWhenWarmMapedFile",
            "osPageCacheBusyTimeOutMills",
        ]),
    ),
    (
        "replication",
        MASTER,
        "haSlaveFallbehindMax=268435456\nhaMasterAddress=10.0.0.1:10912\nhaSendHeartbeatInterval=5000\n",
        Starts(&[
            "haSlaveFallbehindMax",
            "haMasterAddress",
            "haSendHeartbeatInterval",
        ]),
    ),
    (
        "flushing",
        MASTER,
        "flushIntervalCommitLog=1000\nflushCommitLogTimed=false\nflushCommitLogLeastPages=4\nflushCommitLogThoroughInterval=10000\nflushConsumeQueueLeastPages=2\n",
        Starts(&[
            "flushCommitLogTimed",
            "flushCommitLogLeastPages",
            "flushCommitLogThoroughInterval",
            "flushConsumeQueueLeastPages",
        ]),
    ),
    (
        "topics",
        MASTER,
        "defaultTopicQueueNums=4\nautoCreateTopicEnable=true\nautoCreateSubscriptionGroup=true\n",
        Starts(&[]),
    ),
    (
        "many queues",
        MASTER,
        "defaultTopicQueueNums=4096\n",
        Starts(&["defaultTopicQueueNums"]),
    ),
    (
        "delay levels",
        MASTER,
        "messageDelayLevel=1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h 1d\n",
        Starts(&[]),
    ),
    (
        "delay levels with a word",
        MASTER,
        "messageDelayLevel=1s soon\n",
        Refused("messageDelayLevel must be"),
    ),
    (
        "filters",
        MASTER,
        "enablePropertyFilter=true\nfilterServerNums=0\n",
        Starts(&["filterServerNums"]),
    ),
    (
        "traces",
        MASTER,
        "traceTopicEnable=true\nmsgTraceTopicName=TRACE\ntraceOn=true\nregionId=east\n",
        Starts(&[]),
    ),
    (
        "timers of 5.x",
        MASTER,
        "timerWheelEnable=true\ntimerMaxDelaySec=259200\n",
        Starts(&[]),
    ),
    (
        "metrics of 5.x",
        MASTER,
        "metricsExporterType=PROM\nmetricsPromExporterPort=5557\n",
        Starts(&["metricsPromExporterPort"]),
    ),
    (
        "a container of 5.x",
        MASTER,
        "enableLmq=false\nstoreType=default\n",
        Starts(&["enableLmq", "storeType"]),
    ),
    (
        "RocksDB",
        MASTER,
        "storeType=defaultRocksDB\n",
        Starts(&["storeType"]),
    ),
    (
        "controller mode",
        MASTER,
        "enableControllerMode=true\ncontrollerAddr=127.0.0.1:9878\n",
        Refused(
            "enableControllerMode=true cannot be served: the Raft group elects its leader itself",
        ),
    ),
    ("access control", MASTER, "aclEnable=true\n", Starts(&[])),
    (
        "access control that is off",
        MASTER,
        "aclEnable=false\n",
        Starts(&[]),
    ),
    (
        "tiered storage",
        MASTER,
        "tieredStorageLevel=NOT_IN_DISK\ntieredStoreFilePath=/data/tiered\n",
        Starts(&["tieredStorageLevel", "tieredStoreFilePath"]),
    ),
    (
        "a slave that reads",
        MASTER,
        "slaveReadEnable=true\nwhichBrokerWhenConsumeSlowly=1\n",
        Refused("unknown key 'whichBrokerWhenConsumeSlowly'"),
    ),
    (
        "registration",
        MASTER,
        "registerNameServerPeriod=120000\nforceRegister=true\nregisterBrokerTimeoutMills=6000\n",
        Starts(&[
            "registerNameServerPeriod",
            "forceRegister",
            "registerBrokerTimeoutMills",
        ]),
    ),
    (
        "address servers",
        MASTER,
        "fetchNamesrvAddrByAddressServer=true\n",
        Starts(&["fetchNamesrvAddrByAddressServer"]),
    ),
    (
        "Windows line ends",
        "brokerName=broker-a\r\nbrokerId=0\r\nlistenPort=10911\r\nstorePathRootDir=D\\:\\\\rocketmq\\\\store\r\n",
        "",
        Starts(&[]),
    ),
    (
        "a home folder",
        MASTER,
        "storePathRootDir=~/store\n",
        Refused("'~' is not replaced by a home folder"),
    ),
    (
        "a variable",
        MASTER,
        "storePathRootDir=${user.home}/store\n",
        Refused("variables are not replaced"),
    ),
    (
        "two folders",
        MASTER,
        "storePathCommitLog=/data1/commitlog,/data2/commitlog\n",
        Refused("the log is stored in a single folder"),
    ),
    (
        "a word for a number",
        MASTER,
        "listenPort=abc\n",
        Refused("listenPort must be a number"),
    ),
    (
        "a typing error",
        MASTER,
        "brokerNmae=a\n",
        Refused("did you mean 'brokerName'?"),
    ),
    (
        "a key of the proxy",
        MASTER,
        "remotingHeartbeatThreadPoolNums=8080\n",
        Refused("unknown key 'remotingHeartbeatThreadPoolNums'"),
    ),
    (
        "white space and comments",
        "  brokerName : broker-a \n! comment\n# comment\nbrokerId = 0\n\n",
        "",
        Starts(&[]),
    ),
];

#[test]
fn files_of_guides_start_or_say_why_not() {
    assert!(FILES.len() >= 50);
    let wrong: Vec<String> = FILES.iter().filter_map(wrong).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Returns what is wrong with the result for a file.
fn wrong((what, first, more, outcome): &(&str, &str, &str, Outcome)) -> Option<String> {
    match (read_broker(&format!("{first}{more}")), outcome) {
        (Ok(warnings), Starts(keys)) => {
            let told = |key: &&&str| warnings.iter().any(|text| text.contains(**key));
            let all = keys.iter().filter(told).count() == keys.len();
            let same = all && warnings.len() == keys.len();
            (!same).then(|| format!("{what}: {warnings:?}, not {keys:?}"))
        }
        (Err(error), Refused(words)) => {
            let clear = error.contains(words) && error.lines().count() == 1;
            (!clear).then(|| format!("{what}: {error}"))
        }
        (Ok(warnings), Refused(_)) => Some(format!("{what}: starts with {warnings:?}")),
        (Err(error), Starts(_)) => Some(format!("{what}: {error}")),
    }
}

/// The files of releases in `2m-2s-async`, `2m-2s-sync` and `2m-noslave`, which differ in these three values.
#[test]
fn the_files_of_masters_and_slaves_start_without_a_word() {
    for (name, id, role) in [
        ("broker-a", 0, "ASYNC_MASTER"),
        ("broker-b", 0, "SYNC_MASTER"),
        ("broker-a", 1, "SLAVE"),
    ] {
        let text = format!(
            "brokerClusterName=DefaultCluster\nbrokerName={name}\nbrokerId={id}\ndeleteWhen=04\n\
             fileReservedTime=48\nbrokerRole={role}\nflushDiskType=ASYNC_FLUSH\n"
        );
        assert_eq!(read_broker(&text), Ok(Vec::new()), "{text}");
    }
}

#[test]
fn a_file_in_another_encoding_starts() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("broker.conf");
    // A comment in GBK.
    std::fs::write(&path, b"# \xb4\xe6\xb4\xa2\xc2\xb7\xbe\xb6\nbrokerName=a\n").unwrap();
    let (config, warnings) = BrokerConfig::load(std::slice::from_ref(&path), &[]).unwrap();
    assert_eq!((config.broker_name.as_str(), warnings), ("a", vec![]));
    // The second path is valid UTF-8, but meant other characters to the releases that made the folder.
    for folder in [&b"\xfcber"[..], "数据".as_bytes()] {
        std::fs::write(&path, [b"# \xb4\xe6\nstorePathRootDir=/", folder].concat()).unwrap();
        let error = BrokerConfig::load_lenient(std::slice::from_ref(&path), &[]).unwrap_err();
        assert!(
            error
                .to_string()
                .contains("storePathRootDir has characters beyond ASCII"),
            "{error}"
        );
    }
    std::fs::write(&path, b"# \xb4\xe6\nstorePathRootDir=/\\u00fcber").unwrap();
    let (config, _) = BrokerConfig::load(&[path], &[]).unwrap();
    assert_eq!(config.store_root.to_str(), Some("/über"));
}

#[test]
fn what_is_used_instead_is_said() {
    let warnings = read_broker(
        "maxMessageSize=16777216\nmappedFileSizeCommitLog=1024000\ndiskMaxUsedSpaceRatio=90\ndiskSpaceCleanForciblyRatio=85\n",
    );
    assert_eq!(
        warnings.unwrap(),
        [
            "mappedFileSizeCommitLog=1024000 is outside 1048576 to 1099511627776; 1048576 is used",
            "maxMessageSize=16777216 is outside 1 to 15728640; 15728640 is used",
            "diskSpaceCleanForciblyRatio=85 is below diskMaxUsedSpaceRatio=90; 90 is used",
        ]
    );
}

/// Returns a code block of the page on running brokers, by its heading and language.
fn block(heading: &str, language: &str) -> &'static str {
    let page = include_str!("../../../docs/running.md");
    let (_, section) = page.split_once(&format!("\n## {heading}\n")).unwrap();
    let (_, block) = section.split_once(&format!("```{language}\n")).unwrap();
    block.split_once("```").unwrap().0
}

#[test]
fn our_file_for_three_machines_starts() {
    let warnings = read_broker(block("Without users and TLS", "properties")).unwrap();
    assert!(warnings.is_empty(), "{warnings:?}");
}

#[test]
fn our_containers_start_and_publish_the_addresses_that_clients_are_told() {
    let file = block("Docker Compose", "properties");
    let services = block("Docker Compose", "yaml").split("    image: ").skip(1);
    let mut ids = Vec::new();
    for service in services {
        let settings = service.split("--set ").skip(1);
        let settings: Vec<&str> = settings
            .filter_map(|rest| rest.split_whitespace().next())
            .collect();
        let text = format!("{file}{}\n", settings.join("\n"));
        let (config, warnings) = BrokerConfig::parse(&text, "broker.conf").unwrap();
        assert!(warnings.is_empty(), "{warnings:?}");
        let told = config.addresses.external(false);
        let port = config.addresses.external_listeners[0].port;
        let published = format!("\"{}:{port}\"", told["outside"]);
        assert!(service.contains(&published), "{published}: {service}");
        ids.push(config.raft.self_id);
    }
    assert_eq!(ids, [1, 2, 3]);
}
