// Transactions.

import { CALL, checked, checkHeader, DESCRIPTION, pick, RETRY } from './checks.js';
import { text } from './codecs.js';
import type { Core } from './core.js';
import { decodeEntry, type Reply, required, type WireSibling } from './decode.js';
import { encodeKey, fromBase64, toBase64 } from './encode.js';
import { ConditionFailedError, unknownIfRepeat } from './errors.js';
import { Inheritance } from './inheritance.js';
import { formatJson } from './json.js';
import type {
  CallOptions,
  Condition,
  Key,
  TransactionOperation,
  TransactionPutOptions,
  TransactOptions,
} from './options.js';
import type { Entry } from './results.js';
import { LATEST } from './session.js';
import { backoff, sleep } from './time.js';

interface WireOperation extends WireSibling {
  op: string;
  key_b64: string;
}

interface WireResult extends WireSibling {
  etag: string | null;
  value?: string | null;
}

function encode<T>(core: Core<T>, operation: TransactionOperation<T>, inherited?: Inheritance): WireOperation {
  checked(operation, ['op', 'key', 'value', 'amount', 'ttlMs', ...DESCRIPTION]);
  let document = core.encode(operation);
  if (inherited && operation.op === 'put') document = inherited.complete(document, operation);
  const fields = { ...document, op: operation.op, amount: document.increment };
  return pick(fields, ['op', 'key_b64', 'value_b64', 'content_type', 'meta', 'ttl', 'expires_at', 'inherit', 'amount']);
}

function send<T>(core: Core<T>, ops: WireOperation[], options: TransactOptions): Promise<Entry<T>[]> {
  const conditions = (options.conditions ?? []).map(({ key, ...state }) => ({ ...state, key_b64: encodeKey(key) }));
  const decode = ({ body }: Reply) => {
    const { results, explain } = JSON.parse(body) as { results: WireResult[]; explain?: unknown };
    return ops.map((operation, index) => {
      const { etag, value, ...result } = required('a result', results[index]);
      // The result of a put does not repeat its value.
      const sibling = { ...operation, ...result };
      sibling.value_b64 = typeof value === 'string' ? toBase64(text.encode(value)) : sibling.value_b64;
      return decodeEntry(operation.key_b64, { siblings: etag ? [sibling] : [], etag, explain }, core.codec);
    });
  };
  const request = {
    method: 'POST',
    path: `/v1/buckets/${core.name}/transaction`,
    query: { durable: core.defaults.durable },
    body: formatJson({ conditions, ops }),
    writes: ops.some(({ op }) => op !== 'get'),
    idempotencyKey: checkHeader('idempotencyKey', options.idempotencyKey),
    firstAttemptAt: options.firstAttemptAt,
    explain: options.explain ?? core.defaults.explain,
  };
  const written = ops.filter(({ op }) => op !== 'get').map(({ key_b64 }) => key_b64);
  return core.invalidating(written, async () => {
    const entries = await unknownIfRepeat(core.call(request, decode, options), options);
    // The response has no floor tokens.
    for (const keyB64 of written) core.near?.floors.record(core.objectName(keyB64), [], LATEST);
    return entries;
  });
}

export async function transact<T>(
  core: Core<T>,
  operations: TransactionOperation<T>[],
  options: TransactOptions,
): Promise<Entry<T>[]> {
  const ops = operations.map((operation) => encode(core, operation));
  return send(core, ops, checked(options, [...CALL, 'conditions', ...RETRY, 'explain']));
}

/** One run of a transaction's function. Its reads become the conditions of its writes. */
export interface Transaction<T> {
  /** Returns the key's value, or the one that this transaction has written. */
  get(key: Key): Promise<T | undefined>;
  /** Stores a value at the commit. If the key was read, it keeps its metadata and expiry, as in `Bucket.update`. */
  put(key: Key, value: T, options?: TransactionPutOptions): void;
  /** Removes a value at the commit. */
  delete(key: Key): void;
}

const unchanged = ({ key, etag }: Entry<unknown>): Condition => (etag ? { key, etag } : { key, exists: false });

export async function transaction<T, R>(
  core: Core<T>,
  body: (transaction: Transaction<T>) => R | Promise<R>,
  options: CallOptions,
): Promise<R> {
  checked(options, CALL);
  for (let conflicts = 0; ; conflicts++) {
    const reads = new Map<string, Entry<T>>();
    const writes = new Map<string, WireOperation>();
    const inherited = new Map<string, Inheritance>();
    const run: Transaction<T> = {
      async get(key) {
        const id = encodeKey(key);
        const write = writes.get(id);
        if (write) return write.op === 'put' ? core.codec.decode(fromBase64(write.value_b64!)) : undefined;
        const entry = reads.get(id) ?? (await core.read({ ...options, op: 'get', key, r: 'quorum' }));
        if (!reads.has(id)) {
          reads.set(id, entry);
          inherited.set(id, new Inheritance(entry));
        }
        return reads.get(id)!.value;
      },
      put(key, value, given) {
        const id = encodeKey(key);
        writes.set(id, encode(core, { ...given, op: 'put', key, value }, inherited.get(id)));
      },
      delete(key) {
        const id = encodeKey(key);
        // A later put creates a new value.
        inherited.delete(id);
        writes.set(id, encode(core, { op: 'delete', key }));
      },
    };
    const result = (async () => body(run))();
    // An error too may be the result of reads that do not belong together, so they are checked in either case.
    await result.catch(() => writes.clear());
    const conditions = [...reads.values()].map(unchanged);
    try {
      if (reads.size + writes.size > 0) await send(core, [...writes.values()], { ...options, conditions });
      return result;
    } catch (error) {
      if (!(error instanceof ConditionFailedError)) throw error;
    }
    await sleep(backoff(conflicts, 250), core.callOptions(options).signal);
  }
}
