// The state with which a client works around a failing cache.

import { isOutage, NotAppliedError } from './errors.js';
import type { BucketSettings } from './options.js';
import type { Reporter } from './problems.js';
import { SharedLoads } from './shared-loads.js';

/** A request that fails sooner costs its caller too little to avoid it. */
const SLOW_FAILURE_MS = 100;
/** The pause after a background job, before the next may start. */
const JOB_DELAY_MS = 1000;

export function notACacheError(bucket: string): NotAppliedError {
  const detail = `${bucket} is not a cache: it was deleted, or the cluster lost its settings; create it again`;
  return new NotAppliedError({ code: 'precondition_failed', detail, mayApply: false });
}

/** A background task of which at most one runs at a time. */
class Job {
  #nextStart = 0;

  /** Ignores a failure, because a later call tries again. */
  start(task: () => Promise<void>): void {
    if (performance.now() < this.#nextStart) return;
    this.#nextStart = Infinity;
    const end = () => (this.#nextStart = performance.now() + JOB_DELAY_MS);
    task().then(end, end);
  }
}

/** A circuit breaker, so that `getOrLoad` does not wait on every miss for a cluster that hangs. */
class Suspension {
  /** The error since which calls bypass the cache. */
  cause: unknown;
  readonly probe = new Job();
  #responses = 0;

  recordResponse(): void {
    this.#responses++;
    this.cause = undefined;
  }

  /** Suspends the cache if a request fails slowly, unless a response meanwhile shows that other keys work. */
  async observe<R>(request: Promise<R>): Promise<R> {
    const began = performance.now();
    const responses = this.#responses;
    try {
      return await request;
    } catch (error) {
      const isSlow = performance.now() - began >= SLOW_FAILURE_MS;
      if (isOutage(error) && isSlow && this.#responses === responses) this.cause = error;
      throw error;
    }
  }
}

/** The state of one bucket, shared by all handles of a client. */
export class CacheState {
  readonly loads = new SharedLoads();
  readonly suspension = new Suspension();
  readonly check = new Job();
  /** The settings that the client has given the bucket. */
  ensured: BucketSettings = {};
  /** If those make it a cache, a function that creates the cache again if it is gone. */
  restore: (() => Promise<void>) | undefined;

  constructor(readonly reporter: Reporter) {}
}
