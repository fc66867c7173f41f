// Read-through with a loader that runs in the caller's process. It fails only if a loader does, and reports every
// other failure.

import { notACacheError } from './cache-state.js';
import { BUCKET, CALL, checked, LEVELS, pick, READ } from './checks.js';
import { bytes } from './codecs.js';
import type { Core } from './core.js';
import { decodeRead, decodeWrite } from './decode.js';
import { type Document, encodeKey, encodeOperation, objectRequest } from './encode.js';
import { ConditionFailedError, isOutage, NotAppliedError, RequestError } from './errors.js';
import { nearRead } from './near-read.js';
import type { Cached } from './near-table.js';
import type { CallOptions, Key, LoadOptions, PutOptions, ReadOptions } from './options.js';
import type { CacheProblemKind } from './problems.js';
import type { ReadResult } from './results.js';
import { Caller, type SharedResult } from './shared-loads.js';
import { abortable, backoff, checkDuration, Latch, sleep } from './time.js';

/** A lease lapses after three seconds. That leaves time for a second node if the first is frozen. */
const RENEW_INTERVAL_MS = 1000;
const RENEW_TIMEOUT_MS = 2000;
/** The limit on the wait for another caller's load, and the default for a lease. It outlasts a hung loader's lease. */
const MAX_WAIT_MS = 60_000;

type Loader<T> = () => T | undefined | Promise<T | undefined>;

interface Found<T> {
  /** Together with a lease, a stale value to use only if the load fails. */
  result: ReadResult<T>;
  /** `undefined` in a store bucket. */
  cacheStatus?: string;
  lease?: string;
  ageMs?: number;
}

interface Answer<T> {
  value: T | undefined;
}

/** The step that follows the reads: return a value, fill a miss, or load the key without the cache. */
type Next<T> = Answer<T> | { miss: Found<T> } | { isOutage: boolean };

/** A value as other callers will get it, or as the loader returned it if the codec fails. */
interface Loaded<T> extends Answer<T> {
  data?: Uint8Array;
  codecFailure?: { error: unknown };
}

const BYPASS = { isOutage: false };

const ignore = (): void => {};
const isMiss = ({ result, cacheStatus, lease }: Found<unknown>) => (cacheStatus ? !!lease : !result.exists);
const isHit = ({ cacheStatus }: Found<unknown>) => cacheStatus?.split(',')[0]?.trim() === 'quorate; hit';
const slowLoadError = (detail: string) => new NotAppliedError({ code: 'read_timeout', detail, mayApply: false });

/** Returns the error of a failed request. Any other, such as an abort, concerns the caller. */
function requestError(error: unknown): RequestError {
  if (error instanceof RequestError) return error;
  throw error;
}

/** Returns the encoded key, or the reason why a cache cannot have it. */
function tryEncodeKey(key: Key): string | RangeError {
  try {
    return encodeKey(key);
  } catch (error) {
    if (error instanceof RangeError) return error;
    throw error;
  }
}

/** One call of `getOrLoad`. */
export class Load<T> {
  readonly #keyB64: string;
  readonly #keyError: RangeError | undefined;
  readonly #maxWaitMs: number;
  readonly #call: CallOptions;
  readonly #read: ReadOptions;
  readonly #write: PutOptions;
  readonly #caller: Caller;

  constructor(
    private readonly core: Core<T>,
    private readonly key: Key,
    private readonly loader: Loader<T>,
    options: LoadOptions,
  ) {
    if (typeof loader !== 'function') throw new TypeError(`the loader must be a function, got ${typeof loader}`);
    const { maxWaitMs = MAX_WAIT_MS, ttlMs = Infinity } = checked(options, [...BUCKET, 'maxWaitMs']);
    if (ttlMs !== Infinity) checkDuration('ttlMs', ttlMs);
    const encoded = tryEncodeKey(key);
    this.#keyError = typeof encoded === 'string' ? undefined : encoded;
    // An encoded key has no spaces, so the name of an invalid one differs from every other.
    this.#keyB64 = typeof encoded === 'string' ? encoded : `${typeof key} ${String(key)}`;
    this.#maxWaitMs = checkDuration('maxWaitMs', maxWaitMs);
    this.#call = core.callOptions(pick(options, CALL));
    this.#read = pick(options, READ);
    this.#write = pick(options, [...LEVELS, 'ttlMs']);
    this.#caller = new Caller(core.cache.loads, this.#keyB64);
  }

