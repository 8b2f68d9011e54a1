//! Tells the operator who did what: the lines about requests in `node.log`, and `requests.log`.
//!
//! A request gets a trace when it has been decoded. The connection tells it the status and the length of the response,
//! so an operation needs no code of its own. While a request is on its way to being slow, the event loop samples
//! what all cores wait for, and the trace keeps the longest wait that concerns it.

pub(crate) mod proxies;
mod request_log;
pub(crate) mod subject;
pub(super) mod trace;
mod warnings;

use std::num::NonZeroU32;
use std::time::Duration;

use self::proxies::TrustedProxies;
use self::request_log::{RequestLog, put_fields};
use self::subject::{Subject, audited_action, downloads_file};
use self::trace::{Arrival, Trace, TraceId};
use self::warnings::Warnings;
use super::request::op::{DataOp, Op};
use super::response::error::ApiError;
use crate::base::time::{Instant, nanos};
use crate::http::fields;
use crate::http::server::status::Status;
use crate::node::messages::waits::{Cause, Wait, Waits};
use crate::node::shared::logging::Logger;
use crate::rt::log::rotating::RotatingLog;
use crate::rt::log::throttle::Throttle;

/// Waits are sampled this often within `SLOW_REQUEST`.
const SAMPLES_PER_THRESHOLD: u32 = 8;
/// The bounds of the timer's interval. The upper one limits the delay of a line in `requests.log`.
const INTERVAL_MIN: Duration = Duration::from_millis(1);
const INTERVAL_MAX: Duration = Duration::from_millis(125);
/// The most traces that an idle core keeps for reuse, and the longest buffer for fields that a trace keeps.
const TRACES_KEPT: usize = 256;
const FIELD_BYTES_KEPT: usize = 512;
/// The header fields that may have the id of a request, by preference.
const REQUEST_ID_FIELDS: [&str; 2] = ["X-Request-Id", "traceparent"];
/// The most bytes of such an id that the logs show.
const REQUEST_ID_BYTES_KEPT: usize = 128;

/// The requests that get a line in `requests.log`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LoggedRequests {
    #[default]
    Off,
    Writes,
    All,
}

/// What a node logs about requests. The default logs nothing and sets no timer.
#[derive(Clone, Debug, Default)]
pub(crate) struct MonitorConfig {
    /// True to log refused tokens, prefix deletions and the operator's orders.
    pub audits: bool,
    /// The duration from which a request is logged as slow.
    pub slow_request: Option<Duration>,
    pub logged_requests: LoggedRequests,
    pub request_log: Option<RotatingLog>,
    pub proxies: TrustedProxies,
    pub slow_lines: Throttle,
    pub refusal_lines: Throttle,
    pub rejection_lines: Throttle,
    pub download_lines: Throttle,
}

/// The traces of one core's requests, and the logs to which they go.
pub(crate) struct Monitor {
    traces: Vec<Trace>,
    unused: Vec<TraceId>,
    audits: bool,
    slow_nanos: u64,
    logged_requests: LoggedRequests,
    request_log: Option<RequestLog>,
    pub proxies: TrustedProxies,
    logger: Logger,
    slow_requests: Warnings,
    refusals: Warnings,
    rejections: Warnings,
    downloads: Warnings,
    /// The interval of the timer, or `None` if nothing is logged.
    interval: Option<Duration>,
    /// When [`Monitor::on_timer`] is due. The timer runs only while there are traces or unwritten lines.
    pub wake_at: Option<Instant>,
    /// The wall clock of this loop iteration.
    pub wall_ms: u64,
}

impl Monitor {
    pub(crate) fn new(config: MonitorConfig, logger: Logger) -> Monitor {
        let slow_request = config.slow_request.unwrap_or(Duration::MAX);
        let logs = config.audits || config.slow_request.is_some() || config.request_log.is_some();
        Monitor {
            traces: Vec::new(),
            unused: Vec::new(),
            audits: config.audits,
            slow_nanos: nanos(slow_request),
            logged_requests: config.logged_requests,
            request_log: config.request_log.map(RequestLog::new),
            proxies: config.proxies,
            logger,
            slow_requests: Warnings::new("slow requests", config.slow_lines),
            refusals: Warnings::new("refused tokens", config.refusal_lines),
            rejections: Warnings::new("rejected requests", config.rejection_lines).at_info_level(),
            downloads: Warnings::new("downloads of backup files", config.download_lines).at_info_level(),
            interval: logs.then(|| (slow_request / SAMPLES_PER_THRESHOLD).clamp(INTERVAL_MIN, INTERVAL_MAX)),
            wake_at: None,
            wall_ms: 0,
        }
    }

    /// True if a request gets a line in `requests.log`.
    #[inline]
    pub(super) fn logs(&self, writes: bool) -> bool {
        match self.logged_requests {
            LoggedRequests::Off => false,
            LoggedRequests::Writes => writes,
            LoggedRequests::All => true,
        }
    }

