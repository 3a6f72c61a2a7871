//! Refuses unsupported RocketMQ requests, giving the reason. `broker/docs/compatibility.md` has the same table.

use raftmq_remoting::{RequestCode, ResponseCode};

use super::Refusal;

/// Requests refused for the same reason.
type Row = (&'static [RequestCode], &'static str);

const REFUSED: &[Row] = &[
    (
        &[
            RequestCode::POP_LITE_MESSAGE,
            RequestCode::LITE_SUBSCRIPTION_CTL,
            RequestCode::ACK_LITE_MESSAGE,
            RequestCode::NOTIFY_UNSUBSCRIBE_LITE,
        ],
        "lite topics are consumed through the broker's own gRPC port, not through a proxy",
    ),
    (
        &[RequestCode::UPDATE_AND_GET_GROUP_FORBIDDEN],
        "blocking a group from individual topics is not supported",
    ),
    (
        &[RequestCode::QUERY_CORRECTION_OFFSET],
        "use the group's consume statistics (208)",
    ),
    (
        &[
            RequestCode::GET_TIMER_CHECK_POINT,
            RequestCode::GET_TIMER_METRICS,
            RequestCode::SWITCH_TIMER_ENGINE,
        ],
        "timer messages have one index, which each replica builds by itself",
    ),
    (
        &[
            RequestCode::UPDATE_COLD_DATA_FLOW_CTR_CONFIG,
            RequestCode::REMOVE_COLD_DATA_FLOW_CTR_CONFIG,
            RequestCode::GET_COLD_DATA_FLOW_CTR_INFO,
            RequestCode::SET_COMMITLOG_READ_MODE,
        ],
        "reads of old messages are always limited, so that they do not slow down new ones",
    ),
    (
        &[
            RequestCode::CHECK_ROCKSDB_CQ_WRITE_PROGRESS,
            RequestCode::EXPORT_ROCKSDB_CONFIG_TO_JSON,
        ],
        "there is no RocksDB",
    ),
    (
        &[RequestCode::ADD_BROKER, RequestCode::REMOVE_BROKER],
        "a process runs one broker, not a container of them",
    ),
    (
        &[
            RequestCode::NOTIFY_MIN_BROKER_ID_CHANGE,
            RequestCode::RESET_MASTER_FLUSH_OFFSET,
            RequestCode::CONTROLLER_ALTER_SYNC_STATE_SET,
            RequestCode::CONTROLLER_ELECT_MASTER,
            RequestCode::CONTROLLER_REGISTER_BROKER,
            RequestCode::CONTROLLER_GET_REPLICA_INFO,
            RequestCode::CONTROLLER_GET_METADATA_INFO,
            RequestCode::CONTROLLER_GET_SYNC_STATE_DATA,
            RequestCode::GET_BROKER_EPOCH_CACHE,
            RequestCode::NOTIFY_BROKER_ROLE_CHANGED,
            RequestCode::UPDATE_CONTROLLER_CONFIG,
            RequestCode::GET_CONTROLLER_CONFIG,
            RequestCode::CLEAN_BROKER_DATA,
            RequestCode::CONTROLLER_GET_NEXT_BROKER_ID,
            RequestCode::CONTROLLER_APPLY_BROKER_ID,
        ],
        "the Raft group replicates and elects by itself; there is no controller",
    ),
];

