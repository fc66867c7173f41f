// The entries of a near cache, and the reads in flight that may fill it.

import type { Moment } from './moment.js';
import type { ReadResult } from './results.js';
import { LATEST } from './session.js';
import { Latch } from './time.js';

/** Estimated bytes in the objects of an entry, a sibling and a metadata item, besides their contents. */
const ENTRY_OVERHEAD = 800;
const SIBLING_OVERHEAD = 700;
const META_OVERHEAD = 100;
/** An eviction frees this share of the cache, because finding the oldest key of a `Map` takes linear time. */
const EVICTED_SHARE = 1 / 32;

/** A period in which a bucket's subscription has missed no change. */
export interface Epoch {
  isCurrent: boolean;
}

/** A response. Its times are ages, in milliseconds since the read was sent. */
export class Cached {
  /** The time until which it is served despite a reset, because fetching it again has failed. */
  retryAt = -Infinity;
  /** The time until which a key without a value is known to be missing from its source too. */
  absentUntil = 0;
  /** Whether it was read since eviction last passed it. */
  isUsed = false;

  constructor(
    readonly result: ReadResult<Uint8Array>,
    readonly floor: string,
    readonly began: Moment,
    readonly freshUntil: number,
    /** The epoch in which the read was sent. */
    readonly epoch: Epoch,
  ) {}

  isExpired(): boolean {
    return this.began.elapsedMs() >= this.freshUntil;
  }

  isFresh(now: Moment): boolean {
    const age = now.since(this.began);
    return age < this.freshUntil && (this.epoch.isCurrent || age < this.retryAt);
  }

  /** Returns whether this is as new as a session requires. Only an equal token is known to be. */
  meets(floors: string[]): boolean {
    return floors.every((floor) => floor === this.floor && floor !== LATEST);
  }

  size(name: string): number {
    const { key, context, siblings } = this.result;
    let size = ENTRY_OVERHEAD + name.length + 2 * key.length + context.length + this.floor.length;
    for (const { data, contentType, meta } of siblings) {
      size += SIBLING_OVERHEAD + data.length + (contentType?.length ?? 0);
      for (const [name, value] of Object.entries(meta)) size += META_OVERHEAD + name.length + 2 * value.length;
    }
    return size;
  }
}

/** A read in flight, for which other readers of its key wait. */
export class Fetch {
  readonly done = new Latch();
  entry: Cached | undefined;
}

/** The usage of a near cache. Reads that bypass it are not counted. */
export interface NearCacheStats {
  /** Reads answered from memory, or by another read's request. */
  hits: number;
  /** Reads that fetched their key. */
  misses: number;
  entries: number;
  /** The size of the entries, including overhead. */
  bytes: number;
  /** Entries dropped because the cluster reported a change of their key. */
  invalidations: number;
  /** Times that all entries of a bucket were invalidated, including the start of each subscription. */
  resets: number;
}

/** Entries by object name, which is `BUCKET/KEY_B64`. The oldest are evicted first, unless they were read again. */
export class Table {
  readonly counts = { hits: 0, misses: 0, invalidations: 0, resets: 0 };
  readonly #entries = new Map<string, Cached>();
  readonly #fetches = new Map<string, Fetch>();
  #bytes = 0;

  constructor(private readonly maxBytes: number) {}

  stats(): NearCacheStats {
    return { ...this.counts, entries: this.#entries.size, bytes: this.#bytes };
  }

  entry(name: string): Cached | undefined {
    return this.#entries.get(name);
  }

  fetchInFlight(name: string): Fetch | undefined {
    return this.#fetches.get(name);
  }

  /** Registers a fetch, which the caller must `finish`. */
  begin(name: string): Fetch {
    const fetch = new Fetch();
    this.#fetches.set(name, fetch);
    this.counts.misses++;
    return fetch;
  }

  /** Stores a fetch's entry, unless the key was removed meanwhile, and wakes the readers that wait for it. */
  finish(name: string, fetch: Fetch): void {
    if (this.#fetches.get(name) === fetch) {
      this.#fetches.delete(name);
      if (fetch.entry) this.#store(name, fetch.entry);
    }
    fetch.done.open();
  }

  /** Drops an entry, and keeps a read in flight from filling it or being joined. Returns whether there was one. */
  remove(name: string): boolean {
    this.#fetches.delete(name);
    return this.#drop(name);
  }

  removeBucket(bucket: string): void {
    for (const name of [...this.#entries.keys(), ...this.#fetches.keys()]) {
      if (name.startsWith(`${bucket}/`)) this.remove(name);
    }
  }

  removeIfDifferent(name: string, etag: string | undefined): void {
    if (this.#entries.get(name)?.result.etag !== etag) this.#drop(name);
  }

  #store(name: string, entry: Cached): void {
    this.#drop(name);
    const size = entry.size(name);
    if (size > this.maxBytes || entry.isExpired()) return;
    if (this.#bytes + size > this.maxBytes) this.#evictTo(Math.max(this.maxBytes * (1 - EVICTED_SHARE) - size, 0));
    this.#entries.set(name, entry);
    this.#bytes += size;
  }

  #evictTo(bytes: number): void {
    for (const [name, entry] of this.#entries) {
      if (this.#bytes <= bytes) return;
      if (entry.isUsed) {
        entry.isUsed = false;
        this.#entries.delete(name);
        this.#entries.set(name, entry);
      } else {
        this.#drop(name);
      }
    }
  }

  #drop(name: string): boolean {
    this.#bytes -= this.#entries.get(name)?.size(name) ?? 0;
    return this.#entries.delete(name);
  }
}
