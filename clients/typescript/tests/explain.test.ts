// The reports of `explain: true`.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { test } from 'node:test';

import {
  Client,
  ConditionFailedError,
  type Explain,
  json,
  NotAppliedError,
  text,
} from 'quorate';

import { until } from './cluster.js';
import { client, cluster, collect, failure, intercept, next, problem } from './fixtures.js';

const NODES = ['n1', 'n2', 'n3'];
const REPORT = { replicas: [], decided_us: null, repaired: [], hinted: [], late: ['n2'] };
const explain = true;

function counted(result: { explain?: Explain } | undefined): string[] {
  const replicas = result?.explain?.replicas ?? [];
  return replicas.flatMap((replica) => (replica.counted ? [replica.node] : [])).sort();
}

const header = (report: unknown) => ({ 'quorate-explain': Buffer.from(JSON.stringify(report)).toString('base64url') });

test('explained reads and writes name the replicas that counted', async () => {
  const [key, bucket] = [randomUUID(), client.bucket('plain', text, { r: 'all', w: 'all' })];
  assert.deepEqual(counted(await bucket.get(key, { explain })), NODES);
  assert.deepEqual(counted(await bucket.put(key, 'v', { explain })), NODES);
  const read = await bucket.get(key, { explain });
  assert.equal(read.value, 'v');
  assert.ok(read.explain?.replicas.every(({ sentUs, answeredUs }) => sentUs! <= answeredUs!));
  assert.deepEqual(counted(await next(bucket.watch(key, { explain }))), NODES);
  assert.deepEqual(counted(await bucket.delete(key, { explain })), NODES);
  assert.deepEqual(counted(await client.bucket('counters').patch(key, { increment: 1 }, { w: 'all', explain })), NODES);
});

test('a handle explains its calls', async () => {
  for (const name of ['cached', 'atomic']) {
    const [key, bucket] = [randomUUID(), client.bucket(name, text, { explain })];
    const results = [await bucket.put(key, 'v'), await bucket.get(key), ...(await bucket.batch([{ op: 'get', key }]))];
    for (const result of [...results, await bucket.delete(key)]) assert.notDeepEqual(counted(result), [], name);
    assert.equal((await bucket.get(key, { explain: false })).explain, undefined);
  }
});

test('pages, transactions and batches are explained', async () => {
  const [key, bucket] = [randomUUID(), client.bucket('atomic', json<number>())];
  const puts = ['a', 'b'].map((name) => ({ op: 'put', key: `${key}/${name}`, value: 1 }) as const);
  const written = await bucket.transact(puts, { explain });
  const listed = await collect(bucket.entries({ prefix: key, r: 'quorum', pageSize: 1, explain }));
  assert.notEqual(listed[0]?.explain?.trace, listed[1]?.explain?.trace);
  const page = await next(client.bucket('feed').changes({ prefix: key, explain }));
  const [read, plain, deleted] = await bucket.batch([
    { op: 'get', key, explain },
    { op: 'get', key },
    { op: 'delete', key: `${key}/a`, explain },
  ]);
  for (const result of [...written, ...listed, page, read, deleted]) assert.notDeepEqual(counted(result), []);
  assert.equal(plain?.explain, undefined);
});

test('an error has the report', async () => {
  const [key, bucket] = [randomUUID(), client.bucket('atomic', text, { explain })];
  assert.notDeepEqual(counted(await failure(bucket.put(key, '', { ifMatch: '*' }), ConditionFailedError)), []);
  const transact = bucket.transact([{ op: 'delete', key }], { conditions: [{ key, exists: true }] });
  assert.notDeepEqual(counted(await failure(transact, ConditionFailedError)), []);
});

test('only a request that is explained has the parameter', async () => {
  const { client, requests } = intercept(({ forward }) => forward());
  const [key, bucket] = [randomUUID(), client.bucket('atomic', text, { explain: false })];
  const results = [
    ...(await bucket.transact([{ op: 'put', key, value: '' }])),
    ...(await collect(bucket.entries({ prefix: key }))),
    ...(await bucket.batch([{ op: 'get', key }])),
    await bucket.get(key),
    await next(client.bucket('feed').changes({ prefix: key })),
  ];
  assert.ok(results.every((result) => !result.explain));
  await client.bucket('plain', text).put(key, '', { explain });
  const explained = requests.filter(({ url }) => url.searchParams.has('explain'));
  assert.deepEqual(new Set(explained.map(({ method }) => method)), new Set(['PUT']));
});

test('an explained read skips the near cache', async (context) => {
  const nearCache = { maxBytes: 1 << 20, maxStalenessMs: 3_600_000 };
  const near = new Client(cluster.endpoints, { timeoutMs: 30_000, nearCache });
  context.after(() => near.close());
  const [key, bucket] = [randomUUID(), near.bucket('plain', text, { r: 'one' })];
  await until(() => bucket.get(key).then(() => near.nearCacheStats().hits));
  assert.notDeepEqual(counted(await bucket.get(key, { explain })), []);
  assert.equal(near.nearCacheStats().hits, 1);
  assert.equal((await bucket.get(key)).explain, undefined);
});

test('a report has camel-case names and no nulls', async () => {
  const replica = { node: 'n1', zone: 'z', region: 'eu', role: 'owner', dots: [], hedged: true, counted: false };
  const replicas = [{ ...replica, sent_us: 1, answered_us: null, result: null }];
  const steps = [{ step: 'read', node: 'n1', began_us: 1, ended_us: 2 }];
  const headers = header({ ...REPORT, decided_us: 3, replicas, steps });
  const { client } = intercept(() => problem(400, 'bad_parameter', 'not_applied', headers));
  assert.deepEqual((await failure(client.bucket('b').get('k', { explain }), NotAppliedError)).explain, {
    ...{ decidedUs: 3, repaired: [], hinted: [], late: ['n2'], widened: false },
    replicas: [{ ...replica, sentUs: 1 }],
    steps: [{ step: 'read', node: 'n1', beganUs: 1, endedUs: 2 }],
  });
});

test('a malformed report does not fail a write', async () => {
  for (const headers of [{ 'quorate-explain': '!' }, header([1]), header({ replicas: [null] })]) {
    const { client } = intercept(() => new Response(null, { headers: { ...headers, 'quorate-floor': 'f' } }));
    assert.equal((await client.bucket('b', text).put('k', '', { blind: true, explain })).explain, undefined);
  }
});
