// The arguments of operations.

/** 1 to 1,024 bytes. A string is sent as UTF-8. */
export type Key = string | Uint8Array;
export type Level =
  number | 'one' | 'two' | 'three' | 'quorum' | 'all' | 'local_one' | 'local_quorum' | 'each_quorum' | 'any';

export interface CallOptions {
  /** The time for all attempts of each request. */
  timeoutMs?: number;
  /** Rejects the call with the signal's reason. A write may still be applied. */
  signal?: AbortSignal;
}

interface Explainable {
  /** Requests the node's report, which becomes `explain` of the result or error. A read then skips the near cache. */
  explain?: boolean;
}

export interface ReadOptions extends CallOptions, Explainable {
  r?: Level;
  sloppy?: boolean;
}

interface WriteLevels extends CallOptions, Explainable {
  w?: Level;
  durable?: number;
  sloppy?: boolean;
  /** Skips the node's search for another attempt. A late copy of the request can then undo a later write. */
  oneRoundTrip?: boolean;
}

interface Expiry {
  /** `Infinity` overrides a default. */
  ttlMs?: number;
}

interface Description {
  meta?: Record<string, string>;
  contentType?: string;
}

/** Defaults for the requests of a bucket handle. Without them, the bucket's own settings apply. */
export interface BucketOptions extends ReadOptions, WriteLevels, Expiry {}
export interface UpdateOptions extends BucketOptions, Description {}

export interface LoadOptions extends BucketOptions {
  /** The longest wait for another caller's lease, before loading without the cache. The default is 60,000. */
  maxWaitMs?: number;
}

export interface NearCacheOptions {
  maxBytes: number;
  /** The longest time for which an entry is served, whatever happens to its invalidations. */
  maxStalenessMs: number;
}

export interface DeleteOptions extends WriteLevels {
  /** The level of the read that finds the values to replace. */
  r?: Level;
  context?: string;
  /** Sends no context, instead of reading one first. */
  blind?: boolean;
  /** An ETag, or `*` for any value. */
  ifMatch?: string;
  ifAbsent?: boolean;
  idempotencyKey?: string;
  /** Marks the repeat of a write with an unknown outcome. `retryOptions` sets it. */
  repeat?: boolean;
  /** In a repeat, the `Date.now()` at which the first call began. `retryOptions` sets it. */
  firstAttemptAt?: number;
}

export interface PatchOptions extends DeleteOptions, Expiry {
  /** Keeps the expiry of a key that has a value. `ttlMs` then applies only to a new key. */
  keepTtl?: boolean;
}

export interface PutOptions extends PatchOptions, Description {}

/** A change to a counter, set or map. */
export interface Patch {
  add?: Iterable<string>;
  remove?: Iterable<string>;
  set?: Record<string, unknown>;
  increment?: number | bigint | Record<string, number | bigint>;
  clear?: boolean;
}

export interface ListOptions extends CallOptions, Explainable {
  prefix?: Key;
  pageSize?: number;
  r?: Level;
  allowGaps?: boolean;
  /** The inclusive lower bound, also with `reverse`. */
  start?: Key;
  /** The exclusive upper bound, also with `reverse`. */
  end?: Key;
  reverse?: boolean;
  /** The most keys to return or count. */
  limit?: number;
}

export interface KeysOptions extends ListOptions {
  /** Lists one folder in place of the keys that agree up to the first delimiter after the prefix. */
  delimiter?: Key;
}

/** The value of an indexed field. */
export type Scalar = string | number | bigint | boolean | null;
/** The keys that one query covers. A query of a `group` index needs the group's `prefix`. */
export type IndexScope = 'bucket' | 'group';

export interface EnsureIndexOptions extends CallOptions {
  scope?: IndexScope;
}

export interface QueryOptions extends Omit<ListOptions, 'start' | 'end' | 'allowGaps'> {
  /** The value of the first field, or those of the leading fields. */
  eq?: Scalar | readonly Scalar[];
  /** The inclusive lower bound of the next field, also with `reverse`. */
  from?: Scalar;
  /** The exclusive upper bound of the next field, also with `reverse`. */
  below?: Scalar;
  /** The inclusive upper bound of the next field, instead of `below`. */
  through?: Scalar;
  /** The start of the string in the next field. */
  beginsWith?: string;
}

