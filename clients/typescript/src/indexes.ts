// Creating, listing and dropping secondary indexes.

import { CALL, checked } from './checks.js';
import type { Core } from './core.js';
import { type Reply, required } from './decode.js';
import { IndexNotReadyError, RequestError, UnknownOutcomeError } from './errors.js';
import type { CallOptions, EnsureIndexOptions, IndexScope } from './options.js';
import { backoff, checkDuration, sleep } from './time.js';

const ENSURE_TIMEOUT_MS = 600_000;
const REQUEST_TIMEOUT_MS = 30_000;

/** The progress of an index on one member. */
export interface IndexProgress {
  node: string;
  state: 'building' | 'built' | 'unreachable';
  percent: number;
  /** The member's current values that have no row, unless an empty array is the only cause. */
  notIndexed: number;
  /** The member's values with more than 1,000 array elements. Queries fail until they are shortened or deleted. */
  truncated: number;
  /** The size of the member's index entries. */
  bytes: number;
  /** Whether `notIndexed`, `truncated` and `bytes` are complete. */
  counted: boolean;
}

/** An index, and the progress of its build. */
export interface IndexStatus {
  name: string;
  fields: string[];
  scope: IndexScope;
  /** Whether enough reachable replicas have built the index for a query at the bucket's `r`. */
  ready: boolean;
  members: IndexProgress[];
  /** The version of the rules: 2 for a new index. In version 1, only the first field may be an array. */
  version: number;
}

interface WireStatus extends Omit<IndexStatus, 'members'> {
  members: (Omit<IndexProgress, 'notIndexed'> & { not_indexed: number })[];
}

export function checkIndexName(name: string): string {
  if (typeof name === 'string' && /^[A-Za-z0-9][\w.-]{0,63}$/.test(name)) return name;
  throw new TypeError(`invalid index name ${name}; use a letter or digit, then up to 63 of A-Z a-z 0-9 . _ -`);
}

const pathOf = (bucket: string, name: string) => `/v1/buckets/${bucket}/indexes/${checkIndexName(name)}`;

function decodeStatus({ name, fields, scope, ready, members, version }: WireStatus): IndexStatus {
  const progress = members.map(({ not_indexed: notIndexed, ...member }) => ({ ...member, notIndexed }));
  return { name, fields, scope, ready: required('ready', ready), members: progress, version };
}

export async function ensureIndex<T>(
  core: Core<T>,
  name: string,
  fields: string | readonly string[],
  options: EnsureIndexOptions,
): Promise<IndexStatus> {
  const { scope = 'bucket', timeoutMs = ENSURE_TIMEOUT_MS } = checked(options, [...CALL, 'scope']);
  const { signal } = core.callOptions(options);
  const deadline = performance.now() + checkDuration('timeoutMs', timeoutMs);
  const decode = (reply: Reply) => decodeStatus(JSON.parse(reply.body) as WireStatus);
  const limits = () => ({ timeoutMs: Math.min(Math.max(deadline - performance.now(), 1), REQUEST_TIMEOUT_MS), signal });
  const path = pathOf(core.name, name);
  const body = JSON.stringify({ fields: typeof fields === 'string' ? [fields] : fields, scope });
  // An index that exists needs neither the manage right nor a majority.
  let status = (await indexes(core, limits())).find((index) => index.name === name);
  if (!status || JSON.stringify({ fields: status.fields, scope: status.scope }) !== body) {
    status = await core.call({ method: 'PUT', path, body, writes: true }, decode, limits());
  }
  let cause: RequestError | undefined;
  for (let polls = 1; !status.ready; polls++) {
    const isBuilding = status.members.some(({ state }) => state === 'building');
    if (!isBuilding && status.members.some(({ truncated }) => truncated > 0)) {
      throw new IndexNotReadyError(
        `index ${name} of bucket ${core.name} answers no queries, because some values have more than 1,000 array ` +
          'elements; shorten or delete them, or drop the index',
      );
    }
    const delay = backoff(polls) + (cause?.retryAfterMs ?? 0);
    if (performance.now() + delay >= deadline) {
      throw new IndexNotReadyError(
        `index ${name} of bucket ${core.name} is not ready yet; see indexes(), or call again to wait longer`,
        cause && { cause },
      );
    }
    await sleep(delay, signal);
    try {
      status = await core.call({ method: 'GET', path }, decode, limits());
      cause = undefined;
    } catch (error) {
      // After a failover, the next node may not have the definition yet.
      if (!(error instanceof RequestError && (error.isTransient || error.code === 'not_known'))) throw error;
      cause = error;
    }
  }
  return status;
}

export async function indexes<T>(core: Core<T>, options: CallOptions): Promise<IndexStatus[]> {
  const decode = ({ body }: Reply) => (JSON.parse(body) as { indexes: WireStatus[] }).indexes.map(decodeStatus);
  return core.call({ method: 'GET', path: `/v1/buckets/${core.name}/indexes` }, decode, checked(options, CALL));
}

export async function dropIndex<T>(core: Core<T>, name: string, options: CallOptions): Promise<void> {
  const request = { method: 'DELETE', path: pathOf(core.name, name), writes: true };
  try {
    await core.call(request, () => undefined, { timeoutMs: REQUEST_TIMEOUT_MS, ...checked(options, CALL) });
  } catch (error) {
    // An attempt whose response was lost has dropped it.
    if (!(error instanceof UnknownOutcomeError && error.code === 'not_known')) throw error;
  }
}
