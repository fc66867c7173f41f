// Conversions between values and stored bytes.

import { formatJson, parseJson } from './json.js';

/** The format of a bucket's values. */
export interface Codec<T> {
  contentType: string;
  encode: (value: T) => Uint8Array;
  decode: (data: Uint8Array) => T;
}

const encoder = new TextEncoder();
const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

export const bytes: Codec<Uint8Array> = {
  contentType: 'application/octet-stream',
  encode(value) {
    if (value instanceof Uint8Array) return value;
    throw new TypeError(`expected a Uint8Array, got ${typeof value}; open the bucket with text or json()`);
  },
  decode: (data) => data,
};

export const text: Codec<string> = {
  contentType: 'text/plain; charset=utf-8',
  encode(value) {
    if (typeof value !== 'string') throw new TypeError(`expected a string, got ${typeof value}`);
    // The encoder would replace it, and two different keys would become one.
    if (/\p{Surrogate}/u.test(value)) throw new RangeError('a string with a lone surrogate cannot be sent as UTF-8');
    return encoder.encode(value);
  },
  decode: (data) => decoder.decode(data),
};

/** Returns a codec for JSON, in which integers beyond 2^53 - 1 are `bigint`. It does not validate values. */
export function json<T = unknown>(): Codec<T> {
  return {
    contentType: 'application/json',
    encode: (value) => encoder.encode(formatJson(value)),
    decode: (data) => parseJson(decoder.decode(data)) as T,
  };
}
