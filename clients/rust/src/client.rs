//! The calls of the client.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde_json::json;

use crate::cluster::{Cluster, Timeouts};
use crate::request::{Answer, Request};
use crate::row::{row_of, rows_of};
use crate::transaction::{self, Item, ItemResult};
use crate::{Batch, ClientBuilder, Consistency, Delete, Error, Expire, Incr, Put, Row, Scan, Ttl, Watch};

/// Talks to one node of a cluster at a time. Create one for your program, and clone it: clones share the connections.
///
/// A write returns a builder for its options, and is sent when that is awaited.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) consistency: Consistency,
    pub(crate) timeouts: Timeouts,
    pub(crate) has_receipts: bool,
    /// The moment of a [`Snapshot`](crate::Snapshot), or `None` for the present.
    pub(crate) at: Option<Arc<str>>,
}

impl Client {
    /// Returns a client with the default options. Each node is given as `host:port`, or as a URL without a path.
    pub fn new(nodes: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Client, Error> {
        Client::builder(nodes).build()
    }

    /// Returns a builder for a client with a token, certificates or other options.
    pub fn builder(nodes: impl IntoIterator<Item = impl AsRef<str>>) -> ClientBuilder {
        ClientBuilder::new(nodes.into_iter().map(|node| node.as_ref().to_owned()).collect())
    }

    /// Returns a clone that waits this long for the answer of one node. With zero, its calls fail.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(kv: kvstore_client::Client) -> Result<(), kvstore_client::Error> {
    /// let impatient = kv.with_timeout(Duration::from_secs(1)).with_retry_for(Duration::from_secs(2));
    /// impatient.expire("lease", Duration::from_secs(5)).await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Client {
        Client { timeouts: Timeouts { timeout, ..self.timeouts }, ..self.clone() }
    }

    /// Returns a clone whose calls begin no further attempt after this time.
    #[must_use]
    pub fn with_retry_for(&self, retry_for: Duration) -> Client {
        Client { timeouts: Timeouts { retry_for, ..self.timeouts }, ..self.clone() }
    }

    /// Returns a clone that reads and writes at this level. Conditional writes always need at least a quorum.
    #[must_use]
    pub fn with_consistency(&self, consistency: Consistency) -> Client {
        Client { consistency, ..self.clone() }
    }

    /// Returns a clone that does or does not give a random idempotency key to increments, transactions and conditional
    /// writes. By default a client does, so that it can repeat them. Without a key they cost less, but fail with
    /// [`Error::UnknownOutcome`] if their answer is lost.
    #[must_use]
    pub fn with_receipts(&self, has_receipts: bool) -> Client {
        Client { has_receipts, ..self.clone() }
    }

    /// Gives all clones these nodes instead of their present ones, as after a change of the cluster's members.
    ///
    /// Calls in progress use them from their next attempt, and a watch when it reconnects. An error changes nothing.
    pub fn set_nodes(&self, nodes: impl IntoIterator<Item = impl AsRef<str>>) -> Result<(), Error> {
        let addresses: Vec<String> = nodes.into_iter().map(|node| node.as_ref().to_owned()).collect();
        self.cluster.set_nodes(&addresses)
    }

    /// Reads a key. Returns `None` if it has no value.
    pub async fn get(&self, key: impl AsRef<str>) -> Result<Option<Row>, Error> {
        let key = key.as_ref().to_owned();
        row_of(&key, self.send(&self.read("/get").with("key", &key)).await)
    }

    /// Reads up to 1,000 keys in one request, and returns the rows of those that have a value.
    pub async fn mget(&self, keys: impl IntoIterator<Item = impl AsRef<str>>) -> Result<HashMap<String, Row>, Error> {
        let keys: Vec<String> = keys.into_iter().map(|key| key.as_ref().to_owned()).collect();
        if keys.is_empty() {
            return Ok(HashMap::new());
        }
        let request = self.read("/mget").with("format", "ndjson").with_body(json!({ "keys": keys }).to_string());
        let rows = rows_of(&self.send(&request).await?)?;
        Ok(rows.into_iter().map(|row| (row.key.clone(), row)).collect())
    }

    /// Writes a value, and returns its version.
    pub fn put(&self, key: impl AsRef<str>, value: impl AsRef<[u8]>) -> Put {
        Put::new(self, key.as_ref(), Ok(value))
    }

    /// Writes a value as JSON, and returns its version. [`Row::json`] reads it.
    ///
    /// ```no_run
    /// # async fn example(kv: kvstore_client::Client) -> Result<(), kvstore_client::Error> {
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct User {
    ///     name: String,
    /// }
    ///
    /// kv.put_json("user:1", &User { name: "Alice".into() }).await?;
    /// if let Some(row) = kv.get("user:1").await? {
    ///     let user: User = row.json()?;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn put_json(&self, key: impl AsRef<str>, value: &(impl Serialize + ?Sized)) -> Put {
        Put::new(self, key.as_ref(), transaction::to_json(key.as_ref(), value))
    }

    /// Deletes a key, whether or not it has a value.
    pub fn delete(&self, key: impl AsRef<str>) -> Delete {
        Delete::new(self, key.as_ref())
    }

