//! Makes calls for `tests/cluster/clients/drivers.py`. A request is a line of JSON, and so is its reply.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::stream::BoxStream;
use futures_util::{FutureExt, Stream, StreamExt, TryStreamExt};
use kvstore_client::{
    Client, ClientBuilder, Condition, Consistency, Error, Event, Item, ItemResult, Lease, Mirror, Row,
};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::runtime::Handle;
use tokio::task::{LocalSet, spawn_local};

/// Calls a builder's method for each option that is given.
macro_rules! configure {
    ($builder:expr, $options:expr, $($name:literal => $method:ident($parse:expr)),+) => {{
        let mut builder = $builder;
        $(if !$options[$name].is_null() {
            builder = builder.$method($parse(&$options[$name]));
        })+
        builder
    }};
}

type Values = BoxStream<'static, Result<Value, Error>>;

/// Requests name a client, a stream, a lease or a mirror by its index.
#[derive(Default)]
struct Driver {
    clients: RefCell<Vec<Client>>,
    streams: RefCell<Vec<Option<Values>>>,
    /// A guard outlasts its lease.
    leases: RefCell<Vec<(Item, Option<Lease>)>>,
    mirrors: RefCell<Vec<Option<Mirror>>>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    // A panic that ended only its task would leave the scenario waiting for a reply.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::exit(1);
    }));
    LocalSet::new().run_until(serve()).await;
}

async fn serve() {
    let driver = Rc::new(Driver::default());
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await.expect("text") {
        spawn_local(Rc::clone(&driver).reply(serde_json::from_str(&line).expect("JSON")));
    }
}

impl Driver {
    async fn reply(self: Rc<Self>, request: Value) {
        let object = count(&request["object"]);
        let args = list(&request["args"]);
        let result = match text(&request["method"]) {
            "open" => self.open(&args[0], &args[1]),
            "skip" => Ok(json!(skip(millis(&args[0])).await)),
            "next" => self.next(object).await,
            "token" => Ok(self.with_lease(object, |lease| json!(lease.token()))),
            "isHeld" => Ok(self.with_lease(object, |lease| json!(lease.lost().now_or_never().is_none()))),
            "release" => self.release(object).await,
            "rows" => Ok(encode_rows(self.mirror(object).rows())),
            "ageMs" => Ok(json!(self.mirror(object).age().as_secs_f64() * 1000.0)),
            "stop" => Ok(json!(self.mirrors.borrow_mut()[object].take().map(drop))),
            method => self.call(object, method, args).await,
        };
        let mut reply = match result {
            Ok(result) => json!({ "result": result }),
            Err(error) => encode_error(error),
        };
        reply["id"] = request["id"].clone();
        println!("{reply}");
    }

    fn open(&self, nodes: &Value, options: &Value) -> Result<Value, Error> {
        let builder = configure!(Client::builder(list(nodes).iter().map(text)), options,
            "token" => token(text), "timeoutMs" => timeout(millis), "retryForMs" => retry_for(millis));
        let builder = match options["hooks"].as_str() {
            Some(folder) => with_hooks(builder, folder.into()),
            None => builder,
        };
        Ok(add(&self.clients, configure!(builder, options["tls"], "ca" => ca_pem(text)).build()?))
    }