    /// Starts a trace, which must be ended with [`Monitor::end`]. `name` and `key` may be empty.
    #[inline]
    pub(super) fn begin(&mut self, now: Instant, arrival: Arrival, name: &str, key: &[u8]) -> TraceId {
        if self.wake_at.is_none() {
            self.wake_at = self.interval.map(|interval| now + interval);
        }
        let id = self.unused.pop().unwrap_or_else(|| self.add_trace());
        let trace = &mut self.traces[id.index()];
        trace.arrival = arrival;
        trace.started = now;
        trace.is_timed = true;
        trace.status = None;
        trace.response_bytes = 0;
        trace.name.clear();
        if !name.is_empty() {
            trace.name.push_str(name);
        }
        trace.request_id.clear();
        trace.key.clear();
        trace.key.extend_from_slice(key);
        id
    }

    #[cold]
    fn add_trace(&mut self) -> TraceId {
        self.traces.push(Trace::default());
        TraceId(NonZeroU32::new(self.traces.len() as u32).expect("one was just added"))
    }

    /// Records the id that the client or a proxy has given a request, if there is one.
    pub(super) fn note_request_id(&mut self, id: TraceId, header_fields: &[u8]) {
        let request_id = REQUEST_ID_FIELDS.iter().find_map(|name| fields::values(header_fields, name).next());
        if let Some(request_id) = request_id {
            let kept = &request_id[..request_id.len().min(REQUEST_ID_BYTES_KEPT)];
            self.traces[id.index()].request_id.extend_from_slice(kept);
        }
    }

    /// Records what the logs need of an operation, beyond a single key.
    pub(super) fn note_op(
        &mut self,
        id: TraceId,
        op: &Op<'_>,
        header_fields: &[u8],
        now_ms: u64,
        has_history: impl Fn() -> bool,
    ) {
        self.note_fields(id, Some(op));
        let trace = &mut self.traces[id.index()];
        trace.is_timed = matches!(op, Op::Data(op) if !matches!(op, DataOp::Watch(_)));
        if matches!(op, Op::Data(DataOp::Transaction(_) | DataOp::TerraformState(_))) {
            trace.details().is_transaction = true;
        }
        if let Op::Data(DataOp::Transaction(request)) = op {
            trace.key.extend_from_slice(request.items[0].key.as_bytes());
        }
        if let Op::Data(DataOp::Past(request)) = op {
            trace.details().clock_wait = request.time.wait_max(now_ms);
        }
        if let Subject::Prefix(prefix) = Subject::of(op) {
            trace.details().prefix = Some(prefix.to_vec());
        }
        if self.audits
            && let Some(action) = audited_action(op, header_fields)
        {
            trace.details().action = Some(action);
            trace.details().downloads_file = downloads_file(op);
            if matches!(op, Op::Data(DataOp::DeletePrefix(_) | DataOp::Batch(..))) && has_history() {
                // A time includes its whole millisecond, and the first deletions may be in this one.
                trace.details().undo_ms = Some(now_ms.saturating_sub(1));
            }
        }
    }

    /// Records that a request was refused before it was started. `op` and `prefix` are what it has asked for, if known.
    pub(super) fn note_refusal(
        &mut self,
        id: TraceId,
        now: Instant,
        error: &ApiError,
        op: Option<&Op<'_>>,
        prefix: Option<Vec<u8>>,
    ) {
        if prefix.is_some() {
            self.traces[id.index()].details().prefix = prefix;
        }
        self.note_fields(id, op);
        if self.audits && matches!(error, ApiError::Token(_) | ApiError::OutsideScope(_)) {
            let trace = &self.traces[id.index()];
            self.refusals.warn(&self.logger, now, || {
                let problem = error.problem();
                format!("refused token: {}: status {} {}", trace.describe(), problem.status.code(), problem.code)
            });
        }
    }

    fn note_fields(&mut self, id: TraceId, op: Option<&Op<'_>>) {
        let writes = match op {
            Some(Op::Data(DataOp::Transaction(request))) => request.writes(),
            _ => self.traces[id.index()].arrival.writes,
        };
        if self.logs(writes) {
            put_fields(&mut self.traces[id.index()], op);
        }
    }

    /// Records that a request has waited for memory before its body was read.
    pub(super) fn note_memory_wait(&mut self, id: TraceId, age: Duration) {
        let trace = &mut self.traces[id.index()];
        trace.started.0 = trace.started.0.saturating_sub(nanos(age));
        trace.note_wait(Wait { cause: Cause::Memory, age });
    }

    /// Records that a request has been held back until now.
    pub(super) fn note_hold(&mut self, id: TraceId, now: Instant) {
        let trace = &mut self.traces[id.index()];
        if now.0.saturating_sub(trace.started.0) >= self.slow_nanos / 2 {
            trace.note_wait(Wait { cause: Cause::EarlierRequests, age: now.since(trace.started) });
        }
    }

