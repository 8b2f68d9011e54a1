//! Dispatches a decoded request to the coordinator, with one match arm for each endpoint.

use super::context::Context;
use super::ready_response::ReadyResponse;
use super::responder::Responder;
use super::slot::{KeyBarrier, Slot, State};
use crate::base::condition::Condition;
use crate::base::condition::proposal::{Command, ConditionalWrite, Needed, Proposal};
use crate::base::consistency::ConsistencyLevel;
use crate::base::record::{Entry, OwnedEntry, Row};
use crate::base::version::Version;
use crate::cluster::change::{ChangeError, ChangeRequest};
use crate::cluster::live_merge::Isolation;
use crate::http::server::response::ContentType;
use crate::http::server::status::Status;
use crate::node::api::endpoints::backup::BackupResponse;
use crate::node::api::endpoints::collection;
use crate::node::api::endpoints::mget::MultiGet;
use crate::node::api::endpoints::openapi;
use crate::node::api::endpoints::past::PastRead;
use crate::node::api::endpoints::prefix_delete::PrefixDeletion;
use crate::node::api::endpoints::scan::{ScanResponse, scan_query};
use crate::node::api::endpoints::shrink::ShrinkingWrite;
use crate::node::api::endpoints::tfstate::StateChange;
use crate::node::api::endpoints::transaction::PendingTransaction;
use crate::node::api::endpoints::watch::WatchResponse;
use crate::node::api::prefix_rules::size_check::{limit_of, may_shrink};
use crate::node::api::request::bad_body::BodyError;
use crate::node::api::request::etags::TagLists;
use crate::node::api::request::op::{DataOp, KeyWrite, NodeOp, Op};
use crate::node::api::request::write_options::check_expiry;
use crate::node::api::response::buffer::ResponseBuffer;
use crate::node::api::response::encode::ResponseOptions;
use crate::node::api::response::error::ApiError;
use crate::node::api::response::row_format::RowFormat;
use crate::node::coordinator::batch::{BatchItem, Content};
use crate::node::coordinator::read::ReadOptions;
use crate::node::coordinator::readers::Readers;
use crate::node::coordinator::scan::merge::ScanQuery;
use crate::node::core::admission::Denied;
use crate::node::messages::address::{CoordinatorTicket, ReplyTo, RequestId};
use crate::node::messages::mesh::{CasRequest, CoreRequest, Reply};
use crate::node::messages::outcome::Outcome;
use crate::node::messages::status::{StatusPurpose, not_ready_reasons};
use crate::node::peer::membership::Membership;
use crate::node::peer::membership::serving_state::NotServing;
use crate::node::shared::cluster_view::Connectivity;
use crate::node::shared::counters::{Counters, Metric, ReadKind, WriteKind};
use crate::node::shared::failure::Failure;
use crate::node::shared::quota::Tenant;
use crate::rt::net::Unread;

impl Responder {
    /// Executes a request. Its response is written at once if possible, and otherwise the request gets a pipeline slot.
    ///
    /// An `Op` is large, so the read and the write of one key use it in place. All others go to [`Self::dispatch`].
    pub(super) fn execute(&mut self, context: &mut Context<'_>, options: ResponseOptions, op: &mut Op<'_>) {
        let request_id = self.next_request_id();
        let waiting = match *op {
            Op::Data(_) if context.connectivity == Connectivity::Pending => Err(Failure::Closed.into()),
            Op::Data(ref op) if context.is_leaving() => Err(leaving_error(op)),
            Op::Data(ref op) if self.has_waited_in_stall && self.is_abandoned(context, op) => Err(ApiError::Abandoned),
            Op::Data(DataOp::Get { ref key, level, after, ref mut tags }) => {
                match context.core.admission().read_quorum(level) {
                    Ok(needed) => {
                        let required = ReadOptions { needed, after, is_memory_only: self.is_memory_only() };
                        if let Err(failure) = self.get(context, options, request_id, key, required, tags) {
                            self.on_read_failure(context, options, op, failure);
                        }
                        return;
                    }
                    Err(denied) => Err(denied.into()),
                }
            }
            Op::Data(DataOp::Write(ref mut request)) => write(context, request_id, request),
            _ => return self.dispatch(context, options, op.take()),
        };
        self.wait_or_refuse(context, options, waiting);
    }

