// Retries and failover.
//
// Every write has an idempotency key, so any transient failure is retried. Attempts never overlap, because two nodes
// that coordinate one write at once could each create a version. While other nodes are untried, an attempt gets half of
// the remaining time, which leaves the rest for them if its node is frozen.
//
// After an attempt that may have been applied, a write carries its age, so that a key which has forgotten that attempt
// does not apply it again.
//
// A rate limit applies to the whole cluster, so a request that exceeds one waits and stays with its node. That
// costs time, but no attempt.

import { checked, CLIENT } from './checks.js';
import { text } from './codecs.js';
import { decodeFailure, type Reply } from './decode.js';
import { type Request, toByteString } from './encode.js';
import { Doubt, doubtAfter, type Failure, isTransient, lacksReplicas, toError } from './errors.js';
import type { CallOptions, NearCacheOptions } from './options.js';
import type { CacheProblem } from './problems.js';
import { isSentOnce, markIfUnproven } from './proxy.js';
import { randomId } from './random.js';
import { backoff, checkDuration, formatDuration, sleep } from './time.js';
import { traceHeaders } from './trace.js';

const MAX_NODE_TIMEOUT_MS = 30_000;
/** Extra time to wait for a response beyond the timeout sent to the node. */
const GRACE_MS = 250;
/** An attempt of a read that the caller can do without gets a fifth of the timeout, but at least this long. */
const MIN_OPTIONAL_WAIT_MS = 1000;
/** The codes with which Node.js reports that it could not connect, or did not accept the node's certificate. */
const NOT_SENT = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT|UNABLE_TO_VERIFY_LEAF_SIGNATURE)$|CERT/;

export interface ClientOptions {
  token?: string;
  /** The time for all attempts of a request. The default is 5,000. */
  timeoutMs?: number;
  /** The default is 8, or the number of endpoints if that is higher. Above 1, rate-limited attempts do not count. */
  maxAttempts?: number;
  /** Replaces the global `fetch`, for example to trust another CA. */
  fetch?: (url: string, init: RequestInit) => Promise<Response>;
  /** Answers reads of one replica from this process's memory. A client with it needs `close`. */
  nearCache?: NearCacheOptions;
  /**
   * Adds `traceparent` and `tracestate` to the carrier before each request, synchronously. With OpenTelemetry:
   * `(carrier) => propagation.inject(context.active(), carrier)`.
   */
  injectTrace?: (carrier: Record<string, string>) => void;
  /** Gets each failure that `getOrLoad` works around, instead of `console.warn`. */
  onCacheProblem?: (problem: CacheProblem) => unknown;
}

type Attempt<R> = { value: R } | { failure: Failure; timedOut?: boolean };

/** The end of a call. `doubt` is what the attempts before the successful one have left. */
export type Ending<R> = { value: R; doubt: Doubt; node: number } | { failure: Failure };

function parseEndpoint(endpoint: string): string {
  const url = URL.canParse(endpoint) ? new URL(endpoint) : undefined;
  if (url?.username || url?.password) throw new TypeError('an endpoint cannot contain credentials; use a token');
  if (!url || !/^https?:$/.test(url.protocol) || url.search || url.hash) {
    throw new TypeError(`invalid endpoint ${endpoint}; expected a URL such as http://127.0.0.1:7400`);
  }
  return url.href.replace(/\/+$/, '');
}

/** A client's endpoints and retry policy. */
export class Nodes {
  readonly timeoutMs: number;
  readonly maxAttempts: number;
  private readonly endpoints: string[];
  // These can hold secrets, and a `private` field would show in logs and JSON.
  readonly #authorization: string | undefined;
  readonly #fetch: ClientOptions['fetch'];
  readonly #injectTrace: ClientOptions['injectTrace'];
  private preferred = 0;

