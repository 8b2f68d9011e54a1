// The key browser. It lists one page of one level at a time, so its cost does not depend on the number of keys.

import { Editor, button, input, labelled, say } from "./editor.js";
import { byId, el, size, small } from "./helpers.js";
import { parseKey, showKey } from "./notation.js";
import { hasHistory, listLevel, mayWrite } from "./requests.js";

/** Splits a prefix after each delimiter, and drops the rest: "a/b/c" gives "a/" and "b/". */
const levelsOf = (prefix, delimiter) => (delimiter ? prefix.split(delimiter).slice(0, -1).map((it) => it + delimiter) : []);

/** Returns the prefix that is listed if the URL names none: the level of the open key, or else the root. */
const defaultPrefix = (key, delimiter) => levelsOf(key ?? "", delimiter).join("");

/** Returns the fragment of the URL for a place and a view. A fragment is never sent, so no key gets into a log. */
function fragmentOf({ prefix, delimiter }, { key, history }) {
  const fields = new URLSearchParams();
  if (prefix !== defaultPrefix(key, delimiter)) fields.set("prefix", prefix);
  if (delimiter !== "/") fields.set("delimiter", delimiter);
  if (key) fields.set("key", key);
  if (history) fields.set("view", "history");
  return fields.toString().replaceAll("%2F", "/");
}

/** Returns the place and the view that the URL names. The pages of a list are kept in the tab's history instead. */
function readLocation() {
  const fields = new URLSearchParams(location.hash.slice(1));
  const key = fields.get("key");
  const delimiter = fields.get("delimiter") ?? "/";
  const place = { prefix: fields.get("prefix") ?? defaultPrefix(key, delimiter), delimiter, cursors: history.state ?? [] };
  if (!key) return { place, view: {} };
  return { place, view: fields.get("view") === "history" ? { key, history: true } : { key } };
}

/** Ignores the second click of a double click, which would hit whatever the first has put in that place. */
function ignoreSecondClick(event) {
  if (event.detail > 1 && event.target.closest("button:not(#previous, #next)")) event.stopPropagation();
}

class KeyBrowser {
  #prefix = input("prefix", "");
  #delimiter = input("delimiter", "/");
  #path = el("nav", { id: "path", "aria-label": "Levels" });
  #entries = el("ul", { id: "entries", "aria-label": "Keys and prefixes" });
  #message = el("p", { id: "listed", role: "status" });
  #pager = el("div", { class: "row" });
  #deleted = button("deleted", "", () => this.editor.openHistory(this.#deleted.value));
  /** What is listed. `cursors` has the cursor of each page after the first, up to the current one. */
  #place = { prefix: "", delimiter: "/", cursors: [] };

