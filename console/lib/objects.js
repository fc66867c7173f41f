// Reads and writes of objects. An object's ID is `{ bucket, key_b64 }`, because a key can be any bytes.

import { get, request, writeError } from './api.js';

const ENVELOPE = { Accept: 'application/vnd.quorate.object+json' };

/** The default bucket, in which the quorum page overwrites values without asking. */
export const PLAYGROUND = 'playground';

/** Example `PATCH` bodies for the bucket modes whose values change by operations. */
export const PATCH_EXAMPLES = {
  counter: '{"increment": 1}',
  set: '{"add": [], "remove": []}',
  map: '{"set": {}, "increment": {}, "remove": []}',
};

export function toBase64(text) {
  const binary = Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join('');
  return btoa(binary).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '');
}

/** Shows base64 as text, with `\xNN` for the bytes that are not printable ASCII. */
export function escapeBytes(base64) {
  try {
    const binary = atob(base64.replaceAll('-', '+').replaceAll('_', '/'));
    return binary.replace(/[^ -[\]-~]/g, (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, '0')}`);
  } catch {
    return base64;
  }
}

export const objectId = (bucket, key) => ({ bucket, key_b64: toBase64(key) });

const path = (api, bucket) => `v1/${api}/${encodeURIComponent(bucket)}`;

export const getBucket = (bucket) => get(path('buckets', bucket));
export const listKeys = (bucket, role, query) => get(`${path('buckets', bucket)}/${role === 'cache' ? 'cached-keys' : 'keys'}`, query);
export const getOwners = ({ bucket, key_b64 }) => get(path('owners', bucket), { key_b64 });

export async function getReplicas({ bucket, key_b64 }, via) {
  return (await get(path('replicas', bucket), { key_b64, timeout: '600ms' }, via)).replicas;
}

/** Sends a request for one object, and returns the envelope with all its siblings. */
export function sendObject(method, { bucket, key_b64 }, { query, headers, ...rest }) {
  const options = { query: { key_b64, ...query }, headers: { ...ENVELOPE, ...headers }, ...rest };
  return request(method, path('kv', bucket), options);
}

/**
 * Applies a `put` or `delete` to exactly the state that was `read`. A concurrent write survives as a sibling or, where
 * the bucket checks conditions, fails this one. A batch carries metadata that a browser cannot put in a header.
 */
export async function replace(id, settings, read, operation) {
  const isAtomic = settings.mode === 'linearizable' || (settings.role === 'cache' && !hasSource(settings));
  const condition = read.siblings.length ? { if_match: `"${read.etag}"` } : { if_none_match: '*' };
  // With a key, a copy that the browser repeats does not conflict with the first.
  const idempotency_key = crypto.getRandomValues(new Uint32Array(4)).join('-');
  const ops = [{ ...id, ...operation, idempotency_key, ...(isAtomic ? condition : { context: read.context }) }];
  const [{ status, outcome, error }] = (await request('POST', 'v1/batch', { json: { ops } })).results;
  if (error) throw writeError({ ...error, status, outcome });
}

/** Applies a JSON change to a counter, set or map. A removal covers only what was `read`. */
export function patch(id, { context }, body, idempotencyKey) {
  const headers = { 'Content-Type': 'application/json', 'Idempotency-Key': idempotencyKey };
  return sendObject('PATCH', id, { body, headers: { ...headers, ...(context && { 'Quorate-Context': context }) } });
}

const hasSource = ({ origin, backing }) => Boolean(origin || backing);

/** Returns the timestamp of the newest of these siblings, as text that sorts by time. */
export function newestStamp(siblings) {
  return siblings.map(({ dot }) => dot.split('@')[1]).reduce((a, b) => (a > b ? a : b), '');
}
