// Retries, failover and the outcomes of errors.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { type AddressInfo, createServer as createTcpServer } from 'node:net';
import { test } from 'node:test';

import {
  type Bucket,
  Client,
  ConditionFailedError,
  type DeleteOptions,
  type ErrorCode,
  json,
  NotAppliedError,
  ReadResult,
  RequestError,
  text,
  UnknownOutcomeError,
  WriteResult,
} from 'quorate';

import { client, cluster, failure, intercept, problem } from './fixtures.js';

const blindPut = (through: Client) => through.bucket('b', text).put('k', '', { blind: true });

test('a write whose response is lost applies once', async () => {
  const { client, requests } = intercept(async ({ forward }) => {
    const response = await forward();
    return requests.length % 2 === 0 ? response : undefined;
  });
  const [key, bucket] = [randomUUID(), client.bucket('atomic', json<number>())];
  assert.equal(await bucket.increment(key), 1n);
  assert.equal(((await bucket.batch([{ op: 'increment', key }]))[0] as ReadResult<number>).value, 2);
  assert.equal((await bucket.transact([{ op: 'increment', key }]))[0]?.value, 3);
  assert.equal((await bucket.get(key)).value, 3);
  assert.equal(new Set(requests.map(({ url }) => url.port)).size, 3);
});

type Increment = (bucket: Bucket<number>, key: string, options?: DeleteOptions) => Promise<unknown>;

const INCREMENTS: Increment[] = [
  (bucket, key, options) => bucket.increment(key, 1, options),
  async (bucket, key, options) => {
    const [result] = await bucket.batch([{ op: 'increment', key, ...options }]);
    if (result instanceof Error) throw result;
  },
  (bucket, key, options) => bucket.transact([{ op: 'increment', key }], options),
];

test('a retry after many other increments does not count twice', async () => {
  const counters = client.bucket('counters', json<number>());
  for (const increment of INCREMENTS.slice(0, 2)) {
    const key = randomUUID();
    const lossy = intercept(
      async ({ forward, method, headers }) => {
        const response = await forward();
        if (method === 'GET' || headers.has('quorate-retry-age')) return response;
        for (let count = 0; count < 300; count++) await counters.increment(key);
        return undefined;
      },
      { timeoutMs: 300_000 },
    );
    const error = await failure(increment(lossy.client.bucket('counters', json()), key), UnknownOutcomeError);
    assert.deepEqual([error.reason, error.isTransient], ['retry_too_old', false]);
    assert.equal(lossy.requests.filter(({ method }) => method !== 'GET').length, 2);
    const repeated = await failure(increment(counters, key, error.retryOptions), UnknownOutcomeError);
    assert.equal(repeated.reason, 'retry_too_old');
    assert.equal((await counters.get(key)).value, 301);
  }
});

test('a repeat applies only if its key can remember the first call', async () => {
  const bucket = client.bucket('atomic', json<number>());
  for (const increment of INCREMENTS) {
    const [key, longAgo] = [randomUUID(), Date.now() - 3_600_000];
    const repeat = (at: number) => increment(bucket, key, { idempotencyKey: key, repeat: true, firstAttemptAt: at });
    const error = await failure(repeat(longAgo), UnknownOutcomeError);
    assert.deepEqual([error.reason, error.retryOptions.firstAttemptAt], ['retry_too_old', longAgo]);
    await repeat(Date.now() - 5000);
    assert.equal((await bucket.get(key)).value, 1);
    await assert.rejects(repeat(NaN), /firstAttemptAt/);
  }
});

test('a write has an age only after an attempt that may have applied', async () => {
  const refused = () => problem(503, 'overloaded', 'not_applied');
  const script = [refused(), problem(504, 'write_timeout', 'unknown'), refused(), refused()];
  const { client, requests } = intercept(() => script.shift(), { maxAttempts: 4 });
  await failure(blindPut(client), UnknownOutcomeError);
  assert.deepEqual(requests.map(({ headers }) => headers.has('quorate-retry-age')), [false, false, true, true]);
});

