//! `EPOCH` in the data directory: what the cluster has decided about its members, and this node's part in it.
//!
//! One file, replaced whole, so that an epoch, a vote and the progress of a move cannot contradict each other after a
//! crash. There is none before the first vote. With it `NODE` gets format 2: earlier programs then refuse the
//! directory, and this one refuses it without `EPOCH`, which would mean forgotten votes.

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

const NODE_FILES: [&str; 2] = ["NODE.bak", "NODE"];

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Kept {
    format: u32,
    /// `None`: the flags count.
    pub epoch: Option<Epoch>,
    /// About the epoch after this one, and the era that it was cast in.
    pub vote: (u64, Acceptor<Epoch>),
    /// Mixed into the era of the flags, so that it differs from those before a `-reform`.
    pub salt: u64,
    /// The last start had `-reform`.
    pub is_reformed: bool,
    /// This directory is an old copy of a member's.
    pub is_stale: bool,
    /// Slices that this node has given up, and whose rows it has still to remove.
    pub unclean: Slices,
    /// By shard, how far it has handed over in this epoch.
    pub handed: BTreeMap<u16, Progress>,
    /// Who were members: hints for them may be left.
    pub former: Vec<String>,
}

impl Kept {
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

    /// What is left after a `-reform` of this era.
    pub(crate) fn reformed(&self, era: u64) -> Kept {
        let salt = xxhash_rust::xxh3::xxh3_64(&era.to_le_bytes());
        Kept {
            format: self.format,
            salt,
            is_reformed: true,
            ..Kept::default()
        }
    }

    #[must_use]
    pub(crate) fn number(&self) -> u64 {
        self.epoch.as_ref().map_or(0, |epoch| epoch.number)
    }
}

/// `None`: it is missing or damaged, which the next start mends from the other copy.
async fn node_line(rt: &Rt, path: &Path) -> io::Result<Option<Map<String, Value>>> {
    match rt.read_whole(path).await {
        Ok(bytes) => Ok(sealed::decode(&bytes, NODE_FORMAT).ok()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
