// The state behind a bucket handle, and its operations on single keys.

import type { CacheState } from './cache-state.js';
import type { Codec } from './codecs.js';
import { ContextRead, implies, overlapsItself, usesExpiry } from './context-read.js';
import {
  decodeEntry,
  decodeRead,
  decodeWrite,
  type Reply,
  required,
  type SingleResult,
  toResult,
  type WireResult,
} from './decode.js';
import { type Document, encodeOperation, objectRequest, type Request } from './encode.js';
import { ConditionFailedError, type ErrorCode, NotAppliedError, unknownIfRepeat } from './errors.js';
import type { Nodes } from './failover.js';
import { Moment } from './moment.js';
import { isSingleReplica, type NearCache } from './near-cache.js';
import type { BucketOptions, CallOptions, Key, Level, Operation } from './options.js';
import type { CacheProblemKind } from './problems.js';
import type { ReadResult, WriteResult } from './results.js';
import { Floors } from './session.js';
import { abortable, parseDuration } from './time.js';

const SETTINGS_LIFETIME_MS = 10_000;
/** The most floor tokens that a node accepts in one request. */
const MAX_FLOORS = 8;

/** The settings of a bucket that change what the client sends. */
export interface Settings {
  /** The default level of reads. */
  r: Level;
  w: Level;
  sloppy: boolean;
  /** Whether a write without a context would become a sibling or be rejected. */
  needsContext: boolean;
  /** Whether a put needs `overwrite` to replace values without a context, and may have it. */
  canOverwrite: boolean;
  /** Whether a write without a context replaces only the versions that its replicas have. */
  replacesOnlySeen: boolean;
  /** Set only in a linearizable bucket. */
  maxClockDriftMs: number | undefined;
  isCache: boolean;
  /** The longest time for which a cache records the absence of a key. */
  negativeTtlMs: number;
  fetchedAt: Moment;
}

export function decodeSettings({ body }: Reply): Settings {
  const view = JSON.parse(body) as Record<string, string>;
  const { r, w, mode, role, blind_writes: policy, max_clock_drift: drift } = view;
  const addsSibling = policy === 'sibling' && mode === 'siblings';
  return {
    // In a cache with a source, `r` is the level of a load.
    r: view.backing || view.origin ? 'one' : (required('r', r) as Level),
    w: required('w', w) as Level,
    sloppy: !!view.sloppy,
    needsContext: role !== 'cache' && (addsSibling || policy === 'reject'),
    canOverwrite: role !== 'cache' && addsSibling,
    replacesOnlySeen: role !== 'cache' && mode !== 'lww' && mode !== 'linearizable',
    maxClockDriftMs: mode === 'linearizable' ? parseDuration(required('max_clock_drift', drift)) : undefined,
    isCache: role === 'cache',
    negativeTtlMs: Math.min(parseDuration(view.negative_ttl ?? ''), parseDuration(view.ttl ?? '')),
    fetchedAt: new Moment(),
  };
}

export class Core<T> {
  constructor(
    readonly nodes: Nodes,
    readonly settingsByBucket: Map<string, Settings>,
    readonly near: NearCache | undefined,
    readonly name: string,
    readonly cache: CacheState,
    readonly codec: Codec<T>,
    readonly defaults: BucketOptions,
    readonly floors?: Floors,
    private readonly isBackground = false,
  ) {}

  /** Returns a core for the same bucket. */
  derive<U>(codec: Codec<U>, defaults: BucketOptions, floors?: Floors): Core<U> {
    return new Core(this.nodes, this.settingsByBucket, this.near, this.name, this.cache, codec, defaults, floors);
  }

  /** Returns this core if it has a session, or else one with a new session. */
  inSession(): Core<T> {
    return this.floors ? this : this.derive(this.codec, this.defaults, new Floors());
  }

  /** Returns a core whose requests join no caller's trace. */
  inBackground(): Core<T> {
    const { nodes, settingsByBucket, near, name, cache, codec, defaults, floors } = this;
    return new Core(nodes, settingsByBucket, near, name, cache, codec, defaults, floors, true);
  }

  callOptions({ timeoutMs = this.defaults.timeoutMs, signal = this.defaults.signal }: CallOptions): CallOptions {
    return { timeoutMs, signal };
  }

  call<R>(request: Request, decode: (reply: Reply) => R, options: CallOptions): Promise<R> {
    if (this.isBackground) request = { ...request, isBackground: true };
    return this.nodes.call(request, decode, this.callOptions(options));
  }

  encode(operation: Operation<T>): Document {
    return encodeOperation(operation, this.codec, this.defaults);
  }

  async settings(options: CallOptions, { refresh = false } = {}): Promise<Settings> {
    let settings = this.settingsByBucket.get(this.name);
    if (refresh || !settings || settings.fetchedAt.elapsedMs() > SETTINGS_LIFETIME_MS) {
      settings = await this.call({ method: 'GET', path: `/v1/buckets/${this.name}` }, decodeSettings, options);
      this.settingsByBucket.set(this.name, settings);
    }
    return settings;
  }

