//! The token that a command sends, and the certificate authorities that it trusts. Their files may be replaced while
//! the command runs.

use std::sync::Arc;

use crate::remote::Request;

/// Reads the files again. It returns `None` if they are unusable, and else the `Authorization` header, if any.
type Reread = Arc<dyn Fn() -> Option<Option<String>> + Send + Sync>;

#[derive(Clone)]
pub(crate) struct Credentials {
    reread: Reread,
    /// The value of the `Authorization` header.
    authorization: Option<String>,
    /// The header value before the last token change. A node that has not yet reloaded its token file still expects it.
    previous: Option<String>,
}

impl Credentials {
    pub(crate) fn new(authorization: Option<String>, reread: Reread) -> Credentials {
        Credentials { reread, authorization, previous: None }
    }

    /// Reloads the files, and returns true if the token has changed. An unusable file may be in the middle of being
    /// replaced, so its previous content stays in use.
    pub(super) fn reload(&mut self) -> bool {
        match (self.reread)() {
            Some(token) if token != self.authorization => {
                self.previous = std::mem::replace(&mut self.authorization, token);
                true
            }
            _ => false,
        }
    }

    /// Switches to a newer token, or else to the previous one, after a node has rejected the current token. Returns
    /// false if there is no other token.
    pub(super) fn switch_token(&mut self) -> bool {
        if self.reload() {
            return true;
        }
        let Some(previous) = self.previous.take() else {
            return false;
        };
        self.authorization = Some(previous);
        true
    }

    /// Sets the `Authorization` header of a request to the current token.
    pub(super) fn authorize(&self, request: &mut Request) {
        const FIELD: &str = "Authorization";
        request.fields.retain(|(name, _)| *name != FIELD);
        let field = self.authorization.clone().map(|value| (FIELD, value));
        request.fields.extend(field);
    }
}
