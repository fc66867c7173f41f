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
// costs time, but no attempt. Neither does a connection that the node has closed while it was idle.

import { checked, CLIENT } from './checks.js';
import { decodeFailure, type Reply } from './decode.js';
import { destinationOf } from './dial.js';
import { encodeHeaders, encodeQuery, type Request } from './encode.js';
import { Doubt, doubtAfter, type Failure, isTransient, lacksReplicas, toError } from './errors.js';
import { type Fetch, FetchTransport } from './fetch-transport.js';
import { nodeTransports, usesEnvironmentProxy } from './node-transport.js';
import type { CallOptions, NearCacheOptions } from './options.js';
import type { CacheProblem } from './problems.js';
import { isSentOnce, markIfUnproven } from './proxy.js';
import { randomId } from './random.js';
import { nodeJs } from './runtime.js';
import { backoff, checkDuration, formatDuration, sleep } from './time.js';
import { traceHeaders } from './trace.js';
import { Cancellation, type Message, type Transport } from './transport.js';

const MAX_NODE_TIMEOUT_MS = 30_000;
/** Extra time to wait for a response beyond the timeout sent to the node. */
const GRACE_MS = 250;
/** An attempt of a read that the caller can do without gets a fifth of the timeout, but at least this long. */
const MIN_OPTIONAL_WAIT_MS = 1000;

export interface ClientOptions {
  token?: string;
  /** The time for all attempts of a request. The default is 5,000. */
  timeoutMs?: number;
  /** The default is 8, or the number of endpoints if that is higher. Above 1, rate-limited attempts do not count. */
  maxAttempts?: number;
  /** Sends all requests, for example through a proxy or with a client certificate. */
  fetch?: Fetch;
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

type Attempt<R> = { value: R } | { failure: Failure; timedOut?: boolean; wasStale?: boolean };

interface Endpoint {
  url: string;
  /** The path that precedes every route, or an empty string. */
  prefix: string;
  /** The host and port, as a node lists its own. */
  address: string;
  transport: Transport;
}

/** The times of one attempt. */
interface Timing {
  /** The time that the node gets, less whatever passes until the request is sent. */
  limitMs: number;
  /** Returns the time since the first attempt, if that may have applied the write. */
  ageMs: (() => number) | undefined;
}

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

function toEndpoints(endpoints: string[], fetch: Fetch | undefined): Endpoint[] {
  const urls = endpoints.map((endpoint) => new URL(endpoint));
  const transports =
    nodeJs && !fetch && !usesEnvironmentProxy(nodeJs)
      ? nodeTransports(nodeJs, urls)
      : urls.map((url) => new FetchTransport(url, fetch));
  return urls.map((url, index) => ({
    url: endpoints[index]!,
    prefix: endpoints[index]!.slice(url.origin.length),
    address: `${url.hostname}:${destinationOf(url).port}`,
    transport: transports[index]!,
  }));
}

/** A client's endpoints and retry policy. */
export class Nodes {
  readonly timeoutMs: number;
  readonly maxAttempts: number;
  // These can hold secrets, and a `private` field would show in logs and JSON.
  readonly #authorization: string | undefined;
  readonly #endpoints: Endpoint[];
  readonly #injectTrace: ClientOptions['injectTrace'];
  private preferred = 0;

