//! The file `EPOCH` in the data directory. It holds the latest decided epoch, this node's vote on the next one, and its
//! progress in streaming and cleanup.
//!
//! All of this is one file that is replaced as a whole, so the parts cannot contradict each other after a crash. When
//! a node writes it, `NODE` is raised to format 2. The directory is then refused if `EPOCH` is missing, because votes
//! would have been forgotten. In a backup, the file says only which member the directory is a copy of.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::identity::{self, NodeFields};
use super::{BadFile, read_or_default};
use crate::base::bugs::Bug;
use crate::base::checksummed::InvalidFile;
use crate::base::slices::Slices;
use crate::base::{bugs, checksummed};
use crate::cluster::epoch::Epoch;
use crate::cluster::formation::{MemberCopy, OldList};
use crate::cluster::placement::Placement;
use crate::cluster::vote::Acceptor;
use crate::rt::Rt;

/// Name of the file in the data directory.
pub(crate) const FILE: &str = "EPOCH";
/// The newest format, which a file has if it holds a forced epoch or belongs to a backup.
pub(crate) const FORMAT: u32 = 3;
/// The format of all other files, which release 0.18.0 can read. Format 1 has the same layout.
const PLAIN_FORMAT: u32 = 2;

/// The content of the file `EPOCH`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EpochFile {
    format: u32,
    /// The latest decided epoch, or `None` if the directory has not become a member.
    pub epoch: Option<Epoch>,
    /// The id of the cluster in which this node last voted, and its Paxos acceptor state for the next epoch.
    pub vote: (u64, Acceptor<Epoch>),
    /// A release up to 0.18.0 has mixed this into the cluster id of its member list.
    pub salt: u64,
    /// True if `-reform` has taken effect, and each start since has had that flag.
    pub is_reformed: bool,
    /// True if this data directory is a rolled-back copy of a member's directory.
    #[serde(rename = "is_stale")]
    pub is_rolled_back: bool,
    /// The slices that this node no longer replicates, and whose rows it still has to remove.
    #[serde(rename = "unclean")]
    pub to_clean: Slices,
    /// The progress of streaming in this epoch, by shard. A member that has joined empty has an entry for each of its
    /// shards from the start, with what it has pulled.
    #[serde(rename = "handed")]
    pub streamed: BTreeMap<u16, StreamProgress>,
    /// The names of former members. Hints for them may still exist.
    pub former: Vec<String>,
    /// Set from the making of a backup until the restored directory has an epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<MemberCopy>,
    /// Set while `epoch` and `to_clean` stem from the file `MEMBERS`. They are then not stored, so that the node can go
    /// back to its earlier release.
    #[serde(skip)]
    pub old_list: Option<OldList>,
}

/// The streaming progress of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StreamProgress {
    /// All rows up to this key are durable on their new replicas. Empty if none are.
    pub after: Vec<u8>,
    pub bytes: u64,
    pub is_done: bool,
}

impl EpochFile {
    /// Returns the content for a copy of a member's directory, which may have stale rows of the slices `to_clean`.
    pub(crate) fn of_copy(copy: MemberCopy, to_clean: Slices) -> EpochFile {
        EpochFile { backup: Some(copy), to_clean, ..EpochFile::default() }
    }

    /// Keeps the rows of these slices if the directory is a backup that does not replicate them. Its first epoch then
    /// sends them to their replicas.
    pub(crate) fn keep_unsent(&mut self, unsent: &Slices) {
        if let Some(backup) = &mut self.backup {
            backup.owes_rows |= self.to_clean.intersects(unsent);
            self.to_clean.subtract(unsent);
        }
    }

    /// Reads the file. A missing file yields the default content, unless the format of `NODE` shows that it must exist.
    pub(crate) async fn open(rt: &Rt, dir: &Path) -> Result<EpochFile, BadFile> {
        let path = dir.join(FILE);
        if let Some(content) = read_or_default(rt, &path, |bytes| EpochFile::decode(bytes).map(Some)).await? {
            return Ok(content);
        }
        let node_path = dir.join(identity::FILES[0]);
        match NodeFields::read(rt, &node_path).await {
            Ok(Some(fields)) if fields.has_voted() => Err(BadFile {
                why: format!("{} is missing, and with it what this node has voted for", path.display()),
                kind: None,
            }),
            Ok(_) => Ok(EpochFile::default()),
            Err(error) => Err(BadFile { why: format!("{}: {error}", node_path.display()), kind: Some(error.kind()) }),
        }
    }

    fn decode(bytes: &[u8]) -> Result<EpochFile, InvalidFile> {
        let content: EpochFile = checksummed::decode(bytes, FORMAT)?;
        content.epoch.iter().try_for_each(|epoch| Placement::of(epoch).map(drop).map_err(InvalidFile::Damaged))?;
        Ok(content)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let is_plain = self.backup.is_none() && !self.epoch.as_ref().is_some_and(|epoch| epoch.is_forced);
        let mut content = EpochFile { format: if is_plain { PLAIN_FORMAT } else { FORMAT }, ..self.clone() };
        if self.old_list.is_some() {
            content = EpochFile { epoch: None, to_clean: Slices::NONE, former: Vec::new(), ..content };
        }
        if bugs::is_active(Bug::VoteForgotten) {
            content.vote = Default::default();
        }
        checksummed::encode(&content)
    }

    /// Replaces the file, and then raises the format of `NODE` and its backup if necessary.
    pub(crate) async fn write(&self, rt: &Rt, dir: &Path) -> io::Result<()> {
        rt.replace(&dir.join(FILE), &self.encode()).await?;
        identity::update(rt, dir, |fields| fields.set_voted(true)).await
    }

    /// Returns the number of the stored epoch, or 0 if there is none.
    #[must_use]
    pub(crate) fn number(&self) -> u64 {
        self.epoch.as_ref().map_or(0, |epoch| epoch.number)
    }
}
