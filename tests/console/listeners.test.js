// The console on nodes without tokens that are not part of a local test cluster.

import assert from 'node:assert/strict';
import { after, before, describe } from 'node:test';
import { browserTests, click, fill, labelled, open, see } from './browser.js';
import { Cluster } from './nodes.js';

describe('other listeners', () => {
  const [plain, faulty] = [new Cluster(), new Cluster()];
  before(() => Promise.all([plain.start(1), faulty.start(1, '--enable-faults')]));
  after(() => Promise.all([plain.stop(), faulty.stop()]));
  const test = browserTests();

  test(
    'without tokens and faults, data goes only through the client port',
    async (page) => {
      const origins = new Set();
      page.on('request', (request) => request.url().includes('/v1/') && origins.add(new URL(request.url()).origin));
      await open(page, plain.admin(), 'data', { bucket: 'carts', key: 'anna' });
      await click(page, 'Create');
      await fill(page, 'Value', 'tea');
      await click(page, 'Save');
      await see(labelled(page, 'Replica n1'), 'tea');
      await page.getByRole('link', { name: 'Try a quorum' }).click();
      await see(page, 'Fault injection is disabled');
      await click(page, 'Write');
      await see(labelled(page, 'Timeline'), 'counted');
      assert.deepEqual([...origins], [plain.client()]);
    },
    { ports: 2 },
  );

  test('without the relay, the page controls the faults of its own node', async (page) => {
    // A node refuses to relay if it listens beyond loopback, which no test may do.
    await page.route('**/console/access.json', async (route) => {
      const access = await (await route.fetch()).json();
      await route.fulfill({ json: { ...access, relay_refusal: 'the nodes do not listen on loopback' } });
    });
    await open(page, faulty.admin(), 'quorum');
    await see(page, 'Faults on n1');
    const response = page.waitForResponse(`${faulty.admin()}/admin/faults`);
    await click(page, 'Heal n1');
    assert.equal((await response).status(), 200);
  });
});
