// Checks the socket.io Redis adapter with one socket.io server on each of the three ports in the arguments.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { createAdapter } from '@socket.io/redis-adapter';
import { createClient } from 'redis';
import { Server } from 'socket.io';
import { io } from 'socket.io-client';
import { failIfStuck, host, numericArguments, waitUntil } from './harness.js';

/**
 * Starts a socket.io server and connects one visitor to it.
 * @param {number} port
 * @param {number} index
 */
async function startSite(port, index) {
  const publisher = await createClient({ url: `redis://${host}:${port}` }).connect();
  const subscriber = await publisher.duplicate().connect();
  const http = createServer().listen(0, host);
  await once(http, 'listening');
  const server = new Server(http, { adapter: createAdapter(publisher, subscriber) });
  server.on('connection', (socket) => socket.join(`room${index}`));
  server.on('identify', (reply) => reply(index));
  // The reply follows the confirmations of the adapter's subscriptions.
  await subscriber.ping();

  const address = /** @type {import('node:net').AddressInfo} */ (http.address());
  const visitor = io(`http://${host}:${address.port}`);
  /** @type {string[]} */
  const received = [];
  visitor.on('news', (text) => received.push(text));
  await waitUntil('the visitor is connected', () => visitor.connected);
  return { publisher, subscriber, server, visitor, received };
}

failIfStuck();
const sites = await Promise.all(numericArguments().map(startSite));
const [first, second, third] = sites;

first.server.to('room1').emit('news', 'private');
const broadcasts = Array.from({ length: 20 }, (_, number) => `public ${number}`);
for (const text of broadcasts) first.server.emit('news', text);
await waitUntil('the broadcasts arrive', () => sites.every(({ received }) => received.at(-1) === broadcasts.at(-1)));
assert.deepEqual(sites.map(({ received }) => received), [broadcasts, ['private', ...broadcasts], broadcasts]);

// These requests use PUBSUB NUMSUB to count the servers that must respond.
const sockets = await second.server.fetchSockets();
assert.deepEqual(sockets.map(({ id }) => id).sort(), sites.map(({ visitor }) => visitor.id).sort());
assert.deepEqual((await third.server.serverSideEmitWithAck('identify')).sort(), [0, 1]);

for (const { publisher, subscriber, server, visitor } of sites) {
  visitor.close();
  await server.close();
  await Promise.all([publisher.close(), subscriber.close()]);
}
