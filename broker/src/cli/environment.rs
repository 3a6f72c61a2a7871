//! Warnings about settings in a broker's environment that RocketMQ follows, and whose absence applications can notice.

/// The variables that RocketMQ's scripts pass to Java.
const JAVA_VARIABLES: [&str; 2] = ["JAVA_OPT", "JAVA_OPT_EXT"];

const ZONE_MODE_VARIABLE: &str = "ROCKETMQ_ZONE_MODE";
const ZONE_MODE_ADVICE: &str = "gRPC clients use the broker names of all zones; \
    to keep a remoting client in its zone, set ROCKETMQ_ZONE and ROCKETMQ_ZONE_MODE at that client";

/// Java's system properties, separated by white space, with what happens here and what to do.
const PROPERTIES: &[(&str, &str)] = &[
    ("rocketmq.zone.mode", ZONE_MODE_ADVICE),
    (
        "rocketmq.namesrv.addr rocketmq.namesrv.domain",
        "clients do not find this broker at those name servers unless you list them in namesrvAddr or \
         NAMESRV_ADDR",
    ),
    (
        "rocketmq.home.dir",
        "the accounts in that folder do not apply unless you set ROCKETMQ_HOME or plainAclPath",
    ),
    (
        "rocketmq.acl.plain.file",
        "the accounts in that file do not apply unless you set plainAclPath",
    ),
    (
        "rocketmq.broker.diskSpaceWarningLevelRatio",
        "sends fail when the disk is fuller than diskSpaceWarningLevelRatio; set that key, in percent",
    ),
    (
        "rocketmq.broker.diskSpaceCleanForciblyRatio",
        "messages are deleted early when the disk is fuller than diskSpaceCleanForciblyRatio; set that \
         key, in percent",
    ),
    (
        "rocketmq.broker.rebalance.lockMaxLiveTime",
        "the queue lock of an orderly consumer expires after 60 s; let consumers renew their locks more \
         often than that",
    ),
    (
        "com.rocketmq.remoting.frameMaxLength",
        "a request of more than 16 MiB ends its connection; send smaller messages or batches",
    ),
];

/// Returns the warnings for the environment whose variables `read` returns.
pub(super) fn warnings(read: impl Fn(&str) -> Option<String>) -> Vec<String> {
    let mut warnings = Vec::new();
    if read(ZONE_MODE_VARIABLE).is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        warnings.push(format!(
            "{ZONE_MODE_VARIABLE} has no effect here: {ZONE_MODE_ADVICE}"
        ));
    }
    let all = properties(read).into_iter();
    warnings.extend(all.filter_map(|(variable, key, _)| property_warning(variable, &key)));
    warnings
}

/// Returns the value of one of Java's system properties in that environment.
pub(super) fn property(read: impl Fn(&str) -> Option<String>, wanted: &str) -> Option<String> {
    let last = properties(read)
        .into_iter()
        .rfind(|(_, key, _)| key == wanted);
    last.map(|(_, _, value)| value)
}

/// Returns the variable, the key and the value of each `-DKEY=VALUE`.
fn properties(read: impl Fn(&str) -> Option<String>) -> Vec<(&'static str, String, String)> {
    let mut all = Vec::new();
    for variable in JAVA_VARIABLES {
        let options = read(variable).unwrap_or_default();
        // An environment file of Docker keeps the quotes around the whole value.
        let options = options.trim_matches(['"', '\'']).split_whitespace();
        let pairs = options.filter_map(|option| option.strip_prefix("-D")?.split_once('='));
        all.extend(pairs.map(|(key, value)| (variable, key.to_owned(), value.to_owned())));
    }
    all
}

fn property_warning(variable: &str, key: &str) -> Option<String> {
    let mut rows = PROPERTIES.iter();
    let (_, advice) = rows.find(|(names, _)| names.split_whitespace().any(|name| name == key))?;
    Some(format!("{variable}: -D{key} has no effect here: {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings_with(variable: &str, value: &str) -> Vec<String> {
        warnings(|name| (name == variable).then(|| value.to_owned()))
    }

    #[test]
    fn zone_mode_gets_a_warning_only_when_it_is_on() {
        assert_eq!(warnings_with("ROCKETMQ_ZONE_MODE", "TRUE").len(), 1);
        assert!(warnings_with("ROCKETMQ_ZONE_MODE", "false").is_empty());
        assert!(warnings_with("ROCKETMQ_ZONE", "east").is_empty());
    }

    #[test]
    fn only_java_options_that_matter_and_are_ignored_get_a_warning() {
        let options = "'-Drocketmq.namesrv.addr=a:1 -Xmx1g -Dtls.enable=true'";
        let found = warnings_with("JAVA_OPT_EXT", options);
        assert_eq!(found.len(), 1);
        assert!(found[0].starts_with("JAVA_OPT_EXT: -Drocketmq.namesrv.addr has no effect"));
    }
}
