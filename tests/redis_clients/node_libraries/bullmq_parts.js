// BullMQ's objects at default settings, for one queue. Any error that they report ends the program.
import { Queue, Worker } from 'bullmq';
import { fail, host, range, waitUntil } from './harness.js';

export const queueName = 'check';

/** @param {number} port */
export const at = (port) => ({ connection: { host, port } });

/** @param {number} port */
export const openQueue = (port) => new Queue(queueName, at(port)).on('error', fail);

/**
 * @param {number} port
 * @param {import('bullmq').Processor} run
 * @param {Partial<import('bullmq').WorkerOptions>} [options]
 */
export const startWorker = (port, run, options) =>
  new Worker(queueName, run, { ...options, ...at(port) }).on('error', fail);

/**
 * Describes jobs whose data is a number, counted from 0.
 * @param {number} count
 * @param {import('bullmq').JobsOptions} [opts]
 */
export const numberedJobs = (count, opts) => range(count).map((number) => ({ name: 'job', data: { number }, opts }));

/**
 * Returns the number of jobs in each state that has any.
 * @param {Queue} queue
 */
export const countsOf = async (queue) =>
  Object.fromEntries(Object.entries(await queue.getJobCounts()).filter(([, count]) => count > 0));

/**
 * @param {Queue} queue
 * @param {import('bullmq').JobType} state
 * @param {number} count
 */
export const waitForCount = (queue, state, count) =>
  waitUntil(`${count} jobs are ${state}`, async () => (await queue.getJobCountByTypes(state)) === count);
