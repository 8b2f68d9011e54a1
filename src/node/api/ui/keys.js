// The key browser. It lists one page of one level at a time, so its cost does not depend on the number of keys.

import { Editor, button, input, labelled, say } from "./editor.js";
import { byId, el, size, small } from "./helpers.js";
import { parseKey, showKey } from "./notation.js";
import { allowedPrefixes, listLevel, mayWrite } from "./requests.js";

/** Splits a prefix after each delimiter, and drops the rest: "a/b/c" gives "a/" and "b/". */
const levelsOf = (prefix, delimiter) => (delimiter ? prefix.split(delimiter).slice(0, -1).map((it) => it + delimiter) : []);

class KeyBrowser {
  #prefix = input("prefix", "");
  #delimiter = input("delimiter", "/");
  #path = el("nav", { id: "path", "aria-label": "Levels" });
  #entries = el("ul", { id: "entries", "aria-label": "Keys and prefixes" });
  #message = el("p", { id: "listed", role: "status" });
  #pager = el("div", { class: "row" });
  /** What is listed. `cursors` has the cursor of each page after the first, up to the current one. */
  #place = { prefix: "", delimiter: "/", cursors: [] };

  constructor() {
    const form = el("form", { class: "row" }, labelled("Prefix", this.#prefix), labelled("Delimiter", this.#delimiter), el("button", {}, "List"));
    form.onsubmit = (event) => this.#onSubmit(event);
    this.#entries.onkeydown = (event) => this.#onKey(event);
    this.editor = new Editor({ mayWrite: mayWrite(), onWrite: () => this.#list({}), onClose: () => this.#focus() });
    const create = button("create", "New key", () => this.editor.create(this.#place.prefix));
    this.editor.mayWrite.then((may) => form.append(may ? create : small("This token may only read.")));
    const list = el("div", {}, this.#path, this.#entries, this.#message, this.#pager);
    this.element = el("div", {}, form, el("div", { class: "panes" }, list, this.editor.element));
    this.#list({});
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
    await this.#list(change);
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
    if (page.error) return this.#showError(page.error);
    this.#showEntries(page.entries, levels.join(""));
    let none = place.cursors.length ? "There are no further keys." : "There are no keys here.";
    if (place.prefix.endsWith("*")) none += " A prefix has no wildcards, so leave out the *.";
    say(this.#message, page.warning ?? (page.entries.length ? "" : none), page.warning && "warn");
    // A deleted key is in no list, so its name is typed as the prefix.
    const isUnlisted = place.prefix && !place.cursors.length && page.entries[0]?.key !== place.prefix;
    const isLevel = page.entries.length && place.prefix === levels.join("");
    if (isUnlisted && !isLevel) this.#message.append(" ", button("deleted", "History of this key", () => this.editor.openHistory(place.prefix)));
  }

  #showError(error) {
    const prefixes = allowedPrefixes(error);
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

/** Starts the key browser when its section is first opened with a token. */
export function onToggle() {
  if (!byId("keys").open || browser?.element.isConnected) return;
  browser = new KeyBrowser();
  byId("browser").replaceChildren(browser.element);
}

addEventListener("beforeunload", (event) => browser?.element.isConnected && browser.editor.hasDraft() && event.preventDefault());
await new Promise((onload, onerror) => document.head.append(Object.assign(el("link", { rel: "stylesheet", href: "ui/keys.css" }), { onload, onerror })));
