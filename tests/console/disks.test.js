// Slow and hung disks on the quorum page.

import { after, before, describe } from 'node:test';
import { browserTests, click, labelled, open, see } from './browser.js';
import { Cluster } from './nodes.js';

describe('disk faults', () => {
  const cluster = new Cluster();
  before(() => cluster.start(3, '--enable-faults', '--set=cluster.partitions=64'));
  after(() => cluster.stop());
  const test = browserTests();

  test('a quorum write passes a hung disk, which catches up once it is healed', async (page) => {
    const n3 = labelled(page, 'Replica n3');
    await open(page, cluster.admin(), 'quorum');
    await click(page, 'Slow disk n3');
    await see(n3, 'Disk flushes take 400 ms longer');
    await click(page, 'Hang disk n3');
    await see(n3, 'Disk is hung');
    await click(page, 'Write');
    await Promise.all([see(labelled(page, 'Timeline'), 'counted'), see(labelled(page, 'Replica n2'), 'apple')]);
    await click(page, 'Heal n3');
    await n3.getByText('Disk is hung').waitFor({ state: 'detached' });
    await see(n3, 'apple');
  });
});
