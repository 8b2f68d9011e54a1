//! Pure. Decodes the requests for backups.

use super::op::Op;
use super::{parameters, routes};
use crate::http::server::request::{Method, Request};
use crate::node::api::response::error::ApiError;
use crate::node::shared::backup_files::{BackupName, BackupPart, BackupRequest, DownloadState, HoldStep, Holder};

pub(super) fn backup(request: &Request<'_>) -> Result<Op<'static>, ApiError> {
    let only_name = || {
        let [name] = parameters(request, &routes::BACKUP_PARAMS)?;
        backup_name(name.as_deref())
    };
    Ok(Op::Backup(Box::new(match request.method {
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
    })))
}

pub(super) fn hold(request: &Request<'_>) -> Result<Op<'static>, ApiError> {
    let [name, step] = parameters(request, &routes::BACKUP_HOLD_PARAMS)?;
    let holder = Holder::Client(backup_name(name.as_deref())?);
    let step = step.as_deref().and_then(HoldStep::new);
    let step = step.ok_or(ApiError::BadParameter(HoldStep::RULE))?;
    Ok(Op::Backup(Box::new(BackupRequest::Hold(holder, step))))
}

pub(super) fn report(request: &Request<'_>) -> Result<Op<'static>, ApiError> {
    let [name, state] = parameters(request, &routes::BACKUP_DOWNLOAD_PARAMS)?;
    let name = backup_name(name.as_deref())?;
    let state = state.as_deref().and_then(DownloadState::new);
    let state = state.ok_or(ApiError::BadParameter(DownloadState::RULE))?;
    Ok(Op::Backup(Box::new(BackupRequest::Report(name, state))))
}

fn backup_name(given: Option<&[u8]>) -> Result<BackupName, ApiError> {
    let name = given.and_then(BackupName::new);
    name.ok_or(ApiError::BadParameter(BackupName::RULE))
}