  /** Returns the level at which a read has an ETag and a usable context. In a linearizable bucket that is a quorum. */
  async versionedLevel(options: BucketOptions): Promise<Level | undefined> {
    return (await this.settings(options)).maxClockDriftMs === undefined ? options.r : 'quorum';
  }

  /** Returns the name of a key in the near cache. */
  objectName(keyB64: string): string {
    return `${this.name}/${keyB64}`;
  }

  report(kind: CacheProblemKind, key: Key | undefined, cause: unknown): void {
    this.cache.reporter.report({ kind, bucket: this.name, key, cause });
  }

  /** Removes keys from the near cache. */
  forget(keysB64: string[]): void {
    for (const keyB64 of keysB64) this.near?.table.remove(this.objectName(keyB64));
  }

  /** Removes keys from the near cache after a write, which may take effect even if it fails or is aborted. */
  async invalidating<R>(keysB64: string[], write: () => Promise<R>): Promise<R> {
    if (keysB64.length > 0) this.cache.loads.recordWrite();
    try {
      return await write();
    } finally {
      this.forget(keysB64);
    }
  }

  /** Returns whether a near cache may answer a read, as far as the bucket's settings are known. */
  readsNear({ r, explain }: Document): boolean {
    return !explain && isSingleReplica(r ?? this.settingsByBucket.get(this.name)?.r);
  }

  /** Returns the near cache's tokens if a request uses them, as writes and reads of one replica do. */
  private nearFloors({ op, r }: Document): Floors | undefined {
    const usesThem = op !== 'get' || isSingleReplica(r ?? this.settingsByBucket.get(this.name)?.r);
    return usesThem ? this.near?.floors : undefined;
  }

  /** Returns whether to repeat a request. Tokens become invalid if a bucket is recreated with another role. */
  dropRejectedFloor(document: Document, code: ErrorCode): boolean {
    const floors = this.nearFloors(document);
    if (!floors || code !== 'bad_floor') return false;
    floors.forget(this.objectName(document.key_b64));
    delete document.floor;
    return true;
  }

  /** Applies a response to the session and the near cache. */
  record(document: Document, sent: string[], { floor, etag }: WireResult): void {
    if (!floor || !(this.floors || this.near)) return;
    const name = this.objectName(document.key_b64);
    this.floors?.record(document.key_b64, sent, floor);
    this.nearFloors(document)?.record(name, sent, floor);
    if (document.op === 'get') this.near?.table.removeIfDifferent(name, etag ?? undefined);
  }

  /** Adds the floors of the session and near cache, and returns the tokens that the response will supersede. */
  async addFloor(document: Document, options: CallOptions): Promise<string[]> {
    const near = this.nearFloors(document)?.get(this.objectName(document.key_b64)) ?? [];
    const held = [...new Set([...(this.floors?.get(document.key_b64) ?? []), ...near])];
    const tokens = [...held];
    while (tokens.length > MAX_FLOORS) {
      // The floor of a read stands for all the tokens that it sent.
      const sent = tokens.splice(0, MAX_FLOORS);
      const read: Document = { op: 'get', key_b64: document.key_b64, r: 'one', floor: sent.join(',') };
      const { floor } = await this.call(objectRequest(this.name, read), toResult, options);
      // The other operations of a batch on this key then need no such read.
      this.floors?.record(document.key_b64, sent, floor);
      held.push(floor);
      tokens.push(floor);
    }
    if (tokens.length > 0) document.floor = tokens.join(',');
    return held;
  }

  send<R>(document: Document, decode: (result: SingleResult) => R, options: CallOptions, waitMs = 0): Promise<R> {
    const sendOnce = async () => {
      const held = this.floors || this.near ? await this.addFloor(document, options) : [];
      const decodeReply = (reply: Reply) => {
        const result = toResult(reply);
        this.record(document, held, result);
        return decode(result);
      };
      try {
        return await this.call(objectRequest(this.name, document, waitMs), decodeReply, options);
      } catch (error) {
        if (error instanceof ConditionFailedError) {
          error.decodeCurrent((one) => decodeEntry(document.key_b64, { siblings: [one] }, this.codec).siblings[0]);
        }
        throw error;
      }
    };
    const sendWithValidFloor = () =>
      sendOnce().catch((error: unknown) => {
        if (error instanceof NotAppliedError && this.dropRejectedFloor(document, error.code)) return sendOnce();
        throw error;
      });
    return document.op === 'get' ? sendWithValidFloor() : this.invalidating([document.key_b64], sendWithValidFloor);
  }

