// The arithmetic behind the charts.

import assert from 'node:assert/strict';
import { it } from 'node:test';
import { quantile, ratesBetween } from '../../console/lib/rates.js';

function entry(name, total) {
  const reads = { total, failed: 0, latency: [{ le: 1, count: total }] };
  return { name, report: { reads, writes: reads, hints: 2, read_repairs: 0, sampled_reads: 0, stale_reads: 0 } };
}

it('a restart, a lost report and a returning node cause no spike', () => {
  const before = [entry('steady', 100), entry('restarted', 900), entry('lost', 500), { name: 'returned' }];
  const after = [entry('steady', 120), entry('restarted', 6), { name: 'lost' }, entry('returned', 7000)];
  const { reads, hints, staleShare } = ratesBetween(before, after, 2);
  assert.deepEqual({ reads, hints, staleShare }, { reads: 13, hints: 6, staleShare: null });
});

it('a quantile is interpolated within its bucket', () => {
  const buckets = [{ le: 1, count: 50 }, { le: 2, count: 50 }, { le: 4, count: 100 }];
  assert.deepEqual([0.25, 0.5, 0.75].map((share) => quantile(buckets, share)), [0.5, 1, 3]);
  assert.equal(quantile([{ le: 1, count: 0 }], 0.99), null);
});
