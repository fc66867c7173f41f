// The lesson and the overview while an injected fault is active.

import assert from 'node:assert/strict';
import { after, before, describe } from 'node:test';
import { browserTests, click, goTo, labelled, open, see } from './browser.js';
import { Cluster } from './nodes.js';

describe('injected faults', () => {
  const cluster = new Cluster();
  before(() => cluster.start(3, '--enable-faults', '--set=cluster.partitions=64'));
  after(() => cluster.stop());
  const test = browserTests();

  test('the lesson survives other pages and a reload, and notices that its node was healed', async (page) => {
    await open(page, cluster.admin(), 'quorum', { key: 'pear' });
    for (const step of ['Write “apple” with W = all', 'Cut off n3']) await click(page, step);
    await see(page, '2 of 6 done');
    await goTo(page, 'Overview');
    await see(page, 'Nodes up');
    await goTo(page, 'Try a quorum');
    await see(page.locator('summary'), 'apple');
    await click(page, 'Write “banana” with W = quorum');
    await see(page, '3 of 6 done');
    await goTo(page, 'Overview');
    await page.reload();
    await goTo(page, 'Try a quorum');
    await Promise.all([see(page, '3 of 6 done'), see(page, 'playground/pear'), see(labelled(page, 'Replica n3'), 'Cut off')]);

    await click(page, 'Heal n3');
    await see(page, 'n3 is no longer cut off');
    await click(page, 'Start again');
    await see(page, '0 of 6 done');
    await click(page, 'Slow disk n2');
    await see(page, 'First heal n2.');
    await click(page, 'Heal n2');
    await page.getByText('First heal').waitFor({ state: 'detached' });
  });

  const warning = (page, text) => page.locator('.warnings li', { hasText: text });

  for (const [number, kind, what] of [[3, 'cut', 'another node'], [3, 'pause', 'another node'], [1, 'cut', 'its own node']]) {
    test(`after a ${kind} of ${what}, the overview advises only to heal`, async (page, context) => {
      await Promise.all([1, 2, 3].map((each) => cluster.waitUntilReady(each)));
      context.after(() => cluster.inject(number, 'heal'));
      await cluster.inject(number, kind);
      await open(page, cluster.admin(), 'overview');
      await see(warning(page, /n3 at \S+ is down/), 'quorate fault heal');
      if (number === 1) await see(warning(page, 'the layout cannot change'), 'An injected fault causes this');
      assert.doesNotMatch(await labelled(page, 'Warnings').innerText(), /\bstart|force|remove/i);
    });
  }

  test(
    'a stopped node must still be started while another is cut off',
    async (page) => {
      await cluster.kill(3);
      await cluster.inject(2, 'cut');
      await open(page, cluster.admin(), 'overview');
      await see(warning(page, /n2 at \S+ is down/), 'quorate fault heal');
      await see(warning(page, /n3 at \S+ is down/), 'Start the node');
    },
    { failures: /503/ },
  );
});
