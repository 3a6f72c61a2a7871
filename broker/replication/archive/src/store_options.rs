//! Collects the options of a store from the URL, the credentials and the environment, in this order of precedence.

use std::{collections::BTreeMap, io, str::FromStr};

use object_store::{aws::AmazonS3ConfigKey, azure::AzureConfigKey, gcp::GoogleConfigKey};
use raftmq_config::ArchiveLocation;
use url::Url;

/// Name of the credential with further certificate authorities, as in a Kubernetes Secret.
pub(crate) const AUTHORITIES: &str = "ca.crt";
/// An option with one of these in its name is a key that signs requests.
const KEY_WORDS: [&str; 7] = [
    "access_key",
    "account_key",
    "application_credentials",
    "client_secret",
    "master_key",
    "sas",
    "service_account",
];

/// By their names in lower case.
pub(crate) type Options = BTreeMap<String, String>;

fn is_option(url: &Url, name: &str) -> bool {
    match url.scheme() {
        "s3" => AmazonS3ConfigKey::from_str(name).is_ok(),
        "gs" => GoogleConfigKey::from_str(name).is_ok(),
        "az" => AzureConfigKey::from_str(name).is_ok(),
        _ => false,
    }
}

fn is_key(name: &str) -> bool {
    KEY_WORDS.iter().any(|word| name.contains(word))
}

/// Whether an option names the server of the bucket.
fn is_endpoint(name: &str) -> bool {
    let name = name.trim_start_matches("aws_").trim_start_matches("azure_");
    matches!(
        name,
        "endpoint" | "endpoint_url" | "endpoint_url_s3" | "storage_endpoint"
    )
}

/// Refuses options in the URL that the store does not know, since a misspelt endpoint would lead to another service.
pub(crate) fn check(url: &Url) -> Result<(), String> {
    let mut names = url.query_pairs().map(|(name, _)| name);
    match names.find(|name| !is_option(url, &name.to_ascii_lowercase())) {
        Some(name) => Err(format!("unknown option '{}'", name.escape_debug())),
        None => Ok(()),
    }
}

/// Reads the credentials. Misspelt ones must not make the client fall back to the identity of the machine.
pub(crate) fn credentials(location: &ArchiveLocation, url: &Url) -> io::Result<Options> {
    let mut found = location.read_credentials().map_err(io::Error::other)?;
    let (usable, others): (Vec<&String>, Vec<&String>) = found
        .keys()
        .partition(|name| *name == AUTHORITIES || is_option(url, name));
    let is_meant_as_key = |name: &&String| name.contains("access") || name.contains("secret");
    let has = |word: &str| usable.iter().any(|name| name.contains(word));
    let is_misspelt = usable.is_empty()
        || others.iter().any(is_meant_as_key) && !usable.iter().any(|name| is_key(name))
        || has("access_key_id") != has("secret_access_key");
    if let Some(path) = &location.credentials_path
        && url.scheme() != "file"
        && is_misspelt
    {
        return Err(io::Error::other(format!(
            "{} has no credentials for this store, such as AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=...",
            path.display()
        )));
    }
    // As in the files that shells read.
    for value in found.values_mut() {
        let inner = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
        if let Some(inner) = inner('"').or(inner('\'')) {
            *value = inner.to_owned();
        }
    }
    Ok(found)
}

/// Returns the variables of the environment that are meant for this kind of store.
pub(crate) fn environment(url: &Url) -> Options {
    let (prefix, further) = match url.scheme() {
        "s3" => ("AWS_", None),
        "gs" => ("GOOGLE_", Some("SERVICE_ACCOUNT")),
        _ => ("AZURE_", Some("IDENTITY_ENDPOINT")),
    };
    let variables = std::env::vars_os();
    let texts =
        variables.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let meant =
        texts.filter(|(name, _)| name.starts_with(prefix) || Some(name.as_str()) == further);
    meant
        .map(|(name, value)| (name.to_ascii_lowercase(), value))
        .collect()
}

