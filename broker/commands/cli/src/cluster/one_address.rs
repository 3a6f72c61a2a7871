//! Through an access port, the name servers list all brokers of a name under one address, and a request reaches only one of them.

use crate::context::Context;
use crate::error::CliError;
use crate::output::note;

const ADVICE: &str = "run this with the name servers' own addresses";

/// Returns the words for it, if that is so for this broker name.
pub(super) async fn describe(
    context: &mut Context,
    broker: &str,
) -> Result<Option<String>, CliError> {
    let listed = context.cluster.info().await?.broker_addr_table.get(broker);
    let addresses = Vec::from_iter(listed.iter().flat_map(|data| data.broker_addrs.values()));
    let is_so = addresses.len() > 1 && addresses.iter().all(|one| *one == addresses[0]);
    Ok(is_so.then(|| {
        format!(
            "the brokers of {broker} have one address here, {}",
            addresses[0]
        )
    }))
}

/// Refuses a change that must reach each broker. `why` is from [`describe`].
pub(super) fn refusal(why: &str) -> CliError {
    CliError::Failed(format!(
        "nothing was changed, because {why}, which reaches only one of them; {ADVICE}"
    ))
}

/// Warns of a view that should come from each broker. `why` is from [`describe`].
pub(super) fn warn(why: &str) {
    note(&format!(
        "warning: {why}, so only one of them is shown; {ADVICE}"
    ));
}

/// Warns once if that is so for any broker name. A failure is left to the command's own requests.
pub(super) async fn warn_of_any(context: &mut Context) {
    let listed = context.cluster.info().await;
    let names = listed.map(|info| Vec::from_iter(info.broker_addr_table.keys().cloned()));
    for name in names.unwrap_or_default() {
        if let Ok(Some(why)) = describe(context, &name).await {
            return warn(&why);
        }
    }
}
