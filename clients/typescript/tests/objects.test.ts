// Single keys, sessions and batches.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { test } from 'node:test';

import {
  Client,
  ConditionFailedError,
  ERROR_CODES,
  json,
  NotAppliedError,
  ReadResult,
  SiblingsError,
  text,
  WriteResult,
} from 'quorate';

import { until } from './cluster.js';
import { client, cluster, collect, failure, intercept } from './fixtures.js';

const range = (length: number) => Array.from({ length }, (_, index) => index);
const empty = new Uint8Array();

test('bytes, text and JSON round trip', async () => {
  const [key, raw] = [randomUUID(), client.bucket('plain')];
  for (const value of [Uint8Array.from(range(256)), empty]) {
    await raw.put(key, value);
    assert.deepEqual((await raw.get(key)).values, [value]);
  }
  await client.bucket('plain', text).put(key, '\ufeff東京');
  assert.equal((await client.bucket('plain', text).get(key)).value, '\ufeff東京');
  const document = { a: [2n ** 64n, -(2n ** 53n), 2 ** 53 - 1, 0.12345678901234566], '"': '\\"12345678901234567' };
  await client.bucket('plain', json()).put(key, document);
  assert.deepEqual((await client.bucket('plain', json()).get(key)).value, document);
  assert.equal((await raw.get(key)).siblings[0]?.contentType, 'application/json');
  await raw.delete(key);
  const { exists, value, etag } = await raw.get(key);
  assert.deepEqual([exists, value, etag], [false, undefined, undefined]);
});

test('any key works', async () => {
  const bucket = client.bucket(randomUUID(), json<number>());
  const keys = ['\0', '.', '..', '/', 'a b+c%2F?#', 'a/../b', 'k'.repeat(1024), '東京', Uint8Array.of(255, 254)];
  for (const [index, key] of keys.entries()) await bucket.put(key, index);
  for (const [index, key] of keys.entries()) assert.equal((await bucket.get(key)).value, index);
  assert.deepEqual(await collect(bucket.keys({ r: 'quorum' })), keys);
});

test('an update keeps metadata that does not fit in headers', async () => {
  const many = Object.fromEntries(Array.from({ length: 100 }, (_, number) => [`n${number}`, 'v']));
  for (const meta of [many, { Upper: ' zoë\r\n' }]) {
    const [bucket, key] = [client.bucket('plain', text), randomUUID()];
    await bucket.batch([{ op: 'put', key, value: 'a', meta }]);
    await bucket.update(key, ([value]) => `${value}b`);
    const { siblings } = await bucket.get(key);
    assert.deepEqual(siblings.map((sibling) => [sibling.value, sibling.meta]), [['ab', meta]]);
  }
});

test('metadata and expiry', async () => {
  const [key, bucket] = [randomUUID(), client.bucket('plain', text, { ttlMs: 3_600_000 })];
  await bucket.put(key, 'v', { meta: { author: 'zoë 東' }, contentType: 'text/csv' });
  const { meta, contentType, expiresAt } = (await bucket.get(key)).siblings[0]!;
  assert.deepEqual([meta, contentType], [{ author: 'zoë 東' }, 'text/csv']);
  assert.equal(Math.round((expiresAt!.getTime() - Date.now()) / 1_200_000), 3);
  await bucket.put(key, 'v', { ttlMs: Infinity });
  assert.equal((await bucket.get(key)).siblings[0]!.expiresAt, undefined);
  await bucket.put(key, 'v', { ttlMs: 50 });
  await until(async () => !(await bucket.get(key)).exists);
});

test('update merges siblings and keeps a concurrent write', async () => {
  const [key, carts] = [randomUUID(), client.bucket('plain', json<string[]>())];
  await carts.put(key, ['tea'], { blind: true });
  await carts.put(key, ['cake'], { blind: true });
  await failure(carts.get(key).then(({ value }) => value), SiblingsError);
  const merged = await carts.update(key, async (siblings) => {
    await carts.put(key, ['jam'], { blind: true });
    return [...siblings.flat(), 'milk'].sort();
  });
  assert.deepEqual(merged, ['cake', 'milk', 'tea']);
  assert.deepEqual((await carts.get(key)).values.sort(), [merged, ['jam']]);
});

