// The console on a node that requires tokens.

import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, before, describe } from 'node:test';
import { browserTests, click, confirm, fill, labelled, open, see } from './browser.js';
import { Cluster, quorate } from './nodes.js';

describe('tokens', () => {
  const cluster = new Cluster();
  const tokens = {};
  const bearer = (name) => ({ Authorization: `Bearer ${tokens[name]}` });
  before(async () => {
    const file = join(cluster.directory, 'tokens');
    const rights = { reader: ['--read=carts', '--monitor'], writer: ['--read=*', '--write=*'] };
    for (const [name, flags] of Object.entries(rights)) {
      tokens[name] = await quorate('token', 'create', name, `--file=${file}`, ...flags);
    }
    await cluster.start(1, '--enable-faults', ...cluster.tokenFlags(file));
    for (const bucket of ['carts', 'secrets']) await cluster.put(bucket, 'anna', 'tea', bearer('writer'));
  });
  after(() => cluster.stop());
  const test = browserTests();
  async function signIn(page, token) {
    await fill(page, 'Token', token);
    await click(page, 'Open the console');
  }

  test(
    'a read-only token reads its bucket and changes nothing',
    async (page) => {
      const urls = [];
      page.on('request', (request) => urls.push(request.url()));
      await open(page, cluster.admin(), 'data', { bucket: 'carts', key: 'anna' });
      await signIn(page, 'wrong');
      await see(page, 'the token is missing, wrong or revoked');
      await signIn(page, tokens.reader);
      await see(labelled(page, 'Replica n1'), 'tea');
      assert.deepEqual(await labelled(page, 'Buckets').locator('span:first-child').allInnerTexts(), ['carts']);
      await click(page, 'Delete');
      await confirm(page, 'Delete');
      await see(page, 'token reader has no write right on bucket carts');
      await open(page, cluster.admin(), 'quorum', { bucket: 'carts', key: 'anna' });
      await click(page, 'Cut n1');
      await see(page, 'token reader has no admin right');
      await open(page, cluster.admin(), 'data', { bucket: 'secrets', key: 'anna' });
      await see(page, 'token reader has no right on bucket secrets');
      assert.equal(await (await cluster.send('GET', '/v1/kv/carts/anna', undefined, bearer('reader'))).text(), 'tea');

      const { cookies, origins } = await page.context().storageState();
      assert.deepEqual([cookies, origins], [[], []]);
      assert.ok(![...urls, page.url()].some((url) => url.includes(tokens.reader)));
      await click(page, 'Forget token');
      await page.reload();
      await see(page, 'This node needs a token');
    },
    { failures: /40[13]/ },
  );

  test(
    'a token without the monitor right still uses its data',
    async (page) => {
      await open(page, cluster.admin(), 'overview');
      await signIn(page, tokens.writer);
      await see(page, 'token writer has no monitor right');
      await page.getByRole('link', { name: 'Try a quorum' }).click();
      await click(page, 'Write');
      await see(labelled(page, 'Replica n1'), 'apple');
    },
    { failures: /403/ },
  );
});
