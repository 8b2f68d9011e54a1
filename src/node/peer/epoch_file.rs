//! The file `EPOCH` in the data directory. It holds the latest decided epoch, this node's vote on the next one, and its
//! progress in streaming and cleanup.
//!
//! All of this is one file that is replaced as a whole, so the parts cannot contradict each other after a crash. The
//! file does not exist before the first vote. When it is written, `NODE` is raised to format 2. Earlier versions then
//! refuse the directory, and this version refuses it if `EPOCH` is missing, because votes would have been forgotten.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::small_file::{self, BadFile};
use crate::base::planted::{self, Bug};
use crate::base::sealed::{self, Bad, NODE_FORMAT};
use crate::base::slices::Slices;
use crate::cluster::epoch::Epoch;
use crate::cluster::layout::Layout;
use crate::cluster::vote::Acceptor;
use crate::node::stage::Progress;
use crate::rt::Rt;

/// Name of the file in the data directory.
pub(crate) const FILE: &str = "EPOCH";
/// The newest format of the file.
const FORMAT: u32 = 1;

/// The identity file of the data directory and its backup, in the order in which their format is raised.
const NODE_FILES: [&str; 2] = ["NODE.bak", "NODE"];

/// The content of the file `EPOCH`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Kept {
    format: u32,
    /// The latest decided epoch, or `None` in epoch 0, in which the member list in the settings applies.
    pub epoch: Option<Epoch>,
    /// The id of the cluster in which this node last voted, and its Paxos acceptor state for the next epoch.
    pub vote: (u64, Acceptor<Epoch>),
    /// Is mixed into the cluster id that is derived from the settings, so that the id differs from those before a
    /// `-reform`.
    pub salt: u64,
    /// True if the last start had `-reform`.
    pub is_reformed: bool,
    /// True if this data directory is a rolled-back copy of a member's directory.
    pub is_stale: bool,
    /// The slices that this node no longer replicates, and whose rows it still has to remove.
    pub unclean: Slices,
    /// The progress of streaming in this epoch, by shard.
    pub handed: BTreeMap<u16, Progress>,
    /// The names of former members. Hints for them may still exist.
    pub former: Vec<String>,
}

impl Kept {
    /// Reads the file. A missing file yields the default content, unless the format of `NODE` shows that it must exist.
    pub(crate) async fn open(rt: &Rt, dir: &Path) -> Result<Kept, BadFile> {
        let path = dir.join(FILE);
        if let Some(kept) =
            small_file::read(rt, &path, |bytes| Kept::decode(bytes).map(Some)).await?
        {
            return Ok(kept);
        }
        match node_line(rt, &dir.join(NODE_FILES[1])).await {
            Ok(Some(line)) if line.get("format") == Some(&NODE_FORMAT.into()) => Err(BadFile {
                why: format!(
                    "{} is missing, and with it what this node has voted for",
                    path.display()
                ),
                kind: None,
            }),
            _ => Ok(Kept::default()),
        }
    }

    fn decode(bytes: &[u8]) -> Result<Kept, Bad> {
        let kept: Kept = sealed::decode(bytes, FORMAT)?;
        kept.epoch
            .iter()
            .try_for_each(|epoch| Layout::of(epoch).map(drop).map_err(Bad::Damaged))?;
        Ok(kept)
    }

    /// Replaces the file, and then raises the format of `NODE` and its backup if necessary.
    pub(crate) async fn write(&self, rt: &Rt, dir: &Path) -> io::Result<()> {
        let mut line = Kept {
            format: FORMAT,
            ..self.clone()
        };
        if planted::is(Bug::VoteForgotten) {
            line.vote = Default::default();
        }
        rt.replace(&dir.join(FILE), &sealed::encode(&line)).await?;
        for path in NODE_FILES.map(|name| dir.join(name)) {
            if let Some(mut line) = node_line(rt, &path).await?
                && line.insert("format".to_owned(), NODE_FORMAT.into()) != Some(NODE_FORMAT.into())
            {
                rt.replace(&path, &sealed::encode(&line)).await?;
            }
        }
        Ok(())
    }

    /// Returns the content after a `-reform` has discarded the cluster with the id `era`.
    pub(crate) fn reformed(&self, era: u64) -> Kept {
        let salt = xxhash_rust::xxh3::xxh3_64(&era.to_le_bytes());
        Kept {
            format: self.format,
            salt,
            is_reformed: true,
            ..Kept::default()
        }
    }

    /// Returns the number of the stored epoch, or 0 if there is none.
    #[must_use]
    pub(crate) fn number(&self) -> u64 {
        self.epoch.as_ref().map_or(0, |epoch| epoch.number)
    }
}

/// Reads the JSON object in `NODE` or its backup. Returns `None` if the file is missing or corrupt, which the next
/// start repairs from the other file.
async fn node_line(rt: &Rt, path: &Path) -> io::Result<Option<Map<String, Value>>> {
    match rt.read_whole(path).await {
        Ok(bytes) => Ok(sealed::decode(&bytes, NODE_FORMAT).ok()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
