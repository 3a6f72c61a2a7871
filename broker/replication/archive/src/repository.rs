//! Reads and writes the objects of one broker name.

use std::{fmt::Write as _, io, ops::Range, sync::Arc};

use bytes::Bytes;
use futures::future::try_join_all;
use parking_lot::Mutex;
use raftmq_config::ArchiveLocation;
use raftmq_host::{
    bucket::{Bucket, Listed},
    process::simulated,
};
use raftmq_replica::checkpoint::restore;
use raftmq_store::{Boundary, StoreError, StoredEntry, checkpoint::Checkpoint, decode_slice};

use crate::{
    chain::Chain,
    cloud::{self, CloudBucket},
    compression::UNPACKED_BYTES_MAX,
    envelope::{Fault, KeyId, Keys},
    error::ArchiveError,
    object::{Backup, Base, Meta, SLICE_BYTES_MAX, Slice, slices_from},
    outline::Outline,
    task::blocking,
    timeline::{self, FORMAT, Timeline},
};

/// Sorts after every name that this crate gives.
const LAST: &str = "\u{10ffff}";

/// The archive of one broker name.
#[derive(Debug, Clone)]
pub struct Archive(Arc<Parts>);

#[derive(Debug)]
struct Parts {
    /// The key that this process has encrypted with last.
    sealed_with: Mutex<Option<KeyId>>,
    bucket: Arc<dyn Bucket>,
    location: ArchiveLocation,
    cluster: String,
    broker: String,
    /// Where its objects are in the bucket.
    folder: String,
}

/// Turns a name into one part of a key, which every store accepts.
fn escaped(name: &str) -> String {
    let mut part = String::new();
    for (at, byte) in name.bytes().enumerate() {
        let is_inner_dot = byte == b'.' && at > 0 && at + 1 < name.len();
        if byte.is_ascii_alphanumeric() || b"_-".contains(&byte) || is_inner_dot {
            part.push(byte.into());
        } else {
            let _ = write!(part, "={byte:02X}");
        }
    }
    part
}

