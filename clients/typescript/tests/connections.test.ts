// Name lookups, connections and their limits in Node.js.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import dns from 'node:dns';
import { once } from 'node:events';
import { createServer, type RequestListener } from 'node:http';
import { type AddressInfo, connect, createServer as createTcpServer, type Server, type Socket } from 'node:net';
import { test, type TestContext } from 'node:test';
import { Worker } from 'node:worker_threads';

import { Client, NotAppliedError, text, UnknownOutcomeError } from 'quorate';

import { run, until } from './cluster.js';
import { client, failure, next } from './fixtures.js';

const PATIENT = { timeoutMs: 120_000, maxAttempts: 1 };

const put = (through: Client, signal?: AbortSignal) => through.bucket('b', text).put('k', '', { blind: true, signal });
const acknowledge: RequestListener = (_, response) => response.writeHead(204, { 'quorate-floor': 'f' }).end();

/** Runs a server during a test. Returns its address and its open sockets. */
async function serve(t: TestContext, server: Server, host = '127.0.0.1') {
  const sockets = new Set<Socket>();
  server.on('connection', (socket: Socket) => {
    sockets.add(socket.on('error', () => socket.destroy()).on('close', () => sockets.delete(socket)));
  });
  await once(server.listen({ port: 0, host, backlog: 2048 }), 'listening');
  t.after(() => {
    server.close();
    for (const socket of sockets) socket.destroy();
  });
  const { port } = server.address() as AddressInfo;
  return { port, url: `http://${host}:${port}`, sockets };
}

/** Replaces the resolver during a test. Returns the names that were looked up. */
function resolveWith(t: TestContext, addresses: string[], delayMs: number | 'never'): string[] {
  const names: string[] = [];
  t.mock.method(dns, 'lookup', (name: string, _: unknown, done: (error: null, found: dns.LookupAddress[]) => void) => {
    names.push(name);
    const found = addresses.map((address) => ({ address, family: 4 }));
    if (delayMs !== 'never') setTimeout(() => done(null, found), delayMs);
  });
  return names;
}

/** Listens at an address where a connection attempt gets no answer: the process is stopped and its backlog is full. */
async function listenSilently(t: TestContext, host: string, port: number): Promise<void> {
  const program = `net.createServer().listen(${JSON.stringify({ host, port, backlog: 1 })}, () => {
    fs.writeSync(1, 'listening');
    process.kill(process.pid, 'SIGSTOP');
  })`;
  const child = spawn(process.execPath, ['--eval', program]);
  await once(child.stdout, 'data');
  const backlog = [connect(port, host), connect(port, host)];
  t.after(() => {
    for (const socket of backlog) socket.destroy();
    child.kill('SIGKILL');
  });
  await Promise.all(backlog.map((socket) => once(socket, 'connect')));
}

const openSockets = () => process.getActiveResourcesInfo().filter((kind) => kind === 'TCPSocketWrap').length;

test('Node.js uses fetch only if it is given one or has a proxy in its environment', async (t) => {
  const { url } = await serve(t, createServer(acknowledge));
  const spy = t.mock.method(globalThis, 'fetch');
  await put(new Client(url, PATIENT));
  assert.equal(spy.mock.callCount(), 0);

  await put(new Client(url, { ...PATIENT, fetch }));
  process.env.NODE_USE_ENV_PROXY = '1';
  const proxied = new Client(url, PATIENT);
  delete process.env.NODE_USE_ENV_PROXY;
  await put(proxied);
  assert.equal(spy.mock.callCount(), 2);
});

test('a thousand concurrent calls share a limited number of connections', async (t) => {
  const { url, sockets } = await serve(t, createServer(acknowledge));
  const through = new Client(url, PATIENT);
  await Promise.all(Array.from({ length: 1000 }, () => put(through)));
  assert.ok(sockets.size <= 256, `${sockets.size} connections`);

  const [bucket, key] = [client.bucket('plain', text), randomUUID()];
  await bucket.put(key, 'v');
  const reads = await Promise.all(Array.from({ length: 1000 }, () => bucket.get(key)));
  assert.ok(reads.every(({ value }) => value === 'v'));
});

