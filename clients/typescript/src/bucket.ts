import { batch, type BatchResult } from './batch.js';
import { BUCKET, CALL, checked } from './checks.js';
import { text } from './codecs.js';
import type { Core } from './core.js';
import { decodeEntry, decodeRead, required, type WireResult } from './decode.js';
import { deleteRange } from './delete-range.js';
import { encodeKey } from './encode.js';
import { ensure, logUnconfirmed } from './ensure.js';
import { NotAppliedError } from './errors.js';
import { dropIndex, ensureIndex, indexes, type IndexStatus } from './indexes.js';
import { Load } from './load.js';
import { type Lock, lock, tryLock } from './lock.js';
import { nearRead } from './near-read.js';
import type {
  BucketOptions,
  BucketSettings,
  CallOptions,
  CountOptions,
  DeleteOptions,
  DeleteRangeOptions,
  EnsureIndexOptions,
  FeedOptions,
  Key,
  KeyRange,
  KeysOptions,
  ListOptions,
  LoadOptions,
  LockOptions,
  Operation,
  PageOptions,
  Patch,
  PatchOptions,
  PutOptions,
  QueryCountOptions,
  QueryOptions,
  ReadOptions,
  TransactionOperation,
  TransactOptions,
  UpdateOptions,
} from './options.js';
import { querySource } from './query.js';
import type { ChangePage, Entry, Page, ReadResult, Row, Sum, WriteResult } from './results.js';
import { Floors } from './session.js';
import { changes, count, keysOf, keySource, list, rangeSource, readPage, watch } from './streams.js';
import { transact, type Transaction, transaction } from './transaction.js';
import { update } from './update.js';

/** A handle to a bucket, from `Client.bucket`. */
export class Bucket<T> {
  readonly #core: Core<T>;

  /** @internal */
  constructor(core: Core<T>) {
    this.#core = core;
  }

