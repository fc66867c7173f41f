// Trace headers.

import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { randomUUID } from 'node:crypto';
import { test } from 'node:test';

import { Client, text } from 'quorate';

import { until } from './cluster.js';
import { cluster, intercept, problem, type Seen } from './fixtures.js';

const span = new AsyncLocalStorage<string>();
const traceId = (number: number) => String(number).padStart(32, '0');
const parent = (number: number) => `00-${traceId(number)}-0000000000000001-01`;
const written = () => new Response(null, { headers: { 'quorate-floor': 'f' } });

function injectTrace(carrier: Record<string, string>): void {
  carrier.traceparent = span.getStore() ?? parent(99);
}

test('a node continues the trace', async () => {
  const bucket = new Client(cluster.endpoints, { timeoutMs: 30_000, injectTrace }).bucket('plain');
  assert.equal((await bucket.get(randomUUID(), { explain: true })).explain?.trace, traceId(99));
});

test("every attempt has its caller's trace", async () => {
  const keyOf = ({ url }: Seen) => atob(url.searchParams.get('key_b64')!);
  const respond = (request: Seen) => {
    const isFirst = requests.filter((other) => keyOf(other) === keyOf(request)).length === 1;
    return isFirst ? problem(503, 'overloaded', 'not_applied') : written();
  };
  const { client, requests }: ReturnType<typeof intercept> = intercept(respond, { injectTrace });
  const put = (number: number) => client.bucket('b', text).put(String(number), '', { blind: true });
  await Promise.all([1, 2, 3, 4].map((number) => span.run(parent(number), put, number)));
  assert.equal(requests.length, 8);
  for (const request of requests) assert.equal(request.headers.get('traceparent'), parent(Number(keyOf(request))));
});

function kindOf({ url, method, headers }: Seen): string {
  if (url.pathname.endsWith('/invalidations')) return 'poll';
  if (headers.get('quorate-lease')?.startsWith('renew')) return 'lease';
  return method === 'PUT' && headers.has('if-match') ? 'lock' : 'caller';
}

test('background requests join no trace', async (context) => {
  const nearCache = { maxBytes: 1 << 20, maxStalenessMs: 3_600_000 };
  const { client, requests } = intercept(({ forward }) => forward(), { injectTrace, nearCache });
  context.after(() => client.close());
  const waitFor = (kind: string) => until(() => requests.map(kindOf).includes(kind)).then(() => '');
  await client.bucket('cached', text).getOrLoad(randomUUID(), () => waitFor('lease'));
  const lock = await client.bucket('atomic').lock(randomUUID(), { ttlMs: 15_000 });
  await waitFor('lock');
  await lock.release();
  const traced = new Set(requests.map((request) => `${kindOf(request)} ${request.headers.has('traceparent')}`));
  assert.deepEqual([...traced].sort(), ['caller true', 'lease false', 'lock false', 'poll false']);
});

test('only valid trace headers are sent', async () => {
  const traceparent = parent(1);
  const cases = [
    [{}, {}],
    [{ Traceparent: traceparent, tracestate: 'a=1, b=2' }, { traceparent, tracestate: 'a=1, b=2' }],
    [{ traceparent, baggage: 'a=1', authorization: 'x' }, { traceparent }],
    [{ traceparent, tracestate: 'a=1\r\nbaggage: b' }, { traceparent }],
    [{ traceparent, tracestate: `a=${'1'.repeat(511)}` }, { traceparent }],
    [{ traceparent: `${traceparent}\n`, tracestate: 'a=1' }, {}],
    [{ traceparent: null }, {}],
  ];
  for (const [given, sent] of cases) {
    const { client, requests } = intercept(written, { injectTrace: (carrier) => Object.assign(carrier, given) });
    await client.bucket('b', text).put('k', '', { blind: true });
    const headers = [...requests[0]!.headers].filter(([name]) => /^(trace|baggage|authorization)/.test(name));
    assert.deepEqual(Object.fromEntries(headers), sent);
  }
  assert.throws(() => new Client(cluster.endpoints, { injectTrace: {} as never }), /injectTrace must be a function/);
});
