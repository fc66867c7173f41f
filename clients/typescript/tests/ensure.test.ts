// Creating a bucket and changing only the named settings.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { test } from 'node:test';

import { type BucketSettings, Client, UnknownOutcomeError } from 'quorate';

import { client, cluster, failure, intercept, problem } from './fixtures.js';

async function view(name: string): Promise<Record<string, unknown>> {
  return (await (await fetch(`${cluster.endpoints[0]}/v1/buckets/${name}`)).json()) as Record<string, unknown>;
}

function assertIncludes(actual: unknown, expected: object): void {
  assert.deepEqual(actual, { ...(actual as object), ...expected });
}

function operatorSets(name: string, ...settings: string[]): Promise<string> {
  const flags = [`--endpoint=${cluster.endpoints[0]}`, '--timeout=30s', '--wait=30s'];
  return cluster.quorate('bucket', 'set', name, ...settings, ...flags);
}

/** Calls `ensure`, and returns whether that has written the settings. */
async function changesEtag(name: string, settings: BucketSettings): Promise<boolean> {
  const { etag } = await view(name);
  await new Client(cluster.endpoints[0]!).bucket(name).ensure(settings);
  return (await view(name)).etag !== etag;
}

async function ensureThrough(respond: Parameters<typeof intercept>[0], name: string, settings: BucketSettings) {
  const { client, requests } = intercept(respond);
  await client.bucket(name).ensure(settings);
  return requests;
}

test('ensure creates a bucket and then writes nothing', async () => {
  const name = randomUUID();
  const settings = { role: 'cache', ttlMs: 90_000, staleIfErrorMs: 0, w: 2, changes: false } as const;
  assert.ok(await changesEtag(name, settings));
  assertIncludes(await view(name), { role: 'cache', ttl: '90s', w: '2' });
  assert.ok(!(await changesEtag(name, settings)));
});

test("ensure keeps an operator's settings", async () => {
  const name = randomUUID();
  await operatorSets(name, 'w=all', 'ttl=1h', 'changes=true', 'max_siblings=9');
  assert.ok(await changesEtag(name, { ttlMs: Infinity, r: 'quorum', w: undefined }));
  const defaults = ['blind_writes', 'max_value', 'max_object'];
  assertIncludes(await view(name), { w: 'all', changes: true, max_siblings: 9, ttl: null, defaults });
});

test('clients that start at once all succeed', async () => {
  const name = randomUUID();
  const buckets = [...cluster.endpoints, ...cluster.endpoints].map((endpoint) => new Client(endpoint).bucket(name));
  await Promise.all(buckets.map((bucket) => bucket.ensure({ mode: 'lww', ttlMs: 60_000 }, { timeoutMs: 100_000 })));
  assertIncludes(await view(name), { mode: 'lww', ttl: '1m' });
});

test('clients that set different settings at once lose none', async () => {
  const name = randomUUID();
  const settings: BucketSettings[] = [{ maxSiblings: 9 }, { maxRate: 500 }, { w: 'all' }];
  const buckets = cluster.endpoints.map((endpoint) => new Client(endpoint).bucket(name));
  await Promise.all(buckets.map((bucket, node) => bucket.ensure(settings[node], { timeoutMs: 100_000 })));
  assertIncludes(await view(`${name}?confirm=true`), { max_siblings: 9, max_rate: 500, w: 'all' });
});

test("ensure passes on unknown settings, and logs a new bucket's warning", async ({ mock }) => {
  const warn = mock.method(console, 'warn', () => {});
  const created = { ...(await view('feed')), confirmed: true, placement: { warning: 'a cut stops it' } };
  const settings = { regions: { us: 0 }, newestOne: true, reset: ['regions.euWest', 'ttlMs'] } as const;
  const requests = await ensureThrough(() => Response.json(created, { status: 201 }), 'feed', settings);
  const bodies = requests.map(({ body }) => JSON.parse(body as string) as unknown);
  assert.deepEqual(bodies, [{ regions: { us: 0 }, newest_one: true, reset: ['regions.euWest', 'ttl'] }]);
  assert.ok(warn.mock.calls.some((call) => String(call.arguments[0]).includes('a cut stops it')));
});

