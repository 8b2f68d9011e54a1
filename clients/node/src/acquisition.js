// The work of taking a lock.

import { ConditionFailed, Unavailable, UnknownOutcome } from "./errors.js";
import { Instant } from "./instant.js";
import { Lease } from "./lease.js";
import { afterWait } from "./turns.js";
import { FIRST_PAUSE_MS, LONGEST_PAUSE_MS, onAbort, sleep } from "./waiting.js";
import { watch } from "./watch.js";

/** @import { Client } from "./api.js" */
/** @import { Claim } from "./claim.js" */
/** @import { Cluster } from "./cluster.js" */

// An acquisition fails after this many writes in a row that were confirmed too late to be of use.
const LATE_GRANTS_MAX = 5;

export class Acquisition {
  /** True once a write may have been applied. */
  #mayHold = false;
  /** The last write, which goes on after an abort. Only after its answer can a read tell whether it took the key. */
  #writing = Promise.resolve();
  /** This bounds the pause before the next write. It grows while the writes make no progress. */
  #backoffMs = 0;
  /** The last version that was found with the value of somebody else. */
  #otherVersion = "";
  #client;
  #cluster;
  #claim;
  #waits;
  #turn;
  #closing;
  #signal;

  /**
   * @param {Client} client @param {Cluster} cluster @param {Claim} claim
   * @param {{ waits: boolean, signal: AbortSignal | undefined }} options
   */
  constructor(client, cluster, claim, { waits, signal }) {
    this.#client = client;
    this.#cluster = cluster;
    this.#claim = claim;
    this.#waits = waits;
    this.#turn = cluster.turns.next(claim.key);
    this.#closing = cluster.closing;
    this.#signal = AbortSignal.any(signal === undefined ? [this.#closing] : [this.#closing, signal]);
  }

  /** Returns the lease, or nothing if somebody else holds the key and the caller does not wait. */
  async run() {
    let sentAt;
    try {
      sentAt = await this.#take();
      return sentAt && new Lease(this.#claim, sentAt, this.#closing, () => this.#release());
    } catch (error) {
      throw this.#signal.aborted ? this.#signal.reason : error;
    } finally {
      if (sentAt === undefined) {
        // If this fails, the key expires.
        this.#abandon().catch(() => {});
      }
    }
  }

  /** Returns when the write that has taken the key was sent. */
  async #take() {
    for (let lateGrants = 0; lateGrants < LATE_GRANTS_MAX; ) {
      await this.#pause();
      const sentAt = new Instant();
      try {
        await this.#write();
        if (sentAt.ageMs < this.#claim.schedule.renewAfterMs) {
          return sentAt;
        }
        lateGrants += 1;
      } catch (error) {
        lateGrants = 0;
        if (!(await this.#mayTryAgain(error).catch((outage) => this.#outlasts(outage)))) {
          return undefined;
        }
      }
    }
    throw new Unavailable("the nodes answer too slowly for the lease; use a longer one");
  }

  async #pause() {
    const yieldMs = this.#waits && this.#claim.version === undefined ? this.#turn.yieldMs : 0;
    const pauseMs = yieldMs + Math.random() * this.#backoffMs;
    if (pauseMs > 0) {
      await sleep(pauseMs, this.#signal);
    }
    this.#signal.throwIfAborted();
    this.#backoffMs = Math.min(Math.max(2 * this.#backoffMs, FIRST_PAUSE_MS), LONGEST_PAUSE_MS);
  }

  #write() {
    const { key, value, version, schedule } = this.#claim;
    const condition = version === undefined ? "absent" : `present,${version}`;
    const { promise, resolve, reject } = Promise.withResolvers();
    this.#writing = this.#client.put(key, value, { condition, ttl: schedule.ttl }).then(
      (written) => {
        this.#mayHold = true;
        this.#claim.version = written;
        resolve(written);
      },
      (error) => {
        this.#mayHold ||= error instanceof UnknownOutcome;
        reject(error);
      },
    );
    return onAbort(promise, this.#signal, () => reject(this.#signal.reason));
  }

  /**
   * Finds out who holds the key, and waits if that is somebody else. If it is an earlier write of this acquisition, its
   * time is unknown, so the key must be written again.
   * @param {unknown} error That of the write.
   */
  async #mayTryAgain(error) {
    if (!(error instanceof ConditionFailed || error instanceof UnknownOutcome)) {
      throw error;
    }
    const row = await this.#claim.read(this.#client, this.#signal);
    if (row === undefined || this.#claim.version !== undefined) {
      return true;
    }
    if (this.#waits) {
      await this.#waitForRelease(row.version);
    }
    return this.#waits;
  }

  /**
   * Returns true if the caller waits through this error, and otherwise throws it.
   * @param {unknown} error
   */
  #outlasts(error) {
    if (!(this.#waits && error instanceof Unavailable)) {
      throw error;
    }
    this.#cluster.checkCertificates();
    return true;
  }

  /** @param {string} version That of the holder's value. */
  async #waitForRelease(version) {
    // A watch ends at once on a replica that has missed the holder's write. Only then is there a reason to pause.
    if (version !== this.#otherVersion) {
      this.#otherVersion = version;
      this.#backoffMs = 0;
    }
    this.#turn = afterWait(this.#turn);
    let isPresent = false;
    for await (const line of watch(this.#cluster, { key: this.#claim.key }, this.#signal, {})) {
      if (line.deleted || (line.state === "end" && !isPresent)) {
        return;
      }
      isPresent = line.row !== undefined || (isPresent && line.state !== "begin");
    }
  }

  async #abandon() {
    await this.#writing;
    if (this.#mayHold) {
      await this.#claim.delete(this.#closing);
    }
  }

  async #release() {
    const startedAt = performance.now();
    await this.#claim.delete(this.#cluster.closing);
    this.#cluster.turns.noteRelease(this.#claim.key, this.#turn, performance.now() - startedAt);
  }
}
