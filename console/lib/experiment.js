// The reads and writes of the quorum page. Each resolves to a record of what happened, also if the request failed.

import { newestStamp, sendObject } from './objects.js';

async function record(request, send) {
  try {
    return { ...request, ...(await send()) };
  } catch (error) {
    return { ...request, error };
  }
}

/** Overwrites what one replica near the coordinator `via` stores. */
export const write = (id, { via, w, value }) =>
  record({ kind: 'Write', level: `W = ${w}`, via }, async () => {
    const { context } = await sendObject('GET', id, { via, query: { r: 1, repair: 'off' } });
    const headers = { 'Content-Type': 'text/plain', ...(context && { 'Quorate-Context': context }) };
    return { object: await sendObject('PUT', id, { via, headers, body: value, query: { w, explain: 1, return: 'body' } }) };
  });

/** Reads the key. The read is stale if it misses a write that `inspect` found on a replica before it began. */
export const read = (id, { via, r, repairs }, inspect) =>
  record({ kind: 'Read', level: `R = ${r}`, via }, async () => {
    const copies = await inspect().catch(() => []);
    const object = await sendObject('GET', id, { via, query: { r, explain: 1, repair: repairs ? 'sync' : 'off' } });
    const isDeleted = object.siblings.length === 0 && Boolean(object.etag);
    const newer = copies.filter((copy) => !isDeleted && newestStamp(copy.siblings) > newestStamp(object.siblings));
    return { object, newerOn: newer.map((copy) => copy.node) };
  });