/// Returns the refusal of an unsupported request. It begins like RocketMQ's.
pub(super) fn refusal(code: RequestCode) -> Refusal {
    let mut remark = format!("request type {} not supported", code.0);
    let row = REFUSED.iter().find(|(codes, _)| codes.contains(&code));
    if let Some((_, why)) = row {
        remark.push_str(": ");
        remark.push_str(why);
    }
    Refusal::new(ResponseCode::REQUEST_CODE_NOT_SUPPORTED, remark)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = include_str!("../../../docs/internals/compatibility.md");
    /// Source files whose routes name the request codes they handle.
    const HANDLERS: [&str; 3] = [
        include_str!("lib.rs"),
        include_str!("../../remoting-clients/src/handler/mod.rs"),
        include_str!("../../namesrv/src/requests.rs"),
    ];
    /// Tests that send requests to a Java server and to this one and compare the responses.
    const COMPARED: [&str; 3] = [
        include_str!("../../../../tests/e2e/java_requests.py"),
        include_str!("../../../../tests/e2e/java_pops.py"),
        include_str!("../../../../tests/e2e/java_users.py"),
    ];
    /// Handled by the dispatcher.
    const SENDS: [RequestCode; 3] = [
        RequestCode::SEND_MESSAGE,
        RequestCode::SEND_MESSAGE_V2,
        RequestCode::SEND_BATCH_MESSAGE,
    ];
    /// Sent by brokers to clients.
    const TO_CLIENTS: [RequestCode; 5] = [
        RequestCode::CHECK_TRANSACTION_STATE,
        RequestCode::NOTIFY_CONSUMER_IDS_CHANGED,
        RequestCode::RESET_CONSUMER_CLIENT_OFFSET,
        RequestCode::GET_CONSUMER_STATUS_FROM_CLIENT,
        RequestCode::PUSH_REPLY_MESSAGE_TO_CLIENT,
    ];

    /// Formats codes as on the page, for example "5, 7-9".
    fn numbers(codes: &[RequestCode]) -> String {
        let mut runs: Vec<(i32, i32)> = Vec::new();
        for code in codes {
            match runs.last_mut() {
                Some((_, last)) if *last + 1 == code.0 => *last = code.0,
                _ => runs.push((code.0, code.0)),
            }
        }
        let texts = runs.iter().map(|(first, last)| match first == last {
            true => first.to_string(),
            false => format!("{first}-{last}"),
        });
        texts.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn the_page_has_the_table() {
        let (_, table) = PAGE.split_once("| Requests | `mqadmin` |").unwrap();
        let rows = table
            .lines()
            .skip(2)
            .take_while(|line| line.starts_with('|'));
        let found: Vec<(&str, &str)> = rows
            .map(|row| {
                let cells: Vec<&str> = row.split('|').map(str::trim).collect();
                (cells[1], cells[3])
            })
            .collect();
        let expected: Vec<(String, &str)> = REFUSED
            .iter()
            .map(|(codes, why)| (numbers(codes), *why))
            .collect();
        let expected: Vec<(&str, &str)> = expected
            .iter()
            .map(|(numbers, why)| (numbers.as_str(), *why))
            .collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn each_known_request_is_handled_or_refused_for_a_reason() {
        // Above its routes, `mod.rs` names request codes for other reasons.
        let routes = |text: &'static str| match text.split_once("async fn route(") {
            Some((_, routes)) => routes,
            None => text,
        };
        let is_handled = |name: &str| {
            let name = format!("RequestCode::{name}");
            HANDLERS.map(routes).iter().any(|text| {
                let mut uses = text.match_indices(&name);
                uses.any(|(at, _)| {
                    let next = text[at + name.len()..].chars().next();
                    !next.is_some_and(|next| next.is_alphanumeric() || next == '_')
                })
            })
        };
        let codes = (0..1 << 18).map(RequestCode);
        for (code, name) in codes.filter_map(|code| Some((code, code.name()?))) {
            let refused = REFUSED.iter().filter(|(codes, _)| codes.contains(&code));
            let ways = refused.count()
                + usize::from(SENDS.contains(&code) || TO_CLIENTS.contains(&code))
                + usize::from(is_handled(name));
            assert_eq!(ways, 1, "{name}");
            let is_refused = REFUSED.iter().any(|(codes, _)| codes.contains(&code));
            assert_eq!(!code.is_supported(), is_refused, "{name}");
        }
    }

    #[test]
    fn each_request_that_is_handled_is_compared_with_rocketmq() {
        let text: String = COMPARED.concat().split_whitespace().collect();
        let missing: Vec<RequestCode> = RequestCode::all()
            .filter(|code| !REFUSED.iter().any(|(codes, _)| codes.contains(code)))
            .filter(|code| !TO_CLIENTS.contains(code))
            .filter(|code| !code.name().is_some_and(|name| name.starts_with("RAFTMQ_")))
            .filter(|RequestCode(code)| {
                let request = format!("Request({code}");
                let mut uses = text.match_indices(&request);
                !uses.any(|(at, _)| text[at + request.len()..].starts_with([',', ')']))
            })
            .collect();
        assert_eq!(missing, []);
    }
}
