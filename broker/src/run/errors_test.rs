//! The page of errors explains why a server does not start. An error that is new does not compile here before it
//! has its words there.

use std::{io, net::SocketAddr, path::PathBuf};

use raftmq_namesrv::NamesrvError;
use raftmq_store::StoreError;

use super::*;

const PAGE: &str = include_str!("../../docs/errors.md");

/// The words by which the page is searched; `None`: no start ends with it.
fn words(error: &RunError) -> Option<&'static str> {
    match error {
        RunError::Store { source, .. } => words_of_store(source),
        RunError::Bind { .. } => Some("listen on"),
        RunError::Address { .. } => Some("cannot be resolved to an address"),
        RunError::Role(_) => Some("brokerRole:"),
        RunError::Level(_) => Some("holds the data at feature level"),
        RunError::Restart(_) => None,
        RunError::Raft(_) => Some("start raft"),
        RunError::Tls(_) => Some("set up TLS"),
        RunError::Archive(_) => Some("archive:"),
        RunError::Import(_) => Some("import:"),
        RunError::Accounts(_) => Some("read accounts"),
        RunError::Serve(_) => Some("serve:"),
        RunError::Namesrv(error) => match error {
            NamesrvError::Bind { .. } => Some("listen on"),
            NamesrvError::LoadKv { .. } => Some("read key-value configuration"),
            NamesrvError::Tls(_) => Some("set up TLS"),
            NamesrvError::Accounts(_) => Some("read accounts"),
            NamesrvError::Accept(_) => Some("accept connection"),
        },
    }
}

fn words_of_store(error: &StoreError) -> Option<&'static str> {
    match error {
        StoreError::Io { .. } => Some("open data folder"),
        StoreError::Corrupt { .. } => Some("is corrupt at physical offset"),
        StoreError::NoCheckpoint { .. } => Some("no intact checkpoint reaches that far"),
        StoreError::Locked(_) => Some("is in use by another process"),
        StoreError::Identity(_) => Some("belongs to"),
        StoreError::LaterRelease { .. } => Some("needs feature level"),
        StoreError::Failed(_)
        | StoreError::Closed
        | StoreError::NotContinuous { .. }
        | StoreError::OutOfRange { .. }
        | StoreError::TooLarge { .. }
        | StoreError::Decode { .. } => None,
    }
}

fn refused() -> io::Error {
    io::ErrorKind::PermissionDenied.into()
}

/// One of each that a start can end with.
fn errors() -> Vec<RunError> {
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let of_store = [
        StoreError::io("open", "/x/vote", refused()),
        StoreError::Corrupt {
            segment: "0".to_owned(),
            physical_offset: 1,
            reason: "x".to_owned(),
        },
        StoreError::NoCheckpoint {
            purged: "1-1-1".to_owned(),
            physical_offset: 1,
        },
        StoreError::Locked(PathBuf::from("/x")),
        StoreError::Identity("it belongs to group a".to_owned()),
        StoreError::LaterRelease {
            what: "a checkpoint",
            reason: "this needs feature level 9".to_owned(),
        },
    ];
    let of_store = of_store.into_iter().map(|source| RunError::Store {
        path: PathBuf::from("/x"),
        source,
    });
    let others = [
        RunError::Bind {
            address,
            purpose: "listenPort",
            source: refused(),
        },
        RunError::Address {
            key: "brokerIP1",
            value: "x".to_owned(),
            source: refused(),
        },
        RunError::Role("a has a master".to_owned()),
        RunError::Level(raftmq_maintenance::membership::levels::held_below_floor(6, 10).unwrap()),
        RunError::Raft(refused()),
        RunError::Archive(raftmq_archive::ArchiveError::Empty("x".to_owned())),
        RunError::Serve(refused()),
        RunError::Tls(raftmq_tls::TlsError::setting("x")),
        RunError::Namesrv(NamesrvError::Bind {
            address,
            source: refused(),
        }),
        RunError::Namesrv(NamesrvError::LoadKv {
            path: PathBuf::from("/x"),
            source: refused(),
        }),
        RunError::Namesrv(NamesrvError::Accept(refused())),
    ];
    of_store.chain(others).collect()
}

#[test]
fn the_page_of_errors_has_the_words_of_each_start_that_fails() {
    for error in errors() {
        let words = words(&error).unwrap();
        let text = error.to_string();
        assert!(text.contains(words), "'{text}' does not say '{words}'");
        let row = format!("\n| `{words}");
        assert!(
            PAGE.contains(&row),
            "docs/errors.md does not explain '{text}'"
        );
    }
}