  /** Returns the reads that a write needs in order to replace the current values, or makes it an overwrite. */
  async contextRead(operation: Operation<T>, write: Document, options: CallOptions): Promise<ContextRead | undefined> {
    const removes = write.op === 'delete' || !!write.remove || !!write.clear;
    const hasCondition = write.context || write.if_match || write.if_none_match;
    const replaces = (removes || write.op === 'put' || write.set) && !hasCondition;
    if (operation.op === 'get' || operation.blind || !(replaces || usesExpiry(write))) return undefined;
    if (operation.repeat) {
      // The first call had no context either. So it was an overwrite, unless it could not read at `any`.
      const w = write.w ?? this.settingsByBucket.get(this.name)?.w;
      if (replaces && write.op === 'put' && w !== 'any') write.overwrite = true;
      return undefined;
    }
    const settings = await this.settings(options);
    const w = write.w ?? settings.w;
    const readLevel = operation.r ?? this.defaults.r ?? settings.r;
    const r = implies(w, readLevel) ? undefined : readLevel;
    // A removal or an expiry that misses a version is wrong, so only the call itself can accept that.
    const asksForLess = 'w' in operation && operation.w !== undefined && operation.r === undefined;
    const mayMiss = asksForLess || !(removes || usesExpiry(write));
    // The fallbacks of a sloppy quorum may have none of the values.
    const hasOverlap = overlapsItself(w) && !(write.sloppy ?? settings.sloppy);
    const overwrites = replaces && write.op !== 'patch' && settings.canOverwrite && hasOverlap;
    if (overwrites && write.op === 'put') write.overwrite = true;
    if (overwrites || !(replaces && settings.needsContext)) {
      const needsFloor = usesExpiry(write) || ((removes || write.op === 'put') && settings.replacesOnlySeen);
      return needsFloor && r !== undefined ? new ContextRead(write, r, undefined, mayMiss) : undefined;
    }
    if (write.idempotency_key !== undefined) {
      // A repeat would read another context, and the node would take it for a different request.
      throw new TypeError(`in bucket ${this.name}, a write with an idempotencyKey needs a context or blind: true`);
    }
    return new ContextRead(write, r, w, mayMiss);
  }

  /** Runs an operation. `complete` can add fields for which it has no option. */
  async run<R>(
    step: Operation<T> & CallOptions,
    decode: (result: WireResult, keyB64: string) => R,
    complete = (document: Document) => document,
  ): Promise<R> {
    const { timeoutMs, signal, ...operation } = step;
    const document = complete(this.encode(operation));
    if (step.op === 'get') return await this.send(document, (result) => decode(result, document.key_b64), step);

    const { restore } = this.cache;
    const isPlainWrite = ['put', 'delete'].includes(document.op) && !document.if_match && !document.if_none_match;
    if (!isPlainWrite) return this.sendWithContext(step, document, decode);
    // In an outage, the write may fail before it is sent.
    this.cache.loads.recordWrite();
    if (!restore) return this.sendWithContext(step, document, decode);
    // A store bucket would keep the value permanently.
    const send = () => this.sendWithContext(step, { ...document, role: 'cache' }, decode);
    try {
      // If the settings show a store, restore first. Its rules could fail the write before a node sees the role.
      if ((await this.settings({ timeoutMs, signal })).isCache) return await send();
    } catch (error) {
      if (!(error instanceof ConditionFailedError)) throw error;
    }
    await abortable(restore(), this.callOptions({ signal }).signal);
    return send();
  }

  /** Returns whether a write has failed because the bucket has begun to reject writes without a context. */
  dropOutdatedSettings(operation: Operation<T>, result: unknown): boolean {
    const isRejected = result instanceof NotAppliedError && result.code === 'context_required';
    if (!isRejected || operation.op === 'get' || operation.blind) return false;
    this.settingsByBucket.delete(this.name);
    return true;
  }

  private sendWithContext<R>(
    step: Operation<T> & CallOptions,
    document: Document,
    decode: (result: WireResult, keyB64: string) => R,
  ): Promise<R> {
    return this.readAndSend(step, { ...document }, decode).catch((error: unknown) => {
      if (!this.dropOutdatedSettings(step, error)) throw error;
      return this.readAndSend(step, document, decode);
    });
  }

  private async readAndSend<R>(
    step: Operation<T> & CallOptions,
    document: Document,
    decode: (result: WireResult, keyB64: string) => R,
  ): Promise<R> {
    const options = { timeoutMs: step.timeoutMs, signal: step.signal };
    const reads = await this.contextRead(step, document, options);
    const core = reads?.needsSession() ? this.inSession() : this;
    for (let read; reads && (read = reads.nextRead()); ) {
      try {
        reads.succeed(await core.send(read, (result) => required('context', result.context), options));
      } catch (error) {
        if (!(error instanceof NotAppliedError)) throw error;
        const refusal = reads.fail(error);
        if (refusal) throw refusal;
      }
    }

    const call = core.send(document, (result) => decode(result, document.key_b64), options);
    return step.op === 'get' ? call : unknownIfRepeat(call, step);
  }

  /** Runs a get or a patch. */
  read(step: Operation<T> & CallOptions): Promise<ReadResult<T>> {
    return this.run(step, (result, keyB64) => decodeRead(keyB64, result, this.codec));
  }

  /** Runs a put or a delete. */
  write(step: Operation<T> & CallOptions): Promise<WriteResult> {
    return this.run(step, decodeWrite);
  }
}