/// Returns all options, those that override others last. An endpoint, and a key with its token, come from one source,
/// whichever of their names it uses.
pub(crate) fn merged(
    url: &Url,
    credentials: &Options,
    environment: Options,
) -> Vec<(String, String)> {
    let of_url = url.query_pairs();
    let of_url = of_url.map(|(name, value)| (name.to_ascii_lowercase(), value.into_owned()));
    let mut all = Vec::<(String, String)>::new();
    for mut source in [environment, credentials.clone(), of_url.collect()] {
        source.retain(|name, _| is_option(url, name));
        if source.keys().any(|name| is_endpoint(name)) {
            all.retain(|(name, _)| !is_endpoint(name));
        }
        if source.keys().any(|name| is_key(name)) {
            all.retain(|(name, _)| {
                !is_key(name) && !name.contains("token") && !name.contains("skip_signature")
            });
        }
        all.extend(source);
    }
    // The client would write under one path, and list another.
    for (_, endpoint) in all.iter_mut().filter(|(name, _)| is_endpoint(name)) {
        endpoint.truncate(endpoint.trim_end_matches('/').len());
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(pairs: &[(&str, &str)]) -> Options {
        pairs
            .iter()
            .map(|&(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }

    fn read(text: &str) -> Result<Vec<String>, String> {
        let dir = tempfile::tempdir().unwrap();
        let location = ArchiveLocation {
            credentials_path: Some(dir.path().join("credentials")),
            ..ArchiveLocation::default()
        };
        std::fs::write(dir.path().join("credentials"), text).unwrap();
        let read = credentials(&location, &Url::parse("s3://b").unwrap());
        read.map(|found| found.into_values().collect())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn credentials_are_read_as_shells_and_the_tools_of_aws_write_them() {
        let profile =
            |name, key| format!("[{name}]\naws_access_key_id = {key}\naws_secret_access_key = b\n");
        for text in [
            "AWS_ACCESS_KEY_ID=\"a\"\nAWS_SECRET_ACCESS_KEY='b'\n".to_owned(),
            "export AWS_ACCESS_KEY_ID=a\r\nexport AWS_SECRET_ACCESS_KEY=b\r\n".to_owned(),
            profile("admin", "x") + &profile("default", "a") + &profile("last", "y"),
            format!("\u{feff}{}", profile("only", "a")),
        ] {
            assert_eq!(read(&text).unwrap(), ["a", "b"], "{text}");
        }
        let several = read(&(profile("one", "x") + &profile("other", "y")));
        assert!(several.unwrap_err().contains("[default]"));
    }

    #[test]
    fn misspelt_credentials_are_refused() {
        for text in [
            "",
            "accessKey=a\n",
            "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_KEY=b\n",
            "[Credentials]\nendpoint=http://127.0.0.1:1\naccessKeyID=a\naccessKeySecret=b\n",
        ] {
            assert!(
                read(text).unwrap_err().contains("has no credentials"),
                "{text}"
            );
        }
        assert_eq!(read("AWS_REGION=x\n").unwrap(), ["x"]);
    }

    #[test]
    fn the_environment_adds_a_proxy_but_no_token_or_endpoint_to_explicit_ones() {
        let environment = options(&[
            ("aws_access_key_id", "ambient"),
            ("aws_endpoint_url_s3", "http://127.0.0.1:2"),
            ("aws_proxy_url", "http://127.0.0.1:3"),
            ("aws_session_token", "ambient"),
        ]);
        let file = options(&[("access_key_id", "a"), ("secret_access_key", "b")]);
        let url = Url::parse("s3://b/p?endpoint=http://127.0.0.1:1/b/").unwrap();
        let wanted = options(&[
            ("access_key_id", "a"),
            ("aws_proxy_url", "http://127.0.0.1:3"),
            ("endpoint", "http://127.0.0.1:1/b"),
            ("secret_access_key", "b"),
        ]);
        assert_eq!(
            Options::from_iter(merged(&url, &file, environment.clone())),
            wanted
        );
        let bare = merged(
            &Url::parse("s3://b").unwrap(),
            &Options::new(),
            environment.clone(),
        );
        assert_eq!(Options::from_iter(bare), environment);
    }
}
