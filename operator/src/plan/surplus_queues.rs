//! Keeps the operator from hiding messages when a topic has more queues than its resource says. Producers leave the
//! surplus queues at once, and consumers only when no group is owed messages there. Pure.

use super::declared::Problem;
use super::writes::Survey;
use crate::brokers::topics::TopicConfig;

/// Returns what the brokers may get of a specification now, and what the rest waits for.
pub(crate) fn without_hiding(
    wanted: TopicConfig,
    survey: &Survey<TopicConfig>,
) -> (TopicConfig, Option<Problem>) {
    let Some(specified) = wanted.read_queue_nums else {
        return (wanted, None);
    };
    let (mut owed, mut unknown, mut silent) = (Vec::new(), Vec::new(), Vec::new());
    let (mut most, mut has_too_few) = (specified, false);
    for (name, seen) in survey {
        let Ok(seen) = seen else {
            silent.push(name.as_str());
            continue;
        };
        let goal = seen.wanted.as_ref().or(seen.present.as_ref());
        let Some(read) = goal.and_then(|config| config.read_queue_nums) else {
            continue;
        };
        let needed = seen.read_queues_needed.unwrap_or(read).max(specified);
        (most, has_too_few) = (most.max(read).max(needed), has_too_few || read < needed);
        match seen.read_queues_needed {
            _ if needed == specified => {}
            Some(_) => owed.push(name.as_str()),
            None => unknown.push(name.as_str()),
        }
    }
    let waits = if !owed.is_empty() {
        format!(
            "their messages on {} are consumed; `raftmq group lag` shows them, and `raftmq topic purge` gives them up",
            owed.join(", ")
        )
    } else if !unknown.is_empty() {
        format!(
            "the brokers of {} run a release that tells whether they have unconsumed messages",
            unknown.join(", ")
        )
    } else if !silent.is_empty() && most > specified {
        // The catalog would bring the change to them too.
        format!("{} can be reached", silent.join(", "))
    } else {
        return (wanted, None);
    };
    let held = TopicConfig {
        read_queue_nums: has_too_few.then_some(most),
        ..wanted
    };
    (held, Some(Problem::queues_in_use(specified, &waits)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::writes::Seen;

    /// Each name has its readable queues and the number that it needs; one with none is silent. Returns the readable
    /// queues that are written for a resource with 4, and whether it waits.
    fn held(names: &[(u32, Option<u32>)]) -> (Option<u32>, bool) {
        let topic = |queues| TopicConfig {
            read_queue_nums: Some(queues),
            write_queue_nums: Some(queues),
            ..TopicConfig::default()
        };
        let seen = |(at, &(read, read_queues_needed)): (usize, &(u32, Option<u32>))| {
            let seen = Seen {
                present: Some(topic(read)),
                read_queues_needed,
                ..Seen::default()
            };
            let seen = Some(seen).filter(|_| read > 0);
            (at.to_string(), seen.ok_or_else(|| Problem::away("")))
        };
        let survey = names.iter().enumerate().map(seen).collect();
        let (config, waits) = without_hiding(topic(4), &survey);
        assert_eq!(config.write_queue_nums, Some(4));
        (config.read_queue_nums, waits.is_some())
    }

    #[test]
    fn surplus_queues_stay_readable_until_they_are_known_to_be_consumed() {
        assert_eq!(held(&[(8, Some(4)), (4, Some(0))]), (Some(4), false));
        assert_eq!(held(&[(8, Some(5)), (4, Some(0))]), (None, true));
        assert_eq!(held(&[(8, None)]), (None, true));
        assert_eq!(held(&[(8, Some(0)), (0, None)]), (None, true));
        assert_eq!(held(&[(4, None), (2, None), (0, None)]), (Some(4), false));
    }

    #[test]
    fn hidden_queues_become_readable_again_without_hiding_others() {
        assert_eq!(held(&[(4, Some(6))]), (Some(6), true));
        assert_eq!(held(&[(4, Some(6)), (8, Some(8))]), (Some(8), true));
    }
}
