// JSON that keeps large integers exact. Node.js 20 gives a reviver no access to a number's digits, so these functions
// carry the digits through the built-in ones in strings with a random prefix.

import { randomId } from './random.js';

const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|[-\d][-+.\deE]*/g;
const LONG_INTEGER = /^-?[1-9]\d{15,}$/;
const MAX_PLAIN_DEPTH = 32;

/** Parses JSON. An integer that a `number` cannot hold safely becomes a `bigint`. */
export function parseJson(source: string): unknown {
  if (!/\d{16}/.test(source)) return JSON.parse(source);
  const prefix = randomId();
  const marked = source.replace(STRING_OR_NUMBER, (token) =>
    LONG_INTEGER.test(token) && !Number.isSafeInteger(Number(token)) ? `"${prefix}${token}"` : token,
  );
  return JSON.parse(marked, (_, value: unknown) =>
    typeof value === 'string' && value.startsWith(prefix) ? BigInt(value.slice(prefix.length)) : value,
  );
}

/** Returns whether `JSON.stringify` needs no replacer for a value, which makes it several times faster. */
function isPlain(value: unknown, depth: number): boolean {
  if (typeof value === 'number') return Number.isFinite(value);
  if (typeof value !== 'object' || value === null) return typeof value !== 'bigint' && typeof value !== 'function';
  // The limit also ends a cycle.
  if (depth === MAX_PLAIN_DEPTH || 'toJSON' in value) return false;
  const isContainer = Array.isArray(value) || Object.getPrototypeOf(value) === Object.prototype;
  return isContainer && Object.values(value).every((member) => isPlain(member, depth + 1));
}

/** Formats JSON, with each `bigint` as a number. */
export function formatJson(root: unknown): string {
  let prefix: string | undefined;
  const replace = (_: string, value: unknown) => {
    if (typeof value === 'number' && !Number.isFinite(value)) throw new RangeError(`JSON cannot represent ${value}`);
    if (value instanceof Set || value instanceof Map) throw new TypeError('JSON cannot represent a Set or Map');
    return typeof value === 'bigint' ? `${(prefix ??= randomId())}${value}` : value;
  };
  const source = JSON.stringify(root, isPlain(root, 0) ? undefined : replace) as string | undefined;
  if (source === undefined) throw new TypeError(`JSON cannot represent a value of type ${typeof root}`);
  return prefix ? source.replace(new RegExp(`"${prefix}(-?\\d+)"`, 'g'), '$1') : source;
}
