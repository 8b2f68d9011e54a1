export { Client, unchanged } from "./client.js";
export { ConditionFailed, KvError, LeaseLost, Unavailable, UnknownOutcome } from "./errors.js";
