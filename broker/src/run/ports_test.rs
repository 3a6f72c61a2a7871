//! Tests of the ports of a process.

use raftmq_host::net::memory::MemoryNet;
use tokio::{io::AsyncWriteExt as _, time::timeout};

use super::*;

fn config(text: &str) -> BrokerConfig {
    BrokerConfig::parse(text, "broker.conf").unwrap().0
}

async fn bound_port(text: &str, net: &Arc<dyn Net>) -> Option<u16> {
    let port = HttpPort::bind(&config(text), net).await.unwrap();
    port.address().map(|address| address.port())
}

async fn taken(net: &Arc<dyn Net>, ports: std::ops::Range<u16>) -> Vec<Box<dyn Listener>> {
    let mut listeners = Vec::new();
    for port in ports {
        let address = SocketAddr::from(([0, 0, 0, 0], port));
        listeners.push(net.bind(address).await.unwrap());
    }
    listeners
}

async fn opened(config: &BrokerConfig, net: &Arc<dyn Net>) -> Result<Box<dyn Listener>, RunError> {
    let closed = ClosedPorts::bind(config, net).await?;
    Ok(closed.open(config, net).await?.0)
}

#[tokio::test(start_paused = true)]
async fn the_default_gives_way_to_the_next_free_port() {
    let net: Arc<dyn Net> = Arc::new(MemoryNet::default());
    assert_eq!(bound_port("", &net).await, Some(5557));
    let _first = taken(&net, 5557..5560).await;
    assert_eq!(bound_port("", &net).await, Some(5560));
    let name_server = "embeddedNamesrvPort=5560";
    assert_eq!(bound_port(name_server, &net).await, Some(5561));
    assert_eq!(bound_port("httpPort=0", &net).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_port_that_is_set_is_kept_or_refused() {
    let net: Arc<dyn Net> = Arc::new(MemoryNet::default());
    assert_eq!(bound_port("httpPort=5557", &net).await, Some(5557));
    let _first = taken(&net, 5557..5558).await;
    let refused = HttpPort::bind(&config("httpPort=5557"), &net).await;
    assert_eq!(
        refused.err().unwrap().to_string(),
        "listen on 0.0.0.0:5557 (httpPort): address in use"
    );
}

#[tokio::test(start_paused = true)]
async fn when_all_ports_of_the_default_are_taken_the_start_ends() {
    let net: Arc<dyn Net> = Arc::new(MemoryNet::default());
    let _all = taken(&net, 5557..5573).await;
    assert!(HttpPort::bind(&config(""), &net).await.is_err());
    assert_eq!(bound_port("httpPort=5573", &net).await, Some(5573));
}

#[tokio::test(start_paused = true)]
async fn clients_of_both_ports_are_served_in_turn() {
    let net: Arc<dyn Net> = Arc::new(MemoryNet::default());
    let mut ports = opened(&config("listenPort=10911"), &net).await.unwrap();
    assert_eq!(ports.local_addr().unwrap().port(), 10911);
    let mut streams = Vec::new();
    for _ in 0..3 {
        for port in [10909, 10911] {
            streams.push(net.connect(&format!("0.0.0.0:{port}")).await.unwrap());
        }
    }
    for _ in 0..6 {
        ports.accept().await.unwrap();
    }
    let accept = timeout(Duration::from_secs(1), ports.accept());
    assert!(accept.await.is_err());
    streams.push(net.connect("0.0.0.0:10909").await.unwrap());
    ports.accept().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_vip_port_of_somebody_else_is_left_alone() {
    let net: Arc<dyn Net> = Arc::new(MemoryNet::default());
    let _taken = taken(&net, 10909..10910).await;
    opened(&config("listenPort=10911"), &net).await.unwrap();
    let own = config("listenPort=10921\nembeddedNamesrvPort=10919");
    let _ports = opened(&own, &net).await.unwrap();
    assert!(net.connect("0.0.0.0:10919").await.is_err());
    opened(&config("listenPort=2"), &net).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn clients_that_came_long_before_the_end_of_a_start_are_not_served() {
    let net: Arc<dyn Net> = Arc::new(MemoryNet::default());
    let config = config("listenPort=10911");
    for (seconds, is_served) in [(1, true), (60, false)] {
        let ports = ClosedPorts::bind(&config, &net).await.unwrap();
        let mut early = net.connect("0.0.0.0:10911").await.unwrap();
        early.write_all(b"commit").await.unwrap();
        sleep(Duration::from_secs(seconds)).await;
        let mut open = ports.open(&config, &net).await.unwrap();
        let accepted = timeout(CLIENT_PATIENCE, open.0.accept()).await;
        assert_eq!(accepted.is_ok(), is_served, "after {seconds} s");
        let _late = net.connect("0.0.0.0:10911").await.unwrap();
        open.0.accept().await.unwrap();
    }
}
