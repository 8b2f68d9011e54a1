//! Keeps the tokens and the cluster secrets in line with their files while the node runs.

use super::access_file::{AccessFile, Kind, Problem};
use crate::cli::StartError;
use crate::cli::config::listing::Listing;
use crate::cli::config::{Settings, secrets, tokens};
use crate::node::api::auth::tokens::Tokens;
use crate::rt::reload::Latest;
use crate::wire::secrets::Secrets;

/// The token files of a node. They are parsed together, because a line can contradict one in another file.
pub(super) struct TokenFiles {
    files: [Option<AccessFile>; 3],
    listings: [Listing; 3],
}

impl TokenFiles {
    /// Reads the files, and also returns the first tokens.
    pub(super) fn load(settings: &Settings) -> Result<(TokenFiles, Tokens), StartError> {
        let (tokens, listings) = tokens::load_for_node(settings)?;
        let files = std::array::from_fn(|at| {
            let (name, source) = settings.token_sources()[at];
            Some(AccessFile::new(Kind::Tokens, format!("{name}_FILE"), source.file.clone()?, &listings[at]))
        });
        Ok((TokenFiles { files, listings }, tokens))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.files.iter().all(Option::is_none)
    }

    /// Returns the tokens if a file has changed. Only then may they be replaced, because new ones begin with a full
    /// allowance for their rates.
    pub(super) fn poll(&mut self, settings: &Settings) -> Option<Tokens> {
        let mut has_changed = false;
        for (file, listing) in self.files.iter_mut().zip(&mut self.listings) {
            if let Some(file) = file {
                has_changed |= file.poll(listing);
            }
        }
        has_changed.then(|| tokens::accept(settings, &mut self.listings))
    }

    pub(super) fn problems(&self) -> Vec<Problem> {
        let files = self.files.iter().zip(&self.listings);
        files.filter_map(|(file, listing)| file.as_ref()?.problem(listing)).collect()
    }
}

/// The file of cluster secrets.
pub(super) struct SecretFile {
    file: AccessFile,
    listing: Listing,
    /// The handle through which the cores get the secrets.
    pub latest: Latest<Secrets>,
}

impl SecretFile {
    /// Reads the file, if the settings name one.
    pub(super) fn load(settings: &Settings) -> Result<Option<SecretFile>, StartError> {
        let loaded = secrets::load(settings)?.zip(settings.cluster_secret_file.clone());
        Ok(loaded.map(|((secrets, listing), path)| SecretFile {
            file: AccessFile::new(Kind::Secrets, "CLUSTER_SECRET_FILE".to_owned(), path, &listing),
            listing,
            latest: Latest::new(secrets),
        }))
    }

    /// Passes the secrets to the cores if the file has changed, and returns true then.
    pub(super) fn poll(&mut self) -> bool {
        let has_changed = self.file.poll(&mut self.listing);
        if has_changed {
            self.latest.set(secrets::accept(&self.file.path, &mut self.listing));
        }
        has_changed
    }

    pub(super) fn problem(&self) -> Option<Problem> {
        self.file.problem(&self.listing)
    }
}