test('an unknown outcome is resolved with its retry options', async () => {
  for (const name of ['plain', 'atomic']) {
    const lossy = intercept(({ forward, method }) => forward().then((sent) => (method === 'GET' ? sent : undefined)));
    const key = randomUUID();
    const { retryOptions } = await failure(lossy.client.bucket(name, text).put(key, 'v'), UnknownOutcomeError);
    const sent = lossy.requests.filter(({ method }) => method === 'PUT');
    const keys = sent.map(({ headers }) => headers.get('idempotency-key'));
    assert.deepEqual(keys, Array(8).fill(retryOptions.idempotencyKey));
    assert.equal((await client.bucket(name, text).put(key, 'v', retryOptions)).replayed, true);
  }
});

test('the error of a write covers all its attempts', async () => {
  const overloaded = () => problem(503, 'overloaded', 'not_applied');
  const conflict = () => problem(412, 'precondition_failed', 'not_applied');
  const page = (status: number) => new Response('<html>', { status });
  const cases: [(Response | undefined)[], unknown, ErrorCode][] = [
    [[overloaded(), overloaded()], NotAppliedError, 'overloaded'],
    [[problem(400, 'bad_context', 'not_applied')], NotAppliedError, 'bad_context'],
    [[conflict()], ConditionFailedError, 'precondition_failed'],
    [[problem(400, 'from_a_newer_release', 'not_applied')], NotAppliedError, 'unexpected'],
    [[problem(504, 'write_timeout', 'unknown'), overloaded()], UnknownOutcomeError, 'overloaded'],
    [[undefined, overloaded()], UnknownOutcomeError, 'overloaded'],
    [[undefined, conflict()], UnknownOutcomeError, 'precondition_failed'],
    [[page(502), page(502)], UnknownOutcomeError, 'unreachable'],
    [[page(404)], NotAppliedError, 'unexpected'],
    [[page(200)], UnknownOutcomeError, 'unexpected'],
  ];
  for (const [responses, kind, code] of cases) {
    const { client, requests } = intercept(() => responses[requests.length - 1], { maxAttempts: 2 });
    const error = await failure(blindPut(client), RequestError);
    assert.deepEqual([error.constructor, error.code, requests.length], [kind, code, responses.length]);
  }
});

test('reads and unsent writes are not applied', async () => {
  const bucket = intercept(() => undefined, { maxAttempts: 2 }).client.bucket('b', text);
  await failure(bucket.get('k'), NotAppliedError);
  const results = await bucket.batch([
    { op: 'get', key: 'k' },
    { op: 'put', key: 'k', value: '', blind: true },
  ]);
  assert.deepEqual(results.map((result) => result.constructor), [NotAppliedError, UnknownOutcomeError]);
  const refused = new Client(cluster.unusedEndpoint, { timeoutMs: 30_000, maxAttempts: 2 });
  assert.match((await failure(blindPut(refused), NotAppliedError)).message, /ECONNREFUSED/);
});

test('a batch repeats only the operations with transient errors', async () => {
  const error = (code: string, outcome: string) => ({ error: { code, outcome, detail: 'from a test' } });
  const script = [[{ etag: '1' }, error('write_timeout', 'unknown')], [error('bad_context', 'not_applied')]];
  const { client, requests } = intercept(() => Response.json({ results: script.shift() }));
  const bucket = client.bucket('b', text);
  const results = await bucket.batch(['a', 'b'].map((key) => ({ op: 'put', key, value: '', blind: true })));
  assert.deepEqual(results.map((result) => result.constructor), [WriteResult, UnknownOutcomeError]);
  const [first, second] = requests.map(({ body }) => (JSON.parse(body as string) as { ops: unknown[] }).ops);
  assert.deepEqual(second, first?.slice(1));
  assert.deepEqual(requests.map(({ headers }) => headers.has('quorate-retry-age')), [false, true]);
});

test('a failed repeat stays unknown', async () => {
  const options = { idempotencyKey: '1', repeat: true };
  const bucket = new Client(cluster.unusedEndpoint, { timeoutMs: 30_000, maxAttempts: 1 }).bucket('b', text);
  assert.deepEqual((await failure(bucket.put('k', '', options), UnknownOutcomeError)).retryOptions, options);
  assert.ok((await bucket.batch([{ op: 'delete', key: 'k', ...options }]))[0] instanceof UnknownOutcomeError);
  await failure(bucket.transact([{ op: 'increment', key: 'k' }], options), UnknownOutcomeError);
  await failure(bucket.increment('k', 1, { idempotencyKey: '1' }), NotAppliedError);
  await assert.rejects(bucket.increment('k', 1, { repeat: true }), /repeat needs/);
});

