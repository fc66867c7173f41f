// Runs all tests in one process, so that they share a cluster. The faults come last.

import './objects.test.js';
import './retries.test.js';
import './batches.test.js';
import './streams.test.js';
import './transactions.test.js';
import './ensure.test.js';
import './indexes.test.js';
import './explain.test.js';
import './trace.test.js';
import './guard-rails.test.js';
import './load.test.js';
import './load-fallback.test.js';
import './security.test.js';
import './examples.test.js';
import './near-cache.test.js';
import './faults.test.js';

// An orderly exit kills the nodes.
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1));
setTimeout(() => {
  console.error('a test hangs');
  process.exit(1);
}, 1_200_000).unref();
