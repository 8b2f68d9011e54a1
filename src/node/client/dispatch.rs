//! Dispatches a decoded request to the coordinator, with one match arm for each endpoint.

use super::api::Op;
use super::backup::BackupAnswer;
use super::body::BadBody;
use super::context::Context;
use super::encode::Form;
use super::etags::TagLists;
use super::pipeline::{Claim, Slot, State};
use super::refusal::Refusal;
use super::responder::Responder;
use super::scan::ScanAnswer;
use super::several::Several;
use super::terms::{Terms, check_expiry};
use super::watch::WatchAnswer;
use crate::base::condition::{Condition, Proposal};
use crate::base::level::Level;
use crate::base::record::{self, Entry, OwnedEntry, Row};
use crate::base::version::Version;
use crate::cluster::quorum::Need;
use crate::node::counters::{Metric, Written};
use crate::node::mailbox::{Asker, Place};
use crate::node::mesh::{Failure, Motion};
use crate::node::router::Router;
use crate::node::router::outcome::Outcome;
use crate::node::router::survey::Purpose;
use crate::node::sight::Reach;

impl Responder {
    /// Executes a request. Its response is written at once if possible, and otherwise the request gets a pipeline slot.
    pub(super) fn perform(&mut self, context: &mut Context<'_>, form: Form, op: Op<'_>) {
        let place = self.next_place();
        let encoder = context.encoder;
        let waiting = match op {
            op if context.reach == Reach::Nobody && op.is_for_data() => Err(Failure::Closed.into()),
            Op::Get {
                key,
                level,
                after,
                tags,
            } => match context.router.read_needed(level) {
                Ok(needed) => return self.get(context, form, place, &key, (needed, after), tags),
                Err(denied) => Err(denied.into()),
            },
            Op::Scan { .. } | Op::Several { .. } if context.full => Err(Failure::Busy.into()),
            Op::Several { keys, level, shown } => {
                self.several(context, form, Several::new(keys, shown), level)
            }
            Op::Watch(wanted) => {
                WatchAnswer::start(context, place, *wanted).map(|it| State::Watch(Box::new(it)))
            }
            Op::Description => {
                return self.put(context, form, |out| encoder.description(out, form));
            }
            Op::Page(file) => {
                let write = |out: &mut Vec<u8>| file.answer(out, form.frame, &encoder.date);
                return self.put(context, form, write);
            }
            Op::Backup(order) => match context.router.backup(place, *order) {
                Ok(()) => Ok(State::Backup(Box::new(BackupAnswer::new(place)))),
                Err(failure) => Err(failure.into()),
            },
            Op::Ready => {
                let reasons = context.router.reasons_against(context.stopping);
                return self.put(context, form, |out| encoder.ready(out, form, &reasons));
            }
            Op::Options { allow, wanted } => {
                let write = |out: &mut Vec<u8>| encoder.options(out, form, allow, &wanted);
                return self.put(context, form, write);
            }
            other => start(context, place, other),
        };
        match waiting {
            Ok(state) => {
                let is_scan = matches!(state, State::Scan(_));
                self.pipeline.push(Slot { form, state });
                if is_scan && !std::mem::replace(&mut context.scanned, true) {
                    // Pages that were in memory have already arrived. Consuming them now lets the next connection's
                    // scan reuse their memory while it is still in the CPU cache. The pages of many scans together
                    // exceed what the allocator keeps, and getting new memory from the kernel is slow.
                    context.router.take_arrivals();
                }
            }
            Err(refusal) => self.refuse(context, form, &refusal),
        }
    }

    /// Starts a multi-get by reading each key. A read that has to wait gets its own slot, in front of the slot for the
    /// returned state.
    fn several(
        &mut self,
        context: &mut Context<'_>,
        form: Form,
        mut several: Several,
        level: Level,
    ) -> Result<State, Refusal> {
        let wanted = (context.router.read_needed(level)?, Version::ZERO);
        for at in 0..several.keys.len() {
            let found = context
                .router
                .get(&several.keys[at], wanted, self.next_place(), |entry| {
                    Outcome::Found(entry.map(|entry| entry.to_owned()))
                });
            match found {
                Some(found) => several.take(at, found.unwrap_or_else(Outcome::Failed)),
                None => self.pipeline.push(Slot {
                    form,
                    state: State::OneOf(at),
                }),
            }
            if several.has_failed() {
                break;
            }
        }
        Ok(State::Several(Box::new(several)))
    }

    /// Returns the id by which the outcome of the next request finds its pipeline slot.
    fn next_place(&self) -> Place {
        Place {
            token: self.token,
            seq: self.pipeline.next_seq(),
        }
    }

