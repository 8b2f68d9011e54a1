//! The options of a client.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::{Cluster, Timeouts};
use crate::hooks::{Hooks, Token, authorization};
use crate::node::NodeOptions;
use crate::{Attempt, Client, Consistency, Error};

const DEFAULT_TIMEOUTS: Timeouts = Timeouts { timeout: Duration::from_secs(10), retry_for: Duration::from_secs(30) };
const DEFAULT_MAX_CALLS: usize = 10_000;

/// The options of a [`Client`].
///
/// ```no_run
/// # use kvstore_client::Client;
/// # use std::time::Duration;
/// let kv = Client::builder(["https://db1:8081", "https://db2:8081", "https://db3:8081"])
///     .token(std::env::var("CLIENT_TOKEN")?)
///     .ca_pem(std::fs::read("ca.pem")?)
///     .timeout(Duration::from_secs(2))
///     .build()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
#[must_use]
pub struct ClientBuilder {
    nodes: Vec<String>,
    hooks: Hooks,
    consistency: Consistency,
    timeouts: Timeouts,
    max_calls: usize,
    ca_pem: Option<Vec<u8>>,
    identity_pem: Option<Vec<u8>>,
}

impl ClientBuilder {
    pub(crate) fn new(nodes: Vec<String>) -> Self {
        Self {
            nodes,
            hooks: Hooks { token: Token::Fixed(String::new()), headers: None, on_attempt: None },
            consistency: Consistency::default(),
            timeouts: DEFAULT_TIMEOUTS,
            max_calls: DEFAULT_MAX_CALLS,
            ca_pem: None,
            identity_pem: None,
        }
    }

    /// Sets the access token. White space around it is removed, and an empty one counts as none.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.hooks.token = Token::Fixed(token.into());
        self
    }

    /// Takes the access token for each attempt from a function, so that it can change. The function must not block.
    pub fn token_fn(mut self, token: impl Fn() -> String + Send + Sync + 'static) -> Self {
        self.hooks.token = Token::Changing(Arc::new(token));
        self
    }

    /// Adds the names and values that a function returns to the headers of each attempt, such as `traceparent`. The
    /// function must not block. It runs in the task of the call, so it can read that one's span.
    pub fn headers_fn<H>(mut self, headers: impl Fn() -> H + Send + Sync + 'static) -> Self
    where
        H: IntoIterator<Item = (String, String)>,
    {
        self.hooks.headers = Some(Arc::new(move || headers().into_iter().collect()));
        self
    }

    /// Calls a function after each attempt, as for a log or metrics. The function must not block.
    pub fn on_attempt(mut self, on_attempt: impl Fn(Attempt<'_>) + Send + Sync + 'static) -> Self {
        self.hooks.on_attempt = Some(Arc::new(on_attempt));
        self
    }

    /// Sets the level of reads and writes, by default a quorum. Conditional writes always need at least a quorum.
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }

    /// Sets the time to wait for the answer of one node, by default 10 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeouts.timeout = timeout;
        self
    }

    /// Sets the time after which a call begins no further attempt, by default 30 s.
    pub fn retry_for(mut self, retry_for: Duration) -> Self {
        self.timeouts.retry_for = retry_for;
        self
    }

    /// Sets the most calls in progress, by default 10,000. Further calls fail at once with [`Error::Unavailable`].
    /// Calls that are stuck at a silent node do not count while another node answers.
    pub fn max_calls(mut self, max_calls: usize) -> Self {
        self.max_calls = max_calls;
        self
    }

    /// Trusts these certificate authorities instead of the system's. All nodes must have `https://` URLs.
    pub fn ca_pem(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.ca_pem = Some(pem.into());
        self
    }

    /// Sets the client's certificate chain and private key, both in one text. Only a proxy may ask for them.
    pub fn identity_pem(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.identity_pem = Some(pem.into());
        self
    }

    /// Returns the client, or [`Error::InvalidArgument`]. The client connects with its first call.
    pub fn build(self) -> Result<Client, Error> {
        if self.timeouts.timeout.is_zero() || self.max_calls == 0 {
            return Err(Error::invalid_argument("timeout and max_calls must be above zero"));
        }
        if let Token::Fixed(token) = &self.hooks.token {
            authorization(token)?;
        }
        let options = NodeOptions { hooks: self.hooks, ca_pem: self.ca_pem, identity_pem: self.identity_pem };
        let cluster = Cluster::new(&self.nodes, options, self.max_calls)?;
        Ok(Client {
            cluster: Arc::new(cluster),
            consistency: self.consistency,
            timeouts: self.timeouts,
            has_receipts: true,
            at: None,
        })
    }
}

impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The token and the private key must not reach a log.
        f.debug_struct("ClientBuilder").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}
