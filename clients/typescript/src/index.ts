export type { BatchResult } from './batch.js';
export type { Bucket } from './bucket.js';
export { Client } from './client.js';
export { bytes, type Codec, json, text } from './codecs.js';
export {
  ConditionFailedError,
  CursorExpiredError,
  ERROR_CODES,
  type ErrorCode,
  type ErrorReason,
  IncompleteListingError,
  IndexNotReadyError,
  LockLostError,
  NotAppliedError,
  QuorateError,
  RequestError,
  SiblingsError,
  SupersededError,
  UnknownOutcomeError,
} from './errors.js';
export type { Explain, ExplainedReplica, ExplainedStep } from './explain.js';
export type { ClientOptions } from './failover.js';
export type { IndexProgress, IndexStatus } from './indexes.js';
export type { Lock } from './lock.js';
export type { NearCacheStats } from './near-table.js';
export type * from './options.js';
export type { CacheProblem, CacheProblemKind } from './problems.js';
export { type ChangePage, Entry, type Page, ReadResult, Row, type Sibling, type Sum, WriteResult } from './results.js';
export type { Transaction } from './transaction.js';
