//! Pure. What a file of tokens or cluster secrets lists, and what a node has accepted of it.

use std::collections::BTreeSet;

use crate::cli::StartError;

/// The content of a file of tokens or secrets that is in force. It has no `Debug`, so that no log can show it.
#[derive(Default)]
pub(in crate::cli) struct Listing {
    pub text: String,
    /// True if other users may read or change the file. Anybody could then know or have written a new line.
    pub is_exposed: bool,
    /// The lines that were accepted when the text was last parsed, without comments.
    pub accepted: BTreeSet<String>,
    /// The first reason why a line was not accepted, or that there is none.
    pub error: Option<StartError>,
}

impl Listing {
    pub(in crate::cli) fn new(text: String) -> Listing {
        Listing { text, ..Listing::default() }
    }

    /// True if a valid line may be accepted. An exposed file can only keep what is accepted already.
    pub(super) fn admits(&self, line: &str) -> bool {
        !self.is_exposed || self.accepted.contains(line)
    }
}
