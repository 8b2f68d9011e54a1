//! The part of the event loop that applies reloaded tokens, certificates and prefix rules.

use super::EventLoop;
use crate::node::api::auth::tokens::Tokens;
use crate::node::messages::mesh::SizeMessage;
use crate::node::shared::counters::Metric;
use crate::rt::reload::Latest;
use crate::rt::tls::Tls;

/// The settings that a node reloads while it is running.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    pub tokens: Tokens,
    pub tls: Option<Tls>,
    /// True if one of the files is unusable at present, so that its previous content is still in effect.
    pub is_stale: bool,
}

impl EventLoop<'_> {
    /// Applies new prefix rules, if there are any.
    pub(super) fn reload_prefix_rules(&mut self) {
        let Some(new) = self.prefix_rules.as_mut().and_then(Latest::changed) else {
            return;
        };
        if self.rt.core() == 0 {
            self.counters.set(Metric::PrefixRulesHash, new.fingerprint().into());
        }
        self.router.coordinator.keep_history(&self.router.core, new.history.clone());
        self.router.admin.sizes.set_limits(&mut self.router.core.shards, &new.size_limits);
        self.clients.encoder.prefix_rules = (!new.is_empty()).then_some(new);
    }

    pub(super) fn on_size_message(&mut self, from: usize, message: SizeMessage) {
        // The sender may have seen newer rules, and does not repeat a size.
        self.reload_prefix_rules();
        self.router.admin.sizes.on_message(from, message);
    }

    /// Applies new credentials, if there are any. Called in each iteration before requests are read.
    pub(super) fn reload_credentials(&mut self) {
        let Some(new) = self.credentials.as_mut().and_then(Latest::changed) else {
            return;
        };
        self.counters.tokens.set_tokens(new.tokens.metric_names());
        self.router.admin.tokens_digest = new.tokens.digest();
        self.clients.access_policy.tokens = new.tokens;
        // Open watches check their tokens when they are woken.
        self.router.core.outbox.writable.extend(self.clients.conns.keys());
        // The counters of all cores are summed, so only core 0 sets these gauges.
        if self.rt.core() == 0 {
            self.counters.set(Metric::CertificateExpiry, new.tls.as_ref().map_or(0, Tls::expiry));
            self.counters.set(Metric::ReloadFailed, new.is_stale.into());
        }
        if let Some(tls) = new.tls {
            self.net.renew(tls);
        }
    }
}
