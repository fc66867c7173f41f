// Secondary indexes, pages, counts, and deletes of a prefix or range.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { test } from 'node:test';

import { IndexNotReadyError, json, NotAppliedError, type QueryOptions, text, UnknownOutcomeError } from 'quorate';

import { until } from './cluster.js';
import { client, collect, failure, intercept, next, problem } from './fixtures.js';

const ODD = 'a b+c&d=%20"é';
const MAX = 2n ** 64n - 1n;
const TERMS = [[null, null], [null, 0], [false, 0], [ODD, 0], ['open', 1.5], ['open', MAX - 1n], ['open', MAX]];

/** Returns a bucket whose requests get these JSON bodies or responses in turn. */
function replying(...bodies: (object | undefined)[]) {
  const responses = bodies.map((body) => (body instanceof Response ? body : body && Response.json(body)));
  const { client, requests } = intercept(() => responses.shift(), { maxAttempts: 2 });
  return { bucket: client.bucket('b'), requests };
}

test('an index is created, queried and dropped', async () => {
  const bucket = client.bucket(randomUUID(), json());
  const terms = async (options?: QueryOptions) => (await collect(bucket.query('i', options))).map(({ term }) => term);
  await bucket.batch(TERMS.map(([status, id], at) => ({ op: 'put', key: `k${at}`, value: { status, id } })));
  for (let call = 0; call < 2; call++) assert.ok((await bucket.ensureIndex('i', ['/status', '/id'])).ready);
  await assert.rejects(bucket.ensureIndex('i', '/status'), /already exists/);
  await assert.rejects(bucket.ensureIndex('j', '/status', { scope: 'group' }), /group_by/);
  const [index] = await bucket.indexes();
  assert.deepEqual(index?.fields, ['/status', '/id']);
  assert.deepEqual(index.members.map(({ notIndexed }) => notIndexed), [0, 0, 0]);

  const cases: [QueryOptions, number[]][] = [
    [{ pageSize: 2 }, [0, 1, 2, 3, 4, 5, 6]],
    [{ eq: null }, [0, 1]],
    [{ from: null }, [0, 1]],
    [{ below: null }, []],
    [{ eq: '' }, []],
    [{ eq: false }, [2]],
    [{ prefix: 'k2' }, [2]],
    [{ eq: ODD }, [3]],
    [{ eq: 'open', from: 2, below: MAX }, [5]],
    [{ eq: 'open', reverse: true, limit: 2, pageSize: 1 }, [6, 5]],
  ];
  for (const [options, rows] of cases) assert.deepEqual(await terms(options), rows.map((at) => TERMS[at]));
  const row = await next(bucket.query('i', { eq: ['open', MAX], explain: true }));
  assert.deepEqual([row.key, row.value, !!row.explain], ['k6', { status: 'open', id: MAX }, true]);
  await bucket.delete(row.key, { context: row.context });
  assert.deepEqual(await terms(), TERMS.slice(0, 6));

  await bucket.dropIndex('i');
  await assert.rejects(terms(), { code: 'not_known' });
  await assert.rejects(bucket.dropIndex('i'), { code: 'not_known' });
});

test('a range is deleted page by page, and leaves the near cache', async (context) => {
  const { client } = intercept(
    ({ url, forward }) => (url.href.includes('/invalidations') ? problem(403, 'forbidden', 'not_applied') : forward()),
    { nearCache: { maxBytes: 1 << 20, maxStalenessMs: 3_600_000 } },
  );
  context.after(() => client.close());
  const bucket = client.bucket(randomUUID(), text, { w: 'all' });
  const keys = [...'abcd', ...[1, 2, 3].map((last) => Uint8Array.of(255, last))];
  await bucket.batch(keys.map((key) => ({ op: 'put', key, value: '' })));
  assert.equal((await bucket.get('b', { r: 'one' })).exists, true);
  assert.equal(await bucket.deleteRange({ start: 'b', end: 'd' }), 2);
  assert.equal((await bucket.get('b', { r: 'one' })).exists, false);
  assert.equal(await bucket.deletePrefix(Uint8Array.of(255), { pageSize: 2 }), 3);
  assert.deepEqual(await collect(bucket.keys()), ['a', 'd']);
});

test('empty pages end neither a query nor a delete', async () => {
  const empty = { keys: [], gaps: [], deleted: 0, cursor: 'next' };
  const last = { keys: [{ key: 'k', etag: 'e', term: [1] }], gaps: [], deleted: 2, cursor: null };
  const { bucket, requests } = replying(empty, last, empty, last);
  assert.deepEqual((await next(bucket.query('i', { limit: 1 }))).term, [1]);
  assert.equal(await bucket.deletePrefix('k'), 2);
  assert.deepEqual(requests.map(({ url }) => url.searchParams.get('cursor')), [null, 'next', null, 'next']);
});

