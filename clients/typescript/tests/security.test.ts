// Tokens and TLS.

import assert from 'node:assert/strict';
import { join } from 'node:path';
import { test } from 'node:test';
import { inspect } from 'node:util';

import { Cluster, run, until } from './cluster.js';
import { intercept } from './fixtures.js';

// Node.js reads NODE_EXTRA_CA_CERTS only when it starts, so each request needs a process.
const PUT = `
  import { Client, text } from '${import.meta.resolve('quorate')}';
  import dns from 'node:dns';
  const { lookup } = dns;
  dns.lookup = (_, ...rest) => lookup('127.0.0.1', ...rest);
  const [endpoint, bucket, token] = process.argv.slice(1);
  const client = new Client(endpoint, { token, timeoutMs: 30_000, maxAttempts: 1 });
  console.log(await client.bucket(bucket, text).put('ada', 'tea').then(() => 'stored', String));
`;

const RECONNECT = `
  import { once } from 'node:events';
  import { readFileSync } from 'node:fs';
  import { createServer } from 'node:https';
  import { Client, text } from '${import.meta.resolve('quorate')}';
  const stop = new AbortController();
  const identity = { cert: readFileSync('certs/n1.crt'), key: readFileSync('certs/n1.key') };
  const server = createServer(identity, ({ method, socket }, response) => {
    if (method === 'PUT') return response.writeHead(204, { 'quorate-floor': 'f' }).end();
    socket.on('error', ({ code }) => console.log(code)).on('close', () => server.close());
    stop.abort();
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const client = new Client('https://127.0.0.1:' + server.address().port, { timeoutMs: 60_000, maxAttempts: 1 });
  for (let round = 0; round < 5; round++) {
    server.closeIdleConnections();
    await client.bucket('b', text).put('k', '', { blind: true });
  }
  await client.bucket('b').get('k', { signal: stop.signal }).catch(({ name }) => console.log(name));
`;

test('a TLS connection is replaced after an idle close, and reset after an abort', async () => {
  const cluster = await Cluster.create(1);
  await cluster.quorate('credentials', 'n1', '--dir=certs');
  const options = { cwd: cluster.directory, env: { NODE_EXTRA_CA_CERTS: 'certs/ca.crt' }, timeout: 120_000 };
  const { stdout } = await run(process.execPath, ['--input-type=module', '--eval', RECONNECT], options);
  assert.equal(stdout, 'AbortError\nECONNRESET\n');
});

test('a printed lock does not show the token', async () => {
  const { client } = intercept(({ forward }) => forward(), { token: 'secret' });
  const lock = await client.bucket('atomic').lock('printed', { ttlMs: 60_000 });
  await lock.release();
  assert.doesNotMatch(JSON.stringify(lock) + inspect(lock, { depth: null }), /secret/);
});

test('a client needs the CA and a token with the right', async () => {
  const cluster = await Cluster.create(1);
  await cluster.quorate('credentials', 'n1', '--dir=certs');
  const token = await cluster.quorate('token', 'create', 'shop', '--file=tokens', '--read=carts', '--write=carts');
  cluster.settings = [
    'cluster.secret_file=certs/secret',
    'node.tls.ca_file=certs/ca.crt',
    'node.tls.cert_file=certs/n1.crt',
    'node.tls.key_file=certs/n1.key',
    'node.access.tokens_file=tokens',
  ];
  cluster.start(0);

  const trusting = { NODE_EXTRA_CA_CERTS: join(cluster.directory, 'certs/ca.crt') };
  let host = '127.0.0.1';
  const put = async (env: NodeJS.ProcessEnv, ...words: string[]) => {
    cluster.checkRunning();
    const command = ['--input-type=module', '--eval', PUT, `https://${host}:${cluster.ports[0]}`, ...words];
    return (await run(process.execPath, command, { env })).stdout;
  };
  await until(async () => (await put(trusting, 'carts', token)) === 'stored\n');
  assert.match(await put({}, 'carts', token), /^NotAppliedError: unreachable: .*certificate/);
  assert.match(await put(trusting, 'carts'), /^NotAppliedError: unauthorized/);
  assert.match(await put(trusting, 'orders', token), /^NotAppliedError: forbidden/);
  host = 'n1';
  assert.equal(await put(trusting, 'carts', token), 'stored\n');
  host = 'other.test';
  assert.match(await put(trusting, 'carts', token), /^NotAppliedError: unreachable: .*altnames/);
  await cluster.kill(0);
});
