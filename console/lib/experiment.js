// The reads and writes of the quorum page. Each resolves to a record of what happened, also if the request failed.

import { getBucket, sendObject } from './objects.js';
import { missedWrite } from './versions.js';

const OTHER_KINDS = {
  cache: 'is a cache, which has no stored replicas',
  linearizable: 'is linearizable, so its replicas vote on each change, and a majority decides',
  mergeable: 'has counters, sets or maps, which are changed and not overwritten',
};

/** Returns why the page cannot show this kind of bucket, if it cannot. */
export function unsupported({ bucket, role, mode }) {
  if (role !== 'cache' && ['siblings', 'lww'].includes(mode)) return undefined;
  const kind = OTHER_KINDS[role] ?? OTHER_KINDS[mode] ?? OTHER_KINDS.mergeable;
  return `Bucket ${bucket} ${kind}. This page shows only buckets with mode siblings or lww.`;
}

async function record(request, send) {
  try {
    const settings = await getBucket(request.bucket);
    if (unsupported(settings)) throw new Error(unsupported(settings));
    return { ...request, ...(await send(settings)) };
  } catch (error) {
    return { ...request, error };
  }
}

/** Replaces every value on the replicas that acknowledge the write. */
export const write = (id, { bucket, key, via, w, value }) =>
  record({ kind: 'Write', level: `W = ${w}`, bucket, key, via, value }, async ({ blind_writes }) => {
    // A bucket that refuses to overwrite takes the context of as many replicas instead.
    const needsContext = blind_writes === 'reject';
    const { context } = needsContext ? await sendObject('GET', id, { via, query: { r: w, repair: 'off' } }) : {};
    const headers = { 'Content-Type': 'text/plain', ...(context && { 'Quorate-Context': context }) };
    const query = { w, sloppy: false, explain: 1, return: 'body', ...(!needsContext && { overwrite: true }) };
    const object = await sendObject('PUT', id, { via, headers, body: value, query });
    return { object, dot: object.siblings.find((sibling) => sibling.value === value)?.dot };
  });

/** Reads the key, and compares the result with the copies that `inspect` finds first and the writes in the `log`. */
export const read = (id, { bucket, key, via, r, repairs }, inspect, log) =>
  record({ kind: 'Read', level: `R = ${r}`, bucket, key, via }, async ({ mode }) => {
    const copies = await inspect();
    const object = await sendObject('GET', id, { via, query: { r, sloppy: false, explain: 1, repair: repairs ? 'sync' : 'off' } });
    const writes = log.filter((entry) => entry.kind === 'Write' && entry.bucket === bucket && entry.key === key);
    return { object, missed: missedWrite(object, copies, writes, mode === 'lww') };
  });
