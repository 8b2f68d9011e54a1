//! The server. Each core runs one event loop, which connects client and peer connections to the shards.
//!
//! Read the submodules in the order of this table. A submodule may use only those in its "may name" column.
//! `tests/tidy` checks the code against this table, as it does for the one in `src/lib.rs`.
//!
//! ```text
//! | room    | may name                   | pure | what it is
//! | leaves  |                            |      | words that all rooms share, and what the cores tell each other
//! | shards  | leaves                     |      | this node's own data, on whichever core it lies
//! | peer    | leaves                     |      | the other members: links, identities, what each lacks
//! | healing | leaves shards peer         |      | brings replicas what they lack
//! | changing | leaves shards peer healing |     | members come and go: epochs, votes, hand-over
//! | replica | leaves shards peer         |      | the door for other members: answers them
//! | router  | leaves shards peer healing changing | | the requests of clients, over shards and replicas
//! | client  | leaves peer router         |      | the door for clients: HTTP
//! | core    | leaves shards peer healing changing replica router client | | start, the loop of one core, stop
//! ```
//!
//! Every core has its own sockets, HTTP server, coordinator and shards. Cores communicate only by messages, through the
//! mesh.
//!
//! # A write
//!
//! The event loop reads the socket, and `api` parses the request and passes it to `coordinator::write`. The core that
//! owns the key assigns the version. The local replica is written through `shards` to the write-ahead log. The other
//! replicas receive the row through `peer`; on their nodes, `replica::requests` passes it to `shards::apply`. When W
//! replicas have made the row durable, the coordinator reports the outcome and `api` responds with `OK`. Replicas that
//! missed the write get it later from `node::repair`.
//!
//! # A read
//!
//! A read takes the same path through `coordinator::read`. A key that this core owns and has in memory is answered at
//! once, straight into the output buffer. One socket write sends the responses to all requests from one socket read.
//!
//! # Startup
//!
//! 1. Each core opens its shards, and waits until all cores have done so. No connection is accepted before that.
//! 2. The cores bind their sockets and probe the other members. Clients wait meanwhile.
//! 3. The cores serve clients, and core 0 announces the node.
//!
//! # Shutdown
//!
//! These steps take at most `SHUTDOWN_GRACE`:
//!
//! 1. Respond with `Connection: close` for a moment, and then stop listening.
//! 2. Refuse requests from other members.
//! 3. Wait until every core has got this far, because the cores need each other's shards.
//! 4. Wait until everything that was sent to other members is answered or stored as a hint.
//! 5. Close the links and the stores, which seals their logs.
//!
//! # Invariants
//!
//! - Cores share no memory except the mesh.
//! - A request is validated completely before any part of it is executed.
//! - Success is reported only when the log is on stable storage.
//! - Every queue is bounded, and a request that finds a queue full gets `503`.
//!
//! TLS is handled below this module, in `rt::Net`. The replication logic is in `crate::cluster`, and is described in
//! docs/internals/replication.md.

pub(crate) mod backups;
mod changing;
pub mod client;
mod core;
mod core_credentials;
mod core_members;
mod core_stop;
mod counters;
pub mod healing;
mod journal;
mod mailbox;
mod memory;
mod mesh;
mod outgoing;
pub mod peer;
mod purge_status;
mod replica;
mod router;
mod shards;
mod sight;
pub(crate) mod stage;
mod start;
mod tar;

#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod serialized_tests;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use self::client::admission::Admission;
use self::core::Core;
use self::journal::Logger;
use self::mesh::{Kind, Msg, tell_others};
use self::peer::ceiling;
use self::peer::config::ClusterConfig;
use self::peer::greet::Identity;
use self::peer::membership::Membership;
use self::peer::small_file::BadFile;
use self::router::{Cluster, Router};
use self::shards::Shards;
use self::shards::owners::Owners;
use self::start::{all_open, open_shards, recall, tell_drained};
use crate::base::version::ORIGIN_CORE_BITS;
use crate::rt::Rt;
use crate::rt::mesh::Port;
use crate::rt::reload::Latest;
use crate::store::format::compress::Compression;
use crate::store::options::Options;
use crate::store::shared::Shared;

pub use self::core_credentials::Credentials;
pub use self::journal::Journal;
pub use self::mesh::Started;

/// The settings of a node. Every core gets its own copy.
#[derive(Clone, Debug)]
pub struct Config {
    /// The settings of every shard. The field `shard` is filled in for each.
    pub store: Options,
    /// The number of shards in the data directory, fixed when it was created.
    pub shards: u16,
    /// The size of each core's block cache, in bytes.
    pub cache_bytes: u64,
    /// Each core's limit, in bytes, for its block cache, table indexes and Bloom filters together. The cache shrinks to
    /// stay within it.
    pub table_bytes: u64,
    /// The compression of the tables in the lower levels.
    pub compression: Compression,
    /// The addresses on which every core listens.
    pub listen: Vec<SocketAddr>,
    /// The access policy of the client API.
    pub door: Admission,
    /// The TLS settings, and the tokens that replace those of the access policy. They can be reloaded.
    pub credentials: Option<Latest<Credentials>>,
    /// The cluster of which this node is a member, or `None` for a standalone node.
    pub cluster: Option<ClusterConfig>,
}

