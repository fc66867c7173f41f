// Requests. An operation is first encoded as a `Document`, its JSON form in a batch. Other requests derive from that.

import { checked, checkHeader, FIELDS, fitsHeader, PATCH_PARTS, pick } from './checks.js';
import { type Codec, text } from './codecs.js';
import { formatJson } from './json.js';
import type { BucketOptions, Key, Level, Operation, Patch, PutOptions } from './options.js';
import { nodeJs } from './runtime.js';
import { checkDuration, formatDuration } from './time.js';

const MAX_KEY_BYTES = 1024;
/** A node, like many proxies, accepts fewer than 100 headers. */
const MAX_META_HEADERS = 64;

/** Says that the client has just made up the idempotency keys. The age of a retry overrides it. */
export const FIRST_ATTEMPT = { 'quorate-attempt': 'first' };

export interface Document extends Patch {
  op: 'get' | 'put' | 'delete' | 'patch';
  key_b64: string;
  value_b64?: string;
  content_type?: string;
  meta?: Record<string, string>;
  r?: Level;
  w?: Level;
  sloppy?: boolean;
  durable?: number;
  repair?: 'async';
  ttl?: string;
  expires_at?: string;
  keep_ttl?: true;
  touch?: true;
  return?: 'body';
  one_round_trip?: true;
  overwrite?: true;
  context?: string;
  floor?: string;
  if_match?: string;
  if_none_match?: string;
  idempotency_key?: string;
  lease?: string;
  role?: 'cache';
  inherit?: 'expiry';
  /** Becomes a header of the request, also in a batch. */
  firstAttemptAt?: number;
  /** A parameter of the request, also in a batch. */
  explain?: boolean;
  /** Set for a read that the caller can do without. It is not sent. */
  isOptional?: boolean;
}

/** A request that can be sent more than once. */
export interface Request {
  method: string;
  path: string;
  /** An array repeats its parameter. */
  query?: Record<string, string | string[] | number | boolean | undefined>;
  headers?: Record<string, string | undefined>;
  body?: Uint8Array | string;
  writes?: boolean;
  idempotencyKey?: string;
  /** The `Date.now()` at which an earlier call began, if that may have applied the write. */
  firstAttemptAt?: number;
  /** The time for which the node may hold the request, in addition to its timeout. */
  waitMs?: number;
  /** Set for a route without the parameter `timeout`. */
  omitsTimeout?: boolean;
  explain?: boolean;
  /** Set for a request that no caller waits for, which must not join the trace of the call that started it. */
  isBackground?: boolean;
  /** Set for a read that the caller can do without. The client tries each node once, and does not wait for replicas. */
  isOptional?: boolean;
}

/** Returns a string with one character for each byte, which is the form that `btoa` and `Headers` take. */
function toByteString(data: Uint8Array): string {
  let result = '';
  for (let at = 0; at < data.length; at += 8192) result += String.fromCharCode(...data.subarray(at, at + 8192));
  return result;
}

/** In Node.js, it converts base64 many times faster than `btoa` and `atob`. */
const NodeBuffer = nodeJs?.getBuiltinModule('buffer').Buffer;

export function toBase64(data: Uint8Array): string {
  if (NodeBuffer) return NodeBuffer.from(data).toString('base64url');
  return btoa(toByteString(data)).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '');
}

export function fromBase64(encoded: string): Uint8Array {
  // The copy keeps a small value from sharing its `buffer` with other data.
  if (NodeBuffer) return new Uint8Array(NodeBuffer.from(encoded, 'base64url'));
  const characters = atob(encoded.replaceAll('-', '+').replaceAll('_', '/'));
  const data = new Uint8Array(characters.length);
  for (let at = 0; at < data.length; at++) data[at] = characters.charCodeAt(at);
  return data;
}

export function encodeKey(key: Key): string {
  const data = typeof key === 'string' ? text.encode(key) : key;
  if (!(data instanceof Uint8Array)) throw new TypeError(`a key must be a string or Uint8Array, got ${typeof key}`);
  if (data.length === 0 || data.length > MAX_KEY_BYTES) {
    throw new RangeError(`a key must have 1 to ${MAX_KEY_BYTES} bytes, got ${data.length}`);
  }
  return toBase64(data);
}

function encodeMembers(name: string, members: Iterable<string> | undefined): string[] | undefined {
  if (typeof members === 'string') throw new TypeError(`${name} must be a collection of strings, not one string`);
  return members && [...members];
}

function checkIncrement(increment: NonNullable<Patch['increment']>): void {
  const isMap = typeof increment === 'object' && increment !== null;
  for (const amount of isMap ? Object.values(increment) : [increment]) {
    if (typeof amount !== 'bigint' && !Number.isSafeInteger(amount)) {
      throw new RangeError(`an increment must be a safe integer or a bigint, got ${amount}`);
    }
  }
}

function encodeTtl(ttlMs: number | undefined): string | undefined {
  if (ttlMs === undefined) return undefined;
  return ttlMs === Infinity ? 'never' : formatDuration(checkDuration('ttlMs', ttlMs));
}

