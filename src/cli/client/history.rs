//! `kvstore history`: prints the pages of `/history`.

use super::{NOT_FOUND, print};
use crate::base::quote::quoted;
use crate::cli::StartError;
use crate::remote::client::{Client, Error, put_parameter};

pub(super) fn history(nodes: &mut Client, key: &[u8], entries_max: u64) -> Result<(), StartError> {
    let malformed_page = || Error::malformed("/history");
    let mut next = Some(Vec::new());
    let mut entries = 0;
    while let Some(cursor) = next.filter(|_| entries < entries_max) {
        let mut target = format!("/history?format=ndjson&limit={}", entries_max - entries);
        put_parameter(&mut target, "key", key);
        put_parameter(&mut target, "cursor", &cursor);
        let mut text = String::from_utf8(nodes.read(target, None)?.body).map_err(|_| malformed_page())?;
        next = nodes.last_fields().cursor.clone();
        if next.is_none() {
            text.truncate(text.rfind("{\"end\":true,").ok_or_else(malformed_page)?);
        }
        entries += text.lines().count() as u64;
        if !print(text.as_bytes())? {
            return Ok(());
        }
    }
    if entries == 0 {
        let error = format!("{} has had no value as far back as history reaches", quoted(key));
        return Err(StartError { exit: NOT_FOUND, ..StartError::new(error, "kvstore status shows how far that is") });
    }
    Ok(())
}
