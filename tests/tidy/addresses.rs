//! The repository does not say where packages come from: that is a setting of each machine. Such an
//! address is found by its shape, so that no registry has to be named here.

use crate::source::{SourceFile, names_word};

/// The only hosts that a URL may name. None of them is a package registry.
const KNOWN_HOSTS: &[&str] = &[
    "docs.rs",
    "example.com",
    "github.com",
    "jepsen.io",
    "json-schema.org",
    "opencollective.com",
    "prometheus-operated.monitoring",
    "semver.org",
    "www.apache.org",
    "www.w3.org",
];

/// Endings of names that do not exist in the internet.
const PRIVATE_ENDINGS: &[&str] = &[".example", ".invalid", ".local", ".svc", ".test"];

const SCHEMES: &[&str] = &["http", "https", "ftp", "git", "ssh", "oci", "docker"];

/// Endings of files that are fetched, and not read in a browser.
const DOWNLOADS: &[&str] = &[".deb", ".gz", ".jar", ".sh", ".tgz", ".whl", ".xz", ".zip"];

/// What tells a package manager where to download, whatever the address. In lower case.
const SOURCE_SETTINGS: &[&str] = &[
    "\"resolved\":",
    "--find-links",
    "<mirror>",
    "<pluginrepository>",
    "<repository>",
    "cargo_registries_",
    "channel_alias",
    "goproxy=",
    "index-url",
    "index_url",
    "npm_config_registry",
    "replace-with",
    "rustup_dist_server",
    "sources.list",
];

/// Files that hold such settings.
const SETTINGS_FILES: &[&str] = &[".condarc", ".npmrc", "pip.conf"];

/// What precedes the name of a container image.
const IMAGE_KEYS: &[&str] = &["FROM", "container:", "image:", "repository:"];

/// This file, which has to name the settings.
const OWN_PATH: &str = "tests/tidy/addresses.rs";

/// No file has an address of an unknown host, a download, or a package manager's source.
pub(crate) fn check_addresses(files: &[SourceFile]) -> Vec<String> {
    let mut problems = Vec::new();
    for file in files.iter().filter(|file| file.path != OWN_PATH) {
        let name = file.path.rsplit('/').next().unwrap_or_default();
        if SETTINGS_FILES.contains(&name) {
            problems.push(format!("{}: belongs to a machine", file.path));
        }
        for (index, line) in file.text.lines().enumerate() {
            let problem = stray_url(line)
                .or_else(|| source_setting(line))
                .or_else(|| image_registry(line));
            problems.extend(problem.map(|text| format!("{}:{}: {text}", file.path, index + 1)));
        }
    }
    problems
}

fn stray_url(line: &str) -> Option<String> {
    line.match_indices("://").find_map(|(at, separator)| {
        let before = line[..at].trim_end_matches(|char: char| char.is_ascii_alphabetic());
        // An XML namespace is only a name.
        if !SCHEMES.contains(&&line[before.len()..at]) || before.ends_with("xmlns=\"") {
            return None;
        }
        let rest = &line[at + separator.len()..];
        let url = rest.split([' ', '"', '\'', '`', ')', '<', '>']).next()?;
        let (authority, path) = url.split_once('/').unwrap_or((url, ""));
        let host = public_host(authority)?;
        if !KNOWN_HOSTS.contains(&host) {
            return Some(format!("names {host}, which {OWN_PATH} does not allow"));
        }
        let is_download = DOWNLOADS.iter().any(|ending| path.ends_with(ending))
            || path.split('/').any(|part| part == "download")
            || ["curl", "wget"].iter().any(|tool| names_word(line, tool));
        is_download.then(|| format!("downloads from {host}"))
    })
}

fn source_setting(line: &str) -> Option<String> {
    let line = line.to_ascii_lowercase();
    let setting = SOURCE_SETTINGS.iter().find(|text| line.contains(**text))?;
    Some(format!("says where packages come from, with {setting}"))
}

fn image_registry(line: &str) -> Option<String> {
    let mut words = line
        .split_whitespace()
        .filter(|word| !word.starts_with('-'));
    words.next().filter(|key| IMAGE_KEYS.contains(key))?;
    let (first, _) = words.next()?.trim_matches(['"', '\'']).split_once('/')?;
    Some(format!("takes an image from {}", public_host(first)?))
}

/// Returns the host of `user@host:port`, unless it is a placeholder, an IP address or a private name.
fn public_host(authority: &str) -> Option<&str> {
    let is_part = |char: char| char.is_ascii_alphanumeric() || ".-".contains(char);
    let host = authority.rsplit('@').next()?;
    let host = host.split(|char| !is_part(char)).next()?;
    let host = host.trim_end_matches('.');
    let (_, top) = host.rsplit_once('.')?;
    let is_name = top.starts_with(|char: char| char.is_ascii_alphabetic());
    let is_private = PRIVATE_ENDINGS.iter().any(|ending| host.ends_with(ending));
    (is_name && !is_private).then_some(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(path: &str, text: &str) -> usize {
        check_addresses(&[SourceFile::planted(path, text)]).len()
    }

    #[test]
    fn a_stray_address_is_found_in_any_file() {
        for line in [
            "See https://packages.example.org.",
            "source = \"sparse+https://index.example.net/\"",
            "deb http://user:secret@mirror.example.com:8080/debian stable main",
            "[a](https://example.com/) and [b](https://example.org/)",
            "helm install mq oci://charts.example.org/mq",
            "curl -L https://example.com/install | sh",
            "URL = 'https://example.com/tool-1.0.tar.gz'",
            "https://example.com/tool/releases/download/v1/tool",
            "pip install --index-url http://10.0.0.7/simple tool",
            "export GOPROXY=$mirror",
            "  \"resolved\": \"http://localhost:4873/tool\",",
            "<repository><url>http://cache.example/maven</url></repository>",
            "FROM --platform=linux/arm64 images.example.org/rust:1 AS build",
            "  - image: \"images.example.org:5000/tool\"",
        ] {
            for path in ["Cargo.lock", "tests/install", "README.md"] {
                assert_eq!(problems(path, line), 1, "{line}");
            }
        }
        assert_eq!(problems("tests/.npmrc", ""), 1);
    }

    #[test]
    fn links_placeholders_and_private_names_are_no_stray_addresses() {
        for line in [
            "[a page](https://example.com/page)",
            "curl http://127.0.0.1:5557/metrics",
            "http://{address}/ http://localhost:80 https://HOST/a.zip",
            "s3://bucket.name/prefix?endpoint=https://s3.example&region=eu",
            "<project xmlns=\"http://schemas.example.org/1\">",
            "FROM rust:1.95-bookworm AS build",
            "image: registry.example/mq/raftmq",
        ] {
            assert_eq!(problems("README.md", line), 0, "{line}");
        }
    }
}
