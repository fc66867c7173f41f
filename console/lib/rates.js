// Cluster-wide rates and latencies, computed from two consecutive responses of `/admin/nodes`.

export const sum = (list, select) => list.reduce((total, item) => total + select(item), 0);

/** Returns one point for the charts. A value is `null` if nothing was measured. */
export function ratesBetween(before, after, seconds) {
  // A node that is missing from either response adds nothing, or its whole history would count as one interval's.
  const pairs = after
    .map(({ name, report }) => [before.find((entry) => entry.name === name)?.report, report])
    .filter(([old, now]) => old && now);
  // A restart resets a counter to zero.
  const increase = (select) => sum(pairs, ([old, now]) => select(now) - (select(now) < select(old) ? 0 : select(old)));
  const rate = (select) => increase(select) / seconds;
  const histogram = (kind) =>
    (pairs[0]?.[1][kind].latency ?? []).map(({ le }, index) => ({
      le,
      count: increase((report) => report[kind].latency[index]?.count ?? 0),
    }));
  const sampled = increase((report) => report.sampled_reads);
  return {
    reads: rate((report) => report.reads.total),
    writes: rate((report) => report.writes.total),
    failedReads: rate((report) => report.reads.failed),
    failedWrites: rate((report) => report.writes.failed),
    readP99: quantile(histogram('reads'), 0.99),
    writeP99: quantile(histogram('writes'), 0.99),
    hints: sum(after, (entry) => entry.report?.hints ?? 0),
    repairs: rate((report) => report.read_repairs),
    staleShare: sampled ? increase((report) => report.stale_reads) / sampled : null,
  };
}

/** Estimates a quantile of a cumulative histogram by linear interpolation, as Prometheus does. */
export function quantile(buckets, share) {
  const rank = (buckets.at(-1)?.count ?? 0) * share;
  if (!rank) return null;
  const index = buckets.findIndex((bucket) => bucket.count >= rank);
  const [low, high] = [buckets[index - 1] ?? { le: 0, count: 0 }, buckets[index]];
  return low.le + ((high.le - low.le) * (rank - low.count)) / (high.count - low.count);
}