test('a failed condition resolves a repeated transaction', async () => {
  const key = randomUUID();
  const options = { conditions: [{ key, exists: true }], idempotencyKey: key, repeat: true };
  await failure(client.bucket('atomic').transact([{ op: 'increment', key }], options), ConditionFailedError);
});

test('a put that skipped its context read can be repeated', async () => {
  const lossy = intercept(({ forward, url }) => (url.pathname.includes('/kv/') ? undefined : forward())).client;
  const [key, bucket] = [randomUUID(), client.bucket('plain', text, { w: 'any' })];
  const { retryOptions } = await failure(lossy.bucket('plain', text).put(key, 'v', { w: 'any' }), UnknownOutcomeError);
  await bucket.put(key, 'v', retryOptions);
  assert.ok((await bucket.batch([{ op: 'put', key, value: 'v', ...retryOptions }]))[0] instanceof WriteResult);
});

test('a batch leaves a partitioned node', async () => {
  const error = { code: 'quorum_unavailable', outcome: 'not_applied', detail: 'from a test' };
  const { client } = intercept(({ forward, url }) =>
    url.origin === cluster.endpoints[0] ? Response.json({ results: [{ error }] }) : forward(),
  );
  assert.ok((await client.bucket('plain').batch([{ op: 'get', key: randomUUID() }]))[0] instanceof ReadResult);
});

test('a full batch response is not a failed attempt', async () => {
  const key = randomUUID();
  await client.bucket('plain').put(key, new Uint8Array(1 << 20), { w: 3 });
  const bucket = new Client(cluster.endpoints, { timeoutMs: 60_000, maxAttempts: 2 }).bucket('plain');
  const results = await bucket.batch(Array.from({ length: 25 }, () => ({ op: 'get' as const, key, r: 1 })));
  assert.deepEqual(results.filter((result) => result instanceof RequestError), []);
});

test('Retry-After is honoured', async () => {
  let reopensAt: number | undefined;
  const busy = (seconds: number) => problem(503, 'overloaded', 'not_applied', { 'retry-after': `${seconds}` });
  const patient = intercept(
    ({ forward }) => (performance.now() < (reopensAt ??= performance.now() + 1000) ? busy(1) : forward()),
    { maxAttempts: 4 },
  );
  assert.equal((await patient.client.bucket('plain').get(randomUUID())).exists, false);

  const { client, requests } = intercept(() => busy(3600));
  const { retryAfterMs } = await failure(blindPut(client), NotAppliedError);
  assert.deepEqual([retryAfterMs, requests.length], [3_600_000, cluster.endpoints.length]);
});

