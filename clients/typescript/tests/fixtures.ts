// The cluster that the tests share, and helpers that stand between a client and its nodes.

import assert from 'node:assert/strict';

import { Client, type ClientOptions } from 'quorate';

import { Cluster, until } from './cluster.js';

const BUCKETS = {
  atomic: ['mode=linearizable'],
  counters: ['mode=counter'],
  sets: ['mode=set', 'blind_writes=reject'],
  maps: ['mode=map'],
  feed: ['changes=true'],
  cached: ['role=cache', 'ttl=1h', 'negative_ttl=1h', 'stale_if_error=1h'],
};

export const cluster = await Cluster.create();
for (const node of [0, 1, 2]) cluster.start(node);
await cluster.waitUntilHealthy();
for (const [name, settings] of Object.entries(BUCKETS)) {
  const flags = [`--endpoint=${cluster.endpoints[0]}`, '--timeout=30s', '--wait=30s'];
  await cluster.quorate('bucket', 'set', name, ...settings, ...flags);
}
const urls = cluster.endpoints.flatMap((node) => Object.keys(BUCKETS).map((name) => `${node}/v1/buckets/${name}`));
for (const url of urls) {
  await until(async () => {
    const view = (await (await fetch(url)).json()) as { configured: boolean; waits_for: string[] };
    return view.configured && view.waits_for.length === 0;
  });
}

export const client = new Client(cluster.endpoints, { timeoutMs: 30_000, maxAttempts: 100 });

export interface Seen {
  url: URL;
  method: string | undefined;
  headers: Headers;
  body: unknown;
  /** Passes the request on. A node that is short of CPU time may refuse it at first. */
  forward: () => Promise<Response>;
}

/** Returns a client whose requests go to `respond`, and a list of them. `undefined` stands for a lost response. */
export function intercept(
  respond: (request: Seen) => Response | undefined | Promise<Response | undefined>,
  options: ClientOptions = {},
): { client: Client; requests: Seen[] } {
  const requests: Seen[] = [];
  const intercepting = async (target: string, init: RequestInit) => {
    const url = new URL(target);
    const forward = () => until(() => fetch(url, init).then((response) => response.status !== 503 && response));
    const request = { url, method: init.method, headers: new Headers(init.headers), body: init.body, forward };
    requests.push(request);
    const response = await respond(request);
    if (!response) throw new TypeError('fetch failed');
    // A response from a test stands for the node's own, unless the test gives an address.
    if (!response.url && !response.headers.has('quorate-address')) response.headers.set('quorate-address', url.host);
    return response;
  };
  return { client: new Client(cluster.endpoints, { timeoutMs: 60_000, ...options, fetch: intercepting }), requests };
}

export function problem(status: number, code: string, outcome: string, headers = {}): Response {
  return Response.json({ code, detail: 'from a test', outcome }, { status, headers });
}

/** Returns the error of a call that must fail with an error of this class. */
export async function failure<E>(call: Promise<unknown>, kind: abstract new (...args: never[]) => E): Promise<E> {
  const error = await call.then(() => 'no error', (thrown: unknown) => thrown);
  assert.ok(error instanceof kind, `expected ${kind.name}, got ${String(error)}`);
  return error;
}

export async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all = [];
  for await (const item of items) all.push(item);
  return all;
}

export async function next<T>(items: AsyncIterator<T, void>): Promise<T> {
  const result = await items.next();
  return result.done ? assert.fail('the stream has ended') : result.value;
}