    async fn call(&self, index: usize, method: &str, args: &[Value]) -> Result<Value, Error> {
        let kv = self.clients.borrow()[index].clone();
        let first = &args[0];
        let options = &args[args.len() - 1];
        let past = options["at"].as_str().map(|moment| kv.at(moment));
        Ok(match method {
            "get" => match past {
                Some(past) => json!(past.get(text(first)).await?.map(encode_row)),
                None => json!(kv.get(text(first)).await?.map(encode_row)),
            },
            "mget" => match past {
                Some(past) => encode_rows(past.mget(list(first).iter().map(text)).await?),
                None => encode_rows(kv.mget(list(first).iter().map(text)).await?),
            },
            "put" => {
                let put = configure!(kv.put(text(first), bytes(&args[1])), options,
                    "condition" => condition(condition), "idempotencyKey" => idempotency_key(text),
                    "ttl" => ttl(duration));
                json!(put.await?)
            }
            "delete" => {
                let delete = configure!(kv.delete(text(first)), options,
                    "condition" => condition(condition), "idempotencyKey" => idempotency_key(text));
                json!(delete.await?)
            }
            "batch" => {
                let items = first.as_object().expect("an object").iter().map(|(key, value)| batch_item(key, value));
                json!(configure!(kv.batch(items), options, "ends" => ends(|ends| UNIX_EPOCH + millis(ends))).await?)
            }
            "incr" => {
                let by = text(&options["by"]["$integer"]).parse().expect("an integer");
                let incr = configure!(kv.incr(text(first), by), options,
                    "max" => max(integer), "idempotencyKey" => idempotency_key(text));
                json!(incr.await?)
            }
            "expire" => json!(kv.expire(text(first), duration(&args[1])).await?),
            "transaction" => {
                let items = list(first).iter().map(|fields| match fields.get("guardOf") {
                    Some(lease) => self.leases.borrow()[count(lease)].0.clone(),
                    None => transaction_item(fields),
                });
                let results = match options["idempotencyKey"].as_str() {
                    Some(key) => kv.transaction_with_key(key, items).await?,
                    None => kv.transaction(items).await?,
                };
                results.into_iter().map(encode_result).collect()
            }
            "scan" => {
                let scan = past.map_or_else(|| kv.scan(text(first)), |past| past.scan(text(first)));
                let scan = configure!(scan.reverse(options["reverse"] == true), options,
                    "start" => start(text), "end" => end(text), "after" => after(text),
                    "limit" => limit(count), "pageRows" => page_rows(count));
                self.add_stream(scan.stream().map_ok(encode_row))
            }
            "watch" => {
                let events = kv.watch(text(first)).stream();
                self.add_stream(events.try_filter_map(|event| async { Ok(encode_event(event)) }))
            }
            "mirror" => add(&self.mirrors, Some(kv.mirror(text(first)).await?)),
            "lock" => self.add_lease(kv.lock(text(first), duration(&args[1])).await?),
            "tryLock" => json!(kv.try_lock(text(first), duration(&args[1])).await?.map(|lease| self.add_lease(lease))),
            "campaign" => self.add_lease(kv.campaign(text(first), text(&args[1]), duration(&args[2])).await?),
            "leader" => json!(kv.leader(text(first)).await?),
            "withOptions" => add(
                &self.clients,
                configure!(kv, options, "consistency" => with_consistency(consistency),
                "timeoutMs" => with_timeout(millis), "retryForMs" => with_retry_for(millis),
                "receipts" => with_receipts(boolean)),
            ),
            "setNodes" => json!(kv.set_nodes(list(first).iter().map(text))?),
            "close" => json!(kv.close()),
            _ => panic!("unknown method: {method}"),
        })
    }

    fn add_stream(&self, stream: impl Stream<Item = Result<Value, Error>> + Send + 'static) -> Value {
        add(&self.streams, Some(stream.boxed()))
    }

    fn add_lease(&self, lease: Lease) -> Value {
        add(&self.leases, (lease.guard(), Some(lease)))
    }

    fn with_lease(&self, index: usize, read: impl FnOnce(&Lease) -> Value) -> Value {
        read(self.leases.borrow()[index].1.as_ref().expect("it is not released"))
    }

    async fn release(&self, index: usize) -> Result<Value, Error> {
        let lease = self.leases.borrow_mut()[index].1.take().expect("it is not released");
        Ok(json!(lease.release().await?))
    }

    fn mirror(&self, index: usize) -> Mirror {
        self.mirrors.borrow()[index].clone().expect("it is not stopped")
    }

    async fn next(&self, index: usize) -> Result<Value, Error> {
        let mut stream = self.streams.borrow_mut()[index].take().expect("one reader at a time");
        let value = stream.try_next().await?;
        self.streams.borrow_mut()[index] = Some(stream);
        Ok(json!({ "done": value.is_none(), "value": value }))
    }
}

fn add<T>(objects: &RefCell<Vec<T>>, object: T) -> Value {
    let mut objects = objects.borrow_mut();
    objects.push(object);
    json!(objects.len() - 1)
}

/// Sets the functions that `hooks.py` describes. They fail by returning a text that no header can have.
fn with_hooks(builder: ClientBuilder, folder: PathBuf) -> ClientBuilder {
    let attempts = File::options().append(true).open(folder.join("attempts")).expect("a file");
    let read = move |name: &str| match fs::remove_file(folder.join(format!("{name}.fails"))) {
        Ok(()) => "two\nlines".into(),
        Err(_) => fs::read_to_string(folder.join(name)).expect("a file"),
    };
    let read_token = read.clone();
    let builder = builder.token_fn(move || read_token("token"));
    builder.headers_fn(move || [("traceparent".into(), read("traceparent"))]).on_attempt(move |attempt| {
        let line = json!([attempt.node, attempt.path, attempt.duration.as_secs_f64(), attempt.error.map(error_name)]);
        (&attempts).write_all(format!("{line}\n").as_bytes()).expect("room on the disk");
    })
}

