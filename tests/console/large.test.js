// Opens a small and a large bucket on one node. With QUORATE_CONSOLE_KEYS, it also compares their times.

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe } from 'node:test';
import { browserTests, fill, labelled, open, see } from './browser.js';
import { Cluster } from './nodes.js';

const KEYS = { small: 60, large: Number(process.env.QUORATE_CONSOLE_KEYS ?? 500) };
const ROUNDS = process.env.QUORATE_CONSOLE_KEYS ? 9 : 1;

const median = (list) => list.sort((a, b) => a - b)[list.length >> 1];

describe('a large bucket', () => {
  const cluster = new Cluster();
  before(async () => {
    await cluster.start(1);
    for (const [bucket, length] of Object.entries(KEYS)) {
      const file = join(cluster.directory, 'keys.csv');
      writeFileSync(file, `id,n\n${Array.from({ length }, (_, n) => `k${String(n).padStart(7, '0')},${n}\n`).join('')}`);
      await cluster.run('import', bucket, file, '--key=id');
    }
  });
  after(() => cluster.stop());
  const test = browserTests();

  /** Loads the page afresh. Returns the milliseconds until it shows the keys, and those of the list request. */
  async function openBucket(page, bucket) {
    await page.goto('about:blank');
    await open(page, cluster.admin(), 'data', { bucket });
    const shownAt = await page.waitForFunction(() => document.querySelectorAll('.list').length === 2 && performance.now());
    const lists = await page.evaluate(() =>
      performance.getEntriesByType('resource').flatMap(({ name, duration }) => (name.includes('/keys') ? [{ name, duration }] : [])),
    );
    assert.deepEqual(lists.map(({ name }) => new URL(name).search), ['?limit=50']);
    assert.equal(await labelled(page, 'Keys').getByRole('link').count(), 50);
    return { page: await shownAt.jsonValue(), 'list request': lists[0].duration };
  }

  test(
    'it opens with the same requests as a small one, and is browsed by page and prefix',
    async (page, context) => {
      const times = { small: [], large: [] };
      for (let round = 0; round < ROUNDS; round += 1) {
        for (const bucket of Object.keys(KEYS)) times[bucket].push(await openBucket(page, bucket));
      }
      for (const part of ROUNDS > 1 ? Object.keys(times.small[0]) : []) {
        const [small, large] = Object.values(times).map((runs) => median(runs.map((run) => run[part])));
        const figures = `${small.toFixed(1)} ms with ${KEYS.small} keys, ${large.toFixed(1)} ms with ${KEYS.large}`;
        context.diagnostic(`${part}, median of ${ROUNDS}: ${figures}, ratio ${(large / small).toFixed(2)}`);
      }
      await page.getByRole('link', { name: 'Next page' }).click();
      await see(page, 'k0000050');
      await fill(page, 'Key or prefix', 'k000012');
      await see(page, 'k0000129');
      assert.equal(await labelled(page, 'Keys').getByRole('link').count(), 10);
    },
    { ports: 2 },
  );
});
