// Requests through `node:http`, which takes a fraction of the CPU time of `fetch`.
//
// A request is written only once its connection is ready, so an exchange knows whether anything may have been sent. All
// clients share the idle connections, so a client that is dropped leaves none of its own behind.

import type { Agent, ClientRequest, IncomingMessage, RequestOptions } from 'node:http';
import type { Socket } from 'node:net';

import { type Connection, type Destination, destinationOf, Dialer } from './dial.js';
import { Permits } from './permits.js';
import type { NodeJs } from './runtime.js';
import {
  type Cancellation,
  CANCELLED,
  type Message,
  type NoResponse,
  type Received,
  type Transport,
} from './transport.js';

/** The requests in flight to one endpoint, besides those that wait for a change. Further ones queue. */
const MAX_REQUESTS = 256;
const MAX_QUEUED = 65_536;
/** Below the idle timeouts of nodes and most load balancers, which are about a minute. */
const MAX_IDLE_MS = 30_000;
/** The idle time after which a connection is checked for a close that has arrived, but has not been read. */
const CHECK_AFTER_IDLE_MS = 20;
/** A response has a context and a floor, each usable up to 256 KiB. Its other headers are small beside them. */
const MAX_HEADER_BYTES = 1 << 20;
/** Just below the longest string of V8. */
const MAX_BODY_BYTES = 500 << 20;

interface DialOptions extends RequestOptions {
  dial: () => Promise<Connection>;
}

/** The TCP socket of each connection, and the end of its latest exchange. */
const connections = new WeakMap<Socket, { tcp: Socket; idleSince: number }>();
/** The agents of plain and TLS connections. */
const agents = new Map<boolean, Agent>();

/** Returns the agent that keeps idle connections. They do not keep the process running. */
function sharedAgent(nodeJs: NodeJs, usesTls: boolean): Agent {
  const known = agents.get(usesTls);
  if (known) return known;

  const { Agent } = nodeJs.getBuiltinModule('http');
  const options = { keepAlive: true, keepAliveMsecs: MAX_IDLE_MS, timeout: MAX_IDLE_MS, maxFreeSockets: MAX_REQUESTS };
  const agent = Object.assign(new Agent(options), {
    createConnection({ dial }: DialOptions, done: (error: Error | null, socket?: Socket) => void): void {
      dial().then(({ socket, tcp }) => {
        connections.set(socket, { tcp, idleSince: performance.now() });
        done(null, socket);
      }, done);
    },
  });
  agents.set(usesTls, agent);
  return agent;
}

/** Returns whether Node.js is set to use the proxies in `HTTP_PROXY` and `HTTPS_PROXY`, which `fetch` then does. */
export function usesEnvironmentProxy({ env, execArgv }: NodeJs): boolean {
  return env.NODE_USE_ENV_PROXY === '1' || /(^|\s)--use-env-proxy/.test([env.NODE_OPTIONS, ...execArgv].join(' '));
}

/** Returns a transport for each of a client's endpoints. */
export function nodeTransports(nodeJs: NodeJs, urls: URL[]): Transport[] {
  const dialer = new Dialer(nodeJs, urls.map(destinationOf));
  return urls.map((url) => new NodeTransport(nodeJs, url, dialer));
}

class NodeTransport implements Transport {
  readonly #http;
  readonly #Buffer;
  readonly #agent: Agent;
  readonly #dialer: Dialer;
  readonly #destination: Destination;
  readonly #hostHeader: string;
  readonly #permits = new Permits(MAX_REQUESTS, MAX_QUEUED);

  constructor(nodeJs: NodeJs, url: URL, dialer: Dialer) {
    this.#http = nodeJs.getBuiltinModule('http');
    this.#Buffer = nodeJs.getBuiltinModule('buffer').Buffer;
    this.#dialer = dialer;
    this.#destination = destinationOf(url);
    this.#hostHeader = url.host;
    this.#agent = sharedAgent(nodeJs, this.#destination.usesTls);
  }

  async send(message: Message, cancellation: Cancellation): Promise<Received | NoResponse> {
    // With permits, enough watches would block all other requests.
    if (message.waitMs > 0) return this.#exchange(message, cancellation);

    if (!this.#permits.tryAcquire() && !(await this.#permits.acquire(cancellation))) {
      return { cause: `${MAX_QUEUED} calls are already queued for it; make fewer at once`, maybeSent: false };
    }
    try {
      return cancellation.isCancelled ? CANCELLED : await this.#exchange(message, cancellation);
    } finally {
      this.#permits.release();
    }
  }

