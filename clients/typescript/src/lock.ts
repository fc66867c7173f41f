// Locks.
//
// A lock is a key with a TTL whose value is its holder's random ID. After a write with an unknown outcome, the ID shows
// whether the lock is still the holder's. The holder trusts a write for the TTL less the clock drift, counted from
// before the request was sent, so it considers the lock lost before any node considers it expired.

import { CALL, checked } from './checks.js';
import { text } from './codecs.js';
import type { Core } from './core.js';
import { ConditionFailedError, LockLostError, RequestError, UnknownOutcomeError } from './errors.js';
import { Moment } from './moment.js';
import type { CallOptions, Key, LockOptions } from './options.js';
import { randomId } from './random.js';
import { backoff, checkDuration, sleep } from './time.js';

/** The longest sleep of a waiter or holder. Timers stand still while the machine is suspended. */
const POLL_INTERVAL_MS = 250;
/** A delete fails if a renewal whose response was lost has applied first. */
const RELEASE_ATTEMPTS = 3;

/** A lock's key and settings. */
interface Target {
  core: Core<string>;
  key: Key;
  ttlMs: number;
  leaseMs: number;
}

async function open<T>(bucket: Core<T>, key: Key, options: LockOptions): Promise<Target> {
  const ttlMs = checkDuration('ttlMs', checked(options, [...CALL, 'ttlMs']).ttlMs);
  const drift = (await bucket.settings(options, { refresh: true })).maxClockDriftMs;
  if (drift === undefined) {
    throw new TypeError(`a lock needs a bucket with mode=linearizable, and ${bucket.name} is not one`);
  }
  if (ttlMs < 2 * drift) throw new RangeError(`ttlMs must be at least ${2 * drift}, twice cluster.max_clock_drift`);
  const core = bucket.derive(text, { timeoutMs: bucket.callOptions(options).timeoutMs });
  // The holder's clock may also run slower than those of the nodes.
  return { core, key, ttlMs, leaseMs: ttlMs * 0.99 - drift };
}

async function ownVersion({ core, key }: Target, id: string, options: CallOptions): Promise<string | undefined> {
  const { siblings, etag } = await core.read({ ...options, op: 'get', key, r: 'quorum' });
  return siblings[0] && new TextDecoder().decode(siblings[0].data) === id ? etag : undefined;
}

async function tryAcquire(target: Target, signal: AbortSignal | undefined): Promise<Lock | undefined> {
  const [{ core, key, ttlMs }, id, sentAt] = [target, randomId(), new Moment()];
  let version: string | undefined;
  try {
    version = (await core.write({ op: 'put', key, value: id, ttlMs, ifAbsent: true, signal })).etag;
  } catch (error) {
    if (error instanceof ConditionFailedError) return undefined;
    if (!(error instanceof UnknownOutcomeError)) throw error;
    version = await ownVersion(target, id, { signal }).catch(() => Promise.reject(error));
    if (!version) throw error;
  }
  const lock = version ? new Lock(target, id, version, sentAt) : undefined;
  if (lock?.lost) throw new LockLostError(`taking the lock ${String(key)} took longer than ttlMs allows; raise it`);
  return lock;
}

export async function tryLock<T>(bucket: Core<T>, key: Key, options: LockOptions): Promise<Lock | undefined> {
  return tryAcquire(await open(bucket, key, options), bucket.callOptions(options).signal);
}

export async function lock<T>(bucket: Core<T>, key: Key, options: LockOptions): Promise<Lock> {
  const [target, { signal }] = [await open(bucket, key, options), bucket.callOptions(options)];
  let acquired = await tryAcquire(target, signal);
  for (let attempts = 0; !acquired; attempts++) {
    await sleep(backoff(attempts, POLL_INTERVAL_MS), signal);
    try {
      // Read first, because a failed condition costs a consensus round and delays the holder's renewals.
      if (!(await target.core.read({ op: 'get', key, signal })).exists) acquired = await tryAcquire(target, signal);
    } catch (error) {
      if (!(error instanceof RequestError && error.isTransient)) throw error;
      if (error.code === 'rate_limited') await sleep(error.retryAfterMs, signal);
    }
  }
  return acquired;
}

