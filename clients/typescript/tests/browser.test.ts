// The package in Chromium, loaded without a bundler.

import assert from 'node:assert/strict';
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import { text as readText } from 'node:stream/consumers';
import { test } from 'node:test';

import { Cluster } from './cluster.js';

const WATCHES = 30;
// A node holds a watch for five seconds, so a write that queues behind 30 of them exceeds its timeout.
const PAGE = `<script type="module">
  async function main() {
    const { Client, text } = await import('/index.js');
    const bucket = new Client(location.hash.slice(1), { timeoutMs: 15_000 }).bucket('pages', text);
    const watches = Array.from({ length: ${WATCHES} }, (_, index) => bucket.watch('key' + index));
    for (const watch of watches) await watch.next();
    const changes = Promise.all(watches.map(async (watch) => (await watch.next()).value.value));
    await new Promise((resolve) => setTimeout(resolve, 1500));
    for (let index = ${WATCHES - 1}; index >= 0; index--) await bucket.put('key' + index, 'é' + index);
    return changes;
  }
  fetch('/result', { method: 'POST', body: JSON.stringify(await main().catch(String)) });
</script>`;

const skip = spawnSync('chromium', ['--version']).status !== 0 && 'needs chromium';

test('watches in a browser starve neither other requests nor each other', { skip, timeout: 300_000 }, async (t) => {
  const site = createServer((request, response) => {
    const path = request.url!;
    if (path === '/') response.writeHead(200, { 'content-type': 'text/html; charset=utf-8' }).end(PAGE);
    else if (/^\/[\w-]+\.js$/.test(path)) {
      const source = readFileSync(new URL(`.${path}`, import.meta.resolve('quorate')));
      response.writeHead(200, { 'content-type': 'text/javascript' }).end(source);
    } else if (path === '/result') void readText(request).then((result) => site.emit('result', result));
    else response.writeHead(404).end();
  });
  await once(site.listen(0, '127.0.0.1'), 'listening');
  t.after(() => site.close().closeAllConnections());
  const origin = `http://127.0.0.1:${(site.address() as AddressInfo).port}`;

  const cluster = await Cluster.create(1);
  cluster.settings = [`node.access.allowed_origins=${origin}`];
  cluster.start(0);
  t.after(() => cluster.kill(0));
  await cluster.waitUntilHealthy();

  const flags = [
    ...['--headless', '--no-sandbox', '--disable-gpu', '--disable-background-networking', '--no-proxy-server'],
    '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1',
    `--user-data-dir=${join(cluster.directory, 'chromium')}`,
  ];
  const browser = spawn('chromium', [...flags, `${origin}/#${cluster.endpoints[0]}`], { stdio: 'ignore' });
  t.after(() => browser.kill());
  const [result] = (await once(site, 'result')) as [string];
  assert.deepEqual(JSON.parse(result), Array.from({ length: WATCHES }, (_, index) => `é${index}`));
});
