// The status page. It polls GET /cluster every two seconds, derives rates and findings from it, and renders them.

import {
  DAY_SECONDS, NONE, SLICES, bar, byId, colour, copiesOf, count, digits, el, inZone, line, listed, localTime, micros, millis,
  nameOf, percent, pill, rate, send, setToken, share, show, size, small, span, sum, svg, token, zonesOf,
} from "./helpers.js";

const INTERVAL_MS = 2000;
const HISTORY_MS = 300_000;
/** The window for percentiles and hit rates. One polling interval would have too few requests. */
const WINDOW_MS = 10_000;
/** A member whose statistics are older than this has stopped reporting. */
const FRESH_MS = 3000;
/** The progress of a routine repair is shown once it has taken this long. */
const LONG_PASS_MS = 10_000;
// These thresholds match the Prometheus alerts.
const CERTIFICATE_SECONDS_MIN = 14 * DAY_SECONDS;
const CLOCK_MS_MAX = 100;
const BACKLOG_PER_SHARD_MAX = 12;
const DISK_FREE_MIN = 0.15;
const PREFIX_FILLING_PERCENT = 90;
/** The severities of findings, the worst first. */
const TONES = ["bad", "warn", "note", "good"];
/** The kinds of reads, each with the field of its latency histogram. */
const READ_KINDS = [["GET", "read_times"], ["/mget", "mget_times"], ["/scan", "scan_times"]];

// ---- Rates

const hasTold = (member) => member.age_ms !== undefined;
const isFresh = (member) => member.age_ms < FRESH_MS && member.state !== "down" && member.state !== "unknown";
const isShortOfCpu = (member) => isFresh(member) && member.cores_waiting + member.cores_full > 0;
const isUp = (member) => member.state === "up";
const isAway = (member) => member.state === "down" || member.state === "mismatch";

/** For each member name: its reports within the window, and the latest rates from them. */
let tracks = new Map();
/** The samples for the charts, oldest first. Each has its time, and rates in total and by member. */
let history = [];

/** Subtracts two latency histograms. */
const difference = (now, then) => ({ ...now, count: now.count - then.count, counts: now.counts.map((n, at) => n - then.counts[at]) });

/** Adds up latency histograms, of which there is at least one. */
const merged = (all) => ({ ...all[0], count: sum(all.map((it) => it.count)), counts: all[0].counts.map((_, at) => sum(all.map((it) => it.counts[at]))) });

/** Adds a member's report to its track. Rates use the member's own uptime, so delayed reports do not distort them. */
function follow(member, { told, rates } = { told: [] }) {
  const last = told.at(-1);
  if (!last || member.uptime_ms < last.uptime_ms || member.requests < last.requests) return { told: [member] };
  if (member.uptime_ms === last.uptime_ms) return { told, rates };
  const kept = told.filter((it) => it === last || member.uptime_ms - it.uptime_ms <= WINDOW_MS);
  const perSecond = (name) => (Math.max(0, member[name] - last[name]) * 1000) / (member.uptime_ms - last.uptime_ms);
  const writes = difference(member.write_times, kept[0].write_times);
  const reads = READ_KINDS.map(([, name]) => difference(member[name], kept[0][name]));
  // A member counts each key of /mget as a request.
  const requests = Math.max(0, perSecond("requests") + perSecond("mgets") - perSecond("mget_keys"));
  const [keys, errors, failedWrites, failedReads] = ["keys", "failures", "writes_failed", "reads_failed"].map(perSecond);
  const [hits, misses] = ["cache_hits", "cache_misses"].map((name) => member[name] - kept[0][name]);
  return { told: [...kept, member], rates: { requests, keys, errors, failedWrites, failedReads, writes, reads, hitRate: hits / (hits + misses), busy: member.core_busy_percent } };
}

function together(all) {
  if (!all.length) return undefined;
  const each = (name) => all.map((it) => it[name]);
  const totals = Object.fromEntries(["requests", "keys", "errors", "failedWrites", "failedReads"].map((name) => [name, sum(each(name))]));
  const reads = READ_KINDS.map((_, at) => merged(all.map((it) => it.reads[at])));
  return { ...totals, writes: merged(each("writes")), reads, busy: Math.max(...each("busy")) };
}

function record(cluster) {
  const at = Date.now();
  tracks = new Map(cluster.members.filter(isFresh).map((it) => [it.name, follow(it, tracks.get(it.name))]));
  const each = new Map([...tracks].map(([name, track]) => [name, track.rates]));
  history = history.filter((it) => at - it.at < HISTORY_MS);
  history.push({ at, each, all: together([...each.values()].filter(Boolean)) });
}

/** Returns the upper bound of the latency bucket that holds this percentile, or the last bound if it lies beyond. */
function percentile(times, share) {
  if (!(times?.count > 0)) return undefined;
  const { within_us, counts, count } = times;
  const at = counts.findIndex((n) => n >= share * count);
  return { us: within_us.at(at), text: `${at < 0 ? ">" : "≤"} ${micros(within_us.at(at))}` };
}

