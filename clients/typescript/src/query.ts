// The listing that follows a secondary index.

import { required } from './decode.js';
import { checkIndexName } from './indexes.js';
import { formatJson, parseJson } from './json.js';
import type { QueryOptions } from './options.js';
import { Row } from './results.js';
import type { Source } from './streams.js';

function encodeOperand(name: string, operand: unknown): string {
  if (typeof operand === 'number' && !Number.isFinite(operand)) {
    throw new RangeError(`an operand of ${name} must be finite, got ${operand}`);
  }
  const type = typeof operand;
  if (operand === null || ['string', 'number', 'bigint', 'boolean'].includes(type)) return formatJson(operand);
  throw new TypeError(`an operand of ${name} must be a string, number, bigint, boolean or null, got ${type}`);
}

export function querySource<T>(index: string, options: QueryOptions): Source<T, Row<T>> {
  const { from, below, through, beginsWith } = options;
  if (beginsWith !== undefined && typeof beginsWith !== 'string') {
    throw new TypeError(`beginsWith must be a string, got ${typeof beginsWith}`);
  }
  // An `eq` that is undefined by mistake must not select every row.
  const eq = 'eq' in options ? options.eq : [];
  const parameters = {
    index: checkIndexName(index),
    eq: Array.from(Array.isArray(eq) ? eq : [eq], (operand) => encodeOperand('eq', operand)),
    from: from === undefined ? undefined : encodeOperand('from', from),
    below: below === undefined ? undefined : encodeOperand('below', below),
    through: through === undefined ? undefined : encodeOperand('through', through),
    begins_with: beginsWith === undefined ? undefined : formatJson(beginsWith),
    values: true,
  };
  return {
    conditions: ['eq', 'from', 'below', 'through', 'beginsWith'],
    listOptions: ['reverse', 'pageSize'],
    parameters,
    parse: parseJson,
    toItem: (entry, term) => new Row(entry, required('term', term)),
  };
}