  constructor(editor) {
    const form = el("form", { class: "row" }, labelled("Prefix", this.#prefix), labelled("Delimiter", this.#delimiter), el("button", {}, "List"));
    form.onsubmit = (event) => this.#onSubmit(event);
    this.#entries.onkeydown = (event) => this.#onKey(event);
    this.#deleted.hidden = true;
    this.editor = editor;
    editor.attach({ mayWrite: mayWrite(), onWrite: () => this.#list({}), onView: () => this.#remember(), onClose: () => this.#focus() });
    const create = button("create", "New key", () => this.editor.create(this.#place.prefix));
    this.editor.mayWrite.then((may) => form.append(may ? create : small("This token may only read.")));
    const list = el("div", {}, this.#path, this.#entries, this.#message, this.#pager, this.#deleted);
    this.element = el("div", {}, form, el("div", { class: "panes" }, list, this.editor.element));
    this.element.addEventListener("click", ignoreSecondClick, { capture: true });
  }

  /** Shows what the URL names. If the user keeps a draft instead, the URL names its key again. */
  restore() {
    const { place, view } = readLocation();
    this.#prefix.value = showKey(place.prefix);
    this.#delimiter.value = showKey(place.delimiter);
    this.#list(place);
    this.editor.goTo(view);
    this.#remember();
  }

  /** Adds what is shown to the tab's history, unless the URL names it already. */
  #remember() {
    const { place, view } = readLocation();
    const fragment = fragmentOf(this.#place, this.editor.view);
    const isCurrent = fragment === fragmentOf(place, view) && this.#place.cursors.at(-1) === place.cursors.at(-1);
    if (!isCurrent && this.element.isConnected) history.pushState(this.#place.cursors, "", fragment ? `#${fragment}` : location.pathname);
  }

  #onSubmit(event) {
    event.preventDefault();
    try {
      this.#go({ prefix: parseKey(this.#prefix.value), delimiter: parseKey(this.#delimiter.value), cursors: [] });
    } catch (error) {
      say(this.#message, error.message, "bad");
    }
  }

  #onKey(event) {
    if (event.altKey || event.ctrlKey || event.metaKey) return;
    const all = [...this.#entries.querySelectorAll("button")];
    const at = all.indexOf(event.target);
    const to = { ArrowUp: at - 1, ArrowDown: at + 1, Home: 0, End: all.length - 1 }[event.key];
    // Holding Enter would go down one level after another.
    if (event.key === "Enter" && event.repeat) return event.preventDefault();
    if (to !== undefined) all[to]?.focus();
    else if (event.key === "ArrowLeft") this.#enter(levelsOf(this.#place.prefix.slice(0, -1), this.#place.delimiter).join(""));
    else return;
    event.preventDefault();
  }

  /** Returns the one entry at which the Tab key stops. */
  #current() {
    return this.#entries.querySelector("[tabindex='0']");
  }

  #focus() {
    (this.#current() ?? this.#prefix).focus();
  }

  #enter(prefix) {
    this.#prefix.value = showKey(prefix);
    this.#go({ prefix, cursors: [] });
  }

  /** Lists another place, and focuses the list unless the user has moved the focus meanwhile. */
  async #go(change) {
    const focused = document.activeElement;
    const listing = this.#list(change);
    this.#remember();
    await listing;
    if ([focused, document.body].includes(document.activeElement)) this.#focus();
  }

  async #list(change) {
    const place = (this.#place = { ...this.#place, ...change });
    say(this.#message, "Listing …");
    const page = await listLevel(place.prefix, place.delimiter, place.cursors.at(-1)).catch((error) => ({ error }));
    if (place !== this.#place) return;
    const levels = levelsOf(place.prefix, place.delimiter);
    const link = (text, depth) => Object.assign(el("button", {}, text), { onclick: () => this.#enter(levels.slice(0, depth).join("")) });
    this.#path.replaceChildren(link("All keys", 0), ...levels.map((it, at) => link(showKey(it), at + 1)));
    this.#showPager(place, page.next);
    this.#offerHistory(place, page);
    if (page.error) return this.#showError(page.error);
    this.#showEntries(page.entries, levels.join(""));
    let none = place.cursors.length ? "There are no further keys." : "There are no keys here.";
    if (place.prefix.endsWith("*")) none += " A prefix has no wildcards, so leave out the *.";
    say(this.#message, page.warning ?? (page.entries.length ? "" : none), page.warning && "warn");
  }

  /** A deleted key is in no list, so its name is typed as the prefix. It may also be the name of a level. */
  async #offerHistory(place, { entries, warning }) {
    const { prefix, cursors } = place;
    this.#deleted.hidden = true;
    // History needs a majority, which is lacking if the list has a warning.
    const isUnlisted = prefix && entries && !warning && !cursors.length && entries[0]?.key !== prefix;
    if (!isUnlisted || !(await hasHistory(prefix)) || place !== this.#place) return;
    Object.assign(this.#deleted, { hidden: false, value: prefix, textContent: `History of the key ${showKey(prefix)}` });
  }

  #showError(error) {
    const prefixes = error.prefixes ?? [];
    this.#showEntries(prefixes.map((prefix) => ({ prefix })), "");
    if (prefixes.length) say(this.#message, "This token is limited to prefixes: choose or type one.", "note");
    else say(this.#message, error.message, "bad");
  }

  #showPager(place, next) {
    const { cursors } = place;
    const turn = (id, text, to) => Object.assign(button(id, text, () => this.#go({ ...place, cursors: to })), { disabled: !to });
    this.#pager.hidden = !next && !cursors.length;
    this.#pager.replaceChildren(turn("previous", "Previous", cursors.length && cursors.slice(0, -1)),
      turn("next", "Next", next && [...cursors, next]), small(`Page ${cursors.length + 1}`));
  }

  /** Shows the entries without the `parent` that they all begin with. The current entry stays so if it is among them. */
  #showEntries(entries, parent) {
    const current = Math.max(0, entries.findIndex((it) => (it.key ?? it.prefix) === this.#current()?.value));
    this.#entries.replaceChildren(...entries.map(({ key, prefix, bytes }, at) => {
      const name = key ?? prefix;
      const entry = el("button", { value: name, class: key ? "key" : "prefix", tabindex: at === current ? 0 : -1 },
        el("span", {}, showKey(name.slice(parent.length) || name)), small(key ? size(bytes) : "prefix"));
      entry.onclick = () => (key ? this.editor.open(key) : this.#enter(prefix));
      entry.onfocus = () => {
        this.#current().tabIndex = -1;
        entry.tabIndex = 0;
      };
      return el("li", {}, entry);
    }));
  }
}

let browser;

export const hasDraft = () => browser?.editor.hasDraft();

/** Starts the key browser unless it is shown. After a change of token, only a draft is kept. */
export function start() {
  if (browser?.element.isConnected) return;
  browser = new KeyBrowser(hasDraft() ? browser.editor : new Editor());
  byId("browser").replaceChildren(browser.element);
  browser.restore();
}

addEventListener("popstate", () => browser?.element.isConnected && browser.restore());
addEventListener("beforeunload", (event) => hasDraft() && event.preventDefault());
await new Promise((onload, onerror) => document.head.append(Object.assign(el("link", { rel: "stylesheet", href: "ui/keys.css" }), { onload, onerror })));
