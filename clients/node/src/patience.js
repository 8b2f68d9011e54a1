// Learns the callers' deadline from those who give up, because a signal does not tell when it will abort.

// A call that is aborted sooner was not ended by a deadline.
const DEADLINE_MS_MIN = 100;
// A call may spend this share of its time in the queue. An overloaded node takes half of the deadline for its answers.
const QUEUE_SHARE = 0.25;
// A call that has lasted this many deadlines has a longer one.
const OUTLASTED = 1.25;
// The deadline is forgotten once nobody has given up for this many deadlines.
const REMEMBERED = 2;

export class Patience {
  #deadlineMs = 0;
  #learnedAt = 0;

  /** @param {number} startedAt The start of a call that has just been aborted. */
  recordAbort(startedAt) {
    const now = performance.now();
    if (now - startedAt >= DEADLINE_MS_MIN) {
      this.#deadlineMs = now - startedAt;
      this.#learnedAt = now;
    }
  }

  /**
   * Returns how long a call whose turn has come must stay unsent. If the queue has taken too much of its time, the node
   * would work for a caller who leaves before the answer. The call then waits until it has proved patient.
   * @param {number} startedAt @param {number} queuedAt
   */
  delayMs(startedAt, queuedAt) {
    const now = performance.now();
    const leftMs = startedAt + this.#deadlineMs - queuedAt;
    const isKnown = now < this.#learnedAt + REMEMBERED * this.#deadlineMs;
    const isLate = isKnown && leftMs > 0 && now - queuedAt > QUEUE_SHARE * leftMs;
    return isLate ? Math.max(0, startedAt + OUTLASTED * this.#deadlineMs - now) : 0;
  }
}
