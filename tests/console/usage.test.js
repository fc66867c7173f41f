// Bucket statistics, guard rails and the page of the busiest keys, on two nodes with tokens.

import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, before, describe } from 'node:test';
import { browserTests, click, fill, labelled, open, see } from './browser.js';
import { Cluster, eventually, quorate } from './nodes.js';

const TOKENS = {
  app: ['--read=*', '--write=*', '--manage=*', '--monitor'],
  monitor: ['--monitor'],
  reader: ['--read=private'],
};

describe('usage', () => {
  const cluster = new Cluster();
  const tokens = {};
  before(async () => {
    const file = join(cluster.directory, 'tokens');
    for (const [name, flags] of Object.entries(TOKENS)) {
      tokens[name] = await quorate('token', 'create', name, `--file=${file}`, ...flags);
    }
    await cluster.start(2, '--set=cluster.partitions=64', ...cluster.tokenFlags(file));
  });
  after(() => cluster.stop());
  const test = browserTests();

  /** Sends a request to n2, whose counts the console on n1 has to collect. Returns the status. */
  async function send(method, path, body, headers) {
    const options = { method, body, headers: { Authorization: `Bearer ${tokens.app}`, ...headers } };
    const response = await fetch(`${cluster.client(2)}/v1/${path}`, options);
    await response.arrayBuffer();
    return response.status;
  }
  async function configure(bucket, settings) {
    assert.equal(await send('PUT', `buckets/${bucket}`, JSON.stringify(settings), { 'Content-Type': 'application/json' }), 201);
  }
  const at = (bucket, key) => `kv/${bucket}?key_b64=${Buffer.from(key).toString('base64url')}`;
  const put = async (bucket, key, value) => assert.ok((await send('PUT', `${at(bucket, key)}&w=all`, value)) < 300);
  async function read(bucket, key, times) {
    for (let done = 0; done < times; done += 1) await send('GET', at(bucket, key));
  }
  async function visit(page, name, params, token = 'app') {
    await open(page, cluster.admin(), name, params);
    await fill(page, 'Token', tokens[token]);
    await click(page, 'Open the console');
  }
  const row = (page, table, name) => labelled(page, table).getByRole('row').filter({ has: page.getByText(name, { exact: true }) });
  const first = (page, table) => labelled(page, table).locator('tbody tr:first-child');
  const fact = (page, name) => page.locator(`dt:text-is("${name}") + dd`);

  test('the data page shows the size and requests of each bucket, and follows them', async (page) => {
    for (const key of ['a', 'b', 'c']) await put('sized', key, 'x'.repeat(2048));
    await visit(page, 'data');
    const cells = () => row(page, 'Statistics', 'sized').getByRole('cell').allInnerTexts();
    await eventually('the keys are counted', async () => (await cells())[0] === '3');
    const [, size, reads, writes, errors, limited, p99] = await cells();
    assert.match(size, /^6(\.\d+)? KiB$/);
    assert.deepEqual([reads, Number(writes) > 0, errors, limited], ['0', true, '0', '0']);
    assert.match(p99, / m?s$/);

    await row(page, 'Statistics', 'sized').getByRole('link').click();
    await put('sized', 'd', 'x');
    await see(fact(page, 'Keys'), /^4$/);
    await page.getByRole('link', { name: 'Busiest in the last minute' }).click();
    await see(labelled(page, 'Keys'), 'sized');
    assert.equal(await labelled(page, 'Bucket name').inputValue(), 'sized');
  });

  test('a bucket shows its guard rails and the requests that they refused', async (page) => {
    await configure('guarded', { max_rate: 2, max_bytes: 1 << 20, protected: true });
    await configure('unguarded', { mode: 'lww' });
    await visit(page, 'data', { bucket: 'unguarded' });
    const guardRails = () => Promise.all(['max_rate', 'max_bytes', 'protected'].map((name) => fact(page, name).textContent()));
    assert.deepEqual(await guardRails(), ['none', 'none', 'false']);

    await labelled(page, 'Buckets').getByRole('link', { name: /^guarded/ }).click();
    await see(page, 'max 2 requests/s · max 1 MiB · protected');
    assert.deepEqual(await guardRails(), ['2', '1048576', 'true']);
    await see(fact(page, 'Size'), '0 B (0% of the limit)');
    await eventually('requests are limited', async () => {
      await read('guarded', 'k', 10);
      return Number((await fact(page, 'Limited').innerText()).replaceAll(',', '')) > 0;
    });
    assert.equal(await fact(page, 'Errors').innerText(), '0');
  }, { failures: /429/ });

  test('keys are ranked by requests or bytes, filtered by bucket, and link to their data', async (page) => {
    await put('apart', 'elsewhere', 'v');
    await put('ranked', 'large', 'x'.repeat(100_000));
    await put('ranked', 'frequent', 'tea');
    await read('ranked', 'large', 4);
    await read('ranked', 'frequent', 35);
    await visit(page, 'busiest');
    await row(page, 'Buckets', 'apart').waitFor();
    await row(page, 'Buckets', 'ranked').getByRole('link').click();
    await see(page, /^41 requests with/);
    assert.deepEqual(await labelled(page, 'Buckets').getByRole('rowheader').allInnerTexts(), ['ranked']);
    await see(first(page, 'Keys'), 'frequent');
    assert.match(await first(page, 'Clients').innerText(), /127\.0\.0\.1\s+token app/);

    await page.getByLabel('Rank by').selectOption('bytes');
    await see(first(page, 'Keys'), 'large');
    await page.reload();
    await see(first(page, 'Keys'), 'large');
    await row(page, 'Keys', 'frequent').getByRole('link').click();
    await see(labelled(page, 'Siblings'), 'tea');

    await page.goBack();
    await fill(page, 'Bucket name', 'idle');
    await click(page, 'Filter');
    await see(page, 'No requests in the last minute');
    await page.getByRole('link', { name: 'Show all buckets' }).click();
    await row(page, 'Buckets', 'apart').waitFor();
  });

  test("the console's polling is not counted", async (page) => {
    await put('watched', 'k', 'v');
    await visit(page, 'data', { bucket: 'watched', key: 'k' });
    for (let polls = 0; polls < 2; polls += 1) await page.waitForResponse('**/v1/replicas/**');
    await page.getByRole('link', { name: 'Busiest in the last minute' }).click();
    // The write, and the page's one listing and one read.
    assert.match(await page.getByText(/requests with/).innerText(), /^3 requests/);
  });

  test('a group links to exactly its keys', async (page) => {
    await configure('rooms', { group_by: ':' });
    for (const key of ['room1:a', 'room1:b', 'room10:a']) await put('rooms', key, 'hello');
    await read('rooms', 'room1:a', 20);
    await visit(page, 'busiest', { bucket: 'rooms' });
    await row(page, 'Groups', 'room1').getByRole('link').click();
    const keys = page.locator('.list.keys');
    await see(keys, 'room1:b');
    assert.deepEqual(await keys.locator('code').allTextContents(), ['room1:a', 'room1:b']);
    await fill(page, 'Key or prefix', '');
    await see(keys, 'room10:a');
  });

  test('any key stays text, fits a narrow window and links to its value', async (page) => {
    const shown = [
      ['<img src=x onerror=alert(1)>&key=#', '<img src=x onerror=alert(1)>&key=#'],
      ['a\u202eb\n\x1b[2J', String.raw`a\u{202e}b\u{a}\u{1b}[2J`],
      [Buffer.from([0xff, 0x41]), String.raw`\xffA`],
      ['k'.repeat(1000), `${'k'.repeat(100)}…`],
    ];
    await page.setViewportSize({ width: 380, height: 800 });
    await visit(page, 'data');
    for (const [index, [key, text]] of shown.entries()) {
      await put('odd', key, `value ${index}`);
      await read('odd', key, 20);
      await open(page, cluster.admin(), 'busiest', { bucket: 'odd' });
      const link = labelled(page, 'Keys').getByRole('link', { name: text, exact: true });
      await link.waitFor();
      assert.equal(await page.locator('main img').count(), 0);
      assert.ok(await labelled(page, 'Keys').evaluate((table) => table.scrollWidth === table.clientWidth));
      await link.click();
      await see(labelled(page, 'Siblings'), `value ${index}`);
    }
    await open(page, cluster.admin(), 'data');
    await labelled(page, 'Statistics').waitFor();
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 380);
  });

  test('keys need the read right, and clients the monitor right', async (page) => {
    await read('private', 'anna', 20);
    await visit(page, 'busiest', { bucket: 'private' }, 'monitor');
    await see(labelled(page, 'Keys'), 'Hidden: needs the read right');
    assert.equal(await labelled(page, 'Keys').getByRole('link').count(), 0);
    await see(labelled(page, 'Clients'), 'token app');

    await click(page, 'Forget token');
    await visit(page, 'busiest', {}, 'reader');
    await see(labelled(page, 'Keys'), 'anna');
    await see(page, 'Clients need the monitor right');
    assert.deepEqual(await labelled(page, 'Buckets').getByRole('rowheader').allInnerTexts(), ['private']);
    await fill(page, 'Bucket name', 'ranked');
    await click(page, 'Filter');
    await see(page, 'This token has no right on bucket ranked');
    assert.equal(await page.getByText(/No requests|0 requests/).count(), 0);
  });

  test('overflow, an embedding program and uncounted sizes are named', async (page) => {
    // Two small servers produce none of these.
    const load = { requests: 5, bytes: 5 };
    const by_requests = { keys: [], groups: [], buckets: [{ bucket: '(others)', ...load }], clients: [load] };
    await page.route('**/v1/hot?*', (route) => route.fulfill({ json: { ...load, seconds: 60, incomplete: [], by_requests } }));
    await page.route(/statistics=true/, async (route) => {
      await route.fulfill({ json: { ...(await (await route.fetch()).json()), uncounted: ['n2'] } });
    });
    await put('counted', 'k', 'v');
    await visit(page, 'data');
    await see(page, 'Sizes are too low: n2');
    await open(page, cluster.admin(), 'busiest');
    await see(labelled(page, 'Clients'), 'Embedding program');
    await see(labelled(page, 'Buckets'), 'Other buckets');
    assert.equal(await labelled(page, 'Buckets').getByRole('link').count(), 0);
  });

  test('a member that does not report is named', async (page) => {
    await cluster.kill(2);
    await visit(page, 'busiest');
    await see(page.getByRole('status'), 'No report from n2');
  });
});
