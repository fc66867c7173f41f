// Measures the client's CPU time for each call, beside bare `node:http` requests that move the same values.
//
// usage: npm run bench -- URL [ROUNDS] [FILTER]
//
// It writes to the bucket `bench-typescript`. Ten calls run at a time, and the client and the bare requests alternate.
// A bare request has a ready-made path and body, and does not parse the response. FILTER selects rows by their text.

import { randomBytes } from 'node:crypto';
import { Agent, request } from 'node:http';

import { bytes, Client } from 'quorate';

const BUCKET = 'bench-typescript';
const CONCURRENCY = 10;
/** Until V8 has optimised the code, calls cost several times as much. */
const WARM_UP = { calls: 8000, cpuUs: 2_000_000 };
const ROUND = { calls: 3000, cpuUs: 300_000 };
/** The keys in a batch or scan. */
const SIZES = [
  { label: '100 B', valueBytes: 100, keys: 100 },
  { label: '64 KiB', valueBytes: 64 << 10, keys: 10 },
];

/** Makes one call. Each of the concurrent callers has its own number, so that their writes do not conflict. */
type Call = (caller: number) => Promise<unknown>;

interface Case {
  name: string;
  client: Call;
  bare: Call;
}

const [url, roundsText = '5', filter = ''] = process.argv.slice(2);
const rounds = Number(roundsText);
if (!url?.startsWith('http://') || !Number.isInteger(rounds) || rounds < 1) {
  console.error('usage: npm run bench -- http://HOST:PORT [ROUNDS] [FILTER]');
  process.exit(2);
}
const { hostname, port } = new URL(url);
const agent = new Agent({ keepAlive: true });
const bucket = new Client(url, { timeoutMs: 60_000 }).bucket(BUCKET, bytes);

/** Sends a request, reads the response, and returns its context. */
function bare(method: string, path: string, body?: Buffer, headers: Record<string, string> = {}): Promise<string> {
  return new Promise((resolve, reject) => {
    const sent = request({ agent, hostname, port, method, path, headers }, (response) => {
      const chunks: Buffer[] = [];
      response.on('error', reject).on('data', (chunk: Buffer) => chunks.push(chunk));
      response.on('end', () => {
        const received = Buffer.concat(chunks);
        if (response.statusCode! < 300) resolve(String(response.headers['quorate-context']));
        else reject(new Error(`${method} ${path} got status ${response.statusCode}: ${received.toString()}`));
      });
    });
    sent.on('error', reject).end(body);
  });
}

/** Stores the values of one size, and returns the calls that use them. */
async function prepare({ label, valueBytes, keys }: (typeof SIZES)[number]): Promise<Case[]> {
  const value = randomBytes(valueBytes);
  const prefix = `${valueBytes}-`;
  const keyOf = (index: number) => `${prefix}${index}`;
  const pathOf = (index: number) => `/v1/kv/${BUCKET}/${keyOf(index)}`;
  const names = Array.from({ length: keys }, (_, index) => keyOf(index));
  for (const key of names) await bucket.put(key, value);

  const gets = names.map((key) => ({ op: 'get' as const, key }));
  const batchBody = Buffer.from(JSON.stringify({ ops: gets.map((get) => ({ ...get, bucket: BUCKET })) }));
  const batch = async () => {
    for (const result of await bucket.batch(gets)) if (result instanceof Error) throw result;
  };
  const scan = async () => {
    let found = 0;
    for await (const entry of bucket.entries({ prefix })) if (entry.value?.length === valueBytes) found++;
    if (found !== keys) throw new Error(`the scan found ${found} of ${keys} values`);
  };
  return [
    {
      name: `get, ${label}`,
      client: async (caller) => (await bucket.get(keyOf(caller))).value,
      bare: (caller) => bare('GET', pathOf(caller)),
    },
    {
      name: `put, ${label}`,
      client: (caller) => bucket.put(keyOf(caller), value),
      bare: (caller) => bare('PUT', `${pathOf(caller)}?overwrite=true`, value),
    },
    {
      name: `update, ${label}`,
      client: (caller) => bucket.update(keyOf(caller), () => value),
      bare: async (caller) => {
        const context = await bare('GET', pathOf(caller));
        return bare('PUT', pathOf(caller), value, { 'quorate-context': context });
      },
    },
    { name: `batch of ${keys} gets, ${label}`, client: batch, bare: () => bare('POST', '/v1/batch', batchBody) },
    {
      name: `scan of ${keys} keys, ${label}`,
      client: scan,
      bare: () => bare('GET', `/v1/buckets/${BUCKET}/keys?prefix=${prefix}&values=true&compact=true`),
    },
  ];
}

/** Makes calls until either limit is reached, and returns the process's CPU time for each, in microseconds. */
async function measure(call: Call, limits: typeof ROUND): Promise<number> {
  const before = process.cpuUsage();
  const spentUs = () => {
    const { user, system } = process.cpuUsage(before);
    return user + system;
  };
  let calls = 0;
  let hasTime = true;
  const timer = setInterval(() => (hasTime = spentUs() < limits.cpuUs), 50);
  const callers = Array.from({ length: CONCURRENCY }, async (_, caller) => {
    while (hasTime && calls < limits.calls) {
      calls++;
      await call(caller);
    }
  });
  await Promise.all(callers).finally(() => clearInterval(timer));
  return spentUs() / calls;
}

/** Formats the median and the range. */
function summary(samples: number[], digits: number): string {
  const sorted = [...samples].sort((a, b) => a - b).map((sample) => sample.toFixed(digits));
  return `${sorted[sorted.length >> 1]} (${sorted[0]} to ${sorted.at(-1)})`;
}

console.log('| Call | Client, CPU µs | Bare `node:http`, CPU µs | Ratio |\n|---|---|---|---|');
for (const size of SIZES) {
  for (const { name, client, bare } of await prepare(size)) {
    if (!name.includes(filter)) continue;

    await measure(client, WARM_UP);
    await measure(bare, WARM_UP);
    const samples: { client: number; bare: number }[] = [];
    while (samples.length < rounds) {
      samples.push({ client: await measure(client, ROUND), bare: await measure(bare, ROUND) });
    }

    const costs = (['client', 'bare'] as const).map((side) => summary(samples.map((sample) => sample[side]), 0));
    const ratio = summary(samples.map(({ client, bare }) => client / bare), 1);
    console.log(`| ${[name, ...costs, ratio].join(' | ')} |`);
  }
}
