//! Dispatches a decoded request to the coordinator, with one match arm for each endpoint.

use super::context::Context;
use super::pipeline::{KeyBarrier, Slot, State};
use super::responder::Responder;
use crate::base::condition::Condition;
use crate::base::condition::proposal::Proposal;
use crate::base::consistency::ConsistencyLevel;
use crate::base::record::{Entry, OwnedEntry, Row};
use crate::base::version::Version;
use crate::node::admin::change_membership;
use crate::node::admin::status::{StatusPurpose, not_ready_reasons};
use crate::node::api::endpoints::backup::BackupResponse;
use crate::node::api::endpoints::collection;
use crate::node::api::endpoints::mget::MultiGet;
use crate::node::api::endpoints::prefix_delete::PrefixDeletion;
use crate::node::api::endpoints::scan::{ScanResponse, scan_query};
use crate::node::api::endpoints::tfstate::StateChange;
use crate::node::api::endpoints::transaction::PendingTransaction;
use crate::node::api::endpoints::watch::WatchResponse;
use crate::node::api::request::bad_body::BodyError;
use crate::node::api::request::etags::TagLists;
use crate::node::api::request::op::{KeyWrite, Op};
use crate::node::api::request::write_options::check_expiry;
use crate::node::api::response::encode::ResponseOptions;
use crate::node::api::response::error::ApiError;
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::batch::{BatchItem, Content};
use crate::node::coordinator::expiry::Expiry;
use crate::node::coordinator::outcome::Outcome;
use crate::node::coordinator::read::ReadOptions;
use crate::node::shared::cluster_view::Connectivity;
use crate::node::shared::counters::{Counters, Metric, WriteKind};
use crate::node::shared::mailbox::{ReplyTo, RequestId};
use crate::node::shared::mesh::{CasRequest, Failure};

impl Responder {
    /// Executes a request. Its response is written at once if possible, and otherwise the request gets a pipeline slot.
    pub(super) fn execute(&mut self, context: &mut Context<'_>, options: ResponseOptions, op: &mut Op<'_>) {
        let request_id = self.next_request_id();
        let waiting = match *op {
            _ if context.connectivity == Connectivity::Pending && op.accesses_keys() => Err(Failure::Closed.into()),
            Op::Get { ref key, level, after, ref mut tags } => match context.coordinator.admission().read_quorum(level)
            {
                Ok(needed) => {
                    let required = ReadOptions { needed, after };
                    return self.get(context, options, request_id, key, required, tags.take());
                }
                Err(denied) => Err(denied.into()),
            },
            Op::Write(ref mut request) => write(context, request_id, request),
            Op::Scan { .. } | Op::MultiGet { .. } | Op::DeletePrefix(_) if context.is_memory_full => {
                Err(Failure::Busy.into())
            }
            Op::MultiGet { ref mut keys, level, row_format } => {
                let order = context.coordinator.read_order(keys);
                let mget = MultiGet::new(std::mem::take(keys), order, level, row_format);
                return self.start_mget_wave(context, options, Box::new(mget));
            }
            Op::OpenApi | Op::Collection(_) | Op::Page(_) | Op::Ready | Op::Options { .. } => {
                return self.answer_at_once(context, options, op);
            }
            _ => start(context, request_id, op.take()),
        };
        match waiting {
            Ok(state) => self.pipeline.push(Slot { options, state }),
            Err(error) => self.refuse(context, options, &error),
        }
    }

    /// Answers a request that needs neither stored data nor another core.
    fn answer_at_once(&mut self, context: &mut Context<'_>, options: ResponseOptions, op: &Op<'_>) {
        let encoder = context.encoder;
        let frame = options.frame;
        if matches!(op, Op::Ready) {
            let view = context.coordinator.with_admin(|_, core| core.view());
            let reasons = not_ready_reasons(view.as_ref(), context.stopping);
            return self.push_response(context, options, |out| encoder.ready(out, options, &reasons));
        }
        self.push_response(context, options, |out| match op {
            Op::OpenApi => encoder.openapi(out, options),
            Op::Collection(prefix) => collection::encode(out, frame, &encoder.date, prefix),
            Op::Page(file) => file.encode(out, frame, &encoder.date),
            Op::Options { allow, requested_headers } => encoder.options(out, options, allow, requested_headers),
            _ => unreachable!("`execute` passes no other operation"),
        });
    }

