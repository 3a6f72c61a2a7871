//! Says how the machines of `raftmq init --add` or `--replace` join their cluster.

use raftmq_config::Inherited;
use raftmq_telemetry::advice::shell_word;

use super::{
    HTTP_PORT, InitArgs,
    group::{Group, Machine},
};

/// What happens to a cluster.
pub(super) struct Joining<'a> {
    /// A machine of the group that takes the new ones in; `None` for a new broker name.
    pub member: Option<&'a Machine>,
    pub new: &'a [Machine],
    pub lost: Option<&'a Machine>,
    /// Whether a name server gets an address that the running brokers do not know.
    pub(crate) moves_name_server: bool,
    /// Whether the lost machine ran a name server, and the new one runs none.
    pub(crate) drops_name_server: bool,
    pub(crate) inherited: Option<Inherited>,
}

impl Joining<'_> {
    /// `places` are the folders of the new machines, within that of the cluster.
    pub(super) fn text(&self, args: &InitArgs, group: &Group, places: &[String]) -> String {
        let added =
            Vec::from_iter(self.new.iter().map(|one| format!("n{}", one.number))).join(", ");
        let mut text = format!(
            "wrote the files of {added} of {}\n\n{}\n\n1. {}\n2. {}",
            group.broker_name,
            self.keys(),
            args.start(places),
            self.admission(args)
        );
        if self.moves_name_server {
            text += &format!(
                "\n3. A name server has moved. Tell all brokers, which need no restart:\n     \
                 raftmq cluster config '*' --set {}\n   Then give that list to the clients and to admin.env.",
                shell_word(format_args!("namesrvAddr={}", group.name_servers))
            );
        } else if self.drops_name_server {
            text += "\n3. The lost machine ran a name server, but namesrvAddr has another name for it. If the new one takes that name,\n   \
                     add embeddedNamesrvPort to its file.";
        } else if self.member.is_some() && self.lost.is_none() {
            text += "\n3. Copy its dLegerPeers into the files of the group's other brokers. That needs no restart.";
        }
        text + self.for_outside_clients()
    }

    /// Says what outside clients need, if the running broker has a `remotingAccessAddr`.
    fn for_outside_clients(&self) -> &'static str {
        let is_it = |key: &String| key == "remotingAccessAddr";
        match &self.inherited {
            Some(like) if like.left_out.iter().any(is_it) => {
                "\n\nBefore the first start, give this broker name a port of its own at your load balancer, and set that as its\n\
                 remotingAccessAddr. Otherwise outside remoting consumers do not get its messages."
            }
            Some(like) if like.taken.iter().any(|entry| is_it(&entry.key)) => {
                "\n\nIf a load balancer leads to the access port, give it the new addresses."
            }
            _ => "",
        }
    }

    /// Says which of the running brokers' keys the new files have.
    fn keys(&self) -> String {
        let Some(Inherited {
            taken,
            left_out,
            surplus,
            ..
        }) = &self.inherited
        else {
            return "They lack the keys that you have set since the first `raftmq init`; --like FILE takes them from a running \
                    broker.\nCopy them now, above all archiveUrl with its credentials: a broker without it makes no backups \
                    while it leads."
                .to_owned();
        };
        let keys = Vec::from_iter(taken.iter().map(|entry| entry.key.as_str()));
        let mut text = match keys.is_empty() {
            true => "The running broker has no other shared keys than these files.".to_owned(),
            false => format!(
                "They have these keys of the running broker: {}.",
                keys.join(", ")
            ),
        };
        for entry in taken.iter().filter(|entry| entry.key.ends_with("Path")) {
            text += &format!(
                "\nCopy {} from that broker's machine too, for {}.",
                shell_word(&entry.value),
                entry.key
            );
        }
        if !surplus.is_empty() {
            text += &format!(
                "\nThe running broker's file lacks these, so remove them if that is intended: {}.",
                surplus.join(", ")
            );
        }
        if !left_out.is_empty() {
            text += &format!(
                "\nThese belong to one machine or broker name, so set them yourself if they apply: {}.",
                left_out.join(", ")
            );
        }
        text
    }

    fn admission(&self, args: &InitArgs) -> String {
        let Some(member) = self.member else {
            return format!(
                "It joins the cluster by itself, and gets its topics, groups and users. To check that:\n     {}\n     raftmq health",
                args.sign_in()
            );
        };
        let (verb, old) = match self.lost {
            Some(lost) => ("replace", format!(" n{}", lost.number)),
            None => ("add", String::new()),
        };
        let commands = self.new.iter().map(|one| {
            format!(
                "\n     raftmq admin {verb} --address {}:{HTTP_PORT}{old} {}:{HTTP_PORT}",
                member.host, one.host
            )
        });
        format!(
            "Let the group take it in. It needs an empty data folder:\n     {}{}",
            args.sign_in(),
            String::from_iter(commands)
        )
    }
}
