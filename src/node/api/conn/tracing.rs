//! Shows each request of a connection to the sampler of `/top`, and begins and ends its trace for the logs.

use std::borrow::Cow;
use std::time::Duration;

use super::context::Context;
use super::responder::Responder;
use crate::http::server::refused::RefusedHead;
use crate::http::server::request::{Method, Request};
use crate::node::api::auth::tokens::BadToken;
use crate::node::api::monitor::subject::{Subject, access_at, group_at};
use crate::node::api::monitor::trace::{Arrival, TraceId};
use crate::node::api::request::Caller;
use crate::node::api::request::op::{DataOp, Op};
use crate::node::api::request::refused::{self, Refused};
use crate::node::api::response::encode::ResponseOptions;
use crate::node::api::response::error::ApiError;

/// A parsed request, with what decoding has found out about its client.
type Received<'a> = (&'a Request<'a>, &'a Caller<'a>);

impl Responder {
    /// Counts, traces and starts a decoded request.
    #[inline(always)] // Saves a copy of the options.
    pub(super) fn start_traced(
        &mut self,
        context: &mut Context<'_>,
        received: Received<'_>,
        mut options: ResponseOptions,
        op: &mut Op<'_>,
    ) {
        // Most reads are answered at once, so a read gets its trace only if it turns out to wait.
        let untraced_key = match *op {
            Op::Data(DataOp::Get { key: Cow::Borrowed(key), .. }) if !context.monitor.logs(false) => {
                self.count(context, received, op, 1);
                Some(key)
            }
            _ => {
                options.trace = Some(self.trace_op(context, received, options.is_read, op));
                None
            }
        };
        let trace = options.trace;
        let from = context.out.bytes.len();
        self.start(context, options, op);
        match untraced_key {
            Some(_) if self.pipeline.is_empty() => {}
            Some(key) => {
                let is_pipelined = self.pipeline.len() > 1;
                let arrival = Arrival { is_pipelined, ..self.arrival(context, received, true) };
                let id = self.begin_trace(context, arrival, received.1.name(), key);
                self.pipeline.trace_last(id);
            }
            None => self.end_trace_if_answered(context, trace, from),
        }
        self.end_first_if_answered(context, from);
    }

    /// Executes a request that has been held in the pipeline.
    pub(super) fn execute_held(&mut self, context: &mut Context<'_>, options: ResponseOptions, op: &mut Op<'_>) {
        if let Some(id) = options.trace {
            context.monitor.note_hold(id, context.now);
        }
        let from = context.out.bytes.len();
        self.execute(context, options, op);
        self.end_trace_if_answered(context, options.trace, from);
        self.end_first_if_answered(context, from);
    }

    /// Traces and refuses a request that has been read, but has not become an operation.
    #[cold]
    pub(super) fn refuse_undecoded(
        &mut self,
        context: &mut Context<'_>,
        request: &Request<'_>,
        options: ResponseOptions,
        error: &ApiError,
    ) {
        // The keys may be in the body. Only a client with a known token can make the node parse that for its log.
        let lacks_right = matches!(error, ApiError::OutsideScope(_) | ApiError::Token(BadToken::ReadOnly));
        let op = (lacks_right && context.monitor.logs(!options.is_read)).then(|| refused::decode(request)).flatten();
        self.refuse_traced(context, &RefusedHead::of(request), op.as_ref(), options, error);
    }

