// Results of successful requests.

import { SiblingsError } from './errors.js';
import type { Explain } from './explain.js';
import type { Key, Scalar } from './options.js';

/** One live value of a key. */
export interface Sibling<T> {
  /** Decodes `data`. That is done on demand, so that one malformed value cannot stop a listing or feed. */
  readonly value: T;
  readonly data: Uint8Array;
  readonly contentType: string | undefined;
  readonly meta: Record<string, string>;
  readonly expiresAt: Date | undefined;
}

const equal = (a: Uint8Array, b: Uint8Array) => a.length === b.length && a.every((byte, index) => byte === b[index]);

/** The state of a key. */
export class Entry<T> {
  constructor(
    /** A string if the key is valid UTF-8. */
    readonly key: Key,
    /** The live values, newest first. Concurrent writes leave several. */
    readonly siblings: Sibling<T>[],
    /** `undefined` if the key has no value. In a linearizable bucket this is its version. */
    readonly etag: string | undefined,
    /** In a listing with values, the context with which a write replaces them. */
    readonly context?: string,
    /** Set with `explain: true`. The entries of a listing's page, or of a transaction, share one. */
    readonly explain?: Explain,
    /** Whether a delete was concurrent with the values, and therefore did not remove them. */
    readonly hasConcurrentDelete = false,
  ) {}

  get exists(): boolean {
    return this.siblings.length > 0;
  }

  get values(): T[] {
    return this.siblings.map((sibling) => sibling.value);
  }

  /** Returns the only value, or `undefined` if there is none. Throws `SiblingsError` if the siblings differ. */
  get value(): T | undefined {
    const [first, ...others] = this.siblings;
    if (first && others.some((other) => !equal(first.data, other.data))) {
      const count = this.siblings.length;
      throw new SiblingsError(`${String(this.key)} has ${count} siblings; read .values, or merge with update()`);
    }
    return first?.value;
  }
}

/** The state of a key, with the context that makes a write replace exactly these siblings. */
export class ReadResult<T> extends Entry<T> {
  constructor(
    entry: Entry<T>,
    override readonly context: string,
  ) {
    super(entry.key, entry.siblings, entry.etag, context, entry.explain, entry.hasConcurrentDelete);
  }
}

/** A match of a query. It has all the key's siblings, of which at least one matches. */
export class Row<T> extends Entry<T> {
  constructor(
    entry: Entry<T>,
    /** The matching value of each indexed field. An integer that a `number` cannot hold safely is a `bigint`. */
    readonly term: Scalar[],
  ) {
    super(entry.key, entry.siblings, entry.etag, entry.context, entry.explain, entry.hasConcurrentDelete);
  }
}

/** A page of a listing or query. Only the last one has fewer items than the limit, and it can be empty. */
export interface Page<Item> {
  items: Item[];
  /** The position of the next page, or `null` at the end. */
  cursor: string | null;
}

/** An acknowledged put or delete. */
export class WriteResult {
  constructor(
    readonly etag: string | undefined,
    /** The context for a further write, or `undefined` if this one left siblings. */
    readonly context: string | undefined,
    /** Whether an earlier request with the same idempotency key had applied the write. */
    readonly replayed: boolean,
    /** Set with `explain: true`. */
    readonly explain?: Explain,
    /** Whether a put changed nothing, because its key has a higher value or a delete in a bucket with `orderBy`. */
    readonly superseded = false,
  ) {}
}

/** The result of an increment. */
export interface Sum {
  value: bigint;
  expiresAt: Date | undefined;
}

/** A page of a change feed. Apply the changes in order, then store the cursor, even if there were none. */
export interface ChangePage<T> {
  changes: Entry<T>[];
  cursor: string;
  /** False once the consumer has caught up. */
  more: boolean;
  /** Set with `explain: true`. */
  explain?: Explain;
}