export function encodeOperation<T>(operation: Operation<T>, codec: Codec<T>, defaults: BucketOptions): Document {
  const { op, key, ...fields } = operation;
  if (!Object.hasOwn(FIELDS, op)) throw new TypeError(`op must be one of ${Object.keys(FIELDS).join(', ')}, got ${op}`);
  const given: BucketOptions & PutOptions & Patch = { ...pick(defaults, FIELDS[op]), ...checked(fields, FIELDS[op]) };
  const { r, w, sloppy, durable, ttlMs, meta, set, clear, explain } = given;
  const increment = op === 'increment' ? operation.amount : given.increment;
  if (increment !== undefined) checkIncrement(increment);
  if (Object.values(meta ?? {}).some((value) => typeof value !== 'string')) {
    throw new TypeError('the values of meta must be strings');
  }
  return {
    op: op === 'increment' ? 'patch' : op,
    key_b64: encodeKey(key),
    // For a write, it is the level of the read before it.
    r: op === 'get' ? r : undefined,
    w,
    sloppy,
    durable,
    meta,
    set,
    clear,
    explain,
    increment: op === 'increment' ? (increment ?? 1) : increment,
    ttl: encodeTtl(ttlMs),
    value_b64: op === 'put' ? toBase64(codec.encode(operation.value)) : undefined,
    content_type: op === 'put' ? checkHeader('contentType', given.contentType ?? codec.contentType) : undefined,
    keep_ttl: given.keepTtl ? true : undefined,
    one_round_trip: given.oneRoundTrip ? true : undefined,
    add: encodeMembers('add', given.add),
    remove: encodeMembers('remove', given.remove),
    context: checkHeader('context', given.context),
    if_match: checkHeader('ifMatch', given.ifMatch),
    if_none_match: given.ifAbsent ? '*' : undefined,
    idempotency_key: checkHeader('idempotencyKey', given.idempotencyKey),
    firstAttemptAt: given.firstAttemptAt,
  };
}

export function objectRequest(bucket: string, document: Document, waitMs = 0): Request {
  const { op, key_b64, r, w, sloppy, durable, repair, ttl, expires_at, if_match, value_b64 } = document;
  const { keep_ttl, touch, one_round_trip, overwrite } = document;
  const writeOptions = { ttl, expires_at, keep_ttl, touch, one_round_trip, overwrite, return: document.return };
  const headers: Request['headers'] = {
    'quorate-context': document.context,
    'quorate-floor': document.floor,
    'content-type': document.content_type,
    'if-match': if_match && (if_match === '*' ? '*' : `"${if_match}"`),
    'if-none-match': document.if_none_match,
    'quorate-lease': document.lease,
    'quorate-role': document.role,
    'quorate-inherit': document.inherit,
  };
  if (op !== 'get' && document.idempotency_key === undefined) Object.assign(headers, FIRST_ATTEMPT);
  if (document.meta) Object.assign(headers, metaHeaders(document.meta));
  const value = value_b64 === undefined ? undefined : fromBase64(value_b64);
  return {
    method: op.toUpperCase(),
    // A key in the path would be subject to URL normalisation, such as the removal of `..`.
    path: `/v1/kv/${bucket}`,
    query: { key_b64, r, w, sloppy, durable, repair, ...writeOptions },
    headers,
    body: op === 'patch' ? formatJson(pick(document, PATCH_PARTS)) : value,
    writes: op !== 'get',
    idempotencyKey: document.idempotency_key,
    firstAttemptAt: document.firstAttemptAt,
    waitMs,
    explain: document.explain,
    isOptional: document.isOptional,
  };
}

/** Returns the parameters that are the same in every attempt, each after an `&`. */
export function encodeQuery({ query, explain }: Request): string {
  let encoded = explain ? '&explain=1' : '';
  for (const name in query) {
    const value = query[name];
    if (value === undefined) continue;
    for (const item of Array.isArray(value) ? value : [value]) encoded += `&${name}=${encodeURIComponent(item)}`;
  }
  return encoded;
}

/** Returns the headers that are the same in every attempt, with their values as UTF-8 bytes. */
export function encodeHeaders(request: Request, authorization: string | undefined): Record<string, string> {
  const encoded: Record<string, string> = { accept: 'application/vnd.quorate.object+json, application/json' };
  const add = (name: string, value: string | undefined) => {
    if (value !== undefined) encoded[name] = /^[ -~]*$/.test(value) ? value : toByteString(text.encode(value));
  };
  for (const name in request.headers) add(name, request.headers[name]);
  add('authorization', authorization);
  add('idempotency-key', request.idempotencyKey);
  return encoded;
}

/** Gives each entry a header, unless HTTP would alter or refuse one of them. */
function metaHeaders(meta: Record<string, string>): Record<string, string> {
  const entries = Object.entries(meta);
  const fits = ([name, value]: [string, string]) => /^[a-z0-9!#$%&'*+.^_`|~-]+$/.test(name) && fitsHeader(value);
  if (entries.length <= MAX_META_HEADERS && entries.every(fits)) {
    return Object.fromEntries(entries.map(([name, value]) => [`quorate-meta-${name}`, value]));
  }
  return { 'quorate-metadata': toBase64(text.encode(JSON.stringify(meta))) };
}
