//! Tests of reads of the past, and their fixture.

mod api;
mod durability;
mod members;
mod moves;
mod replicas;
mod slips;

use super::*;
use crate::base::history::windows::Windows;
use crate::node::api::prefix_rules::PrefixRules;
use crate::node::tests::client::with_client;
use crate::rt::reload::Latest;
use crate::rt::sim::wall_ms_at;

const HOUR: Duration = Duration::from_secs(3600);
const HEALTHY: &str = "\"status\":\"ok\"";

/// All keys have this window, except those that begin with `off/` or `short/`.
fn rules(window: Duration) -> PrefixRules {
    let by_prefix = [("off/".to_owned(), Duration::ZERO), ("short/".to_owned(), window.min(Duration::from_secs(10)))];
    PrefixRules::new(&[].into())
        .with_history(Windows::new(window, &by_prefix.into()).with_default_off(window.is_zero()))
}

/// A response, with the headers of a read of the past.
struct Page {
    response: String,
    cursor: Option<String>,
    at: Option<String>,
    skipped: Option<String>,
}

impl TestCluster {
    /// Gives the nodes that start from now on this window. Returns their rules, which can be reloaded.
    fn keep_history(&mut self, window: Duration) -> Latest<PrefixRules> {
        let latest = Latest::new(rules(window));
        let shared = latest.clone();
        self.adjust = Box::new(move |config| config.prefix_rules = Some(shared.clone()));
        latest
    }

    /// Returns a time after all earlier writes, and before all later ones.
    fn mark_ms(&self) -> u64 {
        self.world.run_for(Duration::from_millis(10));
        let now_ms = wall_ms_at(self.world.now());
        self.world.run_for(Duration::from_millis(10));
        now_ms
    }

    fn page(&self, node: u16, target: &str) -> Page {
        with_client(&self.world, &self.client, address(node), async |client| {
            let response = client.request(&get(target)).await;
            Page { response, cursor: client.cursor.take(), at: client.at.take(), skipped: client.skipped.take() }
        })
    }

    /// Returns the successful responses for all pages.
    fn pages(&self, node: u16, target: &str) -> Vec<String> {
        let mut responses = Vec::new();
        let mut cursor = Some(String::new());
        while let Some(next) = cursor {
            let page = self.page(node, &format!("{target}&cursor={next}"));
            assert!(page.response.starts_with("200 "), "{target}: {}", page.response);
            responses.push(page.response);
            cursor = page.cursor;
        }
        responses
    }

    /// Asserts that a GET fails with this status and code, and returns the response.
    #[track_caller]
    fn expect_error(&self, node: u16, target: &str, status: u16, code: &str) -> String {
        let (response, _) = self.send_line(node, &format!("GET {target} | Accept: application/json"), "");
        assert!(response.starts_with(&format!("{status} {{\"error\":\"{code}\"")), "{target}: {response}");
        response
    }
}
