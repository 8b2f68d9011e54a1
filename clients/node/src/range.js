// The keys of a scan, and the parameters that ask for a page of them.

import { checkedKey, target } from "./encoding.js";

/** @import { ScanOptions } from "./api.js" */

// A node accepts a query of 16 KiB, of which a cursor takes up to 5.4 KiB.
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
   * Returns the parameters of a page. If the bounds are too long for a query, the page may run past the range.
   * @param {string | undefined} cursor
   */
  query(cursor) {
    /** @type {Record<string, string | undefined>} */
    const query = { prefix: this.prefix, start: this.start || undefined, end: this.end || undefined, cursor };
    const [first, last] = this.reverse ? ["end", "start"] : ["start", "end"];
    if (this.reverse) {
      query.reverse = "true";
    }
    if (!fits(this.prefix + this.start + this.end)) {
      query[last] = undefined;
    }
    if (cursor !== undefined) {
      query.prefix = shortened(this.prefix);
      query[first] = undefined;
    }
    return query;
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

/** @type {(text: string) => boolean} */
function fits(text) {
  return target("", { text }).length <= ENCODED_RANGE_MAX;
}

/**
 * Returns as much of a prefix as fits into a query beside a cursor.
 * @type {(prefix: string) => string}
 */
function shortened(prefix) {
  const characters = [...prefix];
  while (!fits(characters.join(""))) {
    characters.pop();
  }
  return characters.join("");
}
