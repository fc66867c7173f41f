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

/** Returns whether JSON has a scalar at a pointer. A `*`, or an array at the end, stands for each element. */
function hasTerm(json, [step, ...rest]) {
  if (step === undefined) return [json].flat().some((term) => term !== undefined && !(term instanceof Object));
  if (step === '*' && Array.isArray(json)) return json.some((element) => hasTerm(element, rest));
  const name = step.replaceAll('~1', '/').replaceAll('~0', '~');
  return json instanceof Object && Object.hasOwn(json, name) && hasTerm(json[name], rest);
}

/** Returns why a value has no row in an index, if it has none. */
function whyNotIndexed(text, { fields }) {
  try {
    const json = JSON.parse(text);
    const missing = fields.find((field) => !hasTerm(json, field.split('/').slice(1)));
    return missing && `it has no usable ${missing}`;
  } catch {
    return 'it is not valid JSON';
  }
}

/** Returns a warning if `text` would be missing from an index that has one of the `old` values, or from any if it is new. */
export async function indexWarning(settings, text, old) {
  if (text === undefined) return undefined;
  const hadRow = (index) => old.length === 0 || old.some(({ value }) => !whyNotIndexed(value, index));
  const left = (await getIndexes(settings)).filter((index) => hadRow(index) && whyNotIndexed(text, index));
  return left.map((index) => `Queries of index ${index.name} will not find this value, because ${whyNotIndexed(text, index)}.`).join(' ');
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
