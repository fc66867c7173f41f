// Checks node-redis's client-side cache with the reader on the first port in the arguments and writers on all three.
import assert from 'node:assert/strict';
import { BasicClientSideCache, createClient } from 'redis';
import { failIfStuck, host, numericArguments, waitUntil } from './harness.js';

failIfStuck();
const urls = numericArguments().map((port) => `redis://${host}:${port}`);
const cache = new BasicClientSideCache();
const reader = await createClient({ url: urls[0], RESP: 3, clientSideCache: cache }).connect();
const writers = await Promise.all(urls.map((url) => createClient({ url }).connect()));

/**
 * Waits until a read returns the value and the client serves it from its cache.
 * @param {() => Promise<unknown>} read
 * @param {string | null} value
 */
async function expectCached(read, value) {
  await waitUntil(`the client has cached ${value}`, async () => {
    const hits = cache.stats().hitCount;
    return (await read()) === value && cache.stats().hitCount === hits + 1;
  });
}

const readText = () => reader.get('tracked:text');
const readField = () => reader.hGet('tracked:hash', 'field');

await expectCached(readText, null);
await expectCached(readField, null);
for (const [index, writer] of writers.entries()) {
  await writer.set('tracked:text', `text ${index}`);
  await expectCached(readText, `text ${index}`);
  await writer.hSet('tracked:hash', 'field', `field ${index}`);
  await expectCached(readField, `field ${index}`);
}

assert.equal(await writers[1].del('tracked:text'), 1);
await expectCached(readText, null);
assert.equal(await writers[2].pExpire('tracked:hash', 1000), 1);
await expectCached(readField, null);

await Promise.all([reader, ...writers].map((client) => client.close()));