/// Advances the clients' clock. It first waits for their probes, which would otherwise time out.
async fn skip(duration: Duration) {
    while Handle::current().metrics().num_alive_tasks() > 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    tokio::time::pause();
    tokio::time::advance(duration).await;
    tokio::time::resume();
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().expect("an array")
}

fn integer(value: &Value) -> i64 {
    value.as_i64().expect("an integer")
}

fn boolean(value: &Value) -> bool {
    value.as_bool().expect("a boolean")
}

fn count(value: &Value) -> usize {
    integer(value).try_into().expect("a count")
}

fn millis(value: &Value) -> Duration {
    Duration::from_millis(value.as_f64().expect("a number") as u64)
}

fn duration(value: &Value) -> Duration {
    match text(value).split_at(text(value).len() - 1) {
        (hours, "h") => Duration::from_hours(hours.parse().expect("whole hours")),
        (seconds, _) => Duration::from_secs(seconds.parse().expect("whole seconds")),
    }
}

fn bytes(value: &Value) -> Vec<u8> {
    let Some(hex) = value["$bytes"].as_str() else {
        return text(value).into();
    };
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex")).collect()
}

fn condition(value: &Value) -> Condition {
    match text(value) {
        "absent" => Condition::Absent,
        "present" => Condition::Present,
        "any" => Condition::Any,
        other => match other.strip_prefix("present,") {
            Some(version) => Condition::PresentWithVersion(version.into()),
            None => Condition::Version(other.into()),
        },
    }
}

fn consistency(value: &Value) -> Consistency {
    match text(value) {
        "one" => Consistency::One,
        "all" => Consistency::All,
        other => panic!("unknown consistency: {other}"),
    }
}

fn batch_item(key: &str, value: &Value) -> Item {
    if value.is_null() { Item::delete(key) } else { Item::put(key, bytes(value)) }
}

fn transaction_item(fields: &Value) -> Item {
    let key = text(&fields["key"]);
    let item = match (fields.get("value"), fields.get("by")) {
        (Some(value), _) => Item::put(key, bytes(value)),
        (None, Some(by)) => Item::incr(key, integer(by)),
        (None, None) if fields["delete"] == true => Item::delete(key),
        (None, None) => Item::get(key),
    };
    configure!(item, fields, "condition" => condition(condition), "ifValue" => if_value(text),
        "min" => min(integer), "ttl" => ttl(duration))
}

fn encode_row(row: Row) -> Value {
    let hex: String = row.value.iter().map(|byte| format!("{byte:02x}")).collect();
    json!({ "$row": [row.key, hex, row.version, row.ttl.map(|ttl| ttl.as_secs())] })
}

fn encode_rows(rows: impl IntoIterator<Item = (String, Row)>) -> Value {
    rows.into_iter().map(|(key, row)| (key, encode_row(row))).collect()
}

fn encode_result(result: ItemResult) -> Value {
    let mut fields = json!({ "key": result.key, "version": result.version });
    if let Some(row) = result.row {
        fields["row"] = encode_row(row);
    }
    fields
}

fn encode_event(event: Event) -> Option<Value> {
    match event {
        Event::StateBegin { .. } => Some(json!({ "state": "begin" })),
        Event::StateEnd => Some(json!({ "state": "end" })),
        Event::Put(row) => Some(json!({ "key": row.key, "version": row.version })),
        Event::Delete { key, .. } => Some(json!({ "key": key, "deleted": true })),
        Event::Checkpoint { token, .. } => Some(json!({ "next": token })),
        _ => None,
    }
}

fn encode_error(error: Error) -> Value {
    let mut fields = json!({ "error": error_name(&error), "message": error.to_string(), "code": error.code() });
    if let Error::ConditionFailed { items, .. } | Error::Refused { items, .. } = error {
        fields["items"] = items.into_iter().map(encode_result).collect();
    }
    fields
}

fn error_name(error: &Error) -> &'static str {
    match error {
        Error::ConditionFailed { .. } => "ConditionFailed",
        Error::Refused { .. } => "KvError",
        Error::Unavailable { .. } => "Unavailable",
        Error::UnknownOutcome { .. } => "UnknownOutcome",
        Error::InvalidArgument { .. } => "TypeError",
        Error::LeaseLost { .. } => "LeaseLost",
        _ => panic!("{error}"),
    }
}