test('update runs again after a conflict in a linearizable bucket', async () => {
  const [key, stock] = [randomUUID(), client.bucket('atomic', json<number>(), { r: 'one' })];
  const seen: number[][] = [];
  const sum = await stock.update(key, async (values) => {
    if (seen.push(values) === 1) await stock.put(key, 10);
    return (values[0] ?? 0) + 1;
  });
  assert.deepEqual([sum, seen], [11, [[], [10]]]);
});

test('conditions', async () => {
  const [key, names] = [randomUUID(), client.bucket('atomic', text)];
  const first = await names.put(key, 'ada', { ifAbsent: true });
  await failure(names.put(key, 'bob', { ifAbsent: true }), ConditionFailedError);
  const second = await names.put(key, 'cleo', { ifMatch: first.etag });
  await failure(names.delete(key, { ifMatch: first.etag }), ConditionFailedError);
  assert.equal((await names.get(key)).etag, second.etag);
  await names.delete(key, { ifMatch: '*' });
  assert.equal((await names.get(key)).exists, false);
});

test('64-bit counters stay exact', async () => {
  const [key, max] = [randomUUID(), 2n ** 63n - 1n];
  for (const bucket of ['atomic', 'counters'].map((name) => client.bucket(name, json<bigint>()))) {
    assert.equal(await bucket.increment(key, max - 2n, { w: 'all' }), max - 2n);
    const [added] = await bucket.batch([{ op: 'increment', key, w: 'all' }]);
    assert.equal((added as ReadResult<bigint>).value, max - 1n);
    assert.equal(await bucket.increment(key), max);
    assert.equal((await bucket.get(key)).value, max);
  }
  const atomic = client.bucket('atomic', json<bigint>());
  assert.equal((await failure(atomic.increment(key), NotAppliedError)).reason, 'overflow');
  const amount = -(2n ** 53n) - 1n;
  assert.equal((await atomic.transact([{ op: 'increment', key, amount }]))[0]?.value, max + amount);
  const { value } = await client.bucket('maps', json()).patch(key, { increment: { low: -max, high: max } });
  assert.deepEqual(value, { low: -max, high: max });
});

test('sets and maps', async () => {
  const [key, sets, maps] = [randomUUID(), client.bucket('sets', json()), client.bucket('maps', json())];
  assert.deepEqual((await sets.patch(key, { add: new Set(['ada', 'bob']) })).value, ['ada', 'bob']);
  assert.deepEqual((await sets.patch(key, { remove: ['bob'] })).value, ['ada']);
  assert.deepEqual((await maps.patch(key, { set: { a: null }, increment: { b: 2 } })).value, { a: null, b: 2 });
  assert.deepEqual((await maps.patch(key, { clear: true, increment: { c: 1 } })).value, { c: 1 });
});

test('a session sends the last floor and the levels', async () => {
  const floors: (string | null)[] = [];
  const { client, requests } = intercept(async ({ forward }) => {
    const response = await forward();
    floors.push(response.headers.get('quorate-floor'));
    return response;
  });
  const [key, session] = [randomUUID(), client.bucket('plain', text, { r: 'one', w: 1 }).session()];
  await session.put(key, 'v', { blind: true });
  assert.equal((await session.get(key)).value, 'v');
  assert.deepEqual(requests.map(({ headers }) => headers.get('quorate-floor')), [null, floors[0]]);
  assert.deepEqual([requests[0]?.url.searchParams.get('w'), requests[1]?.url.searchParams.get('r')], ['1', 'one']);
});

test('a session reads more concurrent writes than a request has floors', async () => {
  const [key, session] = [randomUUID(), client.bucket('plain', json<number>(), { r: 'one', w: 'one' }).session()];
  await Promise.all(range(20).map((number) => session.put(key, number, { blind: true })));
  assert.deepEqual(new Set((await session.get(key)).values), new Set(range(20)));
});

