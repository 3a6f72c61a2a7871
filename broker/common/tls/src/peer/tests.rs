//! Two members on a network in memory. `tests/e2e/test_peer_tls.py` has the tests with brokers.

use std::{fs, time::Duration};

use raftmq_host::net::memory::MemoryNet;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use super::*;
use crate::issue::{self, Issued, Subject};

const ADDRESS: &str = "127.0.0.1:2";
const DAY: Duration = Duration::from_hours(24);

struct Member {
    tls: PeerTls,
    folder: TempDir,
}

fn fixture() -> (Arc<dyn Net>, [Issued; 2]) {
    let authorities = [(); 2].map(|()| issue::authority(2 * DAY).unwrap());
    (Arc::new(MemoryNet::default()), authorities)
}

/// Makes the member `CLUSTER/BROKER_NAME/NODE`, with a certificate from the first CA that it trusts.
fn member(net: &Arc<dyn Net>, name: &str, trusted: &[&Issued]) -> Member {
    let subject = Subject {
        common_name: "member",
        hosts: &[],
        uri: Some(format!("raftmq://{name}")),
    };
    let own = issue::certificate(trusted[0], subject, DAY).unwrap();
    let bundle: String = trusted.iter().map(|ca| ca.certificate.as_str()).collect();
    let names: Vec<&str> = name.split('/').collect();
    let mut text = format!(
        "raftTlsMode=enforcing\nbrokerClusterName={}\nbrokerName={}\n",
        names[0], names[1]
    );
    let folder = tempfile::tempdir().unwrap();
    for (file, content) in [
        ("Cert", own.certificate),
        ("Key", own.key),
        ("TrustCert", bundle),
    ] {
        let path = folder.path().join(file);
        fs::write(&path, content).unwrap();
        text += &format!("raftTls{file}Path={}\n", path.display());
    }
    let (config, _) = BrokerConfig::parse(&text, "f").unwrap();
    let tls = PeerTls::load(&config, net, &Arc::default())
        .unwrap()
        .unwrap();
    Member { tls, folder }
}

/// Connects as node 1 to what should be node 2, and returns both ends.
async fn connect(from: &Member, to: &Member) -> io::Result<(Stream, Stream)> {
    let mut listener = to.tls.net.bind(ADDRESS.parse().unwrap()).await?;
    let accept = async {
        let (mut stream, check) = to.tls.accept(listener.accept().await?).await?;
        check(stream.read_u8().await?.into())?;
        stream.write_u8(0).await?;
        stream.flush().await.map(|()| stream)
    };
    match tokio::join!(from.tls.connect(ADDRESS, Some(2), &[1]), accept) {
        (Ok((near, _)), Ok(far)) => Ok((near, far)),
        (Err(error), _) if report::is_denied(&error) => Err(error),
        (_, Err(error)) | (Err(error), _) => Err(error),
    }
}

#[tokio::test]
async fn each_side_checks_the_name_of_the_other() {
    let (net, [ca, _]) = fixture();
    for (from, to, refused) in [
        ("c/g/1", "c/g/2", None),
        ("c/g/*", "c/g/*", None),
        (
            "c/g/11",
            "c/g/2",
            Some("is for raftmq://c/g/11, not for raftmq://c/g/1"),
        ),
        (
            "c/g/1",
            "c/g/3",
            Some("is for raftmq://c/g/3, not for raftmq://c/g/2"),
        ),
        (
            "c/g/1",
            "c/g2/*",
            Some("is for raftmq://c/g2/*, not for raftmq://c/g/2"),
        ),
        (
            "c/g/1",
            "d/g/2",
            Some("is for raftmq://d/g/2, not for raftmq://c/g/2"),
        ),
    ] {
        let done = connect(&member(&net, from, &[&ca]), &member(&net, to, &[&ca])).await;
        let expected = refused.map(|cause| format!("the certificate {cause}"));
        assert_eq!(done.err().map(|error| error.to_string()), expected);
    }
}

#[tokio::test]
async fn the_side_that_dials_learns_who_lacks_a_ca() {
    let (net, [old, new]) = fixture();
    let (behind, ahead) = (
        member(&net, "c/g/*", &[&old]),
        member(&net, "c/g/*", &[&new, &old]),
    );
    for (from, to, cause) in [
        (&behind, &ahead, "not from a CA in"),
        (&ahead, &behind, "it does not trust"),
    ] {
        let error = connect(from, to).await.err().unwrap().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_unused_link_ends_when_its_ca_is_no_longer_trusted() {
    let (net, [old, new]) = fixture();
    let (from, to) = (
        member(&net, "c/g/1", &[&old, &new]),
        member(&net, "c/g/2", &[&new, &old]),
    );
    let (mut near, _far) = connect(&from, &to).await.unwrap();
    let mut is_closed = async || {
        timeout(Duration::from_secs(6), to.tls.run())
            .await
            .unwrap_err();
        timeout(DAY, near.read_to_end(&mut Vec::new()))
            .await
            .is_ok()
    };
    assert!(!is_closed().await);
    fs::write(to.folder.path().join("TrustCert"), &new.certificate).unwrap();
    assert!(is_closed().await);
}

#[test]
fn names_are_percent_encoded() {
    assert_eq!(
        GroupName::new("a/b", "ü *").uri(Some(1)),
        "raftmq://a%2Fb/%C3%BC%20%2A/1"
    );
}
