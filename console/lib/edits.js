// Changes of a stored value. A user takes minutes where a program takes milliseconds, so each change reads the key again
// just before it writes. It is given as a function from that read to a batch operation.

import { ApiError, request, writeError } from './api.js';
import { randomKey, sendObject, toBase64 } from './objects.js';
import { useMemo } from './ui.js';

const MAX_TTL_S = 3650 * 86_400;

export const liveOf = ({ siblings }) => siblings.filter((sibling) => !sibling.deleted);
const contents = ({ value_b64, content_type, meta }) => JSON.stringify([value_b64, content_type, meta]);
const notSaved = (detail) => new ApiError({ title: 'Nothing was saved', detail });

/** Returns whether a bucket refuses a change of a key that has changed since it was read. */
export const isAtomic = ({ mode, role, origin, backing }) => mode === 'linearizable' || (role === 'cache' && !origin && !backing);

export const putOf = ({ value_b64, content_type, meta }) => ({ op: 'put', value_b64, content_type: content_type ?? undefined, meta });

export const deletion = () => ({ op: 'delete' });

/** Stores one sibling again, with the expiry that it has now. */
export const keeping = (sibling) => (now) => {
  const current = now.siblings.find(({ dot }) => dot === sibling.dot) ?? liveOf(now).find((other) => contents(other) === contents(sibling));
  if (!current && sibling.expires_at) throw notSaved('That sibling has expired or was replaced since you read it. Choose Read again.');
  const { expires_at } = current ?? sibling;
  return { ...putOf(sibling), ...(expires_at ? { expires_at } : { ttl: 'never' }) };
};

/** Stores the editor's `put`. Unless that has a TTL, the key keeps the expiry that it has now. */
export const editing = (put, seen, { origin }) => (now) => {
  if (put.ttl || liveOf(seen).length === 0) return put;
  const ends = liveOf(liveOf(now).length ? now : seen).map(({ expires_at }) => (expires_at ? new Date(expires_at) : Infinity));
  const left = Math.ceil((Math.max(...ends) - Date.now()) / 1000);
  if (liveOf(now).length === 0) {
    throw notSaved('The value has expired or was deleted since you read it. To store your draft anyway, give it a TTL.');
  }
  const ttl = left > MAX_TTL_S ? 'never' : `${Math.max(1, left)}s`;
  // The floor gives the coordinator the expiry that was just read, so `ttl` applies only if that passes meanwhile. A cache
  // with an origin cannot keep an expiry.
  return { ...put, ttl, ...(!origin && { keep_ttl: true, floor: now.floor }) };
};

/**
 * Returns a function that applies a change to the state that the user has `seen`, or with `null` to a key that must have
 * no value. Another client's write survives as a sibling, wins by its timestamp, or fails this one.
 */
export function useEdits(settings, etag) {
  // The operations since the last read. Any of them may have been applied, even without a response.
  const sent = useMemo(() => new Map(), [etag]);
  return async (id, seen, change) => {
    const now = await sendObject('GET', id, { query: { repair: 'off' } });
    const puts = [...sent.values()].filter(({ op, key_b64 }) => op === 'put' && key_b64 === id.key_b64);
    const values = puts.map((put) => put.value_b64 ?? toBase64(put.value));
    const base = baseOf(seen, now, (sibling) => values.includes(sibling.value_b64), isAtomic(settings));
    const condition = base.siblings.length ? { if_match: `"${base.etag}"` } : { if_none_match: '*' };
    const operation = { ...id, ...change(now), ...(isAtomic(settings) ? condition : { context: base.context }) };

    // The same change is sent again under the same idempotency key, because its first copy may still arrive.
    const identity = JSON.stringify({ ...operation, ...(operation.keep_ttl && { ttl: undefined, floor: undefined }) });
    if (!sent.has(identity)) sent.set(identity, { ...operation, idempotency_key: randomKey() });
    // A batch carries metadata that a browser cannot put in a header.
    const [{ status, outcome, error, superseded }] = (await request('POST', 'v1/batch', { json: { ops: [sent.get(identity)] } })).results;
    if (error) throw writeError({ ...error, status, outcome });
    if (superseded) throw notSaved(`The key has a higher ${settings.order_by}, or was deleted.`);
  };
}

/** Returns the read to replace: the newer one if it shows nothing but this page's own write, a renewal or an expiry. */
function baseOf(seen, now, isOwn, hasConditions) {
  const isFamiliar = now.siblings.every((sibling) => isOwn(sibling) || seen?.siblings.some((old) => contents(old) === contents(sibling)));
  if (!seen && !isFamiliar) throw new Error(`${now.key} exists. Open it to edit it, or use another name.`);
  if (!seen || (isFamiliar && now.siblings.some(isOwn))) return now;
  const hasExpired = seen.siblings.every(({ expires_at }) => expires_at && new Date(expires_at) <= Date.now());
  return hasConditions && isFamiliar && (now.siblings.length > 0 || hasExpired) ? now : seen;
}
