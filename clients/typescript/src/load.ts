// Read-through with a loader that runs in the caller's process.

import { BUCKET, CALL, checked, pick, READ } from './checks.js';
import type { Core, LoadCallers } from './core.js';
import { decodeRead } from './decode.js';
import { type Document, encodeKey, objectRequest } from './encode.js';
import { ConditionFailedError, isOutage, NotAppliedError } from './errors.js';
import { nearRead } from './near-read.js';
import type { CallOptions, Key, LoadOptions, PutOptions, ReadOptions } from './options.js';
import type { ReadResult } from './results.js';
import { backoff, checkDuration, Latch, sleep } from './time.js';

/** A lease lapses after three seconds. That leaves time for a second node if the first is frozen. */
const RENEW_INTERVAL_MS = 1000;
const RENEW_TIMEOUT_MS = 2000;
/** The default limit on the wait for other callers' loaders. It outlasts a hung one, whose lease ends after 30 s. */
const MAX_WAIT_MS = 60_000;

type Loader<T> = () => T | undefined | Promise<T | undefined>;

interface Found<T> {
  /** Together with a lease, a stale value to use only if the load fails. */
  result: ReadResult<T>;
  /** `undefined` in a store bucket. */
  cacheStatus?: string;
  lease?: string;
}

const ignore = (): void => {};
const latest = <T>(result: ReadResult<T>): T | undefined => result.siblings[0]?.value;

/** One call of `getOrLoad`. */
export class Load<T> {
  readonly #keyB64: string;
  readonly #maxWaitMs: number;
  readonly #call: CallOptions;
  readonly #read: ReadOptions;
  readonly #write: PutOptions;
  readonly #callers: LoadCallers;

  constructor(
    private readonly core: Core<T>,
    private readonly key: Key,
    private readonly loader: Loader<T>,
    options: LoadOptions,
  ) {
    if (typeof loader !== 'function') throw new TypeError(`the loader must be a function, got ${typeof loader}`);
    const { maxWaitMs = MAX_WAIT_MS, ttlMs = Infinity } = checked(options, [...BUCKET, 'maxWaitMs']);
    if (ttlMs !== Infinity) checkDuration('ttlMs', ttlMs);
    this.#keyB64 = encodeKey(key);
    this.#maxWaitMs = checkDuration('maxWaitMs', maxWaitMs);
    this.#call = core.callOptions(pick(options, CALL));
    this.#read = pick(options, READ);
    this.#write = pick(options, ['w', 'durable', 'sloppy', 'ttlMs', 'explain']);
    this.#callers = core.loadCallers.get(this.#keyB64) ?? { count: 0 };
  }