    /// Reads one key. `wanted` is the required number of replicas and the minimum version.
    fn get(
        &mut self,
        context: &mut Context<'_>,
        form: Form,
        place: Place,
        key: &[u8],
        wanted: (Need, Version),
        tags: Option<Box<TagLists>>,
    ) {
        let first = self.pipeline.is_empty();
        let mut later = Vec::new();
        let out = if first { &mut *context.out } else { &mut later };
        let encoder = context.encoder;
        // Most reads finish within this loop iteration, so their latency cannot be measured with the iteration's cached
        // time.
        let since = encoder.counters.times_read().then(|| context.router.now());
        let found = context.router.get(key, wanted, place, |entry| {
            let form = tags.as_ref().map_or(form, |tags| tags.select(form, entry));
            encoder.found(out, form, entry);
        });
        if let (Some(since), Some(Ok(()))) = (since, &found) {
            encoder.counters.add_read(context.router.now().since(since));
        }
        let state = match found {
            Some(Ok(())) if first => return,
            Some(Ok(())) => State::Encoded(later),
            Some(Err(failure)) => return self.refuse(context, form, &failure.into()),
            None => tags.map_or(State::Read(since), State::ListedRead),
        };
        self.pipeline.push(Slot { form, state });
    }
}

/// Starts a request whose outcome arrives later, and returns the state of its slot.
fn start(context: &mut Context<'_>, place: Place, op: Op<'_>) -> Result<State, Refusal> {
    let (router, now) = (&mut *context.router, context.now);
    let counters = &context.encoder.counters;
    match op {
        Op::Put(item, terms) => write(
            context,
            place,
            (item.key.as_bytes(), record::State::text(&item.value)),
            terms,
        ),
        Op::PutBytes { key, value, terms } => {
            let (value, text) = (&value[..], std::str::from_utf8(&value).is_ok());
            write(
                context,
                place,
                (&key, record::State::Live { value, text }),
                terms,
            )
        }
        Op::Delete { key, terms } => write(context, place, (&key, record::State::Deleted), terms),
        Op::Batch(items, level) => {
            let needed = router.write_needed(level)?;
            for (at, item) in items.iter().enumerate() {
                check_expiry(item.expiry, context.encoder.now_ms)
                    .map_err(|rule| BadBody::new(format!("items[{at}]: {rule}")))?;
            }
            if items.iter().any(|item| item.expiry.is_some()) {
                router.may_use_fields()?;
            }
            counters.count(Metric::Batches);
            router.batch(&items, needed, place);
            Ok(State::Write(
                now,
                router.is_stamped_later(needed).then_some(Claim::All),
            ))
        }
        Op::Scan {
            from,
            to,
            rows_max,
            level,
            shown,
            reverse,
        } => {
            let needed = router.read_needed(level)?;
            counters.count(Metric::Scans);
            let begun = ScanAnswer::start(
                router,
                (place, needed),
                [from, to],
                rows_max,
                (shown, reverse),
            );
            Ok(State::Scan(begun?))
        }
        Op::Cluster => Ok(router.census(place).map(|()| State::Read(None))?),
        Op::Change(order) => Ok(router.change(place, order).map(|()| State::Read(None))?),
        Op::Health => survey(router, place, Purpose::Health),
        Op::Front { endpoints } => survey(router, place, Purpose::Front { endpoints }),
        Op::Metrics { prometheus: true } => survey(router, place, Purpose::Exposition),
        Op::Metrics { prometheus: false } => survey(router, place, Purpose::Metrics),
        // `Responder::perform` handles all other operations itself.
        _ => Err(Refusal::UnknownPath),
    }
}

/// Starts collecting the node's status for `/health`, `/metrics` or `/`.
fn survey(router: &mut Router, place: Place, purpose: Purpose) -> Result<State, Refusal> {
    router.survey(place, purpose)?;
    Ok(State::Read(None))
}

/// Starts the write of one key.
fn write(
    context: &mut Context<'_>,
    place: Place,
    (key, state): (&[u8], record::State<'_>),
    mut terms: Terms,
) -> Result<State, Refusal> {
    let (router, now_ms) = (&mut *context.router, context.encoder.now_ms);
    check_expiry(terms.expiry, now_ms).map_err(Refusal::BadParameter)?;
    if terms.attempt.is_some() && terms.condition.is_none() && router.can_deduplicate(terms.level) {
        terms.condition = Some(Condition::Any);
    }
    let needed = match (terms.condition, terms.expiry) {
        (None, None) => router.write_needed(terms.level)?,
        (None, Some(_)) => router
            .may_use_fields()
            .and(router.write_needed(terms.level))?,
        (Some(_), _) => router.decision_needed(terms.level)?,
    };
    let (written, metric) = match state {
        record::State::Deleted => (Written::Delete, Metric::Deletes),
        record::State::Live { .. } => (Written::Put, Metric::Writes),
    };
    context.encoder.counters.count(metric);
    let version = Version::ZERO;
    if let Some(condition) = terms.condition {
        let proposal = Proposal {
            condition,
            needed: needed.count,
            change: terms.entry(state, now_ms),
        };
        let motion = Motion {
            key: key.into(),
            proposal,
            from: None,
        };
        router.decide_any_of(Asker::Client { place, written }, motion, terms.any_of);
    } else {
        // Only a value with an expiry is copied, in order to put the row metadata in front of it.
        let ending = terms.expiry.map(|_| terms.entry(state, now_ms));
        let entry = ending
            .as_ref()
            .map_or(Entry { version, state }, OwnedEntry::as_entry);
        let begun = router.write(Row { key, entry }, needed, written, place);
        begun.inspect_err(|_| context.encoder.counters.count(Metric::WritesFailed))?;
    }
    let is_later = terms.condition.is_some() || router.is_stamped_later(needed);
    Ok(State::Write(context.now, is_later.then(|| Claim::on(key))))
}
