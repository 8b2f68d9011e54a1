//! A DNS cache for the addresses of peers, which is refreshed while the node serves.
//!
//! ```text
//!  core ─ read ─────▶ cache ◀── update ─ one thread, every 5 s: unresolved and stale names ─▶ resolver
//!  core ─ mark stale ─▶ └─ a flag per name
//! ```
//!
//! No core calls the resolver, because it can block for half a minute on a bad network. A core reads the cache, and
//! holds the lock only to copy an address. A request for a new lookup is one flag per name, so requests cannot pile up.
//!
//! Invariants: addresses are only ever replaced by others; a failed lookup removes none. Each change and each new error
//! is reported once.

#![expect(clippy::disallowed_types, reason = "one of the places where cores share memory, and its thread")]

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::blocking_fs;

/// Pause between two rounds of lookups.
const PAUSE: Duration = Duration::from_secs(5);

/// The cached addresses of a growing list of host names. Clones share one cache.
#[derive(Clone, Debug)]
pub(crate) struct AddressCache(Arc<(Mutex<Vec<Entry>>, Condvar)>);

#[derive(Debug, Default)]
struct Entry {
    addresses: Vec<SocketAddr>,
    /// True if the addresses did not work, so that the name must be looked up again.
    is_stale: bool,
    /// The name of an entry that was added by [`AddressCache::enter`]. The names of the initial entries are passed to
    /// [`start`].
    name: Option<String>,
}

impl FromIterator<Vec<SocketAddr>> for AddressCache {
    /// Creates the cache from one address list per name. An empty list means unresolved. Nothing is looked up before
    /// [`start`].
    fn from_iter<T: IntoIterator<Item = Vec<SocketAddr>>>(lists: T) -> AddressCache {
        let entry = |addresses| Entry { addresses, ..Entry::default() };
        AddressCache(Arc::new((Mutex::new(lists.into_iter().map(entry).collect()), Condvar::new())))
    }
}

impl AddressCache {
    /// Returns the address to try after `tried` failed attempts at this name; `None` if none is known.
    #[must_use]
    pub(crate) fn nth(&self, name: usize, tried: usize) -> Option<SocketAddr> {
        let entries = self.locked();
        let addresses = &entries.get(name)?.addresses;
        addresses.get(tried % addresses.len().max(1)).copied()
    }

    /// Returns the index of `name`. A new name is added and looked up at once.
    #[must_use]
    pub(crate) fn enter(&self, name: &str) -> usize {
        let mut entries = self.locked();
        entries.iter().position(|entry| entry.name.as_deref() == Some(name)).unwrap_or_else(|| {
            entries.push(Entry { name: Some(name.to_owned()), ..Entry::default() });
            self.0.1.notify_one();
            entries.len() - 1
        })
    }

    /// Marks the addresses of a name as stale because they do not work, so that it is looked up again.
    pub(crate) fn mark_stale(&self, name: usize) {
        if let Some(entry) = self.locked().get_mut(name) {
            entry.is_stale = true;
        }
    }

    /// Stores the addresses found. Returns whether they have changed.
    pub(crate) fn set(&self, name: usize, mut addresses: Vec<SocketAddr>) -> bool {
        // Resolvers return them in a different order each time.
        addresses.sort_unstable();
        let mut entries = self.locked();
        let Some(entry) = entries.get_mut(name) else {
            return false;
        };
        let mut before = entry.addresses.clone();
        before.sort_unstable();
        let differs = before != addresses;
        if differs {
            entry.addresses = addresses;
        }
        differs
    }

    /// Returns the indexes of the unresolved and stale names, and clears the stale flags.
    pub(crate) fn take_pending(&self) -> Vec<usize> {
        let mut entries = self.locked();
        let pending = entries.iter_mut().enumerate().filter_map(|(name, entry)| {
            let is_stale = std::mem::replace(&mut entry.is_stale, false);
            (is_stale || entry.addresses.is_empty()).then_some(name)
        });
        pending.collect()
    }

