// A write replaces what its read level sees, even if only a lagging replica has it.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { after, before, suite, test } from 'node:test';

import { type BucketOptions, Client, json, NotAppliedError, RequestError } from 'quorate';

import { Cluster, until } from './cluster.js';
import { failure } from './fixtures.js';

const BUCKETS = {
  plain: [],
  blind: ['blind_writes=overwrite'],
  sets: ['mode=set'],
  careful: ['mode=set', 'blind_writes=reject'],
};

const nodes = await Cluster.create();
const run = (...words: string[]) => nodes.quorate(...words, `--endpoint=${nodes.endpoints[0]}`, '--timeout=30s');
const open = (node: number, name: string, options: BucketOptions = {}) =>
  new Client(nodes.endpoints[node]!, { timeoutMs: 30_000, maxAttempts: 2 }).bucket(name, json<unknown>(), options);

await suite('levels', () => {
  before(async () => {
    nodes.flags = ['--enable-faults'];
    for (const node of [0, 1, 2]) nodes.start(node);
    await nodes.waitUntilHealthy();
    for (const [name, settings] of Object.entries(BUCKETS)) {
      await run('bucket', 'set', name, 'r=all', 'w=one', ...settings, '--wait=30s');
    }
    await run('fault', 'slow', 'n3', '--by=100ms');
  });
  after(() => Promise.all([0, 1, 2].map((node) => nodes.kill(node))));

  test('a delete removes a write that only a lagging replica has', async () => {
    const cases: [string, BucketOptions, { w?: 'one' }][] = [
      ['plain', {}, {}],
      ['blind', {}, {}],
      ['unconfigured', { r: 'all', w: 'one' }, {}],
      ['unconfigured', { r: 'all' }, { w: 'one' }],
      ['unconfigured', { r: 3, w: 'local_quorum' }, {}],
    ];
    for (const [name, onHandle, onCall] of cases) {
      const [near, far] = [open(0, name, onHandle), open(2, name)];
      const [single, batched] = [randomUUID(), randomUUID()];
      const place = JSON.stringify([name, onHandle, onCall]);

      await far.put(single, 1, { w: 'one', blind: true });
      await near.delete(single, onCall);
      assert.equal((await near.get(single)).exists, false, place);

      await far.put(batched, 1, { w: 'one', blind: true });
      const [result] = await near.batch([{ op: 'delete', key: batched, ...onCall }]);
      assert.ok(!(result instanceof RequestError), place);
      assert.equal((await near.get(batched)).exists, false, place);
    }
  });

  test('a put or removal replaces a write that only a lagging replica has', async () => {
    const key = randomUUID();
    for (const name of ['plain', 'blind']) {
      await open(2, name).put(key, 'old', { blind: true });
      await open(0, name).put(key, 'new');
      assert.deepEqual((await open(0, name).get(key)).values, ['new'], name);
    }

    for (const name of ['sets', 'careful']) {
      await open(2, name).patch(key, { add: ['tea', 'milk'] });
      await open(0, name).patch(key, { remove: ['tea'] });
      assert.deepEqual((await open(0, name).get(key)).value, ['milk'], name);
    }
  });

  test('without its read level, a put goes ahead and a delete fails unless the call asks for less', async () => {
    await run('fault', 'cut', 'n3');
    await until(async () => (await run('members')).includes('down'));

    // Both remaining replicas take part, so that each read sees the last write.
    for (const name of ['plain', 'blind']) {
      const [bucket, key] = [open(0, name, { w: 'two' }), randomUUID()];
      await bucket.put(key, 1);
      assert.ok(!((await bucket.batch([{ op: 'put', key, value: 2 }]))[0] instanceof RequestError));

      assert.equal((await failure(bucket.delete(key), NotAppliedError)).code, 'quorum_unavailable');
      assert.ok((await bucket.batch([{ op: 'delete', key }]))[0] instanceof NotAppliedError);
      assert.deepEqual((await bucket.get(key, { r: 'two' })).values, [2]);

      await bucket.delete(key, { w: 'two' });
      assert.equal((await bucket.get(key, { r: 'two' })).exists, false);
    }
  });
});