/// Undoes [`escaped`].
fn unescaped(part: &str) -> Option<String> {
    let mut pieces = part.split('=');
    let mut bytes = Vec::from(pieces.next()?);
    for piece in pieces {
        let (code, rest) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(code, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}

impl Archive {
    /// Checks the URL, if there is one.
    ///
    /// # Errors
    /// When it is not valid.
    pub fn check(location: &ArchiveLocation) -> Result<(), ArchiveError> {
        let parsed = location.url.as_ref().map(|_| cloud::parse(location));
        parsed.transpose().map(drop).map_err(ArchiveError::Settings)
    }

    /// Makes no call yet.
    ///
    /// # Errors
    /// When the URL is not valid.
    pub fn open(
        location: &ArchiveLocation,
        cluster: &str,
        broker: &str,
    ) -> Result<Self, ArchiveError> {
        let bucket = match simulated(|simulation| simulation.bucket()).flatten() {
            Some(bucket) => bucket,
            None => Arc::new(CloudBucket::open(location).map_err(ArchiveError::Settings)?),
        };
        Ok(Self::in_bucket(bucket, location, cluster, broker))
    }

    /// Like [`Self::open`], in this bucket instead of the one that the URL names.
    #[must_use]
    pub fn in_bucket(
        bucket: Arc<dyn Bucket>,
        location: &ArchiveLocation,
        cluster: &str,
        broker: &str,
    ) -> Self {
        Self(Arc::new(Parts {
            bucket,
            location: location.clone(),
            cluster: cluster.to_owned(),
            broker: broker.to_owned(),
            folder: format!("{}/{}", escaped(cluster), escaped(broker)),
            sealed_with: Mutex::default(),
        }))
    }

    /// Returns the URL of the folder with its objects.
    #[must_use]
    pub fn place(&self) -> String {
        format!(
            "{}/{}",
            self.0.location.place().trim_end_matches('/'),
            self.0.folder
        )
    }

    /// Returns the URL of an object, for people.
    pub(crate) fn shown(&self, object: &str) -> String {
        format!("{}/{object}", self.place())
            .trim_end_matches('/')
            .to_owned()
    }

    fn key(&self, object: &str) -> String {
        format!("{}/{object}", self.0.folder)
            .trim_end_matches('/')
            .to_owned()
    }

    fn failed(
        &self,
        operation: &'static str,
        object: &str,
    ) -> impl FnOnce(io::Error) -> ArchiveError {
        let object = self.shown(object);
        move |source| ArchiveError::Bucket {
            operation,
            object,
            source,
        }
    }

    async fn list(&self, folder: &str, names: Range<String>) -> Result<Vec<Listed>, ArchiveError> {
        let listing = self.0.bucket.list(self.key(folder), names).await;
        listing.map_err(self.failed("list", folder))
    }

    async fn list_all(&self, folder: &str) -> Result<Vec<Listed>, ArchiveError> {
        self.list(folder, String::new()..LAST.to_owned()).await
    }

    async fn get(&self, object: &str) -> Result<Option<Bytes>, ArchiveError> {
        match self.0.bucket.get(self.key(object)).await {
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                Err(ArchiveError::damaged(self.shown(object), error))
            }
            found => found.map_err(self.failed("read", object)),
        }
    }

    pub(crate) async fn put(&self, object: &str, content: Bytes) -> Result<(), ArchiveError> {
        let put = self.0.bucket.put(self.key(object), content).await;
        put.map_err(self.failed("write", object))
    }

    pub(crate) async fn delete(&self, objects: Vec<String>) -> Result<(), ArchiveError> {
        let Some(first) = objects.first() else {
            return Ok(());
        };
        let keys = objects.iter().map(|object| self.key(object)).collect();
        let deleted = self.0.bucket.delete(keys).await;
        deleted.map_err(self.failed("delete", first))
    }

    /// Reads the keys as they are now. Blocks.
    pub(crate) fn keys(&self) -> Result<Keys, ArchiveError> {
        keys_of(&self.0.location)
    }

    /// Like [`Self::keys`], to write with. Fails if the file was replaced instead of extended: no single file could read the
    /// timeline afterwards.
    pub(crate) fn sealing_keys(&self) -> Result<Keys, ArchiveError> {
        let keys = self.keys()?;
        let mut last = self.0.sealed_with.lock();
        if last.is_some_and(|id| !keys.has(id)) {
            let text = "the key file has lost the key of the newest objects; put that key back, below the new one";
            return Err(ArchiveError::Settings(text.to_owned()));
        }
        *last = keys.first_id();
        Ok(keys)
    }

    /// Returns the archives of the other broker names of this cluster at the same URL.
    pub(crate) async fn of_cluster(&self) -> Result<Vec<Self>, ArchiveError> {
        let Parts {
            bucket,
            location,
            cluster,
            broker,
            ..
        } = &*self.0;
        let folders = bucket.folders(escaped(cluster)).await;
        let folders = folders.map_err(self.failed("list", ".."))?;
        let names = folders.iter().filter_map(|folder| unescaped(folder));
        let others = names.filter(|name| name != broker);
        let open = |name: String| Self::in_bucket(Arc::clone(bucket), location, cluster, &name);
        Ok(others.map(open).collect())
    }

    /// Returns the clusters and broker names that have an archive at the same URL.
    ///
    /// # Errors
    /// When the bucket fails.
    pub async fn neighbours(&self) -> Result<Vec<(String, String)>, ArchiveError> {
        let (bucket, mut found) = (&self.0.bucket, Vec::new());
        let failed = |source| ArchiveError::Bucket {
            operation: "list",
            object: self.0.location.place().to_owned(),
            source,
        };
        for cluster in bucket.folders(String::new()).await.map_err(failed)? {
            for broker in bucket.folders(cluster.clone()).await.map_err(failed)? {
                let parts = bucket
                    .folders(format!("{cluster}/{broker}"))
                    .await
                    .map_err(failed)?;
                if parts
                    .iter()
                    .any(|part| part == "timelines" || Timeline::is_id(part))
                {
                    found.extend(unescaped(&cluster).zip(unescaped(&broker)));
                }
            }
        }
        found.sort_unstable();
        Ok(found)
    }

    /// Returns the timelines, oldest first.
    pub(crate) async fn timelines(&self) -> Result<Vec<Timeline>, ArchiveError> {
        let listing = self.list_all("timelines").await?;
        let ids = listing
            .iter()
            .filter(|listed| Timeline::is_id(&listed.name));
        let found = try_join_all(ids.map(|listed| self.timeline(&listed.name))).await?;
        let mut timelines: Vec<Timeline> = found.into_iter().flatten().collect();
        timelines.sort_by_key(|timeline| timeline.created_ms);
        Ok(timelines)
    }

    /// Returns `None` if the timeline has just been deleted.
    pub(crate) async fn timeline(&self, id: &str) -> Result<Option<Timeline>, ArchiveError> {
        let object = format!("timelines/{id}");
        let Some(json) = self.get(&object).await? else {
            return Ok(None);
        };
        let damaged = |reason: String| ArchiveError::damaged(self.shown(&object), reason);
        let timeline: Timeline = serde_json::from_slice(&json).map_err(|error| {
            // A later format may have other fields.
            let format = timeline::format_in(&json).filter(|format| *format > FORMAT);
            format.map_or_else(
                || damaged(error.to_string()),
                |format| self.other_format(id, format),
            )
        })?;
        let Timeline {
            cluster, broker, ..
        } = &timeline;
        if (cluster, broker, timeline.id.as_str()) != (&self.0.cluster, &self.0.broker, id) {
            return Err(damaged(format!(
                "it describes a timeline of {:?} in {:?}",
                broker, cluster
            )));
        }
        Ok(Some(timeline))
    }

    pub(crate) async fn begin_timeline(
        &self,
        timeline: Timeline,
    ) -> Result<Timeline, ArchiveError> {
        let timeline = Timeline {
            format: FORMAT,
            cluster: self.0.cluster.clone(),
            broker: self.0.broker.clone(),
            ..timeline
        };
        let json = serde_json::to_vec_pretty(&timeline).expect("plain data");
        self.put(&format!("timelines/{}", timeline.id), json.into())
            .await?;
        let listing = self.list_all("timelines").await?;
        if listing.iter().all(|listed| listed.name != timeline.id) {
            return Err(ArchiveError::Settings(format!(
                "{} does not list what was written to it; check its endpoint",
                self.place()
            )));
        }
        Ok(timeline)
    }

    /// Returns the content of all timelines, oldest first.
    ///
    /// # Errors
    /// [`ArchiveError::Empty`] only if the bucket certainly has nothing of this broker name.
    pub async fn outlines(&self) -> Result<Vec<Outline>, ArchiveError> {
        let timelines = self.timelines().await?;
        if !timelines.is_empty() {
            return try_join_all(timelines.into_iter().map(|timeline| self.outline(timeline)))
                .await;
        }
        let listing = self.list_all("").await?;
        let mut folders = listing
            .iter()
            .filter_map(|listed| listed.name.split_once('/'));
        Err(match folders.find(|(id, _)| Timeline::is_id(id)) {
            Some((id, _)) => {
                ArchiveError::damaged(self.shown(&format!("timelines/{id}")), "it is missing")
            }
            None => ArchiveError::Empty(self.place()),
        })
    }

    /// Fails if a part of a log was uploaded after a time, to a timeline that has lost the objects which describe it. An
    /// older timeline would otherwise pass for the newest.
    ///
    /// # Errors
    /// Then, and when the bucket fails.
    pub async fn check_none_lost(
        &self,
        outlines: &[Outline],
        after_ms: u64,
    ) -> Result<(), ArchiveError> {
        let folders = match self
            .0
            .bucket
            .folders(self.key("").trim_end_matches('/').to_owned())
            .await
        {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Vec::new(),
            folders => folders.map_err(self.failed("list", ""))?,
        };
        let is_whole = |id: &String| {
            outlines
                .iter()
                .any(|one| one.timeline.id == *id && one.head.is_some())
        };
        for id in folders
            .iter()
            .filter(|id| Timeline::is_id(id) && !is_whole(id))
        {
            let log = self.list_all(&format!("{id}/log")).await?;
            if log.iter().any(|listed| listed.stored_ms > after_ms) {
                return Err(ArchiveError::Refused(format!(
                    "{} has a newer log than the other timelines, but has lost the objects that describe it; to do \
                     without it, name another timeline",
                    self.shown(id)
                )));
            }
        }
        Ok(())
    }

    fn other_format(&self, id: &str, format: u32) -> ArchiveError {
        let reason = format!("timeline {id} has format {format}; use the release that wrote it");
        match format > FORMAT {
            true => ArchiveError::newer(&self.shown(id), reason),
            false => ArchiveError::Refused(reason),
        }
    }

    /// Lists the small objects of a timeline. The head is then its newest mark.
    pub(crate) async fn meta(&self, timeline: Timeline) -> Result<Outline, ArchiveError> {
        if timeline.format != FORMAT {
            return Err(self.other_format(&timeline.id, timeline.format));
        }
        let listing = self.list_all(&format!("{}/meta", timeline.id)).await?;
        Ok(Outline::of(timeline, &listing))
    }

    pub(crate) async fn outline(&self, timeline: Timeline) -> Result<Outline, ArchiveError> {
        let mut outline = self.meta(timeline).await?;
        let marked = outline.end().0;
        outline.follow(&self.slices(&outline.timeline.id, marked..u64::MAX).await?);
        Ok(outline)
    }

    /// Lists the slices that touch a range of addresses, and some before it, in order.
    pub(crate) async fn slices(
        &self,
        id: &str,
        range: Range<u64>,
    ) -> Result<Vec<Slice>, ArchiveError> {
        let names =
            slices_from(range.start.saturating_sub(SLICE_BYTES_MAX))..slices_from(range.end);
        let listing = self.list(&format!("{id}/log"), names).await?;
        let mut slices: Vec<Slice> = listing.iter().filter_map(Slice::parse).collect();
        slices.sort_unstable();
        Ok(slices)
    }

    /// Returns the chain from a boundary to an address, or as much as there is of it.
    pub(crate) async fn chain(
        &self,
        id: &str,
        from: Boundary,
        until: u64,
    ) -> Result<Chain, ArchiveError> {
        let mut chain = Chain::of(from, &self.slices(id, from.physical..until).await?);
        // A listing is no snapshot: it may miss both a merged slice and its parts.
        while chain.end.physical < until {
            let rest = Chain::of(
                chain.end,
                &self.slices(id, chain.end.physical..until).await?,
            );
            if rest.slices.is_empty() {
                break;
            }
            chain.slices.extend(rest.slices);
            chain.end = rest.end;
        }
        Ok(chain)
    }

    /// Returns the error for a chain that ends too early.
    pub(crate) fn missing(&self, id: &str, chain: &Chain) -> ArchiveError {
        let object = self.shown(&format!("{id}/log/{}*", slices_from(chain.end.physical)));
        let reason = "the slice that continues the log is missing, or belongs to another log";
        ArchiveError::damaged(object, reason).after(chain.point_before(chain.slices.len()))
    }

    /// Reads an object and decodes its content off the calling thread; `None` if it does not exist. It may unpack to
    /// `bytes_max` bytes.
    async fn read<T: Send + 'static>(
        &self,
        object: String,
        bytes_max: u64,
        decode: impl FnOnce(Bytes) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<Option<T>, ArchiveError> {
        let Some(bytes) = self.get(&object).await? else {
            return Ok(None);
        };
        let archive = self.clone();
        blocking(move || {
            let shown = archive.shown(&object);
            let content = archive
                .keys()?
                .open(bytes, &object, bytes_max)
                .map_err(|fault| match fault {
                    Fault::Damaged(reason) => ArchiveError::damaged(shown.clone(), reason),
                    Fault::UnknownKey => ArchiveError::Settings(format!(
                        "{shown} is encrypted, and its key is not among the given ones"
                    )),
                })?;
            decode(content).map(Some).map_err(|error| match error {
                StoreError::LaterRelease { .. } => ArchiveError::newer(&shown, error),
                _ => ArchiveError::damaged(shown, error),
            })
        })
        .await
    }

    /// Reads and verifies a slice. Returns each entry with the boundary after it; `None` if the slice is gone.
    pub(crate) async fn read_slice(
        &self,
        id: &str,
        slice: Slice,
    ) -> Result<Option<Vec<(StoredEntry, Boundary)>>, ArchiveError> {
        self.read(slice_object(id, &slice), slice.len(), move |content| {
            let entries = decode_slice(content, slice.start)?;
            match entries.last() {
                Some((_, end)) if *end == slice.end => Ok(entries),
                _ => Err(StoreError::decode(
                    "a slice",
                    "it does not end where its name says",
                )),
            }
        })
        .await
    }

    /// Reads and verifies a base; `None` for the start of the log, which has no checkpoint.
    pub(crate) async fn read_base(
        &self,
        id: &str,
        base: Base,
    ) -> Result<Option<Checkpoint>, ArchiveError> {
        if base.at == Boundary::default() {
            return Ok(None);
        }
        let object = meta_object(id, &Meta::Base(base));
        let read = self.read(object.clone(), UNPACKED_BYTES_MAX, move |content| {
            let checkpoint = Checkpoint::decode(content)?;
            match Boundary::from(&restore(&checkpoint)?.position) == base.at {
                true => Ok(checkpoint),
                false => Err(StoreError::decode(
                    "the checkpoint",
                    "it belongs to another log",
                )),
            }
        });
        let missing = || ArchiveError::damaged(self.shown(&object), "it is missing");
        read.await?.ok_or_else(missing).map(Some)
    }

    /// Writes an object whose name says everything.
    pub(crate) async fn put_meta(&self, id: &str, meta: &Meta) -> Result<(), ArchiveError> {
        self.put(&meta_object(id, meta), Bytes::new()).await
    }

    /// Deletes the backups of this name in a timeline, and returns whether there was one.
    ///
    /// # Errors
    /// When the bucket fails.
    pub async fn delete_backup(&self, outline: &Outline, name: &str) -> Result<bool, ArchiveError> {
        let named = outline.backups.iter().filter(|backup| backup.name == name);
        let object =
            |backup: &Backup| meta_object(&outline.timeline.id, &Meta::Backup(backup.clone()));
        let objects: Vec<String> = named.map(object).collect();
        let exists = !objects.is_empty();
        self.delete(objects).await.map(|()| exists)
    }

    /// Returns the size of a timeline. Unit: bytes.
    ///
    /// # Errors
    /// When the bucket fails.
    pub async fn size_of(&self, timeline: &Timeline) -> Result<u64, ArchiveError> {
        let listing = self.list_all(&timeline.id).await?;
        Ok(listing.iter().map(|listed| listed.bytes).sum())
    }

    /// Deletes a timeline. If that is interrupted, it promises nothing any more, but is still listed.
    ///
    /// # Errors
    /// When the bucket fails.
    pub async fn delete_timeline(&self, timeline: &Timeline) -> Result<(), ArchiveError> {
        for folder in ["meta", "log"].map(|part| format!("{}/{part}", timeline.id)) {
            let listing = self.list_all(&folder).await?;
            let objects = listing
                .iter()
                .map(|listed| format!("{folder}/{}", listed.name));
            self.delete(objects.collect()).await?;
        }
        self.delete(vec![format!("timelines/{}", timeline.id)])
            .await
    }
}

pub(crate) fn slice_object(id: &str, slice: &Slice) -> String {
    format!("{id}/log/{}", slice.name())
}

pub(crate) fn meta_object(id: &str, meta: &Meta) -> String {
    format!("{id}/meta/{}", meta.name())
}

fn keys_of(location: &ArchiveLocation) -> Result<Keys, ArchiveError> {
    let text = location.read_keys();
    let text = text.map_err(|error| ArchiveError::Settings(error.to_string()))?;
    let (Some(text), Some(path)) = (text, &location.key_path) else {
        return Ok(Keys::default());
    };
    Keys::parse(&text).map_err(|problem| {
        let advice = "`openssl rand -base64 32` makes a key";
        ArchiveError::Settings(format!("{}: {problem}; {advice}", path.display()))
    })
}

/// Checks the file of encryption keys, if there is one. Blocks.
///
/// # Errors
/// When it cannot be read, or has no key.
pub fn check_keys(location: &ArchiveLocation) -> Result<(), ArchiveError> {
    keys_of(location).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_leaves_its_folder() {
        let names = ["broker-a.1", "..", "a/b", "a=2Fb", "é"].map(escaped);
        assert_eq!(
            names,
            ["broker-a.1", "=2E=2E", "a=2Fb", "a=3D2Fb", "=C3=A9"]
        );
    }
}