    /// Writes and deletes many keys. Unlike a transaction, it is not atomic, and takes no reads, increments or
    /// conditions.
    ///
    /// ```no_run
    /// # use kvstore_client::{Client, Error, Item};
    /// # use std::time::{Duration, SystemTime};
    /// # async fn example(kv: Client) -> Result<(), Error> {
    /// let tomorrow = SystemTime::now() + Duration::from_secs(24 * 3600);
    /// kv.batch([Item::put("events/1", "login"), Item::put("events/2", "logout")]).ends(tomorrow).await?;
    /// # Ok(()) }
    /// ```
    pub fn batch(&self, items: impl IntoIterator<Item = Item>) -> Batch {
        Batch::new(self, items.into_iter().collect())
    }

    /// Adds to a counter, and returns its new value. A key without a value counts as 0.
    pub fn incr(&self, key: impl AsRef<str>, by: i64) -> Incr {
        Incr::new(self, key.as_ref(), by)
    }

    /// Gives a value a new expiry. Returns its new version, or `None` if the key has no value.
    pub fn expire(&self, key: impl AsRef<str>, ttl: impl Into<Ttl>) -> Expire {
        Expire::new(self, key.as_ref(), ttl.into())
    }

    /// Applies all items or none, and returns their results in the same order.
    ///
    /// [`Error::ConditionFailed`] lists the items that have failed. A transaction that only reads is retried like any
    /// read.
    ///
    /// ```no_run
    /// # use kvstore_client::{Client, Error, Item};
    /// # async fn example(kv: Client) -> Result<(), Error> {
    /// kv.transaction([Item::incr("account/a", -5).min(0), Item::incr("account/b", 5)]).await?;
    /// # Ok(()) }
    /// ```
    pub async fn transaction(&self, items: impl IntoIterator<Item = Item>) -> Result<Vec<ItemResult>, Error> {
        self.transact(items.into_iter().collect(), None).await
    }

    /// Like [`Client::transaction`], but takes effect once, even if you call it again with this key within a day.
    pub async fn transaction_with_key(
        &self,
        idempotency_key: impl Into<String>,
        items: impl IntoIterator<Item = Item>,
    ) -> Result<Vec<ItemResult>, Error> {
        self.transact(items.into_iter().collect(), Some(idempotency_key.into())).await
    }

    async fn transact(&self, items: Vec<Item>, idempotency_key: Option<String>) -> Result<Vec<ItemResult>, Error> {
        let mut request = Request::read("/txn");
        request.idempotency_key = idempotency_key;
        request.locked_keys = items.iter().filter_map(Item::written_key).collect();
        request.is_write = !request.locked_keys.is_empty();
        let request = request.with_body(transaction::encode(items)?);
        match transaction::decode(&self.send(&request).await?) {
            Err(error) if request.is_write => Err(Error::unknown_outcome(error)),
            result => result,
        }
    }

    /// Reads the rows with a prefix in key order, one page at a time. An empty prefix covers all keys.
    ///
    /// ```no_run
    /// use futures_util::TryStreamExt;
    /// # use kvstore_client::{Client, Error, Row};
    /// # async fn example(kv: Client) -> Result<(), Error> {
    ///
    /// let newest: Vec<Row> = kv.scan("events/").reverse(true).limit(50).stream().try_collect().await?;
    /// # Ok(()) }
    /// ```
    pub fn scan(&self, prefix: impl AsRef<str>) -> Scan {
        Scan::new(self, prefix.as_ref())
    }

    /// Follows the keys with a prefix: first their present values, and then their changes.
    ///
    /// ```no_run
    /// use futures_util::TryStreamExt;
    /// # use kvstore_client::{Client, Error, Event};
    /// # async fn example(kv: Client) -> Result<(), Error> {
    ///
    /// let mut events = kv.watch("config/").stream();
    /// while let Some(event) = events.try_next().await? {
    ///     match event {
    ///         Event::StateBegin { .. } => println!("all values follow"),
    ///         Event::Put(row) => println!("{} is {}", row.key, row.text()?),
    ///         Event::Delete { key, .. } => println!("{key} is gone"),
    ///         Event::Interrupted(reason) => eprintln!("reconnecting: {reason}"),
    ///         _ => {}
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn watch(&self, prefix: impl AsRef<str>) -> Watch {
        Watch::new(self, "prefix", prefix.as_ref())
    }

    /// Ends the watches, leases and retries of all clones, and closes the idle connections. A later call opens a new one.
    ///
    /// This is optional. Unlike dropping its future, it lets a write that is under way report its outcome.
    pub fn close(&self) {
        self.cluster.close();
    }

    pub(crate) async fn send(&self, request: &Request) -> Result<Answer, Error> {
        if self.at.as_deref() == Some("") {
            return Err(Error::invalid_argument("the moment of a snapshot is empty"));
        }
        if self.has_receipts && request.needs_receipt() {
            return self.cluster.send_once(request, self.timeouts).await;
        }
        self.cluster.send(request, self.timeouts).await
    }

    pub(crate) fn read(&self, path: &'static str) -> Request {
        let request = Request::read(path).with("consistency", self.consistency.encode());
        match &self.at {
            Some(moment) => request.with("at", moment),
            None => request,
        }
    }

    pub(crate) fn write(&self, path: &'static str) -> Request {
        Request::write(path).with("consistency", self.consistency.encode())
    }

    pub(crate) fn conditional_write(&self, path: &'static str) -> Request {
        Request::write(path).with("consistency", self.consistency.at_least_quorum().encode())
    }
}
