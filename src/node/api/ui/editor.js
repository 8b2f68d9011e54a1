// The part of the key browser that shows, creates, edits and deletes one key.

import { digits, el, localTime, size, small, span } from "./helpers.js";
import { NOTATIONS, beginning, notationOf, parseKey, showKey } from "./notation.js";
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

const heading = (key) => el("h3", {}, showKey(key));

function facts({ bytes: { length }, version, ttl }) {
  const fact = (name, text) => el("div", {}, small(name), text);
  const expiry = ttl ? `${localTime(Date.now() + ttl * 1000)} (in ${span(ttl)})` : "never";
  return el("div", { class: "row facts" }, fact("Version", version),
    fact("Size", length < 1024 ? size(length) : `${size(length)} (${digits(length)} bytes)`), fact("Expires", expiry));
}

function download(bytes) {
  const href = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  el("a", { href, download: "value.bin" }).click();
  URL.revokeObjectURL(href);
}

/** Shows up to `length` bytes of a value for reading. If that cuts it, a button shows or downloads all of it. */
function preview(bytes, length) {
  const shown = beginning(bytes, length);
  const notation = notationOf(shown);
  const text = el("pre", { tabindex: 0 }, notation.show(shown));
  const element = el("div", { class: "preview" }, text, notation !== NOTATIONS[0] && small(notation.name));
  if (shown.length === bytes.length) return element;
  const isShort = bytes.length <= EDIT_BYTES_MAX;
  const whole = el("button", { class: "whole" }, isShort ? "Show all" : "Download");
  whole.onclick = () => {
    if (!isShort) return download(bytes);
    const all = preview(bytes, bytes.length);
    element.replaceWith(all);
    all.firstChild.focus();
  };
  text.append("…");
  element.append(el("div", { class: "row" }, small(`These are the first ${digits(shown.length)} of ${digits(bytes.length)} bytes.`), whole));
  return element;
}

/** Shows a value or a deletion. A value that has not expired gets a button if there is an `onclick`. */
function historyItem(entry, onclick) {
  const { time, version, bytes, deleted, ends } = entry;
  const head = (...words) => small([localTime(time), version, ...words].filter(Boolean).join(" · "));
  if (deleted) return el("li", {}, head("deleted"));
  const isLive = !hasExpired(entry);
  return el("li", {}, head(size(bytes.length), ends && `${isLive ? "expires" : "expired"} ${localTime(ends)}`),
    preview(bytes, HISTORY_PREVIEW_BYTES), isLive && onclick && Object.assign(el("button", { class: "put-back" }, "Put back"), { onclick }));
}

/** Returns what stands below a page of history. */
function historyNote(entries, isFirstPage, isLastPage) {
  if (!isLastPage) return entries.length ? "" : "This page has no writes, but older ones may.";
  if (entries.length) return "The list ends with the oldest write that history has kept.";
  return isFirstPage ? "History has no writes of this key." : "History has no older writes of this key.";
}

/** A text area with a choice of notation. Changing the notation never changes the bytes. */
class ValueField {
  area = el("textarea", { id: "value", rows: 12, ...VERBATIM });
  select = el("select", { id: "notation" }, NOTATIONS.map((it) => el("option", {}, it.name)));

