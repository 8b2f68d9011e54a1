//! The token that a command sends, and the certificate authorities that it trusts. Their files may be replaced while
//! the command runs.

use crate::cli::StartError;
use crate::cli::config::{tls, tokens};
use crate::remote::Request;

#[derive(Clone)]
pub(super) struct Credentials {
    /// The URLs for which the certificate authorities are loaded.
    urls: Vec<String>,
    /// Whether `ADMIN_TOKEN` is preferred.
    is_admin: bool,
    /// The value of the `Authorization` header.
    authorization: Option<String>,
    /// The header value before the last token change. A node that has not yet reloaded its token file still expects it.
    previous: Option<String>,
}

impl Credentials {
    pub(super) fn read(urls: &[String]) -> Result<Credentials, StartError> {
        tls::install_trust(urls)?;
        Ok(Credentials {
            urls: urls.to_vec(),
            is_admin: false,
            authorization: tokens::client_authorization()?,
            previous: None,
        })
    }

    /// Prefers the admin token, if one is configured.
    pub(super) fn for_admin(mut self) -> Result<Credentials, StartError> {
        self.is_admin = true;
        self.authorization = self.read_token()?;
        Ok(self)
    }

    fn read_token(&self) -> Result<Option<String>, StartError> {
        let admin = if self.is_admin { tokens::admin_authorization()? } else { None };
        Ok(admin.or(tokens::client_authorization()?))
    }

    /// Reloads the files, and returns true if the token has changed. An unusable file may be in the middle of being
    /// replaced, so its previous content stays in use.
    pub(super) fn reload(&mut self) -> bool {
        tls::install_trust(&self.urls).unwrap_or_default();
        match self.read_token() {
            Ok(token) if token != self.authorization => {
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
