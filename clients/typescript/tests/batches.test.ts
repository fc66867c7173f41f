// The order of a batch's operations, and responses that are full.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { test } from 'node:test';

import { json, NotAppliedError, ReadResult, UnknownOutcomeError, WriteResult } from 'quorate';

import { client, intercept, problem } from './fixtures.js';

const OK = { siblings: [], context: 'c' };
const HOUR_MS = 3_600_000;
const PUT = { op: 'put', key: 'a', value: 1, blind: true } as const;
const DELETE = { op: 'delete', key: Uint8Array.of(97), blind: true } as const;

const get = (key: string) => ({ op: 'get', key }) as const;
const increment = (key: string, options = {}) => ({ op: 'increment', key, ...options }) as const;
const failed = (code: string, fields = {}) => ({ error: { code, outcome: 'not_applied', detail: 'test', ...fields } });
const classes = (results: object[]) => results.map((result) => result.constructor);
const values = (results: object[]) => results.filter((it) => it instanceof ReadResult).map((it): unknown => it.values);
const times = <T>(length: number, item: T) => Array.from({ length }, () => item);

/** Returns a bucket whose requests get these responses, or lists of leading results, in turn. All else succeeds. */
function scripted(replies: (object[] | Response)[], maxAttempts = 1) {
  const sent: Record<string, string>[][] = [];
  const respond = ({ body }: { body: unknown }) => {
    const { ops } = JSON.parse(body as string) as { ops: Record<string, string>[] };
    sent.push(ops);
    const reply = replies.shift() ?? [];
    return Array.isArray(reply) ? Response.json({ results: ops.map((_, at) => reply[at] ?? OK) }) : reply;
  };
  const kinds = () => sent.map((ops) => ops.map(({ op }) => op).join(' '));
  return { bucket: intercept(respond, { maxAttempts }).client.bucket('b', json()), sent, kinds };
}

test('operations on one key keep their order', async () => {
  const key = randomUUID();
  const put = (value: number) => ({ op: 'put', key, value }) as const;
  for (const name of ['plain', 'atomic', 'cached']) {
    const bucket = client.bucket(name, json(), name === 'plain' ? { r: 1, w: 1 } : {});
    const results = await bucket.batch([put(1), put(2), get(key), { op: 'delete', key }, get(key)]);
    assert.deepEqual(classes(results), [WriteResult, WriteResult, ReadResult, WriteResult, ReadResult]);
    assert.deepEqual(values(results), [[2], []]);
  }
});

test('a get sees all earlier increments', async () => {
  const key = randomUUID();
  const { client, requests } = intercept(({ forward }) => forward(), { maxAttempts: 100 });
  const bucket = client.bucket('counters', json(), { r: 1, w: 1 });
  const results = await bucket.batch([...times(30, increment(key)), ...times(30, get(key))]);
  assert.deepEqual(values(results.slice(30)), times(30, [30]));
  assert.ok(requests.filter(({ method }) => method === 'GET').length <= 4);
});

test('only gets and plain increments share a round', async () => {
  const { bucket, sent, kinds } = scripted([[{ floor: 'f' }]]);
  const increments = [{}, {}, { ifMatch: 'e' }, {}, { ttlMs: 1000 }].map((options) => increment('a', options));
  await bucket.batch([PUT, get('a'), get('a'), ...increments, get('b')]);
  assert.deepEqual(kinds(), ['put get', 'get get', 'patch patch', 'patch', 'patch', 'patch']);
  assert.equal(sent[1]?.[0]?.floor, 'f');
  assert.equal(new Set(sent.flat().flatMap((op) => op.idempotency_key ?? [])).size, 6);
});

test('a rate-limited operation is retried before the next round', async () => {
  const { bucket, kinds } = scripted([[failed('rate_limited', { retry_after_ms: 1 })]], 2);
  await bucket.batch([PUT, DELETE]);
  assert.deepEqual(kinds(), ['put', 'put', 'delete']);
});

test('an unknown outcome stops the operations on its key', async () => {
  const { bucket, kinds } = scripted([[failed('write_timeout', { outcome: 'unknown' })]]);
  const repeat = { ...DELETE, idempotencyKey: '1', repeat: true };
  const results = classes(await bucket.batch([PUT, DELETE, get('a'), repeat, increment('b'), get('b')]));
  assert.deepEqual(kinds(), ['put patch', 'get']);
  assert.deepEqual(results.slice(0, 4), [UnknownOutcomeError, NotAppliedError, NotAppliedError, UnknownOutcomeError]);
});

test('a failed round keeps the other results', async () => {
  const { bucket } = scripted([[], problem(403, 'forbidden', 'not_applied')]);
  assert.deepEqual(classes(await bucket.batch([PUT, DELETE, get('a')])), [WriteResult, NotAppliedError, ReadResult]);
});

test('an invalid operation stops all rounds', async () => {
  const { bucket, sent } = scripted([]);
  const invalid = { op: 'patch', key: 'a', set: { n: NaN }, blind: true } as const;
  await assert.rejects(bucket.batch([...times(101, PUT), invalid]), /JSON/);
  assert.equal(sent.length, 0);
});

test('the rest of a full response is sent at once', async () => {
  const full = failed('overloaded', { reason: 'batch_full', retry_after_ms: HOUR_MS });
  const limited = failed('rate_limited', { retry_after_ms: HOUR_MS });
  const { bucket, kinds } = scripted([[limited, OK, full, full], [OK, full], [], [], [full]]);
  const results = await bucket.batch([get('d'), get('c'), get('b'), increment('a'), DELETE]);
  assert.deepEqual(kinds(), ['get get get patch', 'get patch', 'patch', 'delete']);
  assert.deepEqual(classes(results), [NotAppliedError, ...times(3, ReadResult), WriteResult]);
  // A node that makes no progress cannot keep the client in a loop.
  assert.equal(((await bucket.batch([get('a')]))[0] as NotAppliedError).reason, 'batch_full');
});