  constructor(endpoints: string | readonly string[], options: ClientOptions) {
    const { token, timeoutMs, maxAttempts, fetch, injectTrace } = checked(options, CLIENT);
    const urls = typeof endpoints === 'string' ? endpoints.split(',') : endpoints;
    this.#endpoints = toEndpoints([...new Set(urls.map(parseEndpoint))], fetch);
    if (this.#endpoints.length === 0) throw new RangeError('a client needs at least one endpoint');
    this.timeoutMs = checkDuration('timeoutMs', timeoutMs ?? 5000);
    this.maxAttempts = maxAttempts ?? Math.max(8, this.#endpoints.length);
    if (!(this.maxAttempts >= 1)) throw new RangeError(`maxAttempts must be at least 1, got ${maxAttempts}`);
    if (token !== undefined && !/^[!-~]+$/.test(token.trim())) {
      throw new TypeError('the token must be printable ASCII without spaces');
    }
    this.#authorization = token && `Bearer ${token.trim()}`;
    if (injectTrace !== undefined && typeof injectTrace !== 'function') {
      throw new TypeError(`injectTrace must be a function, got ${typeof injectTrace}`);
    }
    this.#injectTrace = injectTrace;
  }

  /** The number of endpoints. */
  get count(): number {
    return this.#endpoints.length;
  }

  /** Sends a request until it succeeds, fails permanently or runs out of time or attempts. */
  async call<R>(request: Request, decode: (reply: Reply) => R, options: CallOptions): Promise<R> {
    const idempotencyKey = request.idempotencyKey ?? (request.writes ? randomId() : undefined);
    const ending = await this.tryCall(idempotencyKey ? { ...request, idempotencyKey } : request, decode, options);
    if ('value' in ending) return ending.value;
    throw toError(ending.failure, idempotencyKey, request.headers?.['quorate-context']);
  }

  /** Like `call`, but returns a failure. The request must already be idempotent. */
  async tryCall<R>(request: Request, decode: (reply: Reply) => R, options: CallOptions): Promise<Ending<R>> {
    if (this.#injectTrace && !request.isBackground) {
      request = { ...request, headers: { ...request.headers, ...traceHeaders(this.#injectTrace) } };
    }
    const count = this.#endpoints.length;
    const queue = this.#endpoints.map((_, offset) => ({
      index: (this.preferred + offset) % count,
      readyAt: 0,
      hasReconnected: false,
    }));
    let deadline = performance.now() + checkDuration('timeoutMs', options.timeoutMs ?? this.timeoutMs);
    const firstAttemptAt = request.firstAttemptAt ?? Date.now();
    const began = performance.now() - Math.max(Date.now() - firstAttemptAt, 0);
    // The monotonic clock may have stood still while the machine slept.
    const age = () => Math.max(performance.now() - began, Date.now() - firstAttemptAt);
    let doubt = Doubt.None;
    let reported: Failure | undefined;
    for (let attempts = 1, rateLimited = 0; ; attempts++) {
      const [node, started] = [queue[0]!, performance.now()];
      const canFailOver = attempts < count && attempts < this.maxAttempts;
      const share = Math.max(deadline - started, 1) / (canFailOver ? 2 : 1);
      const longest = request.isOptional ? Math.max((deadline - began) / 5, MIN_OPTIONAL_WAIT_MS) : Infinity;
      const limitMs = Math.min(share, longest, MAX_NODE_TIMEOUT_MS);
      const timing = { limitMs, ageMs: doubt === Doubt.Attempt || request.firstAttemptAt ? age : undefined };
      const attempt = await this.attempt(this.#endpoints[node.index]!, request, decode, timing, options.signal);
      if ('value' in attempt) return { value: attempt.value, doubt, node: node.index };
      const { failure, timedOut, wasStale } = attempt;
      if (request.writes) doubt = doubtAfter(failure, doubt);

      // An endpoint that is down says less than a serving node's answer, of which it is often the cause.
      if (!reported || failure.code !== 'unreachable' || ['unreachable', 'not_serving'].includes(reported.code)) {
        reported = failure;
      }

      const now = performance.now();
      deadline += Math.min(request.waitMs ?? 0, now - started);
      if (wasStale && !node.hasReconnected && now < deadline) {
        node.hasReconnected = true;
        attempts--;
        continue;
      }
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
    if (this.preferred === node) this.preferred = (node + 1) % this.#endpoints.length;
  }

  private async attempt<R>(
    endpoint: Endpoint,
    request: Request,
    decode: (reply: Reply) => R,
    timing: Timing,
    signal: AbortSignal | undefined,
  ): Promise<Attempt<R>> {
    const message = this.build(endpoint, request, timing);
    signal?.throwIfAborted();

    // One timer covers the queue, the name lookup, the connection, TLS and the request.
    const cancellation = new Cancellation();
    const graceMs = Math.min(GRACE_MS, timing.limitMs / 4);
    const timer = setTimeout(cancellation.cancel, Math.ceil(message.waitMs + timing.limitMs + graceMs));
    signal?.addEventListener('abort', cancellation.cancel);
    const response = await endpoint.transport.send(message, cancellation);
    clearTimeout(timer);
    signal?.removeEventListener('abort', cancellation.cancel);
    if ('cause' in response) {
      signal?.throwIfAborted();
      const timedOut = cancellation.isCancelled;
      const detail = `no response from ${endpoint.url}: ${timedOut ? 'timed out' : response.cause}`;
      const failure: Failure = { code: 'unreachable', detail, mayApply: response.maybeSent };
      return { failure, timedOut, wasStale: response.wasStale };
    }

    const { status, headers, body } = response;
    const reply = { status, headers, body, isSentOnce: isSentOnce(endpoint.address, headers) };
    const succeeded = (reply.status >= 200 && reply.status < 300) || (reply.status === 304 && request.waitMs);
    if (!succeeded) return { failure: markIfUnproven(decodeFailure(reply), reply.status, reply) };
    try {
      return { value: decode(reply) };
    } catch (error) {
      const detail = `${endpoint.url} sent a malformed response (${String(error)}); is it a Quorate node?`;
      return { failure: { code: 'unexpected', detail, mayApply: true } };
    }
  }

  private build({ prefix }: Endpoint, request: Request, { limitMs, ageMs }: Timing): Message {
    const started = performance.now();
    const query = encodeQuery(request);
    const finish = (waitMs: number) => {
      // The node must give up before the client does, or the next attempt could overlap this one. A transport that has
      // shortened the wait has spent that time itself.
      const spentMs = waitMs < (request.waitMs ?? 0) ? 0 : Math.floor(performance.now() - started);
      const timeout = request.omitsTimeout ? '' : `&timeout=${formatDuration(limitMs - spentMs)}`;
      const wait = waitMs ? `&wait=${formatDuration(waitMs)}` : '';
      return {
        target: `${prefix}${request.path}?${(timeout + wait + query).slice(1)}`,
        headers: ageMs && { 'quorate-retry-age': `${Math.ceil(ageMs())}` },
      };
    };
    const headers = encodeHeaders(request, this.#authorization);
    return { method: request.method, headers, body: request.body, waitMs: request.waitMs ?? 0, finish };
  }
}
