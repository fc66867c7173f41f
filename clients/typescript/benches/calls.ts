// Repeats calls of the TypeScript client. `clients/python/benches/table.py` describes the protocol.

import { Agent, get } from 'node:http';
import { createInterface } from 'node:readline';

import { bytes, Client } from 'quorate';

interface Job {
  operation: string;
  bucket: string;
  key: string;
  value: string;
  count: number;
  callers: number;
  seconds: number;
}

/** Makes one call, and returns the number of bytes or keys in its result. */
type Call = () => Promise<number | undefined>;

const url = process.argv[2]!;
const { hostname, port } = new URL(url);
const agent = new Agent({ keepAlive: true });
const client = new Client(url, { timeoutMs: 30_000 });

function bareGet(path: string): Promise<number> {
  return new Promise((resolve, reject) => {
    get({ agent, hostname, port, path }, (response) => {
      const chunks: Buffer[] = [];
      response.on('error', reject).on('data', (chunk: Buffer) => chunks.push(chunk));
      response.on('end', () => resolve(Buffer.concat(chunks).length));
    }).on('error', reject);
  });
}

async function lengthOf(items: AsyncIterable<unknown>): Promise<number> {
  const all = [];
  for await (const item of items) all.push(item);
  return all.length;
}

function callOf(job: Job): Call {
  const { key, count } = job;
  const bucket = client.bucket(job.bucket, bytes);
  const value = Buffer.from(job.value);
  const path = `/v1/kv/${job.bucket}/${key}`;
  const keys = () => Array.from({ length: count }, (_, index) => `${key}${index}`);
  const successes = (results: unknown[]) => results.filter((result) => !(result instanceof Error)).length;

  const calls: Record<string, Call> = {
    get: async () => (await bucket.get(key)).value?.length,
    baseline: () => bareGet(path),
    put: () => bucket.put(key, value).then(() => value.length),
    update: async () => (await bucket.update(key, () => value)).length,
    get_or_load: async () => (await bucket.getOrLoad(key, () => value))?.length,
    batch_put: () => bucket.batch(keys().map((key) => ({ op: 'put', key, value }))).then(successes),
    batch_get: () => bucket.batch(keys().map((key) => ({ op: 'get', key }))).then(successes),
    entries: () => lengthOf(bucket.entries({ prefix: key })),
    keys: () => lengthOf(bucket.keys({ prefix: key })),
    folders: () => lengthOf(bucket.keys({ delimiter: key })),
    query: () => lengthOf(bucket.query(key, { below: count })),
    lock: async () => (await bucket.lock(key, { ttlMs: 30_000 })).release().then(() => 1),
  };
  return calls[job.operation]!;
}

for await (const line of createInterface({ input: process.stdin })) {
  const job = JSON.parse(line) as Job;
  const call = callOf(job);

  const end = performance.now() + job.seconds * 1000;
  let calls = 0;
  const repeat = async () => {
    do {
      const count = await call();
      if (count !== job.count) throw new Error(`${job.operation} returned ${count} instead of ${job.count}`);
      calls++;
    } while (performance.now() < end);
  };
  await Promise.all(Array.from({ length: job.callers }, repeat));
  console.log(calls);
}