test('outcomes cover earlier pages and attempts', async () => {
  const refusal = () => problem(403, 'forbidden', 'not_applied');
  await failure(replying(refusal()).bucket.deletePrefix('k'), NotAppliedError);
  await failure(replying({ deleted: 1, cursor: 'next' }, refusal()).bucket.deletePrefix('k'), UnknownOutcomeError);
  await assert.doesNotReject(replying(undefined, problem(404, 'not_known', 'not_applied')).bucket.dropIndex('i'));
});

test('ensureIndex waits until ready, or its timeout', async () => {
  const building = { name: 'i', fields: ['/a'], scope: 'bucket', ready: false, members: [], version: 2 };
  const unknown = problem(404, 'not_known', 'not_applied');
  const { bucket, requests } = replying({ indexes: [] }, building, unknown, { ...building, ready: true });
  assert.ok((await bucket.ensureIndex('i', '/a')).ready);
  assert.deepEqual(requests.map(({ method }) => method), ['GET', 'PUT', 'GET', 'GET']);
  const busy = problem(429, 'rate_limited', 'not_applied', { 'retry-after': '3600' });
  await failure(replying({ indexes: [building] }, busy).bucket.ensureIndex('i', '/a'), IndexNotReadyError);
});

test('invalid operands, index names and ranges are not sent', async () => {
  const { bucket, requests } = replying();
  const query = (options: object) => collect(bucket.query('i', options));
  await assert.rejects(query({ eq: NaN }), /eq must be finite/);
  await assert.rejects(query({ below: Infinity }), /below must be finite/);
  await assert.rejects(query({ eq: undefined }), /got undefined/);
  await assert.rejects(query({ from: new Date() }), /got object/);
  await assert.rejects(query({ start: 'a' }), /unknown option/);
  await assert.rejects(query({ beginsWith: null }), /beginsWith must be a string/);
  await assert.rejects(bucket.queryPage('i', { limit: 0 }), /positive integer/);
  await assert.rejects(bucket.keysPage({} as never), /positive integer/);
  await assert.rejects(bucket.count({ allowGaps: true } as object), /unknown option/);
  await assert.rejects(bucket.queryCount('i', { eq: undefined }), /got undefined/);
  await assert.rejects(bucket.dropIndex('..'), /invalid index name/);
  await assert.rejects(bucket.deletePrefix(''), /non-empty prefix/);
  await assert.rejects(bucket.deleteRange({}), /non-empty prefix/);
  await assert.rejects(bucket.deleteRange({ start: 'a', end: '' }), /1 to 1024 bytes/);
  await assert.rejects(bucket.deleteRange({ start: 'a', below: 'b' } as object), /unknown option/);
  assert.deepEqual(requests, []);
});

test('a delete rejects a bound that is no key', async () => {
  const { bucket, requests } = replying();
  const invalid = /^(Type|Range)Error/;
  for (const bound of [undefined, null, 0, 7, false, {}] as never[]) {
    for (const name of ['prefix', 'start', 'end', 'below']) {
      await assert.rejects(bucket.deleteRange({ prefix: 'a', start: 'a', end: 'z', [name]: bound }), invalid);
    }
    await assert.rejects(bucket.deleteRange(bound), invalid);
    await assert.rejects(bucket.deletePrefix(bound), invalid);
    await assert.rejects(bucket.deletePrefix('a', { end: bound } as object), invalid);
    await assert.rejects(bucket.delete(bound), invalid);
    await assert.rejects(bucket.delete('a', { ifMatch: bound }), invalid);
  }
  assert.deepEqual(requests, []);
});

test('a delete can omit a bound, or inherit one', async () => {
  const bucket = client.bucket(randomUUID(), text);
  await bucket.batch([...'abcde'].map((key) => ({ op: 'put', key, value: '' })));
  const inheriting = Object.assign(Object.create({ end: 'c' }) as object, { start: 'b' });
  for (const range of [inheriting, { start: '', end: 'b' }, { start: 'e' }, { prefix: 'd' }]) {
    assert.equal(await bucket.deleteRange(range), 1);
  }
  assert.deepEqual(await collect(bucket.keys({ r: 'all' })), ['c']);
});

test('a delete in a transaction fails if the ETag of its condition is undefined', async () => {
  const key = randomUUID();
  const conditions = [{ key, etag: undefined as never }];
  await failure(client.bucket('atomic').transact([{ op: 'delete', key }], { conditions }), NotAppliedError);
});