/** A held lock, which renews itself until it is released or lost. */
export class Lock {
  /** A token that sorts after those of all earlier holders. Renewals do not change it. */
  readonly fencingToken: string;
  private readonly ended = new AbortController();
  /** Aborts when the lock is lost or released. */
  readonly signal: AbortSignal = this.ended.signal;
  private readonly renewing: Promise<void>;
  private released: Promise<void> | undefined;

  /** @internal */
  constructor(
    private readonly target: Target,
    private readonly id: string,
    private version: string,
    private renewedAt: Moment,
  ) {
    this.fencingToken = version;
    this.renewing = this.keepRenewing().catch((error: unknown) => this.ended.abort(error));
  }

  /** The time for which the lock is held even if no renewal succeeds, or 0. */
  get remainingMs(): number {
    const remaining = this.target.leaseMs - this.renewedAt.elapsedMs();
    if (remaining <= 0) this.ended.abort(this.lostError());
    return this.signal.aborted ? 0 : remaining;
  }

  /** Whether the lock may have passed to another client. A lost lock stays lost. */
  get lost(): boolean {
    return this.remainingMs === 0;
  }

  /** Releases the lock. Throws `LockLostError` if it was lost. After any other error, it expires by itself. */
  release(): Promise<void> {
    return (this.released ??= this.stopAndDelete());
  }

  private lostError(): LockLostError {
    return new LockLostError(`the lock ${String(this.target.key)} was lost before its release`);
  }

  private async keepRenewing(): Promise<void> {
    while (!this.lost) {
      // Renew once a third of the lease has passed.
      let delay = Math.min(this.remainingMs - (this.target.leaseMs * 2) / 3, POLL_INTERVAL_MS);
      try {
        if (delay <= 0) await this.renew();
      } catch (error) {
        if (!(error instanceof RequestError)) throw error;
        delay = error.retryAfterMs + backoff(4, POLL_INTERVAL_MS);
      }
      if (delay > 0) await sleep(Math.min(delay, this.remainingMs), this.signal);
    }
  }

  private async renew(): Promise<void> {
    const target = { ...this.target, core: this.target.core.inBackground() };
    const [{ core, key, ttlMs }, sentAt] = [target, new Moment()];
    // Leave time for further attempts if a node is frozen.
    const timeoutMs = Math.min(core.defaults.timeoutMs ?? core.nodes.timeoutMs, Math.max(this.remainingMs / 3, 1));
    const options = { timeoutMs, signal: this.signal };
    try {
      const { etag } = await core.write({ ...options, op: 'put', key, value: this.id, ttlMs, ifMatch: this.version });
      this.version = etag ?? this.version;
      if (!this.lost) this.renewedAt = sentAt;
    } catch (error) {
      if (!(error instanceof ConditionFailedError)) throw error;
      await this.findVersion(target, options);
    }
  }

  /** Adopts the version of a renewal whose response was lost, or throws if the key has another holder. */
  private async findVersion(target: Target, options: CallOptions): Promise<void> {
    const version = await ownVersion(target, this.id, options);
    if (!version) throw this.lostError();
    this.version = version;
  }

  private async stopAndDelete(): Promise<void> {
    const wasLost = this.lost;
    this.ended.abort();
    await this.renewing;
    await this.delete().catch((error: unknown) => {
      if (!wasLost) throw error;
    });
    if (wasLost) throw this.lostError();
  }

  private async delete(attempt = 1): Promise<void> {
    try {
      await this.target.core.write({ op: 'delete', key: this.target.key, ifMatch: this.version });
    } catch (error) {
      if (!(error instanceof ConditionFailedError) || attempt === RELEASE_ATTEMPTS) throw error;
      await this.findVersion(this.target, {});
      await this.delete(attempt + 1);
    }
  }
}