    /// Records what a request is audited for, if only the stored data tells that.
    pub(super) fn note_action(&mut self, id: TraceId, action: Option<String>) {
        if self.audits {
            self.traces[id.index()].details().action = action;
        }
    }

    pub(super) fn note_deleted(&mut self, id: TraceId, keys: u64) {
        self.traces[id.index()].details().deleted = Some(keys);
    }

    /// Records the next part of a response. A request is timed until the first, since the client sets the later pace.
    #[inline]
    pub(super) fn on_output(&mut self, id: TraceId, now: Instant, bytes: usize, status: Option<Status>) {
        let trace = &mut self.traces[id.index()];
        trace.response_bytes += bytes as u64;
        if trace.status.is_none() && bytes > 0 {
            trace.status = status;
            self.stop_timing(id, now);
        }
    }

    #[inline]
    fn stop_timing(&mut self, id: TraceId, now: Instant) {
        let trace = &mut self.traces[id.index()];
        if std::mem::take(&mut trace.is_timed) && now.0 - trace.started.0 >= self.slow_nanos {
            self.log_slow(id, now);
        }
    }

    #[cold]
    fn log_slow(&mut self, id: TraceId, now: Instant) {
        let trace = &self.traces[id.index()];
        let clock_wait = trace.details.as_ref().map_or(Duration::ZERO, |details| details.clock_wait);
        if now.since(trace.started) < clock_wait + Duration::from_nanos(self.slow_nanos) {
            return;
        }
        let line = || self.traces[id.index()].slow_line(now, self.interval.unwrap_or_default());
        self.slow_requests.warn(&self.logger, now, line);
    }

    /// Ends a trace. `is_complete` is false if the connection has closed before the end of the response.
    #[inline]
    pub(super) fn end(&mut self, id: TraceId, now: Instant, is_complete: bool) {
        let trace = &self.traces[id.index()];
        if !(is_complete && trace.fields.is_empty() && trace.details.is_none()) {
            self.log_end(id, now, is_complete);
        }
        self.unused.push(id);
    }

    #[inline(never)]
    fn log_end(&mut self, id: TraceId, now: Instant, is_complete: bool) {
        self.stop_timing(id, now);
        let trace = &mut self.traces[id.index()];
        if let Some(line) = trace.audit_line(is_complete) {
            if trace.is_rejected() {
                self.rejections.warn(&self.logger, now, || line);
            } else if trace.details().downloads_file {
                self.downloads.warn(&self.logger, now, || line);
            } else {
                self.logger.info(&line);
            }
        }
        if let Some(log) = &mut self.request_log
            && !trace.fields.is_empty()
        {
            log.append(trace, (now, self.wall_ms), is_complete);
        }
        trace.details = None;
        trace.fields.clear();
        trace.fields.shrink_to(FIELD_BYTES_KEPT);
        if self.wake_at.is_none() {
            self.wake_at = self.interval.map(|interval| now + interval);
        }
    }

    /// Writes the lines that are due. Returns true if a request is so old that the waits must be sampled.
    pub(crate) fn on_timer(&mut self, now: Instant) -> bool {
        self.request_log.iter_mut().for_each(RequestLog::flush);
        let mut has_summaries = false;
        for kind in [&mut self.slow_requests, &mut self.refusals, &mut self.rejections, &mut self.downloads] {
            kind.on_timer(&self.logger, now);
            has_summaries |= kind.summary_at.is_some();
        }
        if self.unused.len() == self.traces.len() && self.traces.len() > TRACES_KEPT {
            self.traces = Vec::new();
            self.unused = Vec::new();
        }
        let has_work = has_summaries || self.traces.iter().any(|trace| trace.is_timed);
        self.wake_at = self.interval.filter(|_| has_work).map(|interval| now + interval);
        self.old_traces(now).next().is_some()
    }

    pub(crate) fn on_waits(&mut self, now: Instant, waits: &Waits) {
        self.old_traces(now).for_each(|trace| trace.note_waits(now, waits));
    }

    fn old_traces(&mut self, now: Instant) -> impl Iterator<Item = &mut Trace> {
        let age_min = self.slow_nanos / u64::from(SAMPLES_PER_THRESHOLD);
        self.traces.iter_mut().filter(move |trace| trace.is_timed && now.0.saturating_sub(trace.started.0) >= age_min)
    }

    /// The lines that the node's request log has dropped, or `None` if it has no such log.
    #[inline]
    pub(crate) fn dropped_lines(&self) -> Option<u64> {
        self.request_log.as_ref().map(|log| log.file.dropped())
    }

    /// Logs the requests that a shutdown has cut off, and writes the last lines. An unused trace has nothing to log.
    pub(crate) fn close(&mut self, now: Instant) {
        for id in (1..=self.traces.len() as u32).filter_map(NonZeroU32::new) {
            self.log_end(TraceId(id), now, false);
        }
        self.request_log.iter_mut().for_each(RequestLog::flush);
    }
}