test('the client leaves a frozen endpoint and stays away', async (t) => {
  const paths: string[] = [];
  const server = createServer(({ url }, response) => {
    paths.push(url!.split('/')[1]!);
    if (url!.startsWith('/live')) response.writeHead(204, { 'quorate-floor': 'f' }).end();
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close().closeAllConnections());
  const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const client = new Client([`${origin}/frozen`, cluster.unusedEndpoint, `${origin}/live`]);
  await blindPut(client);
  await blindPut(client);
  assert.deepEqual(paths, ['frozen', 'live', 'live']);
});

test('a call moves on from an endpoint that trickles the head or body of its response', async (t) => {
  const starts = ['HTTP/1.1 200 OK\r\nx-padding: ', 'HTTP/1.1 200 OK\r\ncontent-length: 1000000\r\n\r\n'];
  const [key, limit] = [randomUUID(), 600];
  await client.bucket('plain', text).put(key, 'v');
  const readThrough = async (start: string) => {
    let sent = 0;
    const server = createTcpServer((socket) => {
      socket.on('error', () => socket.destroy()).write(start);
      const timer = setInterval(() => (++sent < limit ? socket.write('x') : socket.destroy()), 100);
      socket.on('close', () => clearInterval(timer));
    });
    await once(server.listen(0, '127.0.0.1'), 'listening');
    t.after(() => server.close());
    const endpoints = [`http://127.0.0.1:${(server.address() as AddressInfo).port}`, cluster.endpoints[0]!];
    assert.equal((await new Client(endpoints, { timeoutMs: 6000 }).bucket('plain', text).get(key)).value, 'v');
    assert.ok(sent > 0 && sent < limit, `${sent} bytes were sent`);
  };
  await Promise.all(starts.map(readThrough));
});

test('a refusal is final only if the request was sent once', async () => {
  const increments = [
    (client: Client) => client.bucket('b').increment('k'),
    (client: Client) => client.bucket('b').transact([{ op: 'increment', key: 'k' }]),
    async (client: Client) => {
      throw (await client.bucket('b').batch([{ op: 'increment', key: 'k' }]))[0] as Error;
    },
  ];
  for (const [address, promise, kind] of [
    ['', '', UnknownOutcomeError],
    ['127.0.0.1:1, node:PORT', '', UnknownOutcomeError],
    ['node:1, 127.0.0.1:PORT', '', NotAppliedError],
    ['', 'no-repeats', NotAppliedError],
  ] as const) {
    for (const increment of increments) {
      const { client, requests } = intercept(
        async ({ url }) => {
          const headers = { 'quorate-address': address.replace('PORT', url.port), 'quorate-proxy': promise };
          const refusal = problem(503, 'not_serving', 'not_applied', headers);
          if (url.pathname !== '/v1/batch') return refusal;
          return Response.json({ results: [{ status: 503, error: await refusal.json() }] }, { headers });
        },
        { maxAttempts: 2 },
      );
      const error = await failure<RequestError>(increment(client), kind);
      assert.deepEqual(requests.map(({ headers }) => headers.has('quorate-retry-age')), [false, false]);
      assert.ok(!(error instanceof UnknownOutcomeError) || error.retryOptions.firstAttemptAt);
    }
  }
});

test('a refusal is never final in a browser, which repeats requests itself', async () => {
  const { client } = intercept(() => problem(503, 'not_serving', 'not_applied'), { maxAttempts: 1 });
  await failure(blindPut(client), NotAppliedError);
  Reflect.set(globalThis, 'document', {});
  await failure(blindPut(client), UnknownOutcomeError).finally(() => Reflect.deleteProperty(globalThis, 'document'));
});

test('the repeat of a put that never arrived replaces the old value', async () => {
  const [bucket, key] = [client.bucket('plain', text), randomUUID()];
  await bucket.put(key, 'old', { w: 'all' });
  const lossy = intercept(({ method, forward }) => (method === 'GET' ? forward() : undefined), { maxAttempts: 1 });
  const { retryOptions } = await failure(lossy.client.bucket('plain', text).put(key, 'new'), UnknownOutcomeError);
  assert.equal(lossy.requests.at(-1)?.headers.get('quorate-attempt'), 'first');
  await new Client(cluster.endpoints, { timeoutMs: 60_000 }).bucket('plain', text).put(key, 'new', retryOptions);
  assert.deepEqual((await bucket.get(key)).values, ['new']);
});

test('a recorded rejection resolves a repeat that has its age', async () => {
  const [bucket, key] = [client.bucket('atomic', text), randomUUID()];
  await bucket.put(key, 'no number');
  const repeat = { idempotencyKey: key, repeat: true };
  for (const [options, kind] of [
    [repeat, UnknownOutcomeError],
    [{ ...repeat, firstAttemptAt: Date.now() }, NotAppliedError],
  ] as const) {
    assert.equal((await failure<RequestError>(bucket.increment(key, 1, options), kind)).reason, 'not_an_integer');
    assert.ok((await bucket.batch([{ op: 'increment', key, ...options }]))[0] instanceof kind);
  }
});

test('a batch fits the default size limit of nginx, and a refusal names it', async () => {
  const { client, requests } = intercept(() => new Response('<html>', { status: 413 }));
  const value = 'v'.repeat(300_000);
  const puts = [...'abcdefg'].map((key) => ({ op: 'put' as const, key, value, blind: true }));
  const results = await client.bucket('b', text).batch(puts);
  assert.ok(requests.every(({ body }) => new Blob([body as string]).size <= 1 << 20));
  assert.ok(results.every((result) => result instanceof Error && result.message.includes('client_max_body_size')));
});

test('an endpoint that is down does not hide missing replicas', async () => {
  let attempts = 0;
  const { client } = intercept(
    () => {
      if (attempts++ > 0) throw new TypeError('fetch failed', { cause: { code: 'ECONNREFUSED' } });
      return problem(503, 'quorum_unavailable', 'not_applied');
    },
    { maxAttempts: 2 },
  );
  const error = await failure<RequestError>(client.bucket('b', text).get('k'), NotAppliedError);
  assert.deepEqual([attempts, error.code], [2, 'quorum_unavailable']);
});
