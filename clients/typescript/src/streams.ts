// Listings, watches and feeds.

import { CALL, checked, READ } from './checks.js';
import type { Codec } from './codecs.js';
import type { Core } from './core.js';
import { decodeKey, decodeRead, type Reply, required, toEntry, type WireResult, type WireSibling } from './decode.js';
import { encodeKey, type Request } from './encode.js';
import { RequestError } from './errors.js';
import { decodeExplain, type Explain } from './explain.js';
import { encodeDelimiter, keysAndFolders, type WireFolder } from './folders.js';
import type { CallOptions, FeedOptions, Key, KeysOptions, PageOptions, ReadOptions, Scalar } from './options.js';
import { type ChangePage, Entry, type Page, type ReadResult } from './results.js';
import { Floors } from './session.js';
import { backoff, sleep } from './time.js';

/** The time for which a node holds a waiting request. A frozen node goes unnoticed for as long. */
const WAIT_MS = 5000;
/** The time for which a stream that has started retries before it throws. */
const MAX_OUTAGE_MS = 30_000;
const PAGE_SIZE = 1000;
const COUNT = [...CALL, 'prefix', 'limit', 'r', 'explain'];
const FEED = [...CALL, 'prefix', 'pageSize', 'cursor', 'follow', 'explain'];

interface WireEntry {
  key?: string;
  key_b64?: string;
  etag: string | null;
  values?: WireSibling[] | null;
  context?: string;
  term?: Scalar[];
}

interface WireListPage {
  keys: WireEntry[];
  folders?: WireFolder[];
  cursor: string | null;
  explain?: unknown;
}

interface WireChangePage {
  changes: WireEntry[];
  cursor?: string;
  more: boolean;
  explain?: unknown;
}

const decodeEntries = <T>(items: WireEntry[], codec: Codec<T>, explain?: Explain) =>
  items.map(({ key, key_b64, etag, values, context }) => {
    const name = key_b64 ? decodeKey(key_b64) : required('key', key);
    const entry = toEntry(name, { siblings: values ?? [], etag }, codec);
    return new Entry(entry.key, entry.siblings, entry.etag, context, explain, entry.hasConcurrentDelete);
  });

export const encodePrefix = (prefix: Key | undefined) =>
  prefix === undefined || prefix.length === 0 ? undefined : encodeKey(prefix);

/** Returns a function that makes a stream's requests. After the first, it repeats them during an outage. */
function outlastingOutages({ signal }: CallOptions) {
  let hasStarted = false;
  return async <R>(request: () => Promise<R>): Promise<R> => {
    for (let failures = 1, deadline: number | undefined; ; failures++) {
      try {
        const result = await request();
        hasStarted = true;
        return result;
      } catch (error) {
        deadline ??= performance.now() + MAX_OUTAGE_MS;
        if (!(hasStarted && error instanceof RequestError && error.isTransient) || performance.now() >= deadline) {
          throw error;
        }
        await sleep(error.retryAfterMs + backoff(failures), signal);
      }
    }
  };
}

/** The parts in which a listing and a query differ. */
export interface Source<T, Item> {
  /** The options that select items, besides `prefix`. */
  conditions: string[];
  /** The options that a count does not take. */
  listOptions: string[];
  parameters: Request['query'];
  parse: (body: string) => unknown;
  toItem: (entry: Entry<T>, term?: Scalar[]) => Item;
}

export const rangeSource = <T>(): Source<T, Entry<T>> => ({
  conditions: ['start', 'end'],
  listOptions: ['reverse', 'pageSize', 'allowGaps'],
  parameters: { values: true },
  parse: JSON.parse,
  toItem: (entry) => entry,
});

export const keysOf = <T>(source: Source<T, unknown>): Source<T, Key> => ({
  ...source,
  parameters: { ...source.parameters, values: false },
  toItem: ({ key }) => key,
});

export const keySource = <T>(): Source<T, Key> => ({
  ...keysOf(rangeSource<T>()),
  conditions: ['start', 'end', 'delimiter'],
});

function listRequest<T>(core: Core<T>, options: KeysOptions, parameters: Request['query']): Request {
  const { prefix, start, end, delimiter, reverse, allowGaps, r, explain } = options;
  const query = {
    prefix_b64: encodePrefix(prefix),
    start_b64: encodePrefix(start),
    end_b64: end === undefined ? undefined : (encodePrefix(end) ?? ''),
    delimiter_b64: encodeDelimiter(delimiter),
    reverse: reverse || undefined,
    allow_gaps: allowGaps || undefined,
    r: r ?? core.defaults.r,
    ...parameters,
  };
  return { method: 'GET', path: `/v1/buckets/${core.name}/keys`, query, explain: explain ?? core.defaults.explain };
}