    /// Starts the next wave of reads of a multi-get. A read that has to wait gets its own slot, in front of the slot of
    /// the multi-get.
    pub(super) fn start_mget_wave(
        &mut self,
        context: &mut Context<'_>,
        options: ResponseOptions,
        mut mget: Box<MultiGet>,
    ) {
        let required = match context.coordinator.admission().read_quorum(mget.level) {
            Ok(needed) => ReadOptions::any_version(needed),
            Err(denied) => return self.refuse(context, options, &denied.into()),
        };
        let slots_max = self.pipeline.len() + context.coordinator.wave_reads_max();
        while self.pipeline.len() < slots_max
            && let Some(at) = mget.unread.pop()
        {
            let found = context.coordinator.get(&mget.keys[at], required, self.next_request_id(), |entry| {
                Outcome::Found(entry.map(|entry| entry.to_owned()))
            });
            match found {
                Some(found) => mget.record(at, found.unwrap_or_else(Outcome::Failed)),
                None => self
                    .pipeline
                    .push(Slot { options: ResponseOptions { trace: None, ..options }, state: State::MultiGetKey(at) }),
            }
        }
        let state = State::MultiGet(mget);
        self.pipeline.push(Slot { options, state });
    }

    /// Returns the id by which the outcome of the next request finds its pipeline slot.
    fn next_request_id(&self) -> RequestId {
        RequestId { token: self.token, seq: self.pipeline.next_seq() }
    }

    /// Reads one key.
    fn get(
        &mut self,
        context: &mut Context<'_>,
        options: ResponseOptions,
        request_id: RequestId,
        key: &[u8],
        required: ReadOptions,
        tags: Option<Box<TagLists>>,
    ) {
        let first = self.pipeline.is_empty();
        let mut encoded = Vec::new();
        let out = if first { &mut *context.out } else { &mut encoded };
        let encoder = context.encoder;
        // Most reads finish within this loop iteration, so their latency cannot be measured with the iteration's cached
        // time.
        let since = encoder.counters.should_time_read().then(|| context.coordinator.now());
        let found = context.coordinator.get(key, required, request_id, |entry| match &tags {
            Some(tags) => encoder.found(out, tags.select(options, entry), entry),
            None => encoder.found(out, options, entry),
        });
        if let (Some(since), Some(Ok(()))) = (since, &found) {
            encoder.counters.add_read(context.coordinator.now().since(since));
        }
        let state = match found {
            Some(Ok(())) if first => return,
            Some(Ok(())) => State::Encoded(encoded),
            Some(Err(failure)) => return self.refuse(context, options, &failure.into()),
            None => tags.map_or(State::Read(since), State::ReadWithTagLists),
        };
        self.pipeline.push(Slot { options, state });
    }
}

/// Starts a request whose outcome arrives later, and returns the state of its slot.
fn start(context: &mut Context<'_>, request_id: RequestId, op: Op<'_>) -> Result<State, ApiError> {
    let coordinator = &mut *context.coordinator;
    let counters = &context.encoder.counters;
    match op {
        Op::DeletePrefix(request) => PrefixDeletion::start(context, request_id, *request)
            .map(|deletion| State::PrefixDeletion(Box::new(deletion))),
        Op::Transaction(request) => PendingTransaction::start(context, request_id, request)
            .map(|transaction| State::Transaction(Box::new(transaction))),
        Op::TerraformState(request) => {
            StateChange::start(context, request_id, *request).map(|change| State::Terraform(Box::new(change)))
        }
        Op::Watch(watch) => {
            WatchResponse::start(context, request_id, *watch).map(|response| State::Watch(Box::new(response)))
        }
        Op::Backup(request) => {
            BackupResponse::start(context, request_id, *request).map(|response| State::Backup(Box::new(response)))
        }
        Op::Batch(items, level) => write_batch(context, request_id, &items, level),
        Op::Scan { from, to, rows_max, level, row_format, reverse, delimiter, tenant } => {
            let needed = coordinator.admission().read_quorum(level)?;
            counters.count(Metric::Scans);
            let query = scan_query([from, to], rows_max, row_format, reverse, delimiter);
            let direction = query.direction;
            let (scans, mut core) = coordinator.scans();
            let ticket = scans.start(&mut core, request_id.token, tenant, query, needed)?;
            Ok(State::Scan(ScanResponse::new(ticket, row_format, direction)))
        }
        other => start_admin(coordinator, request_id, other).map(|()| State::Admin),
    }
}

