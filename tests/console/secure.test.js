// The pages on three nodes in two regions, with TLS and tokens.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe } from 'node:test';
import { browserTests, click, confirm, fill, goTo, labelled, open, see } from './browser.js';
import { Cluster, quorate } from './nodes.js';

describe('TLS and tokens in two regions', () => {
  const cluster = new Cluster();
  const file = (name) => join(cluster.directory, name);
  before(async () => {
    await quorate('credentials', 'n1', 'n2', 'n3', `--dir=${cluster.directory}`);
    cluster.ca = readFileSync(file('ca.crt'));
    cluster.flagsOf = (number) => [
      `--region=${number < 3 ? 'eu' : 'us'}`,
      `--set=node.tls.cert_file=${file(`n${number}.crt`)}`,
      `--set=node.tls.key_file=${file(`n${number}.key`)}`,
    ];
    await cluster.start(3, '--set=cluster.partitions=64', `--set=node.tls.ca_file=${file('ca.crt')}`, ...cluster.tokenFlags(file('tokens')));
  });
  after(() => cluster.stop());
  const test = browserTests();
  const run = (...args) => cluster.run(...args, `--ca-file=${file('ca.crt')}`, `--token-file=${file('ops.token')}`);
  async function visit(page, name, params) {
    await open(page, cluster.admin(3), name, params);
    await fill(page, 'Token', readFileSync(file('ops.token'), 'utf8').trim());
    await click(page, 'Open the console');
  }

  test('every page works', async (page) => {
    await visit(page, 'overview');
    await Promise.all([see(page, 'Region eu'), see(page, 'Region us'), see(page, '2 regions, 3 zones'), see(labelled(page, 'n1'), /data$/)]);
    await goTo(page, 'Try a quorum');
    await page.getByRole('combobox', { name: 'W', exact: true }).selectOption('all');
    await click(page, 'Write');
    await see(page.locator('.request'), '3 of 3 replicas answered');
    await click(page, 'Read');
    await see(page.locator('summary'), /Read .*“apple”\s*ok/s);
    await goTo(page, 'Ring');
    await fill(page, 'Key', 'fruit');
    await see(labelled(page, 'Replicas'), 'us / z3');
    await page.getByRole('link', { name: 'Open this key' }).click();
    await click(page, 'Edit');
    await fill(page, 'Value', 'pear');
    await click(page, 'Save');
    await confirm(page, 'Overwrite');
    await Promise.all([1, 2, 3].map((number) => see(labelled(page, `Replica n${number}`), 'pear')));
    assert.equal(await run('get', 'playground', 'fruit'), 'pear');
    await goTo(page, 'Busiest');
    await see(labelled(page, 'Clients'), 'token ops');
  });

  test('the form shows what the levels guarantee, as the node does once they are saved', async (page) => {
    await visit(page, 'data', { bucket: 'tuned' });
    await page.getByText('Settings', { exact: true }).click();
    for (const [r, w, promise, down, saved] of [
      ['one', 'quorum', 'A read can miss an acknowledged write', /any 2 replicas down.*any 1 replica down/, 'do not overlap'],
      ['local_quorum', 'local_quorum', "can miss another region's", /reads can fail with one/, 'overlap in one region only'],
      ['local_one', 'each_quorum', 'A read sees every write', /writes can fail with one/, 'overlap'],
    ]) {
      await click(page, 'Change settings');
      for (const [name, level] of Object.entries({ r, w })) await page.getByRole('combobox', { name, exact: true }).selectOption(level);
      await Promise.all([promise, down].map((text) => see(labelled(page, 'Change settings'), text)));
      await click(page, 'Save settings');
      await see(page, new RegExp(`R ${r} · W ${w} · R and W ${saved}$`));
    }
  });
});
