// What a bucket's levels guarantee. The rules are those of `src/protocol/quorum/overlap.rs`, for levels not saved yet.

import { sum } from './rates.js';

export const LEVELS = ['one', 'two', 'three', 'quorum', 'all', 'local_one', 'local_quorum', 'each_quorum'];

const majority = (count) => Math.floor(count / 2) + 1;

/** Returns the replicas that a request from region `home` needs in `each` region and in `total`. */
export function need(level, replicas, home = 0) {
  const all = sum(replicas, Number);
  const inRegion = (count, region) => ({ each_quorum: majority(count), ...(region === home && { local_one: 1, local_quorum: majority(count) }) })[level];
  const each = replicas.map((count, region) => inRegion(count, region) ?? 0);
  const total = { any: 0, one: 1, two: 2, three: 3, quorum: majority(all), all }[level] ?? (Number(level) || sum(each, Number));
  return { each, total: Math.min(total, all) };
}

/** Returns where reads and writes share a replica, as in a bucket's `placement.overlap`. */
export function overlapOf({ r, w, sloppy }, replicas) {
  const overlaps = (reader, writer) => {
    const [read, write] = [need(r, replicas, reader), need(w, replicas, writer)];
    return replicas.some((count, at) => read.each[at] + write.each[at] > count) || read.total + write.total > sum(replicas, Number);
  };
  const regions = [...replicas.keys()];
  if (sloppy || !regions.every((region) => overlaps(region, region))) return 'nowhere';
  return regions.every((reader) => regions.every((writer) => overlaps(reader, writer))) ? 'everywhere' : 'in_region';
}

/** Returns how many replicas can be down, whichever they are, before a request at this level fails. */
export function tolerated(level, replicas) {
  const spare = (home) => {
    const { each, total } = need(level, replicas, home);
    return Math.min(sum(replicas, Number) - total, ...replicas.flatMap((count, at) => (each[at] ? count - each[at] : [])));
  };
  return Math.min(...[...replicas.keys()].map(spare));
}
