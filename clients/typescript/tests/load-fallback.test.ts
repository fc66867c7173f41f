// `getOrLoad` returns the loader's value whatever goes wrong in the cache, and reports the problem.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { type Bucket, type CacheProblem, Client, type ClientOptions, json, NotAppliedError, text } from 'quorate';

import { until } from './cluster.js';
import { client, cluster, intercept, problem } from './fixtures.js';

const never = () => assert.fail('the loader ran');

/** Returns client options with a hook, and a list of the kinds of problems that it gets. */
function reporting(): { options: ClientOptions; kinds: string[] } {
  const kinds: string[] = [];
  const onCacheProblem = ({ kind }: CacheProblem) => kinds.push(kind);
  return { options: { timeoutMs: 30_000, maxAttempts: 100, onCacheProblem }, kinds };
}

/** Makes 20 concurrent calls, and returns the number of loads. */
async function countLoads(bucket: Bucket<unknown>, key: string, value: unknown): Promise<number> {
  let loads = 0;
  const calls = Array.from({ length: 20 }, () => bucket.getOrLoad(key, () => (loads++, sleep(50, value))));
  assert.ok((await Promise.all(calls)).every((result) => result === value));
  return loads;
}

test('a value that does not decode is replaced in a cache and kept in a store', async () => {
  for (const [name, stored] of Object.entries({ cached: '7', plain: 'old', atomic: 'old' })) {
    const { options, kinds } = reporting();
    const key = randomUUID();
    await client.bucket(name, text).put(key, 'old');
    assert.equal(await new Client(cluster.endpoints, options).bucket(name, json()).getOrLoad(key, () => 7), 7);
    assert.deepEqual(kinds, ['undecodable'], name);
    assert.equal((await client.bucket(name, text).get(key)).value, stored);
  }
});

test('a value or key that cannot be cached is returned', async () => {
  for (const name of ['cached', 'plain']) {
    const { options, kinds } = reporting();
    const bucket = new Client(cluster.endpoints, options).bucket(name, json());
    for (const value of ['x'.repeat(1_100_000), NaN]) {
      assert.ok(Object.is(await bucket.getOrLoad(randomUUID(), () => value), value));
    }
    assert.equal(await bucket.getOrLoad('k'.repeat(2000), () => 1), 1);
    assert.deepEqual(kinds, ['not_stored', 'not_stored', 'read_failed'], name);
  }
});

test('concurrent callers load a value that cannot be cached at most twice', async () => {
  const bucket = new Client(cluster.endpoints, reporting().options).bucket('cached', json());
  assert.ok((await countLoads(bucket, randomUUID(), 'x'.repeat(1_100_000))) <= 2);
});

test('problems are logged sparingly, and a failing hook fails no call', async (t) => {
  const warn = t.mock.method(console, 'warn', () => {});
  const error = t.mock.method(console, 'error', () => {});
  for (const options of [{}, { onCacheProblem: () => assert.fail('from a test') }]) {
    const bucket = new Client(cluster.unusedEndpoint, options).bucket('cached', json());
    assert.deepEqual([await bucket.getOrLoad('', () => 1), await bucket.getOrLoad('', () => 2)], [1, 2]);
  }
  assert.deepEqual([warn.mock.callCount(), error.mock.callCount()], [1, 2]);
});

test('callers bypass a cluster that hangs until it responds', async (t) => {
  const { options, kinds } = reporting();
  const key = randomUUID();
  await client.bucket('cached', json()).put(key, 'cached');
  let hangs = true;
  const { client: hung, requests } = intercept(({ forward }) => (hangs ? sleep(150, undefined) : forward()), {
    ...options,
    maxAttempts: 1,
  });
  const bucket = hung.bucket('cached', json());
  await countLoads(bucket, 'first', 1);
  requests.length = 0;
  assert.equal(await countLoads(bucket, key, 1), 1);
  assert.deepEqual(new Set(kinds), new Set(['read_failed']));

  let finish: (() => void) | undefined;
  const slow = bucket.getOrLoad(key, () => new Promise<void>((resolve) => (finish = resolve)));
  const finishSlow = await until(() => finish);
  t.after(() => finishSlow());
  await assert.rejects(bucket.delete(key), /unreachable/);
  assert.equal(await countLoads(bucket, key, 2), 1, 'a load from before a write is not shared');
  finishSlow();
  await slow;
  assert.ok(!requests.some(({ headers }) => headers.has('quorate-lease')), 'no call waits for the cluster');

  hangs = false;
  await until(async () => (await bucket.getOrLoad(key, () => 'direct')) === 'cached');
});

test('a client restores its cache instead of writing to a store', async () => {
  const { options, kinds } = reporting();
  const name = randomUUID();
  const endpoint = cluster.endpoints[0]!;
  const hasCache = async () => {
    const view = (await (await fetch(`${endpoint}/v1/buckets/${name}`)).json()) as { ttl_jitter?: number };
    return view.ttl_jitter === 7;
  };
  const own = new Client(endpoint, options);
  await own.bucket(name).ensure({ role: 'cache', ttlJitter: 7 });
  const bucket = own.bucket(name, json());
  const uses = [
    () => bucket.put('k', 1),
    () => bucket.batch([{ op: 'put', key: 'k', value: 1 }]),
    () => bucket.getOrLoad('k', () => 1),
  ];
  for (const use of uses) {
    // The name is then as in a new cluster. A value in its store would keep the cache from being created.
    await cluster.quorate('bucket', 'delete', name, '--yes', `--endpoint=${endpoint}`, '--timeout=30s');
    assert.equal(await hasCache(), false);
    kinds.length = 0;
    await use();
    await until(hasCache);
    assert.deepEqual(new Set(kinds), new Set(['settings_lost']));
  }
});

test('a write to a missing cache is not subject to the rules of a store', async () => {
  const { options, kinds } = reporting();
  let isUp = false;
  const own = intercept(({ forward }) => (isUp ? forward() : problem(503, 'not_serving', 'not_applied')), options);
  const bucket = own.client.bucket(randomUUID(), json());
  await assert.rejects(bucket.ensure({ role: 'cache' }, { timeoutMs: 100 }), NotAppliedError);
  isUp = true;
  // In a store bucket, this write would need a context.
  await bucket.put('k', 1, { idempotencyKey: randomUUID() });
  assert.deepEqual(kinds, ['settings_lost']);
});

test('a near cache answers for an absent key', async (t) => {
  const nearCache = { maxBytes: 1 << 20, maxStalenessMs: 3_600_000 };
  const { client: near, requests } = intercept(({ forward }) => forward(), { nearCache });
  t.after(() => near.close());
  const bucket = near.bucket('cached', json());
  const key = randomUUID();
  const reads = () => requests.filter(({ url }) => url.pathname.startsWith('/v1/kv/')).length;
  assert.equal(await bucket.getOrLoad(key, () => undefined), undefined);
  await until(async () => {
    const before = reads();
    for (let count = 0; count < 100; count++) assert.equal(await bucket.getOrLoad(key, never), undefined);
    return reads() === before;
  });
  await client.bucket('cached').delete(key);
  await until(async () => (await bucket.getOrLoad(key, () => 1)) === 1);
});
