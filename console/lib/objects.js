// Reads and writes of objects. An object's ID is `{ bucket, key_b64 }`, because a key can be any bytes.

import { fromBase64, get, request } from './api.js';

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
    return fromBase64(base64).replace(/[^ -[\]-~]/g, (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, '0')}`);
  } catch {
    return base64;
  }
}

export const randomKey = () => crypto.getRandomValues(new Uint32Array(4)).join('-');

export const objectId = (bucket, key) => ({ bucket, key_b64: toBase64(key) });

const path = (api, bucket) => `v1/${api}/${encodeURIComponent(bucket)}`;

export const getBucket = (bucket) => get(path('buckets', bucket));
export const listKeys = (bucket, role, query) => get(`${path('buckets', bucket)}/${role === 'cache' ? 'cached-keys' : 'keys'}`, query);
export const getOwners = ({ bucket, key_b64 }) => get(path('owners', bucket), { key_b64 });

/** Changes some of the `settings` that were read, and fails if another client has changed any since. */
export function updateBucket(settings, changes) {
  const { bucket, configured, defaults, etag } = settings;
  // A PUT replaces all settings. Those that follow the cluster's defaults must go on doing so.
  const own = Object.entries(settings).filter(([name]) => (configured ? !defaults.includes(name) : name === 'regions'));
  const headers = configured ? { 'If-Match': `"${etag}"` } : { 'If-None-Match': '*' };
  return request('PUT', path('buckets', bucket), { headers, json: { ...Object.fromEntries(own), ...changes } });
}

export async function getReplicas({ bucket, key_b64 }, via) {
  return (await get(path('replicas', bucket), { key_b64, timeout: '600ms' }, via)).replicas;
}

/** Sends a request for one object, and returns the envelope with all its siblings. */
export function sendObject(method, { bucket, key_b64 }, { query, headers, ...rest }) {
  const options = { query: { key_b64, ...query }, headers: { ...ENVELOPE, ...headers }, ...rest };
  return request(method, path('kv', bucket), options);
}

/** Applies a JSON change to a counter, set or map. A removal covers only what was `read`. */
export function patch(id, { context }, body, idempotencyKey) {
  const headers = { 'Content-Type': 'application/json', 'Idempotency-Key': idempotencyKey };
  return sendObject('PATCH', id, { body, headers: { ...headers, ...(context && { 'Quorate-Context': context }) } });
}