test('a call that times out in the queue is not applied, and aborted calls free their places', async (t) => {
  let received = 0;
  const server = createServer((request, response) => ++received > 256 && acknowledge(request, response));
  const { url } = await serve(t, server);
  const through = new Client(url, PATIENT);
  const stops = Array.from({ length: 300 }, () => new AbortController());
  const blocked = Promise.allSettled(stops.map(({ signal }) => put(through, signal)));
  await until(() => received >= 256);
  await failure(through.bucket('b', text).put('k', '', { blind: true, timeoutMs: 50 }), NotAppliedError);

  for (const stop of stops) stop.abort();
  await blocked;
  await put(through);
  assert.equal(received, 257);
});

test('watches do not take the connections of other calls', async (t) => {
  const waiting = new Set<string | null>();
  const server = createServer((request, response) => {
    const { pathname, searchParams } = new URL(request.url!, 'http://node');
    if (searchParams.has('wait')) waiting.add(searchParams.get('key_b64'));
    else if (request.method === 'PUT') acknowledge(request, response);
    else if (pathname === '/v1/buckets/b') response.end('{"r": "one", "w": "one"}');
    else response.writeHead(200, { 'quorate-floor': 'f' }).end('{"siblings": [], "context": "c"}');
  });
  const through = new Client((await serve(t, server)).url, PATIENT);
  const stops = Array.from({ length: 300 }, () => new AbortController());
  const watches = stops.map(({ signal }, index) => through.bucket('b').watch(`${index}`, { signal }));
  await Promise.all(watches.map(next));
  const changes = Promise.allSettled(watches.map(next));
  await until(() => waiting.size === stops.length);
  await put(through);
  for (const stop of stops) stop.abort();
  await changes;
});

test('concurrent calls share a slow lookup, and the node gets only the time that is left', async (t) => {
  const timeouts: number[] = [];
  const server = createServer((request, response) => {
    timeouts.push(parseInt(new URLSearchParams(request.url!.split('?')[1]).get('timeout')!));
    acknowledge(request, response);
  });
  const { port } = await serve(t, server);
  const names = resolveWith(t, ['127.0.0.1'], 1500);
  const through = new Client(`http://slow.test:${port}`, { timeoutMs: 30_000, maxAttempts: 1 });
  await Promise.all(Array.from({ length: 20 }, () => put(through)));
  assert.deepEqual(names, ['slow.test']);
  assert.ok(Math.max(...timeouts) < 29_000, `the timeouts were ${timeouts.join()}`);
});

test('a slow lookup starts that of the next endpoint, whose attempt has less time', async (t) => {
  const { port } = await serve(t, createServer(acknowledge));
  const names = resolveWith(t, ['127.0.0.1'], 1500);
  await put(new Client(['a', 'b', 'c'].map((name) => `http://${name}.test:${port}`), PATIENT));
  assert.deepEqual(names, ['a.test', 'b.test']);
});

test('a write that times out in the lookup, the connection or TLS is not applied', async (t) => {
  const { port } = await serve(t, createTcpServer((socket) => socket.resume()));
  await listenSilently(t, '127.0.0.2', port);
  resolveWith(t, [], 'never');
  for (const url of [`http://stuck.test:${port}`, `http://127.0.0.2:${port}`, `https://127.0.0.1:${port}`]) {
    assert.match((await failure(put(new Client(url, { timeoutMs: 200 })), NotAppliedError)).message, /timed out/);
  }
});

test('a call passes a silent address of a name, and closes that socket', async (t) => {
  const { port, sockets } = await serve(t, createServer(acknowledge));
  await listenSilently(t, '127.0.0.2', port);
  resolveWith(t, ['127.0.0.2', '127.0.0.1'], 0);
  const before = openSockets();
  await put(new Client(`http://two.test:${port}`, PATIENT));
  await until(() => openSockets() <= before + sockets.size);
});

test('a write that was sent is unknown, whether its connection breaks or is silent', async (t) => {
  for (const start of ['', 'HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n{', 'not HTTP\r\n']) {
    const { url } = await serve(t, createTcpServer((socket) => socket.once('data', () => socket.end(start))));
    await failure(put(new Client(url, PATIENT)), UnknownOutcomeError);
  }
  const { url } = await serve(t, createTcpServer());
  await failure(put(new Client(url, { timeoutMs: 3000, maxAttempts: 1 })), UnknownOutcomeError);
});

