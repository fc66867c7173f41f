// The errors of rate limits, full buckets and protected buckets.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { test } from 'node:test';

import { Client, NotAppliedError, text, WriteResult } from 'quorate';

import { until } from './cluster.js';
import { client, cluster, failure, intercept, problem, type Seen } from './fixtures.js';

const HOUR_MS = 3_600_000;
const limited = (ms: number) => ({ code: 'rate_limited', detail: 'test', outcome: 'not_applied', retry_after_ms: ms });
const tooMany = (ms: number) => Response.json(limited(ms), { status: 429 });
const blindPut = (through: Client) => through.bucket('b', text).put('k', '', { blind: true });

function assertAllToFirstNode(requests: Seen[], count: number): void {
  assert.deepEqual(requests.map(({ url }) => url.origin), Array(count).fill(cluster.endpoints[0]));
}

test('a rate-limited request is retried on its node', async () => {
  const responses = [tooMany(1), tooMany(1), tooMany(1)];
  const { client, requests } = intercept(
    () => responses.shift() ?? new Response(null, { headers: { 'quorate-floor': 'f' } }),
  );
  await blindPut(client);
  assert.equal(new Set(requests.map(({ headers }) => headers.get('idempotency-key'))).size, 1);
  await blindPut(client);
  assertAllToFirstNode(requests, 5);
  // Each attempt leaves time for the untried nodes.
  const delays = [1, 1, 1];
  const short = intercept(() => tooMany(delays.shift() ?? HOUR_MS), { timeoutMs: 40_000, maxAttempts: 2 });
  await failure(blindPut(short.client), NotAppliedError);
  assert.ok(parseInt(short.requests[3]!.url.searchParams.get('timeout')!) <= 20_000);
});

test('a rate-limited request is not retried before its delay', async () => {
  const { client, requests } = intercept(() => tooMany(HOUR_MS));
  for (let call = 0; call < 2; call++) {
    const { code, retryAfterMs, isTransient } = await failure(blindPut(client), NotAppliedError);
    assert.deepEqual([code, retryAfterMs, isTransient], ['rate_limited', HOUR_MS, true]);
  }
  assertAllToFirstNode(requests, 2);
});

test('a batch retries rate-limited operations on its node after their delay', async () => {
  const pages = [[{}, { error: limited(1) }], [{}], [{ error: limited(HOUR_MS) }], [{}]];
  const { client, requests } = intercept(() => Response.json({ results: pages.shift() }));
  const bucket = client.bucket('b');
  const batch = (...keys: string[]) => bucket.batch(keys.map((key) => ({ op: 'delete', key, blind: true })));
  assert.ok((await batch('a', 'b')).every((result) => result instanceof WriteResult));
  assert.equal(((await batch('a'))[0] as NotAppliedError).code, 'rate_limited');
  assert.ok((await batch('a'))[0] instanceof WriteResult);
  assertAllToFirstNode(requests, 4);
});

test('a rate limit costs a batch no attempts', async () => {
  const pages = [[{ error: limited(1) }], [{ error: limited(1) }], [{}]];
  const { client } = intercept(() => Response.json({ results: pages.shift() }), { maxAttempts: 2 });
  assert.ok((await client.bucket('b').batch([{ op: 'delete', key: 'a', blind: true }]))[0] instanceof WriteResult);
});

test('a put at any does not skip a rate-limited context read', async () => {
  const { client, requests } = intercept(({ url, forward }) =>
    url.pathname.startsWith('/v1/buckets/') ? forward() : tooMany(HOUR_MS),
  );
  await assert.rejects(client.bucket('b', text).put('k', '', { w: 'any' }), /rate_limited/);
  assert.ok(requests.every(({ method }) => method === 'GET'));
});

test('a full or protected bucket is not retried', async () => {
  for (const [code, status] of Object.entries({ bucket_full: 507, protected: 409 })) {
    const { client, requests } = intercept(() => problem(status, code, 'not_applied'));
    const error = await failure(blindPut(client), NotAppliedError);
    assert.deepEqual([error.code, error.isTransient], [code, false]);
    assertAllToFirstNode(requests, 1);
  }
});

test('a node enforces the limits', async () => {
  const [rate, size] = [randomUUID(), randomUUID()];
  await client.bucket(rate).ensure({ maxRate: 1, mode: 'lww' }, { timeoutMs: 100_000 });
  await client.bucket(size).ensure({ maxBytes: 1, mode: 'lww' }, { timeoutMs: 100_000 });
  const impatient = new Client(cluster.endpoints[0]!, { timeoutMs: 30_000, maxAttempts: 1 });
  const refusal = async (name: string) => {
    const result = await impatient.bucket(name, text).put('k', 'v'.repeat(100)).catch((error: unknown) => error);
    return result instanceof NotAppliedError && result.reason !== undefined && result;
  };
  const { code, reason, retryAfterMs } = await until(() => refusal(rate));
  assert.deepEqual([code, reason, retryAfterMs > 0], ['rate_limited', 'rate_limited', true]);
  await client.bucket(rate, text).put('k', '');
  assert.equal((await until(() => refusal(size))).code, 'bucket_full');
});