const p99Text = (times) => percentile(times, 0.99)?.text ?? NONE;
const median = (times) => times?.count > 0 && `p50 ${percentile(times, 0.5).text}`;

/** Returns the kinds of reads that were made, each with its histogram and its p99. The slowest is the first. */
function readsByLatency(rates) {
  const all = READ_KINDS.map(([kind], at) => ({ kind, times: rates?.reads[at], p99: percentile(rates?.reads[at], 0.99) }));
  return all.filter((it) => it.p99).sort((a, b) => b.p99.us - a.p99.us);
}

// ---- Findings: problems and their remedies. A finding is an array of a severity and the parts of one sentence.

const code = (text) => el("code", {}, text);

const replaceCommand = (name) => code(`kvstore cluster replace ${name}`);

/** Maps the code for why a member has no link to a sentence about the node at which the cause lies. */
const REMEDIES = {
  unresolved: (name) => [`${name} is not found by its name: check `, code("-peers"), " and the resolver."],
  tls_mode: (name) => [`${name} and this node do not both speak TLS: set `, code("TLS_MODE=offer"), " until all members have it."],
  certificate: (name) => [`${name} and this node do not agree on a certificate: each needs a valid one for its name, by an authority in `, code("TLS_CA_FILE"), "."],
  secret: (name) => [`${name} and this node do not share a secret: give all members the same `, code("CLUSTER_SECRET"), "."],
  topology: (name) => [`${name} and this node disagree on the ring: start all members with the same `, code("-peers"), ", N, virtual nodes and zones."],
  other_directory: (name) => [`${name} has a new or another data directory: correct its `, code("-dir"), " or, if its disk is lost, give up the writes that only it had and run ", replaceCommand(name), "."],
  old_directory: (name) => [`${name} runs on an old copy of its data directory: keep that copy and, only if the others serve without it, start it with an empty `, code("-dir"), " and run ", replaceCommand(name), "."],
  shared_directory: (name) => [`${name} runs on the same data directory as another member, or on a copy: give each its own.`],
};

function ofLink(member, cluster) {
  const { name, role, state, why, cause } = member;
  if (state === "suspect") return ["warn", `${name} is slow to answer: if that lasts, check its load and the network.`];
  if (!isAway(member)) return undefined;
  // A joining node takes itself for no member until it has heard of the change.
  if (state === "down" && role === "joining" && cause === "other_directory") return undefined;
  const remedy = REMEDIES[cause]?.(member.cause_at);
  if (remedy) return [cause === "unresolved" ? "warn" : "bad", ...remedy];
  return state === "mismatch" && ["bad", `${name} and ${cluster.me} refuse each other (${why}): see the log of both.`];
}

/** True if a member is down without a specific remedy. */
const isJustDown = (member) => member.state === "down" && !ofLink(member);

/** Reports whole zones that are down, if the zone of the node that serves this page still has its local quorums. */
function ofCutOffZones({ members, me, n, local_quorum: local }) {
  const cutOff = zonesOf(members).filter((zone) => zone && inZone(members, zone).every(isJustDown));
  if (!local?.available || !cutOff.length) return undefined;
  const [noun, is] = cutOff.length > 1 ? ["Zones", "are"] : ["Zone", "is"];
  const away = members.filter(isAway);
  const left = n - Math.min(away.length, Math.ceil(copiesOf(away) / SLICES));
  const cost = 2 * left > n ? "" : ", but conditional writes and other requests to a majority fail";
  const own = members.find((it) => it.name === me).zone;
  return { cutOff, finding: ["warn", `${noun} ${listed(cutOff)} ${is} down or cut off: start the members there, or check the network. Zone ${own} still serves `, code("local_quorum"), `${cost}.`] };
}

/** Reports the members that are just down, and which requests fail for lack of a quorum. */
function* ofAbsent(cluster) {
  const { members, n, w, r, change, local_quorum: local } = cluster;
  const zones = local?.default && ofCutOffZones(cluster);
  if (zones) yield zones.finding;
  const down = members.filter((it) => isJustDown(it) && !zones?.cutOff?.includes(it.zone)).map(nameOf);
  const [is, it] = down.length > 1 ? ["are", "them"] : ["is", "it"];
  const left = n - members.filter((it) => isAway(it) && it.role !== "joining").length;
  const fails = (quorum) => (local?.default ? !local.available && members.some(isAway) : left < quorum);
  const failing = [fails(w) && "writes", fails(r) && "reads"].filter(Boolean);
  const cost = failing.length ? `${listed(failing)} ${members.length > n ? "of some keys can " : ""}fail` : "";
  if (!down.length) {
    if (cost) yield ["bad", `Too few members are linked, so ${cost}: restore the missing links.`];
    return;
  }
  const stalls = members.some((it) => down.includes(it.name) && (it.role === "joining" || change?.waits_for?.includes(it.name)));
  const voters = members.filter((it) => it.role !== "joining");
  const hasMajority = 2 * voters.filter(isAway).length < voters.length;
  const remedy = hasMajority ? ["run ", code("kvstore cluster cancel")] : ["check the network"];
  const what = `${listed(down)} ${is} down`;
  const still = local?.available ? " Requests with local_quorum still work in this zone." : "";
  if (cost) yield ["bad", `${what}, so ${cost}: start ${it}, or check the network.${still}`];
  else if (stalls) yield ["warn", `${what}, and the change of members waits: start ${it}, or `, ...remedy, "."];
  else yield ["warn", `${what}: start ${it} or check the network, and the others will send ${it} what was missed.`];
}

