// The near cache. Each rule has a test in which nothing else would hide its absence.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { type Bucket, type BucketOptions, Client, json, NotAppliedError } from 'quorate';

import { run, until } from './cluster.js';
import { client, cluster, failure, intercept, problem, type Seen } from './fixtures.js';

const NEAR = { maxBytes: 1 << 20, maxStalenessMs: 3_600_000 };
const FLAGS = [`--endpoint=${cluster.endpoints[0]}`, '--timeout=30s', '--wait=30s'];
/** The bucket `cached` as another process sees it. */
const other = client.bucket('cached', json());

/** A stand-in for a node, which reports only the invalidations that the test gives it. */
class Node {
  failsPolls = false;
  failsReads = false;
  losesWrites = false;
  failedPolls = 0;
  reads: Seen[] = [];
  private readonly pages: object[] = [];
  private delivered = 0;
  private hold: Promise<void> | undefined;

  respond = async (request: Seen): Promise<Response | undefined> => {
    if (request.url.pathname.endsWith('/invalidations')) return this.poll(request.url.searchParams.get('cursor'));
    if (request.method !== 'GET') return request.forward().then((sent) => (this.losesWrites ? undefined : sent));
    if (this.failsReads) return problem(503, 'not_serving', 'not_applied');
    const response = await request.forward();
    if (request.url.pathname.includes('/kv/')) {
      const { hold } = this;
      this.hold = undefined;
      this.reads.push(request);
      await hold;
    }
    return response;
  };

  private async poll(cursor: string | null): Promise<Response> {
    let page = { keys_b64: [], reset: !cursor, cursor: cursor ?? `${this.pages.length}` };
    if (cursor) {
      this.delivered = +cursor;
      await sleep(20);
      if (this.delivered < this.pages.length) page = { ...page, ...this.pages[+cursor], cursor: `${+cursor + 1}` };
    }
    if (!this.failsPolls) return Response.json(page);
    this.failedPolls++;
    return problem(503, 'not_serving', 'not_applied');
  }

  /** Returns once the client has applied the report. */
  async report(keys: string[] | 'reset'): Promise<void> {
    const encode = (key: string) => Buffer.from(key).toString('base64url');
    this.pages.push(keys === 'reset' ? { reset: true } : { keys_b64: keys.map(encode) });
    await until(() => this.delivered === this.pages.length);
  }

  /** Starts a read, delays the node's response until `meanwhile` has ended, and returns the value. */
  async slowRead(bucket: Bucket<unknown>, key: string, meanwhile: () => Promise<unknown>): Promise<unknown> {
    let release = () => {};
    this.hold = new Promise((resolve) => (release = resolve));
    const read = bucket.get(key);
    await until(() => !this.hold);
    await meanwhile().finally(release);
    return (await read).value;
  }
}

/** Opens a bucket through a `Node`, and waits for the first reset. In `cached`, the returned key has the value 1. */
async function connect(t: TestContext, name = 'cached', options: BucketOptions = {}, nearCache = {}) {
  const node = new Node();
  const near = intercept(node.respond, { maxAttempts: 1, nearCache: { ...NEAR, ...nearCache } }).client;
  t.after(() => near.close());
  const key = randomUUID();
  const bucket = near.bucket(name, json(), options);
  await Promise.all([other.put(key, 1), bucket.get('subscribe')]);
  await until(() => near.nearCacheStats().resets);
  node.reads = [];
  return { node, near, bucket, key, value: async (name = key as string) => (await bucket.get(name)).value };
}

function connectDirectly(t: TestContext): Client {
  const near = new Client(cluster.endpoints, { timeoutMs: 30_000, nearCache: NEAR });
  t.after(() => near.close());
  return near;
}

async function isHit(near: Client, read: () => Promise<unknown>): Promise<boolean> {
  const before = near.nearCacheStats().hits;
  await read();
  return near.nearCacheStats().hits > before;
}

test('an entry is served until its key is reported', async (t) => {
  const { node, near, key, value } = await connect(t);
  assert.deepEqual([await value(), await value(`${key}/none`)], [1, undefined]);
  await Promise.all([other.put(key, 2), other.put(`${key}/none`, 2)]);
  assert.equal(await value(), 1);
  await node.report([key]);
  assert.deepEqual([await value(), await value(`${key}/none`)], [2, undefined]);
  const { hits, misses, invalidations } = near.nearCacheStats();
  assert.deepEqual([hits, misses, invalidations, node.reads.length], [2, 4, 1, 3]);
});

for (const event of ['a report', 'a reset', 'an own write']) {
  test(`a read that overlaps ${event} does not fill the cache`, async (t) => {
    const { node, bucket, key, value } = await connect(t);
    const change = async () => {
      await (event === 'an own write' ? bucket : other).put(key, 2);
      if (event !== 'an own write') await node.report(event === 'a reset' ? 'reset' : [key]);
    };
    assert.equal(await node.slowRead(bucket, key, change), 1);
    assert.equal(await value(), 2);
  });
}

