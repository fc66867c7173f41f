// `getOrLoad` and its leases.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { Client, json } from 'quorate';

import { until } from './cluster.js';
import { client, cluster, intercept } from './fixtures.js';

const cached = client.bucket('cached', json());
const never = () => assert.fail('the loader ran');
const fail = () => Promise.reject(new Error('the source is down'));

/** Returns a handle, and a function that counts the requests in which it has sent a lease action. */
function watched() {
  const { client, requests } = intercept(({ forward }) => forward());
  const count = (action: string) => requests.filter(({ headers }) => headers.get('quorate-lease')?.startsWith(action));
  return { bucket: client.bucket('cached', json()), count: (action: string) => count(action).length };
}

test('another process loads for all however long it takes, and a waiter takes over if it dies', async (t) => {
  const program = `
    import { Client, json } from 'quorate';
    const bucket = new Client(process.argv[1], { timeoutMs: 30_000 }).bucket('cached', json());
    const input = new Promise((resolve) => process.stdin.once('data', () => resolve(7)));
    await bucket.getOrLoad(process.argv[2], () => (console.log('loading'), input));`;
  const startHolder = async (key: string) => {
    const holder = spawn(process.execPath, ['--input-type=module', '--eval', program, cluster.endpoints[1]!, key]);
    t.after(() => holder.kill());
    await once(holder.stdout, 'data');
    return holder;
  };
  const slow = async (key: string) => {
    const holder = await startHolder(key);
    const waiters = cluster.endpoints.map((endpoint) =>
      new Client(endpoint, { timeoutMs: 30_000 }).bucket('cached', json()).getOrLoad(key, () => 8),
    );
    await sleep(3500); // Without renewals, the lease would lapse.
    holder.stdin.end('\n');
    assert.deepEqual(await Promise.all(waiters), [7, 7, 7]);
  };
  const dead = async (key: string) => {
    const holder = await startHolder(key);
    const kinds: string[] = [];
    const impatient = new Client(cluster.endpoints, { onCacheProblem: ({ kind }) => kinds.push(kind) });
    const options = { maxWaitMs: 1, timeoutMs: 3000 };
    assert.equal(await impatient.bucket('cached', json()).getOrLoad(key, () => 9, options), 9);
    assert.deepEqual(kinds, ['slow_load']);
    holder.kill('SIGKILL');
    assert.equal(await cached.getOrLoad(key, () => 8), 8);
    assert.equal((await cached.get(key)).value, 8);
  };
  await Promise.all([slow(randomUUID()), dead(randomUUID())]);
});

test('values and absence are cached', async () => {
  for (const [loaded, stored] of [[new Date(0), '1970-01-01T00:00:00.000Z'], [null, null], [undefined, undefined]]) {
    const key = randomUUID();
    assert.deepEqual([await cached.getOrLoad(key, () => loaded), await cached.getOrLoad(key, never)], [stored, stored]);
  }
});

test('a failed or aborted load releases the lease', async () => {
  const controller = new AbortController();
  const cases: [() => unknown, RegExp][] = [
    [fail, /source is down/],
    [() => new Promise(() => controller.abort()), /AbortError/],
  ];
  for (const [loader, cause] of cases) {
    const { bucket, count } = watched();
    const key = randomUUID();
    await assert.rejects(bucket.getOrLoad(key, loader, { signal: controller.signal }), cause);
    await until(() => count('release'));
    assert.equal(await bucket.getOrLoad(key, () => 1), 1);
  }
});

test('a value that cannot be cached releases the lease', async (t) => {
  t.mock.method(console, 'warn', () => {});
  for (const value of [NaN, 'x'.repeat(1 << 20)]) {
    const { bucket, count } = watched();
    const key = randomUUID();
    await bucket.getOrLoad(key, () => value);
    await until(() => count('release'));
    assert.equal(await bucket.getOrLoad(key, () => 1), 1);
  }
});

test('the waiters of a handle share a failure', async () => {
  const { bucket, count } = watched();
  const key = randomUUID();
  let loads = 0;
  const loader = async () => {
    loads++;
    await until(() => count('acquire') >= 4);
    return fail();
  };
  const calls = Array.from({ length: 4 }, () => assert.rejects(bucket.getOrLoad(key, loader), /source is down/));
  await Promise.all(calls);
  assert.equal(loads, 1);
  assert.equal(await bucket.getOrLoad(key, () => 1), 1);
});

test('a stale value replaces a failure', async () => {
  const key = randomUUID();
  let failures = 0;
  await cached.getOrLoad(key, () => 1, { ttlMs: 100 });
  await until(async () => (await cached.getOrLoad(key, () => (failures++, fail()))) === 1 && failures > 0);
});

test('a write during a load wins', async () => {
  for (const name of ['cached', 'plain', 'atomic']) {
    const bucket = client.bucket(name, json());
    const key = randomUUID();
    await bucket.getOrLoad(key, () => bucket.put(key, 'written').then(() => 'loaded'));
    assert.deepEqual((await bucket.get(key)).values, ['written'], name);
    await bucket.getOrLoad(`${key}/other`, () => 'loaded');
    assert.equal(await bucket.getOrLoad(`${key}/other`, never), 'loaded', name);
  }
});

test('a delete during a load wins', async () => {
  for (const name of ['cached', 'plain', 'atomic']) {
    const bucket = client.bucket(name, json());
    const key = randomUUID();
    await bucket.getOrLoad(key, async () => {
      const { context } = await bucket.put(key, 'written');
      await bucket.delete(key, { context });
      return 'loaded';
    });
    assert.equal((await bucket.get(key)).exists, false, name);
  }
});

test('the loader answers in an outage and after a rejection', async (t) => {
  t.mock.method(console, 'warn', () => {});
  const cutOff = new Client(cluster.unusedEndpoint, { maxAttempts: 1 }).bucket('cached', json());
  assert.equal(await cutOff.getOrLoad('k', () => 1), 1);
  assert.equal(await cached.getOrLoad('k', () => 2, { r: 'most' as never }), 2);
  await assert.rejects(cached.getOrLoad('k', Promise.resolve(1) as never), /loader must be a function/);
});

test('a loaded value reaches the near cache', async (t) => {
  const near = new Client(cluster.endpoints, { timeoutMs: 30_000, nearCache: { maxBytes: 9999, maxStalenessMs: 1e6 } });
  t.after(() => near.close());
  const bucket = near.bucket('cached', json());
  const key = randomUUID();
  assert.equal(await bucket.getOrLoad(key, () => 1), 1);
  assert.equal((await bucket.get(key)).value, 1);
  const { hits } = near.nearCacheStats();
  await until(async () => (await bucket.getOrLoad(key, never)) === 1 && near.nearCacheStats().hits > hits);
});

test('a backed cache loads what its store lacks', async () => {
  const [store, cache] = [client.bucket('loader-store', json()), client.bucket('loader-front', json())];
  const key = randomUUID();
  await store.ensure({ ttlMs: 3_600_000 });
  await cache.ensure({ role: 'cache', backing: 'loader-store' });
  // The layout change of a new cache drops its first entries.
  await until(async () => (await cache.getOrLoad(key, () => 1)) === 1 && (await cache.get(key)).exists);
  assert.equal((await store.get(key)).exists, false);
  await store.put(key, 2);
  await until(async () => (await cache.getOrLoad(key, () => 1)) === 2);
});