    /// True for a write whose client has closed the connection, and so has probably given up.
    #[cold]
    fn is_abandoned(&self, context: &mut Context<'_>, op: &DataOp<'_>) -> bool {
        op.writes() && (self.eof || context.net.unread(self.token) == Unread::End)
    }

    /// Passes an operation to its endpoint. The match has no wildcard, so a new operation does not compile until it has
    /// an arm here.
    #[inline(never)]
    fn dispatch(&mut self, context: &mut Context<'_>, options: ResponseOptions, op: Op<'_>) {
        let op = match op {
            Op::Data(op) => op,
            Op::Node(op) => return self.dispatch_to_node(context, options, op),
        };
        let request_id = self.next_request_id();
        let waiting = match op {
            DataOp::Get { .. } | DataOp::Write(_) => unreachable!("`execute` starts it without moving it"),
            DataOp::Scan { .. } | DataOp::MultiGet { .. } | DataOp::Past(_) | DataOp::DeletePrefix(_)
                if context.is_memory_full =>
            {
                Err(Failure::Busy.into())
            }
            DataOp::Scan { from, to, rows_max, level, row_format, reverse, delimiter, tenant } => {
                let query = scan_query([from, to], rows_max, row_format, reverse, delimiter);
                scan(context, request_id, query, level, row_format, tenant)
            }
            DataOp::MultiGet { keys, level, row_format } => {
                // The reads of one wave travel together in any order.
                let order = if keys.len() <= context.coordinator.waiting_reads.wave_max() {
                    (0..keys.len()).collect()
                } else {
                    context.core.replicas().read_order(&context.core.shards, keys.len(), |at| &keys[at])
                };
                let mget = MultiGet::new(keys, order, level, row_format, context.now);
                context.encoder.counters.count(Metric::Mgets);
                return self.start_mget_wave(context, options, Box::new(mget));
            }
            DataOp::Past(request) => PastRead::start(context, request_id, *request).map(Box::new).map(State::Past),
            DataOp::Batch(items, level) => write_batch(context, request_id, &items, level),
            DataOp::DeletePrefix(request) => {
                PrefixDeletion::start(context, request_id, *request).map(Box::new).map(State::PrefixDeletion)
            }
            DataOp::Transaction(request) => PendingTransaction::start(context, request_id, request, options.json)
                .map(Box::new)
                .map(State::Transaction),
            DataOp::TerraformState(request) => {
                StateChange::start(context, request_id, *request).map(Box::new).map(State::Terraform)
            }
            DataOp::Watch(request) => {
                WatchResponse::start(context, request_id, *request).map(Box::new).map(State::Watch)
            }
        };
        self.wait_or_refuse(context, options, waiting);
    }

    fn dispatch_to_node(&mut self, context: &mut Context<'_>, options: ResponseOptions, op: NodeOp) {
        let request_id = self.next_request_id();
        let encoder = context.encoder;
        let waiting = match op {
            NodeOp::Peer => unreachable!("the connection upgrades itself"),
            NodeOp::Backup(request) => {
                BackupResponse::start(context, request_id, *request).map(Box::new).map(State::Backup)
            }
            NodeOp::Compaction { starts } => compaction(context, request_id, starts),
            NodeOp::Repair { starts } => repair(context, request_id, starts),
            NodeOp::Config => Ok(settings(context, request_id)),
            NodeOp::Cluster => cluster_status(context, request_id),
            NodeOp::Reconfigure(request) => reconfigure(context, request_id, request),
            NodeOp::Top { of_cluster } => top(context, request_id, of_cluster),
            NodeOp::Health => node_status(context, request_id, StatusPurpose::Health),
            NodeOp::Root { endpoints } => node_status(context, request_id, StatusPurpose::FrontPage { endpoints }),
            NodeOp::Metrics { prometheus, scope } => {
                let purpose = if prometheus { StatusPurpose::Prometheus } else { StatusPurpose::Metrics };
                node_status(context, request_id, purpose).map(|_| State::Admin(scope))
            }
            NodeOp::Ready => return self.ready(context, options),
            NodeOp::OpenApi => {
                let body = openapi::DESCRIPTION.as_bytes();
                return self.push_response(context, options, |out| {
                    encoder.answer(out, options.frame, Status::Ok, ContentType::Json, &[], body)
                });
            }
            NodeOp::Collection(prefix) => {
                let body = collection::describe(&prefix);
                return self.push_response(context, options, |out| {
                    encoder.answer(out, options.frame, Status::Multistatus, ContentType::Xml, &[], body.as_bytes())
                });
            }
            NodeOp::Page(file) => {
                let body = file.body.as_bytes();
                return self.push_response(context, options, |out| {
                    encoder.answer(out, options.frame, Status::Ok, file.kind, &[file.field], body)
                });
            }
            NodeOp::Options { allow, requested_headers } => {
                let encode = |out: &mut _| encoder.options(out, options, allow, &requested_headers);
                return self.push_response(context, options, encode);
            }
        };
        self.wait_or_refuse(context, options, waiting);
    }

