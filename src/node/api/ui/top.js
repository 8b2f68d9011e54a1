// The section of hot keys, key groups and busy clients, from GET /top. It is hidden if it is empty, or the token may not read it.

import { byId, digits, el, listed, send, show, small, tokenNumber } from "./helpers.js";
import { showKey } from "./notation.js";

const ENTRIES_SHOWN = 10;
const NAME_CHARACTERS_SHOWN = 120;

/** The number of the token that was refused. It is not sent again, because the node would log each refusal. */
let refusedNumber;
let isWaiting = false;

const shorten = (name) => ([...name].length > NAME_CHARACTERS_SHOWN ? `${[...name].slice(0, NAME_CHARACTERS_SHOWN).join("")}…` : name);

function ranking(title, entries, nameOf, seconds) {
  const item = (entry) => el("li", {}, el("div", { title: nameOf(entry) }, shorten(nameOf(entry))),
    el("div", {}, `${digits(entry.reads / seconds)} · ${digits(entry.writes / seconds)}`));
  return entries.length > 0 && el("ul", { class: "legend" }, el("li", {}, small(title), small("Reads/s · writes/s")),
    entries.slice(0, ENTRIES_SHOWN).map(item));
}

function section({ seconds, keys, groups = [], clients, missing }) {
  const lacks = missing.length > 0 && ` They lack the requests to ${listed(missing)}.`;
  return el("section", {}, el("h2", {}, "Hot keys and busy clients"),
    small(`These are estimates for the last ${seconds}\u00a0s.`, lacks),
    el("div", { class: "shares" }, ranking("Key", keys, (it) => showKey(it.key), seconds),
      ranking("Key group", groups, (it) => showKey(it.key), seconds),
      ranking("Client", clients, (it) => (it.name ? `${it.name} (${it.client})` : it.client), seconds)));
}

export async function refresh() {
  if (isWaiting || tokenNumber === refusedNumber || !byId("login").hidden) return;
  const number = tokenNumber;
  isWaiting = true;
  const response = await send("top?cluster=true").catch(() => undefined);
  const top = response?.ok && (await response.json().catch(() => undefined));
  isWaiting = false;
  if (response?.status === 403) refusedNumber = number;
  // The token may have changed meanwhile.
  show("top", number === tokenNumber && top?.clients?.length > 0 && section(top));
}
