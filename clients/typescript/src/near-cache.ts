// The state of a client's near cache.
//
// A miss registers a `Fetch`, for which concurrent readers wait. A write or a reported change removes the key, fetch
// included, so a read that overlapped it cannot fill the cache. Writes and misses share floor tokens, so the next miss
// cannot get an older value from a lagging replica either. A reset ends the `Epoch` of a bucket's entries and fetches.

import { checked } from './checks.js';
import type { Nodes } from './failover.js';
import { type Epoch, Table } from './near-table.js';
import type { Level, NearCacheOptions } from './options.js';
import { Floors } from './session.js';
import { Subscription } from './subscription.js';
import { checkDuration, sleep } from './time.js';

/** Each subscription takes a connection. Further buckets rely on `maxStalenessMs`. */
const MAX_SUBSCRIPTIONS = 64;
/** The longest time for which the first miss in a bucket waits for its subscription. */
const MAX_SUBSCRIBE_WAIT_MS = 250;
/** The longest time for which hits keep the event loop from its other work. */
const MAX_BUSY_MS = 10;

/** Returns whether a near cache answers reads at this level. */
export const isSingleReplica = (level: Level | undefined): boolean => ['one', 'local_one', '1'].includes(`${level}`);

export class NearCache {
  readonly table: Table;
  readonly floors = new Floors();
  readonly maxStalenessMs: number;
  isClosed = false;
  readonly #subscriptions = new Map<string, Subscription>();
  #busy: { since: number; ended: Promise<void> } | undefined;

  constructor(
    private readonly nodes: Nodes,
    options: NearCacheOptions,
  ) {
    if (typeof options !== 'object' || !options) throw new TypeError('nearCache must be { maxBytes, maxStalenessMs }');
    const { maxBytes, maxStalenessMs } = checked(options, ['maxBytes', 'maxStalenessMs']);
    if (!Number.isSafeInteger(maxBytes) || maxBytes < 1) {
      throw new RangeError(`nearCache.maxBytes must be a positive integer, got ${maxBytes}`);
    }
    this.maxStalenessMs = checkDuration('nearCache.maxStalenessMs', maxStalenessMs);
    this.table = new Table(maxBytes);
  }

  close(): void {
    this.isClosed = true;
    for (const subscription of this.#subscriptions.values()) subscription.stop();
  }

  /** Waits for the event loop if it is overdue. A loop of hits would otherwise keep the subscriptions from running. */
  async yieldIfBusy(): Promise<void> {
    this.#busy ??= { since: performance.now(), ended: sleep(0).then(() => (this.#busy = undefined)) };
    if (performance.now() - this.#busy.since > MAX_BUSY_MS) await this.#busy.ended;
  }

  /** Subscribes to a bucket if needed. A subscription starts with a reset, so this waits briefly for that. */
  async epoch(bucket: string, maxWaitMs: number): Promise<Epoch> {
    const subscription = this.#subscriptions.get(bucket) ?? this.#subscribe(bucket);
    if (!subscription) return { isCurrent: true };
    subscription.lastMiss = performance.now();
    await subscription.started.wait(Math.min(maxWaitMs, MAX_SUBSCRIBE_WAIT_MS));
    // Later misses do not wait again.
    subscription.started.open();
    return subscription.epoch;
  }

  #subscribe(bucket: string): Subscription | undefined {
    if (this.isClosed || this.#subscriptions.size >= MAX_SUBSCRIPTIONS) return undefined;
    const subscription = new Subscription(this.nodes, this.table, bucket);
    const end = () => {
      subscription.epoch.isCurrent = false;
      this.#subscriptions.delete(bucket);
      subscription.started.open();
    };
    this.#subscriptions.set(bucket, subscription);
    subscription.run(this.maxStalenessMs).then(end, end);
    return subscription;
  }
}