  #exchange(message: Message, cancellation: Cancellation): Promise<Received | NoResponse> {
    return new Promise((resolve) => {
      let dialling: AbortController | undefined;
      const dial = () => this.#dialer.dial(this.#destination, (dialling = new AbortController()).signal);
      const { host, port } = this.#destination;
      const options: DialOptions = {
        agent: this.#agent,
        host,
        port,
        method: message.method,
        setHost: false,
        maxHeaderSize: MAX_HEADER_BYTES,
        dial,
      };
      const request = this.#http.request(options);

      let state: 'unsent' | 'sent' | 'receiving' | 'ended' = 'unsent';
      const fail = (cause: string, wasStale = false) => {
        if (state === 'ended') return;
        resolve({ cause, maybeSent: state !== 'unsent', wasStale });
        state = 'ended';
        dialling?.abort();
        request.destroy();
      };
      cancellation.onCancel = () => {
        if (state !== 'ended') reset(request);
        fail(CANCELLED.cause);
      };
      request.on('error', ({ code, message }: NodeJS.ErrnoException) => {
        const wasClosed = code === 'ECONNRESET' || code === 'EPIPE';
        const wasStale = wasClosed && request.reusedSocket && (state === 'unsent' || state === 'sent');
        if (wasStale) this.#closeIdleConnections();
        fail(message, wasStale);
      });

      const write = () => {
        if (state !== 'unsent') return;
        try {
          const body = this.#prepare(request, message);
          state = 'sent';
          request.end(body);
        } catch (error) {
          fail(String(error));
        }
      };
      request.on('socket', (socket) => {
        const connection = connections.get(socket);
        // A write on a closed connection has an unknown outcome. Two turns of the event loop include a poll of sockets.
        const needsCheck = connection && performance.now() - connection.idleSince > CHECK_AFTER_IDLE_MS;
        if (needsCheck) setImmediate(() => setImmediate(write));
        else write();
      });

      request.on('response', (response) => {
        if (state === 'ended') return;
        state = 'receiving';
        const connection = connections.get(response.socket);
        this.#read(response, fail, (received) => {
          state = 'ended';
          if (connection) connection.idleSince = performance.now();
          // A node refuses a body that is too large without reading it.
          if (!request.writableFinished) request.destroy();
          resolve(received);
        });
      });
    });
  }

  /** Sets the target and headers, and returns the body. */
  #prepare(request: ClientRequest, message: Message): Uint8Array | undefined {
    const { target, headers } = message.finish(message.waitMs);
    request.path = target;
    request.setHeader('host', this.#hostHeader).setHeader('user-agent', 'node');
    for (const name in message.headers) request.setHeader(name, message.headers[name]!);
    for (const name in headers) request.setHeader(name, headers[name]!);
    // Together with a string, the bytes of the headers would be encoded as UTF-8 a second time.
    return typeof message.body === 'string' ? this.#Buffer.from(message.body) : message.body;
  }

  #read(response: IncomingMessage, fail: (cause: string) => void, succeed: (received: Received) => void): void {
    const chunks: Buffer[] = [];
    let size = 0;
    response.on('error', () => fail('the connection closed during the response'));
    response.on('data', (chunk: Buffer) => {
      size += chunk.length;
      if (size > MAX_BODY_BYTES) fail(`the response exceeds ${MAX_BODY_BYTES >> 20} MiB`);
      else chunks.push(chunk);
    });
    response.on('end', () => {
      const { statusCode, headers } = response;
      const body = (chunks.length === 1 ? chunks[0]! : this.#Buffer.concat(chunks)).toString();
      succeed({ status: statusCode!, headers: { get: (name) => headers[name]?.toString() ?? null }, body });
    });
  }

  /** Closes the endpoint's idle connections. They are older than one that was found closed, so a retry avoids them. */
  #closeIdleConnections(): void {
    const name = this.#agent.getName(this.#destination);
    for (const socket of this.#agent.freeSockets[name] ?? []) socket.destroy();
  }
}

/**
 * Discards a request's unsent bytes, which the kernel would still deliver after an ordinary close.
 *
 * Never call it from an event of the request. After it a TLS socket closes synchronously, and Node.js would then free
 * the HTTP parser twice.
 */
function reset({ socket }: ClientRequest): void {
  if (socket?.writable) connections.get(socket)?.tcp.resetAndDestroy();
}
