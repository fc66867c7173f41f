// The console on a node that requires tokens.

import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, before, describe } from 'node:test';
import { browserTests, click, confirm, fill, goTo, labelled, open, see } from './browser.js';
import { Cluster, quorate } from './nodes.js';

describe('tokens', () => {
  const cluster = new Cluster();
  const tokens = {};
  const file = join(cluster.directory, 'tokens');
  const bearer = (name) => ({ Authorization: `Bearer ${tokens[name]}` });
  before(async () => {
    const rights = { reader: ['--read=carts', '--monitor'], writer: ['--read=*', '--write=*'], shop: ['--read=carts', '--write=carts'] };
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
    'a read-only token reads its bucket, and is offered no change',
    async (page) => {
      const urls = [];
      page.on('request', (request) => urls.push(request.url()));
      await open(page, cluster.admin(), 'data', { bucket: 'carts', key: 'anna' });
      await signIn(page, 'wrong');
      await see(page, 'the token is missing, wrong or revoked');
      await signIn(page, tokens.reader);
      await see(labelled(page, 'Replica n1'), 'tea');
      assert.deepEqual(await labelled(page, 'Buckets').locator('span:first-child').allInnerTexts(), ['carts']);
      await see(page, 'This token may only read this bucket');
      await page.getByText('Settings', { exact: true }).click();
      assert.equal(await page.getByText(/^(Edit|Delete|Add a key|Change settings)$/).count(), 0);
      await open(page, cluster.admin(), 'quorum', { bucket: 'carts', key: 'anna' });
      await Promise.all([see(labelled(page, 'Replica n1'), 'tea'), see(page, 'They need the admin right')]);
      assert.deepEqual(await page.locator('main button:enabled').allInnerTexts(), ['Read']);
      await open(page, cluster.admin(), 'data', { bucket: 'secrets', key: 'anna' });
      await see(page, 'token reader has no right on bucket secrets');

      const { cookies, origins } = await page.context().storageState();
      assert.deepEqual([cookies, origins], [[], []]);
      assert.ok(![...urls, page.url()].some((url) => url.includes(tokens.reader)));
      await click(page, 'Forget token');
      await page.reload();
      await see(page, 'This node needs a token');
    },
    { failures: /40[13]/ },
  );

  test('a token for one bucket lands on its data, and is never refused', async (page) => {
    await page.goto(`${cluster.admin()}/console/`);
    await signIn(page, tokens.shop);
    await see(labelled(page, 'Buckets'), 'carts');
    assert.deepEqual(await page.getByRole('navigation').getByRole('link').allInnerTexts(), ['Data', 'Busiest', 'Try a quorum']);
    await goTo(page, 'Try a quorum');
    await click(page, 'Write');
    await confirm(page, 'Overwrite');
    await see(labelled(page, 'Replica n1'), 'apple');
  });

  test(
    'a revoked token returns to the form, and the next one continues the draft',
    async (page) => {
      await open(page, cluster.admin(), 'data', { bucket: 'carts', key: 'anna' });
      await signIn(page, tokens.shop);
      await click(page, 'Edit');
      await fill(page, 'Value', 'coffee');
      await quorate('token', 'revoke', 'shop', `--file=${file}`);
      cluster.reload();
      await see(page, 'The node no longer accepts your token');
      assert.equal(await labelled(page, 'Value').isVisible(), false);

      await signIn(page, tokens.writer);
      await click(page, 'Save');
      await confirm(page, 'Overwrite');
      await see(labelled(page, 'Replica n1'), 'coffee');
    },
    { failures: /401/ },
  );
});
