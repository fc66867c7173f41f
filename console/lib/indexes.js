// Queries of secondary indexes. Operands and terms stay JSON text, because parsing would round 64-bit integers.

import { get, request } from './api.js';

/** The URL parameters with the operands of an index's leading fields, as they were typed. */
export const EQUALS = ['eq1', 'eq2', 'eq3', 'eq4'];
/** The most requests in search of a page with rows. */
const MAX_REQUESTS = 10;
const STRING = String.raw`"[^"\\]*(?:\\.[^"\\]*)*"`;
const TERM_OR_STRING = new RegExp(String.raw`"term":\s*(\[(?:${STRING}|[^"\]])*\])|${STRING}`, 'g');

const path = (bucket) => `v1/buckets/${encodeURIComponent(bucket)}`;

export async function getIndexes({ bucket, role, mode }) {
  if (role === 'cache' || !['siblings', 'lww', 'linearizable'].includes(mode)) return [];
  return (await get(`${path(bucket)}/indexes`)).indexes;
}

/** Returns the typed operands up to the first empty one. */
export function leadingOperands(conditions) {
  const typed = [...EQUALS.map((name) => conditions[name] ?? ''), ''];
  return typed.slice(0, typed.indexOf(''));
}

/** Converts typed text to JSON. As on the command line, text that is not JSON means that string. */
function toOperand(text) {
  try {
    JSON.parse(text);
    return text;
  } catch {
    return text && JSON.stringify(text);
  }
}

const parse = (text) => JSON.parse(text.replace(TERM_OR_STRING, (all, term) => (term ? `"term":${JSON.stringify(term)}` : all)));

/** Returns the next page with rows, unless it is far away. */
export async function queryIndex(bucket, conditions) {
  const { index, from, below, reverse, prefix, limit } = conditions;
  const operands = { eq: leadingOperands(conditions).map(toOperand), from: toOperand(from), below: toOperand(below) };
  let { cursor } = conditions;
  for (let requests = 1; ; requests += 1) {
    const page = await request('GET', `${path(bucket)}/keys`, { query: { index, ...operands, reverse, prefix, limit, cursor }, parse });
    cursor = page.cursor;
    if (page.keys.length > 0 || !cursor || requests === MAX_REQUESTS) return page;
  }
}
