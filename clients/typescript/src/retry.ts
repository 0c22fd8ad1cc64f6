// The retry policy: attempts, timeouts and backoff.

import { setTimeout } from "node:timers/promises";

export interface RetryPolicy {
  /** Maximum number of attempts, including the first. Default: 40. */
  attemptsMax: number;
  /** The time after which the next node is tried. Default: 10 seconds. */
  attemptTimeoutMs: number;
  /** Backoff before the first retry. It doubles with each retry. Default: 25 ms. */
  backoffMinMs: number;
  /** Upper bound on the backoff. Default: 1 second. */
  backoffMaxMs: number;
  /** Upper bound on a delay that a node requests. Default: 5 seconds. */
  retryAfterMaxMs: number;
}

export const DEFAULT_POLICY: RetryPolicy = {
  attemptsMax: 40,
  attemptTimeoutMs: 10_000,
  backoffMinMs: 25,
  backoffMaxMs: 1000,
  retryAfterMaxMs: 5000,
};

/** Returns the delay after an attempt, counted from 1. `random` (0 to 1) scales it to between 50% and 100%. */
export function backoffMs(policy: RetryPolicy, attempt: number, retryAfterMs = 0, random = Math.random()): number {
  const whole = Math.min(policy.backoffMinMs * 2 ** Math.min(attempt - 1, 16), policy.backoffMaxMs);
  return Math.max(whole * (0.5 + random / 2), Math.min(retryAfterMs, policy.retryAfterMaxMs));
}

/** Waits, and rejects with the reason of the signal if it is aborted. */
export async function sleep(delayMs: number, signal?: AbortSignal): Promise<void> {
  await setTimeout(delayMs, undefined, { signal }).catch(() => signal?.throwIfAborted());
}