  /** Returns a handle that, at any level, reads its own writes and never sees a key go back in time. */
  session(): Bucket<T> {
    return new Bucket(this.#core.derive(this.#core.codec, this.#core.defaults, new Floors()));
  }

  /**
   * Creates the bucket if needed, and changes only the named settings. It writes nothing if they already hold.
   * If they hold on a node that reaches no majority, which may have changed them, it logs a warning and succeeds.
   *
   * `timeoutMs` covers the whole call, and is 30,000 by default.
   */
  async ensure(settings: BucketSettings = {}, options: CallOptions = {}): Promise<void> {
    if (!(await this.ensureAndConfirm(settings, options))) logUnconfirmed(this.#core.name);
  }

  /** Like `ensure`, but returns whether a majority of the members has confirmed the settings. */
  ensureAndConfirm(settings: BucketSettings = {}, options: CallOptions = {}): Promise<boolean> {
    return ensure(this.#core, settings, options);
  }

  /**
   * Creates an index on these JSON Pointers if needed, and waits until it is ready.
   *
   * `timeoutMs` covers the whole call, and is 600,000 by default.
   */
  ensureIndex(name: string, fields: string | readonly string[], options?: EnsureIndexOptions): Promise<IndexStatus> {
    return ensureIndex(this.#core, name, fields, options ?? {});
  }

  /** Returns the bucket's indexes in the order of their names, with each member's progress. */
  indexes(options: CallOptions = {}): Promise<IndexStatus[]> {
    return indexes(this.#core, options);
  }

  /** Removes an index. Fails with the code `not_known` if there is none of that name. */
  dropIndex(name: string, options: CallOptions = {}): Promise<void> {
    return dropIndex(this.#core, name, options);
  }

  /** Reads all siblings of a key. A key without a value is no error. */
  async get(key: Key, options?: ReadOptions): Promise<ReadResult<T>> {
    const near = this.#core.near && (await nearRead(this.#core, key, { ...options }));
    return near ?? (await this.#core.read({ ...options, op: 'get', key }));
  }

  /**
   * Returns the key's value. On a miss it stores what `loader` returns, which is `undefined` for "not found".
   *
   * In a cache bucket, one caller per region loads while the others wait. Whatever goes wrong in the cache, the call
   * returns a loader's result, and reports the problem to `onCacheProblem` or the console.
   */
  async getOrLoad(
    key: Key,
    loader: () => T | undefined | Promise<T | undefined>,
    options: LoadOptions = {},
  ): Promise<T | undefined> {
    return new Load(this.#core, key, loader, options).run();
  }

  /** Replaces the values that `context` covers or, without one, the current values. */
  put(key: Key, value: T, options?: PutOptions): Promise<WriteResult> {
    return this.#core.write({ ...options, op: 'put', key, value });
  }

  /** Removes the values that `context` covers or, without one, the current values. */
  delete(key: Key, options?: DeleteOptions): Promise<WriteResult> {
    return this.#core.write({ ...options, op: 'delete', key });
  }

  /** Deletes the keys with a prefix, and returns their number. It is not atomic. */
  deletePrefix(prefix: Key, options: DeleteRangeOptions = {}): Promise<number> {
    return deleteRange(this.#core, { prefix }, options);
  }

  /**
   * Deletes the keys from `start` and below `end`, and returns their number. It is not atomic.
   *
   * Omit a bound that should not apply. One that is `undefined` or `null` is an error.
   */
  deleteRange(range: KeyRange, options: DeleteRangeOptions = {}): Promise<number> {
    return deleteRange(this.#core, range, options);
  }

  /**
   * Replaces the key's siblings with `change(siblings)`, and returns that value.
   *
   * A concurrent write survives as a sibling. In a linearizable bucket, or a cache without a source, it makes
   * the function run again instead. In a bucket with `order_by`, a higher value stays, and is returned instead.
   * The value keeps its metadata and expiry, unless the call or handle sets them. A bucket's TTL can extend it.
   */
  update(key: Key, change: (siblings: T[]) => T | Promise<T>, options: UpdateOptions = {}): Promise<T> {
    return this.updateEntry(key, ({ values }) => change(values), options);
  }

  /** Like `update`, but the function gets the whole result of the read, which shows a concurrent delete. */
  updateEntry(key: Key, change: (current: ReadResult<T>) => T | Promise<T>, options: UpdateOptions = {}): Promise<T> {
    return update(this.#core, key, change, options);
  }

  /** Adds to a number in a counter, linearizable or cache bucket, and returns the sum. */
  async increment(key: Key, amount: number | bigint = 1, options?: PatchOptions): Promise<bigint> {
    return (await this.incrementWithExpiry(key, amount, options)).value;
  }

  /** Like `increment`, but also returns the time at which the sum expires, if it does. */
  incrementWithExpiry(key: Key, amount: number | bigint = 1, options?: PatchOptions): Promise<Sum> {
    return this.#core.run({ ...options, op: 'increment', key, amount }, (result, keyB64) => {
      const { value, expiresAt } = required('the sum', decodeEntry(keyB64, result, text).siblings[0]);
      return { value: BigInt(value), expiresAt };
    });
  }

  /**
   * Gives a value the expiry of `ttlMs`, or of the handle or bucket. Returns false if the key has no value.
   * It never revives a key, and never undoes a concurrent write.
   */
  async touch(key: Key, options: BucketOptions = {}): Promise<boolean> {
    const step = { ...checked(options, BUCKET), op: 'patch', key } as const;
    try {
      return await this.#core.run(step, () => true, (document) => ({ ...document, touch: true }));
    } catch (error) {
      if (hasNoValue(error)) return false;
      throw error;
    }
  }

  /** Like `touch`, but returns the key's siblings as `get` does, in the same request. */
  async getAndTouch(key: Key, options: BucketOptions = {}): Promise<Entry<T>> {
    const step = { ...checked(options, BUCKET), op: 'patch', key } as const;
    const decode = (result: WireResult, keyB64: string) => decodeRead(keyB64, result, this.#core.codec);
    try {
      return await this.#core.run(step, decode, (document) => ({ ...document, touch: true, return: 'body' }));
    } catch (error) {
      if (hasNoValue(error)) return decodeEntry(encodeKey(key), { siblings: [] }, this.#core.codec);
      throw error;
    }
  }

  /** Changes a counter, set or map, and returns its new state. */
  patch(key: Key, patch: Patch, options?: PatchOptions): Promise<ReadResult<T>> {
    return this.#core.read({ ...options, ...patch, op: 'patch', key });
  }

  /** Runs operations, those on one key in order, and returns the result or error of each. It is not atomic. */
  async batch(operations: Iterable<Operation<T>>, options: CallOptions = {}): Promise<BatchResult<T>[]> {
    return batch(this.#core, [...operations], this.#core.callOptions(checked(options, CALL)));
  }

  /** Applies all operations if all conditions hold, and returns the key's state after each. */
  transact(operations: Iterable<TransactionOperation<T>>, options: TransactOptions = {}): Promise<Entry<T>[]> {
    return transact(this.#core, [...operations], options);
  }

  /**
   * Runs `body`, and applies its writes at one instant at which its reads were current.
   *
   * It runs again after a conflict, so it should have no other effects. If it throws, nothing is written.
   */
  transaction<R>(body: (transaction: Transaction<T>) => R | Promise<R>, options: CallOptions = {}): Promise<R> {
    return transaction(this.#core, body, options);
  }

  /** Waits until the key has no value, and takes it as a lock. `signal` ends the wait. */
  lock(key: Key, options: LockOptions): Promise<Lock> {
    return lock(this.#core, key, options);
  }

  /** Like `lock`, but returns `undefined` if the lock is taken. */
  tryLock(key: Key, options: LockOptions): Promise<Lock | undefined> {
    return tryLock(this.#core, key, options);
  }

  /** Lists keys in byte order, or in reverse. With `delimiter`, a folder stands for the keys below it. */
  keys(options: ListOptions | KeysOptions = {}): AsyncGenerator<Key, void> {
    return list(this.#core, keySource<T>(), options);
  }

  /** Lists keys like `keys`, with their values and contexts. */
  entries(options: ListOptions = {}): AsyncGenerator<Entry<T>, void> {
    return list(this.#core, rangeSource<T>(), options);
  }

  /** Lists the matching rows of an index by term and key, or in reverse. */
  async *query(index: string, options: QueryOptions = {}): AsyncGenerator<Row<T>, void> {
    yield* list(this.#core, querySource<T>(index, options), options);
  }

  /** Lists the key of each row of `query`, without transferring values. */
  async *queryKeys(index: string, options: QueryOptions = {}): AsyncGenerator<Key, void> {
    yield* list(this.#core, keysOf(querySource<T>(index, options)), options);
  }

  /** Returns the `limit` items of `keys` that follow the `cursor` of an earlier page. */
  async keysPage(options: ListOptions & PageOptions | KeysOptions & PageOptions): Promise<Page<Key>> {
    return readPage(this.#core, keySource<T>(), options);
  }

  /** Returns the `limit` items of `entries` that follow the `cursor` of an earlier page. */
  async entriesPage(options: ListOptions & PageOptions): Promise<Page<Entry<T>>> {
    return readPage(this.#core, rangeSource<T>(), options);
  }

  /** Returns the `limit` items of `query` that follow the `cursor` of an earlier page. */
  async queryPage(index: string, options: QueryOptions & PageOptions): Promise<Page<Row<T>>> {
    return readPage(this.#core, querySource<T>(index, options), options);
  }

  /** Returns the `limit` items of `queryKeys` that follow the `cursor` of an earlier page. */
  async queryKeysPage(index: string, options: QueryOptions & PageOptions): Promise<Page<Key>> {
    return readPage(this.#core, keysOf(querySource<T>(index, options)), options);
  }

  /** Counts the keys of a prefix or range, up to `limit`. */
  count(options: CountOptions = {}): Promise<number> {
    return count(this.#core, keySource<T>(), options);
  }

  /** Counts the rows of `query`, up to `limit`. A key with two matching array elements counts twice. */
  async queryCount(index: string, options: QueryCountOptions = {}): Promise<number> {
    return count(this.#core, querySource<T>(index, options), options);
  }

  /** Yields the key's state now and after each change. It may skip states. */
  watch(key: Key, options: ReadOptions = {}): AsyncGenerator<ReadResult<T>, void> {
    return watch(this.#core, key, options);
  }

  /** Yields the pages of the change feed after `cursor`. */
  changes(options: FeedOptions = {}): AsyncGenerator<ChangePage<T>, void> {
    return changes(this.#core, options);
  }
}

/** Returns whether a touch has failed because its key has no value. */
function hasNoValue(error: unknown): boolean {
  return error instanceof NotAppliedError && error.code === 'not_known' && error.reason !== 'no_such_bucket';
}
