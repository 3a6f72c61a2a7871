//! Real buckets, through `object_store`: S3 and compatible stores, GCS, Azure, and a folder.

use std::{
    error::Error,
    fmt,
    fs::DirBuilder,
    io,
    ops::Range,
    os::unix::fs::DirBuilderExt as _,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, future::BoxFuture, stream};
use object_store::{
    Certificate, ClientOptions, ObjectStore, ObjectStoreExt as _, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey},
    azure::MicrosoftAzureBuilder,
    gcp::GoogleCloudStorageBuilder,
    local::LocalFileSystem,
    path::Path,
};
use parking_lot::Mutex;
use raftmq_config::{ArchiveLocation, url_problem};
use raftmq_host::bucket::{Bucket, Listed};
use tokio::{runtime::Handle, sync::oneshot, time::timeout};
use url::Url;

use crate::{
    store_options::{self, AUTHORITIES, Options},
    task::Task,
};

/// Timeout for the next sign of life of a call.
const SILENCE: Duration = Duration::from_secs(10);
/// Slowest rate at which an upload may take longer than that. Unit: bytes/s.
const UPLOAD_RATE_MIN: u64 = 256 << 10;
/// Largest object that is read: a checkpoint of the largest state is smaller. Unit: bytes.
const OBJECT_BYTES_MAX: u64 = 4 << 30;
/// Longest text of an error; servers answer with whole pages. Unit: characters.
const ERROR_CHARS_MAX: usize = 400;
/// Names in order, beyond the wanted ones, after which a listing counts as sorted and ends. No store promises an order.
const SORTED_AFTER: usize = 1_000;
/// The mode of a broker name's folder in an archive that is a folder, as of a data folder: the log has users' secrets.
const FOLDER_MODE: u32 = 0o750;

/// A bucket whose calls run on a thread of their own: signing and encrypting megabytes must not delay clients.
pub(crate) struct CloudBucket {
    client: Arc<Client>,
    runtime: Handle,
    /// Ends the thread when it is dropped.
    _stop: oneshot::Sender<()>,
}

struct Client {
    location: ArchiveLocation,
    url: Url,
    /// The path of the URL in the bucket.
    prefix: Path,
    /// The store, and the credentials that it was built with.
    store: Mutex<Option<(Options, Arc<dyn ObjectStore>)>>,
    /// Whether the bucket has asked for checksums, as one with Object Lock does.
    needs_checksums: AtomicBool,
}

impl fmt::Debug for CloudBucket {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.client.location.place())
    }
}

/// Checks the URL of an archive. Returns it with its path in the bucket.
pub(crate) fn parse(location: &ArchiveLocation) -> Result<(Url, Path), String> {
    let text = location.url.as_deref().unwrap_or_default();
    if let Some(problem) = url_problem(text) {
        return Err(format!("the URL of the archive {problem}"));
    }
    let invalid = |error: &dyn fmt::Display| format!("{}: {error}", location.place());
    let url = Url::parse(text).map_err(|error| invalid(&error))?;
    let prefix = match url.scheme() {
        "file" => Path::default(),
        _ => Path::from_url_path(url.path()).map_err(|error| invalid(&error))?,
    };
    store_options::check(&url).map_err(|error| invalid(&error))?;
    Ok((url, prefix))
}

impl CloudBucket {
    /// Makes no call yet.
    pub(crate) fn open(location: &ArchiveLocation) -> Result<Self, String> {
        let (url, prefix) = parse(location)?;
        let invalid = |error: &io::Error| format!("start the thread of the archive: {error}");
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.map_err(|error| invalid(&error))?;
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel::<()>());
        let thread = std::thread::Builder::new().name("archive".into());
        let started = thread.spawn(move || {
            // Ends with an error when the sender is dropped, which is the signal.
            let _ = runtime.block_on(stopped);
        });
        started.map_err(|error| invalid(&error))?;
        let client = Client {
            location: location.clone(),
            url,
            prefix,
            store: Mutex::default(),
            needs_checksums: AtomicBool::default(),
        };
        Ok(Self {
            client: Arc::new(client),
            runtime: handle,
            _stop: stop,
        })
    }

    fn run<T: Send + 'static, F: Future<Output = io::Result<T>> + Send>(
        &self,
        call: impl FnOnce(Arc<Client>, Arc<dyn ObjectStore>) -> F + Send + 'static,
    ) -> BoxFuture<'_, io::Result<T>> {
        let client = Arc::clone(&self.client);
        let task = Task(self.runtime.spawn(async move {
            let store = client.store()?;
            call(client, store).await
        }));
        Box::pin(async { task.result().await? })
    }
}

