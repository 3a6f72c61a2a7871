//! Follows PEM files. They come into force together, or not at all: while only one file of a pair has been replaced,
//! the old pair stays.

use std::{collections::BTreeMap, fmt, future::pending, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use raftmq_host::process::blocking;
use raftmq_telemetry::metrics::TlsMetrics;
use rustls::pki_types::UnixTime;
use tokio::time::sleep;

use crate::{Material, PemFiles, TlsError, pem::Summary};

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

type Build<T> = dyn Fn(&Material) -> Result<T, TlsError> + Send + Sync;

/// A value that is built from files, and built again when they change. Clones share it.
pub(crate) struct Reloading<T>(Arc<Shared<T>>);

struct Shared<T> {
    files: PemFiles,
    build: Box<Build<T>>,
    loaded: ArcSwap<Loaded<T>>,
}

struct Loaded<T> {
    value: Arc<T>,
    version: String,
    summaries: Vec<Summary>,
}

impl<T> Clone for Reloading<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> fmt::Debug for Reloading<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_tuple("Reloading")
            .field(&self.0.files)
            .finish()
    }
}

impl<T: Send + Sync + 'static> Reloading<T> {
    /// Reads the files. An expired certificate only gets a warning, because it can be replaced at run time.
    pub(crate) fn load(
        files: PemFiles,
        build: impl Fn(&Material) -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Self, TlsError> {
        let contents = files.read()?;
        let (version, material) = (contents.version(), contents.parse()?);
        for expired in material
            .summaries
            .iter()
            .filter(|summary| is_expired(summary))
        {
            tracing::warn!(file = %expired.file.path.display(), "a certificate has expired");
        }
        let value = Arc::new(build(&material)?);
        let loaded = ArcSwap::from_pointee(Loaded {
            value,
            version,
            summaries: material.summaries,
        });
        Ok(Self(Arc::new(Shared {
            files,
            build: Box::new(build),
            loaded,
        })))
    }

    /// Returns the value in force.
    #[must_use]
    pub(crate) fn current(&self) -> Arc<T> {
        Arc::clone(&self.0.loaded.load().value)
    }

    /// Returns the SHA-256 of the certificate file and of the trust file in force, by configuration key.
    #[must_use]
    pub(crate) fn digests(&self) -> BTreeMap<String, String> {
        let loaded = self.0.loaded.load();
        let summaries = loaded.summaries.iter();
        summaries
            .map(|summary| (summary.file.key.to_owned(), summary.digest.clone()))
            .collect()
    }

    /// Reloads the files and keeps their metrics up to date. Never returns, and never wakes if there are no files.
    pub(crate) async fn follow(&self, metrics: &TlsMetrics) {
        if self.0.files.iter().next().is_none() {
            return pending().await;
        }
        let mut failure = None;
        loop {
            self.observe(metrics, failure.as_ref());
            sleep(RELOAD_INTERVAL).await;
            let this = self.clone();
            let reloaded = blocking(move || this.reload()).await;
            let newest = reloaded.map_err(TlsError::setting).flatten().err();
            if let Some(error) = newest.as_ref().filter(|_| newest != failure) {
                tracing::warn!(%error, "failed to reload TLS files; the previous ones stay in force");
            }
            failure = newest;
        }
    }

    fn reload(&self) -> Result<(), TlsError> {
        let Shared {
            files,
            build,
            loaded,
        } = &*self.0;
        let (old, contents) = (loaded.load_full(), files.read()?);
        let version = contents.version();
        if version == old.version {
            return Ok(());
        }
        let material = contents.parse()?;
        // The own certificate comes first. A trust bundle may well contain an authority that has expired.
        if material.identity.is_some()
            && let ([old, ..], [new, ..]) = (&old.summaries[..], &material.summaries[..])
            && is_expired(new)
            && !is_expired(old)
        {
            return Err(TlsError::file(
                &new.file.path,
                "the new certificate has expired",
            ));
        }
        let value = Arc::new(build(&material)?);
        loaded.store(Arc::new(Loaded {
            value,
            version,
            summaries: material.summaries,
        }));
        let digests = Vec::from_iter(
            self.digests()
                .into_iter()
                .map(|(key, digest)| format!("{key}:{digest}")),
        );
        tracing::info!(sha256 = digests.join(" "), "reloaded TLS files");
        Ok(())
    }

    fn observe(&self, metrics: &TlsMetrics, failure: Option<&TlsError>) {
        for summary in &self.0.loaded.load().summaries {
            metrics.certificate(summary.file.key, summary.not_before, summary.not_after);
            metrics.hosts(summary.file.key, &summary.hosts);
        }
        for file in self.0.files.iter() {
            let is_failing = failure.is_some_and(|failure| match failure {
                TlsError::File { path, .. } => *path == file.path,
                TlsError::Setting(_) => true,
            });
            metrics.reloaded(file.key, is_failing);
        }
    }
}

/// Uses the clock by which rustls verifies certificates.
fn is_expired(summary: &Summary) -> bool {
    summary.not_after < UnixTime::now().as_secs().cast_signed()
}
