//! Shows what a change of the queues does to an ordered topic, before it is made.

use axum::{http::HeaderMap, response::Response};
use raftmq_remoting::body::TopicTotals;
use raftmq_telemetry::advice::shell_word;

use super::{Console, Frame, Problem, confirm::Confirmation, names::Names};
use crate::text::encoded;

/// Most consumer groups that the page names.
const GROUPS_MAX: usize = 10;

/// `by_name` has the topic under each broker name, and `fields` are those of the form that makes the change.
pub(super) async fn question(
    console: &Console,
    headers: &HeaderMap,
    (names, by_name): (&Names, &[(String, TopicTotals)]),
    (topic, queues): (&str, u32),
    fields: Vec<(&'static str, String)>,
) -> Result<Response, Problem> {
    let present = by_name
        .iter()
        .map(|(name, one)| format!("{} at {name}", one.config.write_queue_nums));
    let mut effects = vec![format!(
        "Its keys move from the present queues ({}) to {queues} under each broker name.",
        Vec::from_iter(present).join(", ")
    )];
    let (mut warnings, is_in_order) = (Vec::new(), names.shares(&names.own));
    if is_in_order {
        let mut configs = by_name.iter().map(|(_, one)| &one.config);
        let wait = configs.find_map(|config| config.attributes.get("resize.wait"));
        effects.push("That happens once all consumer groups have caught up, so that each key stays in order.".to_owned());
        effects.push(format!(
            "Then sends over gRPC pause for a second or two. Sends over remoting are refused for {}, so that producers can fetch the new route.",
            wait.map_or("35 s".to_owned(), |time| format!("the time in resize.wait ({time})"))
        ));
        warnings.extend(behind(by_name));
    } else {
        warnings.push("This broker name has no catalog, so the keys move at once. Newer messages of a key can overtake unconsumed ones.".to_owned());
    }
    effects.push(
        "A later replay that begins before the resize does not keep the order of a key.".to_owned(),
    );
    let (title, overview) = (format!("Resize {topic}?"), console.overview().await);
    let verb = if is_in_order { "resize" } else { "update" };
    let page = Confirmation {
        frame: Frame::new(console, headers, &overview, ("/topics", title.clone())),
        question: title,
        effects,
        warnings,
        refusal: None,
        command: format!(
            "raftmq topic {verb} {} --queues {queues}",
            shell_word(topic)
        ),
        button: "Resize".to_owned(),
        is_danger: !is_in_order,
        action: "/topic/put",
        back: format!("/topic?name={}", encoded(topic)),
        fields,
    };
    page.page()
}

/// Names the consumer groups that the resize has to wait for, if there are any.
fn behind(by_name: &[(String, TopicTotals)]) -> Option<String> {
    let lags = by_name.iter().flat_map(|(_, one)| &one.lags);
    let mut groups = Vec::from_iter(
        lags.filter(|(_, lag)| *lag > 0)
            .map(|(group, _)| group.as_str()),
    );
    groups.sort_unstable();
    groups.dedup();
    let more = if groups.len() > GROUPS_MAX {
        " and others"
    } else {
        ""
    };
    groups.truncate(GROUPS_MAX);
    (!groups.is_empty()).then(|| {
        format!(
            "The resize waits for the unconsumed messages of {}{more}.",
            groups.join(", ")
        )
    })
}