test('a read after an own write does not join an earlier one', async (t) => {
  const { node, bucket, key, value } = await connect(t);
  await node.slowRead(bucket, key, async () => {
    await bucket.put(key, 2);
    assert.equal(await value(), 2);
  });
  assert.equal(await value(), 2);
});

test('concurrent misses share a request, and keep their timeouts and signals', async (t) => {
  const { node, bucket, key, value } = await connect(t);
  let reads: Promise<unknown>[] = [];
  await node.slowRead(bucket, key, async () => {
    reads = Array.from({ length: 8 }, () => value());
    await assert.rejects(bucket.get(key, { timeoutMs: 50 }), /earlier read/);
    await assert.rejects(bucket.get(key, { signal: AbortSignal.timeout(10) }), { name: 'TimeoutError' });
  });
  assert.deepEqual([await Promise.all(reads), node.reads.length], [Array(8).fill(1), 1]);
});

test('a lost subscription resumes with a reset', async (t) => {
  const { node, near, key, value } = await connect(t);
  await value();
  await other.put(key, 2);
  node.failsPolls = true;
  await until(() => node.failedPolls);
  assert.equal(await value(), 1);
  node.failsPolls = false;
  await until(() => near.nearCacheStats().resets > 1);
  assert.equal(await value(), 2);
});

test('an entry bridges an outage until it is fetched again or reported', async (t) => {
  const { node, bucket, key, value } = await connect(t);
  await Promise.all([value(), value(`${key}/reported`)]);
  await other.put(key, 2);
  node.failsReads = true;
  await node.report('reset');
  await node.report([`${key}/reported`]);
  assert.equal(await value(), 1);
  await failure(bucket.get(`${key}/reported`), NotAppliedError);
  node.failsReads = false;
  await until(async () => (await value()) === 2);
});

test('maxStalenessMs holds in an outage', async (t) => {
  const { node, value } = await connect(t, 'cached', {}, { maxStalenessMs: 200 });
  await value();
  node.failsReads = node.failsPolls = true;
  await sleep(250);
  await failure(value(), NotAppliedError);
});

test('an entry ends with its value', async (t) => {
  const { bucket, key, value } = await connect(t, 'plain', { r: 'one' });
  await bucket.put(key, 1, { ttlMs: 500 });
  await until(async () => (await value()) === undefined);
});

test('an idle subscription lets the process end, and the next miss starts another', async () => {
  const program = `
    import { Client } from 'quorate';
    const client = new Client(process.argv[1], { timeoutMs: 30_000, nearCache: { maxBytes: 9999, maxStalenessMs: 1 } });
    await client.bucket('cached').get('k');
    process.once('beforeExit', async () => {
      const { resets } = client.nearCacheStats();
      await client.bucket('cached').get('k');
      while (client.nearCacheStats().resets === resets) await new Promise((wake) => setTimeout(wake, 20));
      client.close();
      console.log('subscribed again');
    });`;
  const words = ['--input-type=module', '--eval', program, cluster.endpoints[0]!];
  assert.equal((await run(process.execPath, words, { timeout: 120_000 })).stdout, 'subscribed again\n');
});

test('an own write is visible to all handles at once, even if its response is lost', async (t) => {
  const { node, near, value } = await connect(t, 'atomic', { r: 'one' });
  const writer = near.bucket('atomic', json<number>());
  const writes: ((key: string) => Promise<unknown>)[] = [
    (key) => writer.put(key, 2),
    (key) => writer.update(key, () => 2),
    (key) => writer.increment(key, 2),
    (key) => writer.batch([{ op: 'put', key, value: 2 }]),
    (key) => writer.transact([{ op: 'put', key, value: 2 }]),
  ];
  for (node.losesWrites of [false, true]) {
    for (const [index, write] of writes.entries()) {
      const key = randomUUID();
      await until(() => isHit(near, () => value(key)));
      await write(key).catch((error: unknown) => assert.ok(node.losesWrites, String(error)));
      assert.equal(await value(key), 2, `write ${index}`);
    }
  }
});

test('a miss demands at least the own write', async (t) => {
  const { node, near, bucket, key, value } = await connect(t, 'plain', { r: 'one' });
  const atomic = near.bucket('atomic', json(), { r: 'one' });
  await bucket.put(key, 1, { blind: true, w: 'one' });
  await value();
  await atomic.transact([{ op: 'put', key, value: 1 }]);
  await atomic.get(key);
  await value(`${key}/unwritten`);
  await bucket.batch([{ op: 'put', key: `${key}/batched`, value: 1, blind: true }]);
  await value(`${key}/batched`);
  await bucket.get(key, { r: 'quorum' });
  assert.deepEqual(node.reads.map(({ headers }) => headers.has('quorate-floor')), [true, true, false, true, false]);
});