/** Reports the zones that lack replicas. The default level is known only for the node that serves this page. */
function* ofZoneReplicas({ members, me, change, local_quorum: local }) {
  if (change) return;
  const own = members.find((it) => it.name === me)?.zone;
  for (const zone of zonesOf(members).filter(Boolean)) {
    const copies = copiesOf(inZone(members, zone));
    const what = `Zone ${zone} has no replica of ${copies ? "some keys" : "any key"}`;
    const remedy = ["give the zone replicas with ", code("kvstore cluster set replicas=..")];
    if (zone === own && local?.default && copies < SLICES) {
      yield ["bad", `${what}, so ${me} refuses requests with its default level: `, ...remedy, ", or change ", code("CLUSTER_CONSISTENCY"), "."];
    } else if (copies === 0) {
      yield ["note", `${what}, so its members refuse `, code("local_quorum"), ": if their clients use that level, ", ...remedy, "."];
    }
  }
}

/** Reports the members that are short of CPU, with one sentence for each cause. */
function* ofCpu({ members }) {
  const short = members.filter(isShortOfCpu);
  const waiting = short.filter((it) => it.cores_waiting > 0);
  const full = short.filter((it) => it.cores_full === it.cores);
  const uneven = short.filter((it) => !waiting.includes(it) && !full.includes(it));
  const where = (some) => `CPU is short on ${listed(some.map(nameOf))}, where`;
  const most = (some, name) => share(Math.max(...some.map((it) => it[name])));
  if (waiting.length) yield ["warn", `${where(waiting)} a core waits for a CPU ${most(waiting, "core_cpu_wait_percent")} of the time: move other programs away, or raise the CPU quota.`];
  if (full.length) yield ["warn", `${where(full)} every core is full (${most(full, "core_busy_percent")} busy): add cores or members.`];
  if (uneven.length) yield ["warn", `${where(uneven)} a core is full (${most(uneven, "core_busy_percent")} busy): add cores or members, unless `, code("kvstore top"), " shows a hot key."];
}

/**
 * Reports the members that others avoid as slow. Between zones the cause may be distance, which needs no remedy. If other
 * zones avoid all of a zone's several members, that is taken to be the cause.
 */
function* ofSlow(cluster) {
  // A shortage of CPU has its own finding. It slows a member down, and makes the others seem slow to that member.
  const members = cluster.members.filter((it) => !isShortOfCpu(it));
  const reports = members.filter(isFresh).flatMap((by) => (by.slow_peers ?? []).map((it) => ({ ...it, zone: by.zone })));
  const slow = members.filter(isUp).map(({ name, zone }) => {
    const all = reports.filter((it) => it.name === name);
    const near = inZone(all, zone);
    return { name, zone, isNear: near.length > 0, us: Math.max(...(near.length ? near : all).map((it) => it.latency_us)) };
  });
  const isZoneDistant = (zone) => inZone(cluster.members, zone).filter(isUp).length > 1 && inZone(slow, zone).every((it) => it.us > 0);
  for (const isNear of [true, false]) {
    const some = slow.filter((it) => it.us > 0 && it.isNear === isNear && (isNear || !isZoneDistant(it.zone)));
    if (!some.length) continue;
    const [is, it, its] = some.length > 1 ? ["are", "them", "their"] : ["is", "it", "its"];
    const what = `${listed(some.map(nameOf))} ${is} slow (${millis(Math.max(...some.map(({ us }) => us)))})`;
    yield isNear
      ? ["warn", `${what}, so the others avoid ${it}: check ${its} disk, CPU and network.`]
      : ["note", `${what} for other zones, which avoid ${it}: unless that is the distance, check ${its} disk, CPU and network.`];
  }
}

const backlog = (member) => Math.max(member.l0_files, member.compaction_backlog);
const isBehind = (member) => member.shards_throttled > 0 || backlog(member) > BACKLOG_PER_SHARD_MAX * member.shards;
const isDamaged = (member) => member.gaps + member.shards_closed > 0;
const owes = (member) => member.hint_bytes + member.dirty_slices > 0;
const isOff = (member) => Math.abs(member.clock_offset_ms) > CLOCK_MS_MAX;
const endsSoon = (member) => (member.certificate_seconds ?? Infinity) < CERTIFICATE_SECONDS_MIN;

