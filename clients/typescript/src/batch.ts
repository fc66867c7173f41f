// Batches. A node runs the operations of one request concurrently, so those on one key are sent in successive rounds.

import { text } from './codecs.js';
import type { ContextRead } from './context-read.js';
import type { Core } from './core.js';
import { decodeProblem, decodeRead, decodeWrite, type Reply, required, type WireResult } from './decode.js';
import { type Document, FIRST_ATTEMPT } from './encode.js';
import {
  Doubt,
  doubtAfter,
  type ErrorCode,
  type Failure,
  isTransient,
  lacksReplicas,
  RequestError,
  resolvesRepeat,
  toError,
  UnknownOutcomeError,
} from './errors.js';
import type { Ending } from './failover.js';
import { formatJson } from './json.js';
import type { CallOptions, Operation } from './options.js';
import { markIfUnproven } from './proxy.js';
import { randomId } from './random.js';
import type { ReadResult, WriteResult } from './results.js';
import { abortable, backoff, sleep } from './time.js';

const MAX_OPERATIONS = 100;
/** By default, nginx accepts 1 MiB. The rest is left for floor tokens. */
const MAX_BYTES = 768 << 10;
/** The fields that make a patch more than a plain increment. */
const ORDERED_FIELDS = ['add', 'remove', 'set', 'clear', 'context', 'if_match', 'if_none_match'] as const;
/** The fields that apply to a whole request, and are not sent with an operation. */
const REQUEST_FIELDS: (keyof Document)[] = ['explain', 'firstAttemptAt', 'isOptional'];

export type BatchResult<T> = ReadResult<T> | WriteResult | RequestError;

/** An operation, and the result of its latest attempt. */
interface Item<T> {
  document: Document;
  /** Set if the caller repeats an earlier call, with the time that it gives for that. */
  repeat?: { firstAttemptAt?: number };
  doubt?: Doubt;
  /** The `Date.now()` at which the first attempt that has left a doubt began. */
  doubtedSince?: number;
  /** Whether the caller has chosen the idempotency key. */
  hasOwnKey?: boolean;
  contextRead?: ContextRead;
  result?: BatchResult<T>;
}

export async function batch<T>(
  core: Core<T>,
  operations: Operation<T>[],
  options: CallOptions,
): Promise<BatchResult<T>[]> {
  const items = operations.map((operation): Item<T> => ({
    document: core.encode(operation),
    repeat: operation.op !== 'get' && operation.repeat ? { firstAttemptAt: operation.firstAttemptAt } : undefined,
    hasOwnKey: operation.op !== 'get' && operation.idempotencyKey !== undefined,
  }));
  // Rejects an invalid patch before any round is sent.
  for (const { document } of items) formatJson(document);
  // The operations of a batch cannot require a cache.
  const { restore } = core.cache;
  if (restore && items.some(({ document }) => document.op !== 'get')) await abortable(restore(), options.signal);
  for (const [index, item] of items.entries()) {
    item.contextRead = await core.contextRead(operations[index]!, item.document, options);
    if (item.document.op !== 'get') item.document.idempotency_key ??= randomId();
  }
  const rounds = toRounds(items);
  // A round must see the earlier writes, even at levels whose quorums do not overlap.
  if (rounds.length > 1 || items.some((item) => item.contextRead?.needsSession())) core = core.inSession();
  const unknown = new Map<string, ErrorCode>();
  for (const round of rounds) {
    for (const item of round) {
      const code = unknown.get(item.document.key_b64);
      if (code) item.result = notSent(item, code);
    }
    // Each part is written right after its reads, because a session keeps the floors of only so many keys.
    for (const part of split(round.filter((item) => !item.result))) await readAndSend(core, part, options);
    for (const { document, result } of round) {
      if (result instanceof UnknownOutcomeError) unknown.set(document.key_b64, result.code);
    }
  }
  items.forEach(({ result }, index) => core.dropOutdatedSettings(operations[index]!, result));
  return items.map((item) => item.result!);
}

