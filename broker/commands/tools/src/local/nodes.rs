//! Handles commands for a running `raftmq local`: restarts, adds and removes nodes.

use std::{fmt::Display, fs, time::Duration};

use raftmq_host::net::TcpNet;
use tokio::time::{Instant, sleep};

use super::{
    Cluster, ROUND,
    children::Server,
    control::Command,
    layout::{NODES_MAX, RaftPorts},
    print,
};
use crate::admin_client::ADDRESS_DEFAULT;

/// How long to wait for a new node to respond, so that it can be used as soon as the command returns.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

impl Cluster {
    /// Carries out a command. Returns what was done, or why it failed.
    pub(super) async fn execute(&mut self, command: &Command) -> Result<String, String> {
        match command {
            // The watch reports it.
            Command::Restart(node) => self.restart(node).await,
            Command::Add => self.add().await.inspect(|done| self.notice(done)),
            Command::Remove(node) => self.remove(node).await.inspect(|done| self.notice(done)),
        }
    }

    /// Prints a line with the time since startup.
    pub(super) fn notice(&self, text: &str) {
        let seconds = self.started.elapsed().as_secs_f64();
        print(format!("{seconds:>8.1} s  {text}"));
    }

    /// Returns the index of a node in `servers`, where the name server comes first.
    fn place_of(&self, node: &str) -> Result<usize, String> {
        let mut nodes = self.description.nodes.iter();
        let place = nodes.position(|other| other.name == node);
        let place = place.ok_or_else(|| format!("there is no node {node}"))?;
        Ok(place + 1)
    }

    async fn restart(&mut self, node: &str) -> Result<String, String> {
        let place = self.place_of(node)?;
        if self.servers[place].ended().is_none() {
            let pid = self.servers[place].pid().unwrap_or_default();
            return Err(format!("{node} runs, pid {pid}"));
        }
        let described = &self.description.nodes[place - 1];
        if let Some(taken) = described.taken_by_connection(&TcpNet).await {
            return Err(format!("{node} cannot {taken}"));
        }
        self.start_and_describe(place)
    }

    fn start_and_describe(&mut self, place: usize) -> Result<String, String> {
        self.start_server(place).map_err(text)?;
        self.describe().map_err(text)?;
        let server = &self.servers[place];
        match server.pid() {
            Some(pid) => Ok(format!("{} started, pid {pid}", server.name)),
            None => Err(format!("{} ended immediately", server.name)),
        }
    }

    async fn add(&mut self) -> Result<String, String> {
        let node = self.description.next_node(&self.data_dir);
        let mut node = node.ok_or_else(|| {
            format!("a local cluster can have at most {NODES_MAX} nodes, including removed ones")
        })?;
        let chosen = node.choose_ports(&TcpNet, RaftPorts::of_environment());
        chosen.await.map_err(text)?;
        node.choose_grpc_port(&TcpNet).await;
        let written = self.description.write_config(&node);
        written.map_err(text)?;
        let advice = self.advice(&node.broker_name, &node.http_address);
        let (http, raft) = (node.http_address.clone(), node.raft_address.clone());
        let server = Server::new(&node.name, "broker", &self.program, node.config_path())
            .with_files(&self.files);
        self.servers.push(server);
        self.description.add_node(node);
        let place = self.servers.len() - 1;
        let started = self.start_and_describe(place)?;
        let begun = Instant::now();
        while self.servers[place].status(&http).await.is_none() && begun.elapsed() < ANSWER_TIMEOUT
        {
            sleep(ROUND).await;
        }
        Ok(format!(
            "{started}, Raft port {raft}; it joins the group by: {advice}"
        ))
    }

    /// Returns the command that adds the node at an HTTP port to the group.
    fn advice(&self, broker_name: &str, http_address: &str) -> String {
        let mut nodes = self.description.nodes.iter();
        let known = nodes.find(|node| node.pid.is_some() && node.broker_name == broker_name);
        match known.map(|node| node.http_address.as_str()) {
            Some(known) if known != ADDRESS_DEFAULT => {
                format!("raftmq admin add {http_address} --address {known}")
            }
            _ => format!("raftmq admin add {http_address}"),
        }
    }

    async fn remove(&mut self, node: &str) -> Result<String, String> {
        let place = self.place_of(node)?;
        if self.description.nodes.len() == 1 {
            return Err(format!("{node} is the only node; Ctrl-C stops it"));
        }
        self.servers[place].kill().await.map_err(text)?;
        // No await from here on, so that the two lists cannot get out of step.
        self.servers.remove(place);
        let removed = self.description.remove_node(place - 1);
        self.description.write(&self.data_dir).map_err(text)?;
        fs::remove_dir_all(&removed.data_dir).map_err(text)?;
        Ok(format!("{node} is lost, with its data"))
    }
}

fn text(error: impl Display) -> String {
    error.to_string()
}