/** Yields the findings that follow from a member's own report. */
function* ofMember(member, cluster) {
  const { status, certificate_seconds: seconds } = member;
  const name = nameOf(member);
  const clock = `The clock of ${name} is ${Math.abs(member.clock_offset_ms)} ms ${member.clock_offset_ms > 0 ? "ahead" : "behind"}`;
  if (status === "clock_skew") yield ["bad", `${clock}, so it takes no writes: check NTP.`];
  else if (isOff(member)) yield ["warn", `${clock}: check NTP.`];
  if (status === "disk_full") yield ["bad", `The disk of ${name} is full or fails, so it refuses puts: delete keys or free disk space, but do not remove files from its data directory.`];
  if (status === "disk_low") yield ["warn", `The disk of ${name} is nearly full: delete keys or free disk space before puts are refused.`];
  if (member.overloaded?.length) yield ["warn", `${name} refuses requests for overload (${member.overloaded.join(", ")}): send fewer, add capacity, or give the clients a longer timeout.`];
  if (member.connection_warning) yield ["warn", `On ${name}, ${member.connection_warning}.`];
  if (member.disk_saturated) yield ["warn", `Requests wait for the disk of ${name} most of the time: ${member.disk_saturated_by_reads ? "more memory" : "a faster disk"} would help.`];
  if (isDamaged(member)) {
    yield cluster.n > 1 && member.status !== "damaged"
      ? ["warn", `${name} has damaged data, which the other members send again: check its disk, and see its `, code("node.log"), "."]
      : ["bad", `${name} has damaged data that nobody else has: check its disk first. If the damage stays, restore a backup, or stop it and run `, code("kvstore salvage"), ", which keeps only what can still be read."];
  }
  if (endsSoon(member)) {
    const [tone, ends] = seconds > 0 ? ["warn", `ends in ${span(seconds)}`] : ["bad", "has ended"];
    yield [tone, `The certificate of ${name} ${ends}: replace its files, which needs no restart.`];
  }
  if (member.history_grace_seconds) yield ["warn", `In ${span(member.history_grace_seconds)}, ${name} erases the history beyond a window that was removed or shortened: its log names the keys.`];
  if (member.history_shortfall_seconds) yield ["warn", `The history of ${name} lacks ${span(member.history_shortfall_seconds)} of its window: keep a fifth of its disk free.`];
  if (member.reload_failed) yield ["warn", `${name} cannot use a file of tokens or certificates, or its secrets or prefix rules: its `, code("node.log"), " says why."];
  if (isBehind(member)) yield ["warn", `${name} writes faster than it compacts, so writes are slowed: more cores or a faster disk would help.`];
  if (status === "joining") yield ["note", `${name} is waiting for its peers, or for the first replicas of its zone.`];
  if (status === "stopping") yield ["note", `${name} is stopping.`];
  // While a member is unreachable, the remaining findings would only repeat that.
  if (cluster.members.some(isAway)) return;
  if (status === "mismatch" || (status === "degraded" && !isDamaged(member))) {
    yield ["warn", `${name} has no link to a member that this node reaches: if that lasts, its `, code("node.log"), " says why."];
  }
  if (status === "ok" && tracks.get(member.name)?.rates?.errors > 0) yield ["warn", `${name} answers some requests with errors: see its `, code("node.log"), "."];
  if (owes(member) && !cluster.change) yield ["note", `${name} is sending writes that others have missed: wait for that before you stop a member.`];
}

/** Reports the prefixes that are over their size limit or near it. Each member reports their sizes in the whole cluster. */
function* ofSizeLimits(members) {
  const [full, fullest] = ["prefixes_full", "fullest_prefix_percent"].map((name) => Math.max(0, ...members.map((it) => it[name] ?? 0)));
  const remedy = ["see ", code("kvstore du"), ", and delete keys or raise the limit."];
  const what = full > 1 ? `${full} prefixes are over their ` : "A prefix is over its ";
  if (full) yield ["bad", what, code("max-size"), ", so puts there are refused: ", ...remedy];
  else if (fullest >= PREFIX_FILLING_PERCENT) yield ["warn", `A prefix uses ${share(fullest)} of its `, code("max-size"), ": ", ...remedy];
}

/** Reports why the node that serves this page does not purge tombstones normally. */
function* ofPurging(cluster) {
  const warning = cluster.members.find((it) => it.name === cluster.me)?.purge_warning;
  if (!warning || warning.needs_attention === false) return;
  const sentence = `${warning.message[0].toUpperCase()}${warning.message.slice(1)}.`;
  // A member that is down or reports nothing has its own finding, which must come first.
  yield [["member_down", "older_version"].includes(warning.reason) ? "note" : "warn", sentence];
}

