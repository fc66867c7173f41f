// Errors. The class of a failed request's error shows whether the request may have been applied.

import type { WireSibling } from './decode.js';
import type { Explain } from './explain.js';
import type { Sibling } from './results.js';

export const ERROR_CODES = [
  'bad_body', 'bad_bucket', 'bad_context', 'bad_floor', 'bad_key', 'bad_parameter', 'body_timeout', 'bucket_full',
  'clock_drift', 'context_required', 'context_too_large', 'cursor_expired', 'disk_full', 'forbidden',
  'headers_too_large', 'hints_full', 'idempotency_in_flight', 'idempotency_reused', 'internal', 'layout_conflict',
  'layout_refused', 'method_not_allowed', 'no_such_route', 'not_known', 'not_serving', 'not_yet', 'object_too_large',
  'origin_failed', 'overloaded', 'precondition_failed', 'precondition_needs_cas', 'protected', 'quorum_unavailable',
  'rate_limited', 'read_only', 'read_timeout', 'replicas_failed', 'session_unmet', 'tls_required', 'too_many_siblings',
  'unauthorized', 'undecided', 'unsupported_encoding', 'value_too_large', 'write_timeout',
  // No response arrived.
  'unreachable',
  // The response is malformed, or has a code from a newer release.
  'unexpected',
] as const;

export const ERROR_REASONS = [
  'batch_full', 'bucket_full', 'changes_disabled', 'context_outdated', 'data_lost', 'decommissioned', 'disk_stalled',
  'incomplete_listing', 'needs_patch', 'no_such_bucket', 'not_an_integer', 'not_linearizable', 'not_mergeable',
  'origin_failed', 'overflow', 'protected', 'rate_limited', 'retry_too_old', 'transaction_too_large',
  'transactions_unavailable',
] as const;

/** The kind of failure, as in the HTTP reference. */
export type ErrorCode = (typeof ERROR_CODES)[number];
/** The specific cause, for errors that share a code. */
export type ErrorReason = (typeof ERROR_REASONS)[number];

/** Returns whether a read failed because too few replicas responded. */
export const lacksReplicas = (code: ErrorCode): boolean =>
  ['quorum_unavailable', 'read_timeout', 'replicas_failed', 'unreachable'].includes(code);

const TRANSIENT = new Set<ErrorCode>([
  'body_timeout', 'clock_drift', 'disk_full', 'hints_full', 'idempotency_in_flight', 'internal', 'layout_conflict',
  'layout_refused', 'not_serving', 'overloaded', 'quorum_unavailable', 'rate_limited', 'read_only', 'read_timeout',
  'replicas_failed', 'session_unmet', 'undecided', 'unreachable', 'write_timeout',
]);

/** The failure of one attempt. */
export interface Failure {
  code: ErrorCode;
  detail: string;
  mayApply: boolean;
  reason?: ErrorReason;
  requestId?: string;
  retryAfterMs?: number;
  condition?: number;
  explain?: Explain;
  /** The `Date.now()` at which the write's first attempt began. */
  firstAttemptAt?: number;
  /** Whether the key has recorded this rejection under the idempotency key. */
  isRecorded?: boolean;
  /** Whether this refusal may be the answer to a proxy's repeat. */
  isUnproven?: boolean;
  etag?: string;
  /** The encoded value that has failed a condition. */
  encodedCurrent?: WireSibling;
}

/** The reason why a write that has only failed so far may apply anyway, from the weakest to the strongest. */
export enum Doubt {
  None,
  /** A proxy may have sent another copy. Nodes recognise that, so a retry needs no age, which a busy key refuses. */
  Proxy,
  /** An attempt of the client's own may apply. */
  Attempt,
}

/** Returns the doubt about a write after a failure, given that from its earlier attempts. */
export function doubtAfter(failure: Failure, ...earlier: Doubt[]): Doubt {
  // The record, or the receipt of a transaction's failed condition, also keeps an earlier attempt from applying.
  if (failure.isRecorded || failure.condition !== undefined) return Doubt.None;
  return failure.mayApply ? Doubt.Attempt : Math.max(failure.isUnproven ? Doubt.Proxy : Doubt.None, ...earlier);
}

/** Returns whether the failure of a repeat shows that the first call did not apply. */
export function resolvesRepeat(failure: Pick<Failure, 'condition' | 'isRecorded'>, firstAttemptAt?: number): boolean {
  // Without the age of the first call, the key cannot know whether it has forgotten that.
  return failure.condition !== undefined || (!!failure.isRecorded && firstAttemptAt !== undefined);
}

interface RetryOptions {
  idempotencyKey?: string;
  context?: string;
  repeat?: boolean;
  firstAttemptAt?: number;
}

export const isTransient = ({ code, reason }: Failure): boolean => TRANSIENT.has(code) && reason !== 'retry_too_old';