  constructor(endpoints: string | readonly string[], options: ClientOptions) {
    const { token, timeoutMs, maxAttempts, fetch, injectTrace } = checked(options, CLIENT);
    const urls = typeof endpoints === 'string' ? endpoints.split(',') : endpoints;
    this.endpoints = [...new Set(urls.map(parseEndpoint))];
    if (this.endpoints.length === 0) throw new RangeError('a client needs at least one endpoint');
    this.timeoutMs = checkDuration('timeoutMs', timeoutMs ?? 5000);
    this.maxAttempts = maxAttempts ?? Math.max(8, this.endpoints.length);
    if (!(this.maxAttempts >= 1)) throw new RangeError(`maxAttempts must be at least 1, got ${maxAttempts}`);
    if (token !== undefined && !/^[!-~]+$/.test(token.trim())) {
      throw new TypeError('the token must be printable ASCII without spaces');
    }
    this.#authorization = token && `Bearer ${token.trim()}`;
    this.#fetch = fetch;
    if (injectTrace !== undefined && typeof injectTrace !== 'function') {
      throw new TypeError(`injectTrace must be a function, got ${typeof injectTrace}`);
    }
    this.#injectTrace = injectTrace;
  }

  /** Sends a request until it succeeds, fails permanently or runs out of time or attempts. */
  async call<R>(request: Request, decode: (reply: Reply) => R, options: CallOptions): Promise<R> {
    const idempotencyKey = request.idempotencyKey ?? (request.writes ? randomId() : undefined);
    const ending = await this.tryCall({ ...request, idempotencyKey }, decode, options);
    if ('value' in ending) return ending.value;
    throw toError(ending.failure, idempotencyKey, request.headers?.['quorate-context']);
  }

