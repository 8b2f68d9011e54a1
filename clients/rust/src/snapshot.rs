//! Reads of the past.

use std::collections::HashMap;

use crate::{Client, Error, Row, Scan};

/// Reads keys as they were at one moment. [`Client::at`] returns it.
#[derive(Clone, Debug)]
pub struct Snapshot {
    client: Client,
}

impl Client {
    /// Returns a reader of the past. The nodes must keep the history of the keys.
    ///
    /// The moment is a version, a time in RFC 3339, a distance such as `-10m`, or `now`. The last two count from each
    /// call, so pass a version or a time if several calls must show the same moment.
    #[must_use]
    pub fn at(&self, moment: impl AsRef<str>) -> Snapshot {
        Snapshot { client: Client { at: Some(moment.as_ref().into()), ..self.clone() } }
    }
}

impl Snapshot {
    /// Like [`Client::get`].
    pub async fn get(&self, key: impl AsRef<str>) -> Result<Option<Row>, Error> {
        self.client.get(key).await
    }

    /// Like [`Client::mget`].
    pub async fn mget(&self, keys: impl IntoIterator<Item = impl AsRef<str>>) -> Result<HashMap<String, Row>, Error> {
        self.client.mget(keys).await
    }

    /// Like [`Client::scan`]. All its pages show the same moment.
    pub fn scan(&self, prefix: impl AsRef<str>) -> Scan {
        self.client.scan(prefix)
    }
}
