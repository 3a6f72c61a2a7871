//! `raftmq health`: one verdict on the whole cluster, each problem with what to do, and the brokers.

use std::process::ExitCode;

use clap::Args;
use raftmq_client::{ClientError, listed_brokers, survey};
use raftmq_telemetry::health::{Listing, NameView, Survey, Verdict, View, judge};

use crate::brokers::BrokerArgs;
use crate::completion;
use crate::context::Context;
use crate::error::CliError;
use crate::listing::ListingArgs;
use crate::output::{NOTHING, Report, Table, note, or_nothing};

/// `raftmq health`.
#[derive(Debug, Args)]
pub struct HealthArgs {
    /// Only the brokers of this cluster.
    #[arg(short, long, value_name = "NAME", add = completion::clusters())]
    cluster: Option<String>,
    #[command(flatten)]
    listing: ListingArgs,
}

impl Context {
    /// Asks the selected brokers how they are.
    ///
    /// # Errors
    /// When no name server answers, or every broker refuses.
    pub(crate) async fn survey(&mut self, wanted: &BrokerArgs) -> Result<Survey, CliError> {
        let survey = self.survey_with_refusals(wanted).await?;
        let mut contacts = survey.names.iter().flat_map(|name| &name.contacts);
        if let Some(first) = contacts
            .next()
            .filter(|first| first.is_refused && contacts.all(|one| one.vitals.is_none()))
        {
            // The error of a plain request has the advice on credentials and rights.
            crate::cluster::status_of(self, &first.address).await?;
        }
        Ok(survey)
    }

    /// Like [`Self::survey`], but brokers that refuse are part of the result, even if all do.
    pub(crate) async fn survey_with_refusals(
        &mut self,
        wanted: &BrokerArgs,
    ) -> Result<Survey, CliError> {
        let mut names = listed_brokers(self.cluster.name_servers().clusters().await?);
        names.retain(|name| wanted.selects(self.cluster_name.as_ref(), &name.cluster, &name.name));
        survey(&self.connector, &mut names).await;
        let mut survey = Survey::new(Listing::Known, names);
        if !wanted.names_brokers() {
            survey.add_missing_names();
        }
        Ok(survey)
    }
}

/// Returns the verdict in one line.
pub(crate) fn headline(view: &View) -> String {
    format!("{}: {}", view.verdict.name(), view.summary())
}

/// Returns what other commands say about an unhealthy cluster: the verdict, and each problem without its advice.
pub(crate) fn in_short(view: &View) -> Option<String> {
    let problems = view.problems.iter().map(|problem| format!("\n  {problem}"));
    (view.verdict != Verdict::Healthy).then(|| {
        format!(
            "{}{}\n`raftmq health` says what to do.",
            headline(view),
            String::from_iter(problems)
        )
    })
}

fn row(name: &NameView) -> [String; 7] {
    let members = name.members.iter().map(|member| match member.is_up() {
        true => member.name.clone(),
        false => format!("({} down)", member.name),
    });
    let (put, get) = name.rates();
    let rate = |rate: f64| or_nothing((name.up() > 0).then(|| format!("{rate:.1}")));
    let drain = if name.is_draining {
        ", being drained"
    } else {
        ""
    };
    [
        name.broker.clone(),
        format!("{}{drain}", name.verdict.name()),
        name.leader.clone().unwrap_or_else(|| NOTHING.to_owned()),
        or_nothing(Some(Vec::from_iter(members).join(" "))),
        or_nothing(name.disk_used_percent().map(|used| format!("{used}%"))),
        rate(put),
        rate(get),
    ]
}

impl Report for View {
    fn table(&self) -> Table {
        let mut table = Table::default();
        table.line(&headline(self));
        for problem in &self.problems {
            let advice = Some(&problem.advice).filter(|advice| !advice.is_empty());
            let advice = advice.map(|advice| format!("\n  To do: {advice}."));
            table.line(&format!(
                "{} ({})\n  {problem}.{}",
                problem.reason,
                problem.severity.name(),
                advice.unwrap_or_default()
            ));
        }
        if !self.brokers.is_empty() {
            let heading = [
                "BROKER", "HEALTH", "LEADER", "MEMBERS", "DISK", "IN/S", "OUT/S",
            ];
            table.rows(heading, self.brokers.iter().map(row));
        }
        table
    }
}

/// Returns the exit code of the last verdict. A failure to ask is an unknown one.
pub(crate) async fn run(args: &HealthArgs) -> ExitCode {
    let (wanted, mut verdict) = (
        BrokerArgs::in_cluster(args.cluster.clone()),
        Verdict::Unknown,
    );
    let look = async |context: &mut Context| {
        let survey = match context.survey(&wanted).await {
            Err(CliError::Client {
                error: ClientError::NoNameServer(why),
            }) => Survey::new(Listing::Silent(why), Vec::new()),
            survey => survey.inspect_err(|_| verdict = Verdict::Unknown)?,
        };
        let view = judge(&survey);
        verdict = view.verdict;
        Ok(view)
    };
    match args.listing.print(look).await {
        Ok(()) => {}
        Err(error) if error.is_closed_pipe() => {}
        Err(error) => {
            note(&format!("raftmq: {error}"));
            verdict = Verdict::Unknown;
        }
    }
    ExitCode::from(verdict.exit_code())
}

#[cfg(test)]
mod tests {
    use raftmq_telemetry::health::{Finding, MemberView};

    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        assert_documented("`health`", &View::default());
        assert_documented("`health`, each of `problems`", &Finding::default());
        assert_documented("`health`, each of `brokers`", &NameView::default());
        assert_documented("`health`, each of `members`", &MemberView::default());
    }
}
