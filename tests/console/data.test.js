// The data page on one node.

import assert from 'node:assert/strict';
import { after, before, describe } from 'node:test';
import { browserTests, click, confirm, fill, goTo, labelled, open, see } from './browser.js';
import { Cluster, eventually } from './nodes.js';

describe('the data page', () => {
  const cluster = new Cluster();
  before(() => cluster.start(1, '--enable-faults', '--set=cluster.partitions=64'));
  after(() => cluster.stop());
  const test = browserTests();
  const visit = (page, params) => open(page, cluster.admin(), 'data', params);
  const stored = async (path) => (await cluster.send('GET', `/v1/kv/${path}`)).text();

  test('JSON is shown indented with its exact numbers and keys, or as stored', async (page) => {
    const text = '{"id":9007199254740993,"id":"<u>"}';
    await cluster.put('json', 'shown', text);
    await visit(page, { bucket: 'json', key: 'shown' });
    const value = labelled(page, 'Siblings').locator('.value');
    assert.equal(await value.textContent(), '{\n  "id": 9007199254740993,\n  "id": "<u>"\n}');
    await labelled(page, 'Format JSON').uncheck();
    assert.equal(await value.textContent(), text);
  });

  test('an edit changes only the bytes that were edited', async (page) => {
    const texts = {
      compact: String.raw`{"id":9007199254740993,"a":1.10,"a":"\u0041 b","drink":"tea"}`,
      spaced: '{ "id" :\t9007199254740993, "drink": "tea" }\n',
      windows: '{\r\n "drink": "tea"\r\n}\r\n',
      mixed: 'a\r\nb\nc\r',
    };
    for (const [key, text] of Object.entries(texts)) {
      await cluster.put('json', key, text);
      await visit(page, { bucket: 'json', key });
      await see(page.locator('.detail h2'), key);
      await click(page, 'Edit');
      const shown = await labelled(page, 'Value').inputValue();
      if (key === 'compact') assert.match(shown, /^\{\n {2}"id": 9007199254740993,\n/);
      await fill(page, 'Value', shown.replace('tea', 'milk'));
      await click(page, 'Save');
      await confirm(page, 'Overwrite');
      await page.getByRole('button', { name: 'Edit' }).waitFor();
      assert.equal(await stored(`json/${key}`), text.replace('tea', 'milk'));
    }
  });

  test('an index is queried by strings and exact numbers, in both directions and in pages', async (page) => {
    const id = (number) => 2n ** 63n + BigInt(number);
    const odd = '<u>a +b"term":[1]';
    for (let at = 0; at < 52; at += 1) await cluster.put('indexed', `k${at}`, `{"status":"open","id":${id(at)}}`);
    await cluster.put('indexed', odd, JSON.stringify({ status: odd, id: null }));
    await cluster.run('index', 'create', 'indexed', 'by-status', '/status', '/id', '--wait');
    const terms = labelled(page, 'Keys').locator('.term');
    const expectTerms = async (...expected) => {
      await see(labelled(page, 'Keys').locator(`li:first-child:nth-last-child(${expected.length})`), expected[0]);
      assert.deepEqual(await terms.allTextContents(), expected);
    };
    const expectOpen = (...numbers) => expectTerms(...numbers.map((number) => `["open",${id(number)}]`));

    await visit(page, { bucket: 'indexed', start: 'z' });
    await page.getByRole('combobox', { name: 'Index' }).selectOption('by-status');
    await see(labelled(page, 'State of the index'), /^ready$/);
    await fill(page, '/status equals', 'open');
    await click(page, 'Query');
    await expectOpen(...Array(50).keys());
    await page.getByRole('link', { name: 'Next page' }).click();
    await expectOpen(50, 51);
    await fill(page, '/id from', `${id(1)}`);
    await fill(page, '/id below', `${id(3)}`);
    await click(page, 'Query');
    await labelled(page, 'Highest first').check();
    await expectOpen(2, 1);
    await terms.first().click();
    await page.reload();
    await see(page.locator('.detail h2'), 'k2');
    await expectOpen(2, 1);
    await fill(page, '/status equals', odd);
    await fill(page, '/id equals', 'null');
    await click(page, 'Query');
    await expectTerms(JSON.stringify([odd, null]));
  });

  test('an index shows its progress, and a query passes over empty pages', async (page) => {
    const members = [{ node: 'n1', state: 'building', percent: 40 }];
    const index = { name: 'i', fields: ['/a'], scope: 'bucket', ready: false, members };
    await page.route(/\/sparse\/indexes/, (route) => route.fulfill({ json: { indexes: [index] } }));
    await page.route(/\/sparse\/keys/, (route) => route.fulfill({ json: { keys: [], cursor: 'next' } }));
    await page.route(/cursor=next/, (route) => route.fulfill({ json: { keys: [{ key: 'k', term: [7] }], cursor: null } }));
    await visit(page, { bucket: 'sparse', index: 'i' });
    assert.match(await labelled(page, 'State of the index').innerText(), /not ready\s+n1: 40%/);
    assert.equal(await page.locator('.term').textContent(), '[7]');
  });

  test('the keys of a group are listed between bounds and in reverse', async (page) => {
    await cluster.run('bucket', 'set', 'rooms', 'group_by=/');
    for (const key of ['a/1', 'a/2', 'a/3', 'b/1']) await cluster.put('rooms', key, 'hello');
    await visit(page, { bucket: 'rooms', prefix: 'a/' });
    await page.getByText('grouped by /').waitFor();
    await page.getByText('Range', { exact: true }).click();
    await fill(page, 'From', 'a/2');
    await click(page, 'Apply');
    await labelled(page, 'Highest first').check();
    await see(labelled(page, 'Keys').locator('li:first-child'), 'a/3');
    assert.deepEqual(await labelled(page, 'Keys').locator('code').allTextContents(), ['a/3', 'a/2']);
  });

  test('a bucket shows its settings, and a cache its source', async (page) => {
    await cluster.run('bucket', 'set', 'tuned', 'mode=lww', 'ttl=1h', 'max_siblings=7');
    await cluster.run('bucket', 'set', 'front', 'role=cache', 'backing=tuned');
    for (const [bucket, expected] of [
      ['tuned', { mode: 'lww', ttl: '1h', max_siblings: '7', r: 'quorum (default)', changes: 'false' }],
      ['front', { role: 'cache', backing: 'tuned' }],
    ]) {
      await visit(page, { bucket });
      await see(page.getByRole('heading'), bucket);
      await page.getByText('Settings', { exact: true }).click();
      for (const [name, value] of Object.entries(expected)) {
        assert.equal(await page.locator(`dt:text-is("${name}") + dd`).innerText(), value);
      }
    }
  });

  async function startDraft(page, bucket) {
    for (const key of ['a', 'b']) await cluster.put(bucket, key, key);
    await visit(page, { bucket });
    await labelled(page, 'Keys').getByRole('link', { name: 'a' }).click();
    await click(page, 'Edit');
    await fill(page, 'Value', 'draft');
  }

  test('every way out of a draft asks first, and declining keeps the draft and the address', async (page) => {
    await cluster.put('elsewhere', 'k', 'v');
    await startDraft(page, 'drafts');
    const address = page.url();
    const otherKey = () => labelled(page, 'Keys').getByRole('link', { name: 'b' }).click();
    for (const leave of [
      otherKey,
      () => page.getByRole('link', { name: 'elsewhere' }).click(),
      () => goTo(page, 'Ring'),
      () => page.evaluate(() => history.back()),
      () => click(page, 'Cancel'),
    ]) {
      await leave();
      await see(page.getByRole('dialog'), 'Discard your draft?');
      await confirm(page, 'Cancel');
      await page.waitForURL(address);
      assert.equal(await labelled(page, 'Value').inputValue(), 'draft');
    }
    const prompt = page.waitForEvent('dialog').then((dialog) => dialog.dismiss().then(() => dialog.type()));
    await page.evaluate(() => location.reload());
    assert.equal(await prompt, 'beforeunload');
    assert.equal(await labelled(page, 'Value').inputValue(), 'draft');

    await otherKey();
    await confirm(page, 'Discard');
    await see(page.locator('.detail h2 code'), 'b');
    // Neither a discarded draft nor an untouched editor is worth a question.
    await click(page, 'Edit');
    await goTo(page, 'Ring');
    await see(page, 'Partitions per node');
    assert.equal(await stored('drafts/a'), 'a');
  });

  test(
    'a draft survives filtering the keys and a failed read, and saving ends it',
    async (page) => {
      await startDraft(page, 'kept');
      await fill(page, 'Key or prefix', 'b');
      await labelled(page, 'Keys').getByRole('link', { name: 'a' }).waitFor({ state: 'detached' });
      await page.route(/\/v1\/kv\/kept/, (route) => route.fulfill({ status: 500 }), { times: 1 });
      await click(page, 'Read again');
      await see(page.getByRole('alert'), 'HTTP 500');
      await click(page, 'Save');
      await confirm(page, 'Overwrite');
      await see(labelled(page, 'Siblings'), 'draft');
      await goTo(page, 'Ring');
      await see(page, 'Partitions per node');
    },
    { failures: /500/ },
  );

  const addKey = (page) => page.getByRole('link', { name: 'Add a key' }).click();

  test('a write that the browser may have sent twice is not reported as refused', async (page) => {
    const statuses = [];
    await page.route('**/v1/batch', async (route) => {
      // The first copy applies, the second is recognised, and a node that is stopping refuses the third.
      const responses = [await route.fetch(), await route.fetch()];
      for (const response of responses) statuses.push((await response.json()).results[0].status);
      const error = { title: 'Not serving', detail: 'this node is stopping' };
      await route.fulfill({ response: responses[1], json: { results: [{ status: 503, outcome: 'not_applied', error }] } });
    });
    await cluster.run('bucket', 'set', 'repeated', 'mode=linearizable');
    await visit(page, { bucket: 'repeated' });
    await see(page.getByRole('heading'), 'repeated');
    await addKey(page);
    await fill(page, 'Name', 'k');
    await fill(page, 'Value', '7');
    await click(page, 'Save');
    await see(page, 'The outcome is unknown');
    assert.deepEqual([statuses, await stored('repeated/k')], [[204, 204], '7']);
  });

  test('a key is added to every kind of bucket', async (page) => {
    const key = '<u>a/b &c';
    for (const setting of ['mode=siblings', 'mode=lww', 'mode=linearizable', 'role=cache', 'mode=counter']) {
      const bucket = setting.replace('=', '-');
      const [field, text, action] = bucket === 'mode-counter' ? ['Change, as JSON', '{"increment": 7}', 'Apply'] : ['Value', '7', 'Save'];
      await cluster.run('bucket', 'set', bucket, setting);
      await visit(page, { bucket });
      await see(page.getByRole('heading'), bucket);
      await addKey(page);
      await fill(page, 'Name', key);
      await fill(page, field, text);
      await click(page, action);
      await see(labelled(page, 'Siblings'), /^7$/);
      await see(labelled(page, 'Keys'), key);
      assert.equal(await stored(`${bucket}/${encodeURIComponent(key)}`), '7');
    }
  });

  test('adding a key needs a new name, and its draft is guarded', async (page) => {
    await cluster.put('taken', 'k', 'old');
    await visit(page, { bucket: 'taken' });
    await addKey(page);
    await click(page, 'Save');
    await see(page.getByRole('alert'), 'Give the key a name');
    await fill(page, 'Name', 'k');
    await click(page, 'Save');
    await see(page.getByRole('alert'), 'k exists');
    await click(page, 'Cancel');
    await confirm(page, 'Discard');
    await see(page, 'Choose a key');
    assert.equal(await stored('taken/k'), 'old');
  });

  test('a prefix is what was typed, at any speed', async (page) => {
    await cluster.put('typed', 'order/04242', 'v');
    await visit(page, { bucket: 'typed' });
    await labelled(page, 'Key or prefix').focus();
    // The worst moment for each key is just after the previous one has reached the address.
    await page.evaluate(async () => {
      const input = document.activeElement;
      for (const key of 'order/04242') {
        input.value += key;
        input.dispatchEvent(new Event('input'));
        await new Promise((resolve) => {
          addEventListener('hashchange', () => setTimeout(resolve), { once: true });
          // A key that was lost never reaches it.
          setTimeout(resolve, 1000);
        });
      }
    });
    assert.equal(await labelled(page, 'Key or prefix').inputValue(), 'order/04242');
    await see(labelled(page, 'Keys'), 'order/04242');
  });

  test("a clicked key's value is on the screen", async (page) => {
    await Promise.all(Array.from({ length: 30 }, (_, n) => cluster.put('seen', `k${10 + n}`, `value ${10 + n}`)));
    for (const [width, number] of [[1280, 39], [1000, 38], [380, 37]]) {
      await page.setViewportSize({ width, height: 600 });
      await visit(page, { bucket: 'seen' });
      await page.getByRole('link', { name: `k${number}` }).click();
      const value = labelled(page, 'Siblings').getByText(`value ${number}`);
      await eventually(`the value is visible at width ${width}`, async () => {
        const { y, height } = await value.boundingBox();
        return y >= 0 && y + height <= 600;
      });
    }
  });

  test('a cache lists its keys by prefix and by page', async (page) => {
    await cluster.run('bucket', 'set', 'hot', 'role=cache');
    await Promise.all(Array.from({ length: 60 }, (_, n) => cluster.put('hot', `k${100 + n}`, `v${n}`)));
    await visit(page, { bucket: 'hot' });
    await page.getByRole('link', { name: 'Next page' }).click();
    await page.getByRole('link', { name: 'k159' }).click();
    await see(labelled(page, 'Siblings'), 'v59');
    await fill(page, 'Key or prefix', 'k12');
    await see(labelled(page, 'Keys'), 'k120');
    assert.equal(await labelled(page, 'Keys').getByRole('link').count(), 10);
  });
});
