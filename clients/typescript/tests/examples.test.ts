// Compiles and runs the examples in the documentation, in the project that has the package installed.

import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';

import { run } from './cluster.js';
import { client, cluster } from './fixtures.js';

const CHECKOUT = process.env.QUORATE_CHECKOUT ?? assert.fail('set QUORATE_CHECKOUT');
const PAGES = {
  readme: 'clients/typescript/README.md',
  guide: 'docs/guides/http-clients.md',
  expiry: 'docs/guides/expiry.md',
};

/** Joins a page's examples into one program, which uses the test cluster and allows for a busy machine. */
function program(page: string): string {
  const blocks = [...readFileSync(join(CHECKOUT, page), 'utf8').matchAll(/^```ts\n(.*?)^```/gms)];
  return blocks
    .map(([, code]) => code)
    .join('\n')
    .replace(/new Client\((.*?)(?:, \{(.*)\})?\)/g, 'new Client($1, { timeoutMs: 30_000, maxAttempts: 100, $2 })')
    .replace(/http:\/\/127\.0\.0\.1:74(\d)0/g, (_, node: string) => cluster.endpoints[+node]!);
}

test('the examples in the README and the guides compile and print the documented output', async () => {
  for (const [name, page] of Object.entries(PAGES)) writeFileSync(`${name}.ts`, program(page));
  const options = ['--strict', '--target', 'es2022', '--module', 'nodenext', '--skipDefaultLibCheck'];
  await run('tsc', [...options, ...Object.keys(PAGES).map((name) => `${name}.ts`)]);
  for (const [name, page] of Object.entries(PAGES)) {
    await client.bucket('carts').delete('ada');
    const expected = [...program(page).matchAll(/\/\/=> (.*)/g)].map(([, line]) => line);
    assert.notDeepEqual(expected, [], page);
    assert.deepEqual((await run(process.execPath, [`${name}.js`])).stdout.trimEnd().split('\n'), expected, page);
  }
});