/** Reports a member's long repairs and its tombstones, which need no action by themselves. */
function* ofRepair(member) {
  const { repair, tombstone_note: note } = member;
  const name = nameOf(member);
  if (repair?.running) yield ["good", `A full repair on ${name} has ${size(repair.remaining_bytes)} to go.`];
  if (repair?.routine_running_ms >= LONG_PASS_MS) {
    yield ["good", `A routine repair on ${name} has run for ${span(repair.routine_running_ms / 1000)} and has ${size(repair.routine_remaining_bytes)} to go.`];
  }
  if (note) yield ["good", `On ${name}, ${note}.`];
}

/** Reports the members whose consistency, history or prefix rules differ from those of the first. */
function* ofDifferences(members) {
  const compare = (field) => {
    const [first, ...rest] = members.filter((it) => (it[field] ?? null) !== null);
    const others = rest.filter((it) => it[field] !== first[field]);
    const describe = (it) => `${nameOf(it)} (${it[field]})`;
    return others.length ? `The ${field} of ${listed(others.map(describe))} differs from that of ${describe(first)}: give all members the same` : null;
  };
  const [consistency, history] = ["consistency", "history"].map(compare);
  if (consistency) yield ["warn", `${consistency} CLUSTER_CONSISTENCY, or CLUSTER_WRITE_QUORUM and CLUSTER_READ_QUORUM.`];
  if (history) yield ["warn", `${history} HISTORY.`];
  // The hash of the rules includes HISTORY.
  const otherRules = members.filter((it) => (it.prefix_rules_hash ?? 0) !== (members[0].prefix_rules_hash ?? 0)).map(nameOf);
  if (history || !otherRules.length) return;
  yield ["warn", `The prefix rules of ${listed(otherRules)} differ from those of ${nameOf(members[0])}: give all members the same PREFIX_RULES_FILE.`];
}

function findings(cluster) {
  const { members, change } = cluster;
  // A node that is not a member has only outdated information about the others, or none.
  const ownRemedy = REMEDIES[cluster.not_member_cause]?.(cluster.me);
  if (ownRemedy) return [["bad", ...ownRemedy]];
  if (cluster.not_member) return [["warn", `${cluster.not_member}.`]];
  const fresh = members.filter(isFresh);
  const all = [...members.map((it) => ofLink(it, cluster)).filter(Boolean), ...ofAbsent(cluster), ...ofZoneReplicas(cluster)];
  if (change) all.push(["note", `The members are changing (${change.what}): keep all of them running until that is done.`]);
  all.push(...fresh.flatMap((it) => [...ofMember(it, cluster)]));
  if (cluster.restore_warning) all.push(["warn", `The ${cluster.restore_warning}.`]);
  all.push(...ofSizeLimits(fresh), ...ofDifferences(fresh));
  const mute = members.filter((it) => isUp(it) && !isFresh(it)).map(nameOf);
  if (mute.length) all.push(["note", `No figures come from ${listed(mute)}: if that lasts, check the load and the network.`]);
  const versions = [...new Set(fresh.map((it) => it.version))].sort();
  if (versions.length > 1) all.push(["note", `Members run versions ${listed(versions)}: finish the upgrade, one node at a time.`]);
  all.push(...ofPurging(cluster), ...ofCpu(cluster), ...ofSlow(cluster));
  if (!all.length) all.push(["good", members.length > 1 ? `All ${members.length} members are up, and nothing needs doing.` : "The node is up, and nothing needs doing."]);
  all.push(...fresh.flatMap((it) => [...ofRepair(it)]));
  const distinct = new Map(all.map((finding) => [finding.map((part) => part.textContent ?? part).join(), finding]));
  return [...distinct.values()].sort(([a], [b]) => TONES.indexOf(a) - TONES.indexOf(b));
}

// ---- Rendering

/** Returns the minutes that the charts show, which grow with the history. */
const minutes = () => Math.max(1, Math.ceil((history.at(-1).at - history[0].at) / 60_000));

/** Draws the values that `pick` takes from the history, with a gap wherever it returns undefined. */
function chart(pick, top, tone) {
  const [now, width_ms, runs] = [history.at(-1).at, minutes() * 60_000, [[]]];
  for (const moment of history) {
    const value = pick(moment);
    if (value === undefined) runs.push([]);
    else runs.at(-1).push([300 - (300 * (now - moment.at)) / width_ms, 100 - (100 * value) / top].map((it) => it.toFixed(1)));
  }
  const path = (shape) => runs.filter((run) => run.length).map(shape).join("");
  return svg("svg", { class: `chart ${tone}`, viewBox: "0 0 300 100", preserveAspectRatio: "none", "aria-hidden": true },
    svg("path", { class: "area", d: path((run) => `M${run[0][0]},100L${run.join(" ")}V100Z`) }),
    svg("path", { class: "curve", d: path((run) => `M${run[0]}L${run.join(" ")}`) }));
}

