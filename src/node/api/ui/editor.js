// The part of the key browser that shows, creates, edits and deletes one key.

import { digits, el, size, small, span } from "./helpers.js";
import { NOTATIONS, parseKey, preview, showKey } from "./notation.js";
import { createKey, deleteKey, hasExpired, listHistory, putBack, readKey, updateKey } from "./requests.js";

/** Longer values make a text area slow, so only their beginning is shown. */
const EDIT_BYTES_MAX = 128 << 10;
const PREVIEW_BYTES = 4096;
const HISTORY_PREVIEW_BYTES = 512;
const VERBATIM = { autocomplete: "off", autocapitalize: "off", autocorrect: "off", spellcheck: false };
const CONFLICT = "Conflict: the key has changed or expired since you opened it, so nothing was written. Copy your changes, and choose Reload.";

export const button = (id, text, onclick) => Object.assign(el("button", { id, type: "button" }, text), { onclick });
export const input = (id, value) => el("input", { id, value, ...VERBATIM });
export const labelled = (text, control) => el("label", {}, small(text), control);
export const say = (node, textContent = "", className = "") => Object.assign(node, { textContent, className });

function facts({ bytes: { length }, version, ttl }) {
  const fact = (name, text) => el("div", {}, small(name), text);
  const expiry = ttl ? `${new Date(Date.now() + ttl * 1000).toLocaleString()} (in ${span(ttl)})` : "never";
  return el("div", { class: "row facts" }, fact("Version", version),
    fact("Size", length < 1024 ? size(length) : `${size(length)} (${digits(length)} bytes)`), fact("Expires", expiry));
}

/** Shows a value or a deletion. A value that has not expired gets a button if there is an `onclick`. */
function historyItem(entry, onclick) {
  const { time, version, bytes, deleted } = entry;
  const head = (what) => small(`${time} · ${version} · ${what}`);
  if (deleted) return el("li", {}, head("deleted"));
  const isLive = !hasExpired(entry);
  return el("li", {}, head(isLive ? size(bytes.length) : "expired"), el("pre", {}, preview(bytes, HISTORY_PREVIEW_BYTES)),
    isLive && onclick && Object.assign(el("button", {}, "Put back"), { onclick }));
}

/** A text area with a choice of notation. Changing the notation never changes the bytes. */
class ValueField {
  area = el("textarea", { id: "value", rows: 12, ...VERBATIM });
  select = el("select", { id: "notation" }, NOTATIONS.map((it) => el("option", {}, it.name)));

  constructor(original) {
    this.original = original;
    this.select.onfocus = () => this.#offerNotations();
    this.#show(original, NOTATIONS.find((it) => it.show(original) !== undefined));
  }

  /** Disables the notations that cannot show the value, so that the arrow keys skip them. */
  #offerNotations() {
    try {
      const bytes = this.bytes();
      NOTATIONS.forEach((it, at) => (this.select.options[at].disabled = it !== this.notation && it.show(bytes) === undefined));
    } catch {
      // Choosing a notation reports the malformed value.
    }
  }

  #show(bytes, notation) {
    const text = notation.show(bytes);
    if (text === undefined) throw new Error(`The notation "${notation.name}" would change this value.`);
    [this.area.value, this.notation, this.select.value] = [text, notation, notation.name];
  }

  bytes() {
    return this.notation.parse(this.area.value);
  }

  changeNotation() {
    const wanted = NOTATIONS[this.select.selectedIndex];
    this.select.value = this.notation.name;
    this.#show(this.bytes(), wanted);
  }

  isChanged() {
    return this.area.value !== this.notation.show(this.original);
  }
}

export class Editor {
  #form = el("div", {});
  #message = el("p", { id: "outcome", role: "status" });
  element = el("div", { id: "editor", tabindex: -1, role: "group", "aria-label": "Key" }, this.#form, this.#message);
  #field;
  #isWriting = false;
  /** Counts the views, so that a late response does not replace a newer one. */
  #views = 0;

  /** `mayWrite` is a promise. `onWrite` is called after each write, and `onClose` to take over the focus. */
  constructor({ mayWrite, onWrite, onClose }) {
    Object.assign(this, { mayWrite, onWrite, onClose });
    this.element.onkeydown = (event) => {
      if (event.key === "Escape" && !event.isComposing) this.#close();
      if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) this.#form.querySelector("#save")?.click();
    };
  }

  hasDraft() {
    return this.#field?.isChanged();
  }