/// Starts a batch of writes.
fn write_batch(
    context: &mut Context<'_>,
    request_id: RequestId,
    items: &[BatchItem<'_>],
    level: ConsistencyLevel,
) -> Result<State, ApiError> {
    let coordinator = &mut *context.coordinator;
    let now = context.now;
    let needed = coordinator.admission().write_quorum(level)?;
    for (at, item) in items.iter().enumerate() {
        check_expiry(item.expiry, context.encoder.now_ms)
            .map_err(|rule| BodyError::new(format!("items[{at}]: {rule}")))?;
    }
    for item in items {
        coordinator.replicas().check_zone_has(item.key.as_bytes(), needed)?;
    }
    if items.iter().any(|item| item.expiry.is_some_and(Expiry::needs_row_meta)) {
        coordinator.admission().may_use_row_meta()?;
    }
    context.encoder.counters.count(Metric::Batches);
    coordinator.write_batch(items, needed, request_id);
    Ok(State::Write(now, coordinator.replicas().is_version_deferred(needed).then_some(KeyBarrier::All)))
}

/// Starts a request for the status of the node or the cluster, for a membership change, or for a compaction.
fn start_admin(coordinator: &mut Coordinator, request_id: RequestId, op: Op<'_>) -> Result<(), ApiError> {
    let client = ReplyTo::Client(request_id);
    let purpose = match op {
        Op::Cluster => {
            coordinator.shards.check_capacity(0)?;
            coordinator.with_admin(|admin, core| admin.query_cluster_status(core, client));
            return Ok(());
        }
        Op::Reconfigure(request) => {
            coordinator.shards.check_capacity(0)?;
            coordinator.with_admin(|_, core| change_membership(core, client, request));
            return Ok(());
        }
        Op::Compaction { starts } => {
            return Ok(coordinator.shards.request_compaction(starts, client)?);
        }
        Op::Top { of_cluster } => {
            return Ok(coordinator.with_admin(|admin, core| admin.top.start(core, client, of_cluster))?);
        }
        Op::Health => StatusPurpose::Health,
        Op::Root { endpoints } => StatusPurpose::FrontPage { endpoints },
        Op::Metrics { prometheus: true } => StatusPurpose::Prometheus,
        Op::Metrics { prometheus: false } => StatusPurpose::Metrics,
        // `Responder::execute` and `start` handle all other operations themselves.
        _ => return Err(ApiError::UnknownPath),
    };
    Ok(coordinator.with_admin(|admin, core| admin.request_node_status(core, request_id, purpose))?)
}

/// Starts the write of one key.
fn write(context: &mut Context<'_>, request_id: RequestId, request: &mut KeyWrite<'_>) -> Result<State, ApiError> {
    let coordinator = &mut *context.coordinator;
    let encoder = context.encoder;
    let admission = coordinator.admission();
    let options = &mut request.options;
    check_expiry(options.expiry, encoder.now_ms).map_err(ApiError::BadParameter)?;
    if options.idempotency_key.is_some() && options.condition.is_none() && admission.can_deduplicate(options.level) {
        options.condition = Some(Condition::Any);
    }
    if let Some(condition) = options.condition {
        return propose(context, request_id, request, condition);
    }
    if options.expiry.is_some_and(Expiry::needs_row_meta) {
        admission.may_use_row_meta()?;
    }
    let needed = admission.write_quorum(options.level)?;
    let written = count_write(&encoder.counters, &request.content);
    let key = &request.key[..];
    let version = Version::ZERO;
    let state = request.content.state();
    // Only a value with an expiry is copied, in order to put the row metadata in front of it.
    let expiring = options.expiry.map(|_| options.entry(state, request.effect, encoder.now_ms));
    let entry = expiring.as_ref().map_or(Entry { version, state }, OwnedEntry::as_entry);
    let started = coordinator.write_key(Row { key, entry }, needed, written, request_id);
    started.inspect_err(|_| encoder.counters.count(Metric::WritesFailed))?;
    let is_version_deferred = coordinator.replicas().is_version_deferred(needed);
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
    let coordinator = &mut *context.coordinator;
    let encoder = context.encoder;
    let key = &request.key[..];
    let options = &mut request.options;
    let mut proposal = Proposal {
        condition,
        if_present: options.if_present,
        effect: request.effect,
        wants_expiry: request.effect.increment().is_some(),
        needed: 0,
        change: options.entry(request.content.state(), request.effect, encoder.now_ms),
    };
    coordinator.admission().may_request(&proposal)?;
    proposal.needed = coordinator.admission().cas_quorum(options.level)?;
    let client = ReplyTo::WritingClient { request_id, written: count_write(&encoder.counters, &request.content) };
    let any_of = std::mem::take(&mut options.any_of);
    coordinator.start_cas_any_of(client, CasRequest::new(key.into(), proposal), any_of);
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
