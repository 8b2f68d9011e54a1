//! Pure. Decodes the requests for backups.

use super::op::{NodeOp, Op};
use super::routes::{Route, Target};
use super::{parameters, routes};
use crate::data_dir::backup::archive::BackupPart;
use crate::data_dir::backup::{BackupName, is_download};
use crate::http::query;
use crate::http::server::request::{Method, Request};
use crate::node::api::auth::tokens::Grant;
use crate::node::api::response::error::ApiError;
use crate::node::messages::backup::{BackupRequest, DownloadState, HoldStep, Holder};

/// True if the request has a backup token, and concerns a backup of `kvstore backup -to` or `-into`.
#[cold]
pub(super) fn is_allowed_download(grant: Option<&Grant>, route: Option<&Route>, request: &Request<'_>) -> bool {
    // Decoding refuses a second name.
    let name = query::get(request.query, "name").ok().flatten().unwrap_or_default();
    grant.is_some_and(|grant| grant.may_back_up)
        && route
            .is_some_and(|route| matches!(route.target, Target::Backup | Target::BackupHold | Target::BackupDownload))
        && str::from_utf8(&name).is_ok_and(is_download)
}

pub(super) fn backup(request: &Request<'_>) -> Result<Op<'static>, ApiError> {
    let only_name = || {
        let [name] = parameters(request, &routes::BACKUP_PARAMS)?;
        backup_name(name.as_deref())
    };
    Ok(Op::Node(NodeOp::Backup(Box::new(match request.method {
        Method::Post => BackupRequest::Create(only_name()?),
        Method::Delete => BackupRequest::Remove(only_name()?),
        _ => match parameters(request, &routes::BACKUP_GET_PARAMS)? {
            [None, None] => BackupRequest::List,
            [name, part] => {
                let part = part.as_deref().map_or(Some(BackupPart::All), BackupPart::new);
                let part = part.ok_or(ApiError::BadParameter(BackupPart::RULE))?;
                BackupRequest::Download(backup_name(name.as_deref())?, part)
            }
        },
    }))))
}

pub(super) fn hold(request: &Request<'_>) -> Result<Op<'static>, ApiError> {
    let [name, step] = parameters(request, &routes::BACKUP_HOLD_PARAMS)?;
    let holder = Holder::Client(backup_name(name.as_deref())?);
    let step = step.as_deref().and_then(HoldStep::new);
    let step = step.ok_or(ApiError::BadParameter(HoldStep::RULE))?;
    Ok(Op::Node(NodeOp::Backup(Box::new(BackupRequest::Hold(holder, step)))))
}

pub(super) fn report(request: &Request<'_>) -> Result<Op<'static>, ApiError> {
    let [name, state] = parameters(request, &routes::BACKUP_DOWNLOAD_PARAMS)?;
    let name = backup_name(name.as_deref())?;
    let state = state.as_deref().and_then(DownloadState::new);
    let state = state.ok_or(ApiError::BadParameter(DownloadState::RULE))?;
    Ok(Op::Node(NodeOp::Backup(Box::new(BackupRequest::Report(name, state)))))
}

fn backup_name(given: Option<&[u8]>) -> Result<BackupName, ApiError> {
    let name = given.and_then(BackupName::new);
    name.ok_or(ApiError::BadParameter(BackupName::RULE))
}