test('aborted calls leave no sockets, in whichever step they are', async (t) => {
  const { port, url, sockets } = await serve(t, createTcpServer((socket) => socket.resume()));
  await listenSilently(t, '127.0.0.2', port);
  const before = openSockets();
  const stops: AbortController[] = [];
  const calls = [`http://127.0.0.2:${port}`, `https://127.0.0.1:${port}`, url].flatMap((endpoint) => {
    const through = new Client(endpoint, PATIENT);
    return Array.from({ length: 20 }, () => {
      stops.push(new AbortController());
      return assert.rejects(put(through, stops.at(-1)!.signal), /stopped/);
    });
  });
  await until(() => sockets.size === 40 && [...sockets].every(({ bytesRead }) => bytesRead > 0));
  const accepted = [...sockets];

  for (const stop of stops) stop.abort(new Error('stopped'));
  await Promise.all(calls);
  await until(() => sockets.size === 0 && openSockets() <= before);
  const resets = accepted.filter(({ errored }) => errored?.message.includes('ECONNRESET'));
  assert.ok(resets.length >= 20, `only ${resets.length} of the sent requests were reset`);
});

test('an idle client does not keep its process running', async (t) => {
  // The process would print this if an open connection kept it running until the timer.
  const program = `
    import { Client, text } from '${import.meta.resolve('quorate')}';
    await new Client(process.argv[1], { timeoutMs: 60_000 }).bucket('b', text).put('k', '', { blind: true });
    setTimeout(() => console.log('still running'), 20_000).unref();
  `;
  const { url } = await serve(t, createServer({ keepAliveTimeout: 0 }, acknowledge));
  assert.equal((await run(process.execPath, ['--input-type=module', '--eval', program, url])).stdout, '');
});

test('a connection that closes as it is reused costs no attempt, and the repeat has its age', async (t) => {
  const [used, ages] = [new WeakSet<Socket>(), [] as boolean[]];
  const server = createServer((request, response) => {
    ages.push('quorate-retry-age' in request.headers);
    if (used.has(request.socket)) request.socket.destroy();
    else acknowledge(request, response);
    used.add(request.socket);
  });
  const through = new Client((await serve(t, server)).url, PATIENT);
  await Promise.all([put(through), put(through), put(through)]);
  await put(through);
  assert.deepEqual(ages, [false, false, false, false, true]);
});

test('a write is not sent on a connection whose close has not been read yet', async (t) => {
  // The server has its own thread, so that it can close while this one is blocked.
  const program = `
    const { parentPort, workerData: closed } = require('node:worker_threads');
    const { createServer } = require('node:http');
    const server = createServer((_, response) => response.writeHead(204, { 'quorate-floor': 'f' }).end());
    server.listen(0, '127.0.0.1', () => parentPort.postMessage(server.address().port));
    parentPort.on('message', () => server.close(() => {
      Atomics.store(closed, 0, 1);
      Atomics.notify(closed, 0);
    }));
  `;
  const closed = new Int32Array(new SharedArrayBuffer(4));
  const worker = new Worker(program, { eval: true, workerData: closed });
  t.after(() => worker.terminate());
  const [port] = (await once(worker, 'message')) as [number];
  const through = new Client(`http://127.0.0.1:${port}`, PATIENT);
  await put(through);

  worker.postMessage('close');
  Atomics.wait(closed, 0, 0, 120_000);
  Atomics.wait(closed, 0, 1, 100);
  assert.match((await failure(put(through), NotAppliedError)).message, /ECONNREFUSED/);
});

test('a response can have the largest context and floor', async (t) => {
  const token = 'A'.repeat(256 << 10);
  const headers = { 'quorate-context': token, 'quorate-floor': token };
  const { url } = await serve(t, createServer((_, response) => response.writeHead(204, headers).end()));
  assert.equal((await put(new Client(url, PATIENT))).context, token);
});

test('a value that is too large is refused while it is being sent', async () => {
  const call = client.bucket('plain').put(randomUUID(), new Uint8Array(3 << 20));
  assert.equal((await failure(call, NotAppliedError)).code, 'value_too_large');
});
