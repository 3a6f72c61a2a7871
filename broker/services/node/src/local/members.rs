//! Asks several members at once, and keeps those that did not answer apart from those that did.

use futures::future::join_all;

/// The outcome of [`ask_each`].
#[derive(Debug)]
pub struct Answers<T> {
    /// With the node id of each member, in the order of asking.
    pub heard: Vec<(u64, T)>,
    /// Members about which nothing is known.
    pub silent: Vec<u64>,
}

/// Waits for every member. `ask` must end by itself, with `None` if there is no answer.
pub async fn ask_each<T, F>(members: &[u64], ask: impl Fn(u64) -> F) -> Answers<T>
where
    F: Future<Output = Option<T>>,
{
    let answers = join_all(members.iter().copied().map(ask)).await;
    let (mut heard, mut silent) = (Vec::new(), Vec::new());
    for (&member, answer) in members.iter().zip(answers) {
        match answer {
            Some(answer) => heard.push((member, answer)),
            None => silent.push(member),
        }
    }
    Answers { heard, silent }
}
