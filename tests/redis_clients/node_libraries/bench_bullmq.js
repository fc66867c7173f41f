// Prints the jobs per second that BullMQ moves, with 32 concurrent additions and a worker of concurrency 32.
//
// usage: bench_bullmq.js PRODUCER_PORT WORKER_PORT JOBS
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { Queue, Worker } from 'bullmq';
import { fail, failIfStuck, host, numericArguments } from './harness.js';

failIfStuck();
const [producerPort, workerPort, jobs] = numericArguments();
const concurrency = 32;
const name = randomUUID();
const payload = 'x'.repeat(100);

const queue = new Queue(name, { connection: { host, port: producerPort } }).on('error', fail);
const worker = new Worker(name, async () => {}, { connection: { host, port: workerPort }, concurrency });
worker.on('error', fail);
await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);

/**
 * Adds jobs and waits until the worker has completed them.
 * @param {number} count
 */
async function runJobs(count) {
  let added = 0;
  let completed = 0;
  const finished = new Promise((resolve) => worker.on('completed', () => ++completed === count && resolve(count)));
  const add = async () => {
    while (added++ < count) await queue.add('job', payload);
  };
  await Promise.all([finished, ...Array.from({ length: concurrency }, add)]);
}

// The first jobs load the scripts.
await runJobs(concurrency);
const start = performance.now();
await runJobs(jobs);
const seconds = (performance.now() - start) / 1000;

assert.equal(await queue.getCompletedCount(), concurrency + jobs);
console.log(jobs / seconds);
await Promise.all([worker.close(), queue.close()]);
