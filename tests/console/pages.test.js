// Every page against three nodes.

import assert from 'node:assert/strict';
import { after, before, describe } from 'node:test';
import { browserTests, click, confirm, fill, labelled, open, see } from './browser.js';
import { Cluster, eventually } from './nodes.js';

describe('three nodes', () => {
  const cluster = new Cluster();
  before(() => cluster.start(3, '--enable-faults', '--set=cluster.partitions=64'));
  after(() => cluster.stop());
  const test = browserTests();
  const visit = (page, name, params) => open(page, cluster.admin(), name, params);
  const { siblings, values } = cluster;

  test('every page opens on an empty cluster, by keyboard and in a narrow dark window', async (page) => {
    await page.setViewportSize({ width: 380, height: 800 });
    await page.emulateMedia({ colorScheme: 'dark' });
    await page.goto(`${cluster.admin()}/console`);
    const pages = {
      Overview: '3 of 3 nodes up',
      Ring: 'Partitions per node',
      Data: 'No buckets yet',
      Busiest: 'No requests in the last minute',
      'Try a quorum': 'No copy',
    };
    await page.getByRole('link', { name: 'Quorate' }).focus();
    for (const [title, text] of Object.entries(pages)) {
      await page.keyboard.press('Tab');
      await page.keyboard.press('Enter');
      await see(page, text);
      assert.equal(await page.locator('nav [aria-current=page]').innerText(), title);
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 380, title);
    }
    assert.equal(await page.evaluate(() => getComputedStyle(document.documentElement).backgroundColor), 'rgb(15, 18, 24)');
  });

  test('the charts show the rates and latencies of a known load', async (page, context) => {
    // Only one node stores this bucket, so the others forward their requests, which must still count once.
    await cluster.run('bucket', 'set', 'single', 'n=1');
    await Promise.all(['charts', 'single'].map((bucket) => cluster.put(bucket, 'k', 'v')));
    await cluster.run('fault', 'slow', 'n3', '--by=100ms');
    context.after(() => cluster.run('fault', 'heal'));
    const slowest = { GET: 0, PUT: 0 };
    async function send(number, method, path) {
      const began = performance.now();
      const response = await fetch(`${cluster.client(number)}/v1/kv/${path}`, { method });
      await response.arrayBuffer();
      slowest[method] = Math.max(slowest[method], performance.now() - began);
      return response.status;
    }

    // The page gets two reports, with the load between them and four seconds apart by its clock.
    const polls = [];
    await page.route('**/admin/nodes', (route) => polls.push(route));
    const answer = (index) => polls[index].continue({ url: `${polls[index].request().url()}?timeout=20s` });
    const start = Date.now();
    await page.clock.setFixedTime(start);
    await visit(page, 'overview');
    await eventually('the page polls', async () => polls.length === 1);
    await answer(0);
    await eventually('the page polls again', async () => polls.length === 2);
    for (const number of [1, 2]) {
      for (let done = 0; done < 20; done += 1) assert.equal(await send(number, 'GET', 'charts/k?r=1'), 200);
      for (const path of ['charts/a', 'charts/b', 'charts/c', 'single/a', 'single/b']) assert.equal(await send(number, 'PUT', `${path}?w=all`), 204);
    }
    await page.clock.setFixedTime(start + 4000);
    await answer(1);

    const legend = (title) => page.locator('figure', { hasText: title }).locator('.legend b').allInnerTexts();
    await eventually('the charts have a point', async () => (await legend('Requests per second'))[0] !== '–');
    assert.deepEqual([await legend('Requests per second'), await legend('Errors per second')], [['10', '2.5'], ['0', '0']]);
    const [reads, writes] = (await legend('Latency')).map((text) => parseFloat(text.replace(',', '')) * (text.endsWith(' s') ? 1000 : 1));
    // The nodes' histograms are exact to a factor of two. Most writes took at least the injected round trip.
    assert.ok(reads > 0 && reads <= 2 * slowest.GET, `reads: ${reads} ms, and the client saw ${slowest.GET} ms`);
    assert.ok(writes >= 200 && writes <= 2 * slowest.PUT, `writes: ${writes} ms, and the client saw ${slowest.PUT} ms`);
  });

  test('typing a key marks its replicas, and the link shows the same', async (page) => {
    const place = await (await cluster.send('GET', '/v1/owners/carts/a%2Bb%20%26c')).json();
    await visit(page, 'ring');
    await fill(page, 'Bucket', 'carts');
    await fill(page, 'Key', 'a+b &c');
    await see(page, place.token);
    await page.reload();
    await see(page, place.token);
    const shown = await labelled(page, 'Replicas').locator('th').allInnerTexts();
    assert.deepEqual(shown, place.owners.map((owner) => owner.node));
    assert.equal(await page.locator('.ring .marker .owner').count(), 3);
    assert.deepEqual(await page.locator('.close-up [aria-current=true] span').allInnerTexts(), [`${place.partition}`, ...shown]);
  });

  test('siblings are resolved with the context that was read, so a later write survives', async (page) => {
    for (const value of ['tea', 'coffee']) await cluster.put('orders', '42', value);
    await visit(page, 'data');
    await labelled(page, 'Buckets').getByRole('link', { name: 'orders' }).click();
    await page.getByRole('link', { name: '2 siblings' }).click();
    await see(labelled(page, 'Replica n3'), 'coffee');
    await click(labelled(page, 'Siblings').getByRole('listitem').filter({ hasText: 'tea' }), 'Keep this one');
    await cluster.put('orders', '42', 'juice');
    await confirm(page, 'Resolve');
    await see(labelled(page, 'Siblings'), 'juice');
    assert.deepEqual(await values('orders/42'), ['juice', 'tea']);

    await click(page, 'Merge');
    await fill(page, 'Value', 'both');
    await click(page, 'Save');
    await confirm(page, 'Resolve');
    await page.getByRole('button', { name: 'Edit' }).waitFor();
    assert.deepEqual(await values('orders/42'), ['both']);
  });

  test('an edit keeps the metadata and the TTL, and a delete needs confirmation', async (page) => {
    await cluster.put('sessions', 'ada', 'one', { 'Quorate-TTL': '1h', 'Quorate-Meta-By': 'test', 'Content-Type': 'a/b' });
    const kept = async () => (await siblings('sessions/ada')).map((s) => [s.expires_at, s.meta, s.content_type]);
    const original = await kept();
    await visit(page, 'data', { bucket: 'sessions', key: 'ada' });
    await see(page, /expires in \d+ min/);
    await click(page, 'Edit');
    await fill(page, 'Value', 'two');
    await click(page, 'Save');
    await confirm(page, 'Overwrite');
    await see(labelled(page, 'Siblings'), 'two');
    assert.deepEqual(await kept(), original);

    await click(page, 'Delete');
    await page.getByRole('dialog').press('Escape');
    await click(page, 'Delete');
    assert.deepEqual(await values('sessions/ada'), ['two']);
    await confirm(page, 'Delete');
    await see(page, 'This key has no value');
    assert.deepEqual(await values('sessions/ada'), []);
  });

  test('an edit in a linearizable bucket or a cache fails if the key has changed', async (page) => {
    for (const [bucket, setting] of [['locks', 'mode=linearizable'], ['hot', 'role=cache']]) {
      await cluster.run('bucket', 'set', bucket, setting);
      await visit(page, 'data', { bucket, key: 'k' });
      await click(page, 'Create');
      await fill(page, 'Value', 'first');
      await click(page, 'Save');
      await click(page, 'Edit');
      await cluster.put(bucket, 'k', 'rival');
      await fill(page, 'Value', 'mine');
      await click(page, 'Save');
      await confirm(page, 'Overwrite');
      await see(page.getByRole('alert'), 'Precondition failed');
      assert.deepEqual(await values(`${bucket}/k`), ['rival']);

      await click(page, 'Read again');
      await see(labelled(page, 'Siblings'), 'rival');
      await click(page, 'Save');
      await confirm(page, 'Overwrite');
      await see(labelled(page, 'Siblings'), 'mine');
    }
  });

  test('an edit after reading again keeps the new value, and a merge the longest TTL and all metadata', async (page) => {
    await cluster.put('notes', 'k', 'old', { 'Quorate-Meta-A': '1' });
    await visit(page, 'data', { bucket: 'notes', key: 'k' });
    await click(page, 'Edit');
    await cluster.put('notes', 'k', 'new', { 'Quorate-Meta-B': '2', 'Quorate-TTL': '1h' });
    await click(page, 'Read again');
    await see(page, '2 siblings');
    await click(page, 'Save');
    await confirm(page, 'Resolve');
    await page.getByRole('button', { name: 'Edit' }).waitFor();
    const [{ value, expires_at, meta }, ...others] = await siblings('notes/k');
    assert.deepEqual([value, expires_at ?? null, Object.values(meta).sort(), others], ['new', null, ['1', '2'], []]);
  });

  test('a key of a cache with a backing bucket is changed in that bucket', async (page) => {
    await cluster.put('towns', 'k', 'Oslo');
    await cluster.run('bucket', 'set', 'near', 'role=cache', 'backing=towns');
    await visit(page, 'data', { bucket: 'near', key: 'k' });
    await see(labelled(page, 'Siblings'), 'Oslo');
    assert.equal(await page.getByRole('button', { name: /Edit|Delete/ }).count(), 0);
    await page.getByRole('link', { name: 'Change it in towns' }).click();
    await see(labelled(page, 'Replica n1'), 'Oslo');
  });

  test('a counter, a set and a map show one value per replica, and change by operations', async (page) => {
    for (const [mode, first, rival, change, expected] of [
      ['counter', '{"increment": 2}', '{"increment": 3}', '{"increment": -1}', '4'],
      // The removal has the context that was read, so it spares the member that was added again.
      ['set', '{"add": ["a", "b"]}', '{"add": ["b", "c"]}', '{"remove": ["a", "b"]}', '["b","c"]'],
      ['map', '{"set": {"f": "x"}}', '{"increment": {"g": 2}}', '{"increment": {"g": 5}}', '{"f":"x","g":7}'],
    ]) {
      const patch = async (body) => assert.ok((await cluster.send('PATCH', `/v1/kv/${mode}/k?w=all`, body)).ok);
      await cluster.run('bucket', 'set', mode, `mode=${mode}`);
      await patch(first);
      await visit(page, 'data', { bucket: mode, key: 'k' });
      await see(labelled(page, 'Buckets'), mode);
      await click(page, 'Edit');
      await patch(rival);
      await fill(page, 'Change, as JSON', change);
      await click(page, 'Apply');
      await confirm(page, 'Apply');
      const shown = async () => (await page.locator('.value').allInnerTexts()).map((text) => text.replace(/\s/g, ''));
      await eventually(`the key and its replicas show ${expected}`, async () => `${await shown()}` === `${Array(4).fill(expected)}`);
    }
    await click(page, 'Delete');
    await confirm(page, 'Delete');
    await see(page, 'This key has no value');
  });

  test('a key and a value that contain HTML stay text, and a binary key opens', async (page) => {
    const [key, value] = ['<img src=x onerror=alert(1)>/../k', '<script>alert(2)</script><u>'];
    await cluster.put('pages', key, value, { 'Content-Type': 'text/html', 'Quorate-Meta-Note': '<u>meta</u>' });
    await cluster.send('PUT', '/v1/kv/pages/%FF%00?w=all', new Uint8Array([0xfe, 0x41]));
    const assertNoMarkup = async () => assert.equal(await page.locator('#app :is(script, u, img[onerror])').count(), 0);
    await visit(page, 'data', { bucket: 'pages' });
    await page.getByRole('link', { name: '\\xff\\x00' }).click();
    await see(page, '\\xfeA');
    await page.getByRole('link', { name: key }).click();
    for (const label of ['Siblings', 'Replica n2']) await see(labelled(page, label), value);
    await click(page, 'Delete');
    await see(page.getByRole('dialog'), key);
    await assertNoMarkup();
    await confirm(page, 'Cancel');
    await visit(page, 'quorum', { bucket: 'pages', key });
    await click(page, 'Read');
    await see(page.locator('summary'), value);
    await assertNoMarkup();
  });

  test('a killed node goes down, with a remedy', async (page) => {
    await visit(page, 'overview');
    await see(page, '3 of 3 nodes up');
    await cluster.kill(3);
    await see(labelled(page, 'n3'), /Down for/);
    await see(page, '2 of 3 nodes up');
    await see(page.locator('.warnings li', { hasText: /n3 at \S+ is down/ }), 'Start the node');
  }, { failures: /503/ });

  test(
    'the page reports that its own node is unreachable, and recovers',
    async (page) => {
      await visit(page, 'ring');
      await see(page, 'Partitions per node');
      await cluster.kill(1);
      await see(page.getByRole('alert'), 'n1 does not respond');
      await page.getByRole('link', { name: 'Data' }).click();
      await see(page, 'No response');
      cluster.startNode(1);
      await labelled(page, 'Buckets').getByRole('link', { name: 'orders' }).waitFor();
      await page.getByRole('alert').waitFor({ state: 'detached' });
    },
    { failures: /net::ERR_|503/ },
  );
});