/** Returns the top of a chart's scale: a round number that no value of `pick` exceeds. */
function ceiling(pick) {
  const most = Math.max(1, ...history.map((it) => pick(it) ?? 0));
  const unit = 10 ** Math.floor(Math.log10(most));
  return [1, 2, 2.5, 5, 10].map((it) => it * unit).find((it) => it >= most);
}

function tile(title, figure, pick, words, tone, top = ceiling(pick)) {
  const hasValues = history.some((it) => pick(it) !== undefined);
  return el("section", {}, el("h2", {}, title), el("p", { class: "figure" }, figure),
    el("small", { class: "scale" }, hasValues ? words(top) : "\u00a0"), chart(pick, top, tone),
    el("div", { class: "ends" }, small(`${minutes()} min ago`), small("now")));
}

/** Renders the failed writes and reads, which the Prometheus alerts count, if there are any. */
function failures({ failedWrites, failedReads } = {}) {
  const parts = [failedWrites > 0 && count(failedWrites, "failed write"), failedReads > 0 && count(failedReads, "failed read")].filter(Boolean);
  return parts.length > 0 && small(parts.join(", "));
}

function tiles({ members }) {
  const { all } = history.at(-1);
  const hadErrors = history.some((it) => it.all?.errors > 0);
  const [slowest] = readsByLatency(all);
  const readNote = slowest ? `for ${slowest.kind}, ${median(slowest.times)}` : "no reads";
  const busiest = members.find((it) => isFresh(it) && it.core_busy_percent === all?.busy);
  return el("div", { class: "charts" },
    tile("Requests per second", [rate(all?.requests)], (it) => it.all?.requests, digits, "note"),
    tile("Keys per second", [rate(all?.keys)], (it) => it.all?.keys, digits, "note"),
    tile("Errors per second", [rate(all?.errors), failures(all)], (it) => it.all?.errors, digits, hadErrors ? "bad" : ""),
    tile("Read latency, p99", [p99Text(slowest?.times), all && small(readNote)], (it) => readsByLatency(it.all)[0]?.p99.us, micros, "c2"),
    tile("Write latency, p99", [p99Text(all?.writes), all && small(median(all.writes) || "no writes")], (it) => percentile(it.all?.writes, 0.99)?.us, micros, "c2"),
    tile("Busiest core", [share(all?.busy), all?.busy > 0 && busiest?.name && small(busiest.name)], (it) => it.all?.busy, share, members.some(isShortOfCpu) ? "warn" : "c1", 100));
}

function who(member, at) {
  return [line(nameOf(member), `name ${colour(at)}`), member.zone && small(`zone ${member.zone}`),
    member.latency_us > 0 && small(`round trip ${millis(member.latency_us)}`),
    member.cross_zone_bytes > 0 && small(`${size(member.cross_zone_bytes)} sent to other zones`),
    hasTold(member) && small(member.version, isFresh(member) && ` · up ${span(member.uptime_ms / 1000)}`)];
}

/** Renders a member's state. Its own status is omitted if it is `degraded` or `mismatch`, which mostly concern peers. */
function how(member) {
  const own = { clock_skew: "bad", disk_full: "bad", damaged: "bad", disk_low: "warn", access_warning: "warn", joining: "note", stopping: "note" };
  const status = isDamaged(member) && !own[member.status] ? "damaged" : member.status;
  const age = hasTold(member) ? `figures from ${span(member.age_ms / 1000)} ago` : "has reported no figures";
  return [pill(member.state, { up: "good", suspect: "warn", unknown: "" }[member.state] ?? "bad"),
    member.role && member.role !== "member" && pill(member.role, "note"),
    isFresh(member) && own[status] && pill(status === "joining" ? "starting" : status.replace("_", " "), own[status]),
    !isUp(member) && member.why && small(member.why), !isFresh(member) && small(age)];
}

function disk({ data_bytes, disk_bytes, disk_free_bytes, history_bytes, history_since }) {
  const free = disk_free_bytes / disk_bytes;
  const room = disk_bytes > 0 ? [bar(1 - free, free < DISK_FREE_MIN ? "warn" : ""), small(`${size(disk_free_bytes)} free (${percent(free)})`)] : [];
  const past = history_since ? [line(`${size(history_bytes)} of history`), small(`since ${localTime(history_since * 1000)}`)] : [];
  return [line(`${size(data_bytes)} of data`), ...room, ...past];
}

function requests(member, rates, at) {
  const pick = (moment) => moment.each.get(member.name)?.requests;
  const keys = rates?.keys > 0 && rate(rates.keys) !== rate(rates.requests) && small(`${count(rates.keys, "key")}/s`);
  return [line(rate(rates?.requests)), chart(pick, ceiling(pick), colour(at)), keys];
}

