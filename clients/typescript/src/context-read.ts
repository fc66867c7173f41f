// The reads that find the versions that a write is to replace.
//
// A write replaces every earlier write that a read at `r` or at `w` is certain to see. One read is enough if either
// level implies the other. Otherwise a session passes the floor of the first read to the second, whose context then
// covers both.

import type { Document } from './encode.js';
import { lacksReplicas, NotAppliedError, type RequestError } from './errors.js';
import type { Level } from './options.js';

const COUNTS: Partial<Record<Level, number>> = { any: 1, one: 1, two: 2, three: 3 };

/** Returns the number of replicas that a level needs, unless that depends on the bucket or the region. */
const count = (level: Level): number | undefined => (/^\d+$/.test(`${level}`) ? Number(level) : COUNTS[level]);

/** Returns whether a read at `strong` sees whatever one at `weak` is certain to see, for any number of replicas. */
export function implies(strong: Level, weak: Level): boolean {
  if (strong === weak || strong === 'all') return true;
  if (strong === 'each_quorum' && (weak === 'quorum' || weak === 'local_quorum')) return true;
  if ((strong === 'quorum' || strong === 'each_quorum') && count(weak) === 2) return true;
  if (weak === 'local_one') return count(strong) !== 1;
  return (count(weak) ?? Infinity) <= (count(strong) ?? 1);
}

/** Returns whether two writes at a level always share a replica, so that the later one's coordinator sees both. */
export const overlapsItself = (level: Level): boolean =>
  level === 'quorum' || level === 'all' || level === 'local_quorum' || level === 'each_quorum';

/** Returns whether a write is a touch, or a put that keeps the expiry. Its coordinator must have the current value. */
export const usesExpiry = (write: Document): boolean => !!write.touch || (write.op === 'put' && !!write.keep_ttl);

/** The reads that one write still needs. The caller sends `nextRead` and reports its result, until none is left. */
export class ContextRead {
  private readonly takesContext: boolean;

  constructor(
    private readonly write: Document,
    /** The level of the first read. */
    private r: Level | undefined,
    /** The level of the second read. A write that takes no context has none, because the node covers that level. */
    private w: Level | undefined,
    /** Whether the write goes ahead if too few replicas respond at `r`. */
    private readonly mayMiss: boolean,
  ) {
    this.takesContext = w !== undefined;
  }

  /** Returns whether a later request must carry the floor of the first read. */
  needsSession(): boolean {
    return this.r !== undefined && (this.w === undefined || !implies(this.r, this.w) || usesExpiry(this.write));
  }

  nextRead(): Document | undefined {
    const read: Document = { op: 'get', key_b64: this.write.key_b64, sloppy: this.write.sloppy };
    // Read repair could make the first read wait for a disk that the write does not need.
    if (this.r !== undefined) return { ...read, r: this.r, repair: 'async', isOptional: this.mayMiss };
    return this.w === undefined ? undefined : { ...read, r: this.w === 'any' ? 'one' : this.w };
  }

  succeed(context: string | undefined): void {
    if (this.takesContext) this.write.context = context;
    if (this.r === undefined || (this.w !== undefined && implies(this.r, this.w))) this.w = undefined;
    this.r = undefined;
  }

  /** Records a failed read. Returns the error of the write, or `undefined` if it may still go ahead. */
  fail(error: RequestError): RequestError | undefined {
    const { r, w } = this;
    const { code, reason, requestId, retryAfterMs } = error;
    if (r === undefined) {
      this.w = undefined;
      // A put at `any` must succeed with every owner down.
      return w === 'any' && this.write.op === 'put' && code !== 'rate_limited' ? undefined : error;
    }

    this.r = undefined;
    if (!lacksReplicas(code)) {
      // A client that may only write has no read to agree with.
      return code === 'forbidden' && (!this.takesContext || w === 'any') ? undefined : error;
    }
    if (this.mayMiss) return undefined;
    const subject = usesExpiry(this.write) ? 'the current expiry' : 'what to remove';
    const detail = `cannot read at r=${r} ${subject}; to accept less, pass w and no r to the call: ${error.detail}`;
    return new NotAppliedError({ code, detail, reason, requestId, retryAfterMs, mayApply: false });
  }
}
