//! Sets up what a node logs about its requests.

use std::io;
use std::path::Path;

use super::log::Log;
use crate::cli::StartError;
use crate::cli::config::Settings;
use crate::node::api::monitor::{LoggedRequests, MonitorConfig};
use crate::rt::log::rotating::{RotatingLog, WriterThread};

/// Returns the configuration for the cores, and the thread that writes `requests.log` if that is wanted.
pub(super) fn start(settings: &Settings, log: &Log) -> Result<(MonitorConfig, Option<WriterThread>), StartError> {
    let path = Path::new(&settings.dir).join("requests.log");
    let log = log.clone();
    let warn = move |error: &io::Error| log.warn(&format!("requests.log is losing lines: {error}"));
    let started = (settings.logged_requests != LoggedRequests::Off)
        .then(|| RotatingLog::start(path, settings.request_log_bytes, warn));
    let started = started.transpose().map_err(|error| {
        StartError::new(format!("cannot start the request log: {error}"), "check the limit of threads (ulimit -u)")
    })?;
    let (request_log, writer) = started.unzip();
    let config = MonitorConfig {
        audits: true,
        slow_request: settings.slow_request,
        logged_requests: settings.logged_requests,
        request_log,
        proxies: settings.trusted_proxies.clone(),
        ..MonitorConfig::default()
    };
    Ok((config, writer))
}
