// The polls of a bucket's invalidations for a near cache.

import { type Reply, required } from './decode.js';
import { RequestError } from './errors.js';
import type { Nodes } from './failover.js';
import type { Epoch, Table } from './near-table.js';
import { backoff, Latch, sleep } from './time.js';

/** The time for which a node holds a poll. A frozen node goes unnoticed for as long. */
const WAIT_MS = 5000;
/** The time limit of a poll beyond its wait. It covers a node that passes the poll on. */
const TIMEOUT_MS = 5000;
/** The pause between two polls, in which the changes of a busy bucket collect into one response. */
const BATCH_DELAY_MS = 4;
/** The pause after an error that is not transient, such as a rejected token. */
const REJECTED_DELAY_MS = 10_000;

function decode({ body }: Reply): { keys: string[]; reset: boolean; cursor: string } {
  const page = JSON.parse(body) as { keys_b64: string[]; reset?: boolean; cursor?: string };
  return { keys: [...page.keys_b64], reset: required('reset', page.reset), cursor: required('cursor', page.cursor) };
}

export class Subscription {
  epoch: Epoch = { isCurrent: true };
  /** Opens once the first poll has ended. */
  readonly started = new Latch();
  lastMiss = performance.now();
  readonly #stop = new AbortController();

  constructor(
    private readonly nodes: Nodes,
    private readonly table: Table,
    private readonly bucket: string,
  ) {}

  /** Polls until all entries of the bucket have expired. Rejects if it is stopped. */
  async run(maxStalenessMs: number): Promise<void> {
    let cursor: string | undefined;
    let failures = 0;
    while (performance.now() < this.lastMiss + maxStalenessMs + WAIT_MS) {
      let pause = BATCH_DELAY_MS;
      try {
        cursor = await this.#poll(cursor);
        failures = 0;
      } catch (error) {
        if (!(error instanceof RequestError)) throw error;
        // The next response is then a reset. Until it arrives, the entries bridge the outage.
        cursor = undefined;
        pause += error.isTransient ? error.retryAfterMs + backoff(++failures) : REJECTED_DELAY_MS;
      }
      this.started.open();
      await sleep(pause, this.#stop.signal);
    }
  }

  stop(): void {
    this.#stop.abort();
  }

  async #poll(cursor: string | undefined): Promise<string> {
    const path = `/v1/buckets/${this.bucket}/invalidations`;
    const request = { method: 'GET', path, query: { cursor }, waitMs: cursor ? WAIT_MS : 0, omitsTimeout: true };
    const options = { timeoutMs: TIMEOUT_MS, signal: this.#stop.signal };
    const page = await this.nodes.call({ ...request, isBackground: true }, decode, options);
    if (page.reset) {
      this.epoch.isCurrent = false;
      this.epoch = { isCurrent: true };
      this.table.counts.resets++;
    }
    for (const keyB64 of page.keys) {
      if (this.table.remove(`${this.bucket}/${keyB64}`)) this.table.counts.invalidations++;
    }
    return page.cursor;
  }
}
