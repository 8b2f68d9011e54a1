//! The part of a core's loop that takes over new tokens and certificates.

use super::client::tokens::Tokens;
use super::core::Core;
use super::counters::Metric;
use crate::rt::reload::Latest;
use crate::rt::tls::Tls;

/// What a node reads again while it serves.
#[derive(Clone, Debug)]
pub struct Credentials {
    pub tokens: Tokens,
    pub tls: Option<Tls>,
    /// Some file cannot be used as it is now, and what it held before is still in force.
    pub is_stale: bool,
}

impl Core<'_> {
    /// Called before the requests of each turn are read.
    pub(super) fn renew_credentials(&mut self) {
        let Some(new) = self.credentials.as_mut().and_then(Latest::changed) else {
            return;
        };
        self.admission.tokens = new.tokens;
        // The counters of all cores are added up.
        if self.rt.core() == 0 {
            self.counters
                .set(Metric::CertificateEnd, new.tls.as_ref().map_or(0, Tls::end));
            self.counters.set(Metric::ReloadFailed, new.is_stale.into());
        }
        if let Some(tls) = new.tls {
            self.net.renew(tls);
        }
    }
}
