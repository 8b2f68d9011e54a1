//! The part of the event loop that applies reloaded tokens, certificates and prefix rules.

use super::EventLoop;
use crate::node::api::auth::tokens::Tokens;
use crate::node::messages::mesh::SizeMessage;
use crate::node::shared::access_warning::AccessWarning;
use crate::node::shared::counters::Metric;
use crate::rt::reload::Latest;
use crate::rt::tls::Tls;

/// The settings that a node reloads while it is running.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    pub tokens: Tokens,
    pub tls: Option<Tls>,
    /// True if the certificates or the prefix rules are unusable at present, so that the previous ones are in effect.
    pub is_stale: bool,
    /// What is wrong with the files of tokens and secrets.
    pub access_warnings: Vec<AccessWarning>,
}

impl Credentials {
    /// Returns credentials without TLS.
    pub(crate) fn new(tokens: Tokens) -> Credentials {
        Credentials { tokens, tls: None, is_stale: false, access_warnings: Vec::new() }
    }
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
        let revoked = self.clients.access_policy.tokens.revoked_in(&new.tokens);
        self.clients.access_policy.tokens = new.tokens;
        if !revoked.is_empty() {
            for token in self.clients.conns.keys().copied().collect::<Vec<_>>() {
                self.serve_connection(token, |conn, _, _| conn.on_revocation(&revoked));
            }
        }
        // Open watches check their tokens when they are woken.
        self.router.core.outbox.writable.extend(self.clients.conns.keys());
        // The counters of all cores are summed, so only core 0 sets these gauges.
        if self.rt.core() == 0 {
            self.counters.set(Metric::CertificateExpiry, new.tls.as_ref().map_or(0, Tls::expiry));
            self.counters.set(Metric::ReloadFailed, (new.is_stale || !new.access_warnings.is_empty()).into());
        }
        self.router.admin.set_access_warnings(new.access_warnings);
        if let Some(tls) = new.tls {
            self.net.renew(tls);
        }
    }
}