impl Client {
    /// Returns the store for the credentials as they are now.
    fn store(&self) -> io::Result<Arc<dyn ObjectStore>> {
        let mut credentials =
            store_options::credentials(&self.location, &self.url).map_err(refusal)?;
        if self.needs_checksums.load(Ordering::Relaxed) {
            credentials.insert("checksum_algorithm".to_owned(), "sha256".to_owned());
        }
        let mut known = self.store.lock();
        match &*known {
            // A folder that has gone is noticed by opening it again.
            Some((same, store)) if *same == credentials && self.url.scheme() != "file" => {
                Ok(Arc::clone(store))
            }
            _ => {
                // A machine without certificates can still reach a bucket without TLS, or with a private authority.
                let store = build(&self.url, &credentials, true)
                    .or_else(|error| build(&self.url, &credentials, false).map_err(|_| error));
                let store = store.map_err(failed)?;
                *known = Some((credentials, Arc::clone(&store)));
                Ok(store)
            }
        }
    }

    /// Creates the folder of a key's broker name, if the archive is a folder.
    fn make_folder(&self, key: &str) -> io::Result<()> {
        let Some(mut path) = self
            .url
            .to_file_path()
            .ok()
            .filter(|_| self.url.scheme() == "file")
        else {
            return Ok(());
        };
        path.extend(key.split('/').take(2).take(key.matches('/').count()));
        DirBuilder::new()
            .recursive(true)
            .mode(FOLDER_MODE)
            .create(path)
    }

    fn path(&self, key: &str) -> io::Result<Path> {
        Path::parse(format!("{}/{key}", self.prefix).trim_matches('/')).map_err(io::Error::other)
    }
}

fn build(
    url: &Url,
    credentials: &Options,
    trusts_system: bool,
) -> object_store::Result<Arc<dyn ObjectStore>> {
    let options = store_options::merged(url, credentials, store_options::environment(url));
    // Another part of the process may have been first.
    #[expect(
        deprecated,
        reason = "ring has no post-quantum key exchange, but needs only a C compiler"
    )]
    let _ = rustls::crypto::ring::default_provider().install_default();
    // The endpoint is the administrator's choice, and the calls have timeouts that grow with their size.
    let mut client = ClientOptions::new()
        .with_allow_http(true)
        .with_no_system_certificates(!trusts_system)
        .with_timeout_disabled();
    if let Some(bundle) = credentials.get(AUTHORITIES) {
        for certificate in Certificate::from_pem_bundle(bundle.as_bytes())? {
            client = client.with_root_certificate(certificate);
        }
    }
    let retry = RetryConfig {
        max_retries: 3,
        retry_timeout: SILENCE,
        ..RetryConfig::default()
    };
    let bucket = format!("{}://{}", url.scheme(), url.host_str().unwrap_or_default());
    macro_rules! built {
        ($builder:ty) => {{
            let mut builder = <$builder>::new().with_client_options(client);
            for (name, value) in options {
                if let Ok(key) = name.parse() {
                    builder = builder.with_config(key, value);
                }
            }
            builder.with_url(bucket).with_retry(retry)
        }};
    }
    Ok(match url.scheme() {
        "s3" => {
            let is_chosen = options
                .iter()
                .any(|(name, _)| name.ends_with("unsigned_payload"));
            let builder = built!(AmazonS3Builder);
            Arc::new(
                if is_chosen {
                    builder
                } else {
                    unsigned_over_tls(builder)
                }
                .build()?,
            )
        }
        "gs" => Arc::new(built!(GoogleCloudStorageBuilder).build()?),
        "az" => Arc::new(built!(MicrosoftAzureBuilder).build()?),
        // The folder must exist: a volume that is not mounted is not an empty archive.
        _ => {
            let folder = url.to_file_path().unwrap_or_default();
            Arc::new(LocalFileSystem::new_with_prefix(folder)?.with_fsync(true))
        }
    })
}

/// Hashing the content for its signature takes more than half of an upload's CPU time. TLS protects it already.
fn unsigned_over_tls(builder: AmazonS3Builder) -> AmazonS3Builder {
    let endpoints = [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint];
    let mut endpoints = endpoints
        .iter()
        .filter_map(|key| builder.get_config_value(key));
    match endpoints.all(|endpoint| endpoint.starts_with("https:")) {
        true => builder.with_unsigned_payload(true),
        false => builder,
    }
}