const isPlainIncrement = (document: Document) =>
  document.increment !== undefined && ORDERED_FIELDS.every((name) => document[name] === undefined);

/** Returns whether two operations on one key are both gets, or both plain increments with the same lifetime. */
function commute(first: Document, second: Document): boolean {
  if (isPlainIncrement(first) && isPlainIncrement(second)) {
    return first.ttl === second.ttl && first.keep_ttl === second.keep_ttl;
  }
  return first.op === 'get' && second.op === 'get';
}

function toRounds<T>(items: Item<T>[]): Item<T>[][] {
  const rounds: Item<T>[][] = [];
  const latest = new Map<string, { round: number; document: Document }>();
  for (const item of items) {
    const { document } = item;
    const previous = latest.get(document.key_b64);
    let round = previous?.round ?? 0;
    if (previous && !commute(previous.document, document)) round++;
    latest.set(document.key_b64, { round, document });
    (rounds[round] ??= []).push(item);
  }
  return rounds;
}

function notSent<T>({ document, repeat }: Item<T>, code: ErrorCode): RequestError {
  const detail = 'not sent, because an earlier operation on this key has an unknown outcome; resolve that one first';
  const { idempotency_key, context, firstAttemptAt } = document;
  return toError({ code, detail, mayApply: !!repeat, firstAttemptAt }, idempotency_key, context);
}

async function readContexts<T>(core: Core<T>, items: Item<T>[], options: CallOptions): Promise<void> {
  for (;;) {
    const reads = new Map<Item<T>, Item<T>>();
    for (const write of items) {
      const document = write.result ? undefined : write.contextRead?.nextRead();
      if (document) reads.set(write, { document });
    }
    if (reads.size === 0) return;

    for (const part of split(reads.values())) await sendWithRetries(core, part, options);
    for (const [write, { result }] of reads) {
      if (result instanceof RequestError) write.result = write.contextRead!.fail(result);
      else write.contextRead!.succeed(result!.context);
    }
  }
}

async function readAndSend<T>(core: Core<T>, items: Item<T>[], options: CallOptions): Promise<void> {
  await readContexts(core, items, options);
  for (const part of split(items.filter((item) => !item.result))) {
    const written = part.filter(({ document }) => document.op !== 'get').map(({ document }) => document.key_b64);
    await core.invalidating(written, () => sendWithRetries(core, part, options));
  }
}

/** Returns whether the response had reached its limit of 8 MiB. */
const didNotFit = <T>({ result }: Item<T>) => result instanceof RequestError && result.reason === 'batch_full';

function* split<T>(items: Iterable<Item<T>>): Generator<Item<T>[]> {
  let [part, total]: [Item<T>[], number] = [[], 0];
  for (const item of items) {
    const size = text.encode(formatJson(item.document)).length;
    if (part.length === MAX_OPERATIONS || (part.length > 0 && total + size > MAX_BYTES)) {
      yield part;
      [part, total] = [[], 0];
    }
    part.push(item);
    total += size;
  }
  if (part.length > 0) yield part;
}

