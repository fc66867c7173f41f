// Deleting a prefix or range, page by page.

import { CALL, checked } from './checks.js';
import type { Core } from './core.js';
import { type Reply, required } from './decode.js';
import { encodeKey } from './encode.js';
import { NotAppliedError, UnknownOutcomeError } from './errors.js';
import type { DeleteRangeOptions, KeyRange } from './options.js';
import { encodePrefix } from './streams.js';

function decode({ body }: Reply) {
  const { deleted, cursor } = JSON.parse(body) as { deleted?: number; cursor: string | null };
  return { deleted: required('deleted', deleted), cursor: cursor ?? undefined };
}

/** Encodes a bound unless it is omitted. One that is undefined by mistake must not widen the range. */
function encodeBound(range: KeyRange, name: keyof KeyRange): string | undefined {
  if (!(name in range)) return undefined;
  const bound = range[name];
  if (bound || bound === '') return name === 'end' ? encodeKey(bound) : encodePrefix(bound);
  throw new TypeError(`${name} must be a string or bytes, got ${bound}; omit a bound that should not apply`);
}

export async function deleteRange<T>(core: Core<T>, range: KeyRange, options: DeleteRangeOptions): Promise<number> {
  checked(range, ['prefix', 'start', 'end']);
  const { r, w, pageSize } = { ...core.defaults, ...checked(options, [...CALL, 'r', 'w', 'pageSize']) };
  const bounds = {
    prefix_b64: encodeBound(range, 'prefix'),
    start_b64: encodeBound(range, 'start'),
    end_b64: encodeBound(range, 'end'),
  };
  if (!Object.values(bounds).some(Boolean)) {
    throw new RangeError('a delete needs a non-empty prefix, start or end; to delete all keys, purge the bucket');
  }
  const request = { method: 'DELETE', path: `/v1/buckets/${core.name}/keys`, writes: true };
  let total = 0;
  let cursor: string | undefined;
  core.cache.loads.recordWrite();
  try {
    do {
      const query = { ...bounds, r, w, limit: pageSize, cursor };
      const page = await core.call({ ...request, query }, decode, options);
      total += page.deleted;
      cursor = page.cursor;
    } while (cursor !== undefined);
    return total;
  } catch (error) {
    // Earlier pages have been applied.
    if (cursor && error instanceof NotAppliedError) throw new UnknownOutcomeError({ ...error, mayApply: true }, {});
    throw error;
  } finally {
    core.near?.table.removeBucket(core.name);
  }
}
