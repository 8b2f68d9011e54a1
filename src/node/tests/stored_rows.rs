//! Gives tests access to the rows of a node that is not running.

use std::rc::Rc;

use crate::rt::sim::World;
use crate::store::Store;
use crate::store::options::Options;
use crate::store::shared::{Shared, SharedConfig};

/// Kills the node on `host`, and runs `body` on one of its shards.
pub(super) fn with_store(world: &World, host: u16, options: Options, body: impl AsyncFnOnce(&Store)) {
    world.kill(host);
    let rt = world.boot(host, 1).remove(0);
    world.run(&rt, async {
        let shared = Shared::new(&rt, SharedConfig::with_cache(0), Rc::new(|_: &str| {}));
        let (store, _) = Store::open(&rt, options, &shared).await.expect("it opens");
        body(&store).await;
        store.close().await;
    });
}
