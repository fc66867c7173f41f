import { Bucket } from './bucket.js';
import { CacheState } from './cache-state.js';
import { BUCKET, checked } from './checks.js';
import { bytes, type Codec } from './codecs.js';
import { Core, type Settings } from './core.js';
import { type ClientOptions, Nodes } from './failover.js';
import { NearCache } from './near-cache.js';
import type { NearCacheStats } from './near-table.js';
import type { BucketOptions } from './options.js';
import { Reporter } from './problems.js';

/** A client of one cluster. Idle connections close by themselves, so it needs closing only with a near cache. */
export class Client {
  readonly #nodes: Nodes;
  readonly #settings = new Map<string, Settings>();
  readonly #caches = new Map<string, CacheState>();
  readonly #reporter: Reporter;
  readonly #near: NearCache | undefined;

  /** Takes the nodes' URLs, as an array or separated by commas. It connects at the first request. */
  constructor(endpoints: string | readonly string[], options: ClientOptions = {}) {
    this.#nodes = new Nodes(endpoints, options);
    this.#reporter = new Reporter(options.onCacheProblem);
    this.#near = options.nearCache === undefined ? undefined : new NearCache(this.#nodes, options.nearCache);
  }

  /** Returns the counts and size of the near cache. */
  nearCacheStats(): NearCacheStats {
    if (!this.#near) throw new TypeError('the client has no near cache; create it with the nearCache option');
    return this.#near.table.stats();
  }

  /** Ends the near cache's subscriptions, which keep the process running. Later reads go to the nodes. */
  close(): void {
    this.#near?.close();
  }

  /** Returns a handle whose values have the codec's type, and whose requests default to these options. */
  bucket(name: string): Bucket<Uint8Array>;
  bucket<T>(name: string, codec: Codec<T>, options?: BucketOptions): Bucket<T>;
  bucket<T>(name: string, codec?: Codec<T>, options: BucketOptions = {}): Bucket<T> {
    if (typeof name !== 'string' || !/^(?!\.\.?$)[\w.-]{1,128}$/.test(name)) {
      throw new TypeError(`invalid bucket name ${name}; use 1 to 128 characters of A-Z a-z 0-9 . _ -`);
    }
    if (codec && typeof codec.decode !== 'function') throw new TypeError('expected a codec: bytes, text or json()');
    const format = (codec ?? bytes) as Codec<T>;
    const defaults = checked(options, BUCKET);
    const cache = this.#caches.get(name) ?? new CacheState(this.#reporter);
    this.#caches.set(name, cache);
    return new Bucket(new Core(this.#nodes, this.#settings, this.#near, name, cache, format, defaults));
  }
}
