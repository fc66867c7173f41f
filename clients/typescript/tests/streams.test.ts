// Listings, watches and feeds.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { test } from 'node:test';

import { CursorExpiredError, IncompleteListingError, json, type Key, NotAppliedError, text } from 'quorate';

import { client, collect, failure, intercept, next, problem } from './fixtures.js';

test('a listing follows its cursor', async () => {
  const bucket = client.bucket(randomUUID(), json<number>(), { r: 'quorum' });
  const keys = ['a+ /0', 'a+ /1', 'a+ /2', 'a+ /3', 'a+ /4', 'other'];
  await bucket.batch(keys.map((key, value) => ({ op: 'put', key, value })));
  assert.deepEqual(await collect(bucket.keys({ prefix: 'a+ /', pageSize: 2 })), keys.slice(0, 5));
  assert.deepEqual((await collect(bucket.entries({ pageSize: 4 }))).map(({ value }) => value), [0, 1, 2, 3, 4, 5]);
});

test('a listing decodes text and binary keys and values', async () => {
  const name = randomUUID();
  const values = [['empty', ''], ['text é', 'é\n'], ['zero\0', '\0']] as const;
  await client.bucket(name, text).batch(values.map(([key, value]) => ({ op: 'put', key, value })));
  const entries = await collect(client.bucket(name, text).entries({ r: 'all', pageSize: 2 }));
  assert.deepEqual(entries.map(({ key, value }) => [key, value]), values);
});

test('a delimiter lists folders among the keys', async () => {
  const bucket = client.bucket(randomUUID(), text, { r: 'quorum' });
  // The last two have the opposite order in UTF-16.
  const keys = ['a', 'b/1', 'b/x/1', 'b0', 'gone/1', '\uff5e', '😀/1'];
  await bucket.batch(keys.map((key) => ({ op: 'put', key, value: 'v' })));
  await bucket.delete('gone/1');

  const delimiter = '/';
  const names = ['a', 'b/', 'b0', '\uff5e', '😀/'];
  assert.deepEqual(await collect(bucket.keys({ delimiter })), names);
  assert.deepEqual(await collect(bucket.keys({ delimiter, reverse: true, pageSize: 3 })), [...names].reverse());
  assert.deepEqual(await collect(bucket.keys({ prefix: 'b/', delimiter })), ['b/1', 'b/x/']);
  assert.equal(await bucket.count({ delimiter }), 5);

  const first = await bucket.keysPage({ delimiter, limit: 2 });
  const second = await bucket.keysPage({ delimiter, limit: 2, cursor: first.cursor });
  assert.deepEqual([first.items, second.items], [names.slice(0, 2), names.slice(2, 4)]);
  const untyped: object = { delimiter };
  await assert.rejects(collect(bucket.entries(untyped)), /unknown option delimiter/);
  await assert.rejects(collect(bucket.keys({ delimiter: '' })), /delimiter is empty/);
});

test('a listing with gaps fails unless they are allowed', async () => {
  const page = { keys: [{ key_b64: 'aw', etag: '1' }], cursor: null, gaps: [{ partitions: [3, 17] }] };
  const refusal = { code: 'quorum_unavailable', reason: 'incomplete_listing', detail: '', outcome: 'not_applied' };
  const bucket = intercept(({ url }) =>
    url.searchParams.has('allow_gaps') ? Response.json(page) : Response.json(refusal, { status: 503 }),
  ).client.bucket('b');
  await failure(collect(bucket.keys({ timeoutMs: 1000 })), IncompleteListingError);
  assert.deepEqual(await collect(bucket.keys({ allowGaps: true })), ['k']);
});

test('a watch yields each new state until it is aborted', async () => {
  for (const name of ['plain', 'atomic']) {
    const [key, bucket, stop] = [randomUUID(), client.bucket(name, text, { r: 'one' }), new AbortController()];
    const states = bucket.watch(key, { signal: stop.signal });
    assert.equal((await next(states)).exists, false);
    for (const value of ['light', 'dark', undefined, 'again']) {
      const [state] = await Promise.all([next(states), value ? bucket.put(key, value) : bucket.delete(key)]);
      assert.equal(state.value, value);
    }
    setTimeout(() => stop.abort(new Error('stopped')), 50);
    await assert.rejects(next(states), /stopped/);
  }
});

test('a watch outlasts an outage and waits that end without a change', async () => {
  const [key, bucket, script] = [randomUUID(), client.bucket('plain', text), ['expire', 'fail', 'fail', 'expire']];
  await bucket.put(key, 'first');
  const watcher = intercept(
    async ({ url, forward }) => {
      const step = url.searchParams.has('wait') ? (script.pop() ?? 'change') : 'read';
      if (step === 'change') await bucket.put(key, 'second');
      if (step === 'expire') url.searchParams.set('wait', '1ms');
      return step === 'fail' ? undefined : forward();
    },
    { maxAttempts: 1 },
  );
  const states = watcher.client.bucket('plain', text).watch(key);
  assert.deepEqual([(await next(states)).value, (await next(states)).value], ['first', 'second']);
});

test('a feed resumes from its cursor', async () => {
  const [prefix, bucket, copy] = [randomUUID(), client.bucket('feed', text), new Map<Key, string | undefined>()];
  for (const name of 'abc') await bucket.put(prefix + name, name);
  const pages = await collect(bucket.changes({ prefix, pageSize: 2, follow: false }));
  for (const { key, value } of pages.flatMap((page) => page.changes)) copy.set(key, value);
  assert.deepEqual(copy, new Map([...'abc'].map((name) => [prefix + name, name])));

  const following = bucket.changes({ prefix, cursor: pages.at(-1)?.cursor });
  await next(following);
  await bucket.delete(`${prefix}b`);
  let deleted;
  while (!deleted) deleted = (await next(following)).changes.find((change) => !change.exists);
  assert.equal(deleted.key, `${prefix}b`);
});

test('feed errors are typed', async () => {
  assert.equal((await failure(next(client.bucket('plain').changes()), NotAppliedError)).reason, 'changes_disabled');
  const stale = intercept(() => problem(410, 'cursor_expired', 'not_applied')).client;
  await failure(next(stale.bucket('feed').changes({ cursor: 'old' })), CursorExpiredError);
});

test('a range has bounds, a direction and contexts', async () => {
  const bucket = client.bucket(randomUUID(), json<number>());
  await bucket.ensure({ groupBy: '/' });
  for (const room of ['a', 'b']) {
    await bucket.batch([0, 1, 2, 3, 4].map((value) => ({ op: 'put', key: `${room}/${value}`, value })));
  }
  const keys = (options: Parameters<typeof bucket.keys>[0]) => collect(bucket.keys(options));
  assert.deepEqual(await keys({ prefix: 'a/', start: 'a/1', end: 'a/4', pageSize: 2 }), ['a/1', 'a/2', 'a/3']);
  assert.deepEqual(await keys({ start: 'a/4', end: 'b/1', reverse: true, r: 'quorum' }), ['b/0', 'a/4']);
  assert.deepEqual([await keys({ end: '' }), await keys({ limit: 0 })], [[], []]);
  const newest = await collect(bucket.entries({ prefix: 'a/', reverse: true, limit: 3, pageSize: 2 }));
  assert.deepEqual(newest.map(({ value }) => value), [4, 3, 2]);
  await bucket.put('a/4', 9, { context: newest[0]?.context });
  assert.deepEqual((await bucket.get('a/4')).values, [9]);
  await assert.rejects(keys({ start: 'b', end: 'a', reverse: true }), /start is the lower bound/);
});