    /// Gives a slot to a request that has started, or refuses one that could not.
    #[inline(always)] // Saves a copy of the state.
    fn wait_or_refuse(
        &mut self,
        context: &mut Context<'_>,
        options: ResponseOptions,
        waiting: Result<State, ApiError>,
    ) {
        match waiting {
            Ok(state) => self.pipeline.push(Slot { options, state }),
            Err(error) => self.refuse(context, options, &error),
        }
    }

    /// Answers whether the node is ready.
    fn ready(&mut self, context: &mut Context<'_>, options: ResponseOptions) {
        let encoder = context.encoder;
        let view = context.core.members().map(Membership::view);
        let reasons = not_ready_reasons(view.as_ref(), context.stopping);
        self.push_response(context, options, |out| encoder.ready(out, options, &reasons));
    }

    /// Starts the next wave of reads of a multi-get, and gives it a slot in which they arrive.
    pub(super) fn start_mget_wave(
        &mut self,
        context: &mut Context<'_>,
        options: ResponseOptions,
        mut mget: Box<MultiGet>,
    ) {
        let required = match context.core.admission().read_quorum(mget.level) {
            Ok(needed) => ReadOptions { is_memory_only: self.is_memory_only(), ..ReadOptions::any_version(needed) },
            Err(denied) => return self.refuse(context, options, &denied.into()),
        };
        // A wave usually leaves room for other reads. After a hold it takes all that is free, or the multi-get would
        // have to queue again for each key.
        let reads = &context.coordinator.waiting_reads;
        let waiting_max = if self.read_hold.has_had_turn() { reads.free().max(1) } else { reads.wave_max() };
        let counters = &context.encoder.counters;
        let reads_before = counters.get(Metric::Reads);
        if let Err(failure) =
            mget.start_wave(context.coordinator, context.core, required, self.next_request_id(), waiting_max)
            && !self.try_hold_read(context, failure)
        {
            mget.fail(failure.into());
        }
        counters.add(Metric::MgetKeys, counters.get(Metric::Reads) - reads_before);
        let state = State::MultiGet(mget);
        self.pipeline.push(Slot { options, state });
    }

    /// Returns the id by which the outcome of the next request finds its pipeline slot.
    fn next_request_id(&self) -> RequestId {
        RequestId { token: self.token, seq: self.pipeline.next_seq(), part: 0 }
    }

    /// Reads one key. After an error, nothing has been answered and `tags` is unchanged.
    fn get(
        &mut self,
        context: &mut Context<'_>,
        options: ResponseOptions,
        request_id: RequestId,
        key: &[u8],
        required: ReadOptions,
        tags: &mut Option<Box<TagLists>>,
    ) -> Result<(), Failure> {
        let first = self.pipeline.is_empty();
        let encoder = context.encoder;
        // Most reads finish within this loop iteration, so their latency cannot be measured with the iteration's cached
        // time.
        let since = encoder.counters.should_time_read().then(|| context.core.now());
        let mut encoded = None;
        let found = context.coordinator.get(context.core, key, required, request_id, |entry| {
            let out = if first {
                &mut *context.out
            } else {
                encoded.insert(ResponseBuffer::new(context.spare_buffers.take()))
            };
            match &tags {
                Some(tags) => encoder.found(out, tags.select(options, entry), entry),
                None => encoder.found(out, options, entry),
            }
        });
        if let (Some(since), Some(Ok(()))) = (since, &found) {
            encoder.counters.add_read(ReadKind::Get, context.core.now().since(since));
        }
        let state = match (found, encoded) {
            (Some(Ok(())), None) => return Ok(()),
            (Some(Ok(())), Some(encoded)) => State::Ready(ReadyResponse::Encoded(encoded)),
            (Some(Err(failure)), _) => return Err(failure),
            (None, _) => {
                if !first || !context.out.bytes.is_empty() {
                    self.hold_output_for(context, request_id);
                }
                tags.take().map_or(State::Read(since), State::ReadWithTagLists)
            }
        };
        self.pipeline.push(Slot { options, state });
        Ok(())
    }
}

