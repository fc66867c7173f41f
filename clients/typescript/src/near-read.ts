// Reads through the near cache.

import { bytes } from './codecs.js';
import type { Core } from './core.js';
import { decodeRead, type SingleResult, toSibling } from './decode.js';
import type { Document } from './encode.js';
import { isOutage, NotAppliedError, RequestError } from './errors.js';
import { Moment } from './moment.js';
import { isSingleReplica, type NearCache } from './near-cache.js';
import { Cached } from './near-table.js';
import type { Key, ReadOptions } from './options.js';
import { Entry, ReadResult } from './results.js';
import { checkDuration } from './time.js';

/** The time between attempts to fetch an entry again after a reset, while the cluster is unavailable. */
const REFETCH_DELAY_MS = 1000;

interface Read {
  core: Core<unknown>;
  near: NearCache;
  document: Document;
  deadline: number;
  signal: AbortSignal | undefined;
}

/** Returns `undefined` if the client has no near cache, or the read needs several replicas or has `explain`. */
export async function nearRead<T>(core: Core<T>, key: Key, options: ReadOptions): Promise<ReadResult<T> | undefined> {
  const { near } = core;
  if (!near || near.isClosed) return undefined;
  const { timeoutMs, signal, ...levels } = options;
  const call = core.callOptions({ timeoutMs, signal });
  const document = core.encode({ ...levels, op: 'get', key });
  if (document.explain) return undefined;
  const inheritsLevel = document.r === undefined;
  if (inheritsLevel) {
    const known = core.settingsByBucket.get(core.name)?.r;
    // A hit must work in an outage, so it does not refresh the settings.
    document.r = isSingleReplica(known) ? known : (await core.settings(call)).r;
  }
  if (!isSingleReplica(document.r)) return undefined;
  await near.yieldIfBusy();
  call.signal?.throwIfAborted();
  const deadline = performance.now() + checkDuration('timeoutMs', call.timeoutMs ?? core.nodes.timeoutMs);
  const read = { core: core as Core<unknown>, near, document, deadline, signal: call.signal };
  const { entry, isFetched } = await findOrFetch(read);
  if (isFetched && inheritsLevel) {
    await core.settings(call).catch((error: unknown) => {
      if (!(error instanceof RequestError)) throw error;
    });
  }
  // Each reader gets its own copy of whatever is mutable.
  const { result } = entry;
  const siblings = result.siblings.map(({ data, contentType, meta, expiresAt }) => {
    const copy = { data: data.slice(), contentType, meta: { ...meta }, expiresAt: expiresAt && new Date(expiresAt) };
    return toSibling(copy, core.codec);
  });
  const copy = new Entry(result.key.slice(), siblings, result.etag, undefined, undefined, result.hasConcurrentDelete);
  return new ReadResult(copy, result.context);
}

/** Returns the entry, and whether this read has got it from a node. */
async function findOrFetch(read: Read): Promise<{ entry: Cached; isFetched: boolean }> {
  const { core, document, deadline, signal } = read;
  const { table } = read.near;
  const name = core.objectName(document.key_b64);
  const floors = core.floors?.get(document.key_b64) ?? [];
  const arrived = new Moment();
  const fromMemory = (entry: Cached) => {
    entry.isUsed = true;
    core.floors?.record(document.key_b64, floors, entry.floor);
    return { entry, isFetched: false };
  };
  for (;;) {
    const stored = table.entry(name);
    const previous = stored?.meets(floors) ? stored : undefined;
    if (previous?.isFresh(new Moment())) {
      table.counts.hits++;
      return fromMemory(previous);
    }
    const other = table.fetchInFlight(name);
    if (!other) {
      const own = table.begin(name);
      try {
        own.entry = await fetchEntry(read, previous);
        return own.entry === previous ? fromMemory(previous) : { entry: own.entry, isFetched: true };
      } finally {
        table.finish(name, own);
      }
    }
    await other.done.wait(deadline - performance.now(), signal);
    if (!other.done.isOpen) {
      const detail = 'timed out waiting for an earlier read of the key to fill the near cache';
      throw new NotAppliedError({ code: 'read_timeout', detail, mayApply: false });
    }
    // This read began before any removal of the fetch, so it can use the result even if that was not stored.
    if (other.entry?.isFresh(arrived) && other.entry.meets(floors)) {
      table.counts.hits++;
      return fromMemory(other.entry);
    }
  }
}

/** Reads a key. An outage causes a reset, which must not cost the `previous` entry that would have bridged it. */
async function fetchEntry({ core, near, document, deadline, signal }: Read, previous?: Cached): Promise<Cached> {
  const epoch = await near.epoch(core.name, (deadline - performance.now()) / 4);
  const began = new Moment();
  const decode = (body: SingleResult) => {
    const result = decodeRead(document.key_b64, body, bytes);
    const lifetimes = result.siblings.map(({ expiresAt }) => (expiresAt?.getTime() ?? Infinity) - began.wall);
    return new Cached(result, body.floor, began, Math.max(Math.min(near.maxStalenessMs, ...lifetimes), 0), epoch);
  };
  // The readers that wait for this one must get the previous entry before they time out.
  const timeoutMs = Math.max(deadline - began.monotonic, 1) / (previous && !previous.isExpired() ? 2 : 1);
  try {
    return await core.send(document, decode, { timeoutMs, signal });
  } catch (error) {
    if (!isOutage(error) || !previous || previous.isExpired()) throw error;
    previous.retryAt = previous.began.elapsedMs() + REFETCH_DELAY_MS;
    return previous;
  }
}