export interface PageOptions {
  /** The number of items in a full page. */
  limit: number;
  /** The cursor of the previous page, which had the same conditions and order. */
  cursor?: string | null;
}

export type CountOptions = Omit<KeysOptions, 'reverse' | 'pageSize' | 'allowGaps'>;
export type QueryCountOptions = Omit<QueryOptions, 'reverse' | 'pageSize'>;

export type KeyRange = Pick<ListOptions, 'prefix' | 'start' | 'end'>;

export interface DeleteRangeOptions extends CallOptions {
  r?: Level;
  w?: Level;
  pageSize?: number;
}

export interface FeedOptions extends CallOptions, Explainable {
  prefix?: Key;
  pageSize?: number;
  /** The cursor of a page, or `now` to skip the existing keys. */
  cursor?: string;
  /** `false` ends the feed once it has caught up. */
  follow?: boolean;
}

export interface LockOptions extends CallOptions {
  /** The time after its last renewal at which the lock expires. */
  ttlMs: number;
}

/** The settings of a bucket. The node checks them, so those of a newer release work too. */
export interface BucketSettings {
  n?: number;
  regions?: Record<string, number>;
  onlyListedRegions?: boolean;
  mode?: 'siblings' | 'lww' | 'linearizable' | 'counter' | 'set' | 'map';
  groupBy?: string;
  /** With `lww`, the JSON Pointer of the field whose highest value wins. */
  orderBy?: string;
  /** Whether to create the bucket although unreachable members may have keys that it would hide. Not stored. */
  ignoreUnreachable?: boolean;
  role?: 'store' | 'cache';
  r?: Level;
  w?: Level;
  blindWrites?: 'sibling' | 'reject' | 'overwrite';
  sloppy?: boolean;
  changes?: boolean;
  /** `Infinity` removes the default lifetime. */
  ttlMs?: number;
  maxValue?: number | string;
  maxSiblings?: number;
  maxObject?: number | string;
  /** Requests per second over all nodes. 0 or `null` removes the limit. */
  maxRate?: number | null;
  /** Bytes, or a size such as `'1GiB'`. 0 or `null` removes the limit. */
  maxBytes?: number | string | null;
  /** Whether the bucket refuses to be purged, deleted or flushed. `null` is the same as `false`. */
  protected?: boolean | null;
  origin?: string;
  backing?: string;
  staleWhileRevalidateMs?: number;
  staleIfErrorMs?: number;
  negativeTtlMs?: number;
  ttlJitter?: number;
  originTimeoutMs?: number;
  /** The settings that return to their defaults, such as `['ttlMs', 'regions.eu']`. */
  reset?: readonly (ResettableSetting | `regions.${string}`)[];
}

export type ResettableSetting = Exclude<
  keyof BucketSettings,
  'mode' | 'role' | 'groupBy' | 'orderBy' | 'ignoreUnreachable' | 'reset'
>;

export type Condition = { key: Key; etag: string } | { key: Key; exists: boolean };

export interface TransactOptions extends CallOptions, Explainable {
  conditions?: Condition[];
  idempotencyKey?: string;
  /** Marks the repeat of a write with an unknown outcome. `retryOptions` sets it. */
  repeat?: boolean;
  /** In a repeat, the `Date.now()` at which the first call began. `retryOptions` sets it. */
  firstAttemptAt?: number;
}

type Step<Kind, Options> = { op: Kind; key: Key } & Omit<Options, keyof CallOptions>;

/** A step of a batch. It has the arguments of the bucket method with the same name. */
export type Operation<T> =
  | Step<'get', ReadOptions>
  | Step<'put', PutOptions & { value: T }>
  | Step<'delete', DeleteOptions>
  | Step<'increment', PatchOptions & { amount?: number | bigint }>
  | Step<'patch', PatchOptions & Patch>;

export type TransactionPutOptions = Expiry & Description;

export type TransactionOperation<T> =
  | Step<'get' | 'delete', object>
  | Step<'put', TransactionPutOptions & { value: T }>
  | Step<'increment', Expiry & { amount?: number | bigint }>;
