// What the scripts of the status page share. All data from a node is inserted as text nodes, never as markup.

const PATIENCE_MS = 5000;
export const SLICES = 4096;
export const DAY_SECONDS = 86_400;
export const NONE = "–";

// ---- Formatting

export const sum = (numbers) => numbers.reduce((all, it) => all + it, 0);
export const digits = (n) => n.toLocaleString("en", n < 100 ? { maximumSignificantDigits: 2 } : { maximumFractionDigits: 0 });
export const rate = (n) => (n === undefined ? NONE : digits(n));
export const count = (n, thing) => `${digits(n)} ${thing}${n === 1 ? "" : "s"}`;
export const percent = (share) => `${Math.round(share * 100)}\u00a0%`;
export const share = (n) => (n === undefined ? NONE : percent(n / 100));
export const listed = (words) => new Intl.ListFormat("en").format(words.length > 4 ? [...words.slice(0, 3), `${words.length - 3} more`] : words);
export const micros = (us) => (us < 1e3 ? `${us} µs` : us < 1e6 ? `${us / 1e3} ms` : `${us / 1e6} s`);
export const millis = (us) => `${digits(us / 1e3)}\u00a0ms`;
export const localTime = (time) => new Date(time).toLocaleString();

export function size(bytes) {
  const power = Math.max(0, Math.floor(Math.log2(bytes) / 10));
  const n = bytes / 1024 ** power;
  return `${n.toFixed(power && n < 100 ? 1 : 0)}\u00a0${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}

export function span(seconds) {
  if (seconds >= 2 * DAY_SECONDS) return count(Math.floor(seconds / DAY_SECONDS), "day");
  if (seconds >= 7200) return `${Math.floor(seconds / 3600)}\u00a0h`;
  return seconds >= 120 ? `${Math.floor(seconds / 60)}\u00a0min` : `${Math.floor(seconds)}\u00a0s`;
}

// ---- Members

/** A node without a cluster has no name, so its address is shown. */
export const nameOf = (member) => member.name || location.host;
export const zonesOf = (members) => [...new Set(members.map((it) => it.zone))];
export const inZone = (members, zone) => members.filter((it) => it.zone === zone);
export const copiesOf = (members) => sum(members.map((it) => it.copies));

// ---- Elements

export const byId = (id) => document.getElementById(id);

function fill(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, value);
  node.append(...children.flat().filter(Boolean));
  return node;
}

export const el = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
export const svg = (tag, attributes, ...children) => fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
export const small = (...children) => el("small", {}, ...children);
export const line = (text, tone) => el("div", { class: tone || "" }, text);
export const pill = (text, tone) => el("span", { class: `pill ${tone}` }, text);
export const bar = (share, tone) => svg("svg", { class: `bar ${tone}`, "aria-hidden": true }, svg("rect", { width: `${share * 100}%`, height: "100%" }));
export const colour = (at) => `c${at % 7}`;

/** Updates only the DOM nodes that differ, so that a selection survives and a screen reader repeats nothing. */
function patch(old, wanted) {
  const [olds, news] = [[...old.childNodes], [...wanted.childNodes]];
  olds.slice(news.length).forEach((it) => it.remove());
  news.forEach((next, at) => {
    const now = olds[at];
    if (!now) old.append(next);
    else if (now.cloneNode().isEqualNode(next.cloneNode())) patch(now, next);
    else now.replaceWith(next);
  });
}

export const show = (id, ...children) => patch(byId(id), el("div", {}, ...children));

// ---- Requests

export let token = "";
/** Counts the changes of the token, so that a script can notice one without keeping a copy. */
export let tokenNumber = 0;

export function setToken(entered) {
  token = entered;
  tokenNumber++;
}

export const send = (url, options) => fetch(url, {
  cache: "no-store", signal: AbortSignal.timeout(PATIENCE_MS), ...options,
  headers: { ...options?.headers, ...(token && { Authorization: `Bearer ${token}` }) },
});
