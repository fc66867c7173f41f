// Transactions and locks.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { test } from 'node:test';

import { ConditionFailedError, json, LockLostError, text } from 'quorate';

import { until } from './cluster.js';
import { client, failure, intercept } from './fixtures.js';

const LONG = { ttlMs: 300_000 };

test('a transaction applies all operations or none', async () => {
  const [key, other, bucket] = [randomUUID(), Uint8Array.of(255), client.bucket('atomic')];
  const [put, added, read] = await bucket.transact([
    { op: 'put', key: other, value: Uint8Array.of(254), meta: { a: 'b' } },
    { op: 'increment', key, amount: 5 },
    { op: 'get', key: other },
  ]);
  assert.deepEqual([put?.value, added?.value, read?.value], [Uint8Array.of(254), text.encode('5'), Uint8Array.of(254)]);
  assert.deepEqual(read?.siblings[0]?.meta, { a: 'b' });
  const conditions = [{ key: other, etag: put!.etag! }, { key, exists: false }];
  const { condition } = await failure(bucket.transact([{ op: 'delete', key }], { conditions }), ConditionFailedError);
  assert.deepEqual([condition, (await bucket.get(key)).exists], [1, true]);
});

test("a transaction's function runs again after a conflict", async () => {
  const [from, to, bank] = [randomUUID(), randomUUID(), client.bucket('atomic', json<number>())];
  const seen: number[] = [];
  await bank.put(from, 100);
  const left = await bank.transaction(async (transaction) => {
    const balance = (await transaction.get(from)) ?? 0;
    if (seen.push(balance) === 1) await bank.put(from, 50);
    transaction.put(from, balance - 30);
    transaction.put(to, ((await transaction.get(to)) ?? 0) + 30);
    return transaction.get(from);
  });
  assert.deepEqual([left, seen, (await bank.get(from)).value, (await bank.get(to)).value], [20, [100, 50], 20, 30]);
});

test('a function that throws writes nothing', async () => {
  const [key, bucket] = [randomUUID(), client.bucket('atomic', text)];
  const failing = bucket.transaction(async (transaction) => {
    transaction.put(key, (await transaction.get(key)) ?? 'v');
    throw new Error('refused');
  });
  await assert.rejects(failing, /refused/);
  assert.equal((await bucket.get(key)).exists, false);
});

test('a lock excludes others, and its tokens rise', async () => {
  const [key, bucket] = [randomUUID(), client.bucket('atomic')];
  const first = await bucket.lock(key, LONG);
  assert.equal(await bucket.tryLock(key, LONG), undefined);
  await assert.rejects(bucket.lock(key, { ...LONG, signal: AbortSignal.timeout(100) }), { name: 'TimeoutError' });
  const [second] = await Promise.all([bucket.lock(key, LONG), first.release()]);
  assert.deepEqual([second.fencingToken > first.fencingToken, first.signal.aborted, second.lost], [true, true, false]);
  await second.release();
  assert.equal((await bucket.get(key)).exists, false);
});

test('a lock renews itself despite a lost response', async () => {
  let renewals = 0;
  const holder = intercept(
    async ({ headers, forward }) => {
      const response = await forward();
      return headers.has('if-match') && ++renewals === 1 ? undefined : response;
    },
    { maxAttempts: 1 },
  );
  const [key, bucket] = [randomUUID(), client.bucket('atomic')];
  const lock = await holder.client.bucket('atomic').lock(key, { ttlMs: 12_000 });
  // The first renewal's response is lost, the second fails its condition, and the third succeeds.
  await until(() => renewals >= 3 || lock.lost);
  assert.ok((await bucket.get(key)).etag! > lock.fencingToken);
  await lock.release();
  assert.equal((await bucket.get(key)).exists, false);
});

test('a holder that cannot renew loses the lock', async () => {
  const { client } = intercept(({ headers, forward }) => (headers.has('if-match') ? undefined : forward()));
  // A busy machine can take longer than the TTL to acquire it.
  const lock = await until(() => client.bucket('atomic').lock(randomUUID(), { ttlMs: 1500 }).catch(() => undefined));
  if (!lock.signal.aborted) await once(lock.signal, 'abort');
  assert.ok(lock.signal.reason instanceof LockLostError);
  await failure(lock.release(), LockLostError);
});

test("a release spares another holder's lock", async () => {
  const [key, bucket] = [randomUUID(), client.bucket('atomic', text)];
  const lock = await bucket.lock(key, LONG);
  await bucket.put(key, 'another holder');
  await failure(lock.release(), LockLostError);
  assert.equal((await bucket.get(key)).value, 'another holder');
});

test('a lock needs a linearizable bucket and a long enough TTL', async () => {
  await assert.rejects(client.bucket('plain').lock('k', LONG), /mode=linearizable/);
  await assert.rejects(client.bucket('atomic').lock('k', { ttlMs: 500 }), /at least 1000/);
});