  /** Empties the editor, unless a write is running or the user keeps a draft. Returns true if it did. */
  #clear() {
    if (this.#isWriting || (this.hasDraft() && !confirm("Discard your changes?"))) return false;
    this.#views++;
    this.#field = undefined;
    this.#form.replaceChildren();
    say(this.#message);
    return true;
  }

  #close(outcome) {
    if (!this.#clear()) return;
    say(this.#message, outcome, "good");
    this.onClose();
  }

  /** Shows a key. `outcome` describes the write that preceded this. */
  async open(key, outcome = "") {
    if (!this.#clear()) return;
    const view = this.#views;
    say(this.#message, "Reading …");
    this.element.focus();
    try {
      const [row, mayWrite] = await Promise.all([readKey(key), this.mayWrite]);
      if (view !== this.#views) return;
      this.#showRow(row, mayWrite);
      say(this.#message, `${outcome} ${row.warning ?? ""}`.trim(), row.warning ? "warn" : "good");
    } catch (error) {
      const why = error.code === "not_found" ? `${showKey(key)} has been deleted or has expired.` : error.message;
      if (view === this.#views) say(this.#message, `${outcome} ${why}`, "bad");
    }
  }

  #showRow(row, mayWrite) {
    const isShort = row.bytes.length <= EDIT_BYTES_MAX;
    const value = isShort ? this.#valueField(row.bytes, mayWrite) : [el("pre", { tabindex: 0 }, preview(row.bytes, PREVIEW_BYTES)),
      small(`This is only the beginning. For values above ${size(EDIT_BYTES_MAX)}, use kvstore get and kvstore put.`)];
    this.#show([el("h3", {}, showKey(row.key)), facts(row), ...value], [
      mayWrite && isShort && button("save", "Save", () => this.#save(row)),
      mayWrite && button("delete", "Delete", () => this.#delete(row)),
      button("history", "History", () => this.openHistory(row.key)),
      button("reload", "Reload", () => this.open(row.key))]);
  }

  /** Shows one page of a key's history. `newest` is the first entry of the earlier pages. */
  async openHistory(key, cursor, newest) {
    if (!this.#clear()) return;
    const view = this.#views;
    say(this.#message, "Reading …");
    this.element.focus();
    try {
      const [{ entries, next }, mayWrite] = await Promise.all([listHistory(key, cursor), this.mayWrite]);
      if (view !== this.#views) return;
      newest ??= entries[0];
      const items = entries.map((it) => historyItem(it, mayWrite && it !== newest && (() => this.#putBack(key, it, newest))));
      this.#show([el("h3", {}, showKey(key)), el("ul", { id: "changes", "aria-label": "History" }, items)], [
        next && button("older", "Older", () => this.openHistory(key, next, newest)),
        button("reload", "Reload", () => this.openHistory(key))]);
      say(this.#message, next ? "" : "History has no earlier writes of this key.");
    } catch (error) {
      if (view === this.#views) say(this.#message, error.message, "bad");
    }
  }

  async #putBack(key, entry, newest) {
    const conflict = "Conflict: the key has changed since this list was read, so nothing was written. Choose Reload.";
    if (!confirm(`Put back the value that ${showKey(key)} had at ${entry.time}?`)) return;
    if (await this.#write(() => putBack(key, entry, newest), conflict)) this.open(key, "Put back.");
  }

  /** Shows the form for a new key that begins with `prefix`. */
  create(prefix) {
    if (!this.#clear()) return;
    const [name, ttl] = [input("name", showKey(prefix)), input("ttl", "")];
    const save = async () => {
      let key;
      const write = () => createKey((key = parseKey(name.value)), this.#field.bytes(), ttl.value.trim());
      if (await this.#write(write, "Conflict: this key exists already, so nothing was written.")) this.open(key, "Created.");
    };
    const head = el("div", { class: "row" }, labelled("New key", name), labelled("Optional TTL, as 30m", ttl));
    this.#show([head, ...this.#valueField(new Uint8Array(), true)], [button("save", "Create", save)]);
    name.focus();
    name.setSelectionRange(name.value.length, name.value.length);
  }

  #show(parts, buttons) {
    this.#form.replaceChildren(...parts, el("div", { class: "row" }, buttons, button("close", "Close", () => this.#close())));
    this.element.scrollIntoView({ block: "nearest" });
  }

  #valueField(bytes, mayWrite) {
    const field = (this.#field = new ValueField(bytes));
    field.area.readOnly = !mayWrite;
    field.select.onchange = () => {
      try {
        field.changeNotation();
        say(this.#message);
      } catch (error) {
        say(this.#message, error.message, "bad");
      }
    };
    return [labelled("Value", field.area), labelled("Notation", field.select)];
  }

  async #save(row) {
    if (!this.hasDraft()) say(this.#message, "Nothing has changed.");
    else if (await this.#write(() => updateKey(row, this.#field.bytes()), CONFLICT)) this.open(row.key, "Saved.");
  }

  async #delete(row) {
    const name = showKey(row.key);
    if (confirm(`Delete ${name}?`) && (await this.#write(() => deleteKey(row), CONFLICT))) this.#close(`Deleted ${name}.`);
  }

  /** Runs one write at a time, and resolves to true if it was applied. After a failure, the draft stays. */
  async #write(write, conflict) {
    if (this.#isWriting) return false;
    this.#setWriting(true);
    say(this.#message, "Writing …");
    try {
      await write();
      this.#field = undefined;
      await this.onWrite();
      return true;
    } catch (error) {
      say(this.#message, error.status === 412 ? conflict : error.message, "bad").scrollIntoView({ block: "nearest" });
      return false;
    } finally {
      this.#setWriting(false);
    }
  }

  /** Text that was typed during a write would be lost, so the value is read-only meanwhile. */
  #setWriting(isWriting) {
    this.#isWriting = isWriting;
    if (this.#field) this.#field.area.readOnly = isWriting;
  }
}