  constructor(original) {
    this.original = original;
    this.select.onfocus = () => this.#offerNotations();
    this.#show(original, notationOf(original));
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
  /** The fields for the name and the TTL of a new key. */
  #inputs = [];
  #isWriting = false;
  /** Counts the views, so that a late response does not replace a newer one. */
  #views = 0;
  /** The `key` that is shown, if any, and whether its `history` is. */
  view = {};

  constructor() {
    this.element.oninput = () => say(this.#message);
    this.element.onkeydown = (event) => {
      if (event.key === "Escape" && !event.isComposing) this.#close();
      // Enter submits from a one-line field, unless it is still held down on the button that has opened the form.
      const submits = event.ctrlKey || event.metaKey || (this.#inputs.includes(event.target) && !event.repeat);
      if (event.key === "Enter" && submits && !event.isComposing) this.#form.querySelector("#save:not([hidden])")?.click();
    };
  }

  /**
   * Connects the editor to a key browser. `mayWrite` is a promise. `onWrite` is called after each write, `onView` when
   * `view` changes, and `onClose` to take over the focus.
   */
  attach({ mayWrite, onWrite, onView, onClose }) {
    Object.assign(this, { mayWrite, onWrite, onView, onClose });
    if (this.hasDraft()) mayWrite.then((may) => mayWrite === this.mayWrite && this.#fitDraftTo(may));
  }

  /** Shows a draft, which was typed under an earlier token, with the rights of the current one. */
  #fitDraftTo(mayWrite) {
    for (const it of this.#form.querySelectorAll("#save, #delete")) it.hidden = !mayWrite;
    say(this.#message, mayWrite ? "" : "This token may only read. Your text is kept if you change the token.", "note");
  }

  hasDraft() {
    return this.#field?.isChanged() || this.#inputs.some((it) => it.value !== it.defaultValue);
  }

  #forgetDraft() {
    this.#field = undefined;
    this.#inputs = [];
  }

  /** Empties the editor for `view`, unless a write is running or the user keeps a draft. Returns true if it did. */
  #switchTo(view) {
    if (this.#isWriting || (this.hasDraft() && !confirm("Discard your changes?"))) return false;
    this.#views++;
    this.#forgetDraft();
    this.#form.replaceChildren();
    say(this.#message);
    this.view = view;
    this.onView();
    return true;
  }

  /** Shows a view, unless it is shown already. */
  goTo({ key, history }) {
    if (key === this.view.key && history === this.view.history) return;
    if (!key) this.#close();
    else if (history) this.openHistory(key);
    else this.open(key);
  }

  #close(outcome) {
    if (!this.#switchTo({})) return;
    say(this.#message, outcome, "good");
    this.onClose();
  }

  /** Shows a key. `outcome` describes the write that preceded this. */
  async open(key, outcome = "") {
    if (!this.#switchTo({ key })) return;
    const view = this.#views;
    const ways = [button("history", "History", () => this.openHistory(key)), button("reload", "Reload", () => this.open(key))];
    say(this.#message, "Reading …");
    this.element.focus();
    try {
      const [row, mayWrite] = await Promise.all([readKey(key), this.mayWrite]);
      if (view !== this.#views) return;
      this.#showRow(row, mayWrite, ways);
      say(this.#message, `${outcome} ${row.warning ?? ""}`.trim(), row.warning ? "warn" : "good");
    } catch (error) {
      if (view !== this.#views) return;
      this.#show([heading(key)], ways);
      const problem = error.code === "not_found" ? "This key has no value." : error.message;
      say(this.#message, `${outcome} ${problem} ${error.warning ?? ""}`.trim(), error.warning ? "warn" : "bad");
    }
  }

  /** `ways` are the buttons that lead to other views. */
  #showRow(row, mayWrite, ways) {
    const isShort = row.bytes.length <= EDIT_BYTES_MAX;
    const value = isShort ? this.#valueField(row.bytes, mayWrite) : [preview(row.bytes, PREVIEW_BYTES),
      small(`To change a value above ${size(EDIT_BYTES_MAX)}, use kvstore put.`)];
    this.#show([heading(row.key), facts(row), ...value], [
      mayWrite && isShort && button("save", "Save", () => this.#save(row)),
      mayWrite && button("delete", "Delete", () => this.#delete(row)),
      ...ways]);
  }

  /** Shows one page of a key's history. `newest` is the first entry of the earlier pages. */
  async openHistory(key, cursor, newest) {
    if (!this.#switchTo({ key, history: true })) return;
    const view = this.#views;
    const ways = [button("current", "Current value", () => this.open(key)), button("reload", "Reload", () => this.openHistory(key))];
    say(this.#message, "Reading …");
    this.element.focus();
    try {
      const [{ entries, next }, mayWrite] = await Promise.all([listHistory(key, cursor), this.mayWrite]);
      if (view !== this.#views) return;
      newest ??= entries[0];
      const items = entries.map((it) => historyItem(it, mayWrite && it !== newest && (() => this.#putBack(key, it, newest))));
      const older = next && button("older", "Older", () => this.openHistory(key, next, newest));
      this.#show([heading(key), el("ul", { id: "changes", "aria-label": "History" }, items)], [older, ...ways]);
      say(this.#message, historyNote(entries, !cursor, !next));
    } catch (error) {
      if (view !== this.#views) return;
      this.#show([heading(key)], ways);
      say(this.#message, error.message, "bad");
    }
  }

  async #putBack(key, entry, newest) {
    const conflict = "Conflict: the key has changed since this list was read, so nothing was written. Choose Reload.";
    const expiry = entry.ends ? ` The key then expires at ${localTime(entry.ends)}.` : "";
    if (!confirm(`Put back the value that ${showKey(key)} had at ${localTime(entry.time)}?${expiry}`)) return;
    if (await this.#write(() => putBack(key, entry, newest), conflict)) this.open(key, "Put back.");
  }

  /** Shows the form for a new key that begins with `prefix`. */
  create(prefix) {
    if (!this.#switchTo({})) return;
    const [name, ttl] = [input("name", showKey(prefix)), input("ttl", "")];
    this.#inputs = [name, ttl];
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
      this.#forgetDraft();
      await this.onWrite();
      return true;
    } catch (error) {
      say(this.#message, error.status === 412 ? conflict : error.message, "bad").scrollIntoView({ block: "nearest" });
      return false;
    } finally {
      this.#setWriting(false);
    }
  }

  /** Text that was typed during a write would be lost, so the fields are read-only meanwhile. */
  #setWriting(isWriting) {
    this.#isWriting = isWriting;
    if (this.#field) this.#field.area.readOnly = isWriting;
    for (const field of this.#inputs) field.readOnly = isWriting;
  }
}