    fn locked(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Starts the thread that looks up `names`, which are `host:port` in the order of the cache; `None` is skipped. The
/// thread ends with the process, because it may be blocked in the resolver and has nothing to finish.
pub(crate) fn start(
    cache: &AddressCache,
    mut names: Vec<Option<String>>,
    log: impl Fn(&str) + Send + 'static,
) -> io::Result<()> {
    let cache = cache.clone();
    let thread = std::thread::Builder::new().name("resolve".to_string());
    let started = thread.spawn(move || {
        let mut last_errors = Vec::new();
        loop {
            names.extend(cache.locked().iter().skip(names.len()).map(|entry| entry.name.clone()));
            last_errors.resize(names.len(), String::new());
            resolve_pending(&cache, &names, &mut last_errors, blocking_fs::resolve, &log);
            let is_same = |entries: &mut Vec<Entry>| entries.len() <= names.len();
            drop(cache.0.1.wait_timeout_while(cache.locked(), PAUSE, is_same));
        }
    });
    started.map(drop)
}

/// Resolves all unresolved and stale names once. `last_errors` holds the last error reported for each name.
fn resolve_pending(
    cache: &AddressCache,
    names: &[Option<String>],
    last_errors: &mut [String],
    resolve: impl Fn(&str) -> io::Result<Vec<SocketAddr>>,
    log: &dyn Fn(&str),
) {
    for at in cache.take_pending() {
        let Some(name) = names.get(at).and_then(Option::as_ref) else {
            continue;
        };
        let error_text = match resolve(name) {
            Ok(found) if found.is_empty() => "it has no address".to_string(),
            Ok(found) => {
                let text: Vec<String> = found.iter().map(SocketAddr::to_string).collect();
                let was_resolved = cache.nth(at, 0).is_some();
                // The first successful lookup is logged only if it follows an error.
                if cache.set(at, found) && (was_resolved || !last_errors[at].is_empty()) {
                    log(&format!("peer {name} is now at {}", text.join(", ")));
                }
                String::new()
            }
            Err(error) => error.to_string(),
        };
        if !error_text.is_empty() && last_errors[at] != error_text {
            log(&format!("peer {name}: {error_text}; retrying every 5 s"));
        }
        last_errors[at] = error_text;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    fn address(last: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, last], 8081))
    }

    #[test]
    fn unresolved_and_stale_names_are_resolved_and_changes_logged_once() {
        let cache: AddressCache = [vec![], vec![], vec![address(9)]].into_iter().collect();
        let names = [Some("a:1".to_string()), Some("b:1".to_string()), None];
        let mut last_errors = vec![String::new(); 3];
        let told = RefCell::new(Vec::new());
        let asked = RefCell::new(Vec::new());
        let mut round = |b: Result<Vec<u8>, &'static str>| {
            resolve_pending(
                &cache,
                &names,
                &mut last_errors,
                |name| {
                    asked.borrow_mut().push(name.to_string());
                    match (name, &b) {
                        ("b:1", Err(why)) => Err(io::Error::other(*why)),
                        ("b:1", Ok(list)) => Ok(list.iter().copied().map(address).collect()),
                        _ => Ok(vec![address(1)]),
                    }
                },
                &|line| told.borrow_mut().push(line.to_string()),
            );
            (asked.take().join(" "), told.take().join("; "))
        };
        let error_text = "peer b:1: no such host; retrying every 5 s";
        assert_eq!(round(Err("no such host")), ("a:1 b:1".into(), error_text.into()));
        assert_eq!(round(Err("no such host")), ("b:1".into(), String::new()));
        let news = "peer b:1 is now at 10.0.0.2:8081, 10.0.0.3:8081";
        assert_eq!(round(Ok(vec![2, 3])), ("b:1".into(), news.into()));
        assert_eq!(round(Ok(vec![4])), (String::new(), String::new()));
        assert_eq!([0, 1, 2].map(|n| cache.nth(1, n)), [2, 3, 2].map(|n| Some(address(n))));
        // After a name is marked stale, unchanged addresses are not reported, and a failed lookup removes none.
        cache.mark_stale(1);
        assert_eq!(round(Ok(vec![3, 2])), ("b:1".into(), String::new()));
        cache.mark_stale(1);
        let error_text = "peer b:1: down; retrying every 5 s";
        assert_eq!(round(Err("down")), ("b:1".into(), error_text.into()));
        assert_eq!(cache.nth(1, 0), Some(address(2)));
        cache.mark_stale(1);
        let news = "peer b:1 is now at 10.0.0.4:8081";
        assert_eq!(round(Ok(vec![4])), ("b:1".into(), news.into()));
        assert_eq!(cache.nth(1, 5), Some(address(4)));
        // Without a name there is no lookup, and an unknown index changes nothing.
        cache.mark_stale(2);
        cache.mark_stale(7);
        assert_eq!(round(Ok(vec![4])), (String::new(), String::new()));
        assert_eq!((cache.nth(2, 0), cache.nth(7, 0)), (Some(address(9)), None));
    }

    #[test]
    fn thread_uses_the_system_resolver() {
        let cache: AddressCache = [vec![], vec![]].into_iter().collect();
        let names = vec![Some("127.0.0.1:81".to_string()), None];
        start(&cache, names, |_| {}).unwrap();
        while cache.nth(0, 0).is_none() {
            std::thread::yield_now();
        }
        assert_eq!(cache.nth(0, 0), Some(SocketAddr::from(([127, 0, 0, 1], 81))));
        assert_eq!(cache.nth(1, 0), None);
    }
}
