// Checks Bull's bulk, cleanup and dashboard calls, with the producer, the worker and a dashboard on three ports.
import assert from 'node:assert/strict';
import Queue from 'bull';
import { bulkSize, fail, host, range, runCheck, sorted, waitUntil } from './harness.js';

// Bull sends each addBulk as one MULTI, with a script for each job.
const batchSize = 1000;
const noJobs = { waiting: 0, active: 0, completed: 0, failed: 0, delayed: 0, paused: 0 };

/** @param {number} port */
const openQueue = (port) => new Queue('check', { redis: { host, port } }).on('error', fail);

/**
 * Adds jobs whose data is a number, counted from 0, and returns the queue as the dashboard sees it.
 * @param {number[]} ports
 * @param {number} count
 */
async function fill([producer, , dashboard], count) {
  const jobs = range(count).map((number) => ({ data: { number } }));
  const [source, queue] = [producer, dashboard].map(openQueue);
  while (jobs.length > 0) await source.addBulk(jobs.splice(0, batchSize));
  assert.deepEqual(await queue.getJobCounts(), { ...noJobs, waiting: count });
  return queue;
}

await runCheck({
  async add_17_and_run(ports) {
    const queue = await fill(ports, 17);
    openQueue(ports[1]).process(async (job) => job.data.number).catch(fail);
    await waitUntil('the jobs have run', async () => (await queue.getCompletedCount()) === 17);
    assert.deepEqual(sorted((await queue.getCompleted()).map((job) => job.returnvalue)), range(17));
  },

  async add_1000_and_list(ports) {
    const queue = await fill(ports, 1000);
    assert.deepEqual(sorted((await queue.getWaiting()).map((job) => job.data.number)), range(1000));
  },

  async clean(ports) {
    const queue = await fill(ports, bulkSize);
    assert.equal((await queue.clean(0, 'wait')).length, bulkSize);
    assert.deepEqual(await queue.getJobCounts(), noJobs);
  },

  async empty(ports) {
    const queue = await fill(ports, bulkSize);
    await queue.empty();
    assert.deepEqual(await queue.getJobCounts(), noJobs);
    assert.deepEqual(await queue.client.keys('bull:check:[0-9]*'), []);
  },

  async obliterate(ports) {
    const queue = await fill(ports, bulkSize);
    await queue.obliterate();
    assert.deepEqual(await queue.client.keys('bull:*'), []);
  },
});