test('a quorum read bypasses and corrects the cache', async (t) => {
  const { near, key, value } = await connect(t, 'plain', { r: 'one' });
  const writer = client.bucket('plain', json(), { w: 'all' });
  await writer.put(key, 1);
  assert.equal(await value(), 1);
  await writer.put(key, 2);
  assert.equal(await value(), 1);
  assert.equal((await near.bucket('plain', json()).get(key)).value, 2);
  assert.equal(await value(), 2);
});

test('a session is not served an entry older than it has seen', async (t) => {
  const { bucket, key } = await connect(t, 'atomic', { r: 'one' });
  const session = bucket.session();
  await session.get(key);
  await client.bucket('atomic', json()).put(key, 2);
  assert.equal((await session.get(key)).value, 2);
});

test('tokens from before a bucket changed its role are dropped', async (t) => {
  const name = randomUUID();
  await cluster.quorate('bucket', 'set', name, 'role=cache', ...FLAGS);
  const bucket = connectDirectly(t).bucket(name, json(), { r: 'one' });
  await bucket.batch(['a', 'b', 'c'].map((key) => ({ op: 'put', key, value: 1 })));
  await cluster.quorate('bucket', 'delete', name, '--yes', ...FLAGS);
  assert.equal((await bucket.get('a')).exists, false);
  await bucket.put('b', 2);
  assert.ifError((await bucket.batch([{ op: 'put', key: 'c', value: 2, blind: true }])).find((it) => 'code' in it));
});

test('the size is bounded, and hot keys stay', async (t) => {
  const { near, key, value } = await connect(t, 'cached', {}, { maxBytes: 50_000 });
  await value();
  for (const [index, size] of [...Array<number>(12).fill(10_000), 50_000].entries()) {
    await other.put(`${key}/${index}`, 'x'.repeat(size));
    assert.ok(await value(`${key}/${index}`));
    assert.ok(await isHit(near, value));
  }
  const { entries, bytes } = near.nearCacheStats();
  assert.deepEqual([entries, bytes > 40_000 && bytes <= 50_000], [5, true]);
});

test('a reader cannot change an entry', async (t) => {
  const { bucket, key } = await connect(t);
  const first = (await bucket.get(key)).siblings.pop()!;
  first.data.fill(0);
  first.meta.a = 'b';
  assert.deepEqual((await bucket.get(key)).siblings.map(({ value, meta }) => [value, meta]), [[1, {}]]);
});

test('a purge invalidates', async (t) => {
  const near = connectDirectly(t);
  const name = randomUUID();
  const bucket = near.bucket(name, json(), { r: 'one' });
  await bucket.put('k', 1, { w: 'all' });
  await until(() => isHit(near, () => bucket.get('k')));
  await cluster.quorate('bucket', 'purge', name, '--yes', ...FLAGS);
  await until(async () => !(await bucket.get('k')).exists);
});

test('a loop of hits sees a change', async (t) => {
  const near = connectDirectly(t);
  const key = randomUUID();
  const bucket = near.bucket('cached', json());
  await until(() => isHit(near, () => bucket.get(key)));
  const write = other.put(key, 1);
  const deadline = performance.now() + 120_000;
  while (!(await bucket.get(key)).exists) assert.ok(performance.now() < deadline, 'timed out');
  await write;
});

// Noticing a frozen node takes a whole poll, so only a full run waits for that.
for (const fault of process.env.QUORATE_FULL === '1' ? ['frozen', 'killed'] : ['killed']) {
  test(`the subscription moves on from a ${fault} node`, async (t) => {
    const near = new Client(cluster.endpoints, { nearCache: NEAR });
    t.after(() => near.close());
    const key = randomUUID();
    const writer = new Client(cluster.endpoints[1]!, { timeoutMs: 60_000 }).bucket('plain', json());
    const read = () => near.bucket('plain', json()).get(key, { r: 'one' }).catch(() => undefined);
    await until(() => isHit(near, read));
    if (fault === 'frozen') cluster.signal(0, 'SIGSTOP');
    else await cluster.kill(0);
    try {
      for (const value of [1, 2]) {
        await until(() => writer.put(key, value).catch(() => undefined));
        await until(async () => (await read())?.value === value && isHit(near, read));
      }
    } finally {
      if (fault === 'frozen') cluster.signal(0, 'SIGCONT');
      else cluster.start(0);
      await cluster.waitUntilHealthy();
    }
  });
}

test('bad options of a near cache name their cause', () => {
  const create = (nearCache: unknown) => () => new Client(cluster.endpoints, { nearCache: nearCache as never });
  assert.throws(create(true), /nearCache must be/);
  assert.throws(create({ ...NEAR, maxBytes: '1MB' }), /maxBytes must be/);
  assert.throws(create({ maxBytes: 1 }), /maxStalenessMs must be/);
  assert.throws(create({ ...NEAR, ttlMs: 1 }), /unknown option ttlMs/);
});
