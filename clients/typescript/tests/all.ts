// Runs the tests of a tier in one process, so that they share a cluster.
//
// usage: all.js basic | extended | all

import { readdirSync } from 'node:fs';

const BASIC = ['objects.test.js'];
/** These tests stop nodes of the shared cluster. */
const LAST = ['near-cache.test.js', 'faults.test.js'];

// An orderly exit kills the nodes.
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1));
setTimeout(() => {
  console.error('a test hangs');
  process.exit(1);
}, 1_200_000).unref();

const tier = process.argv[2] ?? 'all';
const files = readdirSync(new URL('.', import.meta.url))
  .filter((name) => name.endsWith('.test.js'))
  .filter((name) => tier === 'all' || BASIC.includes(name) === (tier === 'basic'))
  .sort((a, b) => LAST.indexOf(a) - LAST.indexOf(b));
for (const file of files) await import(`./${file}`);
