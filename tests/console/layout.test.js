// The ring page while buckets change and a node joins.

import assert from 'node:assert/strict';
import { after, before, describe } from 'node:test';
import { browserTests, goTo, labelled, open, see } from './browser.js';
import { Cluster, eventually } from './nodes.js';

describe('a layout change', () => {
  const cluster = new Cluster();
  // With one member, the new owners would have no quorum while the joiner is down, and the join would be aborted at once.
  before(() => cluster.start(2, '--set=cluster.partitions=64', '--set=node.membership.auto_join=false'));
  after(() => cluster.stop());
  const test = browserTests();

  test('a new bucket is reported as created, and only a purged one as emptied', async (page) => {
    const lastChange = async (text, ...command) => {
      await cluster.run('bucket', ...command);
      await page.goto('about:blank');
      await open(page, cluster.admin(), 'ring');
      await page.getByText(`Last change: bucket ${text}`, { exact: true }).waitFor();
    };
    for (const mode of ['linearizable', 'counter']) await lastChange(`${mode} created`, 'set', mode, `mode=${mode}`);
    await lastChange('counter emptied', 'purge', 'counter', '--yes');
    await lastChange('plain configured', 'set', 'plain', 'mode=lww');
  });

  test('the overview shows a node that waits to join, and the ring what moves and then the result', async (page) => {
    await open(page, cluster.admin(), 'overview');
    cluster.startNode(3);
    await see(labelled(page, 'New nodes'), 'quorate layout plan --add n3');
    await goTo(page, 'Ring');
    await see(page, '2 nodes');
    const post = async (path, body) => {
      const headers = { 'Content-Type': 'application/json' };
      const response = await fetch(`${cluster.admin()}${path}`, { method: 'POST', headers, body: JSON.stringify(body) });
      return response.ok ? response.json() : Promise.reject(new Error(await response.text()));
    };
    let plan;
    await eventually('n3 waits to join', async () => (plan = await post('/admin/layout/plans', { add: ['n3'] })));
    // The change cannot finish while the new owner is down.
    await cluster.kill(3);
    await post(`/admin/layout/plans/${plan.id}/commit`, { version: plan.version });
    await see(page, 'Waiting for n3 (down)');
    await see(page.getByRole('row', { name: 'n3' }), 'of 64');
    assert.equal((await page.locator('.ring .moving').getAttribute('d')).match(/M/g).length, 64);

    cluster.startNode(3);
    await see(page, 'Last change: n3 joins');
    await page.locator('.ring .moving[d=""]').waitFor({ state: 'attached' });
  });
});