/** Sends one request's operations, and again those that fail with a transient error. */
async function sendWithRetries<T>(core: Core<T>, items: Item<T>[], options: CallOptions): Promise<void> {
  const totalMs = options.timeoutMs ?? core.nodes.timeoutMs;
  let deadline = performance.now() + totalMs;
  let rateLimited = 0;
  const retries = new Map<Item<T>, Failure>();
  for (let attempt = 0, timeoutMs = totalMs; ; ) {
    const sentAt = Date.now();
    const ending = await send(core, items, { ...options, timeoutMs });
    for (const [index, item] of items.entries()) {
      const reply = 'value' in ending ? ending.value[index]! : ending.failure;
      retries.delete(item);
      if (!('code' in reply)) {
        item.result = reply;
        continue;
      }
      const { op, idempotency_key, context } = item.document;
      const earlier = [item.doubt ?? Doubt.None, 'value' in ending ? ending.doubt : Doubt.None];
      item.doubt = op === 'get' ? Doubt.None : doubtAfter(reply, ...earlier);
      if (item.doubt !== Doubt.None) item.doubtedSince ??= sentAt;
      if (item.doubt === Doubt.Attempt) item.document.firstAttemptAt ??= item.doubtedSince;
      const isOpenRepeat = !!item.repeat && !resolvesRepeat(reply, item.repeat.firstAttemptAt);
      const mayApply = item.doubt !== Doubt.None || isOpenRepeat;
      const firstAttemptAt = item.document.firstAttemptAt ?? item.doubtedSince;
      item.result = toError({ ...reply, mayApply, firstAttemptAt }, idempotency_key, context);
      if (item.document.isOptional && lacksReplicas(reply.code)) continue;
      if (isTransient(reply) || core.dropRejectedFloor(item.document, reply.code)) retries.set(item, reply);
    }
    if ('failure' in ending || retries.size === 0) return;
    const rest = items.filter(didNotFit);
    if (rest.length > 0 && rest.length < items.length) {
      // The rest is a new request, which costs no attempt and does not wait for the other retries.
      items = rest;
      timeoutMs = totalMs;
      deadline = performance.now() + totalMs;
      continue;
    }
    attempt++;
    const failures = [...retries.values()];
    if (failures.some(({ code }) => code !== 'rate_limited')) core.nodes.leave(ending.node);
    else if (core.nodes.maxAttempts > 1) {
      // A rate limit costs time, but no attempt.
      attempt--;
      rateLimited++;
    }
    const delay = Math.max(...failures.map(({ retryAfterMs }) => retryAfterMs ?? 0)) + backoff(attempt + rateLimited);
    timeoutMs = deadline - performance.now() - delay;
    if (attempt >= core.nodes.maxAttempts || timeoutMs <= 0) return;
    items = [...retries.keys()];
    await sleep(delay, options.signal);
  }
}

function toWire(document: Document, bucket: string): Record<string, unknown> {
  const wire: Record<string, unknown> = { bucket };
  for (const name of Object.keys(document) as (keyof Document)[]) {
    if (document[name] !== undefined && !REQUEST_FIELDS.includes(name)) wire[name] = document[name];
  }
  return wire;
}

async function send<T>(
  core: Core<T>,
  items: Item<T>[],
  options: CallOptions,
): Promise<Ending<(ReadResult<T> | WriteResult | Failure)[]>> {
  const held: string[][] = [];
  try {
    for (const { document } of items) held.push(await core.addFloor(document, options));
  } catch (error) {
    if (!(error instanceof RequestError)) throw error;
    const { code, detail, reason, requestId, retryAfterMs } = error;
    return { failure: { code, detail, reason, requestId, retryAfterMs, mayApply: false } };
  }
  const decode = (reply: Reply) => {
    const { results } = JSON.parse(reply.body) as { results: WireResult[] };
    return items.map(({ document }, index) => {
      const { op, key_b64 } = document;
      const result = required('a result', results[index]);
      if (!document.explain) delete result.explain;
      core.record(document, held[index]!, result);
      if (result.error) {
        const failure = decodeProblem(result.error, undefined, result.explain);
        return markIfUnproven(failure, result.status ?? 500, reply);
      }
      return op === 'get' || op === 'patch' ? decodeRead(key_b64, result, core.codec) : decodeWrite(result);
    });
  };
  const ops = items.map(({ document }) => toWire(document, core.name));
  const writes = items.some(({ document }) => document.op !== 'get');
  // A node explains all operations of a batch or none.
  const explain = items.some(({ document }) => document.explain);
  const firstAttempts = items.flatMap(({ document }) => document.firstAttemptAt ?? []);
  const firstAttemptAt = firstAttempts.length > 0 ? Math.min(...firstAttempts) : undefined;
  const request = { method: 'POST', path: '/v1/batch', body: formatJson({ ops }), writes, explain, firstAttemptAt };
  const headers = items.some(({ hasOwnKey }) => hasOwnKey) ? {} : FIRST_ATTEMPT;
  return core.nodes.tryCall({ ...request, headers }, decode, options);
}
