// Edits of values and settings while time passes, other clients write, and responses are slow or lost.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { after, before, describe } from 'node:test';
import { browserTests, click, confirm, fill, labelled, open, see } from './browser.js';
import { Cluster, ENVELOPE, eventually } from './nodes.js';

const KINDS = { siblings: 'mode=siblings', lww: 'mode=lww', linearizable: 'mode=linearizable', cache: 'role=cache' };

describe('edits', () => {
  const cluster = new Cluster();
  const origin = createServer((_, response) => response.end('loaded')).unref();
  before(async () => {
    await once(origin.listen(0, '127.0.0.1'), 'listening');
    await cluster.start(1, '--enable-faults', '--set=cluster.partitions=64', `--set=node.origins.allow=127.0.0.1:${origin.address().port}`);
    for (const [bucket, setting] of Object.entries(KINDS)) await cluster.run('bucket', 'set', bucket, setting);
  });
  after(() => cluster.stop());
  const test = browserTests();
  const { siblings, values } = cluster;
  const dialog = (page) => page.getByRole('dialog');
  const saved = (page) => page.getByRole('button', { name: 'Edit' }).waitFor();

  async function visit(page, bucket, key) {
    await page.goto('about:blank');
    await open(page, cluster.admin(), 'data', { bucket, ...(key && { key }) });
  }
  async function draft(page, bucket, key, text) {
    await visit(page, bucket, key);
    await click(page, 'Edit');
    await fill(page, 'Value', text);
  }
  async function save(page) {
    await click(page, 'Save');
    await confirm(page, 'Overwrite');
  }
  const touch = async (path, ttl) => assert.equal((await cluster.send('PATCH', `/v1/kv/${path}?touch=true&ttl=${ttl}`)).status, 204);

  test('an edit keeps a renewal of the TTL, also after the time that the page had read', async (page) => {
    for (const bucket of Object.keys(KINDS)) {
      await cluster.put(bucket, 'renewed', 'old', { 'Quorate-TTL': '1h' });
      // The page gets the key with an expiry time that has already passed.
      const read = await cluster.read(`${bucket}/renewed`);
      read.siblings[0].expires_at = new Date(Date.now() - 1000).toISOString();
      await page.route(`**/v1/kv/${bucket}?*`, (route) => route.fulfill({ json: read }), { times: 1 });
      await draft(page, bucket, 'renewed', 'new');
      await touch(`${bucket}/renewed`, '2h');
      const [{ expires_at }] = await siblings(`${bucket}/renewed`);
      await save(page);
      await saved(page);
      // A cache derives the time from its monotonic clock for each response, so the last digits vary.
      const isRenewed = (now) => Math.abs(new Date(now.expires_at) - new Date(expires_at)) < 1000;
      assert.deepEqual((await siblings(`${bucket}/renewed`)).map((now) => [now.value, isRenewed(now)]), [['new', true]], bucket);
    }
  });

  test('a key of a cache with an origin is edited too', async (page) => {
    await cluster.run('bucket', 'set', 'loaded', 'role=cache', 'ttl=1h', `origin=http://127.0.0.1:${origin.address().port}/{key}`);
    await draft(page, 'loaded', 'k', 'edited');
    await save(page);
    await saved(page);
    assert.deepEqual(await values('loaded/k'), ['edited']);
  });

  test('saving a value that has expired warns, and keeps the draft', async (page) => {
    for (const bucket of Object.keys(KINDS)) {
      // One of the values is permanent when the page reads it.
      await cluster.put(bucket, 'expired', 'old', { 'Content-Type': 'a/b', ...(bucket !== 'siblings' && { 'Quorate-TTL': '1h' }) });
      await draft(page, bucket, 'expired', 'new');
      await touch(`${bucket}/expired`, '1ms');
      await eventually('the value has expired', async () => (await values(`${bucket}/expired`)).length === 0);
      await save(page);
      await see(page.getByRole('alert'), 'The value has expired');
      assert.equal(await labelled(page, 'Value').inputValue(), 'new');

      await click(page, 'Read again');
      await labelled(page, 'Siblings').waitFor({ state: 'detached' });
      await fill(page, 'TTL, such as 90s or never', '1h');
      await click(page, 'Save');
      await saved(page);
      assert.deepEqual((await siblings(`${bucket}/expired`)).map((now) => [now.value, now.content_type]), [['new', 'a/b']], bucket);
    }
  });

  test('the dialog names the sibling to keep, and one that has expired costs no other', async (page) => {
    await cluster.put('siblings', 'two', 'permanent');
    // The page is shown an earlier read, so that the short TTL need not outlast its loading.
    const read = await (await cluster.send('PUT', '/v1/kv/siblings/two?ttl=2s&return=body', 'brief', ENVELOPE)).json();
    await eventually('the sibling has expired', async () => (await values('siblings/two')).length === 1);
    await page.route('**/v1/kv/siblings?*', (route) => route.fulfill({ json: read }), { times: 1 });
    await visit(page, 'siblings', 'two');
    await click(labelled(page, 'Siblings').getByRole('listitem').filter({ hasText: 'brief' }), 'Keep this one');
    assert.match(await dialog(page).innerText(), /keeps “brief”.* removes 1 other sibling.*That sibling expires/s);
    await confirm(page, 'Resolve');
    await see(page.getByRole('alert'), 'That sibling has expired');
    assert.deepEqual(await values('siblings/two'), ['permanent']);
  });

  test("creating a key in an lww bucket keeps a rival's value", async (page) => {
    await visit(page, 'lww', 'created');
    await click(page, 'Create');
    await fill(page, 'Value', 'mine');
    await cluster.put('lww', 'created', 'rival');
    await click(page, 'Save');
    await see(page.getByRole('alert'), 'created exists');
    assert.deepEqual(await values('lww/created'), ['rival']);
  });

  test('the editor is busy while a save is slow', async (page) => {
    await cluster.put('siblings', 'slow', 'old');
    await draft(page, 'siblings', 'slow', 'first');
    const held = new Promise((resolve) => page.route('**/v1/batch', resolve, { times: 1 }));
    await save(page);
    const request = await held;
    assert.ok(await page.getByRole('button', { name: 'Saving…' }).isDisabled());
    await labelled(page, 'Value').pressSequentially('second');
    assert.equal(await labelled(page, 'Value').inputValue(), 'first');
    await request.continue();
    await saved(page);
    assert.deepEqual(await values('siblings/slow'), ['first']);
  });

  const loseResponse = (page) => page.route('**/v1/batch', (route) => route.fetch().then(() => route.abort()), { times: 1 });

  test('saving again after a lost response leaves one value', async (page) => {
    for (const [bucket, again] of [['siblings', 'first'], ['siblings', 'second'], ['linearizable', 'second']]) {
      const key = `lost-${again}`;
      await cluster.put(bucket, key, 'old');
      await draft(page, bucket, key, 'first');
      await loseResponse(page);
      await save(page);
      await see(page, 'The outcome is unknown');
      await fill(page, 'Value', again);
      await save(page);
      await saved(page);
      assert.deepEqual(await values(`${bucket}/${key}`), [again]);
    }

    await page.getByRole('link', { name: 'Add a key' }).click();
    await fill(page, 'Name', 'added');
    await fill(page, 'Value', 'once');
    await loseResponse(page);
    await click(page, 'Save');
    await see(page, 'The outcome is unknown');
    await click(page, 'Save');
    await see(labelled(page, 'Siblings'), 'once');
  }, { failures: /ERR_FAILED/ });

  test('a first save that arrives after the second adds no sibling', async (page) => {
    await cluster.put('siblings', 'late', 'old');
    await draft(page, 'siblings', 'late', 'new');
    let late;
    await page.route('**/v1/batch', (route) => {
      late = route.request().postData();
      return route.abort();
    }, { times: 1 });
    await save(page);
    await see(page, 'The outcome is unknown');
    await save(page);
    await saved(page);
    assert.ok((await cluster.send('POST', '/v1/batch', late, { 'Content-Type': 'application/json' })).ok);
    assert.deepEqual(await values('siblings/late'), ['new']);
  }, { failures: /ERR_FAILED/ });

  test('a value that would leave an index gets a warning', async (page) => {
    await cluster.put('orders', 'k', '{"status":"open","items":[{"sku":1}]}');
    for (const index of [['by-status', '/status'], ['by-sku', '/items/*/sku'], ['unused', '/other']]) await cluster.run('index', 'create', 'orders', ...index);
    await draft(page, 'orders', 'k', '');
    for (const [text, warnings] of [
      ['{"status":"open",', ['by-sku will not find this value, because it is not valid JSON', 'by-status will not find this value, because it is not valid JSON']],
      ['{"status":{},"items":[{"sku":2}]}', ['by-status will not find this value, because it has no usable /status']],
      ['{"status":null,"items":[{"sku":2}]}', []],
    ]) {
      await fill(page, 'Value', text);
      await click(page, 'Save');
      assert.deepEqual([...(await dialog(page).innerText()).matchAll(/index (.*?)\./g)].map(([, warning]) => warning).sort(), warnings);
      await confirm(page, 'Cancel');
    }
  });

  test("the dialog of a delete says what becomes of another client's write", async (page) => {
    for (const [bucket, promise, left] of [
      ['siblings', 'Whatever another client has written since you read the key stays', ['rival']],
      ['lww', 'It also removes any value that another client has written', []],
      ['linearizable', 'this fails and changes nothing', ['rival']],
    ]) {
      await cluster.put(bucket, 'deleted', 'old');
      await visit(page, bucket, 'deleted');
      await saved(page);
      await cluster.put(bucket, 'deleted', 'rival');
      await click(page, 'Delete');
      await see(dialog(page), promise);
      await Promise.all([page.waitForResponse('**/v1/batch'), confirm(page, 'Delete')]);
      assert.deepEqual((await values(`${bucket}/deleted`)).filter(Boolean), left);
    }
  });

  test("a bucket's settings follow other clients, and the form changes only what was typed", async (page) => {
    const stored = async (bucket) => {
      const all = Object.entries(await (await cluster.send('GET', `/v1/buckets/${bucket}`)).json());
      return Object.fromEntries(all.filter(([name]) => !['etag', 'layout', 'waits_for', 'configured'].includes(name)));
    };
    const edit = async (bucket) => {
      await visit(page, bucket);
      await page.getByText('Settings', { exact: true }).click();
      await click(page, 'Change settings');
    };
    const submit = async () => {
      await click(page, 'Save settings');
      await page.getByRole('button', { name: 'Change settings' }).waitFor();
    };
    await cluster.run('bucket', 'set', 'tuned', 'mode=lww', 'n=2', 'group_by=/', 'sloppy=true', 'max_siblings=7', 'max_rate=900', 'protected=true');
    await edit('tuned');
    await page.getByRole('combobox', { name: 'r', exact: true }).selectOption('one');
    await fill(page, 'ttl', '90s');
    await fill(page, 'max_rate', '');
    await fill(page, 'max_value', 'much');
    await cluster.run('bucket', 'set', 'tuned', 'w=all');
    await see(page, 'W all');
    const { max_rate, ...others } = await stored('tuned');
    await click(page, 'Save settings');
    await see(page.getByRole('alert'), 'max_value must be a whole number');
    await fill(page, 'max_value', '64KiB');
    await submit();
    assert.equal(max_rate, 900);
    assert.deepEqual(await stored('tuned'), { ...others, r: 'one', ttl: '90s', max_value: 65_536, defaults: ['blind_writes', 'max_object'] });

    await cluster.put('plain', 'k', 'v');
    for (const bucket of ['plain', 'linearizable', 'cache']) {
      const earlier = await stored(bucket);
      await edit(bucket);
      await fill(page, 'ttl', '3h');
      await submit();
      assert.deepEqual(await stored(bucket), { ...earlier, ttl: '3h' });
    }
    assert.deepEqual(await values('plain/k'), ['v']);

    await edit('linearizable');
    await see(page, 'A read sees every write');
    await page.getByRole('combobox', { name: 'r', exact: true }).selectOption('local_one');
    await see(page, 'A read can miss an acknowledged write');
    assert.equal(await page.getByRole('combobox', { name: 'w', exact: true }).count(), 0);
  });
});