/// Returns the error for a request that arrives while the node is being drained.
#[cold]
fn leaving_error(op: &DataOp<'_>) -> ApiError {
    Denied::NotServing { why: NotServing::leaving(), write: op.writes() }.into()
}

/// Starts a scan.
fn scan(
    context: &mut Context<'_>,
    request_id: RequestId,
    query: ScanQuery,
    level: ConsistencyLevel,
    row_format: RowFormat,
    tenant: Tenant,
) -> Result<State, ApiError> {
    let needed = context.core.admission().read_quorum(level)?;
    // With N = 1, one replica is a majority, but a client that asks for one does not want to wait.
    let waits_for_intents =
        needed.is_majority() && !matches!(level, ConsistencyLevel::One | ConsistencyLevel::Exactly(1));
    let isolation = Isolation::of_present(waits_for_intents);
    let client = (request_id.token, tenant);
    Ok(State::Scan(ScanResponse::start(context, client, (query, row_format), Readers::fewest(needed), isolation)?))
}

/// Starts a batch of writes.
fn write_batch(
    context: &mut Context<'_>,
    request_id: RequestId,
    items: &[BatchItem<'_>],
    level: ConsistencyLevel,
) -> Result<State, ApiError> {
    let now = context.now;
    let needed = context.core.admission().write_quorum(level)?;
    for (at, item) in items.iter().enumerate() {
        check_expiry(item.expiry, context.encoder.now_ms)
            .map_err(|rule| BodyError::new(format!("items[{at}]: {rule}")))?;
    }
    for item in items {
        context.core.replicas().check_zone_has(item.key.as_bytes(), needed)?;
    }
    context.encoder.counters.count(Metric::Batches);
    context.encoder.counters.add(Metric::BatchKeys, items.len() as u64);
    if items.is_empty() {
        // The key browser sends this to learn the right of its token. Nothing is written, so there is no latency.
        return Ok(State::Ready(ReadyResponse::Outcome(Outcome::Written(WriteKind::Batch, None))));
    }
    context.coordinator.write_batch(context.core, items, needed, request_id);
    Ok(State::Write(now, context.core.replicas().is_version_deferred(needed).then_some(KeyBarrier::All)))
}

/// Asks for the status of the manual compaction, after starting one if `starts` is true.
fn compaction(context: &mut Context<'_>, request_id: RequestId, starts: bool) -> Result<State, ApiError> {
    context.core.shards.request_compaction(starts, ReplyTo::Operator(request_id))?;
    Ok(State::Admin(None))
}

/// Asks for the status of anti-entropy, after starting a full pass if `starts` is true.
fn repair(context: &mut Context<'_>, request_id: RequestId, starts: bool) -> Result<State, ApiError> {
    if starts {
        if context.core.members().is_none_or(|members| members.config.anti_entropy.every.is_none()) {
            return Err(ApiError::RepairDisabled);
        }
        for core in 0..context.core.shards.owners.cores() {
            context.core.request(core, ReplyTo::Discard, CoreRequest::BeginFullPass);
        }
    }
    node_status(context, request_id, StatusPurpose::Repair)
}

/// Asks all members for their status.
fn cluster_status(context: &mut Context<'_>, request_id: RequestId) -> Result<State, ApiError> {
    context.core.shards.check_capacity(0)?;
    context.core.request(0, ReplyTo::Operator(request_id), CoreRequest::ClusterStatus);
    Ok(State::Admin(None))
}

fn settings(context: &mut Context<'_>, request_id: RequestId) -> State {
    context.admin.report_settings(context.core, ReplyTo::Operator(request_id));
    State::Admin(None)
}

/// Starts a membership change or, without a request, cancels the one in progress.
fn reconfigure(
    context: &mut Context<'_>,
    request_id: RequestId,
    request: Option<Box<ChangeRequest>>,
) -> Result<State, ApiError> {
    context.core.shards.check_capacity(0)?;
    if context.core.members().is_none() {
        let why = "this node runs alone: start it once with -join, and -peers naming itself";
        let refusal = Box::new(Err(ChangeError::Refused(why.to_owned())));
        context.core.reply(ReplyTo::Operator(request_id), Reply::Changed(refusal));
    } else {
        context.core.request(0, ReplyTo::Operator(request_id), CoreRequest::Change(request));
    }
    Ok(State::Admin(None))
}

/// Asks for the busiest keys and clients.
fn top(context: &mut Context<'_>, request_id: RequestId, of_cluster: bool) -> Result<State, ApiError> {
    context.admin.top.start(context.core, ReplyTo::Operator(request_id), of_cluster)?;
    Ok(State::Admin(None))
}

/// Asks all cores for their part of the node's status.
fn node_status(context: &mut Context<'_>, request_id: RequestId, purpose: StatusPurpose) -> Result<State, ApiError> {
    context.admin.request_node_status(context.core, request_id, purpose)?;
    Ok(State::Admin(None))
}

/// Starts the write of one key.
fn write(context: &mut Context<'_>, request_id: RequestId, request: &mut KeyWrite<'_>) -> Result<State, ApiError> {
    let encoder = context.encoder;
    let admission = context.core.admission();
    let options = &request.options;
    check_expiry(options.expiry, encoder.now_ms).map_err(ApiError::BadParameter)?;
    if let Some(condition) = options.condition {
        return propose(context, request_id, request, condition);
    }
    let needed = admission.write_quorum(options.level)?;
    let written = count_write(&encoder.counters, &request.content);
    let key = &request.key[..];
    let version = Version::ZERO;
    let state = request.content.state();
    // Only a value with an expiry is copied, in order to put the row metadata in front of it.
    let expiring = options.expiry.map(|_| options.entry(state, request.effect, encoder.now_ms));
    let entry = expiring.as_ref().map_or(Entry { version, state }, OwnedEntry::as_entry);
    let started = context.coordinator.write_key(context.core, Row { key, entry }, needed, written, request_id);
    started.inspect_err(|_| encoder.counters.count(Metric::WritesFailed))?;
    let is_version_deferred = context.core.replicas().is_version_deferred(needed);
    let barrier = is_version_deferred.then(|| KeyBarrier::on(key));
    Ok(State::Write(context.now, barrier))
}

/// Starts a write that the proposer of its key decides.
fn propose(
    context: &mut Context<'_>,
    request_id: RequestId,
    request: &mut KeyWrite<'_>,
    condition: Condition,
) -> Result<State, ApiError> {
    let encoder = context.encoder;
    let key = &request.key[..];
    let options = &mut request.options;
    let write = ConditionalWrite {
        condition,
        if_present: options.if_present,
        effect: request.effect,
        wants_expiry: request.effect.increment().is_some(),
        change: options.entry(request.content.state(), request.effect, encoder.now_ms),
    };
    let needed = Needed::AtLeast(context.core.admission().cas_quorum(options.level)?);
    let proposal = Proposal { command: Command::Write(write), needed };
    if let Some(limit) = limit_of(&context.admin.sizes.exceeded, key).filter(|_| may_shrink(request)).cloned() {
        return ShrinkingWrite::start(context, request_id, key, proposal, limit).map(Box::new).map(State::Shrinking);
    }
    let client =
        CoordinatorTicket::WritingClient { request_id, written: count_write(&encoder.counters, &request.content) }
            .into();
    let any_of = std::mem::take(&mut request.options.any_of);
    context.coordinator.start_cas_any_of(context.core, client, CasRequest::new(key.into(), proposal), any_of);
    Ok(State::Write(context.now, Some(KeyBarrier::on(key))))
}

/// Counts a write of one key in the metrics, and returns its kind.
fn count_write(counters: &Counters, content: &Content<'_>) -> WriteKind {
    let (written, metric) = match content {
        Content::Deleted => (WriteKind::Delete, Metric::Deletes),
        Content::Text(_) | Content::Bytes(_) => (WriteKind::Put, Metric::Writes),
    };
    counters.count(metric);
    written
}
