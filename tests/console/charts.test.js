// The reasons that the overview gives for a blank chart.

import { after, before, describe } from 'node:test';
import { browserTests, open, see } from './browser.js';
import { Cluster, eventually } from './nodes.js';

describe('the chart of stale reads', () => {
  const [off, standard, full] = [new Cluster(), new Cluster(), new Cluster()];
  const sample = (share) => `--set=node.staleness.sample=${share}`;
  before(() => Promise.all([off.start(1, sample('0%')), standard.start(1), full.start(2, sample('100%'))]));
  after(() => Promise.all([off, standard, full].map((cluster) => cluster.stop())));
  const test = browserTests();

  test('it says that sampling is off, and how to turn it on', async (page) => {
    await open(page, off.admin(), 'overview');
    await see(page, 'Sampling is off. To turn it on, set node.staleness.sample or run quorate dev --staleness-sample 100%.');
  });

  test('it gives the default share while nothing is sampled', async (page) => {
    await open(page, standard.admin(), 'overview');
    await see(page, 'No samples yet. Nodes check 0.5% of weak reads');
    await see(page, 'For more, raise node.staleness.sample or run');
  });

  test('the first sample replaces the note', async (page) => {
    await open(page, full.admin(), 'overview');
    await see(page, /Nodes check 100% of weak reads/);
    await eventually('the note is gone', async () => {
      await full.send('GET', '/v1/kv/charts/k?r=1');
      return (await page.locator('.plot .note').count()) === 0;
    });
    await page.locator('figure', { hasText: 'Stale reads' }).getByText('0%', { exact: true }).waitFor();
  });
});