  async run(): Promise<T | undefined> {
    try {
      this.#call.signal?.throwIfAborted();
      const next = await this.#lookUp();
      if ('value' in next) return next.value;
      if ('isOutage' in next) return await this.#loadWithoutCache(next.isOutage);
      const { lease, result } = next.miss;
      return await (lease ? this.#loadWithLease(lease, result) : this.#loadIntoStore(result));
    } finally {
      this.#caller.leave();
    }
  }

  #report(kind: CacheProblemKind, cause: unknown): void {
    this.core.report(kind, this.key, cause);
  }

  #observe<R>(request: Promise<R>): Promise<R> {
    return this.core.cache.suspension.observe(request);
  }

  async #lookUp(): Promise<Next<T>> {
    if (this.#keyError) {
      this.#report('read_failed', this.#keyError);
      return BYPASS;
    }
    const { suspension } = this.core.cache;
    let { cause } = suspension;
    if (cause) {
      suspension.probe.start(() => this.#probe());
      const answer = this.#nearValueInOutage();
      if (answer) return answer;
    } else {
      try {
        return (await this.#readNear()) ?? (await this.#readOrLease());
      } catch (error) {
        cause = requestError(error);
      }
    }
    // The store bucket that has replaced a lost cache may refuse reads.
    this.#startRestore();
    this.#report('read_failed', cause);
    return { isOutage: isOutage(cause) };
  }

  async #probe(): Promise<void> {
    try {
      await this.core.inBackground().read({ ...this.#read, ...this.#call, op: 'get', key: this.key });
    } catch (error) {
      if (requestError(error).isTransient) return;
    }
    this.core.cache.suspension.recordResponse();
  }

  #startRestore(): void {
    const { check, restore } = this.core.cache;
    if (restore) check.start(restore);
  }

  /** Decodes a copy, because the codec may return its argument. Returns `undefined` if the codec fails. */
  #decode(data: Uint8Array | undefined): Answer<T> | undefined {
    try {
      return { value: data && this.core.codec.decode(new Uint8Array(data)) };
    } catch {
      return undefined;
    }
  }

  #readDocument(): Document {
    return this.core.encode({ ...this.#read, op: 'get', key: this.key });
  }

  /** Returns the near cache's entry, if this call may read it. A reset may have ended its epoch. */
  #nearEntry(): Cached | undefined {
    const { near, floors } = this.core;
    if (!near || near.isClosed || !this.core.readsNear(this.#readDocument())) return undefined;
    const entry = near.table.entry(this.core.objectName(this.#keyB64));
    const isUsable = entry && !entry.isExpired() && entry.meets(floors?.get(this.#keyB64) ?? []);
    return isUsable ? entry : undefined;
  }

  #nearValueInOutage(): Answer<T> | undefined {
    const [only, ...others] = this.#nearEntry()?.result.siblings ?? [];
    return only && others.length === 0 ? this.#decode(only.data) : undefined;
  }

  async #readNear(): Promise<Answer<T> | undefined> {
    const near = await this.#observe(nearRead(this.core, this.key, { ...this.#read, ...this.#call }));
    if (!near || near.siblings.length > 1) return undefined;
    const [only] = near.siblings;
    if (!only) {
      const entry = this.#nearEntry();
      return entry && entry.began.elapsedMs() < entry.absentUntil ? { value: undefined } : undefined;
    }
    return Date.now() < (only.expiresAt?.getTime() ?? Infinity) ? this.#decode(only.data) : undefined;
  }

  /** Repeats the read while others are loading, and once after it has evicted a value that does not decode. */
  async #readOrLease(): Promise<Next<T>> {
    const deadline = performance.now() + this.#maxWaitMs;
    // Taken before the read, so that an invalidation from now on removes what the read confirms.
    const nearEntry = this.#nearEntry();
    for (let hasEvicted = false; ; ) {
      let found = await this.#observe(this.#acquire());
      this.core.cache.suspension.recordResponse();
      if (!found.cacheStatus && this.core.cache.restore) {
        this.#startRestore();
        this.#report('settings_lost', notACacheError(this.core.name));
        return BYPASS;
      }
      if (found.cacheStatus?.includes('detail=pending')) {
        if (this.#caller.finished()) return BYPASS;
        if (performance.now() >= deadline) {
          const detail = `other callers are still loading the key after ${this.#maxWaitMs} ms; check their source`;
          this.#report('slow_load', slowLoadError(detail));
          return BYPASS;
        }
        await sleep(backoff(0), this.#call.signal);
        continue;
      }
      if (isMiss(found) && !found.cacheStatus) found = { result: await this.#observe(this.#readVersion()) };
      if (isMiss(found)) return { miss: found };
      const [latest] = found.result.siblings;
      if (!latest) {
        if (nearEntry && isHit(found)) {
          await this.#confirmAbsence(nearEntry, nearEntry.began.elapsedMs() - (found.ageMs ?? 0));
        }
        return { value: undefined };
      }
      this.core.forget([this.#keyB64]);
      try {
        return { value: latest.value };
      } catch (error) {
        this.#report('undecodable', error);
      }
      if (hasEvicted || !(await this.#evict(found))) return BYPASS;
      hasEvicted = true;
    }
  }

  #acquire(read = this.#read): Promise<Found<T>> {
    return this.core.send(
      { ...this.core.encode({ ...read, op: 'get', key: this.key }), lease: 'acquire' },
      (body) => ({ ...body, result: decodeRead(this.#keyB64, body, this.core.codec) }),
      this.#call,
    );
  }

  /** Reads a store. As the read of a load, it gets a context that a put and a delete make outdated. */
  async #readVersion(): Promise<ReadResult<T>> {
    const r = await this.core.versionedLevel({ ...this.#read, ...this.#call });
    return (await this.#acquire({ ...this.#read, r })).result;
  }

  async #confirmAbsence(entry: Cached, cachedAt: number): Promise<void> {
    try {
      entry.absentUntil = cachedAt + (await this.core.settings(this.#call)).negativeTtlMs;
    } catch (error) {
      requestError(error);
    }
  }

  /**
   * Deletes a cached value, and returns whether it is gone.
   *
   * The condition spares a newer value, and a cache with a backing bucket refuses it, so no stored data is deleted.
   */
  async #evict({ cacheStatus, result }: Found<T>): Promise<boolean> {
    if (!cacheStatus || !result.etag) return false;
    const options = { ...pick(this.#write, LEVELS), ifMatch: result.etag };
    const document = this.core.encode({ ...options, op: 'delete', key: this.key });
    try {
      await this.#observe(this.core.send(document, decodeWrite, this.#call));
      return true;
    } catch (error) {
      return requestError(error) instanceof ConditionFailedError;
    }
  }

  /** Runs the loader and shares its result. */
  async #load(): Promise<Loaded<T>> {
    const { signal } = this.#call;
    signal?.throwIfAborted();
    this.#caller.beginLoad();
    const value = await abortable((async () => this.loader())(), signal).catch((error: unknown) => {
      // An abort concerns only this caller, so a waiting one takes over.
      if (!signal?.aborted) this.#caller.share({ kind: 'failed', error });
      throw error;
    });
    try {
      const data = value === undefined ? undefined : this.core.codec.encode(value);
      const stored = data && this.core.codec.decode(data);
      this.#caller.share({ kind: 'loaded', data: data && new Uint8Array(data) });
      return { value: stored, data };
    } catch (error) {
      this.#caller.share({ kind: 'unencodable' });
      return { value, codecFailure: { error } };
    }
  }

  /** Returns another caller's value or throws its error. Returns `undefined` if this caller needs its own load. */
  #adopt(result: SharedResult | undefined): Answer<T> | undefined {
    if (result?.kind === 'failed') throw result.error;
    return result?.kind === 'loaded' ? this.#decode(result.data) : undefined;
  }

  async #loadWithoutCache(isOutage: boolean): Promise<T | undefined> {
    const result = await this.#caller.join({ isOutage, maxWaitMs: MAX_WAIT_MS, signal: this.#call.signal });
    return (this.#adopt(result) ?? (await this.#load())).value;
  }

  async #loadWithLease(lease: string, stale: ReadResult<T>): Promise<T | undefined> {
    const done = new Latch();
    void this.#keepRenewing(lease, done);
    try {
      // That load began before this lease, so its value must not fill the cache.
      const shared = this.#adopt(this.#caller.finished());
      const loaded = shared ?? (await this.#load());
      const isFilled = !shared && (await this.#fill(lease, loaded));
      if (!isFilled) void this.#updateLease('release', lease);
      return loaded.value;
    } catch (error) {
      const release = this.#updateLease('release', lease);
      // An abort does not wait for the release.
      if (this.#call.signal?.aborted) throw error;
      await release;
      const answer = stale.siblings[0] && this.#decode(stale.siblings[0].data);
      if (answer) return answer.value;
      throw error;
    } finally {
      done.open();
    }
  }

  #putDocument(value: Uint8Array): Document {
    const { contentType } = this.core.codec;
    return encodeOperation({ ...this.#write, op: 'put', key: this.key, value, contentType }, bytes, this.core.defaults);
  }

  /** Returns whether a node has accepted the result of the load. */
  async #fill(lease: string, { data, codecFailure }: Loaded<T>): Promise<boolean> {
    if (codecFailure) {
      this.#report('not_stored', codecFailure.error);
      return false;
    }
    const document: Document = data ? this.#putDocument(data) : { op: 'delete', key_b64: this.#keyB64 };
    const request = objectRequest(this.core.name, { ...document, lease: `fill ${lease}` });
    try {
      await this.#observe(this.core.call(request, ignore, this.#call));
      return true;
    } catch (error) {
      this.#report('not_stored', requestError(error));
      return false;
    } finally {
      if (data) this.core.forget([this.#keyB64]);
    }
  }

  async #keepRenewing(lease: string, done: Latch): Promise<void> {
    for (;;) {
      await done.wait(RENEW_INTERVAL_MS);
      if (done.isOpen) return;
      await this.#updateLease('renew', lease);
    }
  }

  /** Ignores errors, because the lease lapses by itself, and the handle's signal, because an abort must release it. */
  #updateLease(action: 'renew' | 'release', lease: string): Promise<void> {
    const request = objectRequest(this.core.name, { op: 'delete', key_b64: this.#keyB64, lease: `${action} ${lease}` });
    request.isBackground = action === 'renew';
    return this.core.nodes.call(request, ignore, { timeoutMs: RENEW_TIMEOUT_MS }).catch(ignore);
  }

  async #loadIntoStore(before: ReadResult<T>): Promise<T | undefined> {
    const shared = this.#adopt(this.#caller.finished());
    if (shared) return shared.value;
    const { value, data, codecFailure } = await this.#load();
    if (codecFailure) this.#report('not_stored', codecFailure.error);
    try {
      const newer = data && (await this.#observe(this.#storeUnlessChanged(before, data)));
      if (newer) return newer.value;
    } catch (error) {
      if (!(requestError(error) instanceof ConditionFailedError)) this.#report('not_stored', error);
    }
    return value;
  }

  /** Stores a loaded value. It would hide a write or delete made during the load, so that one wins. */
  async #storeUnlessChanged({ context }: ReadResult<T>, data: Uint8Array): Promise<Answer<T> | undefined> {
    const current = await this.#readVersion();
    if (current.siblings[0]) return this.#decode(current.siblings[0].data);
    if (current.context === context) {
      await this.core.send({ ...this.#putDocument(data), context }, decodeWrite, this.#call);
    }
    return undefined;
  }
}