    /// Traces and refuses a request. `op` is what it asks for, if more than its head is known.
    pub(super) fn refuse_traced(
        &mut self,
        context: &mut Context<'_>,
        head: &RefusedHead<'_>,
        op: Option<&Op<'_>>,
        mut options: ResponseOptions,
        error: &ApiError,
    ) {
        let refused = Refused::of(head, &context.policy.tokens);
        let arrival = Arrival {
            // A proxy's field follows any that its client has forged, so an incomplete head might have only those.
            client: context.monitor.proxies.client(self.client, if head.is_complete { head.fields } else { b"" }),
            method: head.method.map_or("", Method::name),
            route: refused.route,
            body_bytes: head.body_bytes(),
            writes: refused.writes,
            is_pipelined: !self.pipeline.is_empty(),
        };
        let id = self.begin_trace(context, arrival, refused.name, &refused.key.unwrap_or_default());
        let from = context.out.bytes.len();
        context.monitor.note_request_id(id, head.fields);
        context.monitor.note_refusal(id, context.now, error, op, refused.prefix);
        options.trace = Some(id);
        self.refuse(context, options, error);
        self.end_trace_if_answered(context, options.trace, from);
    }

    /// Ends the trace of the request that was just executed if it got no slot. Its response is then in the out buffer,
    /// at `from`.
    #[inline]
    fn end_trace_if_answered(&self, context: &mut Context<'_>, trace: Option<TraceId>, from: usize) {
        if self.pipeline.is_empty() {
            context.trace_output(trace, from, true);
        }
    }

    #[inline]
    fn trace_op(&mut self, context: &mut Context<'_>, received: Received<'_>, is_read: bool, op: &Op<'_>) -> TraceId {
        let subject = Subject::of(op);
        let arrival = self.arrival(context, received, is_read);
        if subject.accesses() > 0 {
            self.count(context, received, op, subject.accesses());
        }
        let key = if let Subject::Key(key) = subject { key } else { b"" };
        let id = self.begin_trace(context, arrival, received.1.name(), key);
        if received.0.has_request_id {
            context.monitor.note_request_id(id, received.0.fields);
        }
        if !matches!(op, Op::Data(DataOp::Get { .. } | DataOp::Write(_))) || context.monitor.logs(arrival.writes) {
            let has_history = || context.core.shards.shared.history_windows().is_on();
            context.monitor.note_op(id, op, received.0.fields, context.encoder.now_ms, has_history);
        }
        id
    }

    #[inline(always)] // Most requests are skipped, which costs less than the call.
    fn count(&self, context: &mut Context<'_>, (request, caller): Received<'_>, op: &Op<'_>, accesses: usize) {
        if !context.admin.top.sampler.skip(context.now, accesses) {
            let partitioner = context.core.shards.partitioner();
            context.admin.top.sampler.sample(
                context.now,
                (context.monitor.proxies.client(self.client, request.fields), caller.name()),
                accesses,
                |at| access_at(op, at),
                |at| group_at(partitioner, op, at),
            );
        }
    }

    #[inline(always)] // Lets the arrival be built in its trace.
    fn begin_trace(&mut self, context: &mut Context<'_>, arrival: Arrival, name: &str, key: &[u8]) -> TraceId {
        let id = context.monitor.begin(context.now, arrival, name, key);
        if self.memory_wait_ms > 0 {
            let waited = Duration::from_millis(std::mem::take(&mut self.memory_wait_ms).into());
            context.monitor.note_memory_wait(id, waited);
        }
        id
    }

    #[inline]
    fn arrival(&self, context: &Context<'_>, (request, caller): Received<'_>, is_read: bool) -> Arrival {
        Arrival {
            client: context.monitor.proxies.client(self.client, request.fields),
            method: request.method.name(),
            route: caller.route,
            body_bytes: request.body.len(),
            writes: !is_read && !matches!(request.method, Method::Options | Method::Propfind),
            is_pipelined: !self.pipeline.is_empty(),
        }
    }
}

impl Context<'_> {
    /// Shows a trace the part of its response that is in the out buffer at `from`, and ends it after the last.
    #[inline]
    pub(super) fn trace_output(&mut self, trace: Option<TraceId>, from: usize, is_last: bool) {
        if let Some(id) = trace {
            self.monitor.on_output(id, self.now, self.out.bytes.len() - from, self.out.status);
            if is_last {
                self.monitor.end(id, self.now, true);
            }
        }
    }
}
