// Checks BullMQ with the producer, the worker and the event listener on the three ports in the arguments.
import assert from 'node:assert/strict';
import { FlowProducer, Queue, QueueEvents, Worker } from 'bullmq';
import { fail, failIfStuck, host, numericArguments, timeout } from './harness.js';

failIfStuck();
const [producer, consumer, listener] = numericArguments().map((port) => ({ connection: { host, port } }));

/** @param {import('bullmq').Job} job */
async function run(job) {
  if (job.name === 'total') return Object.values(await job.getChildrenValues()).reduce((sum, n) => sum + n, 0);
  if (job.attemptsMade < (job.data.failures ?? 0)) throw new Error('planned failure');
  await job.updateProgress(50);
  return job.data.number * 2;
}

const queue = new Queue('check', producer).on('error', fail);
const flows = new FlowProducer(producer).on('error', fail);
const events = new QueueEvents('check', listener).on('error', fail);
await events.waitUntilReady();
/** @param {import('bullmq').Job} job */
const resultOf = (job) => job.waitUntilFinished(events, timeout);

const queuedEarly = await queue.add('double', { number: 21 });
const worker = new Worker('check', run, consumer).on('error', fail);
assert.equal(await resultOf(queuedEarly), 42);

assert.equal(await resultOf(await queue.add('double', { number: 1 }, { delay: 200 })), 2);
assert.equal(await resultOf(await queue.add('double', { number: 2 }, { priority: 5 })), 4);
assert.equal(await resultOf(await queue.add('double', { number: 3, failures: 1 }, { attempts: 2 })), 6);
await assert.rejects(resultOf(await queue.add('double', { failures: 1 })), /planned failure/);

const children = [4, 5].map((number) => ({ name: 'double', queueName: 'check', data: { number } }));
assert.equal(await resultOf((await flows.add({ name: 'total', queueName: 'check', children })).job), 18);

assert.deepEqual(await queue.getJobCounts('completed', 'failed', 'active'), { completed: 7, failed: 1, active: 0 });

await worker.close();
await queue.obliterate();
assert.equal(await queue.getJob(String(queuedEarly.id)), undefined);
await Promise.all([queue, flows, events].map((part) => part.close()));
