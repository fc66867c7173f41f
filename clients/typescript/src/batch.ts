// Batches.

import { text } from './codecs.js';
import type { Core } from './core.js';
import { decodeProblem, decodeRead, decodeWrite, type Reply, required, type WireResult } from './decode.js';
import type { Document } from './encode.js';
import { type Failure, isTransient, RequestError, toError, UnknownOutcomeError } from './errors.js';
import type { Ending } from './failover.js';
import { formatJson } from './json.js';
import type { CallOptions, Operation } from './options.js';
import { randomId } from './random.js';
import { ReadResult, type WriteResult } from './results.js';
import { abortable, backoff, sleep } from './time.js';

const MAX_OPERATIONS = 100;
/** A node accepts 4 MiB. The rest is left for floor tokens. */
const MAX_BYTES = 3 << 20;

export type BatchResult<T> = ReadResult<T> | WriteResult | RequestError;

/** An operation, and the result of its latest attempt. */
interface Item<T> {
  document: Document;
  repeat?: boolean;
  result?: BatchResult<T>;
}

export async function batch<T>(
  core: Core<T>,
  operations: Operation<T>[],
  options: CallOptions,
): Promise<BatchResult<T>[]> {
  const items = operations.map((operation): Item<T> => ({
    document: core.encode(operation),
    repeat: operation.op !== 'get' && operation.repeat,
  }));
  // The operations of a batch cannot require a cache.
  const { restore } = core.cache;
  if (restore && items.some(({ document }) => document.op !== 'get')) await abortable(restore(), options.signal);
  const reads = new Map<Item<T>, Item<T>>();
  for (const [index, item] of items.entries()) {
    const document = await core.contextRead(operations[index]!, item.document, options);
    if (document) reads.set(item, { document });
    if (item.document.op !== 'get') item.document.idempotency_key ??= randomId();
  }
  for (const part of split(reads.values())) await sendWithRetries(core, part, options);
  for (const [write, { result }] of reads) {
    if (result instanceof ReadResult) write.document.context = result.context;
    else if (result instanceof RequestError && !core.maySkipContext(write.document, result.code)) write.result = result;
  }
  for (const part of split(items.filter((item) => !item.result))) {
    const written = part.filter(({ document }) => document.op !== 'get').map(({ document }) => document.key_b64);
    await core.invalidating(written, () => sendWithRetries(core, part, options));
  }
  return items.map((item) => item.result!);
}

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
  for (let attempt = 1, timeoutMs = options.timeoutMs; ; attempt++) {
    const sentAt = Date.now();
    const ending = await send(core, items, { ...options, timeoutMs });
    const delays = new Map<Item<T>, number>();
    let [isFull, shouldLeave] = [false, false];
    for (const [index, item] of items.entries()) {
      const reply = 'value' in ending ? ending.value[index]! : ending.failure;
      if (!('code' in reply)) {
        item.result = reply;
        continue;
      }
      const { op, idempotency_key, context } = item.document;
      const inDoubt = ('value' in ending && ending.inDoubt) || item.result instanceof UnknownOutcomeError;
      const mayApply = op !== 'get' && (inDoubt || item.repeat || reply.mayApply);
      if (op !== 'get' && (inDoubt || reply.mayApply)) item.document.firstAttemptAt ??= sentAt;
      const { firstAttemptAt } = item.document;
      item.result = toError({ ...reply, mayApply, firstAttemptAt }, idempotency_key, context);
      const isRetried = isTransient(reply) || core.dropRejectedFloor(item.document, reply.code);
      if (isRetried) delays.set(item, reply.retryAfterMs ?? 0);
      isFull ||= reply.code === 'overloaded' && !reply.retryAfterMs;
      shouldLeave ||= isRetried && reply.code !== 'rate_limited';
    }
    if ('failure' in ending || delays.size === 0) return;
    // If the response reached a node's limit of 8 MiB, the rest is a new request.
    if (isFull && delays.size < items.length) [attempt, deadline] = [0, performance.now() + totalMs];
    else if (shouldLeave) core.nodes.leave(ending.node);
    else if (core.nodes.maxAttempts > 1) {
      // A rate limit costs time, but no attempt.
      attempt--;
      rateLimited++;
    }
    const delay = Math.max(0, ...delays.values()) + backoff(attempt + rateLimited);
    timeoutMs = deadline - performance.now() - delay;
    if (attempt >= core.nodes.maxAttempts || timeoutMs <= 0) return;
    items = [...delays.keys()];
    await sleep(delay, options.signal);
  }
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
  const decode = ({ body }: Reply) => {
    const { results } = JSON.parse(body) as { results: WireResult[] };
    return items.map(({ document }, index) => {
      const { op, key_b64 } = document;
      const result = required('a result', results[index]);
      if (!document.explain) delete result.explain;
      core.record(document, held[index]!, result);
      if (result.error) return decodeProblem(result.error, undefined, result.explain);
      return op === 'get' || op === 'patch' ? decodeRead(key_b64, result, core.codec) : decodeWrite(result);
    });
  };
  const shared = { bucket: core.name, explain: undefined, firstAttemptAt: undefined };
  const ops = items.map(({ document }) => ({ ...document, ...shared }));
  const writes = ops.some(({ op }) => op !== 'get');
  // A node explains all operations of a batch or none.
  const explain = items.some(({ document }) => document.explain);
  const firstAttempts = items.flatMap(({ document }) => document.firstAttemptAt ?? []);
  const firstAttemptAt = firstAttempts.length > 0 ? Math.min(...firstAttempts) : undefined;
  const request = { method: 'POST', path: '/v1/batch', body: formatJson({ ops }), writes, explain, firstAttemptAt };
  return core.nodes.tryCall(request, decode, options);
}
