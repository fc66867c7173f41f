// The quorum page on `quorate dev`.

import assert from 'node:assert/strict';
import { after, afterEach, before, describe } from 'node:test';
import { browserTests, click, fill, labelled, open, see } from './browser.js';
import { Cluster, eventually } from './nodes.js';

describe('the quorum page', () => {
  const cluster = new Cluster();
  before(() => cluster.startDev('--set=cluster.partitions=64'));
  afterEach(async () => {
    await cluster.run('fault', 'heal');
    await Promise.all([1, 2, 3].map((number) => cluster.waitUntilReady(number)));
  });
  after(() => cluster.stop());
  const test = browserTests();
  const visit = (page, params) => open(page, cluster.admin(), 'quorum', params);
  const replica = (page, number) => labelled(page, `Replica n${number}`);
  const latest = (page) => page.locator('.request').first();
  const counted = async (page) => (await latest(page).locator('li:has(.counted) .node-name').allInnerTexts()).sort();

  /** Clicks a button that sends a request, and returns the request's line in the log. */
  async function send(page, button, choices = {}) {
    for (const [name, value] of Object.entries(choices)) await page.getByRole('combobox', { name, exact: true }).selectOption(value);
    const earlier = await page.locator('.request').count();
    await click(page, button);
    await page.locator('.request').nth(earlier).waitFor();
    return (await latest(page).locator('summary').innerText()).replace(/\s+/g, ' ');
  }

  async function pausedWorkers() {
    const of = async (number) => (await (await fetch(`${cluster.admin(number)}/admin/workers`)).json()).workers;
    return (await Promise.all([1, 2, 3].map(of))).flat().filter(({ state }) => state === 'paused').map(({ name }) => name);
  }

  async function causeStaleRead(page, key) {
    await visit(page, { key });
    for (const step of ['Write “apple” with W = all', 'Cut off n3', 'Write “banana” with W = quorum']) await click(page, step);
    await see(page, '3 of 6 done');
    assert.match(await send(page, 'Read from n3 with R = 1'), /“apple” ?stale read$/);
  }

  for (const repair of ['let the hint arrive', 'use read repair']) {
    test(`the lesson defines its terms, causes a stale read, and ends with a fresh one; ${repair}`, async (page) => {
      await causeStaleRead(page, repair);
      for (const term of [/N copies/, /once W of them have stored it/, /among R of them/, /a hint: a copy/]) await see(page, term);
      assert.deepEqual(await counted(page), ['n3']);
      await Promise.all([see(replica(page, 3), 'lacks a write'), see(replica(page, 3), 'Cut off from n1, n2')]);
      await see(replica(page, 1), /Holds \d+ hints? for n3/);

      await click(page, `Heal, and ${repair}`);
      await see(page, '5 of 6 done');
      if (repair === 'use read repair') await see(labelled(latest(page), 'n3'), 'repaired');
      assert.match(await send(page, 'Read from n3 again'), /R = 1 through n3 → “banana” ?ok$/);
      await see(page, '6 of 6 done');
    });
  }

  test("repair resumes by itself after a reload during the lesson, except an operator's own pause", async (page, context) => {
    await causeStaleRead(page, 'reloaded');
    await cluster.run('workers', 'pause', 'anti-entropy', '--node=n2');
    context.after(() => cluster.run('workers', 'resume', 'anti-entropy'));
    // The page pauses repair, and then waits forever to see n3 again.
    await page.route('**/admin/members', () => {});
    await Promise.all([page.waitForRequest('**/admin/members'), click(page, 'Heal, and use read repair')]);
    assert.equal((await pausedWorkers()).length, 6);
    await page.reload();
    await eventually('only the operator has paused a worker', async () => `${await pausedWorkers()}` === 'anti-entropy');
  });

  test('a request through any node waits for a slow replica if it needs it', async (page) => {
    const waited = async () => {
      const [, figure, unit] = /after ([\d.,]+) (m?s)/.exec(await labelled(latest(page), 'n3').innerText());
      return figure.replace(',', '') * (unit === 's' ? 1000 : 1);
    };
    await visit(page, { key: 'slow' });
    await click(page, 'Slow n3');
    await see(replica(page, 3), '100 ms delay to and from n1, n2');
    for (const Coordinator of ['n1', 'n2']) {
      for (const [button, level] of [['Write', { W: 'all' }], ['Read', { R: 'all' }]]) {
        assert.match(await send(page, button, { Coordinator, ...level }), /ok$/);
        assert.ok((await waited()) >= 200, 'both the request and the reply are delayed');
      }
    }
    await click(page, 'Heal n3');
    await page.getByText('100 ms delay').first().waitFor({ state: 'detached' });
  });

  test('a read that misses a failed write is not stale, and the failed request has a timeline', async (page) => {
    await cluster.put('playground', 'failed', 'old');
    // The cut comes just before the write, so that n3 still takes its peers for up.
    await page.route(/\/v1\/kv\/.*[?&]w=2/, async (route) => {
      await cluster.inject(3, 'cut');
      await route.continue({ url: `${route.request().url()}&timeout=1s` });
    }, { times: 1 });
    await visit(page, { key: 'failed' });
    assert.match(await send(page, 'Write', { Coordinator: 'n3', W: '2' }), /^Write “apple” to playground\/failed with W = 2 through n3 ?failed$/);
    await see(labelled(latest(page), 'n1'), /had not answered|timed out|was down/);
    await see(latest(page), 'marks the failure');
    await see(replica(page, 3), 'apple');

    assert.match(await send(page, 'Read', { Coordinator: 'n1', R: '2' }), /^Read playground\/failed with R = 2 through n1 → “old” ?ok$/);
    await see(latest(page), 'It did not see a write that failed');
    await page.reload();
    assert.match(await send(page, 'Read'), /“old” ?may be stale$/);

    await eventually('n3 knows that it is alone', async () => (await fetch(`${cluster.client(3)}/v1/kv/playground/failed?r=2&timeout=100ms`)).status === 503);
    assert.match(await send(page, 'Read', { Coordinator: 'n3' }), /failed$/);
    await see(labelled(latest(page), 'n1'), 'was down');
  }, { failures: /50[34]/ });

  test('a read is stale if it misses a delete, or a write that only one replica acknowledged', async (page) => {
    for (const key of ['deleted', 'lonely']) await cluster.put('playground', key, 'old');
    await visit(page, { key: 'deleted' });
    await click(page, 'Cut n3');
    await see(replica(page, 3), 'Cut off');
    assert.equal((await cluster.send('DELETE', '/v1/kv/playground/deleted?w=quorum')).status, 204);
    assert.match(await send(page, 'Read', { Coordinator: 'n3', R: '1' }), /“old” ?stale read$/);
    assert.match(await send(page, 'Read', { Coordinator: 'n1' }), /no value ?ok$/);

    await visit(page, { key: 'lonely' });
    await see(page, 'playground/lonely');
    assert.match(await send(page, 'Write', { Coordinator: 'n3', W: '1' }), /ok$/);
    assert.match(await send(page, 'Read', { Coordinator: 'n1', R: '2' }), /“old” ?stale read$/);
  });

  test('a write with W = all through a stale replica leaves one value', async (page, context) => {
    await cluster.run('bucket', 'set', 'careful', 'blind_writes=reject');
    for (const worker of ['hints', 'anti-entropy']) {
      await cluster.run('workers', 'pause', worker);
      context.after(() => cluster.run('workers', 'resume', worker));
    }
    await cluster.inject(3, 'cut');
    for (const bucket of ['playground', 'careful']) await cluster.run('put', bucket, 'missed', 'unseen', '--timeout=20s');
    await cluster.inject(3, 'heal');
    await Promise.all([1, 2, 3].map((number) => cluster.waitUntilReady(number)));

    for (const bucket of ['playground', 'careful']) {
      await visit(page, { bucket, key: 'missed', via: 'n3', w: 'all' });
      await Promise.all([see(page, `${bucket}/missed`), see(replica(page, 3), 'No copy')]);
      await click(page, 'Write');
      if (bucket === 'careful') await click(page.getByRole('dialog'), 'Overwrite');
      await see(latest(page).locator('summary'), new RegExp(`${bucket}.*→ “apple”\\s*ok`, 's'));
      assert.equal(await (await cluster.send('GET', `/v1/kv/${bucket}/missed?r=all`)).text(), 'apple');
    }
  });

  test('a kind of bucket that the page cannot show says so, and gets no request', async (page) => {
    for (const [setting, reason] of [['mode=linearizable', 'is linearizable'], ['mode=counter', 'has counters'], ['role=cache', 'is a cache']]) {
      const bucket = setting.split('=')[1];
      await cluster.run('bucket', 'set', bucket, setting);
      await visit(page, { bucket });
      await see(page, `Bucket ${bucket} ${reason}`);
      for (const name of ['Write', 'Read']) assert.ok(await page.getByRole('button', { name, exact: true }).isDisabled());
    }
  });

  test('a click on Write just after typing a key writes that key', async (page) => {
    await visit(page, { key: 'before' });
    await click(page, 'Write “apple” with W = all');
    await see(page, '1 of 6 done');
    const button = page.getByRole('button', { name: 'Write', exact: true });
    await fill(page, 'Key', 'typed');
    await button.hover();
    const place = await button.boundingBox();
    // Pressing the button leaves the field, and the new key's replicas are still loading when it is released.
    await page.route('**/v1/replicas/**', () => {});
    await page.mouse.down();
    await see(page, 'playground/typed');
    assert.deepEqual(await button.boundingBox(), place);
    await page.mouse.up();
    await see(latest(page), 'playground/typed');
    assert.equal(await (await cluster.send('GET', '/v1/kv/playground/typed')).text(), 'apple');
  });

  test('a quorum write passes a hung disk, which catches up once it is healed', async (page) => {
    const n3 = replica(page, 3);
    await visit(page, { key: 'hung' });
    await click(page, 'Slow disk n3');
    await see(n3, 'Disk flushes take 400 ms longer');
    await click(page, 'Hang disk n3');
    await see(n3, 'Disk is hung');
    assert.match(await send(page, 'Write'), /ok$/);
    assert.deepEqual(await counted(page), ['n1', 'n2']);
    await click(page, 'Heal n3');
    await n3.getByText('Disk is hung').waitFor({ state: 'detached' });
    await see(n3, 'apple');
  });

  test('the overview advises to heal a node that a fault has killed', async (page) => {
    await cluster.run('fault', 'kill', 'n3');
    await open(page, cluster.admin(), 'overview');
    await see(page.locator('.warnings li', { hasText: /n3 at \S+ is down/ }), 'quorate fault heal');
    assert.doesNotMatch(await labelled(page, 'Warnings').innerText(), /\bstart|force|remove/i);
  }, { failures: /503/ });
});