/// Describes an error in one line, with its first cause.
fn failed(error: object_store::Error) -> io::Error {
    let mut text = error.to_string();
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    if let Some(cause) = causes
        .last()
        .map(ToString::to_string)
        .filter(|cause| !text.contains(cause))
    {
        text = format!("{text}: {cause}");
    }
    let words = text.split(|char: char| char.is_whitespace() || char.is_control());
    let line = words
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join(" ");
    let line: String = line.chars().take(ERROR_CHARS_MAX).collect();
    // The library has no other way to tell the status of a failed listing.
    match text.split_once("status code: ") {
        Some((_, status)) if status.starts_with('5') || status.starts_with("429") => {
            io::Error::new(io::ErrorKind::ResourceBusy, line)
        }
        Some(_) => refusal(line),
        None => io::Error::other(line),
    }
}

/// Marks an error after which the bucket is known to be there, or was not asked.
fn refusal(error: impl Into<Box<dyn Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, error)
}

async fn within<T>(limit: Duration, call: impl Future<Output = T>) -> io::Result<T> {
    let silent = |_| {
        io::Error::new(
            io::ErrorKind::TimedOut,
            format!("no answer for {} s", limit.as_secs()),
        )
    };
    timeout(limit, call).await.map_err(silent)
}

impl Bucket for CloudBucket {
    fn put(&self, key: String, content: Bytes) -> BoxFuture<'_, io::Result<()>> {
        self.run(|client, store| async move {
            let limit = SILENCE + Duration::from_secs(content.len() as u64 / UPLOAD_RATE_MIN);
            client.make_folder(&key)?;
            let put = within(limit, store.put(&client.path(&key)?, content.into())).await?;
            if put
                .as_ref()
                .is_err_and(|error| error.to_string().contains("Content-MD5"))
            {
                client.needs_checksums.store(true, Ordering::Relaxed);
            }
            put.map(drop).map_err(failed)
        })
    }

    fn get(&self, key: String) -> BoxFuture<'_, io::Result<Option<Bytes>>> {
        self.run(|client, store| async move {
            let found = match within(SILENCE, store.get(&client.path(&key)?)).await? {
                Err(object_store::Error::NotFound { .. }) => return Ok(None),
                found => found.map_err(failed)?,
            };
            if found.meta.size > OBJECT_BYTES_MAX {
                return Err(io::Error::new(
                    io::ErrorKind::FileTooLarge,
                    "it is larger than any object of an archive",
                ));
            }
            if client.url.scheme() == "file" {
                return found.bytes().await.map(Some).map_err(failed);
            }
            let mut content = BytesMut::with_capacity(found.meta.size as usize);
            let mut parts = found.into_stream();
            while let Some(part) = within(SILENCE, parts.next()).await? {
                content.extend_from_slice(&part.map_err(failed)?);
            }
            Ok(Some(content.freeze()))
        })
    }

    fn list(&self, folder: String, names: Range<String>) -> BoxFuture<'_, io::Result<Vec<Listed>>> {
        self.run(|client, store| async move {
            let path = client.path(&folder)?;
            let mut objects = match names.start.as_str() {
                "" => store.list(Some(&path)),
                first => {
                    store.list_with_offset(Some(&path), &client.path(&format!("{folder}/{first}"))?)
                }
            };
            let (mut listing, mut last, mut beyond) = (Vec::new(), String::new(), 0);
            let mut is_sorted = client.url.scheme() != "file";
            while let Some(object) = within(SILENCE, objects.next()).await? {
                let object = object.map_err(failed)?;
                let name = object.location.as_ref().get(path.as_ref().len() + 1..);
                let name = name.unwrap_or_default().to_owned();
                is_sorted &= last < name;
                last.clone_from(&name);
                if names.contains(&name) {
                    let stored_ms =
                        u64::try_from(object.last_modified.timestamp_millis()).unwrap_or(0);
                    listing.push(Listed {
                        name,
                        bytes: object.size,
                        stored_ms,
                    });
                } else if name > names.end {
                    beyond += 1;
                    if is_sorted && beyond >= SORTED_AFTER {
                        break;
                    }
                }
            }
            listing.sort_unstable_by(|one, other| one.name.cmp(&other.name));
            Ok(listing)
        })
    }

    fn folders(&self, folder: String) -> BoxFuture<'_, io::Result<Vec<String>>> {
        self.run(|client, store| async move {
            let path = client.path(&folder)?;
            let listed = within(3 * SILENCE, store.list_with_delimiter(Some(&path))).await?;
            let folders = listed.map_err(failed)?.common_prefixes;
            Ok(folders
                .iter()
                .filter_map(Path::filename)
                .map(str::to_owned)
                .collect())
        })
    }

    fn delete(&self, keys: Vec<String>) -> BoxFuture<'_, io::Result<()>> {
        self.run(|client, store| async move {
            let paths: io::Result<Vec<Path>> = keys.iter().map(|key| client.path(key)).collect();
            let mut results = store.delete_stream(stream::iter(paths?).map(Ok).boxed());
            // One request deletes up to a thousand objects.
            while let Some(result) = within(3 * SILENCE, results.next()).await? {
                match result {
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(failed(error)),
                }
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(url: String) -> Result<CloudBucket, String> {
        CloudBucket::open(&ArchiveLocation {
            url: Some(url),
            ..ArchiveLocation::default()
        })
    }

    #[tokio::test]
    async fn a_folder_is_a_bucket_but_a_missing_one_is_not_an_empty_one() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("with space");
        let bucket = open(format!("file://{}", folder.display())).unwrap();
        let names = async |from: &str, to: &str| {
            let listing = bucket
                .list("f".to_owned(), from.to_owned()..to.to_owned())
                .await?;
            io::Result::Ok(
                listing
                    .into_iter()
                    .map(|listed| listed.name)
                    .collect::<Vec<_>>(),
            )
        };
        assert!(names("", "~").await.is_err());
        std::fs::create_dir(&folder).unwrap();
        assert_eq!(names("", "~").await.unwrap(), [""; 0]);
        for key in ["f/3a", "f/1a", "f/2a", "fa/2b"] {
            bucket.put(key.to_owned(), key.into()).await.unwrap();
        }
        assert_eq!(names("", "~").await.unwrap(), ["1a", "2a", "3a"]);
        assert_eq!(names("2", "3").await.unwrap(), ["2a"]);
        assert_eq!(
            bucket.get("f/2a".to_owned()).await.unwrap().unwrap(),
            "f/2a"
        );
        bucket
            .delete(vec!["f/2a".to_owned(), "f/none".to_owned()])
            .await
            .unwrap();
        assert_eq!(bucket.get("f/2a".to_owned()).await.unwrap(), None);
    }

    #[test]
    fn content_is_signed_unless_tls_protects_it() {
        let is_unsigned = |builder| {
            unsigned_over_tls(builder).get_config_value(&AmazonS3ConfigKey::UnsignedPayload)
        };
        let at = |endpoint| AmazonS3Builder::new().with_endpoint(endpoint);
        let found = [
            AmazonS3Builder::new(),
            at("https://s3.example"),
            at("http://s3.example"),
        ]
        .map(is_unsigned);
        assert_eq!(found.map(Option::unwrap), ["true", "true", "false"]);
    }

    #[test]
    fn a_misspelt_option_is_refused() {
        let error = open("s3://b/p?endpiont=http://127.0.0.1:1".to_owned()).unwrap_err();
        assert_eq!(error, "s3://b/p: unknown option 'endpiont'");
    }

    #[test]
    fn each_kind_of_store_takes_the_names_of_its_environment() {
        let key = r#"{"private_key":"","private_key_id":"","client_email":"","disable_oauth":true,
            "gcs_base_url":"http://127.0.0.1:1"}"#;
        for (url, credentials, shown) in [
            (
                "s3://b/p?endpoint=http://127.0.0.1:1",
                &[("aws_access_key_id", "a"), ("aws_secret_access_key", "b")][..],
                "AmazonS3(b)",
            ),
            (
                "gs://b/p",
                &[("google_service_account_key", key)],
                "GoogleCloudStorage(b)",
            ),
            (
                "az://b/p?endpoint=http://127.0.0.1:1",
                &[
                    ("azure_storage_account_name", "a"),
                    ("azure_storage_account_key", "YQ=="),
                ],
                "MicrosoftAzure { account: a, container: b }",
            ),
        ] {
            let owned = credentials
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            let store = build(&Url::parse(url).unwrap(), &owned.collect(), false).unwrap();
            assert_eq!(store.to_string(), shown);
        }
    }
}