  async run(): Promise<T | undefined> {
    this.core.loadCallers.set(this.#keyB64, this.#callers);
    this.#callers.count++;
    try {
      return await this.#findOrLoad();
    } finally {
      if (--this.#callers.count === 0) this.#endSharing();
    }
  }

  #endSharing(): void {
    if (this.core.loadCallers.get(this.#keyB64) === this.#callers) this.core.loadCallers.delete(this.#keyB64);
  }

  async #findOrLoad(): Promise<T | undefined> {
    let near: ReadResult<T> | undefined;
    try {
      near = await nearRead(this.core, this.key, { ...this.#read, ...this.#call });
    } catch (error) {
      return this.#loadInOutage(error);
    }
    const [only, ...others] = near?.siblings ?? [];
    if (only && others.length === 0 && Date.now() < (only.expiresAt?.getTime() ?? Infinity)) return only.value;
    return this.core.invalidating([this.#keyB64], () => this.#readOrLoad());
  }

  async #readOrLoad(): Promise<T | undefined> {
    const deadline = performance.now() + this.#maxWaitMs;
    for (;;) {
      let found: Found<T>;
      try {
        found = await this.#readOrLease();
      } catch (error) {
        return this.#loadInOutage(error);
      }
      const { result, cacheStatus, lease } = found;
      if (lease) return this.#loadWithLease(lease, result);
      if (!cacheStatus?.includes('detail=pending')) {
        return result.exists || cacheStatus ? latest(result) : this.#loadWithoutLease();
      }
      if (this.#callers.failure) throw this.#callers.failure.error;
      if (performance.now() >= deadline) {
        const detail = `other callers are still loading ${String(this.key)} after ${this.#maxWaitMs} ms`;
        throw new NotAppliedError({ code: 'read_timeout', detail: `${detail}; check their source`, mayApply: false });
      }
      await sleep(backoff(0), this.#call.signal);
    }
  }

  #readOrLease(): Promise<Found<T>> {
    const document = { ...this.core.encode({ ...this.#read, op: 'get', key: this.key }), lease: 'acquire' };
    return this.core.send(
      document,
      (body) => ({ ...body, result: decodeRead(this.#keyB64, body, this.core.codec) }),
      this.#call,
    );
  }

  /** Runs the loader, unless another has failed since this call began. Otherwise each would fail in turn. */
  async #load(): Promise<T | undefined> {
    const { signal } = this.#call;
    signal?.throwIfAborted();
    if (this.#callers.failure) throw this.#callers.failure.error;
    const done = new Latch();
    const loading = (async () => this.loader())();
    const end = () => done.open();
    loading.then(end, end);
    while (!done.isOpen) await done.wait(MAX_WAIT_MS, signal);
    try {
      return await loading;
    } catch (error) {
      this.#callers.failure = { error };
      this.#endSharing();
      throw error;
    }
  }

  /** Returns a loaded value as other callers will get it. */
  #asStored(value: T | undefined): T | undefined {
    return value === undefined ? undefined : this.core.codec.decode(this.core.codec.encode(value));
  }

  async #loadInOutage(error: unknown): Promise<T | undefined> {
    if (!isOutage(error)) throw error;
    return this.#asStored(await this.#load());
  }

  async #loadWithLease(lease: string, stale: ReadResult<T>): Promise<T | undefined> {
    const done = new Latch();
    void this.#keepRenewing(lease, done);
    try {
      const value = await this.#load();
      await this.#fill(lease, value);
      return this.#asStored(value);
    } catch (error) {
      const isFromLoader = this.#callers.failure !== undefined && this.#callers.failure.error === error;
      const release = this.#report('release', lease);
      // An abort does not wait for the release.
      if (!this.#call.signal?.aborted) await release;
      if (isFromLoader && stale.exists) return latest(stale);
      throw error;
    } finally {
      done.open();
    }
  }

  async #fill(lease: string, value: T | undefined): Promise<void> {
    const document: Document =
      value === undefined
        ? { op: 'delete', key_b64: this.#keyB64 }
        : this.core.encode({ ...this.#write, op: 'put', key: this.key, value });
    try {
      await this.core.call(objectRequest(this.core.name, { ...document, lease: `fill ${lease}` }), ignore, this.#call);
    } catch (error) {
      // Any other error would recur on every call, so the caller must learn that nothing is being cached.
      if (!isOutage(error)) throw error;
      void this.#report('release', lease);
    }
  }

  async #keepRenewing(lease: string, done: Latch): Promise<void> {
    for (;;) {
      await done.wait(RENEW_INTERVAL_MS);
      if (done.isOpen) return;
      await this.#report('renew', lease);
    }
  }

  /** Ignores errors, because the lease lapses by itself, and the handle's signal, because an abort must release it. */
  #report(action: 'renew' | 'release', lease: string): Promise<void> {
    const request = objectRequest(this.core.name, { op: 'delete', key_b64: this.#keyB64, lease: `${action} ${lease}` });
    request.isBackground = action === 'renew';
    return this.core.nodes.call(request, ignore, { timeoutMs: RENEW_TIMEOUT_MS }).catch(ignore);
  }

  /** Loads a value into a store bucket. It would hide a write or delete made during the load, so that one wins. */
  async #loadWithoutLease(): Promise<T | undefined> {
    let before: ReadResult<T>;
    try {
      before = await this.#readVersion();
    } catch (error) {
      return this.#loadInOutage(error);
    }
    if (before.exists) return latest(before);
    const value = await this.#load();
    if (value === undefined) return undefined;
    try {
      const current = await this.#readVersion();
      if (current.exists) return latest(current);
      if (current.context === before.context) {
        const { context } = before;
        await this.core.write({ ...this.#write, ...this.#call, op: 'put', key: this.key, value, context });
      }
    } catch (error) {
      if (!(isOutage(error) || error instanceof ConditionFailedError)) throw error;
    }
    return this.#asStored(value);
  }

  async #readVersion(): Promise<ReadResult<T>> {
    const read = { ...this.#read, ...this.#call };
    return this.core.read({ ...read, r: await this.core.versionedLevel(read), op: 'get', key: this.key });
  }
}
