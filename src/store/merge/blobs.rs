//! The part of a merge that deals with references to blobs.
//!
//! Entries with equal versions are ordered by their values, which a reference does not contain. They are nearly always
//! copies of one write, and their checksums show that. Otherwise the values are read, so that all replicas choose the
//! same winner wherever they keep it.

use std::cmp::Ordering;

use super::{Merge, Source};
use crate::base::record::Entry;
use crate::rt::disk::IoClass;
use crate::store::error::FileError;
use crate::store::format::blob::{fingerprint, with_value};
use crate::store::table::blobs::{Blob, BlobValue};

impl Source {
    #[inline]
    pub(super) fn blob(&self) -> Option<Blob> {
        match self {
            Source::Memtable(_) => None,
            Source::Table(cursor) => cursor.blob(),
            Source::Level(cursor) => cursor.open.as_ref()?.blob(),
        }
    }

    /// Reads the current value if it is in a blob file.
    async fn read_blob(&self) -> Result<Option<BlobValue>, FileError> {
        read_if_any(self.blob()).await
    }

    /// Returns the length and the checksum of the current value.
    fn fingerprint(&self) -> Option<(usize, u32)> {
        match self.blob() {
            Some(blob) => Some(blob.reference.fingerprint()),
            None => self.head()?.1.entry.value().map(fingerprint),
        }
    }
}

/// Reads a blob without the cache. The result is meant for [`resolved`].
pub(crate) async fn read_if_any(blob: Option<Blob>) -> Result<Option<BlobValue>, FileError> {
    match blob {
        Some(blob) => blob.read(None).await.map(Some),
        None => Ok(None),
    }
}

/// Like [`read_if_any`], but ahead of background work, because a client waits.
pub(crate) async fn read_for_request(blob: Option<Blob>) -> Result<Option<BlobValue>, FileError> {
    match blob {
        Some(blob) => blob.read_as(IoClass::Read).await.map(Some),
        None => Ok(None),
    }
}

/// Returns `entry` with the value that was read for it, if it is a reference.
pub(crate) fn resolved<'a>(entry: Entry<'a>, value: Option<&'a BlobValue>) -> Entry<'a> {
    value.map_or(entry, |value| with_value(entry, value))
}

impl Merge {
    /// Returns all entries of the current key, the winner first, each with its blob if it is a reference.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (Entry<'_>, Option<Blob>)> {
        let sources = self.current.iter().map(|at| &self.sources[*at]);
        sources.filter_map(|source| Some((source.head()?.1.entry, source.blob())))
    }

    /// True if the current key has other entries than the winner.
    pub(crate) fn has_losers(&self) -> bool {
        self.current.len() > 1
    }

    /// Returns the blob of the winning entry if that entry is a reference. [`Merge::head`] then returns the row
    /// metadata and the reference in place of the value.
    #[inline]
    pub(crate) fn blob(&self) -> Option<Blob> {
        self.sources.get(*self.current.first()?)?.blob()
    }

    /// Reads the value of the winning entry if it is in a blob file. The result is meant for [`resolved`].
    pub(crate) async fn read_blob(&self) -> Result<Option<BlobValue>, FileError> {
        match self.current.first() {
            Some(at) => self.sources[*at].read_blob().await,
            None => Ok(None),
        }
    }

    /// Chooses the winner again if a reference had the same version as another entry.
    pub(super) async fn break_tie(&mut self) -> Result<(), FileError> {
        if !std::mem::take(&mut self.has_tie) {
            return Ok(());
        }
        for at in 1..self.current.len() {
            let [best, other] = [0, at].map(|at| &self.sources[self.current[at]]);
            // The box keeps the future of every merge small.
            if Box::pin(order_by_value(other, best)).await?.is_gt() {
                self.current.swap(0, at);
            }
        }
        Ok(())
    }
}

/// Orders the current entries of two sources as [`Entry::order`] would if neither were a reference.
async fn order_by_value(one: &Source, other: &Source) -> Result<Ordering, FileError> {
    let (Some((_, mine)), Some((_, theirs))) = (one.head(), other.head()) else {
        return Ok(Ordering::Equal);
    };
    let (mine, theirs) = (mine.entry, theirs.entry);
    if mine.version != theirs.version || mine.is_deletion() || theirs.is_deletion() {
        return Ok(mine.order(&theirs));
    }
    if one.fingerprint() == other.fingerprint() {
        return Ok(Ordering::Equal);
    }
    let (my_value, their_value) = (one.read_blob().await?, other.read_blob().await?);
    Ok(resolved(mine, my_value.as_ref()).order(&resolved(theirs, their_value.as_ref())))
}
