// Summaries of the response of `/admin/ring`.

import { byName } from './format.js';

/** Counts the partitions that each member owns. */
export function partitionCounts(ring) {
  const counts = new Map(ring.members.map((name) => [name, 0]));
  for (const { owners } of ring.partitions) {
    for (const name of owners) counts.set(name, counts.get(name) + 1);
  }
  return counts;
}

/** Compares the oldest live layout with the newest. Returns the partitions that move, and what each member receives. */
export function movement(ring) {
  const partitions = [];
  const receivers = new Map();
  for (const old of ring.older?.at(-1)?.partitions ?? []) {
    const { owners } = ring.partitions[old.id];
    const gained = owners.filter((name) => !old.owners.includes(name));
    if (gained.length) partitions.push(old.id);
    for (const name of gained) {
      const receiver = receivers.get(name) ?? { name, partitions: 0, from: new Set() };
      receiver.partitions += 1;
      old.owners.filter((former) => !owners.includes(former)).forEach((former) => receiver.from.add(former));
      receivers.set(name, receiver);
    }
  }
  return { partitions, receivers: [...receivers.values()].sort((a, b) => byName(a.name, b.name)) };
}
