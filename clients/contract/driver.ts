// Runs the calls of the contract's scenarios through the TypeScript client. `drivers.py` describes the protocol.

import { createInterface } from 'node:readline';

import {
  Client,
  ConditionFailedError,
  json,
  type Lock,
  NotAppliedError,
  RequestError,
  SupersededError,
  UnknownOutcomeError,
  WriteResult,
} from 'quorate';

type Options = Record<string, unknown>;

interface Call {
  id: number;
  op: string;
  endpoint: string;
  bucket: string;
  key: string;
  argument: unknown;
  handle: Options;
  options: Options;
}

const clients = new Map<string, Client>();
let lock: Lock | undefined;

function connect(endpoint: string, hasNearCache: boolean): Client {
  const name = `${endpoint} ${hasNearCache}`;
  const nearCache = hasNearCache ? { maxBytes: 1 << 20, maxStalenessMs: 600_000 } : undefined;
  if (!clients.has(name)) clients.set(name, new Client(endpoint, { timeoutMs: 20_000, nearCache }));
  return clients.get(name)!;
}

/** Converts options from Python's names and units. */
function convert(options: Options): Options {
  const converted = Object.entries(options).map(([name, value]): [string, unknown] => {
    if (name === 'ttl' || name === 'timeout') return [`${name}Ms`, value === 'never' ? Infinity : Number(value) * 1000];
    return [name.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase()), value];
  });
  return Object.fromEntries(converted);
}

async function run({ op, key, argument, ...call }: Call): Promise<unknown> {
  const client = connect(call.endpoint, op === 'is_near_hit');
  const bucket = client.bucket(call.bucket, json<string[] | null>(), convert(call.handle));
  const options = convert(call.options);
  const item = argument as string;
  const merged = (values: (string[] | null)[]) => [...new Set([...values.flatMap((old) => old ?? []), item])].sort();

  switch (op) {
    case 'get': {
      const { values, hasConcurrentDelete } = await bucket.get(key, options);
      return { values, has_concurrent_delete: hasConcurrentDelete };
    }
    case 'put':
      return void (await bucket.put(key, [item], options));
    case 'advance':
      return !(await bucket.put(key, [item], options)).superseded;
    case 'batch_advance': {
      const [result] = await bucket.batch([{ ...options, op: 'put', key, value: [item] }]);
      return result instanceof WriteResult && !result.superseded;
    }
    case 'delete':
      return void (await bucket.delete(key, options));
    case 'batch_put':
    case 'batch_delete': {
      const step = op === 'batch_put' ? { op: 'put' as const, value: [item] } : { op: 'delete' as const };
      const [result] = await bucket.batch([{ ...options, ...step, key }]);
      if (result instanceof RequestError) throw result;
      return;
    }
    case 'transact':
      return void (await bucket.transact([{ op: 'put', key, value: [item] }], options));
    case 'touch':
      return bucket.touch(key, options);
    case 'increment':
      return Number(await bucket.increment(key, 1, options));
    case 'get_and_touch':
      return (await bucket.getAndTouch(key, options)).value;
    case 'increment_with_expiry': {
      const { value, expiresAt } = await bucket.incrementWithExpiry(key, 1, options);
      return [Number(value), expiresAt?.getTime() ?? null];
    }
    case 'claim':
      try {
        return void (await bucket.put(key, [item], { ifAbsent: true }));
      } catch (error) {
        if (!(error instanceof ConditionFailedError)) throw error;
        return { etag: error.etag, value: error.current?.value ?? null };
      }
    case 'remove':
      return void (await bucket.patch(key, { remove: [item] }, options));
    case 'update':
    case 'update_atomically':
      return bucket.update(key, merged, options);
    case 'update_entry':
      return bucket.updateEntry(key, (old) => merged(old.hasConcurrentDelete ? [] : old.values));
    case 'update_without_return':
      return bucket.update(key, (values) => void values[0]?.push(item) as never, options);
    case 'update_to_null':
      return bucket.update(key, () => null);
    case 'transaction':
    case 'recreate':
      return bucket.transaction(async (transaction) => {
        const old = await transaction.get(key);
        if (op === 'recreate') transaction.delete(key);
        transaction.put(key, merged([old ?? []]), options);
      });
    case 'ensure':
      return bucket.ensure(convert(argument as Options));
    case 'ensure_and_confirm':
      return bucket.ensureAndConfirm(convert(argument as Options));
    case 'is_near_hit': {
      const { hits } = client.nearCacheStats();
      await bucket.get(key, options);
      return client.nearCacheStats().hits > hits;
    }
    case 'lock':
      lock = await bucket.lock(key, { ttlMs: Number(argument) * 1000 });
      return;
    case 'is_lock_lost':
      return lock?.lost;
    case 'sleep': {
      const now = Date.now.bind(Date);
      Date.now = () => now() + Number(argument) * 1000;
      return;
    }
    default:
      throw new Error(`unknown operation ${op}`);
  }
}

function kindOf(error: unknown): string {
  if (error instanceof NotAppliedError) return 'not_applied';
  if (error instanceof SupersededError) return 'superseded';
  return error instanceof UnknownOutcomeError ? 'unknown' : 'other';
}

for await (const line of createInterface({ input: process.stdin })) {
  const call = JSON.parse(line) as Call;
  void run(call)
    .then((result) => ({ result: result ?? null }))
    .catch((error: unknown) => ({ error: kindOf(error), message: String(error) }))
    .then((reply) => console.log(JSON.stringify({ id: call.id, ...reply })));
}
// Locks and subscriptions would keep the process running.
process.exit();