test('a batch of any size replaces values', async () => {
  const bucket = client.bucket(randomUUID(), json<number>());
  await bucket.put('0', -1);
  const written = await bucket.batch(range(105).map((value) => ({ op: 'put', key: `${value}`, value })));
  assert.deepEqual(written.filter((result) => !(result instanceof WriteResult)), []);
  const read = await bucket.batch(range(105).map((number) => ({ op: 'get', key: `${number}` })));
  assert.deepEqual(read.map((result) => result instanceof ReadResult && result.value), range(105));
  const value = new Uint8Array(900_000);
  const large = await client.bucket('atomic').batch(range(4).map(() => ({ op: 'put', key: randomUUID(), value })));
  assert.deepEqual(large.map((result) => result.constructor), Array(4).fill(WriteResult));
});

test('a batch returns the error of each operation', async () => {
  const [key, bucket] = [randomUUID(), client.bucket('atomic', text)];
  await bucket.put(key, 'v');
  const results = await bucket.batch([
    { op: 'put', key, value: 'w', ifAbsent: true },
    { op: 'delete', key: randomUUID() },
  ]);
  assert.deepEqual(results.map((result) => result.constructor), [ConditionFailedError, WriteResult]);
});

test('bad input names its cause', async () => {
  const bucket = client.bucket('b');
  const calls: [() => unknown, RegExp][] = [
    [() => new Client('127.0.0.1:7400'), /expected a URL/],
    [() => new Client([]), /at least one endpoint/],
    [() => new Client(cluster.endpoints, { token: 'a\nb' }), /printable ASCII/],
    [() => client.bucket('..'), /invalid bucket name/],
    [() => client.bucket('b', json as never), /expected a codec/],
    [() => client.bucket('b', json()).put('k', undefined), /cannot represent/],
    [() => client.bucket('b', json()).put('k', [NaN]), /cannot represent NaN/],
    [() => bucket.get(''), /1 to 1024 bytes/],
    [() => bucket.get('\ud800'), /lone surrogate/],
    [() => bucket.get(7 as never), /string or Uint8Array/],
    [() => bucket.put('k', 'text' as never), /text or json/],
    [() => bucket.put('k', empty, { ww: 'all' } as never), /unknown option ww/],
    [() => bucket.put('k', empty, { ifMatch: undefined }), /ifAbsent/],
    [() => bucket.put('k', empty, { ttlMs: 0 }), /ttlMs must be/],
    [() => bucket.put('k', empty, { contentType: 'x\r\ny' }), /control characters/],
    [() => bucket.put('k', empty, { w: 1, idempotencyKey: '1' }), /needs a context/],
    [() => bucket.increment('k', 2 ** 53), /safe integer or a bigint/],
    [() => bucket.increment('k', NaN), /a bigint, got NaN/],
    [() => bucket.increment('k', null as never), /a bigint, got null/],
    [() => bucket.patch('k', { increment: null as never }), /a bigint, got null/],
    [() => bucket.patch('k', { increment: { a: NaN } }), /a bigint, got NaN/],
    [() => bucket.batch([{ op: 'increment', key: 'k', amount: null as never }]), /a bigint, got null/],
    [() => bucket.transact([{ op: 'increment', key: 'k', amount: null as never }]), /a bigint, got null/],
    [() => bucket.patch('k', { add: 'ada' }), /not one string/],
    [() => bucket.transact([{ op: 'delete', key: 'k', ifMatch: '1' } as never]), /unknown option ifMatch/],
    [() => bucket.get('k', { r: 'most' as never }), /NotAppliedError: bad_parameter: .*most/],
  ];
  for (const [call, cause] of calls) await assert.rejects(Promise.resolve().then(call), cause);
});

test('error codes are those of the server', async () => {
  const response = await fetch(`${cluster.endpoints[0]}/v1/openapi.json`);
  const api = (await response.json()) as { components: { schemas: { Code: { oneOf: { const: string }[] } } } };
  const codes = [...api.components.schemas.Code.oneOf.map((code) => code.const), 'unreachable', 'unexpected'];
  const administration = ['paused', 'precondition_required'];
  assert.deepEqual([...ERROR_CODES, ...administration, 'not_found', 'siblings'].sort(), codes.sort());
});
