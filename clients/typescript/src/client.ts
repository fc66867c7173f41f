import { Bucket } from './bucket.js';
import { BUCKET, checked } from './checks.js';
import { bytes, type Codec } from './codecs.js';
import { Core, type Settings } from './core.js';
import { type ClientOptions, Nodes } from './failover.js';
import type { BucketOptions } from './options.js';

/** A client of one cluster. Its connections belong to `fetch`, so it needs no closing. */
export class Client {
  readonly #nodes: Nodes;
  readonly #settings = new Map<string, Settings>();

  /** Takes the nodes' URLs, as an array or separated by commas. It connects at the first request. */
  constructor(endpoints: string | readonly string[], options: ClientOptions = {}) {
    this.#nodes = new Nodes(endpoints, options);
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
    return new Bucket(new Core(this.#nodes, this.#settings, name, format, checked(options, BUCKET)));
  }
}