/// Why a core stopped serving. The process ends; the other cores have been asked to stop through `Rt::stop`.
#[derive(Debug)]
pub enum NodeError {
    /// A shard cannot be opened. `why` names the file and offset, and `kind` is the underlying I/O error, if known. The
    /// exit status is 1: an operator must investigate.
    Open {
        shard: u16,
        why: String,
        kind: Option<io::ErrorKind>,
    },
    /// A metadata file of the data directory is unreadable or invalid. `why` describes the problem, and `kind` is the
    /// underlying I/O error, if known. The exit status is 1.
    File {
        why: String,
        kind: Option<io::ErrorKind>,
    },
    /// The node cannot listen on its addresses. The exit status is 1.
    Listen(io::Error),
    /// A core can no longer poll its sockets. The exit status is 74.
    Net(io::Error),
    /// A shard has failed, usually because its log did, so writes in flight have an unknown outcome. The exit status is
    /// 74, and a restart recovers.
    Log(String),
}

/// Called on core 0, once, when all shards of all cores are open and every core accepts connections.
pub type Announce = Box<dyn FnOnce(&Started)>;

/// Serves on this core until `Rt::stop` is raised, or a part of the node fails (which raises it).
///
/// Called once on each core, with that core's end of the mesh. `announce` is used only on core 0. `journal` receives
/// occasional log lines for the operator: corrupt data, a failed log, peers that go down and come back.
pub async fn run(
    rt: Rt,
    port: Port<Msg>,
    config: Config,
    announce: Announce,
    journal: impl Into<Journal>,
) -> Result<(), NodeError> {
    let logger = Logger::new(&rt, journal.into());
    let shared = Shared::new(&rt, config.cache_bytes, logger.warnings());
    shared.limit_tables(config.table_bytes);
    shared.compress_tables(config.compression);
    shared.queue_requests(&rt);
    shared.divide_disk(config.shards);
    let owners = Owners::new(config.shards, port.cores());
    let dir = config.store.dir.clone();
    let cluster = config.cluster.as_ref().map(|cluster| {
        let identity = Identity {
            node_uuid: config.store.node_uuid,
            cores: port.cores() as u16,
            shards: config.shards,

            fields: cluster.topology.fields(),
        };
        let cluster = Rc::new(cluster.clone());
        let members = Membership::new(&rt, &cluster, identity, &dir, logger.clone());
        Box::new(Cluster::new(&rt, members))
    });
    let node = config.cluster.as_ref().map_or(0, |it| u32::from(it.me.0));
    let origin = node << ORIGIN_CORE_BITS | rt.core() as u32;
    let shards = Shards::new(&rt, owners, &shared, port, origin, logger);
    let mut router = Router::new(shards, cluster, dir);
    let served = serve(&rt, &mut router, config, announce).await;
    if served.is_err() {
        rt.stop().raise();
        // The other cores must not wait for this core's unfinished work.
        tell_drained(&mut router.shards);
    } else {
        router.tick(rt.now());
    }
    if let Some(cluster) = &mut router.cluster {
        if served.is_ok() {
            let (wall_ms, reached) = (router.shards.wall_ms, router.shards.clock.reached());
            cluster.members.lower_ceiling(wall_ms, reached).await;
        }
        for hints in &cluster.healing.hints {
            hints.log().close().await;
        }
    }
    for store in router.shards.take_stores() {
        store.close().await;
    }
    served
}

async fn serve(
    rt: &Rt,
    router: &mut Router,
    config: Config,
    announce: Announce,
) -> Result<(), NodeError> {
    let floor = recall(rt, router).await?;
    let own = open_shards(rt, router, &config.store, floor).await?;
    router.count_backups().await;
    let open = router.shards.open().count();
    let Some(gathered) = all_open(rt, &mut router.shards.port, own, open).await else {
        tell_drained(&mut router.shards);
        return Ok(());
    };
    if rt.core() == 0 && gathered.open == 0 && !router.has_other_copies() {
        return Err(start::nothing_open(&router.shards));
    }
    if rt.core() == 0 {
        start::record(router).await?;
        start::recall_purging(rt, router, &gathered).await?;
        ceiling::wait_for_wall(rt, floor).await;
        tell_others(rt, &mut router.shards.port, || Kind::Listen);
    }
    let net = rt.net(&config.listen).map_err(NodeError::Listen)?;
    let net = net.secured(config.credentials.as_ref().and_then(|it| it.get().tls));
    let announce = (announce, gathered.started);
    let mut core = Core::new(rt, net, router, config.door, gathered.early, announce);
    core.credentials = config.credentials;
    core.serve().await.map_err(NodeError::Net)?;
    match core.fault.take() {
        Some(why) => Err(NodeError::Log(why)),
        None => Ok(()),
    }
}

impl From<BadFile> for NodeError {
    fn from(bad: BadFile) -> NodeError {
        let BadFile { why, kind } = bad;
        NodeError::File { why, kind }
    }
}