  /** Like `call`, but returns a failure. The request must already be idempotent. */
  async tryCall<R>(request: Request, decode: (reply: Reply) => R, options: CallOptions): Promise<Ending<R>> {
    if (this.#injectTrace && !request.isBackground) {
      request = { ...request, headers: { ...request.headers, ...traceHeaders(this.#injectTrace) } };
    }
    const count = this.endpoints.length;
    const queue = this.endpoints.map((_, offset) => ({ index: (this.preferred + offset) % count, readyAt: 0 }));
    let deadline = performance.now() + checkDuration('timeoutMs', options.timeoutMs ?? this.timeoutMs);
    const firstAttemptAt = request.firstAttemptAt ?? Date.now();
    const began = performance.now() - Math.max(Date.now() - firstAttemptAt, 0);
    let doubt = Doubt.None;
    let reported: Failure | undefined;
    for (let attempts = 1, rateLimited = 0; ; attempts++) {
      const [node, started] = [queue[0]!, performance.now()];
      const canFailOver = attempts < count && attempts < this.maxAttempts;
      const share = Math.max(deadline - started, 1) / (canFailOver ? 2 : 1);
      const longest = request.isOptional ? Math.max((deadline - began) / 5, MIN_OPTIONAL_WAIT_MS) : Infinity;
      const limit = Math.min(share, longest, MAX_NODE_TIMEOUT_MS);
      if (doubt === Doubt.Attempt || request.firstAttemptAt) {
        // The monotonic clock may have stood still while the machine slept.
        const age = Math.max(started - began, Date.now() - firstAttemptAt);
        request = { ...request, headers: { ...request.headers, 'quorate-retry-age': `${Math.ceil(age)}` } };
      }
      const attempt = await this.attempt(this.endpoints[node.index]!, request, decode, limit, options.signal);
      if ('value' in attempt) return { value: attempt.value, doubt, node: node.index };
      const { failure, timedOut } = attempt;
      if (request.writes) doubt = doubtAfter(failure, doubt);

      // An endpoint that is down says less than a serving node's answer, of which it is often the cause.
      if (!reported || failure.code !== 'unreachable' || ['unreachable', 'not_serving'].includes(reported.code)) {
        reported = failure;
      }

      const now = performance.now();
      deadline += Math.min(request.waitMs ?? 0, now - started);
      if (failure.code === 'rate_limited') {
        node.readyAt = now + (failure.retryAfterMs ?? 0) + backoff(rateLimited++);
        if (this.maxAttempts > 1) attempts--;
      } else {
        if (isTransient(failure)) this.leave(node.index);
        node.readyAt = now + (failure.retryAfterMs ?? 0) + backoff(Math.floor(attempts / count));
        // The node may be frozen, so retry the others first.
        if (timedOut && count > 1) node.readyAt = (now + deadline) / 2;
        queue.sort((a, b) => a.readyAt - b.readyAt);
      }
      const { readyAt } = queue[0]!;
      const hasTriedEnough = request.isOptional && lacksReplicas(failure.code) && attempts >= count;
      const isLast = hasTriedEnough || attempts >= this.maxAttempts;
      if (!isTransient(failure) || isLast || Math.max(now, readyAt) >= deadline) {
        return { failure: { ...reported, mayApply: doubt !== Doubt.None, firstAttemptAt } };
      }
      // A timer can fire slightly early.
      while (performance.now() < readyAt) await sleep(readyAt - performance.now(), options.signal);
    }
  }

  /** Starts later requests at the next node, unless they already start elsewhere. */
  leave(node: number): void {
    if (this.preferred === node) this.preferred = (node + 1) % this.endpoints.length;
  }

  private async attempt<R>(
    endpoint: string,
    request: Request,
    decode: (reply: Reply) => R,
    limit: number,
    signal: AbortSignal | undefined,
  ): Promise<Attempt<R>> {
    const [url, init] = this.build(endpoint, request, limit);
    signal?.throwIfAborted();
    const controller = new AbortController();
    const abort = () => controller.abort();
    const timer = setTimeout(abort, (request.waitMs ?? 0) + limit + Math.min(GRACE_MS, limit / 4));
    signal?.addEventListener('abort', abort);
    let reply: Reply;
    try {
      const response = await (this.#fetch ?? fetch)(url, { ...init, signal: controller.signal });
      const { status, headers } = response;
      reply = { status, headers, body: await response.text(), isSentOnce: isSentOnce(endpoint, headers) };
    } catch (error) {
      signal?.throwIfAborted();
      const cause = ((error as Error).cause ?? error) as { code?: unknown; message?: string };
      const timedOut = controller.signal.aborted;
      const detail = `no response from ${endpoint}: ${timedOut ? 'timed out' : cause.message || String(cause.code)}`;
      return { failure: { code: 'unreachable', detail, mayApply: !NOT_SENT.test(String(cause.code)) }, timedOut };
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener('abort', abort);
    }
    const succeeded = (reply.status >= 200 && reply.status < 300) || (reply.status === 304 && request.waitMs);
    if (!succeeded) return { failure: markIfUnproven(decodeFailure(reply), reply.status, reply) };
    try {
      return { value: decode(reply) };
    } catch (error) {
      const detail = `${endpoint} sent a malformed response (${String(error)}); is it a Quorate node?`;
      return { failure: { code: 'unexpected', detail, mayApply: true } };
    }
  }

  private build(endpoint: string, request: Request, limit: number): [string, RequestInit] {
    const query = new URLSearchParams(request.omitsTimeout ? {} : { timeout: formatDuration(limit) });
    if (request.waitMs) query.set('wait', formatDuration(request.waitMs));
    if (request.explain) query.set('explain', '1');
    for (const [name, value] of Object.entries(request.query ?? {})) {
      if (Array.isArray(value)) for (const item of value) query.append(name, item);
      else if (value !== undefined) query.set(name, String(value));
    }
    const headers = new Headers({ accept: 'application/vnd.quorate.object+json, application/json' });
    const given = { ...request.headers, authorization: this.#authorization, 'idempotency-key': request.idempotencyKey };
    for (const [name, value] of Object.entries(given)) {
      if (value !== undefined) headers.set(name, toByteString(text.encode(value)));
    }
    const body = request.body as BodyInit | undefined;
    // A node does not read `+` as a space.
    const search = String(query).replaceAll('+', '%20');
    return [`${endpoint}${request.path}?${search}`, { method: request.method, headers, body, redirect: 'manual' }];
  }
}
