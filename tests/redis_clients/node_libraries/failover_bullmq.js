// The BullMQ producer and worker of scripts/test redis-failover.
//
// usage: failover_bullmq.js PORT DIRECTORY work
//        failover_bullmq.js PORT DIRECTORY produce PREFIX COUNT
//
// Both append job IDs to the files accepted, refused and ran in the directory.
import { appendFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Queue, Worker } from 'bullmq';
import { host } from './harness.js';

const [port, directory, role, prefix, count] = process.argv.slice(2);
const connection = { host, port: Number(port) };
// The pause between submissions keeps jobs arriving while a node is killed.
const pause = 5;

/**
 * @param {string} file
 * @param {string} job
 */
const record = (file, job) => appendFileSync(join(directory, file), `${job}\n`);

/** Submits jobs until `count` are accepted. Each attempt has its own ID, because a failed one may still run. */
async function produce() {
  const queue = new Queue('failover', { connection }).on('error', console.error);
  for (let attempt = 0, accepted = 0; accepted < Number(count); attempt++) {
    const job = `${prefix}-${attempt}`;
    try {
      await queue.add('run', job);
      record('accepted', job);
      accepted++;
    } catch (error) {
      console.error(job, error);
      record('refused', job);
    }
    await sleep(pause);
  }
  await queue.close();
}

if (role === 'work') {
  new Worker('failover', async (job) => record('ran', job.data), { connection, concurrency: 4 })
    .on('error', console.error);
} else {
  await produce();
}
