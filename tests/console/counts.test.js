// Every kind of read and write counts once in the overview's request rates.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect } from 'node:net';
import { after, before, describe, it } from 'node:test';
import { ratesBetween } from '../../console/lib/rates.js';
import { Cluster } from './nodes.js';

describe('the request rates', () => {
  const cluster = new Cluster();
  cluster.offsets.redis = 3;
  before(() => cluster.start(1, '--set=cluster.partitions=64'));
  after(() => cluster.stop());
  const reports = async () => (await (await fetch(`${cluster.admin()}/admin/nodes`)).json()).nodes;

  async function assertCounted(field, send) {
    const earlier = await reports();
    await send();
    assert.equal(ratesBetween(earlier, await reports(), 1)[field], 1, field);
  }
  const http = (status, ...request) => async () => assert.equal((await cluster.send(...request)).status, status);

  /** Sends a command to a database, and checks the start of its reply. */
  const redis = (database, command, reply) => async () => {
    const socket = connect(cluster.base + cluster.offsets.redis, '127.0.0.1').setEncoding('utf8');
    try {
      for (const [line, expected] of [[`SELECT ${database}`, '+OK'], [command, reply]]) {
        socket.write(`${line}\r\n`);
        const [received] = await once(socket, 'data');
        assert.ok(received.startsWith(expected), received);
      }
    } finally {
      socket.destroy();
    }
  };

  for (const setting of ['mode=siblings', 'mode=lww', 'mode=linearizable', 'mode=counter', 'role=cache']) {
    it(`count HTTP requests to a bucket with ${setting}`, async () => {
      const bucket = setting.replace('=', '-');
      const path = `/v1/kv/${bucket}/k`;
      await cluster.run('bucket', 'set', bucket, setting);
      await assertCounted('reads', http(404, 'GET', path));
      await assertCounted('writes', setting === 'mode=counter' ? http(200, 'PATCH', path, '{"increment": 1}') : http(204, 'PUT', path, 'v'));
      await assertCounted('reads', http(200, 'GET', path));
      await assertCounted('writes', http(204, 'DELETE', path));
    });
  }

  for (const [database, setting] of ['mode=linearizable', 'role=cache'].entries()) {
    it(`count Redis commands on a bucket with ${setting}`, async () => {
      await cluster.run('bucket', 'set', `redis${database}`, setting);
      await assertCounted('writes', redis(database, 'SET k v', '+OK'));
      await assertCounted('reads', redis(database, 'GET k', '$1'));
      await assertCounted('writes', redis(database, 'INCR n', ':1'));
    });
  }
});