test('ensure outlasts a busy layout and a lost response', async () => {
  const name = randomUUID();
  let attempts = 0;
  await ensureThrough(
    async ({ forward }) => {
      if (++attempts === 1) return problem(409, 'layout_refused', 'not_applied');
      const response = await forward();
      return attempts === 2 ? undefined : response;
    },
    name,
    { ttlMs: 60_000 },
  );
  assert.equal((await view(name)).ttl, '1m');
});

test('an error of ensure after an unknown outcome stays unknown', async () => {
  const responses = [problem(504, 'undecided', 'unknown')];
  const respond = () => responses.shift() ?? problem(403, 'forbidden', 'not_applied');
  const error = await failure(ensureThrough(respond, 'feed', { ttlMs: 60_000 }), UnknownOutcomeError);
  assert.equal(error.code, 'forbidden');
});

test('a bad setting names its cause', async () => {
  const bucket = client.bucket('atomic');
  await assert.rejects(bucket.ensure({ mode: 'set' }), /NotAppliedError: bad_parameter: mode is fixed/);
  await assert.rejects(bucket.ensure({ tll: 5 } as never), /`tll`/);
  await assert.rejects(bucket.ensure({ ttl: 5 } as never), /in milliseconds/);
  await assert.rejects(bucket.ensure({ ttlMs: NaN }), /ttlMs must be/);
});

test('ensure sets, keeps and removes guard rails', async () => {
  const removals: BucketSettings[] = [
    { maxRate: null, maxBytes: null, protected: null },
    { maxRate: 0, maxBytes: '0B', protected: false },
  ];
  for (const removal of removals) {
    const name = randomUUID();
    const ensure = (settings: BucketSettings) => changesEtag(name, settings);
    await ensure({ maxRate: 500, maxBytes: '1.5GiB', protected: true });
    await ensure({ ttlMs: 60_000, protected: undefined });
    assertIncludes(await view(name), { max_rate: 500, max_bytes: 3 << 29, protected: true });
    for (const maxBytes of [3 << 29, String(3 << 29), '1536 mib', '1.610612736GB']) {
      assert.equal(await ensure({ maxRate: 500, maxBytes, protected: true }), false);
    }
    await assert.rejects(ensure({ maxBytes: '1.5 gallons' }), /max_bytes/);
    await ensure(removal);
    const after = await view(name);
    assert.deepEqual([after.max_rate, after.max_bytes, after.protected], [undefined, undefined, undefined]);
    assert.equal(await ensure(removal), false);
  }
});

test('reset restores only the named defaults', async () => {
  const name = randomUUID();
  const ensure = (settings: BucketSettings) => changesEtag(name, settings);
  const defaults = await view(name);
  await ensure({ w: 'all', regions: { default: 3 }, r: 'one', ttlMs: 60_000, changes: true, maxValue: 9, maxRate: 50 });
  assert.equal(await ensure({ r: 'one', reset: ['r'] }), false);
  const reset = ['r', 'ttlMs', 'changes', 'maxValue', 'maxRate'] as const;
  await ensure({ reset: [...reset, 'regions.default'] });
  const after = await view(name);
  assert.equal(after.w, 'all');
  for (const setting of ['r', 'ttl', 'changes', 'max_value', 'max_rate', 'regions']) {
    assert.deepEqual(after[setting], defaults[setting], setting);
  }
  assert.equal(await ensure({ reset: [...reset, 'regions', 'sloppy'] }), false);
  for (const invalid of ['ttlMs', ['ttl'], ['mode'], [1]]) {
    await assert.rejects(ensure({ reset: invalid as never }), /TypeError: .*reset/);
  }
});