test('another client continues from the cursor of a page', async () => {
  const name = randomUUID();
  const first = client.bucket(name, json<{ n: number }>(), { r: 'quorum' });
  const second = intercept(({ forward }) => forward()).client.bucket(name, text, { r: 'quorum' });
  await first.batch([...'abcde'].map((key, at) => ({ op: 'put', key, value: { n: -at } })));
  for (const bucket of [first, second]) await bucket.ensureIndex('i', '/n');
  assert.deepEqual(await collect(first.queryKeys('i', { below: -2 })), ['e', 'd']);

  const { items, cursor } = await first.queryPage('i', { limit: 3, pageSize: 2 });
  assert.deepEqual(items.map(({ value }) => value?.n), [-4, -3, -2]);
  assert.deepEqual(await second.queryKeysPage('i', { limit: 3, cursor }), { items: ['b', 'a'], cursor: null });

  const range = { end: 'e', reverse: true, limit: 3 };
  const page = await first.entriesPage({ ...range, cursor: null });
  assert.deepEqual(page.items.map(({ value }) => value?.n), [-3, -2, -1]);
  assert.deepEqual(await second.keysPage({ ...range, cursor: page.cursor }), { items: ['a'], cursor: null });
  await assert.rejects(first.queryPage('i', { limit: 1, cursor: 'nonsense' }), /cursor/);
});

test('pages and counts continue after short responses', async () => {
  const row = { key: 'k', etag: 'e', term: [1] };
  const parts = [[row], [], [row, row]].map((keys, at) => ({ keys, count: keys.length, gaps: [], cursor: `c${at}` }));
  const { bucket, requests } = replying(...parts, ...parts, ...parts, { count: 4, cursor: null });
  assert.deepEqual(await bucket.queryKeysPage('i', { limit: 3 }), { items: ['k', 'k', 'k'], cursor: 'c2' });
  assert.equal(await bucket.queryCount('i', { limit: 3 }), 3);
  assert.equal(await bucket.count(), 7);
  assert.equal(await bucket.count({ limit: 0 }), 0);
  const sent = (name: string) => requests.map(({ url }) => url.searchParams.get(name) ?? '-').join(' ');
  assert.equal(sent('limit'), '3 2 2 3 2 2 - - - -');
  assert.equal(sent('cursor'), '- c0 c1 - c0 c1 - c0 c1 c2');
  assert.doesNotMatch(sent('values'), /true/);
});

test('arrays are queried and counted', async () => {
  const bucket = client.bucket(randomUUID(), json(), { w: 'all' });
  const put = (key: string, skus: unknown[]) => bucket.put(key, { year: 1917, items: skus.map((sku) => ({ sku })) });
  await Promise.all([put('a', ['tea', 'teapot']), put('b', ['jam', ODD]), put('c', [{}])]);
  assert.equal((await bucket.ensureIndex('i', ['/year', '/items/*/sku'])).version, 2);
  const cases: [QueryOptions, string][] = [
    [{ through: 'tea' }, 'bba'],
    [{ beginsWith: 'tea' }, 'aa'],
    [{ beginsWith: 'tea', through: 'tea' }, 'a'],
    [{ beginsWith: ODD.slice(0, -1) }, 'b'],
    [{ beginsWith: '', limit: 3 }, 'bba'],
    [{ prefix: 'a', limit: 1_000_000 }, 'aa'],
  ];
  for (const [options, keys] of cases) {
    assert.deepEqual(await collect(bucket.queryKeys('i', { eq: 1917, ...options })), [...keys]);
    assert.equal(await bucket.queryCount('i', { eq: 1917, ...options }), keys.length);
  }
  const ranges = [{}, { prefix: 'a' }, { start: 'b', end: 'c' }, { limit: 2 }];
  assert.deepEqual(await Promise.all(ranges.map((range) => bucket.count(range))), [3, 1, 1, 2]);
  await assert.rejects(bucket.queryCount('i', { below: 1, through: 1 }), { code: 'bad_parameter' });

  const long = [...Array(1001).keys()];
  await assert.rejects(put('d', long), { code: 'value_too_large' });
  const members = async () => (await bucket.indexes())[0]!.members;
  await until(async () => (await members()).every(({ counted }) => counted));
  assert.ok((await members()).every(({ bytes, notIndexed }) => bytes > 0 && notIndexed === 1));

  await bucket.dropIndex('i');
  await put('d', long);
  await assert.rejects(bucket.ensureIndex('skus', '/items/*/sku'), /1,000 array elements/);
});
