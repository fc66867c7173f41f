// Responses.

import { type Codec, text } from './codecs.js';
import { fromBase64 } from './encode.js';
import { ERROR_CODES, ERROR_REASONS, type Failure } from './errors.js';
import { decodeExplain } from './explain.js';
import type { Key } from './options.js';
import { advice } from './proxy.js';
import { Entry, ReadResult, type Sibling, WriteResult } from './results.js';
import type { Received, ResponseHeaders } from './transport.js';

/** A response that has been read to its end. */
export interface Reply extends Received {
  /** Whether it shows that the request was not repeated on its way. */
  isSentOnce: boolean;
}

export interface WireSibling {
  value?: string | null;
  value_b64?: string | null;
  content_type?: string | null;
  meta?: Record<string, string>;
  expires_at?: string | null;
  deleted?: boolean;
}

interface Problem {
  code: string;
  detail: string;
  outcome: string;
  reason?: string;
  request_id?: string;
  retry_after_ms?: number | null;
  condition?: number;
  recorded?: boolean;
  context?: string;
  current?: WireSibling;
  explain?: unknown;
}

/** The result of one operation, as in a batch. */
export interface WireResult {
  status?: number;
  siblings?: WireSibling[];
  etag?: string | null;
  context?: string | null;
  floor?: string | null;
  replayed?: boolean;
  superseded?: boolean;
  error?: Problem | null;
  explain?: unknown;
}

/** The result of a request for one operation. */
export interface SingleResult extends WireResult {
  floor: string;
  cacheStatus?: string;
  lease?: string;
  ageMs?: number;
}

/** Returns a field that the response must have. */
export function required<V>(name: string, value: V | null | undefined): V {
  if (value === null || value === undefined) throw new TypeError(`${name} is missing`);
  return value;
}

export function decodeKey(encoded: string): Key {
  const data = fromBase64(encoded);
  try {
    return text.decode(data);
  } catch {
    return data;
  }
}

/** The `value` property for each codec. A getter of its own would make each sibling a slow object in V8. */
const valueProperties = new WeakMap<object, PropertyDescriptor>();

export function toSibling<T>({ data, contentType, meta, expiresAt }: Omit<Sibling<T>, 'value'>, codec: Codec<T>) {
  let property = valueProperties.get(codec);
  if (!property) {
    property = {
      enumerable: true,
      configurable: true,
      get(this: Sibling<T>) {
        return codec.decode(this.data);
      },
    };
    valueProperties.set(codec, property);
  }
  return Object.defineProperty({ data, contentType, meta, expiresAt }, 'value', property) as Sibling<T>;
}

/** A compact listing has only `value` if the bytes are text. */
function decodeValue({ value, value_b64 }: WireSibling): Uint8Array {
  const isText = value_b64 === undefined && typeof value === 'string';
  return isText ? text.encode(value) : fromBase64(required('value_b64', value_b64));
}

export function decodeEntry<T>(keyB64: string, result: WireResult, codec: Codec<T>): Entry<T> {
  return toEntry(decodeKey(keyB64), result, codec);
}

export function toEntry<T>(key: Key, { siblings, etag, explain }: WireResult, codec: Codec<T>): Entry<T> {
  const all = required('siblings', siblings);
  const live = all
    .filter((sibling) => !sibling.deleted)
    .map((sibling) => ({
      data: decodeValue(sibling),
      contentType: sibling.content_type ?? undefined,
      meta: sibling.meta ?? {},
      expiresAt: sibling.expires_at ? new Date(sibling.expires_at) : undefined,
    }))
    .map((fields) => toSibling(fields, codec));
  const liveEtag = live.length > 0 ? (etag ?? undefined) : undefined;
  const hasDelete = live.length > 0 && live.length < all.length;
  return new Entry(key, live, liveEtag, undefined, decodeExplain(explain), hasDelete);
}

export function decodeRead<T>(keyB64: string, result: WireResult, codec: Codec<T>): ReadResult<T> {
  return new ReadResult(decodeEntry(keyB64, result, codec), required('context', result.context));
}

export function decodeWrite({ etag, context, replayed, superseded, explain }: WireResult): WriteResult {
  const report = decodeExplain(explain);
  return new WriteResult(etag ?? undefined, context ?? undefined, replayed ?? false, report, superseded);
}

/** Returns the report that a node sends in a header if the body has no field for it. */
function explainHeader(headers: ResponseHeaders): unknown {
  const header = headers.get('quorate-explain');
  try {
    return header ? JSON.parse(text.decode(fromBase64(header))) : undefined;
  } catch {
    return undefined;
  }
}

/** Returns the response to a single operation in the form of a result in a batch. */
export function toResult({ headers, body }: Reply): SingleResult {
  const floor = required('Quorate-Floor', headers.get('quorate-floor'));
  const cacheStatus = headers.get('cache-status') ?? undefined;
  const lease = headers.get('quorate-lease') ?? undefined;
  const ageMs = Number(headers.get('age')) * 1000 || 0;
  const explain = explainHeader(headers);
  if (body) {
    const { siblings, etag, context, replayed, explain: report = explain } = JSON.parse(body) as WireResult;
    return { siblings, etag, context, replayed, explain: report, floor, cacheStatus, lease, ageMs };
  }

  const etag = headers.get('etag')?.replaceAll('"', '');
  const replayed = headers.get('quorate-replayed') !== null;
  const superseded = headers.get('quorate-superseded') !== null;
  return { floor, etag, context: headers.get('quorate-context'), replayed, superseded, explain };
}

export function decodeProblem(problem: Problem, retryAfterMs?: number, explain?: unknown): Failure {
  return {
    code: ERROR_CODES.find((code) => code === problem.code) ?? 'unexpected',
    detail: problem.detail,
    mayApply: required('outcome', problem.outcome) !== 'not_applied',
    reason: ERROR_REASONS.find((reason) => reason === problem.reason),
    requestId: problem.request_id || undefined,
    retryAfterMs: problem.retry_after_ms ?? retryAfterMs,
    condition: problem.condition,
    isRecorded: problem.recorded,
    etag: problem.context === 'absent' ? undefined : problem.context,
    encodedCurrent: problem.current,
    explain: decodeExplain(problem.explain ?? explain),
  };
}

export function decodeFailure({ status, headers, body }: Reply): Failure {
  const retryAfterMs = Number(headers.get('retry-after')) * 1000 || 0;
  try {
    return decodeProblem(JSON.parse(body) as Problem, retryAfterMs, explainHeader(headers));
  } catch {
    // A proxy may have forwarded the request before it failed.
    const mayApply = status >= 500 || status === 408;
    const detail = `got status ${status} without a Quorate error body; ${advice(status)}`;
    const code = mayApply ? 'unreachable' : status === 429 ? 'overloaded' : 'unexpected';
    return { code, detail, mayApply, retryAfterMs };
  }
}
