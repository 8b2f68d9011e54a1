//! Pure. Decodes the requests for backups.

use super::op::Op;
use super::{parameters, routes};
use crate::http::server::request::{Method, Request};
use crate::node::api::response::error::ApiError;
use crate::node::shared::backup_files::{BackupName, BackupPart, BackupRequest};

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
                let part = part
                    .as_deref()
                    .map_or(Some(BackupPart::All), BackupPart::new);
                let part = part.ok_or(ApiError::BadParameter(BackupPart::RULE))?;
                BackupRequest::Download(backup_name(name.as_deref())?, part)
            }
        },
    })))
}

fn backup_name(given: Option<&[u8]>) -> Result<BackupName, ApiError> {
    let name = given.and_then(BackupName::new);
    name.ok_or(ApiError::BadParameter(BackupName::RULE))
}
