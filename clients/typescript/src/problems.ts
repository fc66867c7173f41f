// The failures that `getOrLoad` reports instead of throwing them.

import type { Key } from './options.js';

/** The shortest time between two warnings of one kind. */
const LOG_INTERVAL_MS = 10_000;

export type CacheProblemKind = 'read_failed' | 'undecodable' | 'not_stored' | 'slow_load' | 'settings_lost';

/** A failure of a cache that the caller did not get as an error. */
export interface CacheProblem {
  readonly kind: CacheProblemKind;
  readonly bucket: string;
  /** `undefined` if the problem concerns the whole bucket. */
  readonly key: Key | undefined;
  readonly cause: unknown;
}

/** Passes problems to the application's hook, or else to the console. */
export class Reporter {
  readonly #hook: (problem: CacheProblem) => unknown;
  readonly #quietUntil = new Map<CacheProblemKind, number>();

  constructor(hook?: (problem: CacheProblem) => unknown) {
    if (hook !== undefined && typeof hook !== 'function') {
      throw new TypeError(`onCacheProblem must be a function, got ${typeof hook}`);
    }
    this.#hook = hook ?? ((problem) => this.#log(problem));
  }

  report(problem: CacheProblem): void {
    // This catches the failures of a synchronous and of an asynchronous hook.
    new Promise((resolve) => resolve(this.#hook(problem))).catch((error: unknown) => {
      console.error('quorate: onCacheProblem failed:', error);
    });
  }

  #log({ kind, bucket, cause }: CacheProblem): void {
    const now = performance.now();
    if (now < (this.#quietUntil.get(kind) ?? 0)) return;
    this.#quietUntil.set(kind, now + LOG_INTERVAL_MS);
    console.warn(`quorate: ${kind} in bucket ${bucket}: ${String(cause)}`);
  }
}
