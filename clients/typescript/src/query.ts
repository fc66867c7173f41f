// The listing that follows a secondary index.

import { checked } from './checks.js';
import type { Core } from './core.js';
import { required } from './decode.js';
import { checkIndexName } from './indexes.js';
import { formatJson, parseJson } from './json.js';
import type { QueryOptions } from './options.js';
import { Row } from './results.js';
import { PAGES, pages } from './streams.js';

function encodeOperand(name: string, operand: unknown): string {
  if (typeof operand === 'number' && !Number.isFinite(operand)) {
    throw new RangeError(`an operand of ${name} must be finite, got ${operand}`);
  }
  const type = typeof operand;
  if (operand === null || ['string', 'number', 'bigint', 'boolean'].includes(type)) return formatJson(operand);
  throw new TypeError(`an operand of ${name} must be a string, number, bigint, boolean or null, got ${type}`);
}

export async function* query<T>(core: Core<T>, index: string, options: QueryOptions): AsyncGenerator<Row<T>, void> {
  const { from, below } = checked(options, [...PAGES, 'eq', 'from', 'below']);
  // An `eq` that is undefined by mistake must not select every row.
  const eq = 'eq' in options ? options.eq : [];
  const parameters = {
    index: checkIndexName(index),
    eq: Array.from(Array.isArray(eq) ? eq : [eq], (operand) => encodeOperand('eq', operand)),
    from: from === undefined ? undefined : encodeOperand('from', from),
    below: below === undefined ? undefined : encodeOperand('below', below),
    values: true,
  };
  yield* pages(core, options, {
    parameters,
    parse: parseJson,
    toItem: (entry, term) => new Row(entry, required('term', term)),
  });
}