const latency = (times) => [line(p99Text(times)), times?.count > 0 && small(median(times))];

function reads(_, rates) {
  const [slowest, ...others] = readsByLatency(rates);
  const [p99, p50] = latency(slowest?.times);
  if (slowest) p99.prepend(`${slowest.kind} `);
  return [p99, p50, ...others.map((it) => small(`${it.kind} ${it.p99.text}`)), rates?.hitRate >= 0 && small(`${percent(rates.hitRate)} cache hits`)];
}

function busiestCore(member) {
  const { core_busy_percent: busy, core_cpu_wait_percent: wait } = member;
  const tone = isShortOfCpu(member) ? "warn" : "";
  return [line(`${share(busy)} busy`, tone), bar(busy / 100, tone), wait > 0 && small(`waits ${share(wait)} for a CPU`)];
}

function memory({ resident_bytes: used, memory_limit_bytes: limit }) {
  if (!used) return line(NONE);
  return limit ? [line(size(used)), bar(Math.min(1, used / limit), ""), small(`limit ${size(limit)}`)] : line(size(used));
}

function certificate(member) {
  const seconds = member.certificate_seconds;
  const text = seconds === null ? "no TLS" : seconds > 0 ? `${span(seconds)} left` : "ended";
  return line(text, endsSoon(member) && (seconds > 0 ? "warn" : "bad"));
}

/**
 * The statistics columns of the member table, each with its title and a function that renders a cell. Some also have a
 * test of whether a member's cell is worth showing, and the words that replace the column if none is.
 */
const FIGURES = [
  ["Requests/s", requests],
  ["Errors/s", (_, rates) => [line(rate(rates?.errors), rates?.errors > 0 && "bad"), failures(rates)]],
  ["Writes, p99", (_, rates) => latency(rates?.writes)],
  ["Reads, p99", reads],
  ["Busiest core", busiestCore],
  ["Memory", memory],
  ["Disk", disk],
  ["Pending handoff", (it) => (owes(it) ? [line(`${size(it.hint_bytes)} of hints`), small(count(it.dirty_slices, "slice"))] : line("nothing")), owes, "no pending handoff"],
  ["To compact", (it) => line(count(backlog(it), "table"), isBehind(it) && "warn"), isBehind, "compaction keeps up"],
  ["Clock offset", (it) => line(it.clock_offset_ms ? `${it.clock_offset_ms > 0 ? "+" : "−"}${Math.abs(it.clock_offset_ms)} ms` : "< 100 ms", isOff(it) && "warn"), (it) => it.clock_offset_ms, "clocks within 100 ms"],
  ["Certificate", certificate, (it) => it.certificate_seconds !== null, "no TLS"],
];

function table(cluster) {
  const shown = FIGURES.filter(([, , isNotable]) => !isNotable || cluster.members.filter(hasTold).some(isNotable));
  const omitted = FIGURES.filter((it) => !shown.includes(it)).map(([, , , words]) => words);
  const row = (member, at) => {
    const cell = ([label, draw]) => el("td", { "data-label": label }, hasTold(member) ? draw(member, tracks.get(member.name)?.rates, at) : line(NONE));
    return el("tr", { class: isFresh(member) ? "" : hasTold(member) ? "silent" : "silent untold" },
      el("td", {}, who(member, at)), el("td", {}, how(member)), shown.map(cell));
  };
  const titles = ["Name", "State", ...shown.map(([label]) => label)].map((it) => el("th", { scope: "col" }, it));
  return el("section", { id: "members" }, el("h2", {}, "Members"),
    el("table", {}, el("thead", {}, el("tr", {}, titles)), el("tbody", {}, cluster.members.map(row))),
    omitted.length > 0 && small(omitted.join(" · ")));
}

function tell([[tone, ...sentence], ...others], title) {
  byId("verdict").className = `verdict ${tone}`;
  show("sentence", sentence);
  show("others", others.map(([tone, ...parts]) => el("li", { class: tone }, parts)));
  document.title = `${title ?? { bad: "Trouble", warn: "Warning", note: "Up", good: "Up" }[tone]} · kvstore ${location.host}`;
}

/** The module that draws the ring and a membership change, once it is needed. */
let placement;
const LOAD_FAILED = { ring: () => "Reload the page to see the ring.", moving() {} };

/** A ring says nothing if every member has all keys, and all zones have equally many members. */
const needsRing = (members) => members.some((it) => it.copies !== SLICES || inZone(members, it.zone).length * zonesOf(members).length !== members.length);