/** Returns whether a call failed because the cluster is unavailable, and not because it was invalid or denied. */
export const isOutage = (error: unknown): boolean => error instanceof RequestError && error.isTransient;

/** Returns the error of a call that ended with this failure. Its `mayApply` must cover all the call's attempts. */
export function toError(failure: Failure, idempotencyKey?: string, context?: string): RequestError {
  const { firstAttemptAt } = failure;
  const known = { ...(context && { context }), ...(firstAttemptAt && { firstAttemptAt }) };
  const retryOptions = { idempotencyKey, ...known, repeat: true };
  if (failure.mayApply) return new UnknownOutcomeError(failure, retryOptions);
  if (failure.code === 'precondition_failed') return new ConditionFailedError(failure);
  if (failure.code === 'cursor_expired') return new CursorExpiredError(failure);
  if (failure.reason === 'incomplete_listing') return new IncompleteListingError(failure);
  return new NotAppliedError(failure);
}

/** Keeps a failed repeat unknown, unless its failure shows that the first call did not apply. */
export function unknownIfRepeat<R>(call: Promise<R>, options: RetryOptions): Promise<R> {
  const { repeat, idempotencyKey, context, firstAttemptAt } = options;
  return call.catch((error: unknown) => {
    if (!repeat || !(error instanceof NotAppliedError) || resolvesRepeat(error, firstAttemptAt)) throw error;
    throw toError({ ...error, mayApply: true, firstAttemptAt }, idempotencyKey, context);
  });
}

/** The base of this package's errors. Invalid arguments throw `TypeError` or `RangeError` instead. */
export class QuorateError extends Error {
  override name = this.constructor.name;
}

/** A failed request: either a `NotAppliedError` or an `UnknownOutcomeError`. */
export abstract class RequestError extends QuorateError {
  abstract readonly outcome: 'not_applied' | 'unknown';
  readonly code: ErrorCode;
  readonly reason: ErrorReason | undefined;
  readonly detail: string;
  readonly requestId: string | undefined;
  /** The time that the node asked clients to wait. */
  readonly retryAfterMs: number;
  /** Whether the same request could succeed later. */
  readonly isTransient: boolean;
  /** With `explain: true`, the report of the last attempt, if its response had one. */
  readonly explain: Explain | undefined;
  /** @internal */
  readonly isRecorded: boolean | undefined;

  constructor(failure: Failure) {
    super(`${failure.code}: ${failure.detail}${failure.mayApply ? ' (the write may have been applied)' : ''}`);
    this.code = failure.code;
    this.reason = failure.reason;
    this.detail = failure.detail;
    this.requestId = failure.requestId;
    this.retryAfterMs = failure.retryAfterMs ?? 0;
    this.isTransient = isTransient(failure);
    this.explain = failure.explain;
    this.isRecorded = failure.isRecorded;
  }
}

/** A request that changed nothing and never will. */
export class NotAppliedError extends RequestError {
  readonly outcome = 'not_applied';
}

/** A write that may have been applied, or may be later. */
export class UnknownOutcomeError extends RequestError {
  readonly outcome = 'unknown';

  constructor(
    failure: Failure,
    /** The options with which the same write can be repeated without applying twice. */
    readonly retryOptions: RetryOptions,
  ) {
    super(failure);
  }
}

/** A write whose condition did not hold. */
export class ConditionFailedError extends NotAppliedError {
  /** In a transaction, the position of the first condition that did not hold. */
  readonly condition: number | undefined;
  /** The ETag of the key's value, or `undefined` if it has none. A transaction reports none. */
  readonly etag: string | undefined;
  // A logged error must not show stored data.
  readonly #encoded: WireSibling | undefined;
  #current: Sibling<unknown> | undefined;

  constructor(failure: Failure) {
    super(failure);
    this.condition = failure.condition;
    this.etag = failure.etag;
    this.#encoded = failure.encodedCurrent;
  }

  /** The key's value. It can be `undefined` although there is an `etag`, for example above 16 KiB or in a batch. */
  get current(): Sibling<unknown> | undefined {
    return this.#current;
  }

  /** @internal */
  decodeCurrent(decode: (encoded: WireSibling) => Sibling<unknown> | undefined): void {
    this.#current = this.#encoded && decode(this.#encoded);
  }
}

/** A feed that has lost changes after its cursor. Discard the copy, and start without a cursor. */
export class CursorExpiredError extends NotAppliedError {}

/** An attempt to get the one value of a key that has several. */
export class SiblingsError extends QuorateError {}

/** An update that was superseded in a bucket with `order_by`, and has no higher value to return. */
export class SupersededError extends QuorateError {}

/** A listing or count that would omit keys, because some partitions have too few reachable replicas. */
export class IncompleteListingError extends NotAppliedError {}

/** An index that was created, but is not ready: its build continues, or a value has too many array elements. */
export class IndexNotReadyError extends QuorateError {}

/** A lock that may have passed to another client. */
export class LockLostError extends QuorateError {}