export async function count<T>(core: Core<T>, source: Source<T, unknown>, options: KeysOptions): Promise<number> {
  const { limit = Infinity } = checked(options, [...COUNT, ...source.conditions]);
  const decode = ({ body }: Reply) => {
    const part = JSON.parse(body) as { count?: number; cursor: string | null };
    return { count: required('count', part.count), cursor: part.cursor ?? undefined };
  };
  let total = 0;
  let cursor: string | undefined;
  while (total !== limit) {
    const left = limit === Infinity ? undefined : limit - total;
    const parameters = { ...source.parameters, values: false, count: true, cursor, limit: left };
    const part = await core.call(listRequest(core, options, parameters), decode, options);
    total += part.count;
    cursor = part.cursor;
    if (cursor === undefined) break;
  }
  return total;
}

export async function* list<T, Item>(core: Core<T>, source: Source<T, Item>, options: KeysOptions) {
  const persist = outlastingOutages(core.callOptions(options));
  for await (const { items } of responses(core, source, options, { persist })) yield* items;
}

/** Reads `limit` items after `cursor`, in as many requests as that takes. */
export async function readPage<T, Item>(
  core: Core<T>,
  source: Source<T, Item>,
  { cursor, ...options }: KeysOptions & PageOptions,
): Promise<Page<Item>> {
  if (!Number.isSafeInteger(options.limit) || options.limit < 1) {
    throw new RangeError(`the limit of a page must be a positive integer, got ${options.limit}`);
  }
  const parts = [];
  for await (const part of responses(core, source, options, { cursor: cursor ?? undefined })) parts.push(part);
  return { items: parts.flatMap(({ items }) => items), cursor: parts.at(-1)!.cursor };
}

/** Follows the cursors of a listing or query, and yields each response, which may be short or empty. */
async function* responses<T, Item>(
  core: Core<T>,
  { conditions, listOptions, parameters, parse, toItem }: Source<T, Item>,
  options: KeysOptions,
  { cursor, persist = (request) => request() }: { cursor?: string; persist?: ReturnType<typeof outlastingOutages> },
): AsyncGenerator<Page<Item>, void> {
  checked(options, [...COUNT, ...conditions, ...listOptions]);
  const { limit, pageSize = PAGE_SIZE } = options;
  const decode = ({ body }: Reply) => {
    const page = parse(body) as WireListPage;
    const explain = decodeExplain(page.explain);
    const listed: WireEntry[] = keysAndFolders(page.keys, page.folders, options.reverse);
    const entries = decodeEntries(listed, core.codec, explain).map((row, at) => toItem(row, listed[at]!.term));
    return { entries, cursor: page.cursor ?? undefined };
  };
  for (let left = limit ?? Infinity; left !== 0; ) {
    const query = { ...parameters, cursor, compact: true, limit: Math.min(left, pageSize) };
    const request = listRequest(core, options, query);
    const page = await persist(() => core.call(request, decode, options));
    yield { items: page.entries, cursor: page.cursor ?? null };
    if (page.cursor === undefined) return;
    cursor = page.cursor;
    left -= page.entries.length;
  }
}

export async function* changes<T>(core: Core<T>, options: FeedOptions): AsyncGenerator<ChangePage<T>, void> {
  const { prefix, pageSize, follow = true, explain = core.defaults.explain } = checked(options, FEED);
  const query = { prefix_b64: encodePrefix(prefix), limit: pageSize, values: true, cursor: options.cursor };
  const decode = ({ body }: Reply): ChangePage<T> => {
    const { changes, cursor, more, explain: report } = JSON.parse(body) as WireChangePage;
    const page = { changes: decodeEntries(changes, core.codec), cursor: required('cursor', cursor), more };
    return explain ? { ...page, explain: decodeExplain(report) } : page;
  };
  const persist = outlastingOutages(core.callOptions(options));
  // The first page does not wait, so that the consumer gets a cursor at once.
  const request = { method: 'GET', path: `/v1/buckets/${core.name}/changes`, query, waitMs: 0, explain };
  while (follow || request.waitMs === 0) {
    const page = await persist(() => core.call(request, decode, options));
    query.cursor = page.cursor;
    request.waitMs = page.more ? 0 : WAIT_MS;
    yield page;
  }
}

export async function* watch<T>(bucket: Core<T>, key: Key, options: ReadOptions): AsyncGenerator<ReadResult<T>, void> {
  const { sloppy, explain } = checked(options, [...CALL, ...READ]);
  // The session keeps a lagging replica's older state from counting as a change.
  const core = bucket.floors ? bucket : bucket.derive(bucket.codec, bucket.defaults, new Floors());
  const keyB64 = encodeKey(key);
  const read = core.encode({ op: 'get', key, sloppy, explain, r: await core.versionedLevel(options) });
  const decode = (result: WireResult) => result.siblings && decodeRead(keyB64, result, core.codec);
  const persist = outlastingOutages(core.callOptions(options));
  let last: ReadResult<T> | undefined;
  for (;;) {
    // Without an ETag, the node waits until the key has a value.
    const document = { ...read, if_none_match: last?.etag && `"${last.etag}"` };
    const state = await persist(() => core.send(document, decode, options, last ? WAIT_MS : 0));
    if (state && (!last || last.exists || state.exists)) yield (last = state);
  }
}