function draw(cluster) {
  const fact = (label, value) => el("span", {}, `${label} `, el("b", {}, `${value}`));
  const { me, n, w, r, replicas, epoch, change } = cluster;
  const quorums = cluster.local_quorum?.default ? fact("consistency", "local_quorum") : [fact("W", w), fact("R", r)];
  show("facts", me && fact("seen from", me), fact("N", replicas ? `${n} (${replicas})` : n), quorums, epoch > 0 && fact("epoch", epoch));
  const hasRing = needsRing(cluster.members);
  const progress = change && placement?.moving(change);
  show("cluster", el("div", progress ? {} : { hidden: "" }, progress), tiles(cluster), table(cluster), hasRing && placement?.ring(cluster));
  if (!placement && (change || hasRing)) import("./placement.js").catch(() => LOAD_FAILED).then((it) => (placement = it)).then(refresh);
}

/** Shows why the node's state is unknown. The members of its `last` answer appear as ones that have stopped reporting. */
function drawFailure(failure, last) {
  const problem = ["bad", `${location.host} ${failure}, or open this page at another member.`];
  if (!last) return tell([problem], "No answer");
  const elapsedMs = Date.now() - last.at;
  tell([problem, ["warn", `The figures below are from ${localTime(last.at)}, ${span(elapsedMs / 1000)} ago.`]], "No answer");
  const aged = (member) => ({ ...member, state: "unknown", why: "", latency_us: null, age_ms: hasTold(member) ? member.age_ms + elapsedMs : undefined });
  draw({ ...last.cluster, members: last.cluster.members.map(aged) });
}

// ---- The key browser

/** Its module, once it is needed. */
let keyBrowser;

async function startKeyBrowser() {
  if (!byId("keys").open) return;
  keyBrowser = await import("./keys.js").catch(() => show("browser", "Reload the page."));
  if (!byId("keys").hidden) keyBrowser?.start();
}

/** Opens the key browser if the URL names a place in it. */
function followLink() {
  if (location.hash) byId("keys").open = true;
}

// ---- Polling

let timer;
/** The last `cluster` that the node has sent, and the time `at` which it came. */
let lastAnswer;
/** Counts the requests, so that an outdated response can be dropped. */
let asked = 0;

/** Fetches `{cluster}`, or `{isLocked}` after a 401, or `{failure}` with a message. */
async function ask() {
  try {
    const answer = await send("cluster");
    if (answer.ok) return { cluster: await answer.json() };
    const words = (await answer.text()).trim().split("\n")[0].slice(0, 200);
    if (answer.status === 401) return { isLocked: true };
    return { failure: `answers ${answer.status}${words && !words.startsWith("<") ? ` (${words})` : ""}: see its log` };
  } catch {
    return { failure: "does not answer: start it or check the network" };
  }
}

/** Forgets the token and what it has shown, and asks for one. Polling stops until it is entered. */
function lock(isWrong) {
  clearTimeout(timer);
  asked++;
  setToken("");
  [tracks, history, lastAnswer] = [new Map(), [], undefined];
  for (const id of ["facts", "browser", "cluster", "top"]) show(id);
  byId("keys").hidden = byId("logout").hidden = true;
  const words = isWrong ? "The node does not know this token" : "This node needs a token";
  const request = [isWrong ? "bad" : "note", `${words}: enter its `, code("CLIENT_READ_TOKEN"), " or ", code("CLIENT_TOKEN"), "."];
  tell(keyBrowser?.hasDraft() ? [request, ["note", "Your unsaved text is kept."]] : [request], "Token needed");
  byId("login").hidden = false;
  byId("token").focus();
}

async function refresh() {
  clearTimeout(timer);
  const question = ++asked;
  const { cluster, isLocked, failure } = await ask();
  if (question !== asked) return;
  if (isLocked) return lock(token !== "");
  timer = setTimeout(refresh, INTERVAL_MS);
  byId("login").hidden = true;
  byId("logout").hidden = !token;
  byId("cluster").className = cluster ? "" : "stale";
  record(cluster ?? { members: [] });
  if (cluster) {
    lastAnswer = { cluster, at: Date.now() };
    tell(findings(cluster));
    draw(cluster);
    byId("keys").hidden = false;
    startKeyBrowser();
  } else {
    drawFailure(failure, lastAnswer);
  }
  (await import("./top.js")).refresh();
}

byId("login").addEventListener("submit", (event) => {
  event.preventDefault();
  setToken(byId("token").value.trim());
  byId("token").value = "";
  // A token consists of printable ASCII, and fetch would refuse other characters.
  if (/^[ -~]+$/.test(token)) refresh();
  else lock(true);
});
byId("logout").addEventListener("click", () => lock(false));
// A browser may keep a page that was left, with all its variables, and show it again on Back.
addEventListener("pagehide", () => {
  byId("token").value = "";
  if (token) lock(false);
});
byId("keys").addEventListener("toggle", startKeyBrowser);
addEventListener("hashchange", followLink);
// Browsers slow down the timers of a tab that is hidden.
document.addEventListener("visibilitychange", () => document.hidden || !byId("login").hidden || refresh());
followLink();
refresh();
