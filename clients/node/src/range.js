// The keys of a scan, and the parameters that ask for a page of them.

import { checkedKey, encoded } from "./encoding.js";

/** @import { ScanOptions } from "./api.js" */

// A node accepts a query of 16 KiB. This leaves room for the parameters that are not keys.
const ENCODED_KEYS_MAX = 16_000;
// A cursor takes up to 5.4 KiB of a query.
const ENCODED_RANGE_MAX = 10_000;

export class Range {
  /** @param {string} prefix @param {ScanOptions} options */
  constructor(prefix, { start = "", end = "", after = "", reverse = false }) {
    if (typeof reverse !== "boolean") {
      throw new TypeError("reverse must be true or false");
    }
    this.prefix = checkedKey(prefix);
    this.start = checkedKey(start);
    this.end = checkedKey(end);
    this.after = checkedKey(after);
    this.reverse = reverse;
    // A node knows only bounds that are included, so the first page may begin with the key `after`.
    if (!reverse && compare(after, start) > 0) {
      this.start = after;
    }
    if (reverse && after !== "" && (end === "" || compare(after, end) < 0)) {
      this.end = after;
    }
  }

  /**
   * Returns the parameters of a page. If the keys are too long for a query, the page may run past the range.
   * @param {string | undefined} cursor
   */
  query(cursor) {
    /** @type {Record<string, string | undefined>} */
    const query = { prefix: this.prefix, start: this.start || undefined, end: this.end || undefined, cursor };
    const [first, last] = this.reverse ? ["end", "start"] : ["start", "end"];
    if (this.reverse) {
      query.reverse = "true";
    }
    if (encodedLength(this.prefix + this.start + this.end) > ENCODED_RANGE_MAX) {
      query[last] = undefined;
    }
    if (cursor !== undefined) {
      query.prefix = shortened(this.prefix, ENCODED_RANGE_MAX);
      query[first] = undefined;
    } else if (this.#beginsAtPrefix(query[first] ?? "")) {
      query[first] = undefined;
    } else {
      query.prefix = shortened(this.prefix, ENCODED_KEYS_MAX - encodedLength(query[first] ?? ""));
    }
    return query;
  }

  /**
   * Says whether the first bound excludes no key with the prefix.
   * @param {string} first
   */
  #beginsAtPrefix(first) {
    const isBelow = compare(first, this.prefix) < 0;
    return first === "" || (!first.startsWith(this.prefix) && isBelow !== this.reverse);
  }

  /** @param {string} key */
  contains(key) {
    const isBefore = this.start !== "" && compare(key, this.start) < 0;
    const isAfter = this.end !== "" && compare(key, this.end) > 0;
    return key.startsWith(this.prefix) && !isBefore && !isAfter;
  }
}

/**
 * Compares keys in UTF-8, as a node does. JavaScript's operators compare UTF-16, which has another order.
 * @type {(a: string, b: string) => number}
 */
function compare(a, b) {
  return Buffer.compare(Buffer.from(a), Buffer.from(b));
}

/** @type {(text: string) => number} */
function encodedLength(text) {
  return encoded(text).length;
}

/**
 * Returns as much of a prefix as fits into this room in a query.
 * @type {(prefix: string, room: number) => string}
 */
function shortened(prefix, room) {
  let kept = "";
  for (const character of prefix) {
    room -= encodedLength(character);
    if (room < 0) {
      break;
    }
    kept += character;
  }
  return kept;
}
